/**
 * Reads a LevelDB MANIFEST to find the store's live tables. The directory may hold other tables,
 * left by a flush or compaction that a crash interrupted; LevelDB deletes them on open.
 *
 * Format (LevelDB's log_format.md): blocks of 32 KiB, holding records of crc u32 LE (masked),
 * length u16 LE, type u8 (1 full, 2 first, 3 middle, 4 last) and data. No header starts in the last
 * 6 bytes of a block. Each record is a version edit, a sequence of fields with varint tags.
 */
import { ByteReader, DecodeError } from "../../../common/base/bytes.ts";
import type { Files } from "../files.ts";
import { StorageError } from "../kv.ts";

const blockBytes = 32 * 1024;
const headerBytes = 7;
const recordTypes = { whole: 1, first: 2, middle: 3, last: 4 } as const;
const tags = {
  comparator: 1,
  logNumber: 2,
  nextFile: 3,
  lastSequence: 4,
  compactPointer: 5,
  deletedFile: 6,
  newFile: 7,
  prevLogNumber: 9,
} as const;

/** The files of a store according to one version of its MANIFEST. */
export interface StoreFiles {
  /** The name and contents of the MANIFEST. */
  readonly manifest: string;
  readonly manifestBytes: Buffer;
  /** The numbers of the live tables, ascending. */
  readonly tables: readonly number[];
  /** Table sizes by number. */
  readonly tableBytes: ReadonlyMap<number, number>;
  /** Log files from this number on hold data that is not in a table yet. */
  readonly logNumber: number;
}

/** Returns the name of the current MANIFEST. */
export function manifestName(files: Files, path: string): string {
  return files.readSync(`${path}/CURRENT`, 0, 64).toString("latin1").trimEnd();
}

/** Returns the file name of a table. */
export function tableName(number: number): string {
  return `${String(number).padStart(6, "0")}.ldb`;
}

/** @throws StorageError corrupt, missing, io */
export function storeFiles(files: Files, path: string): StoreFiles {
  const name = manifestName(files, path);
  if (!/^MANIFEST-\d+$/.test(name)) throw new StorageError("corrupt", `${path}/CURRENT`);
  const manifest = `${path}/${name}`;
  const bytes = files.readSync(manifest, 0, files.sizeSync(manifest));
  const edits: Edits = { live: new Map(), logNumber: 0, prevLogNumber: 0 };
  try {
    for (const record of records(bytes)) applyEdit(record, edits);
  } catch (error) {
    if (error instanceof DecodeError) throw new StorageError("corrupt", manifest, error);
    throw error;
  }
  const { live, logNumber, prevLogNumber } = edits;
  return {
    manifest: name,
    manifestBytes: bytes,
    tables: [...live.keys()].sort((x, y) => x - y),
    tableBytes: live,
    logNumber: prevLogNumber > 0 ? Math.min(logNumber, prevLogNumber) : logNumber,
  };
}

interface Edits {
  readonly live: Map<number, number>;
  logNumber: number;
  prevLogNumber: number;
}

/** Yields the records of a log file. Like LevelDB, it ignores an incomplete last record. */
function* records(bytes: Buffer): Iterable<Buffer> {
  let parts: Buffer[] = [];
  let at = 0;
  while (at + headerBytes <= bytes.length) {
    const left = blockBytes - (at % blockBytes);
    if (left < headerBytes) {
      at += left;
      continue;
    }
    const size = bytes.readUInt16LE(at + 4);
    const type = bytes[at + 6] as number;
    const from = at + headerBytes;
    if (type === 0 || from + size > bytes.length) return;
    parts.push(bytes.subarray(from, from + size));
    at = from + size;
    if (type === recordTypes.whole || type === recordTypes.last) {
      yield parts.length === 1 ? (parts[0] as Buffer) : Buffer.concat(parts);
      parts = [];
    } else if (type !== recordTypes.first && type !== recordTypes.middle) {
      throw new DecodeError(`record type ${type}`);
    }
  }
}

function applyEdit(record: Buffer, edits: Edits): void {
  const { live } = edits;
  const input = new ByteReader(record);
  while (input.left > 0) {
    const tag = input.varint();
    switch (tag) {
      case tags.comparator:
        input.sized();
        break;
      case tags.logNumber:
        edits.logNumber = input.varint();
        break;
      case tags.prevLogNumber:
        edits.prevLogNumber = input.varint();
        break;
      case tags.nextFile:
      case tags.lastSequence:
        input.varint();
        break;
      case tags.compactPointer:
        input.varint();
        input.sized();
        break;
      case tags.deletedFile:
        input.varint();
        live.delete(input.varint());
        break;
      case tags.newFile: {
        input.varint();
        const number = input.varint();
        live.set(number, input.varint());
        input.sized();
        input.sized();
        break;
      }
      default:
        throw new DecodeError(`version edit with tag ${tag}`);
    }
  }
}
