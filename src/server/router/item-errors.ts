/**
 * The outcomes of a batch's items. A frame can hold half a million items, and most share one error,
 * so each item costs an array element instead of a Map entry.
 */
import { errorCodes, type QueueError } from "../../common/base/errors.ts";

export class ItemResults {
  readonly count: number;
  readonly codes: Uint8Array;
  /** The number of items with code 0, except for unique tasks that were not created. */
  accepted = 0;
  private readonly errors: QueueError[] = [];
  /** For each item, the index of its error plus 1, or 0 if it has none. */
  private indexes: Uint32Array | null = null;

  /** @param count - the number of items in the batch */
  constructor(count: number, rejected: RejectedItems | null) {
    this.count = count;
    this.codes = new Uint8Array(count);
    rejected?.forEach((from, to, error) => {
      this.fail(from, to, error);
    });
  }

  /** Rejects the items in [from, to). */
  fail(from: number, to: number, error: QueueError): void {
    if (this.errors.at(-1) !== error) this.errors.push(error);
    this.indexes ??= new Uint32Array(this.count);
    this.indexes.fill(this.errors.length, from, to);
    this.codes.fill(errorCodes[error.code].number, from, to);
  }

  failItems(items: readonly number[], error: QueueError): void {
    for (const item of items) this.fail(item, item + 1, error);
  }

  /** Returns the error that `fail` has set for an item. */
  protected failureOf(item: number): QueueError | undefined {
    return this.errors[(this.indexes?.[item] ?? 0) - 1];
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
