/**
 * A task record is what the producer supplied, in the format of the log and the store. A block's
 * records are concatenated, and are stored as a slice of the create command.
 *
 *   flags u8 (1 metadata, 2 delay, 4 runAt), max attempts u16, payload length varint
 *   [delay ms u48 | runAt ms u48]
 *   [metadata: length varint, then as in common/base/task/metadata.ts]
 *   payload
 */
import { type ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { fairnessKeyIn } from "../../../common/base/task/metadata.ts";

const flagMetadata = 1;
const flagDelay = 2;
const flagRunAt = 4;

/** The fields of a record other than its payload. */
export interface RecordHeader {
  /** 1..1000, plus `inheritsAttempts` (common/base/task/queue-settings.ts) if the task sets no value. */
  readonly maxAttempts: number;
  /** The delay in ms from when the leader assigns the task's id; 0 = none. */
  readonly delayMs: number;
  /** Unix time in ms; 0 = none. Takes precedence over `delayMs`. */
  readonly runAtMs: number;
  /** The encoded optional fields (common/base/task/metadata.ts); null = none. */
  readonly metadata: Buffer | null;
}

/** Appends the part of a record that precedes its payload of `size` bytes. */
export function encodeRecordHeader(out: ByteWriter, task: RecordHeader, size: number): void {
  const timed = task.runAtMs > 0 ? flagRunAt : task.delayMs > 0 ? flagDelay : 0;
  out.u8(timed | (task.metadata ? flagMetadata : 0));
  out.u16(task.maxAttempts);
  out.varint(size);
  if (timed !== 0) out.u48(timed === flagRunAt ? task.runAtMs : task.delayMs);
  if (task.metadata) out.sized(task.metadata);
}

/** Appends a record whose payload is bytes[from..to). */
export function encodeTaskRecord(
  out: ByteWriter,
  task: RecordHeader,
  bytes: Uint8Array,
  from: number,
  to: number,
): void {
  const size = to - from;
  out.reserve(size + 24);
  encodeRecordHeader(out, task, size);
  out.reserve(size);
  if (size > 0) {
    if (size < 96)
      for (let i = 0; i < size; i++) out.buffer[out.length + i] = bytes[from + i] as number;
    else out.buffer.set(size === bytes.length ? bytes : bytes.subarray(from, to), out.length);
    out.length += size;
  }
}

/** Returns whether the first record has a delay or a start time. */
export function isTimed(records: Buffer): boolean {
  return ((records[0] as number) & (flagDelay | flagRunAt)) !== 0;
}

/** Returns the payload of the task at an offset, as a view of its block's records. */
export function payloadAt(records: Buffer, offset: number): Buffer {
  const cursor = new RecordCursor(records);
  for (let i = 0; i <= offset; i++) cursor.next();
  return records.subarray(cursor.payloadFrom, cursor.payloadTo);
}

/** Returns the distinct fairness keys of the first `count` tasks. */
export function fairnessKeysIn(records: Buffer, count = 256): ReadonlySet<string> {
  const keys = new Set<string>();
  const cursor = new RecordCursor(records);
  for (let i = 0; i < count && cursor.at < cursor.end; i++) {
    cursor.next();
    keys.add(cursor.fairnessKey());
  }
  keys.delete("");
  return keys;
}

/** A cursor over concatenated records. Its fields describe the current one. */
export class RecordCursor {
  readonly records: Buffer;
  at: number;
  readonly end: number;
  maxAttempts = 0;
  delayMs = 0;
  runAtMs = 0;
  payloadFrom = 0;
  payloadTo = 0;
  metadataFrom = 0;
  metadataTo = 0;
  /** The bytes of the whole record. */
  size = 0;
  private lastMetadata: Buffer | null = null;
  /** The fairness key in `lastMetadata`; null = not read yet. */
  private lastKey: string | null = null;

  constructor(records: Buffer, at = 0, end = records.length) {
    this.records = records;
    this.at = at;
    this.end = end;
  }

  /** Moves to the next record. @throws DecodeError if it is malformed or there is none */
  next(): void {
    const { records } = this;
    const from = this.at;
    if (from + 4 > this.end) throw new DecodeError(`task record at ${from}`);
    const flags = records[from] as number;
    this.maxAttempts = ((records[from + 1] as number) << 8) | (records[from + 2] as number);
    this.at = from + 3;
    const payloadSize = this.varint();
    this.delayMs = 0;
    this.runAtMs = 0;
    if (flags & (flagDelay | flagRunAt)) {
      if (this.at + 6 > this.end) throw new DecodeError(`task record at ${from}`);
      const time = records.readUIntBE(this.at, 6);
      this.at += 6;
      if (flags & flagRunAt) this.runAtMs = time;
      else this.delayMs = time;
    }
    this.metadataFrom = 0;
    this.metadataTo = 0;
    if (flags & flagMetadata) {
      const size = this.varint();
      this.metadataFrom = this.at;
      this.metadataTo = this.at + size;
      this.at = this.metadataTo;
    }
    this.payloadFrom = this.at;
    this.payloadTo = this.at + payloadSize;
    this.at = this.payloadTo;
    if (this.at > this.end) throw new DecodeError(`task record at ${from}`);
    this.size = this.at - from;
  }

  /**
   * Returns the current record's metadata as a view of `records`, or null. Consecutive records with
   * equal metadata return the same view, so that callers can reuse what they derive from it.
   */
  metadata(): Buffer | null {
    const { records, metadataFrom: from, metadataTo: to, lastMetadata: last } = this;
    if (to === 0) return null;
    if (last?.length === to - from) {
      let i = 0;
      while (i < last.length && last[i] === records[from + i]) i++;
      if (i === last.length) return last;
    }
    this.lastMetadata = records.subarray(from, to);
    this.lastKey = null;
    return this.lastMetadata;
  }

  /** Returns the current record's fairness key; "" = none. */
  fairnessKey(): string {
    const metadata = this.metadata();
    if (metadata === null) return "";
    this.lastKey ??= fairnessKeyIn(metadata);
    return this.lastKey;
  }

  private varint(): number {
    let value = 0;
    let scale = 1;
    for (let i = 0; i < 5; i++) {
      if (this.at >= this.end) throw new DecodeError(`task record at ${this.at}`);
      const byte = this.records[this.at++] as number;
      value += (byte & 127) * scale;
      if (byte < 128) return value;
      scale *= 128;
    }
    throw new DecodeError(`task record at ${this.at}`);
  }
}
