/**
 * Makes a damaged LevelDB table readable by excluding its broken blocks, and recovers the provably
 * intact rows from those. LevelDB itself would return a broken block as it is, or hide everything
 * after it.
 *
 * table-check.ts describes the table format. The repaired table keeps its bytes up to the footer. A
 * new index of only the good blocks is appended after the old end, and the footer, which LevelDB
 * expects 48 bytes before the old end, points to it.
 */
import { ByteReader, ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { crc32c } from "../../../common/base/crc32c.ts";
import {
  type BlockHandle,
  footerBytes,
  maskCrc,
  readBlockHandle,
  tableMagic,
  trailerBytes,
} from "./table-check.ts";

/** One version of a row in a table. */
export interface TableEntry {
  readonly key: Buffer;
  /** LevelDB's sequence number; higher is newer. */
  readonly sequence: number;
  /** The stored record; null for a deletion. */
  readonly record: Buffer | null;
}

export interface TableRescue {
  /** The table without its broken blocks; null if it is intact. */
  readonly table: Buffer | null;
  readonly brokenBlocks: number;
  /** Bytes in which no block could be found. */
  readonly lostBytes: number;
  /** The entries that could be parsed from broken blocks. Their records are not verified. */
  readonly entries: readonly TableEntry[];
}

/** Returns whether a record is intact. */
export type IsRecord = (key: Buffer, record: Buffer) => boolean;

/** The type of an uncompressed block, the only kind in use. */
const uncompressed = 0;
const tags = { deletion: 0, value: 1 } as const;
const tagBytes = 8;
/** A block exceeds 4 KiB by at most one row, and the largest row holds the payloads of a create. */
const blockBytesMax = 24 * 1024 * 1024;

interface FoundBlocks {
  readonly handles: readonly BlockHandle[];
  readonly lostBytes: number;
}

/**
 * @param table - the remaining bytes of the file
 * @param size - the size recorded in the MANIFEST, at which LevelDB expects the footer to end
 */
export function rescueTable(table: Buffer, size: number, isRecord: IsRecord): TableRescue {
  const indexed = handlesByIndex(table);
  const { handles, lostBytes } = indexed ?? handlesByScan(table, isRecord);
  const good: { readonly handle: BlockHandle; readonly last: Buffer }[] = [];
  const entries: TableEntry[] = [];
  for (const handle of handles) {
    const block = table.subarray(handle.at, handle.at + handle.size);
    const last = isIntact(table, handle) ? lastKey(block) : null;
    if (last) good.push({ handle, last });
    else entries.push(...entriesOf(block, isRecord));
  }
  const brokenBlocks = handles.length - good.length;
  const isUndamaged = table.length === size && indexed !== null && brokenBlocks === 0;
  const repaired = isUndamaged ? null : withIndex(table, size, good);
  return { table: repaired, brokenBlocks, lostBytes, entries };
}

/** Yields all row versions of an intact or repaired table. */
export function* tableEntries(table: Buffer): Iterable<TableEntry> {
  for (const { at, size } of handlesByIndex(table)?.handles ?? []) {
    yield* entriesOf(table.subarray(at, at + size), () => false);
  }
}

/** Returns the blocks listed in the index; null if the footer or the index is damaged. */
function handlesByIndex(table: Buffer): FoundBlocks | null {
  const end = footerEnd(table);
  if (end === null) return null;
  try {
    const footer = new ByteReader(table.subarray(end - footerBytes, end));
    readBlockHandle(footer);
    const index = readBlockHandle(footer);
    if (!isIntact(table, index)) return null;
    const handles: BlockHandle[] = [];
    for (const { value } of blockEntries(table.subarray(index.at, index.at + index.size))) {
      const handle = readBlockHandle(new ByteReader(value));
      if (handle.at + handle.size + trailerBytes > table.length) return null;
      handles.push(handle);
    }
    return { handles, lostBytes: 0 };
  } catch (error) {
    if (error instanceof DecodeError) return null;
    throw error;
  }
}

/** Returns the end of the footer, which in a repaired table is before the end of the file. */
function footerEnd(table: Buffer): number | null {
  if (table.length < footerBytes) return null;
  const at = table.lastIndexOf(tableMagic);
  return at < footerBytes - tableMagic.length ? null : at + tableMagic.length;
}

/** Finds blocks without an index: they are contiguous, and each ends where its checksum matches. */
function handlesByScan(table: Buffer, isRecord: IsRecord): FoundBlocks {
  const handles: BlockHandle[] = [];
  let at = 0;
  for (;;) {
    const size = sizeByChecksum(table, at);
    if (size === null) {
      const blockAt = (handle: BlockHandle) => table.subarray(handle.at, handle.at + handle.size);
      const rows = handles.filter((handle) => isDataBlock(blockAt(handle), isRecord));
      return { handles: rows, lostBytes: Math.max(0, table.length - at - footerBytes) };
    }
    handles.push({ at, size });
    at += size + trailerBytes;
  }
}

/** Returns whether an intact block is a data block and not a filter or index block. */
function isDataBlock(block: Buffer, isRecord: IsRecord): boolean {
  // A filter block cannot be parsed, and an index block has neither records nor deletions.
  if (lastKey(block) === null) return false;
  for (const { key, value } of blockEntries(block)) {
    if (value.length === 0 || isRecord(key.subarray(0, -tagBytes), value)) return true;
  }
  return false;
}

function sizeByChecksum(table: Buffer, at: number): number | null {
  const max = Math.min(blockBytesMax, table.length - at - trailerBytes);
  let crc = 0;
  for (let size = 0; size <= max; size++) {
    // `crc` covers the block so far; the checksum also covers the type byte.
    if (size > 0) crc = crc32c(table, at + size - 1, at + size, crc);
    if (size < 8 || table[at + size] !== uncompressed) continue;
    const whole = crc32c(table, at + size, at + size + 1, crc);
    if (table.readUInt32LE(at + size + 1) === maskCrc(whole)) return size;
  }
  return null;
}

function isIntact(table: Buffer, { at, size }: BlockHandle): boolean {
  const end = at + size;
  if (end + trailerBytes > table.length || table[end] !== uncompressed) return false;
  return table.readUInt32LE(end + 1) === maskCrc(crc32c(table, at, end + 1));
}

interface BlockEntry {
  readonly key: Buffer;
  readonly value: Buffer;
}

/** @throws DecodeError */
function* blockEntries(block: Buffer): Iterable<BlockEntry> {
  const end = endOfEntries(block);
  if (end === null) throw new DecodeError("restarts of a block");
  yield* entriesFrom(new ByteReader(block, 0, end));
}

/** Returns the offset at which the restart points begin; null if it is implausible. */
function endOfEntries(block: Buffer): number | null {
  if (block.length < 8) return null;
  const end = block.length - 4 - 4 * block.readUInt32LE(block.length - 4);
  return end >= 0 && end < block.length - 4 ? end : null;
}

/** @throws DecodeError after the last readable entry */
function* entriesFrom(input: ByteReader): Iterable<BlockEntry> {
  let previous = Buffer.alloc(0);
  while (input.left > 0) {
    const [shared, unshared, size] = [input.varint(), input.varint(), input.varint()];
    if (shared > previous.length) throw new DecodeError(`${shared} bytes of a key before`);
    const key = Buffer.concat([previous.subarray(0, shared), input.bytes(unshared)]);
    const value = input.bytes(size);
    previous = key;
    yield { key, value };
  }
}

/** Returns the last key of a data block, including its tag; null for any other block. */
function lastKey(block: Buffer): Buffer | null {
  let last: Buffer | null = null;
  try {
    for (const { key } of blockEntries(block)) {
      if (key.length <= tagBytes || key.readUInt8(key.length - tagBytes) > tags.value) return null;
      last = key;
    }
  } catch (error) {
    if (error instanceof DecodeError) return null;
    throw error;
  }
  return last;
}

/** Parses as much of a block as possible, starting again at each restart point. */
function entriesOf(block: Buffer, isRecord: IsRecord): readonly TableEntry[] {
  const end = endOfEntries(block) ?? block.length;
  const points = restarts(block, end);
  const found: TableEntry[] = [];
  for (const [i, from] of points.entries()) {
    const to = points[i + 1] ?? end;
    try {
      for (const entry of entriesFrom(new ByteReader(block, from, to))) {
        const row = tableEntry(entry, isRecord);
        if (row) found.push(row);
      }
    } catch (error) {
      // The rest up to the next restart point cannot be split into records.
      if (!(error instanceof DecodeError)) throw error;
    }
  }
  return found;
}

function restarts(block: Buffer, end: number): readonly number[] {
  const points: number[] = [0];
  for (let at = end; at + 8 <= block.length; at += 4) {
    const point = block.readUInt32LE(at);
    if (point > (points.at(-1) ?? 0) && point < end) points.push(point);
  }
  return points;
}

function tableEntry({ key: tagged, value }: BlockEntry, isRecord: IsRecord): TableEntry | null {
  const at = tagged.length - tagBytes;
  if (at <= 0) return null;
  const key = tagged.subarray(0, at);
  const sequence = tagged.readUInt32LE(at + 4) * 0x100_0000 + (tagged.readUInt32LE(at) >>> 8);
  const tag = tagged[at];
  // A deletion has no value, so one with an intact record is a put with a damaged tag.
  if (tag === tags.deletion && value.length === 0) return { key, sequence, record: null };
  if (tag === tags.value || isRecord(key, value)) return { key, sequence, record: value };
  return null;
}

function withIndex(
  table: Buffer,
  size: number,
  good: readonly { readonly handle: BlockHandle; readonly last: Buffer }[],
): Buffer {
  const bytes = Buffer.alloc(size);
  table.copy(bytes);
  const index = new ByteWriter(64 * good.length + 64);
  const points: number[] = [];
  for (const { handle, last } of good) {
    const value = encodeBlockHandle(handle);
    points.push(index.length);
    for (const length of [0, last.length, value.length]) index.varint(length);
    index.bytes(last);
    index.bytes(value);
  }
  const meta = sealBlock(new ByteWriter(16), []);
  const listed = sealBlock(index, points);
  const footer = new ByteWriter(footerBytes);
  footer.bytes(encodeBlockHandle({ at: size, size: meta.length - trailerBytes }));
  footer.bytes(encodeBlockHandle({ at: size + meta.length, size: listed.length - trailerBytes }));
  footer.bytes(new Uint8Array(footerBytes - tableMagic.length - footer.length));
  footer.bytes(tableMagic);
  footer.finish().copy(bytes, size - footerBytes);
  return Buffer.concat([bytes, meta, listed]);
}

function encodeBlockHandle({ at, size }: BlockHandle): Buffer {
  const out = new ByteWriter(20);
  out.varint(at);
  out.varint(size);
  return out.finish();
}

/** Appends the restart points, type and checksum to a block. */
function sealBlock(entries: ByteWriter, points: readonly number[]): Buffer {
  const all = points.length === 0 ? [0] : points;
  const tail = Buffer.alloc(4 * all.length + 4);
  for (const [i, point] of all.entries()) tail.writeUInt32LE(point, 4 * i);
  tail.writeUInt32LE(all.length, 4 * all.length);
  const body = Buffer.concat([entries.finish(), tail, Buffer.of(uncompressed)]);
  const trailer = Buffer.alloc(4);
  trailer.writeUInt32LE(maskCrc(crc32c(body)));
  return Buffer.concat([body, trailer]);
}
