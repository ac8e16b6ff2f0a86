/**
 * Renews the leases of a worker's tasks with a single timer. A lease is renewed after every third of
 * its length, and is given up once it has certainly expired. A lost connection does not change this:
 * the next one carries the heartbeats.
 *
 * Over gRPC, a long lease starts short. The first heartbeat extends it, or the node does if the
 * worker is blocked (server/edge/grpc/initial-leases.ts).
 */
import type { SettleAcks } from "../../../common/api/protobuf/received-ack-coder.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { initialLeaseMs } from "../../../common/base/task/provisional-lease.ts";
import { type ClientErrorCode, errorOfAck, QuorumQError } from "../errors.ts";
import { decideRetry } from "../retry.ts";
import type { ClientEffects } from "../system.ts";
import type { LeasedTask, NewLease } from "./leased-task.ts";
import type { Settler } from "./settler.ts";
import type { WorkerTransport } from "./transport.ts";

/** How long a handler's first progress report is held to batch it with further ones, in ms. */
const progressBatchMs = 100;

export interface LeaseRenewerDeps {
  readonly effects: ClientEffects;
  readonly stream: WorkerTransport;
  readonly settler: Settler;
  /** Waiting and running tasks, by id. */
  readonly live: ReadonlyMap<string, LeasedTask>;
  /** Called when the worker has lost a task. */
  lose(held: LeasedTask, reason: QuorumQError): void;
  /** Called for each renewal of a child without steps that was canceled. */
  cancelAttempt(held: LeasedTask): void;
}

export class LeaseRenewer {
  private readonly deps: LeaseRenewerDeps;
  private timer: TimerHandle | null = null;
  /** When the timer fires. */
  private dueMs = Number.POSITIVE_INFINITY;
  /** Since when heartbeats on this stream have failed with no_leader, or -1 if they succeed. */
  private leaderlessSinceMs = -1;

  constructor(deps: LeaseRenewerDeps) {
    this.deps = deps;
  }

  /**
   * Returns the lease of a task that arrives now, and schedules its first renewal.
   * @param requestedMs - when the task was requested
   */
  newLease(lengthMs: number, requestedMs: number): NewLease {
    const { effects, stream } = this.deps;
    const nowMs = effects.clock.monotonicMs();
    const startsShort = stream.protocol === "grpc" && lengthMs > initialLeaseMs;
    const firstEndsMs = startsShort ? nowMs + initialLeaseMs : Number.POSITIVE_INFINITY;
    const intervalMs = Math.min(lengthMs / 3, this.intervalMsMax);
    const renewAtMs = nowMs + (startsShort ? constants.clientFirstHeartbeatMs : intervalMs);
    if (renewAtMs < this.dueMs) this.wakeAt(renewAtMs);
    return { lengthMs, requestedMs, endsMs: nowMs + lengthMs, firstEndsMs, renewAtMs };
  }

  private get intervalMsMax(): number {
    const isPolling = this.deps.stream.protocol === "http";
    return isPolling ? constants.clientCancelPollMs : Number.POSITIVE_INFINITY;
  }

  /** Renews the leases that are not fresh, before a handler starts that may block the event loop. */
  refresh(nowMs: number): void {
    for (const held of this.deps.live.values()) {
      if (!held.hasHeartbeatInFlight && !isFresh(held, nowMs)) this.sendHeartbeat(held, undefined);
    }
    this.watch();
  }

  /** Renews all leases on a new stream, because only the server knows whether they survived. */
  opened(): void {
    this.leaderlessSinceMs = -1;
    for (const held of this.deps.live.values()) this.sendHeartbeat(held, undefined);
  }

  /** Discards the heartbeats in flight on a lost stream, which will get no response. */
  lost(): void {
    for (const held of this.deps.live.values()) held.heartbeatsLost();
  }

  /** Renews a lease immediately. @param extendMs - undefined for the full lease duration */
  extend(held: LeasedTask, extendMs: number | undefined): void {
    this.sendHeartbeat(held, extendMs);
    this.watch();
  }

  /** Schedules a heartbeat for the handler's progress, batching the reports of one second. */
  scheduleProgress(held: LeasedTask): void {
    const nowMs = this.deps.effects.clock.monotonicMs();
    const dueMs = Math.max(
      held.progressSentMs + constants.clientProgressMs,
      nowMs + progressBatchMs,
    );
    if (dueMs >= held.renewAtMs) return;
    held.renewAtMs = dueMs;
    if (dueMs < this.dueMs) this.wakeAt(dueMs);
  }

  /** Sends a finished handler's remaining progress and log lines ahead of its result. */
  flushProgress(held: LeasedTask): void {
    if (held.hasProgress) this.sendHeartbeat(held, undefined);
  }

  /** Handles the response to a heartbeat. */
  acked(acks: SettleAcks): void {
    const { live, lose, stream, effects } = this.deps;
    const held = live.get(acks.taskIds[0] ?? "");
    const failure = acks.failures[0];
    if (failure === undefined) this.leaderlessSinceMs = -1;
    if (!held?.matchesToken(acks.leaseTokens[0])) return;
    // First, because a renewal can start the task.
    if (acks.finishedAs === "canceled") this.deps.cancelAttempt(held);
    held.heartbeatAcked(failure === undefined);
    if (failure === undefined) return;
    const error = errorOfAck(failure);
    if (error.code === "lease_lost" || error.code === "not_found") {
      held.isRevoked = true;
      lose(held, leaseLost(error));
      return;
    }
    if (error.code === "permission_denied" && held.isRenewalAwaited) {
      // Whatever waits for the renewal would occupy a slot until the lease expires.
      if (held.state === "waiting") {
        lose(held, error);
        return;
      }
      held.rejectWaiters(error);
    }
    const isUrgent = held.isRenewalAwaited || held.firstEndsMs < Number.POSITIVE_INFINITY;
    const delayMsMax = isUrgent ? constants.clientFirstHeartbeatMs : this.intervalMsMax;
    // A new stream that cannot renew the lease counts the task as running only for the grace period.
    const delayMs = Math.min(held.leaseMs / 12, delayMsMax, constants.revocationGraceMs / 2);
    held.renewAtMs = effects.clock.monotonicMs() + delayMs;
    this.watch();
    if (this.isPartitioned(error.code)) stream.move(error);
  }

  /**
   * Returns whether the node appears to be partitioned. Errors arrive in bursts, one per task, so
   * only their duration distinguishes a partition from an election.
   */
  private isPartitioned(code: ClientErrorCode): boolean {
    if (code !== "no_leader") {
      return decideRetry({ code, attempts: 1, isRepeatable: true }) === "elsewhere";
    }
    const nowMs = this.deps.effects.clock.monotonicMs();
    if (this.leaderlessSinceMs < 0) this.leaderlessSinceMs = nowMs;
    return nowMs - this.leaderlessSinceMs >= constants.clientNoLeaderMs;
  }

  stop(): void {
    this.timer?.cancel();
    this.timer = null;
    this.dueMs = Number.POSITIVE_INFINITY;
  }

  private sendHeartbeat(held: LeasedTask, extendMs: number | undefined): void {
    const { effects, stream } = this.deps;
    const nowMs = effects.clock.monotonicMs();
    // A handler that asked for a longer lease relies on it.
    const lengthMs = extendMs ?? Math.max(held.leaseMs, Math.floor(held.requestedEndMs - nowMs));
    held.renewAtMs = nowMs + Math.min(lengthMs / 3, this.intervalMsMax);
    if (!stream.isOpen) return;
    held.heartbeatSent(nowMs, lengthMs);
    const note = held.takeProgress();
    if (note !== undefined) held.progressSentMs = nowMs;
    const extendSeconds = Math.ceil(lengthMs / 1000);
    stream.heartbeat(held.claim, { extendSeconds, ...(note && { note }) });
  }

  /** Sets the timer to the earliest renewal or expiry. */
  private watch(): void {
    const { effects, live, settler } = this.deps;
    // During an initial lease, the timer also detects whether the event loop is blocked.
    const checkMs = effects.clock.monotonicMs() + constants.clientFirstHeartbeatMs;
    let dueMs = settler.nextExpiryMs;
    for (const { renewAtMs, leaseEndsMs, firstEndsMs } of live.values()) {
      dueMs = Math.min(dueMs, renewAtMs, leaseEndsMs);
      if (firstEndsMs < Number.POSITIVE_INFINITY) dueMs = Math.min(dueMs, firstEndsMs, checkMs);
    }
    this.wakeAt(dueMs);
  }

  private wakeAt(dueMs: number): void {
    const { clock, timers } = this.deps.effects;
    this.stop();
    if (dueMs === Number.POSITIVE_INFINITY) return;
    this.dueMs = dueMs;
    this.timer = timers.after(dueMs - clock.monotonicMs(), () => this.renew());
  }

  private renew(): void {
    const { effects, live, settler, lose } = this.deps;
    const nowMs = effects.clock.monotonicMs();
    const lateMs = nowMs - this.dueMs;
    this.stop();
    for (const held of [...live.values()]) {
      // The node extends the initial leases of a worker that is blocked.
      if (lateMs >= constants.clientFirstHeartbeatMs) held.firstEndsMs = Number.POSITIVE_INFINITY;
      // Also renew leases that are due soon, so that one wake-up serves a whole batch.
      const soonMs = nowMs + Math.min(held.leaseMs / 24, constants.clientFirstHeartbeatMs / 4);
      if (Math.min(held.leaseEndsMs, held.firstEndsMs) <= nowMs) lose(held, leaseExpired(lateMs));
      else if (held.renewAtMs <= soonMs) this.sendHeartbeat(held, undefined);
    }
    settler.expire(nowMs, leaseExpired(lateMs));
    this.watch();
  }
}

/** Returns whether nearly all of the task's lease is left. */
export function isFresh({ renewedMs, leaseMs }: LeasedTask, nowMs: number): boolean {
  return nowMs - renewedMs <= Math.min(leaseMs / 10, constants.clientFreshLeaseMs);
}

/** @param lateMs - how late the renewal timer fired */
function leaseExpired(lateMs: number): QuorumQError {
  if (lateMs < constants.clientStallMs) return leaseLost();
  const seconds = Math.round(lateMs / 1000);
  const text = `the lease has expired: this process was blocked for ${seconds} s and could not renew it`;
  return new QuorumQError("lease_lost", text);
}

function leaseLost(cause?: QuorumQError): QuorumQError {
  return new QuorumQError("lease_lost", "the lease has expired", { cause });
}
