/** Divides named resources evenly among the instances of an application. */

import type {
  AssignedResourceRecord,
  AssignmentRecord,
} from "../../../common/api/generated/types.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { checkOptions, namesOf } from "../check-options.ts";
import { invalidArgument, QuorumQError } from "../errors.ts";
import { createGroupAdmin, type GroupAdmin } from "../namespaces/groups.ts";
import { abortableSleep, backoffMs } from "../retry.ts";
import {
  apiOf,
  checkLeaseOptions,
  LeaseHolder,
  type LeaseOptions,
  leaseNamePattern,
  leaseOptionNames,
  Restartable,
} from "./lease-holder.ts";
import type { LeaseRoutes, LeaseSession } from "./lease-session.ts";
import type { ClockReading } from "./local-lease.ts";

/**
 * The reason why a resource was released:
 *
 * - `moved`: it was assigned to another member, paused or removed.
 * - `stopped`: `stop()` was called.
 * - `expired`: the lease could not be renewed in time, so another member may already own it.
 */
export type ReleaseReason = "moved" | "stopped" | "expired";

/** Options of `createOwner`. */
export interface OwnerOptions extends LeaseOptions {
  /**
   * The group's name: 1 to 128 letters, digits and `._:-`. Groups are independent of each other.
   */
  readonly group: string;
  /** Resources to add to the group, each named with 1 to 128 letters, digits and `._:-`. */
  readonly resources?: readonly string[] | undefined;
  /**
   * Called when this process acquires a resource, which it owns until the signal is aborted.
   * Another member takes over once this callback and then `onRelease` have finished. If the
   * callback throws, it is retried after a delay.
   * @param token - a fencing token; later owners get higher ones (see `createFence`)
   */
  readonly onAcquire: (resource: string, signal: AbortSignal, token: number) => unknown;
  readonly onRelease?: ((resource: string, reason: ReleaseReason) => unknown) | undefined;
  /**
   * The member's relative share, 1..100: weight 2 gets twice as much as weight 1. Defaults to 1.
   */
  readonly weight?: number | undefined;
  /** The maximum number of resources that this member owns. Defaults to no limit. */
  readonly cap?: number | undefined;
  /** If true, the member gets only resources that the others cannot take. Defaults to false. */
  readonly standby?: boolean | undefined;
}

export interface Owner {
  /** Joins the group. Resolves on the first response from a server. Never rejects. */
  start(): Promise<void>;
  /** Stops all work, releases all resources and leaves, so others take over at once. Idempotent. */
  stop(): Promise<void>;
  /** Returns whether this process owns the resource. It is never true in two processes at once. */
  owns(resource: string): boolean;
  /** Returns the names of the resources that this member owns, sorted. */
  owned(): readonly string[];
}

const optionNames = namesOf<OwnerOptions>()([
  ...leaseOptionNames,
  "group",
  "resources",
  "onAcquire",
  "onRelease",
  "weight",
  "cap",
  "standby",
]);

const routes: LeaseRoutes = {
  list: "members",
  name: "member",
  renew: "/v1/owners/renew",
  watch: "/v1/owners/watch",
  leave: "/v1/owners/leave",
};

/** The pending resource names of the members that share a session. */
const offersOf = new WeakMap<LeaseSession, ResourceOffers>();

/**
 * Creates a member of a group that divides its resources evenly. Shares differ by at most one, and
 * few resources move when members join or leave.
 *
 * @example
 * const owner = client.groups.createOwner({
 *   group: "outbox",
 *   resources: ["part-0", "part-1", "part-2", "part-3"],
 *   onAcquire: (part, abortSignal, token) => forward(part, { abortSignal, token }),
 * });
 * owner.start();
 * process.once("SIGTERM", () => owner.stop());
 *
 * @throws QuorumQError invalid_argument if an option is missing or invalid
 */
export function createOwner(given: OwnerOptions): Owner {
  const options = checkOptions(given, optionNames);
  checkOwnerOptions(options);
  const restartable = new Restartable(() => new GroupMembership(options));
  return {
    start: () => restartable.start(),
    stop: () => restartable.stop(),
    owns: (resource) => restartable.current?.owns(resource) ?? false,
    owned: () => restartable.current?.owned() ?? [],
  };
}

function checkOwnerOptions(options: OwnerOptions): void {
  checkLeaseOptions(options);
  const { group, resources = [], onAcquire, weight = 1, cap = 0 } = options;
  const rule = "must have 1 to 128 letters, digits and ._:-";
  if (!leaseNamePattern.test(group ?? "")) throw invalidArgument(`group ${rule}`);
  for (const name of resources) {
    if (!leaseNamePattern.test(name)) throw invalidArgument(`resources: ${name} ${rule}`);
  }
  if (typeof onAcquire !== "function") throw invalidArgument("onAcquire is required");
  if (!(weight >= 1 && weight <= constants.ownerWeightMax))
    throw invalidArgument("weight must be 1 to 100");
  if (!(Number.isInteger(cap) && cap >= 0))
    throw invalidArgument("cap must be an integer, 0 or more");
}

/** A resource that this process is working on or is releasing. */
interface OwnedResource {
  readonly token: number;
  /** The owning member: this process under its current id or a previous one. */
  readonly owner: string;
  readonly abort: AbortController;
  /** Resolves when `onAcquire` has finished. */
  readonly work: Promise<void>;
  /** Resolves when `onRelease` has finished. Null until the release starts. */
  end: Promise<void> | null;
}

interface Released {
  readonly resource: string;
  readonly token: number;
}

class GroupMembership extends LeaseHolder {
  protected readonly subject: { readonly group: string };
  private readonly options: OwnerOptions;
  private readonly groups: GroupAdmin;
  private readonly held = new Map<string, OwnedResource>();
  private released: Released[] = [];
  /**
   * The tokens of released resources. An assignment that the server sent before it received the
   * release may still list such a resource as ours, although another member already owns it.
   */
  private readonly releasedTokens = new Map<string, number>();
  private version = 0;
  /** The newest version that the server has reported. */
  private seen = 0;
  private readonly offers: ResourceOffers;
  /** The resource names in the request in flight. */
  private offered: readonly string[] = [];
  /** Whether the previous request offered resources and failed. */
  private hasFailedOffer = false;
  /** Whether the last assignment lists a resource that this process could not start yet. */
  private hasDeferredResource = false;
  private isMember = false;

  constructor(options: OwnerOptions) {
    super(options, routes);
    const { group } = options;
    this.options = options;
    this.subject = { group };
    this.groups = createGroupAdmin(apiOf(options));
    this.offers = offersOf.get(this.session) ?? new ResourceOffers();
    offersOf.set(this.session, this.offers);
    this.offers.add(group, options.resources ?? []);
    this.session.add(this);
  }

  protected get isHolding(): boolean {
    return this.isMember;
  }

  owns(resource: string): boolean {
    const held = this.held.get(resource);
    return held !== undefined && this.isOwn(held) && this.lease.leftMs > 0;
  }

  owned(): readonly string[] {
    if (this.lease.leftMs === 0) return [];
    const own = [...this.held].filter(([, held]) => this.isOwn(held));
    return own.map(([resource]) => resource).sort();
  }

  private isOwn({ owner }: OwnedResource): boolean {
    return owner === this.id;
  }

  // Requests of the session

  renewItem(): object {
    const { options, version } = this;
    const { weight, cap, standby } = options;
    this.offers.add(options.group, this.offered);
    // Join before adding resources. Otherwise the first of several members that start together
    // would get all of them. After a failure, renew without them: the server may have no capacity.
    this.hasFailedOffer = this.offered.length > 0;
    this.offered = this.isMember && !this.hasFailedOffer ? this.offers.take(options.group) : [];
    const resources = this.offered.length > 0 ? this.offered : undefined;
    const ttlSeconds = this.leaseMs / 1000;
    return { ...this.leaveItem(), ttlSeconds, weight, cap, standby, version, resources };
  }

  watchItem(): object {
    return { ...this.leaveItem(), version: Math.max(this.version, this.seen) };
  }

  leaveItem(): object {
    return { ...this.subject, member: this.id };
  }

  protected applyResponse(response: unknown, sent: ClockReading): void {
    this.offered = [];
    this.lease.renewed(sent, this.leaseMs);
    const hasOffers = this.offers.has(this.options.group) && !this.hasFailedOffer;
    this.dueMs = hasOffers ? 0 : sent.monotonicMs + this.leaseMs / 3;
    const { version = 0, resources } = response as AssignmentRecord;
    const nowMs = this.effects.clock.monotonicMs();
    this.isMember = true;
    if (this.lease.leftMs === 0) this.dueMs = nowMs;
    else if (resources !== undefined && version >= this.version) {
      this.version = version;
      this.reconcile(resources);
    }
    // The watch has reported a change that this response predates.
    if (this.seen > this.version) this.dueMs = nowMs;
  }

  onChange(record: unknown): void {
    const { version = 0 } = record as Partial<AssignmentRecord>;
    if (version <= this.version) return;
    this.seen = version;
    this.renewNow();
  }

  // Resources

  /** Starts and stops work to match the server's assignment. */
  private reconcile(assigned: readonly AssignedResourceRecord[]): void {
    const listed = new Map(assigned.map((one) => [one.resource, one]));
    for (const [resource, held] of this.held) {
      const now = listed.get(resource);
      if (now?.token !== held.token || now.isLeaving) void this.endWork(resource, held, "moved");
    }
    for (const [resource, { token, isLeaving }] of listed) {
      if (token <= (this.releasedTokens.get(resource) ?? 0)) continue;
      const held = this.held.get(resource);
      if (held) {
        // Work from an earlier term is still stopping. The assignment is fetched again afterwards.
        this.hasDeferredResource ||= held.end !== null && !isLeaving;
        continue;
      }
      // The resource was reassigned before this process started working on it.
      if (isLeaving) this.release(resource, token);
      else this.begin(resource, token);
    }
  }

  private begin(resource: string, token: number): void {
    const abort = new AbortController();
    const work = this.work(resource, abort.signal, token);
    this.held.set(resource, { token, owner: this.id, abort, work, end: null });
  }

  /** Runs `onAcquire` and retries it if it throws, so that an owned resource is never left idle. */
  private async work(resource: string, signal: AbortSignal, token: number): Promise<void> {
    const { timers, random } = this.effects;
    for (let attempt = 1; !signal.aborted; attempt++) {
      try {
        await this.options.onAcquire(resource, signal, token);
        return;
      } catch (error) {
        if (signal.aborted) return;
        this.log.error({ err: error, resource }, "onAcquire threw and will be retried");
      }
      await abortableSleep(timers, backoffMs(attempt, random), signal).catch(() => undefined);
    }
  }

  private endWork(resource: string, held: OwnedResource, reason: ReleaseReason): Promise<void> {
    if (held.end !== null) return held.end;
    held.end = held.work
      .then(() => this.call(() => this.options.onRelease?.(resource, reason), resource))
      .then(() => {
        if (this.held.get(resource) === held) this.held.delete(resource);
        if (reason === "stopped") return;
        if (reason === "moved" && this.isOwn(held)) this.release(resource, held.token);
        if (!this.hasDeferredResource) return;
        this.hasDeferredResource = false;
        this.version = 0;
        this.renewNow();
      });
    held.abort.abort(new QuorumQError("canceled", `${resource}: ${reason}`));
    return held.end;
  }

  private async call(work: () => unknown, resource: string): Promise<void> {
    try {
      await work();
    } catch (error) {
      this.log.error({ err: error, resource }, "onRelease threw");
    }
  }

  private release(resource: string, token: number): void {
    this.releasedTokens.delete(resource);
    this.releasedTokens.set(resource, token);
    // Evict the oldest entry. No assignment that lists it can still be in flight.
    if (this.releasedTokens.size > constants.groupResources)
      this.releasedTokens.delete([...this.releasedTokens.keys()][0] ?? "");
    this.released.push({ resource, token });
    const { released } = this;
    if (released.length === 1) this.effects.timers.soon(() => void this.sendReleased(released));
  }

  private async sendReleased(released: Released[]): Promise<void> {
    // The member has a new id by now, and the previous one left with all its resources.
    if (released !== this.released) return;
    const items = released.slice(0, constants.electionItems);
    try {
      await this.groups.releaseResources(this.options.group, this.id, items, {
        timeoutMs: this.leaseMs,
      });
    } catch (error) {
      this.log.warn({ err: error }, "resources could not be released");
      const again = () => void this.sendReleased(released);
      if (!this.isStopped) this.effects.timers.after(constants.clientBackoffMs, again);
      return;
    }
    released.splice(0, items.length);
    if (released.length > 0) await this.sendReleased(released);
  }

  protected expired(): Promise<unknown> {
    this.isMember = false;
    this.version = 0;
    this.seen = 0;
    this.released = [];
    return this.endAll("expired");
  }

  protected end(): Promise<unknown> {
    this.offers.add(this.options.group, this.offered);
    return this.endAll("stopped");
  }

  private endAll(reason: ReleaseReason): Promise<unknown> {
    return Promise.all([...this.held].map(([name, held]) => this.endWork(name, held, reason)));
  }
}

/** Maximum number of names that one member sends per request. */
const offeredAtOnce = 500;

class ResourceOffers {
  /** The unsent names, by group. */
  private readonly left = new Map<string, Set<string>>();

  add(group: string, names: readonly string[]): void {
    if (names.length === 0) return;
    const left = this.left.get(group) ?? new Set();
    for (const name of names) left.add(name);
    this.left.set(group, left);
  }

  has(group: string): boolean {
    return this.left.has(group);
  }

  /** Takes the names for one request. The caller adds them again if the request fails. */
  take(group: string): readonly string[] {
    const left = this.left.get(group) ?? new Set();
    const names = [...left].slice(0, offeredAtOnce);
    for (const name of names) left.delete(name);
    if (left.size === 0) this.left.delete(group);
    return names;
  }
}
