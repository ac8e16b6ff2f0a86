/**
 * A buffer pool for the chunks of a long stream. V8 frees dropped buffers only after 64 MiB have
 * accumulated, so a stream that allocates a buffer per chunk uses that much memory.
 */

export interface Recycler {
  /** Releases a chunk's memory for reuse. Chunks from other sources are ignored. */
  recycle(chunk: Buffer): void;
}

export class ChunkPool implements Recycler {
  private readonly blockBytes: number;
  private readonly free: Buffer[] = [];
  /**
   * The backing buffer of each chunk in use. A chunk that is never recycled is garbage-collected.
   */
  private readonly inUse = new WeakMap<Buffer, Buffer>();

  constructor(blockBytes: number) {
    this.blockBytes = blockBytes;
  }

  /** Returns a buffer to read the next chunk into. */
  take(): Buffer {
    return this.free.pop() ?? Buffer.allocUnsafeSlow(this.blockBytes);
  }

  /** Marks `block` as in use until `chunk` is recycled. */
  track(block: Buffer, chunk: Buffer): void {
    this.inUse.set(chunk, block);
  }

  recycle(chunk: Buffer): void {
    const block = this.inUse.get(chunk);
    this.inUse.delete(chunk);
    if (block !== undefined) this.free.push(block);
  }
}
