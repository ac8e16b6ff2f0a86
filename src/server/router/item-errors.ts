/**
 * The errors of a batch's items. A frame can hold half a million items, and most share one error,
 * so each item costs an array element instead of a Map entry.
 */
import type { QueueError } from "../../common/base/errors.ts";

export class ItemErrors {
  private readonly errors: QueueError[] = [];
  /** For each item, the index of its error plus 1, or 0 if it has none. */
  private readonly indexes: Uint32Array;

  /** @param count - the number of items in the batch */
  constructor(count: number) {
    this.indexes = new Uint32Array(count);
  }

  /** Sets the error of the items in [from, to). */
  set(from: number, to: number, error: QueueError): void {
    if (this.errors.at(-1) !== error) this.errors.push(error);
    this.indexes.fill(this.errors.length, from, to);
  }

  get(item: number): QueueError | undefined {
    return this.errors[(this.indexes[item] as number) - 1];
  }
}

/**
 * Items rejected while a batch is being built. Adjacent items with the same error form one range.
 */
export class RejectedItems {
  private readonly from: number[] = [];
  private readonly to: number[] = [];
  private readonly errors: QueueError[] = [];

  add(item: number, error: QueueError): void {
    const last = this.errors.length - 1;
    if (this.errors[last] === error && this.to[last] === item) {
      this.to[last] = item + 1;
      return;
    }
    this.from.push(item);
    this.to.push(item + 1);
    this.errors.push(error);
  }

  /** Visits each range [from, to) with its error. */
  forEach(visit: (from: number, to: number, error: QueueError) => void): void {
    for (let i = 0; i < this.errors.length; i++) {
      visit(this.from[i] as number, this.to[i] as number, this.errors[i] as QueueError);
    }
  }
}
