/**
 * A circuit breaker for a queue or for one key. It opens after a number of consecutive failures,
 * and no task starts for a while. It is then half-open and lets one probe task start. If the probe
 * succeeds the breaker closes, otherwise it opens again. Tasks that started before the breaker
 * opened do not count.
 */

import type { QueueSettings } from "../../../common/base/task/queue-settings.ts";
import type { LeaseOutcome } from "../../../engine/queue/limiters.ts";
import { secondsToMs } from "../../../engine/queue/rules.ts";
import type { DueItem } from "../../../engine/queue/state/due-heap.ts";
import { u32String } from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";

/** The row prefix. It is followed by queue id u32 and the task key; "" = the whole queue. */
export const breakerPrefix = "k";

/**
 * A breaker is dropped after this many ms without a finished task. Failures that are further apart
 * are therefore not consecutive, and only the keys of the last hour take memory.
 */
const idleTimeoutMs = 3_600_000;

/**
 * - `closed`: tasks are delivered.
 * - `open`: no task is delivered until its time has passed, and then one as a probe.
 * - `probing`: half-open, and the probe task is running.
 * - `held`: open, because another shard's breaker is open or half-open.
 * - `passing`: open; this shard had no task to probe with, and another shard is about to take over.
 *
 * The last two occur only in a queue with several shards (jobs.ts).
 */
export type BreakerPhase = "closed" | "open" | "probing" | "held" | "passing";

/** A phase change that the coordinator requests. Serialized as JSON. */
export interface BreakerMove {
  /** The phase and the `untilMs` that the breaker must still have. */
  readonly from: BreakerPhase;
  readonly untilMs: number;
  readonly to: Exclude<BreakerPhase, "probing">;
  /** How long the breaker stays open, in ms. */
  readonly forMs: number;
}

/** The value of `probeToken` in phases without a probe. Real lease tokens start at 4,096. */
const probeMarkers = { closed: 0, open: 0, held: 1, passing: 2 } as const;

/** The breaker settings of a queue. */
export interface BreakerRule {
  /** The consecutive failures that open the breaker; 0 = disabled. */
  readonly queueThreshold: number;
  readonly keyThreshold: number;
  readonly openMs: number;
}

export function breakerRuleOf(settings: QueueSettings | null): BreakerRule | null {
  const { breakerFailures = 0, keyBreakerFailures = 0, breakerSeconds = 60 } = settings ?? {};
  if (breakerFailures + keyBreakerFailures === 0) return null;
  return {
    queueThreshold: breakerFailures,
    keyThreshold: keyBreakerFailures,
    openMs: secondsToMs(breakerSeconds),
  };
}

/** A breaker exists only while it has at least one failure. */
export class Breaker implements DueItem {
  readonly queue: Queue;
  /** "" for the breaker of the whole queue. */
  readonly key: string;
  failures = 0;
  /** The queue time at which the breaker becomes or became half-open; 0 = closed. */
  untilMs = 0;
  /** The lease token of the probe task, or one of `probeMarkers`. */
  probeToken = 0;
  /**
   * The queue times of a closed queue breaker's failures. Not stored, so `apply` must not read
   * them.
   */
  failuresMs: number[] = [];
  /** The queue time of the last change. */
  changedMs = 0;
  /** The number of tasks that may start now. */
  free = Number.POSITIVE_INFINITY;
  isSaved = false;
  dueMs = 0;
  heapAt = -1;
  /** The id of the claim that is being planned, and how many more tasks it may take. */
  private plan = 0;
  private left = 0;

  constructor(queue: Queue, key: string) {
    this.queue = queue;
    this.key = key;
  }

  get rowKey(): string {
    return breakerPrefix + u32String(this.queue.id) + this.key;
  }

  get isBlocked(): boolean {
    return this.free === 0;
  }

  get phase(): BreakerPhase {
    if (this.probeToken === 0) return this.untilMs === 0 ? "closed" : "open";
    if (this.probeToken === probeMarkers.held) return "held";
    return this.probeToken === probeMarkers.passing ? "passing" : "probing";
  }

  /** Changes the phase. Returns false if the breaker has changed since the move was planned. */
  maybeMove({ from, untilMs, to, forMs }: BreakerMove, nowMs: number): boolean {
    if (this.phase !== from || this.untilMs !== untilMs) return false;
    this.probeToken = probeMarkers[to];
    this.failures = to === "closed" ? 0 : Math.max(1, this.failures);
    this.untilMs = to === "closed" ? 0 : nowMs + forMs;
    this.changedMs = nowMs;
    this.failuresMs = [];
    return true;
  }

  /** Applies a new open time to an open breaker. A half-open breaker stays half-open. */
  retime(openMs: number, nowMs: number): void {
    if (this.untilMs > nowMs) this.untilMs = Math.max(nowMs, this.changedMs + openMs);
  }

  /** See `PermitPool.fits`. */
  fits(plan: number): boolean {
    if (this.plan !== plan) {
      this.plan = plan;
      this.left = this.free;
    }
    return this.left >= 1;
  }

  reserve(): void {
    this.left--;
  }

  /** Records a claim. Returns true if the task is the probe, which blocks all other tasks. */
  started(leaseToken: number): boolean {
    if (this.free !== 1) return false;
    this.probeToken = leaseToken;
    return true;
  }

  /** Records the outcome of a lease. Returns whether the breaker changed. */
  ended(outcome: LeaseOutcome, leaseToken: number, nowMs: number, rule: TripRule): boolean {
    const isProbe = this.probeToken === leaseToken;
    if (this.untilMs > 0 && !isProbe) return false;
    if (this.untilMs === 0 && outcome === "none") return false;
    this.changedMs = nowMs;
    this.probeToken = 0;
    if (outcome === "success") {
      this.failures = 0;
      this.untilMs = 0;
    } else if (outcome === "failure") {
      this.failures++;
      if (this.untilMs > 0 || this.failures >= rule.threshold) this.untilMs = nowMs + rule.openMs;
    }
    if (outcome === "success" || this.untilMs > 0) this.failuresMs = [];
    else if (this.key === "") this.failuresMs.push(nowMs);
    return true;
  }

  /** Recomputes `free`. Returns the time of the next refresh; Infinity if no time is due. */
  refresh(nowMs: number): number {
    this.free = Number.POSITIVE_INFINITY;
    if (this.untilMs > 0) this.free = this.untilMs > nowMs || this.probeToken > 0 ? 0 : 1;
    if (this.probeToken > 0) return Number.POSITIVE_INFINITY;
    return this.untilMs > nowMs ? this.untilMs : this.idleAtMs;
  }

  private get idleAtMs(): number {
    return Math.max(this.changedMs, this.untilMs) + idleTimeoutMs;
  }

  /** Returns whether the breaker is equivalent to a new one, and can be dropped. */
  isIdle(nowMs: number): boolean {
    return this.failures === 0 || (this.probeToken === 0 && this.idleAtMs <= nowMs);
  }
}

interface TripRule {
  readonly threshold: number;
  readonly openMs: number;
}
