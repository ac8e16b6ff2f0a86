/**
 * Memory that several writers share, and that is reused once all are done. V8 starts a full garbage
 * collection for every 64 MB of new buffers, however short their lives.
 */
import type { ByteWriter } from "./bytes.ts";
import { MiB } from "./constants/index.ts";

const spareMax = 4;
const spareBytesMax = 4 * MiB;
const spare: Buffer[] = [];

export class Arena {
  private readonly memory: Buffer;
  private used = 0;
  /** The writer whose buffer ends at `used`, and so can grow in place. */
  private last: ByteWriter | null = null;

  constructor(capacity: number) {
    const reused = spare.pop();
    this.memory = reused && reused.length >= capacity ? reused : Buffer.allocUnsafeSlow(capacity);
  }

  /** Like `writer.reserve`, but does nothing if the arena is full. */
  reserve(writer: ByteWriter, more: number): void {
    const { buffer, length } = writer;
    if (length + more <= buffer.length) return;
    const isLast = writer === this.last && buffer.buffer === this.memory.buffer;
    const from = isLast ? this.used - buffer.length : this.used;
    const to = from + Math.max(length + more, isLast ? 0 : 2 * length);
    if (to > this.memory.length) return;
    writer.buffer = this.memory.subarray(from, to);
    if (!isLast && length > 0) buffer.copy(writer.buffer, 0, 0, length);
    this.used = to;
    this.last = writer;
  }

  /** Optional. Nothing that the writers have written may be used afterwards. */
  release(): void {
    if (spare.length < spareMax && this.memory.length <= spareBytesMax) spare.push(this.memory);
  }
}
