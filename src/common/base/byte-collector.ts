/**
 * Collects bytes that arrive in chunks into pooled buffers. Retaining the chunks themselves would
 * use many times their size in memory and create much garbage.
 */

/** A pool of fixed-size buffers shared by collectors. */
export class BufferPool {
  readonly blockBytes: number;
  private readonly spareMax: number;
  private readonly spare: Buffer[] = [];

  /** @param spareMax - maximum number of free buffers to keep */
  constructor(blockBytes: number, spareMax: number) {
    this.blockBytes = blockBytes;
    this.spareMax = spareMax;
  }

  take(): Buffer {
    return this.spare.pop() ?? Buffer.allocUnsafeSlow(this.blockBytes);
  }

  release(blocks: readonly Buffer[]): void {
    for (const block of blocks) {
      if (this.spare.length === this.spareMax) return;
      this.spare.push(block);
    }
  }
}

export class ByteCollector {
  /** Number of bytes collected. */
  length = 0;
  private readonly pool: BufferPool;
  /** All but the last are full. */
  private blocks: Buffer[] = [];

  constructor(pool: BufferPool) {
    this.pool = pool;
  }

  /** Memory in use, in bytes. */
  get heldBytes(): number {
    return this.blocks.length * this.pool.blockBytes;
  }

  /** Copies bytes[from..to). */
  add(bytes: Buffer, from: number, to: number): void {
    const { blockBytes } = this.pool;
    for (let at = from; at < to;) {
      const used = this.length % blockBytes;
      if (used === 0) this.blocks.push(this.pool.take());
      const block = this.blocks[this.blocks.length - 1] as Buffer;
      const count = bytes.copy(block, used, at, to);
      at += count;
      this.length += count;
    }
  }

  /** Returns the collected bytes in a new buffer and resets the collector. */
  finish(): Buffer {
    const bytes = Buffer.concat(this.blocks, this.length);
    this.drop();
    return bytes;
  }

  drop(): void {
    this.pool.release(this.blocks);
    this.blocks = [];
    this.length = 0;
  }
}
