/**
 * The wire format of frames, including those of the handshake.
 *
 *   u32 group · u32 length of the rest · u8 type · u32 CRC32C · body      (big-endian)
 *
 * The checksum covers the first nine bytes and the body, so a flipped bit cannot route a frame to
 * another shard. The group is a shard number or `nodeGroup`.
 */
import { assert } from "../../common/base/assert.ts";
import { constants } from "../../common/base/constants/index.ts";
import { crc32c } from "../../common/base/crc32c.ts";
import { nodeGroup } from "./transport.ts";

export const frameHeaderBytes = 13;

/** Header bytes covered by the checksum, and header bytes included in the length field. */
const coveredBytes = 9;
const countedBytes = 5;

/** Parts up to this size are copied into one buffer, which is cheaper than another iovec. */
const copiedBytes = 4096;
const slabBytes = 16 * 1024;

/** The initial allocation for a body that spans chunks. It doubles as more bytes arrive. */
const initialBodyBytes = 64 * 1024;

export type FrameError = "group" | "length" | "checksum";

/** Receives a frame. Returns false to stop decoding. */
export type FrameCallback = (group: number, type: number, body: Buffer) => boolean;

/**
 * Decodes the frames of one connection. Lengths are validated before allocating, and buffers grow
 * only as bytes arrive.
 */
export class FrameDecoder {
  /** The maximum body size, bytes. It stays small until the peer has authenticated. */
  bodyBytesMax: number;
  private readonly onFrame: FrameCallback;
  private readonly header = Buffer.alloc(frameHeaderBytes);
  /** Bytes received of a header that spans chunks. */
  private headerBytes = 0;
  /** The incomplete body. Invariant: bodyBytes ≤ body.length ≤ wantedBytes. */
  private body: Buffer | null = null;
  private bodyBytes = 0;
  private wantedBytes = 0;
  private isStopped = false;

  constructor(bodyBytesMax: number, onFrame: FrameCallback) {
    this.bodyBytesMax = bodyBytesMax;
    this.onFrame = onFrame;
  }

  /** Decodes a chunk. Returns the first error, after which nothing more is decoded. */
  push(chunk: Buffer): FrameError | null {
    let at = 0;
    while (at < chunk.length && !this.isStopped) {
      if (this.body !== null) {
        at += this.grow(chunk, at);
        if (this.bodyBytes < this.wantedBytes) break;
        const { header, body } = this;
        this.body = null;
        if (!this.deliver(header, 0, body, 0, body.length)) return this.fail("checksum");
        continue;
      }
      if (this.headerBytes > 0 || chunk.length - at < frameHeaderBytes) {
        const taken = chunk.copy(this.header, this.headerBytes, at);
        this.headerBytes += taken;
        at += taken;
        const error = this.check(this.header, 0, this.headerBytes);
        if (error !== null) return this.fail(error);
        if (this.headerBytes < frameHeaderBytes) break;
        this.headerBytes = 0;
        if (!this.begin(0)) return this.fail("checksum");
        continue;
      }
      const error = this.check(chunk, at, frameHeaderBytes);
      if (error !== null) return this.fail(error);
      const from = at + frameHeaderBytes;
      const to = from + chunk.readUInt32BE(at + 4) - countedBytes;
      if (to <= chunk.length) {
        if (!this.deliver(chunk, at, chunk, from, to)) return this.fail("checksum");
        at = to;
      } else {
        chunk.copy(this.header, 0, at, from);
        this.begin(chunk.length - from);
        at = from;
      }
    }
    return null;
  }

  private fail(error: FrameError): FrameError {
    this.isStopped = true;
    this.body = null;
    return error;
  }

  /** Validates the group and length, as far as they have been received. */
  private check(bytes: Buffer, at: number, count: number): FrameError | null {
    if (count < 4) return null;
    const group = bytes.readUInt32BE(at);
    if (group > 255 && group !== nodeGroup) return "group";
    if (count < 8) return null;
    const length = bytes.readUInt32BE(at + 4);
    return length < countedBytes || length - countedBytes > this.bodyBytesMax ? "length" : null;
  }

  /**
   * Allocates the buffer for a body that spans chunks, of which `arrived` bytes are available.
   * @returns false if the body is empty and the checksum is wrong
   */
  private begin(arrived: number): boolean {
    this.wantedBytes = this.header.readUInt32BE(4) - countedBytes;
    if (this.wantedBytes === 0) return this.deliver(this.header, 0, this.header, 0, 0);
    this.bodyBytes = 0;
    const capacity = Math.min(this.wantedBytes, Math.max(initialBodyBytes, arrived));
    this.body = Buffer.allocUnsafeSlow(capacity);
    return true;
  }

  /** Appends to the body and returns the number of bytes consumed. */
  private grow(chunk: Buffer, at: number): number {
    let body = this.body as Buffer;
    const taken = Math.min(chunk.length - at, this.wantedBytes - this.bodyBytes);
    const needed = this.bodyBytes + taken;
    if (needed > body.length) {
      const capacity = Math.min(this.wantedBytes, Math.max(needed, 2 * body.length));
      const larger = Buffer.allocUnsafeSlow(capacity);
      body.copy(larger, 0, 0, this.bodyBytes);
      this.body = larger;
      body = larger;
    }
    chunk.copy(body, this.bodyBytes, at, at + taken);
    this.bodyBytes = needed;
    return taken;
  }

  /** Verifies and delivers a frame. Returns false if the checksum is wrong. */
  private deliver(header: Buffer, at: number, bytes: Buffer, from: number, to: number): boolean {
    const seed = crc32c(header, at, at + coveredBytes);
    if (crc32c(bytes, from, to, seed) !== header.readUInt32BE(at + coveredBytes)) return false;
    // A view keeps the whole chunk in memory, so it is used only if the chunk is at most twice as
    // long as the body.
    const fillsChunk = 2 * (to - from) >= bytes.length;
    const body = fillsChunk ? bytes.subarray(from, to) : Buffer.from(bytes.subarray(from, to));
    const wantsMore = this.onFrame(header.readUInt32BE(at), header[at + 8] as number, body);
    if (!wantsMore) this.isStopped = true;
    return true;
  }
}

/** Frames queued for one connection. Small parts are coalesced. */
export class FrameBatch {
  /** The number of queued bytes. */
  bytes = 0;
  private chunks: Uint8Array[] = [];
  private slab = Buffer.alloc(0);
  /** The filled part of the slab that is not in `chunks` yet. */
  private from = 0;
  private to = 0;

  /** @param parts - the body; large parts are not copied and must not be modified afterwards */
  add(group: number, type: number, parts: readonly Uint8Array[]): void {
    let length = countedBytes;
    for (const part of parts) length += part.length;
    assert(length <= constants.frameBytes, "length of a frame", length);
    assert(group <= 255 || group === nodeGroup, "group of a frame", group);
    assert(type >= 0 && type <= 255, "type of a frame", type);
    this.reserve(frameHeaderBytes);
    const { slab, to } = this;
    slab.writeUInt32BE(group, to);
    slab.writeUInt32BE(length, to + 4);
    slab[to + 8] = type;
    let crc = crc32c(slab, to, to + coveredBytes);
    for (const part of parts) crc = crc32c(part, 0, part.length, crc);
    slab.writeUInt32BE(crc, to + coveredBytes);
    this.to = to + frameHeaderBytes;
    for (const part of parts) this.put(part);
    this.bytes += frameHeaderBytes - countedBytes + length;
  }

  /** Removes and returns chunks up to `bytesMax`, but at least one. */
  take(bytesMax: number): readonly Uint8Array[] {
    this.sealChunk();
    let count = 0;
    let taken = 0;
    for (const chunk of this.chunks) {
      if (count > 0 && taken + chunk.length > bytesMax) break;
      taken += chunk.length;
      count++;
    }
    this.bytes -= taken;
    if (count < this.chunks.length) return this.chunks.splice(0, count);
    const all = this.chunks;
    this.chunks = [];
    return all;
  }

  private put(part: Uint8Array): void {
    if (part.length > copiedBytes) {
      this.sealChunk();
      this.chunks.push(part);
    } else if (part.length > 0) {
      this.reserve(part.length);
      this.slab.set(part, this.to);
      this.to += part.length;
    }
  }

  private reserve(bytes: number): void {
    if (this.to + bytes <= this.slab.length) return;
    this.sealChunk();
    // Bytes that were handed out must not change, so the old slab is never reused.
    this.slab = Buffer.allocUnsafeSlow(slabBytes);
    this.from = 0;
    this.to = 0;
  }

  private sealChunk(): void {
    if (this.to > this.from) this.chunks.push(this.slab.subarray(this.from, this.to));
    this.from = this.to;
  }
}
