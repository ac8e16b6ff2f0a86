/**
 * Admission, which every command passes before it is logged: those of local clients, those
 * that other nodes forward, and those of leader jobs.
 *
 * A command that adds nothing needs only capacity in the proposer and a disk that is not completely
 * full. A command that declares a `Footprint` (engine/queue/footprint.ts) also needs a node that is not
 * draining or short of memory, a disk above its reserve, and capacity in its tenant's quotas.
 * Whatever stays in memory needs capacity in a pool (pool-guard.ts). At the reserve and above a quota,
 * what any command really writes is measured and bounded (overdrafts.ts).
 *
 * The shard's leader decides, with its own disk and its own replicas. A node that forwards a
 * command checks that it is not draining or short of memory itself. For creates it also checks the
 * quotas, because one batch may go to several leaders at once.
 */

import { constants } from "../../common/base/constants/index.ts";
import type { TenantQuotas } from "../../common/base/constants/tenancy.ts";
import { QueueError } from "../../common/base/errors.ts";
import { systemTenant } from "../../common/base/webhooks.ts";
import type { CreateGroup, NewTasks } from "../../engine/queue/command.ts";
import { footprintOfCreate } from "../../engine/queue/commands/create.ts";
import { type Footprint, footprintOfTasks, noFootprint } from "../../engine/queue/footprint.ts";
import type {
  CommandResult,
  ModuleRegistry,
  NonCreateCommand,
} from "../../engine/queue/registry.ts";
import type { State } from "../../engine/queue/state/state.ts";
import type { CommandCallback } from "../../engine/shard/proposer.ts";
import type { JobTicket, Shard } from "../../engine/shard/shard-port.ts";
import type { SpaceLevel } from "../../engine/storage/free-space.ts";
import { Overdrafts, startedWorkQuota } from "./overdrafts.ts";
import { PoolGuard } from "./pool-guard.ts";
import { RemoteShard, type ShardTarget } from "./remote/remote-shard.ts";
import { noReplica } from "./shard-routes.ts";
import { combined, type Reservation, TenantUsage } from "./tenant-usage.ts";

export interface AdmissionDeps {
  readonly registry: ModuleRegistry;
  /** By shard number, with null where this node has no replica. */
  readonly shards: readonly (Shard | null)[];
  readonly quotas: TenantQuotas;
  /** The budget of the memory pools. */
  readonly poolBytes: number;
  /** Returns whether the router has the queue settings although it has no replica. */
  readonly knowsSettings?: () => boolean;
}

/** The records of new tasks, which hold their fairness keys; null = none, undefined = unknown. */
type Records = Buffer | null | undefined;

interface CommandOwner {
  readonly tenant: string;
  readonly queue?: string;
  readonly records?: Buffer;
}

/** A reservation that ends when each of its holders has released it. */
interface SharedReservation extends Reservation {
  holders: number;
}

export class Admission {
  readonly quotas: TenantQuotas;
  readonly usage: TenantUsage;
  readonly pools: PoolGuard;
  private readonly overdrafts: Overdrafts;
  /** Samples the free space now, and calls `setSpaceLevel` if its level has changed. */
  sampleSpace: (() => void) | null = null;
  private readonly deps: AdmissionDeps;
  /** `tenants.tasks`; 0 = unlimited. */
  private readonly tasksMax: number;
  /** `tenants.storedBytes`; 0 = unlimited. */
  private readonly bytesMax: number;
  private readonly tooManyTasks: QueueError;
  private readonly tooManyBytes: QueueError;
  private readonly tooManyQueues: QueueError;
  /** Under a task quota, the reservations of the creates in flight that have an id. */
  private readonly creates = new Map<string, SharedReservation>();
  private spaceLevel: SpaceLevel = "ok";
  private isTransferring = false;
  /** The bytes admitted since the free space was sampled. */
  private unsampledBytes = 0;
  private reserveError: QueueError | null = null;
  private memoryError: QueueError | null = null;
  private exemptsSmallTenants = false;
  private drainError: QueueError | null = null;
  private emptyState: State | undefined;

  constructor(deps: AdmissionDeps) {
    const { tasks = 0, storedBytes = 0, queues } = deps.quotas;
    this.deps = deps;
    this.quotas = deps.quotas;
    this.usage = new TenantUsage(deps.shards);
    this.pools = new PoolGuard({
      shards: deps.shards,
      totalBytes: deps.poolBytes,
      quotaBytes: deps.quotas.poolBytes ?? 0,
    });
    this.tasksMax = tasks;
    this.tooManyTasks = quotaError(`the tenant has ${tasks} unfinished tasks (tenants.tasks)`);
    this.bytesMax = storedBytes;
    this.tooManyBytes = quotaError(
      `the tenant has reached its quota of ${storedBytes} stored bytes (tenants.storedBytes): ` +
        "delete finished tasks, values or events, or wait until they expire",
    );
    this.overdrafts = new Overdrafts({
      registry: deps.registry,
      shards: deps.shards,
      usage: this.usage,
      pools: this.pools,
      tasks: { max: tasks, error: this.tooManyTasks },
      bytes: { max: storedBytes, error: this.tooManyBytes },
    });
    this.tooManyQueues = new QueueError(
      "overloaded",
      `a tenant has at most ${queues} queues (tenants.queues): ` +
        "use fewer names, or wait until empty queues are dropped, a minute after their last use",
      { retryAfterSeconds: 60 },
    );
  }

  // The node's condition

  /** @param isTransferring - whether nodes with free space are about to take over leadership */
  setSpaceLevel(
    level: SpaceLevel,
    isTransferring = false,
    reserveBytes: number = constants.freeReserveBytes,
  ): void {
    this.spaceLevel = level;
    this.isTransferring = isTransferring;
    this.unsampledBytes = 0;
    this.reserveError = level === "ok" ? null : this.diskError("the disk reserve is reached");
    const text = "the disk reserve is reached, and the tenant has used its part of it";
    // Claims end for everybody at half of the reserve, and one tenant may use half of the way there.
    const max = level === "last" ? constants.overdraftBytes : reserveBytes / 4;
    this.overdrafts.setReserve(level === "ok" ? null : { max, error: this.diskError(text) });
  }

  /**
   * Rejects everything new with `overloaded` while the node is short of memory. If a large tenant may
   * have caused that, small tenants are exempt. Settles and removals continue, because they free
   * memory, and so do the claims of a tenant that has few leases.
   * @param reason - the error message, or null when the pressure has ended
   * @param isCritical - whether not even small tenants fit
   */
  setMemoryPressure(reason: string | null, isCritical = false): void {
    const isLarge = (tenant: string) => !this.isSmall(tenant);
    this.exemptsSmallTenants =
      reason !== null &&
      !isCritical &&
      ([...this.usage.tenants()].some(isLarge) ||
        this.pools.largestTenants(constants.smallTenantPoolBytes).length > 0);
    this.memoryError =
      reason === null ? null : new QueueError("overloaded", reason, { retryAfterSeconds: 1 });
  }

  get isLowOnMemory(): boolean {
    return this.memoryError !== null;
  }

  /** Rejects everything new, and all claims, from now on. Returns the error that they get. */
  drain(): QueueError {
    this.drainError ??= new QueueError("draining", "the node is stopping", {
      retryAfterSeconds: 1,
    });
    return this.drainError;
  }

  get isDraining(): boolean {
    return this.drainError !== null;
  }

  get isDiskFull(): boolean {
    return this.spaceLevel === "stop";
  }

  // Commands

  /**
   * Admits a command and submits it. If its growth exceeds the tenant's share of a memory pool, the
   * part that adds nothing is still submitted (`CommandType.withoutGrowth`). See `admit`.
   */
  submit(
    target: ShardTarget,
    command: NonCreateCommand,
    bytes: number,
    callback: CommandCallback,
    isInternal = false,
  ): void {
    const { tenant = "" } = command as { tenant?: string };
    const type = this.deps.registry.commandType(command.kind);
    const state = this.leaderOf(target)?.state;
    const request = state ? this.pools.requestOf(type, state, command) : null;
    const error = request && this.pools.check(tenant, request);
    if (state && error) {
      const reduced = type?.withoutGrowth?.(state, command);
      if (!reduced) throw error;
      const rest = reduced.command as NonCreateCommand;
      const completing: CommandCallback = {
        done: (result) => callback.done((reduced.complete?.(result) ?? result) as CommandResult),
        failed: (failure) => callback.failed(failure),
      };
      target.submit(
        rest,
        bytes,
        releasing(this.admit(target, rest, bytes, isInternal), completing),
      );
      return;
    }
    const admitted = releasing(this.admit(target, command, bytes, isInternal), callback);
    const reservation = request && request.bytes > 0 ? this.pools.reserve(tenant, request) : null;
    target.submit(command, bytes, releasing(reservation, admitted));
  }

  /**
   * Admits a command by what its kind has written, and by its type's declaration.
   * @param bytes - the approximate size of the command in the log
   * @param isInternal - true for the node's own commands, which needs no capacity unless it grows
   * @returns the reservation to release when the command has ended; see `releasing`
   * @throws QueueError draining, insufficient_storage, no_leader, overloaded, rate_limited
   */
  admit(
    target: ShardTarget,
    command: NonCreateCommand,
    bytes: number,
    isInternal = false,
  ): Reservation | null {
    const { tenant = "" } = command as { tenant?: string };
    const rule = this.deps.registry.commandType(command.kind)?.admission;
    const shard = rule !== undefined && rule !== "always" ? this.leaderOf(target) : null;
    const measured = shard && this.overdrafts.admit(tenant, command, shard, bytes, isInternal);
    try {
      return combined(measured, this.admitDeclared(target, command, bytes, isInternal));
    } catch (error) {
      measured?.release();
      throw error;
    }
  }

  private admitDeclared(
    target: ShardTarget,
    command: NonCreateCommand,
    bytes: number,
    isInternal: boolean,
  ): Reservation | null {
    const { tenant = "" } = command as { tenant?: string };
    const shard = this.leaderOf(target);
    const rule = this.deps.registry.commandType(command.kind)?.admission;
    if (typeof rule !== "function") {
      if (!isInternal && rule !== "always") this.admitSettle(target, tenant, bytes);
      return null;
    }
    if (shard)
      return this.admitFootprint(shard, command as CommandOwner, rule(shard.state, command), bytes);
    // Cancels, pauses and deletes declare a footprint too, which is then empty.
    const state = this.stateFor(target);
    const footprint = state && rule(state, command);
    const isFree = footprint && addsNothing(footprint, this.newQueues(tenant, footprint));
    if (!isFree) this.admitForwarding(tenant);
    return null;
  }

  /** Admits new tasks to which the shard assigns ids. See `admit`. */
  admitDraft(target: ShardTarget, tasks: NewTasks): Reservation | null {
    const shard = this.leaderOf(target);
    if (!shard) return this.admitForwardedTasks(target, tasks, footprintOfDraft);
    if (this.admitUnrestricted(shard, tasks)) return null;
    const footprint = footprintOfDraft(shard.state, tasks);
    return this.admitFootprint(shard, tasks, footprint, tasks.records.length);
  }

  /** Admits a command that adds nothing. @throws QueueError insufficient_storage, overloaded */
  admitSettle(target: ShardTarget, tenant: string, bytes: number): void {
    if (this.isDiskFull && this.leaderOf(target)) throw this.diskError("the disk is full");
    const error = capacityError(target, tenant, bytes);
    if (error) throw error;
    this.overdrafts.watch(tenant);
  }

  /** Returns why a settle with a result of `bytes` is rejected now, or null. */
  checkResultSize(tenant: string, bytes: number): QueueError | null {
    const level = this.spaceLevel;
    if (level === "ok" || bytes <= 0 || !this.leadsAny)
      return bytes > constants.reserveResultBytes ? this.overdrafts.checkLeases(tenant) : null;
    if (level !== "last" && bytes <= constants.reserveResultBytes) return null;
    if (this.isTransferring) return this.reserveError;
    return level === "last" ? noSpaceForResults : resultTooLargeForDisk;
  }

  /** Returns whether a progress report of `bytes` is stored now. Unlike a result, it can be repeated. */
  acceptsReport(tenant: string, bytes: number): boolean {
    return !this.checkResultSize(tenant, bytes) && !this.overdrafts.checkLeases(tenant);
  }

  /** Returns why the claim of a local worker is rejected now, or null. */
  checkClaim(tenant: string): QueueError | null {
    if (this.drainError) return this.drainError;
    const led = this.deps.shards.find((shard) => shard?.leads);
    if (!led) return null;
    const isShort = this.spaceLevel !== "ok" && this.spaceLevel !== "no_creates";
    return isShort
      ? this.diskError("the disk reserve is exhausted")
      : (this.leaseError(tenant) ?? capacityError(led, tenant, 0));
  }

  /**
   * Admits a claim that another node has forwarded.
   * @throws QueueError insufficient_storage, overloaded, rate_limited
   */
  admitForwardedClaim(shard: Shard, tenant: string): void {
    const error = this.leaseError(tenant) ?? capacityError(shard, tenant, 0);
    if (error) throw error;
  }

  /** Starts the admission of one command of a leader job. */
  openTicket(shard: Shard): JobTicket {
    const reservations: Reservation[] = [];
    return {
      isDiskFull: () => this.isDiskFull,
      check: (tenant, declared) => this.checkRefined(shard, tenant, declared).error,
      freeTasks: (tenant) => this.freeTasks(tenant),
      freeBytes: (tenant) => this.freeBytes(tenant),
      admit: (tenant, declared) => {
        const { footprint, error } = this.checkRefined(shard, tenant, declared);
        const reservation = error ? null : this.accept(shard, tenant, footprint);
        if (reservation) reservations.push(reservation);
        return error;
      },
      release() {
        for (const reservation of reservations.splice(0)) reservation.release();
      },
    };
  }

  /** Returns why the node's condition keeps a tenant from adding anything to a shard now, or null. */
  checkGrowth(shard: number, tenant: string): QueueError | null {
    const diskError = this.deps.shards[shard]?.leads ? this.reserveError : null;
    return this.drainError ?? diskError ?? this.memoryErrorOf(tenant);
  }

  /** Returns how many more tasks the tenant's quota allows; Infinity without a quota. */
  freeTasks(tenant: string): number {
    const { tasksMax } = this;
    return tasksMax === 0 ? Number.POSITIVE_INFINITY : tasksMax - this.usage.tasks(tenant);
  }

  /** Returns how many more bytes the tenant's quota allows; Infinity without a quota. */
  freeBytes(tenant: string): number {
    const { bytesMax } = this;
    return bytesMax === 0 ? Number.POSITIVE_INFINITY : bytesMax - this.usage.bytes(tenant);
  }

  // The checks

  private isSmall(tenant: string): boolean {
    return (
      this.usage.tasks(tenant) < constants.smallTenantTasks &&
      this.pools.usedBy(tenant) < constants.smallTenantPoolBytes
    );
  }

  private memoryErrorOf(tenant: string): QueueError | null {
    return this.exemptsSmallTenants && this.isSmall(tenant) ? null : this.memoryError;
  }

  /** A leased task stays in memory, so claims from a backlog on disk could fill the heap. */
  private leaseError(tenant: string): QueueError | null {
    const spent = this.overdrafts.checkLeases(tenant);
    if (spent || !this.memoryError) return spent;
    let leased = 0;
    for (const shard of this.deps.shards) leased += shard?.state.tenants.get(tenant)?.leased ?? 0;
    return leased < constants.pressureLeases ? null : tooManyLeases;
  }

  private admitForwarding(tenant: string): void {
    const error = this.drainError ?? this.memoryErrorOf(tenant);
    if (error) throw error;
  }

  /**
   * A shortcut for the usual create, which allocates nothing: the node is healthy, there is no
   * quota, and the tasks add no queue, copy or permit pool. Returns false in any other case.
   */
  private admitUnrestricted(shard: Shard, { tenant, queue, records }: NewTasks): boolean {
    const isHealthy = (this.drainError ?? this.reserveError ?? this.memoryError) === null;
    const isSampled = this.unsampledBytes < constants.admissionSampleBytes;
    if (!isHealthy || !isSampled || this.tasksMax > 0 || this.bytesMax > 0) return false;
    const settings = shard.state.findQueue(tenant, queue)?.settings;
    if (settings === undefined || settings?.copyTo) return false;
    if (settings?.limits && shard.state.home.shards > 1) return false;
    this.admitSettle(shard, tenant, records.length);
    this.unsampledBytes += records.length;
    return true;
  }

  /**
   * Admits new tasks with given ids. Groups in flight with the same ids add their tasks once, so they
   * share one reservation. See `admit`.
   */
  admitCreate(target: ShardTarget, create: CreateGroup): Reservation | null {
    const { tenant, queue, count, key } = create;
    const bytes = create.records.length;
    const shard = this.leaderOf(target);
    if (shard && this.admitUnrestricted(shard, create)) return null;
    const name =
      this.tasksMax > 0 && key.length > 0
        ? `${target.id} ${tenant}\0${queue} ${count} ${key.toString("latin1")}`
        : "";
    const earlier = this.creates.get(name);
    if (earlier) {
      if (shard) this.admitSettle(shard, tenant, bytes);
      earlier.holders++;
      return earlier;
    }
    const reservation = shard
      ? this.admitFootprint(shard, create, footprintOfCreate(shard.state, create), bytes)
      : this.admitForwardedTasks(target, create, footprintOfCreate);
    if (!reservation || name === "") return reservation;
    const shared: SharedReservation = {
      holders: 1,
      release: () => {
        if (--shared.holders > 0) return;
        this.creates.delete(name);
        reservation.release();
      },
    };
    this.creates.set(name, shared);
    return shared;
  }

  private admitForwardedTasks<Tasks extends NewTasks>(
    target: ShardTarget,
    tasks: Tasks,
    footprintOf: (state: State, tasks: Tasks) => Footprint,
  ): Reservation | null {
    this.admitForwarding(tasks.tenant);
    const { shards, quotas } = this.deps;
    const replica = shards[target.id];
    const state = this.stateFor(target);
    const { tenant } = tasks;
    // The shard of an ordered key, and much else, was chosen without the queue's settings.
    if (!state) throw noReplica();
    if (tenant === systemTenant) return null;
    const footprint = footprintOf(state, tasks);
    const knowsQueues = replica || quotas.queues <= constants.usageReportQueues;
    const queues = knowsQueues ? this.newQueues(tenant, footprint) : noFootprint.queues;
    const error = this.checkQuotas(tenant, footprint, queues);
    if (!error) return this.reserve(tenant, footprint, queues, true);
    // Without a replica, only the leader can recognize a repeated request.
    if (footprint.refine && (!replica || footprint.refine(replica.store).tasks === 0)) return null;
    throw error;
  }

  private admitFootprint(
    shard: Shard,
    owner: CommandOwner,
    declared: Footprint,
    bytes: number,
  ): Reservation | null {
    // Webhook calls count against the tenant after which their queue is named.
    const isCalls = owner.tenant === systemTenant;
    const tenant = isCalls ? (owner.queue ?? "") : owner.tenant;
    const own = isCalls ? { ...declared, queues: [] } : declared;
    const records = owner.queue === undefined ? undefined : (owner.records ?? null);
    const { footprint, error } = this.checkRefined(shard, tenant, own, records);
    if (error) throw error;
    this.admitSettle(shard, owner.tenant, bytes);
    const isLarger = footprint.bytes > 0 && bytes > footprint.bytes;
    return this.accept(shard, tenant, isLarger ? { ...footprint, bytes } : footprint, records);
  }

  /** Like `check`, but refines the footprint before rejecting it. Returns the one that counts. */
  private checkRefined(shard: Shard, tenant: string, declared: Footprint, records?: Records) {
    const error = this.check(shard, tenant, declared, records);
    if (!error || !declared.refine) return { footprint: declared, error };
    const footprint = declared.refine(shard.store);
    return { footprint, error: this.check(shard, tenant, footprint, records) };
  }

  /** Returns why a footprint is rejected now, or null. */
  private check(
    shard: Shard,
    tenant: string,
    footprint: Footprint,
    records: Records,
  ): QueueError | null {
    const queues = this.newQueues(tenant, footprint);
    if (addsNothing(footprint, queues)) return null;
    if (this.unsampledBytes >= constants.admissionSampleBytes) {
      this.unsampledBytes = 0;
      this.sampleSpace?.();
    }
    const error = this.drainError ?? this.reserveError ?? this.memoryErrorOf(tenant);
    if (error) return error;
    const exceeded = this.checkQuotas(tenant, footprint, queues);
    if (exceeded) return exceeded;
    const request = this.poolRequest(shard, tenant, footprint, records);
    return request && this.pools.check(tenant, request);
  }

  /** Returns the memory of the queues, or else the key, that new tasks add. Settings declare their own. */
  private poolRequest(
    { state }: Shard,
    tenant: string,
    { tasks, queues }: Footprint,
    records: Records,
  ) {
    if (tasks <= 0) return null;
    const { pools } = this;
    return (
      pools.requestForQueues(state, tenant, queues) ??
      pools.requestForKey(state, tenant, queues, records)
    );
  }

  /** @param queues - the footprint's queues that are not in use */
  private checkQuotas(
    tenant: string,
    footprint: Footprint,
    queues: readonly string[],
  ): QueueError | null {
    const { tasks, bytes, items = 1, isForStartedWork } = footprint;
    if (bytes + tasks > 0 && !isForStartedWork) {
      const freeBytes = this.freeBytes(tenant);
      if (freeBytes <= 0) return this.tooManyBytes;
      if (items > 1 && bytes - bytes / items >= freeBytes) {
        return quotaError(
          `the request stores ${bytes} bytes, and the tenant has capacity for ${freeBytes} ` +
            `of ${this.bytesMax} (tenants.storedBytes): send less at once, or delete data`,
        );
      }
    }
    const max = isForStartedWork ? startedWorkQuota(this.tasksMax) : this.tasksMax;
    const free =
      tasks > 0 ? this.freeTasks(tenant) + max - this.tasksMax : Number.POSITIVE_INFINITY;
    if (free <= 0) return this.tooManyTasks;
    if (free < tasks && !footprint.mayExceed) {
      return quotaError(
        `the request needs ${tasks} unfinished tasks, and the tenant has capacity for ${free} ` +
          `of ${max} (tenants.tasks)`,
      );
    }
    const isOver =
      queues.length > 0 && this.usage.exceedsQueues(tenant, queues, this.deps.quotas.queues);
    return isOver ? this.tooManyQueues : null;
  }

  private accept(
    shard: Shard,
    tenant: string,
    footprint: Footprint,
    records?: Records,
  ): Reservation | null {
    this.unsampledBytes += footprint.bytes;
    const quota = this.reserve(tenant, footprint, this.newQueues(tenant, footprint), false);
    const request = this.poolRequest(shard, tenant, footprint, records);
    return combined(quota, request && this.pools.reserve(tenant, request));
  }

  private reserve(
    tenant: string,
    footprint: Footprint,
    queues: readonly string[],
    isForwarded: boolean,
  ): Reservation | null {
    const tasks = this.tasksMax > 0 ? footprint.tasks : 0;
    const bytes = this.bytesMax > 0 ? footprint.bytes : 0;
    if (tasks === 0 && bytes === 0 && queues.length === 0) return null;
    return this.usage.reserve(tenant, tasks, queues, isForwarded, bytes);
  }

  private newQueues(tenant: string, { queues }: Footprint): readonly string[] {
    const { usage } = this;
    if (queues.length === 1 && usage.hasQueue(tenant, queues[0] as string))
      return noFootprint.queues;
    return queues.filter((queue) => !usage.hasQueue(tenant, queue));
  }

  /** Returns the local leader that a target refers to, or null if the command is forwarded. */
  private leaderOf(target: ShardTarget): Shard | null {
    return target instanceof RemoteShard ? null : (target as Shard);
  }

  /**
   * Returns the state of the target's replica, or else of another: every shard stores the settings.
   * Without any it is an empty one, which leaves what depends on the state to the leader.
   */
  private stateFor({ id }: ShardTarget): State | undefined {
    const { shards, registry, knowsSettings } = this.deps;
    const replica = shards[id] ?? shards.find((shard) => shard !== null);
    if (replica || !knowsSettings?.()) return replica?.state;
    this.emptyState ??= registry.createState(true);
    return this.emptyState;
  }

  private get leadsAny(): boolean {
    return this.deps.shards.some((shard) => shard?.leads);
  }

  /**
   * Returns the error for a full disk. During a leadership transfer it is `no_leader`, which
   * clients retry. They give up on `insufficient_storage`, which may last for hours.
   */
  private diskError(text: string): QueueError {
    return this.isTransferring
      ? new QueueError("no_leader", `${text}, and another node is taking over`, {
          retryAfterSeconds: 1,
        })
      : new QueueError("insufficient_storage", text, { retryAfterSeconds: 30 });
  }
}

/** Returns a callback that releases a reservation first. */
export function releasing(
  reservation: Reservation | null,
  callback: CommandCallback,
): CommandCallback {
  if (reservation === null) return callback;
  return {
    done(result) {
      reservation.release();
      callback.done(result);
    },
    failed(error) {
      reservation.release();
      callback.failed(error);
    },
  };
}

function footprintOfDraft(state: State, draft: NewTasks): Footprint {
  const { count, records } = draft;
  const { tasks, queues, bytes } = footprintOfTasks(state, draft, count, records.length);
  return { tasks, queues, bytes, items: count, mayExceed: true };
}

/** @param queues - the footprint's queues that are not in use */
function addsNothing({ tasks, bytes }: Footprint, queues: readonly string[]): boolean {
  return tasks === 0 && bytes === 0 && queues.length === 0;
}

function capacityError(target: ShardTarget, tenant: string, bytes: number): QueueError | null {
  if (target.hasCapacity(tenant, bytes)) return null;
  const reason = target.overloadReason(tenant, bytes);
  return new QueueError("overloaded", reason, { retryAfterSeconds: 1 });
}

function quotaError(message: string): QueueError {
  return new QueueError("rate_limited", message, { retryAfterSeconds: 5 });
}

const tooManyLeases = new QueueError(
  "overloaded",
  `the node is low on memory, and the tenant has ${constants.pressureLeases} or more leased tasks: ` +
    "settle some before claiming more",
  { retryAfterSeconds: 1 },
);

const resultTooLargeForDisk = new QueueError(
  "insufficient_storage",
  `the disk reserve is reached: results have at most ${constants.reserveResultBytes} bytes`,
  { retryAfterSeconds: 30 },
);

const noSpaceForResults = new QueueError(
  "insufficient_storage",
  "the disk is almost full: settle without a result, or wait",
  { retryAfterSeconds: 30 },
);
