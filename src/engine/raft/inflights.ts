/**
 * The window of unacknowledged appends to one follower, limited by count and bytes. The ring buffer
 * grows on demand, because most followers need only a few slots.
 */
import { assert } from "../../common/base/assert.ts";

const firstCapacity = 8;

export class Inflights {
  readonly countMax: number;
  readonly bytesMax: number;
  private lastIndexes: number[] = [];
  private sizes: number[] = [];
  private start = 0;
  /** Messages in the window. Invariant: 0 ≤ count ≤ countMax. */
  count = 0;
  /** Payload bytes in the window. May exceed `bytesMax` by one message. */
  bytes = 0;

  constructor(countMax: number, bytesMax: number) {
    assert(countMax > 0 && bytesMax > 0, "window of in-flight appends", countMax, bytesMax);
    this.countMax = countMax;
    this.bytesMax = bytesMax;
  }

  isFull(): boolean {
    return this.count >= this.countMax || this.bytes >= this.bytesMax;
  }

  /** @param lastIndex - the index of the message's last entry; must increase with each call */
  add(lastIndex: number, bytes: number): void {
    assert(!this.isFull(), "no append is added to a full window", this.count, this.bytes);
    if (this.count === this.lastIndexes.length) this.grow();
    const at = (this.start + this.count) % this.lastIndexes.length;
    this.lastIndexes[at] = lastIndex;
    this.sizes[at] = bytes;
    this.count++;
    this.bytes += bytes;
  }

  /** Removes every message whose last entry is at or below `index`. */
  freeTo(index: number): void {
    while (this.count > 0 && (this.lastIndexes[this.start] as number) <= index) {
      this.bytes -= this.sizes[this.start] as number;
      this.start = (this.start + 1) % this.lastIndexes.length;
      this.count--;
    }
  }

  /** Returns whether a message in the window ends with the entry `index`. */
  hasEndAt(index: number): boolean {
    for (let i = 0; i < this.count; i++) {
      if (this.lastIndexes[(this.start + i) % this.lastIndexes.length] === index) return true;
    }
    return false;
  }

  reset(): void {
    this.start = 0;
    this.count = 0;
    this.bytes = 0;
  }

  private grow(): void {
    const old = this.lastIndexes.length;
    const capacity = Math.min(this.countMax, Math.max(firstCapacity, old * 2));
    const lastIndexes = new Array<number>(capacity).fill(0);
    const sizes = new Array<number>(capacity).fill(0);
    for (let i = 0; i < this.count; i++) {
      const from = (this.start + i) % old;
      lastIndexes[i] = this.lastIndexes[from] as number;
      sizes[i] = this.sizes[from] as number;
    }
    this.lastIndexes = lastIndexes;
    this.sizes = sizes;
    this.start = 0;
  }
}
