/**
 * Sends settlements and waits for their acks. The results of one event-loop iteration share frames;
 * other settlements are sent individually. After a lost stream or a retryable error, a settlement
 * is resent until its lease expires. A result for which the disk has no space keeps its lease.
 */
import type { AckFailure, SettleAcks } from "../../../common/api/protobuf/received-ack-coder.ts";
import type { ResultInput } from "../../../common/api/protobuf/settle-coder.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import { asQuorumQError } from "../error-text.ts";
import { errorOfAck, type QuorumQError } from "../errors.ts";
import { assumedSizeLimits, type SizeLimits, sizeError } from "../grpc/size-limits.ts";
import { asAmbiguous, backoffMs, decideRetry, isAmbiguous } from "../retry.ts";
import type { ClientEffects } from "../system.ts";
import type { LeasedTask, NewLease } from "./leased-task.ts";
import type { WorkSpans } from "./spans.ts";
import type { Claim, WorkerTransport } from "./transport.ts";
import { failureOfResult, isSuspended, plainFailureOf, settlementOfError } from "./worker-task.ts";

/** The final result of a settlement. */
export interface SettlementResult {
  /** Null if the settlement is durable, otherwise the permanent error. */
  readonly error: QuorumQError | null;
  /** For a nack, the delay in ms until the task is ready again. */
  readonly delayMs: number;
  /** For a nack, the state in which the task has finished; null if it will run again. */
  readonly finishedAs: SettleAcks["finishedAs"];
}

export interface SettlerEvents {
  /** Returns whether settlements wait for the next `flushSoon`, because more are about to follow. */
  defersFlush(): boolean;
  finished(held: LeasedTask, end: SettlementResult): void;
  /**
   * This iteration's settlements were written. Anything written now shares their packet and commit.
   */
  sent(): void;
  /** The token may not send results, or the disk is full. Called once until no denied result remains. */
  denied(error: QuorumQError, taskId: string): void;
  /** The server rejected the task's result or error, so the task is settled without it. */
  unstorable(error: QuorumQError, taskId: string): void;
}

/** Keeps the backoff below a second, since a shard that is down shares it with one in an election. */
const shardRoundMax = 3;

export class Settler {
  private readonly effects: ClientEffects;
  private readonly stream: WorkerTransport;
  private readonly events: SettlerEvents;
  private readonly spans: WorkSpans | null;
  /** Tasks in the state `settling`, by id. */
  private readonly settling = new Map<string, LeasedTask>();
  private unsent: LeasedTask[] = [];
  /** Tasks whose results wait for permission or for disk space. */
  private readonly denied = new Set<LeasedTask>();
  /** Whether settlements will be written at the end of this event-loop iteration. */
  isFlushDue = false;
  private retryTimer: TimerHandle | null = null;
  /** The tasks whose shard has no leader or no space. They have their own backoff, and hold up no others. */
  private awaitingShard: LeasedTask[] = [];
  private shardTimer: TimerHandle | null = null;
  /** The largest result that the connected node accepts. */
  private resultBytes = assumedSizeLimits.payloadBytes;

  constructor(
    effects: ClientEffects,
    stream: WorkerTransport,
    events: SettlerEvents,
    spans: WorkSpans | null,
  ) {
    this.spans = spans;
    this.effects = effects;
    this.stream = stream;
    this.events = events;
  }

  get size(): number {
    return this.settling.size;
  }

  /**
   * Whether results wait for permission or for disk space. The worker then stops claiming, because
   * all work would be wasted, and resends the pending results for as long as they have leases.
   */
  get isDenied(): boolean {
    return this.denied.size > 0;
  }

  /** Adds a task that has a settlement. */
  add(held: LeasedTask): void {
    held.state = "settling";
    this.settling.set(held.task.id, held);
    this.enqueue(held);
  }

  /**
   * Follows the request that suspends a task, which does not travel on the stream. The node of a
   * stream still counts the lease as held, and a revoked lease keeps its permits. Both end with an
   * abandon, which the shard rejects.
   */
  async followSuspension(held: LeasedTask, request: Promise<unknown>): Promise<void> {
    const error = await request.then(() => null, asQuorumQError);
    if (this.settling.get(held.task.id) !== held) return;
    if (error === null || isLeaseGone(error)) held.settlement = { kind: "abandon", hasLeft: true };
    // A retry has changed the steps, so the handler starts again without using an attempt.
    else if (error.code === "precondition_failed") held.settlement = { kind: "abandon" };
    else {
      held.settlement = settlementOfError(error);
      held.outcome = error;
    }
    if (error !== null || this.stream.protocol === "grpc") this.enqueue(held);
    else this.finish(held, { error: null, delayMs: 0, finishedAs: null });
  }

  /**
   * Handles a task that is delivered again while its settlement is pending. A result is resent
   * under the new lease, so that the work is not repeated. After a nack, an abandon or a
   * suspension, the task runs again.
   * @returns whether the pending settlement also settles the new claim
   */
  onRedelivery(claim: Claim, lease: NewLease): boolean {
    const held = this.settling.get(claim.id);
    if (held === undefined) return false;
    const { kind } = held.settlement ?? { kind: "abandon" };
    // After a failure, a task with steps is delivered again for its cleanup.
    if (kind !== "complete" && (kind !== "fail" || held.steps !== null)) {
      this.finish(held, { error: null, delayMs: 0, finishedAs: null });
      return false;
    }
    held.adoptClaim(claim, lease);
    held.isSent = false;
    this.enqueue(held);
    return true;
  }

  /** Resends all settlements on a new stream. */
  opened(limits: SizeLimits): void {
    this.resultBytes = limits.payloadBytes;
    this.stopRetryTimer();
    this.unsent = [...this.settling.values()];
    for (const held of this.unsent) {
      if (held.isSent) held.inDoubt ??= held.settlement;
      held.isSent = false;
      held.failures = 0;
    }
    this.flush();
  }

  acked(acks: SettleAcks): void {
    for (let i = 0; i < acks.count; i++) {
      const held = this.settling.get(acks.taskIds[i] ?? "");
      if (!held?.isSent || !held.matchesToken(acks.leaseTokens[i])) continue;
      const failure = acks.failures[i];
      const { timeMs: delayMs, finishedAs } = acks;
      if (failure === undefined) this.finish(held, { error: null, delayMs, finishedAs });
      else this.onRejected(held, failure);
    }
  }

  /** When the initial lease of an unacknowledged settlement expires, in monotonic ms. */
  get nextExpiryMs(): number {
    let expiryMs = Number.POSITIVE_INFINITY;
    for (const { leaseEndsMs } of this.settling.values())
      expiryMs = Math.min(expiryMs, leaseEndsMs);
    return expiryMs;
  }

  /** Gives up on settlements whose lease has certainly expired. */
  expire(nowMs: number, error: QuorumQError): void {
    for (const held of [...this.settling.values()]) {
      if (held.leaseEndsMs > nowMs) continue;
      this.fail(held, held.isSent || held.inDoubt !== null ? asAmbiguous(error) : error);
    }
  }

  stop(): void {
    this.stopRetryTimer();
    for (const { span } of this.settling.values()) span?.settled("closed");
    this.settling.clear();
    this.denied.clear();
    this.unsent = [];
  }

  private fail(held: LeasedTask, error: QuorumQError): void {
    this.finish(held, { error, delayMs: 0, finishedAs: null });
  }

  private finish(held: LeasedTask, finish: SettlementResult): void {
    if (this.settling.get(held.task.id) === held) this.settling.delete(held.task.id);
    held.state = "done";
    held.span?.settled(finish.error?.code ?? null);
    this.denied.delete(held);
    this.events.finished(held, finish);
  }

  private onRejected(held: LeasedTask, failure: AckFailure): void {
    const error = errorOfAck(failure);
    held.span?.settled(error.code);
    held.isSent = false;
    if (isAmbiguous(error.code)) held.inDoubt ??= held.settlement;
    // A token that may not nack or abandon can still complete other tasks.
    if (error.code === "permission_denied" && resultOf(held) !== null) {
      this.deny(held, error);
      this.retryLater(held);
      return;
    }
    // A failure would report work that is done as not done, and a parent would compensate for it.
    if (error.code === "insufficient_storage" && held.settlement?.kind === "complete") {
      this.deny(held, error);
      this.renew(held);
      this.awaitShard(held);
      return;
    }
    const attempts = held.failures + 1;
    const next = decideRetry({ code: error.code, attempts, isRepeatable: true });
    if (error.code === "no_leader") {
      this.awaitShard(held);
      if (next === "elsewhere") this.stream.move(error);
      return;
    }
    switch (next) {
      case "elsewhere":
        this.unsent.push(held);
        this.stream.move(error);
        return;
      case "later":
        this.retryLater(held);
        return;
      case "give up":
        this.onPermanentError(held, error);
        return;
    }
  }

  private retryLater(held: LeasedTask): void {
    const round = held.failures++;
    this.unsent.push(held);
    this.retryTimer ??= this.effects.timers.after(backoffMs(round, this.effects.random), () => {
      this.retryTimer = null;
      this.flush();
    });
  }

  private awaitShard(held: LeasedTask): void {
    const { timers, random } = this.effects;
    const round = Math.min(held.failures++, shardRoundMax);
    this.awaitingShard.push(held);
    this.shardTimer ??= timers.after(backoffMs(round, random), () => {
      this.shardTimer = null;
      this.unsent.push(...this.awaitingShard.splice(0));
      if (this.retryTimer === null) this.flush();
    });
  }

  private deny(held: LeasedTask, error: QuorumQError): void {
    if (!this.isDenied) this.events.denied(error, held.task.id);
    this.denied.add(held);
  }

  /** Renews the lease if that is due. Whether it has survived shows once the result is admitted. */
  private renew(held: LeasedTask): void {
    const nowMs = this.effects.clock.monotonicMs();
    if (nowMs < held.renewAtMs) return;
    held.renewAtMs = nowMs + held.leaseMs / 3;
    held.leaseEndsMs = nowMs + held.leaseMs;
    this.stream.heartbeat(held.claim, { extendSeconds: Math.ceil(held.leaseMs / 1000) });
  }

  private onPermanentError(held: LeasedTask, error: QuorumQError): void {
    const { settlement } = held;
    const hasResult =
      settlement?.kind === "complete" || (settlement?.kind === "fail" && settlement.result);
    const isContent = error.code === "invalid_argument" || error.code === "payload_too_large";
    const plain = isContent && !hasResult ? plainFailureOf(settlement) : null;
    if (plain !== null) {
      // Otherwise the task would wait for its lease to expire, and record no error at all.
      held.settlement = plain;
      held.failures = 0;
      this.events.unstorable(error, held.task.id);
      this.enqueue(held);
      return;
    }
    if (!hasResult || isLeaseGone(error) || isAmbiguous(error.code)) {
      this.fail(held, isConclusive(held, error) ? error : asAmbiguous(error));
      return;
    }
    // The result itself was rejected. The work is done and must not be repeated because of that.
    if (settlement.kind === "fail") held.settlement = { ...settlement, result: null };
    else {
      held.settlement = failureOfResult(error);
      held.outcome = error;
      this.events.unstorable(error, held.task.id);
    }
    held.failures = 0;
    this.enqueue(held);
  }

  private enqueue(held: LeasedTask): void {
    this.unsent.push(held);
    this.flushSoon();
  }

  flushSoon(): void {
    if (this.isFlushDue || this.unsent.length === 0) return;
    this.isFlushDue = true;
    this.effects.timers.soon(() => {
      this.isFlushDue = false;
      if (this.events.defersFlush()) return;
      // During a backoff, new settlements wait for the retry.
      if (this.retryTimer === null) this.flush();
      this.events.sent();
    });
  }

  private flush(): void {
    if (!this.stream.isOpen) return;
    const { unsent } = this;
    this.unsent = [];
    let results: ResultInput[] = [];
    let bytes = 0;
    for (const held of unsent) {
      if (held.state !== "settling" || held.isSent) continue;
      if (held.settlement?.kind === "suspend") continue;
      held.isSent = true;
      const result = resultOf(held);
      if (result === null) {
        this.sendOther(held);
        continue;
      }
      const size = result.result?.length ?? 0;
      if (size > this.resultBytes) {
        held.isSent = false;
        this.onPermanentError(held, sizeError("result_json", size, this.resultBytes));
        continue;
      }
      const isFull =
        results.length === constants.batchItems || bytes + size > constants.clientFrameBytes;
      if (isFull && results.length > 0) {
        this.stream.results(results);
        results = [];
        bytes = 0;
      }
      results.push(result);
      bytes += size;
    }
    if (results.length > 0) this.stream.results(results);
    // The abandon after a suspension is meant to be rejected.
    this.spans?.settling(unsent.filter(({ settlement }) => !isSuspended(settlement)));
  }

  private sendOther({ claim, settlement }: LeasedTask): void {
    if (settlement?.kind === "nack") this.stream.nack(claim, settlement);
    else if (settlement?.kind === "release") this.stream.release(claim);
    else this.stream.abandon(claim);
  }

  private stopRetryTimer(): void {
    this.retryTimer?.cancel();
    this.retryTimer = null;
    this.shardTimer?.cancel();
    this.shardTimer = null;
    this.awaitingShard = [];
  }
}

/** Returns whether the error means that there is nothing left to settle. */
function isLeaseGone({ code }: QuorumQError): boolean {
  return code === "lease_lost" || code === "not_found" || code === "already_settled";
}

/**
 * Returns whether a rejection proves that no attempt has taken effect. A repeated nack gets
 * `lease_lost` if the first one succeeded, whereas the server accepts a repeated result.
 */
function isConclusive(held: LeasedTask, { code }: QuorumQError): boolean {
  if (held.inDoubt === null) return true;
  return code === "lease_lost" && held.inDoubt === held.settlement && resultOf(held) !== null;
}

/** Builds the result without a spread, which would cost more than all the rest of it. */
function resultOf({ claim, settlement, cost }: LeasedTask): ResultInput | null {
  const { id: taskId, leaseToken } = claim;
  switch (settlement?.kind) {
    case "complete": {
      const { result } = settlement;
      return { taskId, leaseToken, cost, status: "COMPLETED", result, error: "" };
    }
    case "fail": {
      const { result, error, exception } = settlement;
      return { taskId, leaseToken, cost, status: "FAILED", result, error, exception };
    }
    default:
      return null;
  }
}
