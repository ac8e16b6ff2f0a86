/**
 * The file format of a store's journal (journaled-kv.ts). The file has a fixed size and is
 * overwritten from the start repeatedly; each pass is a *lap*. A row in the store, the *mark*,
 * names the lap whose records are not in the store yet.
 *
 *     tag     lap u48 | salt, 8 bytes
 *     mark    tag | file size u32; 0 = the store is up to date
 *     record  tag | size of the rows u32 | rows | CRC-32 u32
 *     row     key length u16 | value length u32 | key | value
 *
 * Stale bytes of earlier laps, including client payloads, follow the last record. Clients do not
 * know the random salt, so a payload cannot forge a record. The checksum is seeded with the
 * record's offset, so a record is valid only there. CRC-32 is used because Node computes it
 * natively.
 */
import { crc32 } from "node:zlib";
import type { KvRow } from "./kv.ts";

/** The journal's name in the directory of its store. */
export const journalName = "JOURNAL";
export const markKey = Buffer.from("Mjournal", "latin1");

export const saltBytes = 8;
const lapBytes = 6;
const tagBytes = lapBytes + saltBytes;
const headerBytes = tagBytes + 4;
/** The framing bytes of a record and of a row. */
export const journalOverhead = { record: headerBytes + 4, row: 6 } as const;

export interface JournalMark {
  readonly tag: Buffer;
  readonly fileBytes: number;
}

export function encodeMark({ tag, fileBytes }: JournalMark): Buffer {
  const row = Buffer.concat([tag], tagBytes + 4);
  row.writeUInt32BE(fileBytes, tagBytes);
  return row;
}

/** @param row - undefined in a store that has never had a journal */
export function decodeMark(row: Buffer = Buffer.alloc(tagBytes + 4)): JournalMark {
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
 * @param out - a buffer of exactly the record's size
 * @param offset - the record's offset in the file
 */
export function writeJournalRecord(
  out: Buffer,
  tag: Buffer,
  offset: number,
  rows: readonly KvRow[],
): void {
  out.set(tag);
  let at = out.writeUInt32BE(out.length - journalOverhead.record, tagBytes);
  for (const { key, value } of rows) {
    at = out.writeUInt32BE(value.length, out.writeUInt16BE(key.length, at));
    out.set(key, at);
    out.set(value, at + key.length);
    at += key.length + value.length;
  }
  out.writeUInt32BE(crc32(out.subarray(0, at), offset), at);
}

export interface JournalContent {
  /** The rows of all intact records that are not in the store, oldest first. */
  readonly rows: readonly KvRow[];
  /** Evidence that durable data was lost; null if at most the last write is torn. */
  readonly damage: string | null;
}

/** @param file - the whole journal; empty if there is none */
export function readJournal(file: Buffer, mark: JournalMark): JournalContent {
  if (recordEnd(file, 0) !== null && lapOf(file) > lapOf(mark.tag)) {
    const { rows } = readLap(file, file.subarray(0, tagBytes));
    return { rows, damage: "the store has lost a write that the journal follows" };
  }
  if (mark.fileBytes === 0) return { rows: [], damage: null };
  const lap = readLap(file, mark.tag);
  if (file.length === mark.fileBytes) return lap;
  return { rows: lap.rows, damage: `${file.length} bytes instead of ${mark.fileBytes}` };
}

/** Each record is synced before the next, so a gap before an intact record is not a torn write. */
function readLap(file: Buffer, tag: Buffer): JournalContent {
  const rows: KvRow[] = [];
  let damage: string | null = null;
  let expected = 0;
  for (let at = file.indexOf(tag); at >= 0; at = file.indexOf(tag, Math.max(expected, at + 1))) {
    const end = recordEnd(file, at);
    if (end === null) continue;
    if (at !== expected) damage ??= `bytes ${expected} to ${at} are damaged`;
    readRows(file.subarray(at + headerBytes, end - 4), rows);
    expected = end;
  }
  return { rows, damage };
}

/** Returns the end of the record at `at`, or null if there is no intact record. */
function recordEnd(file: Buffer, at: number): number | null {
  if (at + journalOverhead.record > file.length) return null;
  const end = at + journalOverhead.record + file.readUInt32BE(at + tagBytes);
  if (end > file.length) return null;
  return file.readUInt32BE(end - 4) === crc32(file.subarray(at, end - 4), at) ? end : null;
}

function readRows(body: Buffer, rows: KvRow[]): void {
  for (let at = 0; at < body.length; ) {
    const keyAt = at + journalOverhead.row;
    const valueAt = keyAt + body.readUInt16BE(at);
    at = valueAt + body.readUInt32BE(at + 2);
    rows.push({ key: body.subarray(keyAt, valueAt), value: body.subarray(valueAt, at) });
  }
}
