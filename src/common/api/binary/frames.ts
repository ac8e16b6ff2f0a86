/**
 * A request stream: one long POST to a route that accepts binary bodies. Its body is a sequence of
 * requests to that route, and the body of its response has their responses in the same order. Each is a
 * frame, which starts with its length as a u32:
 *
 *   request    the binary body (format.ts)
 *   response   the status u16; then the binary body for 200, and otherwise an `ErrorFrame` as JSON
 *   probe      the first empty request, whose response has the status 204
 *   end        an empty frame from the server. No request without a response has started.
 */

import { QueueError } from "../../base/errors.ts";

export const streamMediaType = "application/vnd.quorumq.stream";

export const frameLengthBytes = 4;
export const frameStatusBytes = 2;

/** What an ordinary response would have. */
export interface ErrorFrame {
  readonly headers: Readonly<Record<string, string>>;
  readonly body: string;
}

/** Splits the chunks of a stream into frames. */
export class FrameReader {
  private readonly bytesMax: number;
  private readonly chunks: Buffer[] = [];
  private readonly length = Buffer.alloc(frameLengthBytes);
  /** What is being filled: `length`, or a frame. */
  private target = this.length;
  private filled = 0;

  constructor(bytesMax: number) {
    this.bytesMax = bytesMax;
  }

  /** The memory of the incomplete frame, in bytes; 0 between frames. */
  get heldBytes(): number {
    return this.target === this.length ? this.filled : this.target.length;
  }

  push(chunk: Buffer): void {
    this.chunks.push(chunk);
  }

  /**
   * Returns the next frame without its length, or null if it is incomplete.
   * @throws QueueError payload_too_large
   */
  next(): Buffer | null {
    while (this.fill()) {
      const { target, length } = this;
      this.filled = 0;
      this.target = length;
      if (target !== length) return target;
      const size = length.readUInt32BE();
      if (size > this.bytesMax)
        throw new QueueError("payload_too_large", `a frame is larger than ${this.bytesMax} bytes`);
      if (size > 0 && size <= (this.chunks[0]?.length ?? 0)) return this.take(size);
      this.target = Buffer.allocUnsafe(size);
    }
    return null;
  }

  /** Returns whether the target is full. */
  private fill(): boolean {
    const { target, chunks } = this;
    while (this.filled < target.length && chunks.length > 0)
      this.filled += this.take(target.length - this.filled).copy(target, this.filled);
    return this.filled === target.length;
  }

  /** Removes up to `size` bytes from the first chunk. */
  private take(size: number): Buffer {
    const first = this.chunks[0] as Buffer;
    if (size >= first.length) return this.chunks.shift() as Buffer;
    this.chunks[0] = first.subarray(size);
    return first.subarray(0, size);
  }
}
