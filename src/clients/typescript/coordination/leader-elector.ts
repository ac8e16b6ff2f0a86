/** Leader election among the instances of an application, without a database. */

import type {
  CandidacyRecord,
  ChangedElectionRecord,
} from "../../../common/api/generated/types.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { checkOptions, namesOf } from "../check-options.ts";
import { invalidArgument } from "../errors.ts";
import type { HandledNotification } from "../namespaces/elections.ts";
import { createElectionAdmin } from "../namespaces/elections.ts";
import {
  apiOf,
  checkLeaseOptions,
  LeaseHolder,
  type LeaseOptions,
  leaseNamePattern,
  leaseOptionNames,
  Restartable,
} from "./lease-holder.ts";
import type { LeaseRoutes } from "./lease-session.ts";
import type { ClockReading } from "./local-lease.ts";
import { type NotificationChannel, NotificationInbox } from "./notification-inbox.ts";

export type { NotificationChannel };

export interface LeadershipChange {
  /**
   * The fencing token of the term that starts or ends. Later terms have higher tokens; see
   * `createFence`.
   */
  readonly token: number;
  /**
   * The reason for the change:
   *
   * - `elected`: this process became the leader.
   * - `stopped`: `stop()` was called.
   * - `expired`: the lease could not be renewed in time.
   * - `lost`: the server reports another term.
   * - `deposed`: an admin ended the term.
   */
  readonly reason: "elected" | "stopped" | "expired" | "lost" | "deposed";
}

/** Options of `createLeaderElector`. */
export interface LeaderElectorOptions extends LeaseOptions {
  /** The election's name: a number, or 1 to 128 letters, digits and `._:-`. */
  readonly lock: number | string;
  /** Handlers for notifications. They run only while this process is the leader. */
  readonly channels?: readonly NotificationChannel[] | undefined;
  /**
   * Called once per change of leadership. If it returns a promise when leadership ends through
   * `stop()`, the lease is held until that settles or the lease expires, so no other process is
   * elected earlier.
   */
  readonly onLeadershipChange?:
    | ((isLeader: boolean, change: LeadershipChange) => unknown)
    | null
    | undefined;
  /**
   * A value that others can read while this process leads, such as its address. At most 1,024
   * characters.
   */
  readonly value?: string | undefined;
}

export interface LeaderElector {
  /**
   * Starts campaigning. Resolves on the first response from a server, whether or not this candidate
   * is elected. Never rejects.
   */
  start(): Promise<void>;
  /**
   * Stops campaigning and resigns, so that another candidate is elected immediately. Idempotent.
   */
  stop(): Promise<void>;
  /**
   * Sends a JSON payload to the leader. It is stored until a handler of the current or a later
   * leader has processed it, and may be delivered twice after a failure.
   * @param options.ephemeral - deliver only to the current leader, and drop it if there is none
   * @throws QuorumQError
   */
  notify(
    payload: unknown,
    channel: string,
    options?: { readonly ephemeral?: boolean },
  ): Promise<void>;
  /** Returns whether this process is the leader. It is never true in two processes at once. */
  isLeader(): boolean;
  /** Returns how many ms `isLeader` stays true without a renewal, or 0 if it is false. */
  leftMs(): number;
}

const optionNames = namesOf<LeaderElectorOptions>()([
  ...leaseOptionNames,
  "lock",
  "channels",
  "onLeadershipChange",
  "value",
]);

const channelNames = namesOf<NotificationChannel>()(["channel", "onNotification"]);

const routes: LeaseRoutes = {
  list: "elections",
  name: "election",
  renew: "/v1/elections/campaign",
  watch: "/v1/elections/watch",
  leave: "/v1/elections/resign",
};

/**
 * Creates a candidate for an election.
 *
 * @example
 * const elector = client.elections.createLeaderElector({
 *   lock: "reports",
 *   onLeadershipChange: (isLeader) => (isLeader ? scheduler.start() : scheduler.stop()),
 * });
 * elector.start();
 * process.once("SIGTERM", () => elector.stop());
 *
 * @throws QuorumQError invalid_argument: an option is missing or wrong
 */
export function createLeaderElector(given: LeaderElectorOptions): LeaderElector {
  const options = checkOptions(given, optionNames);
  checkElectorOptions(options);
  const elections = createElectionAdmin(apiOf(options));
  const restartable = new Restartable(() => new Candidacy(options));
  return {
    start: () => restartable.start(),
    stop: () => restartable.stop(),
    async notify(payload, channel, delivery = {}) {
      if (!channel) throw invalidArgument("channel is required");
      await elections.notify(String(options.lock), channel, payload, delivery);
    },
    isLeader: () => restartable.current?.isLeader() ?? false,
    leftMs: () => restartable.current?.leftMs ?? 0,
  };
}

function checkElectorOptions(options: LeaderElectorOptions): void {
  checkLeaseOptions(options);
  const { lock, channels } = options;
  if (lock === undefined || lock === null || lock === "") throw invalidArgument("lock is required");
  if (!leaseNamePattern.test(String(lock))) {
    throw invalidArgument("lock must be a number, or a name of 1 to 128 letters, digits and ._:-");
  }
  if (channels !== undefined && !Array.isArray(channels)) {
    throw invalidArgument("channels must be an array");
  }
  for (const given of channels ?? []) {
    const { channel, onNotification } = checkOptions(given, channelNames, "channels");
    if (!channel) throw invalidArgument("channel is required for each notification channel");
    if (typeof onNotification !== "function") {
      throw invalidArgument("onNotification is required for each notification channel");
    }
  }
}

class Candidacy extends LeaseHolder {
  protected readonly subject: { readonly election: string };
  private readonly options: LeaderElectorOptions;
  /** The fencing token of the term reported to the application, or 0 if it is not the leader. */
  private token = 0;
  private version = 0;
  private inbox: NotificationInbox | null = null;
  /** Whether the inbox was full when the watch was sent, so that it requested no notifications. */
  private isFull = false;
  private isValueSent = false;

  constructor(options: LeaderElectorOptions) {
    super(options, routes);
    this.options = options;
    this.subject = { election: String(options.lock) };
    this.session.add(this);
  }

  get leftMs(): number {
    return this.token === 0 || this.isStopped ? 0 : this.lease.leftMs;
  }

  protected get isHolding(): boolean {
    return this.token !== 0;
  }

  isLeader(): boolean {
    if (this.leftMs > 0) return true;
    // The clock may have advanced further than the timer has noticed.
    if (this.isHolding && !this.isStopped) this.effects.timers.soon(() => this.checkExpiry());
    return false;
  }

  // Requests of the session

  renewItem(): object {
    const ttlSeconds = this.leaseMs / 1000;
    const value = this.isValueSent ? undefined : this.options.value;
    return { ...this.leaveItem(), ttlSeconds, value };
  }

  watchItem(): object {
    const { subject, version, inbox } = this;
    this.isFull = inbox?.hasCapacity === false;
    return { ...subject, version, notificationsAfter: inbox?.hasCapacity ? inbox.last : undefined };
  }

  leaveItem(): object {
    return { ...this.subject, candidate: this.id };
  }

  protected applyResponse(response: unknown, sent: ClockReading): void {
    this.isValueSent = true;
    const { version, token, isHolder, isDeposed, retryAfterMs } = response as CandidacyRecord;
    // The watch has reported a change that this response predates.
    const isStale = version < this.version;
    this.version = Math.max(this.version, version);
    const nowMs = this.effects.clock.monotonicMs();
    if (isHolder) {
      if (this.token !== 0 && this.token !== token) void this.endTerm("expired");
      this.lease.renewed(sent, this.leaseMs);
      this.dueMs = sent.monotonicMs + this.leaseMs / 3;
      // A response that arrives after the lease expired is useless, so renew again immediately.
      if (this.lease.leftMs > 0 && this.token === 0) this.begin(token);
      else if (this.lease.leftMs === 0) this.dueMs = nowMs;
      return;
    }

    const { leftMs } = this.lease;
    const notified = this.endTerm(isDeposed ? "deposed" : "lost");
    const retryMs = retryAfterMs || constants.candidateMs / 3;
    this.dueMs = isStale ? nowMs : nowMs + retryMs;
    if (!isDeposed) return;
    void this.releaseAfter(notified, leftMs).then(() => {
      if (!this.isStopped) this.session.add(this);
    });
  }

  onChange(record: unknown): void {
    const {
      version = 0,
      holder,
      isDeposed,
      newNotifications = [],
    } = record as Partial<ChangedElectionRecord>;
    const isNew = version > this.version;
    this.version = version === 0 ? 0 : Math.max(this.version, version);
    if (this.token !== 0) this.inbox?.take(newNotifications);
    const isMine = holder === this.id;
    // The election is vacant, or an admin has ended our term.
    const shouldCampaign = holder === undefined || (isMine && isNew && isDeposed);
    if (shouldCampaign) this.renewNow();
  }

  // Terms

  private begin(token: number): void {
    this.token = token;
    const { channels = [] } = this.options;
    if (channels.length > 0) this.inbox = this.createInbox(token, channels);
    void this.notifyChange(true, { token, reason: "elected" });
    if (this.inbox) this.session.restartWatch();
  }

  protected expired(): Promise<unknown> {
    this.isValueSent = false;
    return this.endTerm("expired");
  }

  protected end(): Promise<unknown> {
    return this.endTerm("stopped");
  }

  private endTerm(reason: LeadershipChange["reason"]): Promise<unknown> {
    const { token, inbox } = this;
    this.lease.ended();
    if (token === 0) return Promise.resolve();
    this.token = 0;
    this.inbox = null;
    return Promise.all([this.notifyChange(false, { token, reason }), inbox?.reported]);
  }

  private async notifyChange(isLeader: boolean, change: LeadershipChange): Promise<unknown> {
    const { log, subject } = this;
    const message = isLeader ? "became leader" : "lost leadership";
    log.info({ ...subject, token: change.token, reason: change.reason }, message);
    try {
      return await this.options.onLeadershipChange?.(isLeader, change);
    } catch (error) {
      log.error({ err: error, ...subject }, "onLeadershipChange threw");
      return undefined;
    }
  }

  private createInbox(token: number, channels: readonly NotificationChannel[]): NotificationInbox {
    const { effects, subject, log, options } = this;
    const elections = createElectionAdmin(apiOf(options));
    return new NotificationInbox({
      effects,
      channels,
      holds: () => this.token === token && this.leftMs > 0,
      failed: (error, channel, isLast) => {
        const message = isLast
          ? "notification failed after its last attempt"
          : "notification handler failed";
        log.warn({ err: error, ...subject, channel }, message);
      },
      settle: async (items: readonly HandledNotification[]) => {
        await elections.settleNotifications(subject.election, token, items, {
          timeoutMs: this.leaseMs,
        });
        if (this.isFull && this.inbox?.hasCapacity) this.session.restartWatch();
      },
    });
  }
}
