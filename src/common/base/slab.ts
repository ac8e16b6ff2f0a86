/**
 * A slab allocator for long-lived copies of short byte strings. A copy from Node's pool keeps 8 KiB
 * of mostly short-lived buffers alive, and a separate allocation costs about 1 µs and doubles the
 * size.
 */

const blockBytes = 16_384;
/** Longer strings are allocated separately, which limits the space wasted at the end of a slab. */
const shortBytes = blockBytes / 8;

export class Slab {
  private block = Buffer.alloc(0);
  private used = 0;

  copy(bytes: Uint8Array): Buffer {
    const kept = this.allocate(bytes.length);
    kept.set(bytes);
    return kept;
  }

  /** The content is undefined. */
  allocate(length: number): Buffer {
    if (length > shortBytes) return Buffer.allocUnsafeSlow(length);
    if (this.used + length > this.block.length) {
      this.block = Buffer.allocUnsafeSlow(blockBytes);
      this.used = 0;
    }
    this.used += length;
    return this.block.subarray(this.used - length, this.used);
  }
}
