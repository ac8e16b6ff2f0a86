/**
 * The file format of a store's journal (journaled-kv.ts). The file is a ring of fixed size: a record
 * follows the previous one, or starts at offset 0 if it does not fit there. Records are numbered. A
 * row in the store, the *mark*, names the first one that the store lacks.
 *
 *     tag     salt, 8 bytes | number u48
 *     mark    tag | file size u32; 0 = the store is up to date
 *     record  tag | size of the rows u32 | rows | CRC-32 u32
 *     row     key length u16 | value length u32 | key | value
 *
 * The rest of the file holds stale bytes, including client payloads. Clients do not know the random
 * salt, so a payload cannot forge a record. The checksum is seeded with the record's offset, so a
 * record is valid only there. CRC-32 is used because Node computes it natively.
 */
import { crc32 } from "node:zlib";
import type { KvRow } from "./kv.ts";

/** The journal's name in the directory of its store. */
export const journalName = "JOURNAL";
export const markKey = Buffer.from("Mjournal", "latin1");

export const saltBytes = 8;
const numberBytes = 6;
const tagBytes = saltBytes + numberBytes;
const headerBytes = tagBytes + 4;
/** The framing bytes of a record and of a row. */
export const journalOverhead = { record: headerBytes + 4, row: 6 } as const;

/** A row whose value is the concatenation of `parts`. */
export interface TransientRow {
  readonly key: Buffer;
  readonly parts: readonly Buffer[];
}

export interface JournalMark {
  readonly salt: Buffer;
  readonly number: number;
  readonly fileBytes: number;
}

function writeTag(out: Buffer, salt: Buffer, number: number): number {
  out.set(salt);
  return out.writeUIntBE(number, saltBytes, numberBytes);
}

function numberAt(bytes: Buffer, at: number): number {
  return bytes.readUIntBE(at + saltBytes, numberBytes);
}

export function encodeMark({ salt, number, fileBytes }: JournalMark): Buffer {
  const row = Buffer.alloc(headerBytes);
  row.writeUInt32BE(fileBytes, writeTag(row, salt, number));
  return row;
}

/** @param row - undefined in a store that has never had a journal */
export function decodeMark(row: Buffer = Buffer.alloc(headerBytes)): JournalMark {
  const salt = row.subarray(0, saltBytes);
  return { salt, number: numberAt(row, 0), fileBytes: row.readUInt32BE(tagBytes) };
}

/** @param out - a buffer of exactly the record's size */
export function writeJournalRecord(
  out: Buffer,
  salt: Buffer,
  { number, offset }: { readonly number: number; readonly offset: number },
  rows: readonly TransientRow[],
): void {
  let at = out.writeUInt32BE(out.length - journalOverhead.record, writeTag(out, salt, number));
  for (const { key, parts } of rows) {
    const lengthAt = out.writeUInt16BE(key.length, at);
    out.set(key, lengthAt + 4);
    const valueAt = lengthAt + 4 + key.length;
    at = valueAt;
    for (const part of parts) {
      out.set(part, at);
      at += part.length;
    }
    out.writeUInt32BE(at - valueAt, lengthAt);
  }
  out.writeUInt32BE(crc32(out.subarray(0, at), offset), at);
}

export interface JournalContent {
  /** The rows of all intact records that are not in the store, oldest first. */
  readonly rows: readonly KvRow[];
  /** The number after that of the last record. */
  readonly nextNumber: number;
  /** Evidence that durable data was lost; null if at most the last write is torn. */
  readonly damage: string | null;
}

/** @param file - the whole journal; empty if there is none */
export function readJournal(file: Buffer, mark: JournalMark): JournalContent {
  // The first record of a process, which has its own salt, is at offset 0.
  const salt = file.subarray(0, saltBytes);
  const isLater = recordEnd(file, 0) !== null && numberAt(file, 0) >= mark.number;
  if (isLater && (mark.fileBytes === 0 || !salt.equals(mark.salt))) {
    const damage = "the store has lost a write that the journal follows";
    return { ...readRecords(file, salt, mark.number), damage };
  }
  if (mark.fileBytes === 0) return { rows: [], nextNumber: mark.number, damage: null };
  const content = readRecords(file, mark.salt, mark.number);
  if (file.length === mark.fileBytes) return content;
  return { ...content, damage: `${file.length} bytes instead of ${mark.fileBytes}` };
}

/** Each record is synced before the next, so a gap before an intact record is not a torn write. */
function readRecords(file: Buffer, salt: Buffer, first: number): JournalContent {
  const records: Buffer[] = [];
  for (let at = file.indexOf(salt); at >= 0; at = file.indexOf(salt, at + 1)) {
    const end = recordEnd(file, at);
    if (end !== null && numberAt(file, at) >= first) records.push(file.subarray(at, end - 4));
  }
  const rows: KvRow[] = [];
  let damage: string | null = null;
  let nextNumber = first;
  for (const record of records.sort((a, b) => numberAt(a, 0) - numberAt(b, 0))) {
    const number = numberAt(record, 0);
    if (number !== nextNumber) damage ??= `the writes ${nextNumber} to ${number - 1} are lost`;
    readRows(record.subarray(headerBytes), rows);
    nextNumber = number + 1;
  }
  return { rows, nextNumber, damage };
}

/** Returns the end of the record at `at`, or null if there is no intact record. */
function recordEnd(file: Buffer, at: number): number | null {
  if (at + journalOverhead.record > file.length) return null;
  const end = at + journalOverhead.record + file.readUInt32BE(at + tagBytes);
  if (end > file.length) return null;
  return file.readUInt32BE(end - 4) === crc32(file.subarray(at, end - 4), at) ? end : null;
}

function readRows(body: Buffer, rows: KvRow[]): void {
  for (let at = 0; at < body.length;) {
    const keyAt = at + journalOverhead.row;
    const valueAt = keyAt + body.readUInt16BE(at);
    at = valueAt + body.readUInt32BE(at + 2);
    rows.push({ key: body.subarray(keyAt, valueAt), value: body.subarray(valueAt, at) });
  }
}
