/** A round-robin order. After its turn, an item moves to the end. */

export interface RoundRobinItem {
  /** The item's position, which only grows; 0 = not in the round robin. */
  turn: number;
}

interface Entry<T> {
  readonly item: T;
  /** The item's position when it was added. If that has changed since, the entry is stale. */
  readonly turn: number;
}

export class RoundRobin<T extends RoundRobinItem> {
  /** A reference count that the owner maintains. */
  users = 0;
  private entries: Entry<T>[] = [];
  private head = 0;
  private staleCount = 0;
  private isSorted = true;

  get size(): number {
    return this.entries.length - this.head - this.staleCount;
  }

  /** Moves an item to the end. @param turn - higher than that of every other item */
  add(item: T, turn: number): void {
    this.sort();
    this.remove(item);
    item.turn = turn;
    this.entries.push({ item, turn });
  }

  /** Adds an item that already has a position. Items may be restored in any order. */
  restore(item: T): void {
    this.entries.push({ item, turn: item.turn });
    this.isSorted = false;
  }

  remove(item: T): void {
    if (item.turn === 0) return;
    this.sort();
    item.turn = 0;
    this.staleCount++;
    while (this.head < this.entries.length && this.isStale(this.head)) {
      this.head++;
      this.staleCount--;
    }
    const { length } = this.entries;
    if (this.head + this.staleCount <= 64 || 2 * (this.head + this.staleCount) < length) return;
    this.entries = this.entries.filter((_, at) => at >= this.head && !this.isStale(at));
    this.head = 0;
    this.staleCount = 0;
  }

  private sort(): void {
    if (!this.isSorted) this.entries.sort((a, b) => a.turn - b.turn);
    this.isSorted = true;
  }

  private isStale(at: number): boolean {
    const { item, turn } = this.entries[at] as Entry<T>;
    return item.turn !== turn;
  }

  /** Returns up to `count` items from the end, the last one first. */
  last(count: number): T[] {
    this.sort();
    const items: T[] = [];
    while (this.entries.length > this.head && this.isStale(this.entries.length - 1)) {
      this.entries.pop();
      this.staleCount--;
    }
    for (let at = this.entries.length - 1; at >= this.head && items.length < count; at--) {
      if (!this.isStale(at)) items.push((this.entries[at] as Entry<T>).item);
    }
    return items;
  }

  /** Yields the items in order. None may be added or removed during the iteration. */
  *values(): IterableIterator<T> {
    this.sort();
    for (let at = this.head; at < this.entries.length; at++) {
      if (!this.isStale(at)) yield (this.entries[at] as Entry<T>).item;
    }
  }
}
