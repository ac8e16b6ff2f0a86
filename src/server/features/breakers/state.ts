/** The circuit breakers of one shard (breaker.ts), with their timers and rows. */

import { ByteReader } from "../../../common/base/bytes.ts";
import { encodeRow, field, recordOf } from "../../../common/base/codec.ts";
import type { LeaseOutcome, LimiterHost } from "../../../engine/queue/limiters.ts";
import { type Pool, TenantSlots } from "../../../engine/queue/pools.ts";
import { DueHeap } from "../../../engine/queue/state/due-heap.ts";
import type { Limiter } from "../limits/limiter.ts";
import { Breaker, type BreakerMove, type BreakerRule } from "./breaker.ts";

const breakerRow = recordOf({
  failures: field.varint,
  untilMs: field.u48,
  probeToken: field.varint,
  changedMs: field.u48,
});

export const breakerPool: Pool = {
  name: "breakers",
  remedy:
    "remove the breaker settings of queues, or wait an hour after the last failure of each key",
};

export class Breakers {
  /**
   * For each queue with `breakerFailures`: the queue time of its last success, or the time since
   * which this replica has tracked it. Not stored, so `apply` must not read it.
   */
  readonly lastSuccessMs = new Map<Limiter, number>();
  private readonly host: LimiterHost;
  private readonly limiters: { isChanged: boolean };
  private readonly due = new DueHeap<Breaker>();
  /** Changed since the last `refresh`. */
  private readonly changed = new Map<Breaker, Limiter>();
  /** Changed since the last checkpoint. */
  private readonly unsaved = new Set<Breaker>();
  private readonly slots: TenantSlots;

  /** @param limiters - the state whose `endCommand` calls `refresh` */
  constructor(host: LimiterHost, limiters: { isChanged: boolean }) {
    this.host = host;
    this.limiters = limiters;
    this.slots = new TenantSlots(breakerPool, host.memory);
  }

  get unsavedRows(): number {
    return this.unsaved.size;
  }

  get hasChanged(): boolean {
    return this.changed.size > 0;
  }

  /** The next queue time at which a breaker becomes half-open or is dropped; Infinity = none. */
  get nextMs(): number {
    return this.due.first?.dueMs ?? Number.POSITIVE_INFINITY;
  }

  private markChanged(breaker: Breaker, limiter: Limiter): void {
    this.changed.set(breaker, limiter);
    this.limiters.isChanged = true;
  }

  /** Applies a queue's new breaker settings. */
  setRule(limiter: Limiter, rule: BreakerRule | null): void {
    const before = limiter.breakerRule;
    const isRetimed = before && rule && before.openMs !== rule.openMs;
    limiter.breakerRule = rule;
    const { lastSuccessMs } = this;
    if (thresholdOf(rule, "") === 0) lastSuccessMs.delete(limiter);
    else if (!lastSuccessMs.has(limiter)) lastSuccessMs.set(limiter, this.host.counters.timeMs);
    for (const breaker of [...limiter.breakers.values()]) {
      if (thresholdOf(rule, breaker.key) === 0) this.drop(limiter, breaker);
      else if (isRetimed) {
        breaker.retime(rule.openMs, this.host.counters.timeMs);
      }
      this.markChanged(breaker, limiter);
    }
  }

  started(limiter: Limiter, taskKey: string, leaseToken: number): void {
    for (const key of new Set(["", taskKey])) {
      const breaker = limiter.breakers.get(key);
      if (breaker?.started(leaseToken)) this.markChanged(breaker, limiter);
    }
  }

  ended(limiter: Limiter, taskKey: string, leaseToken: number, outcome: LeaseOutcome): void {
    for (const key of new Set(["", taskKey])) {
      const threshold = thresholdOf(limiter.breakerRule, key);
      if (threshold === 0) continue;
      if (key === "" && outcome === "success")
        this.lastSuccessMs.set(limiter, this.host.counters.timeMs);
      const breaker = limiter.breakers.get(key) ?? new Breaker(limiter.queue, key);
      const rule = { threshold, openMs: limiter.breakerRule?.openMs ?? 0 };
      if (!breaker.ended(outcome, leaseToken, this.host.counters.timeMs, rule)) continue;
      if (!limiter.breakers.has(key) && !this.add(limiter, breaker)) continue;
      this.markChanged(breaker, limiter);
    }
  }

  /** Changes the phase of a queue's breaker. Returns false if it has none, or if it has changed. */
  maybeMove(limiter: Limiter, move: BreakerMove): boolean {
    if (thresholdOf(limiter.breakerRule, "") === 0) return false;
    const breaker = limiter.breakers.get("") ?? new Breaker(limiter.queue, "");
    if (!breaker.maybeMove(move, this.host.counters.timeMs)) return false;
    if (!limiter.breakers.has("") && !this.add(limiter, breaker)) return false;
    this.markChanged(breaker, limiter);
    return true;
  }

  /** Returns false if the breaker has no failures, or if there are too many breakers. */
  private add(limiter: Limiter, breaker: Breaker): boolean {
    const { host, slots } = this;
    // There is at most one breaker of a whole queue per queue.
    const hasSlot =
      breaker.key === "" || slots.hasCapacity(limiter.queue.tenant.name, host.slotsMax);
    if (breaker.failures === 0 || !hasSlot) return false;
    this.keep(limiter, breaker);
    return true;
  }

  private keep({ breakers, queue }: Limiter, breaker: Breaker): void {
    breakers.set(breaker.key, breaker);
    this.slots.add(queue.tenant.name, 1);
  }

  private drop({ breakers, queue }: Limiter, breaker: Breaker): void {
    if (!breakers.delete(breaker.key)) return;
    this.slots.add(queue.tenant.name, -1);
    this.due.remove(breaker);
    this.unsaved.delete(breaker);
    if (breaker.isSaved) this.host.overlay.remove(breaker.rowKey);
  }

  /** Marks the breakers that are due as changed. */
  advanceTime(limiterOf: (breaker: Breaker) => Limiter | undefined): void {
    const { timeMs } = this.host.counters;
    for (let first = this.due.first; first && first.dueMs <= timeMs; first = this.due.first) {
      this.due.remove(first);
      const limiter = limiterOf(first);
      if (limiter) this.markChanged(first, limiter);
    }
  }

  /** Recomputes the changed breakers and returns them. */
  refresh(): readonly (readonly [Breaker, Limiter])[] {
    const { timeMs } = this.host.counters;
    const changed = [...this.changed];
    this.changed.clear();
    for (const [breaker, limiter] of changed) {
      const nextMs = breaker.refresh(timeMs);
      if (limiter.breakers.get(breaker.key) !== breaker) continue;
      if (breaker.isIdle(timeMs)) {
        this.drop(limiter, breaker);
        continue;
      }
      if (nextMs === Number.POSITIVE_INFINITY) this.due.remove(breaker);
      else this.due.set(breaker, nextMs);
      this.unsaved.add(breaker);
    }
    return changed;
  }

  /** Writes changed rows to the overlay. */
  save(): void {
    for (const breaker of this.unsaved) {
      this.host.overlay.replace(breaker.rowKey, encodeRow(breakerRow, breaker));
      breaker.isSaved = true;
    }
    this.unsaved.clear();
  }

  /** Loads a breaker from its row. */
  provide(limiter: Limiter, key: string, row: Buffer): void {
    const breaker = new Breaker(limiter.queue, key);
    Object.assign(breaker, breakerRow.read(new ByteReader(row)));
    breaker.isSaved = true;
    if (breaker.failures > 0) this.keep(limiter, breaker);
    this.markChanged(breaker, limiter);
  }

  /** Called once, after all rows are loaded. */
  loaded(): void {
    this.unsaved.clear();
  }
}

/**
 * Returns the consecutive failures that open the breaker of a key or the queue (""); 0 = disabled.
 */
function thresholdOf(rule: BreakerRule | null, key: string): number {
  return (key === "" ? rule?.queueThreshold : rule?.keyThreshold) ?? 0;
}
