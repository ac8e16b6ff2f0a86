/**
 * Shares scarce permits among the waiting claims of different queues. A claim leaves the permits
 * alone that are due to another queue with a waiting claim, on this node or on any other.
 */
import type { Timers } from "../../../common/base/effects.ts";
import { headPriority, type WorkQueue, type WorkSource } from "./work-source.ts";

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
 * How long a queue yields to others that start nothing, in ms. Their worker may be gone, or its node
 * may see another order. The same bound applies to a key's permit that they leave unused while they serve others.
 */
const yieldMsMax = 250;

interface Yield {
  readonly source: WorkSource;
  readonly sinceMs: number;
  /** The latest lease token at that time. A higher one shows that another queue has started a task. */
  readonly token: number;
  /** By the pool of a key: since when the queue has yielded its permits, and its `lastToken` then. */
  readonly keys: WeakMap<object, Pick<Yield, "sinceMs" | "token">> | undefined;
  /** Whether the queue has yielded since the last retry. */
  isCurrent: boolean;
  /** Its own `lastToken` when another queue last let it go first. */
  readonly passedAt: number | undefined;
  /** The queues that it has let go first since `sinceMs`. Their starts do not make it yield anew. */
  passedTo: WeakSet<WorkQueue> | undefined;
}

const lastTokenOf = (queue: WorkQueue) => queue.limiter?.lastToken ?? 0;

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
    let rivalToken = 0;
    const known = this.yielding.get(queue);
    let keys = known?.keys;
    let first = queue;
    const wantedOf = (other: WorkQueue) => {
      const wanted = own.includes(other.name) ? 0 : this.deps.wanted(other);
      if (wanted <= 0) return 0;
      if (!known?.passedTo?.has(other)) rivalToken = Math.max(rivalToken, lastTokenOf(other));
      if (this.goesBefore(other, first)) first = other;
      return wanted;
    };
    const overdue: object[] = [];
    const watch = (pool: { readonly lastToken: number }, turn: number) => {
      const wait = keys?.get(pool);
      if (turn > 0) keys?.delete(pool);
      else if (wait?.token !== pool.lastToken) {
        keys ??= new WeakMap();
        keys.set(pool, { sinceMs: this.deps.nowMs(), token: pool.lastToken });
      } else if (this.deps.nowMs() - wait.sinceMs >= yieldMsMax) overdue.push(pool);
      return turn;
    };
    // Before it stops yielding, it makes sure that no rival has started a task.
    const visitsAll = known !== undefined && this.deps.nowMs() - known.sinceMs >= yieldMsMax;
    let share = queue.limiter.share({ wantedOf, allow: watch, visitsAll }, skippedKeys);
    // A queue takes a key out of turn only if it has no other to serve.
    if (share <= 0 && overdue.length > 0) {
      const allow = (pool: object, turn: number) => (overdue.includes(pool) ? 1 : turn);
      skippedKeys?.splice(0);
      share = queue.limiter.share({ wantedOf, allow }, skippedKeys);
    }
    if (share === Number.POSITIVE_INFINITY) return share;
    const nowMs = this.deps.nowMs();
    const { lastSharedToken } = queue.limiter;
    let { sinceMs, token, passedTo } =
      known && rivalToken <= known.token
        ? known
        : { sinceMs: nowMs, token: Math.max(rivalToken, lastSharedToken), passedTo: undefined };
    // It yields briefly from time to time, or a rival that has come back might never win a permit.
    if (share <= 0 && nowMs - sinceMs >= 2 * yieldMsMax) sinceMs = nowMs - yieldMsMax + retryMs;
    const passedAt = known?.passedAt;
    const current: Yield = { source, sinceMs, token, keys, isCurrent: true, passedAt, passedTo };
    this.yielding.set(queue, current);
    this.schedule();
    if (share > 0 || nowMs - sinceMs < yieldMsMax) return share;
    if (first === queue) return 1;
    this.passOn(current, first, lastSharedToken);
    return share;
  }

  /**
   * Returns whether a permit that its owner leaves unused is for `other`, which also yields here. That holds once
   * for each of its starts, since it may not use the permit either.
   */
  private goesBefore(other: WorkQueue, queue: WorkQueue): boolean {
    const waiting = this.yielding.get(other);
    if (!waiting || waiting.passedAt === lastTokenOf(other)) return false;
    const lead = headPriority(other) - headPriority(queue);
    return (lead || lastTokenOf(queue) - lastTokenOf(other)) > 0;
  }

  /** Lets a queue stop yielding in the place of another, whose limits have seen no start after this token. */
  private passOn(from: Yield, queue: WorkQueue, lastToken: number): void {
    const known = this.yielding.get(queue) as Yield;
    const token = Math.max(known.token, lastToken);
    const { sinceMs } = from;
    from.passedTo = (from.passedTo ?? new WeakSet()).add(queue);
    this.yielding.set(queue, { ...known, sinceMs, token, passedAt: lastTokenOf(queue) });
    this.deps.timers.soon(() => this.deps.wake(known.source, queue));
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
