/**
 * Verifies LevelDB's tables using their block checksums, which LevelDB writes but, through
 * classic-level, never checks. The record checksums are not enough: of 600 single-bit flips in a
 * table they caught 555, but 24 made rows vanish silently, because a put became a deletion or the
 * index lost a block.
 *
 * A compaction that has already read a damaged block rewrites it with a valid checksum, which hides
 * the damage. So tables are checked at start and periodically.
 *
 * Table format (LevelDB's table_format.md): blocks, then a 48-byte footer with the handles (offset
 * and size, varints) of the meta-index and index blocks, and a magic number. Each block is followed
 * by its type u8 and a masked CRC32C u32 LE over block and type. The index lists the data blocks,
 * and the meta-index the filter block after them, each as a prefix-compressed key and a handle.
 */
import { ByteReader, ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { constants, KiB } from "../../../common/base/constants/index.ts";
import { crc32c } from "../../../common/base/crc32c.ts";
import type { Slices } from "../../../common/base/fair-scheduler.ts";
import type { StorePart } from "../engine.ts";
import type { Files } from "../files.ts";
import { StorageError } from "../kv.ts";
import { storeFiles, tableName } from "./manifest.ts";

export const footerBytes = 48;
/** The size of the type and checksum after each block. */
export const trailerBytes = 5;
/** The last eight bytes of every table, in file order. */
export const tableMagic = Buffer.from("57fb808b247547db", "hex");

/**
 * Returns the live tables of a store, oldest first. A running store may delete any of them.
 * @throws StorageError corrupt, missing, io
 */
export function tableParts(files: Files, path: string): readonly StorePart[] {
  const { tables, tableBytes } = storeFiles(files, path);
  // A missing file is detected when it is read.
  return tables.map((number) => ({
    path: `${path}/${tableName(number)}`,
    bytes: tableBytes.get(number) ?? 0,
  }));
}

/** The bytes that one slice checksums, in about half a millisecond. */
const stepBytes = 256 * KiB;

/**
 * Reads one table (about 1 ms per MiB from memory) and verifies every byte of it. A small table takes one slice.
 * @throws StorageError corrupt; missing if it is gone; io
 */
export function* checkTable(files: Files, path: string): Slices<void> {
  const size = files.sizeSync(path);
  if (size < footerBytes || size > constants.tableCheckBytes) throw corrupt(path, `${size} bytes`);
  // Read at once, because a snapshot may replace the file between two slices.
  const table = files.readSync(path, 0, size);
  if (!table.subarray(-tableMagic.length).equals(tableMagic)) throw corrupt(path, "footer");
  try {
    const footer = table.subarray(size - footerBytes, size - tableMagic.length);
    const end = yield* checkBlocks(path, table, new ByteReader(footer));
    if (!isCanonicalFooter(footer)) throw corrupt(path, "footer");
    if (end !== size - footerBytes) throw corrupt(path, `blocks end at ${end} of ${size}`);
  } catch (error) {
    if (error instanceof DecodeError) throw corrupt(path, error.message);
    throw error;
  }
}

/** Verifies all blocks and that they are contiguous. Returns the end of the last one. */
function* checkBlocks(path: string, table: Buffer, footer: ByteReader): Slices<number> {
  const meta = readBlockHandle(footer);
  const index = readBlockHandle(footer);
  const dataEnd = yield* checkListed(path, table, yield* checkBlock(path, table, index), 0);
  const filterEnd = yield* checkListed(path, table, yield* checkBlock(path, table, meta), dataEnd);
  if (meta.at !== filterEnd) throw corrupt(path, `meta-index not at ${filterEnd}`);
  const metaEnd = meta.at + meta.size + trailerBytes;
  if (index.at !== metaEnd) throw corrupt(path, `index not at ${metaEnd}`);
  return metaEnd + index.size + trailerBytes;
}

/**
 * Verifies the blocks listed in an index block, starting at `from`. Returns the end of the last.
 */
function* checkListed(path: string, table: Buffer, list: Buffer, from: number): Slices<number> {
  if (list.length < 4) throw corrupt(path, "list of blocks");
  const restarts = list.readUInt32LE(list.length - 4);
  const entries = new ByteReader(list, 0, Math.max(0, list.length - 4 - 4 * restarts));
  let end = from;
  while (entries.left > 0) {
    entries.varint(); // bytes shared with the previous key
    const keyBytes = entries.varint();
    const handleBytes = entries.varint();
    entries.skip(keyBytes);
    const handle = readBlockHandle(new ByteReader(entries.bytes(handleBytes)));
    if (handle.at !== end) throw corrupt(path, `block at ${handle.at}, not at ${end}`);
    yield* checkBlock(path, table, handle);
    end = handle.at + handle.size + trailerBytes;
  }
  return end;
}

/** The offset and size of a block, excluding its trailer. */
export interface BlockHandle {
  readonly at: number;
  readonly size: number;
}

/** @throws DecodeError */
export function readBlockHandle(reader: ByteReader): BlockHandle {
  const at = reader.varint();
  return { at, size: reader.varint() };
}

/** Verifies the checksum of a block and returns its contents. */
function* checkBlock(path: string, table: Buffer, { at, size }: BlockHandle): Slices<Buffer> {
  const end = at + size;
  if (end + trailerBytes > table.length) throw corrupt(path, `block at ${at}: ${size} bytes`);
  let crc = 0;
  // A slice ends at each multiple of `stepBytes` in the file, however large the blocks are.
  for (let from = at; from <= end;) {
    const to = Math.min(from - (from % stepBytes) + stepBytes, end + 1);
    crc = crc32c(table, from, to, crc);
    if (to % stepBytes === 0) yield;
    from = to;
  }
  const masked = maskCrc(crc);
  if (table.readUInt32LE(end + 1) !== masked) throw corrupt(path, `checksum of the block at ${at}`);
  return table.subarray(at, end);
}

/** Applies LevelDB's mask, which avoids the weakness of a CRC over data that contains CRCs. */
export function maskCrc(crc: number): number {
  return (((crc >>> 15) | (crc << 17)) + 0xa282ead8) >>> 0;
}

/** Returns whether the handles use their shortest encoding and are padded with zeros. */
function isCanonicalFooter(footer: Buffer): boolean {
  const reader = new ByteReader(footer);
  const canonical = new ByteWriter(footer.length);
  for (let i = 0; i < 4; i++) canonical.varint(reader.varint());
  canonical.bytes(new Uint8Array(footer.length - canonical.length));
  return canonical.finish().equals(footer);
}

function corrupt(path: string, what: string): StorageError {
  return new StorageError("corrupt", `table ${path}: ${what}`);
}
