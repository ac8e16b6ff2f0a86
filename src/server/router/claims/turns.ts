/**
 * Shares scarce permits among the waiting claims of different queues. A claim leaves the permits
 * alone that are due to another queue with a waiting claim, on this node or on any other.
 */
import type { Timers } from "../../../common/base/effects.ts";
import type { SharedPool } from "../../../engine/queue/state/queue.ts";
import type { WorkQueue, WorkSource } from "./work-source.ts";

export interface TurnDeps {
  readonly timers: Timers;
  nowMs(): number;
  /** Returns the number of tasks that claims want from a queue now. */
  wanted(queue: WorkQueue): number;
  wake(source: WorkSource, queue: WorkQueue): void;
}

/** How often a queue that has yielded tries again, in ms. Demand changes without an event. */
const retryMs = 20;
/**
 * How long a queue leaves the permits of a pool to others that do not use them, in ms. Their worker may
 * be gone or busy with other keys, or its node may see another order.
 */
const yieldMsMax = 250;

/** A queue's wait for its turn in one pool. */
interface Wait {
  readonly sinceMs: number;
  /** The pool's `lastToken` at that time. */
  readonly token: number;
  isOver: boolean;
}

interface Yield {
  readonly source: WorkSource;
  readonly waits: WeakMap<SharedPool, Wait>;
  /** Whether the queue has yielded since the last retry. */
  isCurrent: boolean;
}

export class Turns {
  private readonly deps: TurnDeps;
  private readonly yielding = new Map<WorkQueue, Yield>();
  private isScheduled = false;

  constructor(deps: TurnDeps) {
    this.deps = deps;
  }

  /**
   * Returns how many tasks claims may take from a queue now; Infinity if no other queue competes.
   * With 0, the queue is woken again later.
   * @param own - the queues that the claim names, among which the claim command chooses; null = all
   * @param skippedKeys - see `QueueLimiter.share`
   */
  share(
    source: WorkSource,
    queue: WorkQueue,
    own: readonly string[] | null,
    skippedKeys?: string[],
  ): number {
    if (!queue.limiter || own === null) return Number.POSITIVE_INFINITY;
    let waits = this.yielding.get(queue)?.waits;
    const wantedOf = (other: WorkQueue) => (own.includes(other.name) ? 0 : this.deps.wanted(other));
    const allow = (pool: SharedPool, turn: number) => {
      if (turn > 0) {
        waits?.delete(pool);
        return turn;
      }
      waits ??= new WeakMap();
      return this.hasWaited(waits, queue, pool) ? 1 : 0;
    };
    const share = queue.limiter.share({ wantedOf, allow }, skippedKeys);
    if (share === Number.POSITIVE_INFINITY) return share;
    this.yielding.set(queue, { source, waits: waits ?? new WeakMap(), isCurrent: true });
    this.schedule();
    return share;
  }

  /** Returns whether others have left a pool unused for too long. That holds until one of them uses it. */
  private hasWaited(waits: Yield["waits"], { name }: WorkQueue, pool: SharedPool): boolean {
    const nowMs = this.deps.nowMs();
    const wait = waits.get(pool);
    if (wait && (wait.token === pool.lastToken || (wait.isOver && pool.lastQueue === name))) {
      wait.isOver = nowMs - wait.sinceMs >= yieldMsMax;
      return wait.isOver;
    }
    waits.set(pool, { sinceMs: nowMs, token: pool.lastToken, isOver: false });
    return false;
  }

  private schedule(): void {
    if (this.isScheduled) return;
    this.isScheduled = true;
    this.deps.timers.after(retryMs, () => {
      this.isScheduled = false;
      // A report to another node asks for the share only after the retry has returned.
      for (const [queue, one] of this.yielding) {
        if (one.isCurrent) one.isCurrent = false;
        else this.yielding.delete(queue);
      }
      if (this.yielding.size > 0) this.schedule();
      this.retry();
    });
  }

  /** Wakes the queues that have yielded. */
  retry(): void {
    if (this.yielding.size === 0) return;
    for (const [queue, { source }] of [...this.yielding]) this.deps.wake(source, queue);
  }
}
