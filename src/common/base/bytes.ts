/**
 * Readers and writers for binary formats. Integers are big-endian so that keys sort numerically;
 * lengths are varints. Reading past the end throws DecodeError.
 */

import type { Random } from "./effects.ts";
import { cachedName } from "./name-cache.ts";

/** Malformed bytes from the network or from disk. */
export class DecodeError extends Error {
  override readonly name = "DecodeError";
}

/** Length below which a loop is faster than the native string copy. */
const shortString = 48;

/** Writes a Latin-1 string to the start of `out`, which must be large enough. */
export function putLatin1(text: string, out: Buffer): void {
  if (text.length >= shortString) out.write(text, "latin1");
  else for (let i = 0; i < text.length; i++) out[i] = text.charCodeAt(i);
}

export function latin1Bytes(text: string): Buffer {
  const bytes = Buffer.allocUnsafe(text.length);
  putLatin1(text, bytes);
  return bytes;
}

/** Returns whether a string has more than `max` bytes in UTF-8. A short one is not measured. */
export function exceedsBytes(text: string, max: number): boolean {
  return 3 * text.length > max && Buffer.byteLength(text) > max;
}

/** A growable buffer. `finish` returns the written bytes without copying them. */
export class ByteWriter {
  buffer: Buffer;
  length = 0;

  constructor(capacity = 256) {
    // Small buffers come from Node's pool. A separate allocation costs about 1 µs plus GC work.
    this.buffer = Buffer.allocUnsafe(capacity);
  }

  /** Ensures capacity for `more` bytes. Call it before writing to `buffer` directly. */
  reserve(more: number): void {
    const needed = this.length + more;
    if (needed <= this.buffer.length) return;
    const next = Buffer.allocUnsafe(Math.max(needed, this.buffer.length * 2));
    this.buffer.copy(next, 0, 0, this.length);
    this.buffer = next;
  }

  u8(value: number): void {
    this.reserve(1);
    this.buffer[this.length++] = value;
  }

  u16(value: number): void {
    this.reserve(2);
    this.length = this.buffer.writeUInt16BE(value, this.length);
  }

  u32(value: number): void {
    this.reserve(4);
    this.length = this.buffer.writeUInt32BE(value, this.length);
  }

  u48(value: number): void {
    this.reserve(6);
    this.length = this.buffer.writeUIntBE(value, this.length, 6);
  }

  /** An integer below 2^53. */
  u64(value: number): void {
    this.reserve(8);
    this.buffer.writeUInt32BE(Math.floor(value / 0x1_0000_0000), this.length);
    this.buffer.writeUInt32BE(value >>> 0, this.length + 4);
    this.length += 8;
  }

  /** A double, IEEE 754. */
  f64(value: number): void {
    this.reserve(8);
    this.length = this.buffer.writeDoubleBE(value, this.length);
  }

  /** LEB128, 1..8 bytes, for integers below 2^53. */
  varint(value: number): void {
    this.reserve(8);
    let rest = value;
    while (rest >= 128) {
      // `&` is exact for all integers below 2^53; `%` would be a floating-point division.
      this.buffer[this.length++] = (rest & 127) | 128;
      rest = Math.floor(rest / 128);
    }
    this.buffer[this.length++] = rest;
  }

  bytes(value: Uint8Array): void {
    this.reserve(value.length);
    this.buffer.set(value, this.length);
    this.length += value.length;
  }

  /** Writes source[from..to), without creating a view if that is short. */
  range(source: Uint8Array, from: number, to: number): void {
    this.reserve(to - from);
    if (to - from >= shortString) this.bytes(source.subarray(from, to));
    else for (let i = from; i < to; i++) this.buffer[this.length++] = source[i] as number;
  }

  /** Writes the length as a varint, then the bytes. */
  sized(value: Uint8Array): void {
    this.varint(value.length);
    this.bytes(value);
  }

  /** Writes the length as a varint, then the string in Latin-1. */
  latin1(value: string): void {
    this.varint(value.length);
    this.string(value);
  }

  /** Writes a string in Latin-1, without its length. */
  string(value: string): void {
    const { length } = value;
    this.reserve(length);
    if (length < shortString) {
      for (let i = 0; i < length; i++) this.buffer[this.length++] = value.charCodeAt(i);
    } else this.length += this.buffer.write(value, this.length, "latin1");
  }

  /** Writes the byte length as a varint, then the string in UTF-8. */
  utf8(value: string): void {
    if (value.length < shortString && this.tryWriteAscii(value)) return;
    const at = this.length;
    let size: number;
    if (at + 8 + 3 * value.length <= this.buffer.length) {
      // Most texts are ASCII, and then need no pass that measures them.
      this.varint(value.length);
      size = this.buffer.write(value, this.length);
      this.length = size === value.length ? this.length + size : at;
      if (size === value.length) return;
    } else size = Buffer.byteLength(value);
    this.varint(size);
    this.reserve(size);
    this.length += this.buffer.write(value, this.length, "utf8");
  }

  /** Writes a string in UTF-8, without its length. */
  text(value: string): void {
    this.reserve(3 * value.length);
    const { buffer, length } = this;
    let i = 0;
    for (; i < value.length && i < shortString; i++) {
      const code = value.charCodeAt(i);
      if (code > 127) break;
      buffer[length + i] = code;
    }
    this.length += i === value.length ? i : buffer.write(value, length, "utf8");
  }

  /** Writes a short string with its length. Returns false and writes nothing if it is not ASCII. */
  private tryWriteAscii(value: string): boolean {
    this.reserve(1 + value.length);
    const { buffer } = this;
    let at = this.length;
    buffer[at++] = value.length;
    for (let i = 0; i < value.length; i++) {
      const code = value.charCodeAt(i);
      if (code > 127) return false;
      buffer[at++] = code;
    }
    this.length = at;
    return true;
  }

  /** Returns the written bytes. The writer must not be used afterwards. */
  finish(): Buffer {
    return this.length === this.buffer.length ? this.buffer : this.buffer.subarray(0, this.length);
  }

  /** Returns a copy of the written bytes. The writer can be reset and reused. */
  copy(): Buffer {
    const { buffer, length } = this;
    const copy = Buffer.allocUnsafe(length);
    if (length >= shortString) copy.set(buffer.subarray(0, length));
    else for (let i = 0; i < length; i++) copy[i] = buffer[i] as number;
    return copy;
  }

  reset(): void {
    this.length = 0;
  }
}

export class ByteReader {
  readonly buffer: Buffer;
  at: number;
  readonly end: number;

  constructor(buffer: Buffer, at = 0, end = buffer.length) {
    this.buffer = buffer;
    this.at = at;
    this.end = end;
  }

  get left(): number {
    return this.end - this.at;
  }

  private take(size: number): number {
    const from = this.at;
    if (size < 0 || from + size > this.end) {
      throw new DecodeError(`${size} bytes wanted at ${from}, ${this.end - from} left`);
    }
    this.at = from + size;
    return from;
  }

  u8(): number {
    return this.buffer[this.take(1)] as number;
  }

  u16(): number {
    return this.buffer.readUInt16BE(this.take(2));
  }

  u32(): number {
    return this.buffer.readUInt32BE(this.take(4));
  }

  u48(): number {
    return this.buffer.readUIntBE(this.take(6), 6);
  }

  u64(): number {
    const from = this.take(8);
    const value =
      this.buffer.readUInt32BE(from) * 0x1_0000_0000 + this.buffer.readUInt32BE(from + 4);
    if (!Number.isSafeInteger(value)) throw new DecodeError(`integer over 2^53 at ${from}`);
    return value;
  }

  f64(): number {
    return this.buffer.readDoubleBE(this.take(8));
  }

  varint(): number {
    let value = 0;
    let scale = 1;
    for (let i = 0; i < 8; i++) {
      const byte = this.u8();
      value += (byte & 127) * scale;
      if (byte < 128) {
        if (!Number.isSafeInteger(value)) break;
        return value;
      }
      scale *= 128;
    }
    throw new DecodeError(`varint too long at ${this.at}`);
  }

  /** Returns a view of the next bytes, which shares memory with the buffer. */
  bytes(size: number): Buffer {
    const from = this.take(size);
    return this.buffer.subarray(from, from + size);
  }

  /** Returns the next bytes as a latin1 string. */
  string(size: number): string {
    const from = this.take(size);
    return this.buffer.toString("latin1", from, this.at);
  }

  sized(): Buffer {
    return this.bytes(this.varint());
  }

  latin1(): string {
    const size = this.varint();
    const from = this.take(size);
    return cachedName(this.buffer, from, this.at) ?? this.buffer.toString("latin1", from, this.at);
  }

  utf8(): string {
    const size = this.varint();
    const from = this.take(size);
    return cachedName(this.buffer, from, this.at) ?? this.buffer.toString("utf8", from, this.at);
  }

  skip(size: number): void {
    this.take(size);
  }
}

/** Returns a Buffer that shares the memory of `bytes`. */
export function asBuffer(bytes: Uint8Array): Buffer {
  if (bytes instanceof Buffer) return bytes;
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
}

/** Returns a new buffer of cryptographically secure random bytes. */
export function randomBuffer(random: Pick<Random, "fill">, length: number): Buffer {
  const bytes = Buffer.alloc(length);
  random.fill(bytes);
  return bytes;
}

/** Returns where to truncate UTF-8 to at most `max` bytes without splitting a character. */
export function truncatedLength(text: Uint8Array, max: number): number {
  if (text.length <= max) return text.length;
  let end = max;
  while (end > 0 && ((text[end] as number) & 0xc0) === 0x80) end--;
  return end;
}
