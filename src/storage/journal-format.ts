/**
 * The bytes of a store's journal (journaled-kv.ts). The file has a fixed size and is filled from its start again
 * and again. One filling is a *lap*. A row of the store, the *mark*, names the lap whose records the store lacks.
 *
 *     tag     lap u48 | salt, 8 bytes
 *     mark    tag | bytes of the file u32; 0 = the store lacks nothing
 *     record  tag | bytes of the rows u32 | per row: key length u16, value length u32, key, value | CRC-32 u32
 *
 * Bytes of earlier laps lie behind the last record, payloads of clients among them. No client knows the random
 * salt, so no payload can pass for a record. The checksum starts from the record's offset, so a record is valid
 * only in its place. CRC-32 is used because Node computes it natively.
 */
import { crc32 } from "node:zlib";
import type { KvRow } from "./kv.ts";

/** The journal's name in the directory of its store. */
export const journalName = "JOURNAL";
export const markKey = Buffer.from("Mjournal", "latin1");

export const saltBytes = 8;
const lapBytes = 6;
const tagBytes = lapBytes + saltBytes;
const headBytes = tagBytes + 4;
/** Bytes of a record beyond its rows, and of a row beyond its key and value. */
export const overhead = { record: headBytes + 4, row: 6 } as const;

export interface Mark {
  readonly tag: Buffer;
  readonly fileBytes: number;
}

export function encodeMark({ tag, fileBytes }: Mark): Buffer {
  const row = Buffer.concat([tag], tagBytes + 4);
  row.writeUInt32BE(fileBytes, tagBytes);
  return row;
}

/** @param row - undefined in a store that has never had a journal */
export function decodeMark(row: Buffer = Buffer.alloc(tagBytes + 4)): Mark {
  return { tag: row.subarray(0, tagBytes), fileBytes: row.readUInt32BE(tagBytes) };
}

/** The tag of the lap after the lap of `tag`. */
export function nextTag(tag: Buffer, salt: Buffer): Buffer {
  const next = Buffer.allocUnsafe(tagBytes);
  next.writeUIntBE(lapOf(tag) + 1, 0, lapBytes);
  next.set(salt, lapBytes);
  return next;
}

function lapOf(tag: Buffer): number {
  return tag.readUIntBE(0, lapBytes);
}

/**
 * @param out - exactly as long as the record
 * @param offset - where the record will lie in the file
 */
export function writeJournalRecord(
  out: Buffer,
  tag: Buffer,
  offset: number,
  rows: readonly KvRow[],
): void {
  out.set(tag);
  let at = out.writeUInt32BE(out.length - overhead.record, tagBytes);
  for (const { key, value } of rows) {
    at = out.writeUInt32BE(value.length, out.writeUInt16BE(key.length, at));
    out.set(key, at);
    out.set(value, at + key.length);
    at += key.length + value.length;
  }
  out.writeUInt32BE(crc32(out.subarray(0, at), offset), at);
}

export interface JournalContent {
  /** Rows of all whole records that the store lacks, oldest first. */
  readonly rows: readonly KvRow[];
  /** Why durable data must have been lost; null: at most the last write is torn. */
  readonly damage: string | null;
}

/** @param file - the whole journal; empty if there is none */
export function readJournal(file: Buffer, mark: Mark): JournalContent {
  if (recordEnd(file, 0) !== null && lapOf(file) > lapOf(mark.tag)) {
    const { rows } = readLap(file, file.subarray(0, tagBytes));
    return { rows, damage: "the store has lost a write that the journal follows" };
  }
  if (mark.fileBytes === 0) return { rows: [], damage: null };
  const lap = readLap(file, mark.tag);
  if (file.length === mark.fileBytes) return lap;
  return { rows: lap.rows, damage: `${file.length} bytes instead of ${mark.fileBytes}` };
}

/** Each record is synced before the next one is written. So a gap before a whole record is no torn write. */
function readLap(file: Buffer, tag: Buffer): JournalContent {
  const rows: KvRow[] = [];
  let damage: string | null = null;
  let expected = 0;
  for (let at = file.indexOf(tag); at >= 0; at = file.indexOf(tag, Math.max(expected, at + 1))) {
    const end = recordEnd(file, at);
    if (end === null) continue;
    if (at !== expected) damage ??= `bytes ${expected} to ${at} are damaged`;
    readRows(file.subarray(at + headBytes, end - 4), rows);
    expected = end;
  }
  return { rows, damage };
}

/** @returns null if no whole record begins at `at` */
function recordEnd(file: Buffer, at: number): number | null {
  if (at + overhead.record > file.length) return null;
  const end = at + overhead.record + file.readUInt32BE(at + tagBytes);
  if (end > file.length) return null;
  return file.readUInt32BE(end - 4) === crc32(file.subarray(at, end - 4), at) ? end : null;
}

function readRows(body: Buffer, rows: KvRow[]): void {
  for (let at = 0; at < body.length; ) {
    const keyAt = at + overhead.row;
    const valueAt = keyAt + body.readUInt16BE(at);
    at = valueAt + body.readUInt32BE(at + 2);
    rows.push({ key: body.subarray(keyAt, valueAt), value: body.subarray(valueAt, at) });
  }
}
