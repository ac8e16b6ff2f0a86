/**
 * The Protocol Buffers wire format (protobuf.dev/programming-guides/encoding): tags, a reader that
 * decodes a frame in place, and field writers.
 *
 * As in other implementations, a field with an unexpected wire type is treated as unknown and
 * skipped. Coders therefore switch on the whole tag.
 */

import { isUtf8 } from "node:buffer";
import { ByteWriter, DecodeError } from "../../base/bytes.ts";
import { constants } from "../../base/constants/index.ts";
import { cachedName } from "../../base/name-cache.ts";

/** Maximum nesting depth of proto2 groups. Deeper messages are rejected. */
const groupDepthMax = 16;

/** Returns the tag of a varint field. */
export function varintTag(field: number): number {
  return field * 8;
}

/** Returns the tag of a length-delimited field: bytes, a string or a message. */
export function sizedTag(field: number): number {
  return field * 8 + 2;
}

/** Returns the tag of a double field. */
export function doubleTag(field: number): number {
  return field * 8 + 1;
}

/** Tag of the repeated message that every batch has as field 1. */
const itemTag = sizedTag(1);

/** Reads buffer[at..end). Throws DecodeError instead of reading past `end`. */
export class WireReader {
  readonly buffer: Buffer;
  at: number;
  end: number;
  /** Number of tags read since the last `move`. */
  private fields = 0;

  constructor(buffer: Buffer, at = 0, end = buffer.length) {
    this.buffer = buffer;
    this.at = at;
    this.end = end;
  }

  /** Repositions the reader on another range of the same buffer. */
  move(at: number, end: number): void {
    this.at = at;
    this.end = end;
    this.fields = 0;
  }

  /**
   * Reads the next field's tag. An 8 MiB message could hold four million fields, which would take
   * about 30 ms to read; no valid message has that many, except in lists that use `listItem`.
   * @throws DecodeError after more than `constants.wireFields` tags since the last `move`
   */
  tag(): number {
    if (++this.fields > constants.wireFields) {
      throw new DecodeError(`a message has more than ${constants.wireFields} fields at ${this.at}`);
    }
    return this.varint();
  }

  /** Excludes the current field, an item of a list, and the fields within it from that bound. */
  listItem<T>(read: (reader: WireReader) => T): T {
    const { fields } = this;
    this.fields = 0;
    const item = read(this);
    this.fields = Math.max(fields - 1, 0);
    return item;
  }

  /** Reads an unsigned integer. Values above 2^53 are rounded. */
  varint(): number {
    let at = this.at;
    if (at >= this.end) throw truncated(at);
    let byte = this.buffer[at++] as number;
    let value = byte & 127;
    for (let scale = 128; byte > 127; scale *= 128) {
      if (at >= this.end) throw truncated(at);
      if (at - this.at >= 10) throw new DecodeError(`varint over 10 bytes at ${this.at}`);
      byte = this.buffer[at++] as number;
      value += (byte & 127) * scale;
    }
    this.at = at;
    return value;
  }

  /** Reads an int32: the low 32 bits of a varint, signed. */
  int32(): number {
    let at = this.at;
    if (at >= this.end) throw truncated(at);
    let byte = this.buffer[at++] as number;
    let value = byte & 127;
    for (let shift = 7; byte > 127; shift += 7) {
      if (at >= this.end) throw truncated(at);
      if (at - this.at >= 10) throw new DecodeError(`varint over 10 bytes at ${this.at}`);
      byte = this.buffer[at++] as number;
      if (shift < 32) value |= (byte & 127) << shift;
    }
    this.at = at;
    return value | 0;
  }

  /** Reads a bool. Any varint other than 0 is true. */
  bool(): boolean {
    return this.varint() !== 0;
  }

  double(): number {
    const from = this.at;
    this.forward(8);
    return this.buffer.readDoubleLE(from);
  }

  /** Reads a length prefix, leaves `at` on the content and returns the content's end offset. */
  span(): number {
    const size = this.varint();
    const to = this.at + size;
    if (to > this.end) throw truncated(this.at);
    return to;
  }

  /** Reads a string. @throws DecodeError if it is not valid UTF-8 */
  text(): string {
    const to = this.span();
    const text = wireText(this.buffer, this.at, to);
    this.at = to;
    return text;
  }

  /** Like `text`, but cached. Use it for frequently repeated strings that are not secret. */
  name(): string {
    const to = this.span();
    const name = cachedName(this.buffer, this.at, to) ?? wireText(this.buffer, this.at, to);
    this.at = to;
    return name;
  }

  /** Reads a bytes field as a view into the frame. */
  bytes(): Buffer {
    const to = this.span();
    const view = this.buffer.subarray(this.at, to);
    this.at = to;
    return view;
  }

  /**
   * Reads a length-prefixed message field by field.
   * @param field - called with each tag; must read or skip the field's value
   */
  message(field: (tag: number) => void): void {
    const outer = this.end;
    const to = this.span();
    this.end = to;
    while (this.at < to) field(this.tag());
    this.end = outer;
  }

  /** Skips the value of an unknown field. */
  skip(tag: number): void {
    this.skipNested(tag, 0);
  }

  private skipNested(tag: number, depth: number): void {
    if (tag < 8) throw new DecodeError(`field number 0 at ${this.at}`);
    switch (tag & 7) {
      case 0:
        this.varint();
        return;
      case 1:
        this.forward(8);
        return;
      case 2:
        this.at = this.span();
        return;
      case 3:
        this.skipGroup(tag, depth + 1);
        return;
      case 5:
        this.forward(4);
        return;
      default:
        throw new DecodeError(`wire type ${tag & 7} at ${this.at}`);
    }
  }

  private skipGroup(tag: number, depth: number): void {
    if (depth > groupDepthMax) throw new DecodeError(`groups nest too deep at ${this.at}`);
    for (let inner = this.tag(); inner !== tag + 1; inner = this.tag()) {
      this.skipNested(inner, depth);
    }
  }

  private forward(size: number): void {
    if (this.at + size > this.end) throw truncated(this.at);
    this.at += size;
  }
}

function truncated(at: number): DecodeError {
  return new DecodeError(`message ends in the middle of a field at ${at}`);
}

/** Decodes buffer[from..to) as a string. @throws DecodeError if it is not valid UTF-8 */
export function wireText(buffer: Buffer, from: number, to: number): string {
  if (to - from <= 64 && isAscii(buffer, from, to)) return buffer.toString("latin1", from, to);
  if (!isUtf8(buffer.subarray(from, to))) throw new DecodeError(`text is not UTF-8 at ${from}`);
  return buffer.toString("utf8", from, to);
}

function isAscii(buffer: Buffer, from: number, to: number): boolean {
  for (let i = from; i < to; i++) if ((buffer[i] as number) > 127) return false;
  return true;
}

/** The arm of an event's oneof that is set (the last one wins), and the range of its message. */
export interface Arm {
  /** The field number, or 0 if the frame has no known arm. */
  readonly field: number;
  readonly from: number;
  readonly to: number;
}

/**
 * Finds the oneof arm of an event.
 * @param known - returns whether a field is an arm of the oneof; other fields are skipped
 */
export function findArm(buffer: Buffer, known: (field: number) => boolean): Arm {
  const reader = new WireReader(buffer);
  let field = 0;
  let from = 0;
  let to = 0;
  while (reader.at < reader.end) {
    const tag = reader.tag();
    if ((tag & 7) !== 2 || !known(Math.floor(tag / 8))) {
      reader.skip(tag);
      continue;
    }
    to = reader.span();
    from = reader.at;
    field = Math.floor(tag / 8);
    reader.at = to;
  }
  return { field, from, to };
}

/**
 * Fast path that skips items shorter than 128 bytes, as nearly all are. Up to half a million of
 * them are counted in one event-loop iteration.
 */
function shortItems(
  buffer: Buffer,
  from: number,
  to: number,
  max: number,
): { readonly count: number; readonly at: number } {
  let at = from;
  let count = 0;
  while (count < max && at + 1 < to && buffer[at] === itemTag) {
    const size = buffer[at + 1] as number;
    if (size > 127 || at + 2 + size > to) break;
    at += 2 + size;
    count++;
  }
  return { count, at };
}

/**
 * Counts the items of repeated field 1 in buffer[from..to). Counting stops once
 * `constants.grpcBatchTasks` is exceeded.
 */
export function countItems(buffer: Buffer, from: number, to: number): number {
  const reader = new WireReader(buffer, from, to);
  let count = 0;
  while (reader.at < to) {
    // One long call could run unoptimized to its end, which takes 60 ms for 500,000 items.
    const max = Math.min(256, constants.grpcBatchTasks + 1 - count);
    const short = shortItems(buffer, reader.at, to, max);
    count += short.count;
    reader.at = short.at;
    if (count > constants.grpcBatchTasks) return count;
    if (reader.at >= to) break;
    const isItem = buffer[reader.at] === itemTag;
    const tag = isItem ? reader.varint() : reader.tag();
    if (tag === itemTag) {
      if (++count > constants.grpcBatchTasks) return count;
      reader.at = reader.span();
    } else {
      reader.skip(tag);
    }
  }
  return count;
}

/** Bytes reserved at the start of a frame for the tag and length of its arm. */
const framePrefixBytes = 8;

/**
 * Creates a writer for the body of one event; `finishFrame` completes it.
 * @param bodyBytes - estimated size of the body
 */
export function frameWriter(bodyBytes: number): ByteWriter {
  const writer = new ByteWriter(
    framePrefixBytes + Math.min(bodyBytes, 4 * constants.grpcMessageBytes),
  );
  writer.length = framePrefixBytes;
  return writer;
}

/**
 * Starts an item of repeated field 1: writes its tag and reserves space for its length.
 * @param lengthBytes - estimated size of the length prefix; a wrong estimate costs a memory move
 * @returns the offset at which the item's content starts
 */
export function openItem(writer: ByteWriter, lengthBytes: number): number {
  writer.u8(itemTag);
  writer.reserve(lengthBytes);
  writer.length += lengthBytes;
  return writer.length;
}

/** Finishes the item that starts at `from` by writing its length prefix. */
export function closeItem(writer: ByteWriter, from: number, lengthBytes: number): void {
  const size = writer.length - from;
  const bytes = varintBytes(size);
  if (bytes !== lengthBytes) {
    writer.reserve(bytes);
    writer.buffer.copyWithin(from - lengthBytes + bytes, from, writer.length);
    writer.length += bytes - lengthBytes;
  }
  putVarint(writer.buffer, from - lengthBytes, size);
}

/**
 * Prepends the arm's tag and length to the body written into a `frameWriter`.
 * @param field - field number of the arm, 1..2047
 * @returns the complete event
 */
export function finishFrame(writer: ByteWriter, field: number): Buffer {
  const size = writer.length - framePrefixBytes;
  const tag = sizedTag(field);
  let at = framePrefixBytes - varintBytes(size) - varintBytes(tag);
  const start = at;
  at = putVarint(writer.buffer, at, tag);
  putVarint(writer.buffer, at, size);
  return writer.buffer.subarray(start, writer.length);
}

/** Returns the size of the varint for an unsigned integer below 2^53. */
export function varintBytes(value: number): number {
  let bytes = 1;
  for (let rest = value; rest >= 128; rest = Math.floor(rest / 128)) bytes++;
  return bytes;
}

/** Writes an unsigned integer below 2^53 without a bounds check, and returns the next offset. */
export function putVarint(buffer: Buffer, at: number, value: number): number {
  let rest = value;
  let to = at;
  while (rest >= 128) {
    buffer[to++] = (rest & 127) | 128;
    rest = rest < 0x8000_0000 ? rest >>> 7 : Math.floor(rest / 128);
  }
  buffer[to++] = rest;
  return to;
}

/** Writes a varint field unless it is 0, the default. */
export function putNumberField(writer: ByteWriter, field: number, value: number): void {
  if (value <= 0) return;
  writer.varint(varintTag(field));
  writer.varint(value);
}

/** Writes a double field unless it is 0, the default. */
export function putDoubleField(writer: ByteWriter, field: number, value: number): void {
  if (value === 0) return;
  writer.varint(doubleTag(field));
  writer.reserve(8);
  writer.length = writer.buffer.writeDoubleLE(value, writer.length);
}

/** Writes a string field unless it is empty, the default. */
export function putTextField(writer: ByteWriter, field: number, value: string): void {
  if (value === "") return;
  writer.varint(sizedTag(field));
  writer.utf8(value);
}

/** Writes a bytes field unless it is empty, the default. */
export function putBytesField(writer: ByteWriter, field: number, value: Uint8Array): void {
  if (value.length === 0) return;
  writer.varint(sizedTag(field));
  writer.sized(value);
}

const secondsTag = varintTag(1);
const nanosTag = varintTag(2);

/** Writes a Timestamp field. @param ms - Unix time, 0 or more */
export function putTimestampField(writer: ByteWriter, field: number, ms: number): void {
  const seconds = Math.floor(ms / 1000);
  writer.varint(sizedTag(field));
  const lengthAt = writer.length;
  writer.u8(0);
  putNumberField(writer, 1, seconds);
  putNumberField(writer, 2, (ms - seconds * 1000) * 1_000_000);
  writer.buffer[lengthAt] = writer.length - lengthAt - 1;
}

/**
 * Reads a length-prefixed Timestamp as Unix time in ms. Fractions of a millisecond are
 * rounded up, so that a task never runs early. Times before 1970 become 0.
 */
export function readTimestamp(outer: WireReader): number {
  const to = outer.span();
  const reader = new WireReader(outer.buffer, outer.at, to);
  outer.at = to;
  let seconds = 0;
  let nanos = 0;
  while (reader.at < to) {
    const tag = reader.tag();
    if (tag === secondsTag) seconds = reader.varint();
    else if (tag === nanosTag) nanos = reader.int32();
    else reader.skip(tag);
  }
  // The field is an int64, so values from 2^63 up are negative.
  if (seconds >= 2 ** 63) return 0;
  return seconds * 1000 + Math.max(0, Math.ceil(nanos / 1_000_000));
}

/**
 * Copies source[from..to) to `out` at `at`, and returns the next offset. Short ranges are copied in a
 * loop, because a native copy costs as much as copying about 100 bytes.
 */
export function copyBytes(
  source: Buffer,
  from: number,
  to: number,
  out: Buffer,
  at: number,
): number {
  if (to - from > 96) source.copy(out, at, from, to);
  else for (let i = from; i < to; i++) out[at + i - from] = source[i] as number;
  return at + to - from;
}
