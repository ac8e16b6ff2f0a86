/**
 * An indexed min-heap of items by due time. Items are updated in place, so it has no stale entries.
 */

export interface DueItem {
  /** The due time in ms. */
  dueMs: number;
  /** The item's index in the heap, which maintains it; -1 = not in the heap. */
  heapAt: number;
}

/** Refers to an item of another heap by its index. */
interface HeapPosition extends DueItem {
  readonly at: number;
}

export class DueHeap<T extends DueItem> {
  private readonly items: T[] = [];

  /** The earliest item. */
  get first(): T | undefined {
    return this.items[0];
  }

  /**
   * Yields the items that are due by `untilMs`, earliest first. The heap must not change meanwhile.
   */
  *upTo(untilMs: number): Iterable<T> {
    // Only the children of yielded items can be next.
    const open = new DueHeap<HeapPosition>();
    const offer = (at: number) => {
      const dueMs = this.items[at]?.dueMs ?? Number.POSITIVE_INFINITY;
      if (dueMs <= untilMs) open.set({ at, dueMs, heapAt: -1 }, dueMs);
    };
    offer(0);
    for (let next = open.first; next; next = open.first) {
      open.remove(next);
      offer(2 * next.at + 1);
      offer(2 * next.at + 2);
      yield this.items[next.at] as T;
    }
  }

  /** Inserts an item, or updates its due time. */
  set(item: T, dueMs: number): void {
    item.dueMs = dueMs;
    if (item.heapAt < 0) {
      item.heapAt = this.items.length;
      this.items.push(item);
    }
    this.up(item);
    this.down(item);
  }

  remove(item: T): void {
    const at = item.heapAt;
    if (at < 0) return;
    const last = this.items.pop() as T;
    item.heapAt = -1;
    if (last === item) return;
    this.moveTo(last, at);
    this.up(last);
    this.down(last);
  }

  private up(item: T): void {
    for (let at = item.heapAt; at > 0;) {
      const above = (at - 1) >> 1;
      const parent = this.items[above] as T;
      if (parent.dueMs <= item.dueMs) break;
      this.moveTo(parent, at);
      this.moveTo(item, above);
      at = above;
    }
  }

  private down(item: T): void {
    for (let at = item.heapAt; ;) {
      let below = 2 * at + 1;
      if (below >= this.items.length) break;
      const right = this.items[below + 1];
      if (right && right.dueMs < (this.items[below] as T).dueMs) below++;
      const child = this.items[below] as T;
      if (item.dueMs <= child.dueMs) break;
      this.moveTo(child, at);
      this.moveTo(item, below);
      at = below;
    }
  }

  private moveTo(item: T, at: number): void {
    this.items[at] = item;
    item.heapAt = at;
  }
}
