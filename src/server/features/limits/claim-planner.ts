/**
 * Enforces limits when a claim is planned. A task is taken only if every pool and breaker that
 * applies to it has a permit (`LimitedWalker`). Keys are served in weighted round robin
 * (`RoundRobinWalker`). Planning changes no replicated state; `LimitedClaim.commit` does.
 */
import type { LimiterHost } from "../../../engine/queue/limiters.ts";
import { col, type TaskBlock } from "../../../engine/queue/state/block.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { ReadyList, Segment } from "../../../engine/queue/state/ready-list.ts";
import {
  type ClaimPlan,
  type LimitedPlan,
  type QueueWalker,
  ReadyListWalker,
} from "../../../engine/queue/state/ready-walker.ts";
import {
  type CostlyTask,
  chargeOf,
  type KeyQueue,
  type Limiter,
  PermitPool,
  type PermitSource,
} from "./limiter.ts";

/** Receives the effects of a claim on pools and key queues. Implemented in state.ts. */
interface ClaimRecorder {
  recordShortfall(pool: PermitPool, plan: number, task: CostlyTask): void;
  endTurn(keyQueue: KeyQueue): void;
  suspendTurn(keyQueue: KeyQueue, taken: number): void;
  unpark(limiter: Limiter, priority: number, count: number): number;
  refresh(): void;
}

/** A request for the next parked keys of a round robin. */
interface KeyShortage {
  readonly limiter: Limiter;
  readonly priority: number;
  readonly count: number;
}

/** The number of keys whose first tasks are prefetched at once. */
const readAheadKeys = 256;

/** The fewest keys to unpark at once, since each time the claim is planned again. */
const unparkedMin = 16;

/** The limiters' part of a claim plan. */
export class LimitedClaim implements LimitedPlan {
  readonly host: LimiterHost;
  /** Identifies this claim to pools and breakers, which track what it has reserved. */
  readonly id: number;
  /** The pools and breakers that had no permit, each with the first task that it refused. */
  readonly exhausted = new Map<PermitSource, CostlyTask>();
  readonly shortages: KeyShortage[] = [];
  private readonly recorder: ClaimRecorder;
  private readonly roundRobins: RoundRobinWalker[] = [];

  constructor(host: LimiterHost, recorder: ClaimRecorder, id: number) {
    this.host = host;
    this.recorder = recorder;
    this.id = id;
  }

  createWalker(limiter: Limiter, priority: number): QueueWalker {
    if (!limiter.roundRobins[priority]) {
      return new LimitedWalker(
        this,
        this.host.list(limiter.queue, priority),
        limiter.permitSourcesOf(null),
      );
    }
    const walker = new RoundRobinWalker(this, limiter, priority);
    this.roundRobins.push(walker);
    return walker;
  }

  get needsKeys(): boolean {
    return this.shortages.length > 0;
  }

  unparkKeys(max: number): number {
    const min = Math.ceil(unparkedMin / this.shortages.length);
    let left = max;
    for (const { limiter, priority, count } of this.shortages) {
      left -= this.recorder.unpark(limiter, priority, Math.min(left, Math.max(count, min)));
    }
    this.recorder.refresh();
    return max - left;
  }

  /** Returns whether the claim has run out of permits of a limit that covers the whole queue. */
  hasUsedUp({ limiter }: Queue): boolean {
    return (limiter as Limiter | null)?.pools.some((pool) => this.exhausted.has(pool)) ?? false;
  }

  /** Records which pools ran out and which key is next. Called once the tasks are leased. */
  commit(): void {
    const { recorder } = this;
    for (const [source, task] of this.exhausted)
      if (source instanceof PermitPool) recorder.recordShortfall(source, this.id, task);
    for (const walker of this.roundRobins) walker.commit(recorder);
  }
}

/** Walks one ready list, and stops at the first task for which a permit is missing. */
class LimitedWalker extends ReadyListWalker {
  private readonly claim: LimitedClaim;
  private readonly sources: readonly PermitSource[];

  constructor(claim: LimitedClaim, list: ReadyList, sources: readonly PermitSource[]) {
    super(claim.host, list);
    this.claim = claim;
    this.sources = sources;
  }

  protected override add(
    plan: ClaimPlan,
    segment: Segment,
    block: TaskBlock,
    offset: number,
  ): boolean {
    const { claim, sources } = this;
    const cost = chargeOf(block, offset);
    for (const source of sources) {
      if (source.fits(claim.id, cost, claim.host.counters.timeMs)) continue;
      if (!claim.exhausted.has(source)) claim.exhausted.set(source, costlyTask(block, offset));
      return false;
    }
    if (!super.add(plan, segment, block, offset)) return false;
    for (const source of sources) source.reserve(cost);
    return true;
  }
}

function costlyTask(block: TaskBlock, offset: number): CostlyTask {
  return {
    queueId: block.queue.id,
    priority: block.priorityOf(offset),
    key: block.fairnessKeyOf(offset),
    blockKey: block.key,
    offset,
    seq: block.get(col.SEQ, offset),
  };
}

/** A key queue's progress within one claim. */
interface Visit {
  readonly keyQueue: KeyQueue;
  readonly walker: LimitedWalker;
  /** The number of tasks taken in the current turn. */
  taken: number;
  /** Whether the key queue has completed a turn. */
  hasHadTurn: boolean;
}

/**
 * Serves the keys of a queue in round robin. In each turn a key gets as many tasks as its weight.
 */
class RoundRobinWalker implements QueueWalker {
  private readonly claim: LimitedClaim;
  private readonly limiter: Limiter;
  private readonly priority: number;
  private readonly keyQueues: Iterator<KeyQueue>;
  /** The keys that have completed a turn, in the order of their next one. */
  private readonly nextRound: Visit[] = [];
  private nextRoundAt = 0;
  private current: Visit | null = null;

  constructor(claim: LimitedClaim, limiter: Limiter, priority: number) {
    this.claim = claim;
    this.limiter = limiter;
    this.priority = priority;
    this.keyQueues = (limiter.roundRobins[priority] ?? []).values();
  }

  take(plan: ClaimPlan, count: number): boolean {
    let left = count;
    while (left > 0) {
      this.current ??= this.next(plan);
      const visit = this.current;
      if (visit === null) {
        const { limiter, priority } = this;
        if (this.hasParkedKeys) this.claim.shortages.push({ limiter, priority, count: left });
        return false;
      }
      const before = plan.left;
      const hasMore = visit.walker.take(plan, Math.min(left, visit.keyQueue.weight - visit.taken));
      const taken = before - plan.left;
      left -= taken;
      visit.taken += taken;
      if (plan.prefetch.length > 0) this.readAhead(plan);
      if (plan.full || plan.prefetch.length > 0 || this.isBlocked()) return false;
      if (hasMore && visit.taken < visit.keyQueue.weight) continue;
      this.current = null;
      // A key without a ready task or without a permit drops out.
      if (!hasMore) continue;
      visit.taken = 0;
      visit.hasHadTurn = true;
      this.nextRound.push(visit);
    }
    return true;
  }

  private get hasParkedKeys(): boolean {
    return (this.limiter.parked[this.priority]?.waiting.size ?? 0) > 0;
  }

  /** Prefetches for the next keys too, because planning restarts after each load. */
  private readAhead(plan: ClaimPlan): void {
    for (let i = Math.min(readAheadKeys, plan.left); i > 0; i--) {
      const visit = this.next(plan);
      if (visit === null || visit.hasHadTurn) return;
      visit.walker.prefetchFirst(plan);
    }
  }

  /** Returns whether a permit is missing that all tasks of the queue need. */
  private isBlocked(): boolean {
    const { exhausted } = this.claim;
    return (
      exhausted.size > 0 &&
      this.limiter.permitSourcesOf(null).some((source) => exhausted.has(source))
    );
  }

  private next(plan: ClaimPlan): Visit | null {
    const { done, value: keyQueue } = this.keyQueues.next();
    // The parked keys have their turn before the next round.
    if (done && this.hasParkedKeys) return null;
    if (done) return this.nextRound[this.nextRoundAt++] ?? null;
    const { claim, limiter } = this;
    const { queues, skippedKeys } = plan.command;
    if (skippedKeys?.includes(keyQueue.key) && queues?.[0] === limiter.queue.name)
      return this.next(plan);
    const { host } = claim;
    const list =
      keyQueue.key === ""
        ? host.list(limiter.queue, keyQueue.priority)
        : keyQueue.list(host.windows);
    const walker = new LimitedWalker(claim, list, limiter.permitSourcesOf(keyQueue));
    return { keyQueue, walker, taken: keyQueue.taken, hasHadTurn: false };
  }

  commit(recorder: ClaimRecorder): void {
    const { current, nextRound, nextRoundAt } = this;
    if (current?.hasHadTurn) recorder.endTurn(current.keyQueue);
    if (current) recorder.suspendTurn(current.keyQueue, current.taken);
    for (const { keyQueue } of nextRound.slice(nextRoundAt)) recorder.endTurn(keyQueue);
  }
}
