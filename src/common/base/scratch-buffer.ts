/**
 * Reusable memory for bytes that the receiver copies immediately, as a store does with rows.
 * Allocating a buffer or a view costs more than filling a short one, so one view is cached for each
 * short length.
 */

const cachedViewBytesMax = 512;

export class ScratchBuffer {
  private readonly memory: Buffer;
  private readonly views = new Array<Buffer | undefined>(cachedViewBytesMax + 1);

  /** @param capacity - in bytes; larger requests are allocated separately */
  constructor(capacity: number) {
    this.memory = Buffer.allocUnsafeSlow(capacity);
  }

  /** Returns an uninitialized buffer of exactly `length` bytes, valid until the next call. */
  take(length: number): Buffer {
    if (length > this.memory.length) return Buffer.allocUnsafe(length);
    if (length > cachedViewBytesMax) return this.memory.subarray(0, length);
    this.views[length] ??= this.memory.subarray(0, length);
    return this.views[length];
  }
}
