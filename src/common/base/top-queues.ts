/**
 * Selects the queues to report when there are more than can be shown. A single sort order would
 * hide problems: the failed tasks of a quiet queue would rank below a hundred deep queues, and so
 * would the first tasks of a queue that has no worker. The selection therefore goes round robin
 * over four rankings: most failed tasks, oldest ready task, oldest lease, and most tasks.
 */

/** The values by which a queue is ranked. */
export interface QueueScores {
  readonly failed: number;
  /** Age of the oldest ready task; 0 if none is ready, Infinity if unknown. */
  readonly readyAgeMs: number;
  /** Age of the oldest lease; absent or 0 if there is none or the age is unknown. */
  readonly leaseAgeMs?: number;
  /** Number of unfinished tasks. */
  readonly tasks: number;
}

export class TopQueues<T> {
  private readonly max: number;
  private readonly mostFailed: TopList<T>;
  private readonly oldestReady: TopList<T>;
  private readonly oldestLease: TopList<T>;
  private readonly deepest: TopList<T>;
  /** Empty queues. They fill unused slots, so that a metric drops to 0 instead of disappearing. */
  private readonly empty: T[] = [];
  private count = 0;

  /** @param max - maximum number of queues to select */
  constructor(max: number) {
    this.max = max;
    this.mostFailed = new TopList(max);
    this.oldestReady = new TopList(max);
    this.oldestLease = new TopList(max);
    this.deepest = new TopList(max);
  }

  /**
   * Counts a queue that cannot be selected, which saves the caller from allocating an object for
   * it.
   * @returns true if the queue was counted and skipped, false if the caller must `offer` it
   */
  trySkip({ failed, readyAgeMs, leaseAgeMs = 0, tasks }: QueueScores): boolean {
    const qualifies =
      this.mostFailed.accepts(failed) ||
      this.oldestReady.accepts(readyAgeMs) ||
      this.oldestLease.accepts(leaseAgeMs) ||
      this.deepest.accepts(tasks) ||
      (tasks === 0 && failed === 0 && this.empty.length < this.max);
    if (!qualifies) this.count++;
    return !qualifies;
  }

  offer(queue: T, { failed, readyAgeMs, leaseAgeMs = 0, tasks }: QueueScores): void {
    this.count++;
    if (failed > 0) this.mostFailed.offer(queue, failed);
    if (readyAgeMs > 0) this.oldestReady.offer(queue, readyAgeMs);
    if (leaseAgeMs > 0) this.oldestLease.offer(queue, leaseAgeMs);
    if (tasks > 0) this.deepest.offer(queue, tasks);
    else if (failed === 0 && this.empty.length < this.max) this.empty.push(queue);
  }

  /** Returns the selected queues, highest rank first, and the number of omitted ones. */
  choose(): { readonly chosen: readonly T[]; readonly omitted: number } {
    const { mostFailed, oldestReady, oldestLease, deepest } = this;
    const lists = [mostFailed, oldestReady, oldestLease, deepest].map((list) => list.sorted());
    const chosen = new Set<T>();
    const longest = Math.max(...lists.map((list) => list.length));
    for (let i = 0; i < longest && chosen.size < this.max; i++) {
      for (const list of lists) {
        const queue = list[i];
        if (queue !== undefined && chosen.size < this.max) chosen.add(queue);
      }
    }
    for (const queue of this.empty) {
      if (chosen.size === this.max) break;
      chosen.add(queue);
    }
    return { chosen: [...chosen], omitted: this.count - chosen.size };
  }
}

/**
 * Keeps the items with the highest positive scores; the earlier item wins a tie. Sorts incrementally,
 * because sorting 100,000 queues at once took 100 ms.
 */
export class TopList<T> {
  private readonly max: number;
  private entries: { readonly score: number; readonly item: T }[] = [];
  /** The score that an item must exceed to enter the list. */
  private floor = 0;

  constructor(max: number) {
    this.max = max;
  }

  accepts(score: number): boolean {
    return score > this.floor;
  }

  offer(item: T, score: number): void {
    if (!this.accepts(score)) return;
    this.entries.push({ score, item });
    if (this.entries.length >= 4 * this.max) this.trim();
  }

  sorted(): readonly T[] {
    this.trim();
    return this.entries.map(({ item }) => item);
  }

  private trim(): void {
    // Subtraction would not work: Infinity - Infinity is NaN.
    this.entries.sort((a, b) => (a.score === b.score ? 0 : a.score < b.score ? 1 : -1));
    if (this.entries.length < this.max) return;
    this.entries.length = this.max;
    this.floor = this.entries[this.max - 1]?.score ?? 0;
  }
}
