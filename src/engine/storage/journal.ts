/** A store's journal file: appended to while the store is open, and replayed when it is opened. */

import { constants } from "../../common/base/constants/index.ts";
import type { Random } from "../../common/base/effects.ts";
import { ScratchBuffer } from "../../common/base/scratch-buffer.ts";
import { type Files, replaceFileSync, type SlotFileHandle } from "./files.ts";
import type { InlineWrites } from "./inline-writes.ts";
import {
  decodeMark,
  encodeMark,
  journalName,
  journalOverhead,
  markKey,
  readJournal,
  saltBytes,
  type TransientRow,
  writeJournalRecord,
} from "./journal-format.ts";
import { type Kv, type KvBatch, StorageError } from "./kv.ts";

export interface JournalOptions {
  /** The file size, at most `constants.journalBytes`. */
  readonly bytes: number;
  readonly random: Random;
  /** null: every write and sync runs in the thread pool. */
  readonly inline: InlineWrites | null;
}

/** Never written, so it occupies no memory. Clearing a new buffer would block the event loop. */
const zeros = new ArrayBuffer(constants.journalBytes);

/** The whole journal of the store at `path`; empty if the store has none. @throws StorageError io */
export function journalBytes(files: Files, path: string): Buffer {
  const file = `${path}/${journalName}`;
  return files.existsSync(file) ? files.readSync(file, 0, files.sizeSync(file)) : Buffer.alloc(0);
}

/**
 * Writes the rows that exist only in the journal to the store. Call it before using the store.
 * @param path - the directory of the journal, which is not modified
 * @param onDamage - called instead of throwing; the intact records are then still written
 * @throws StorageError io; corrupt if durable data is lost, in which case nothing is changed
 */
export async function replayJournal(
  files: Files,
  path: string,
  store: Kv,
  onDamage: (text: string) => void = throwCorrupt,
): Promise<void> {
  const mark = decodeMark(store.getSync(markKey));
  const { rows, nextNumber, damage } = readJournal(journalBytes(files, path), mark);
  if (damage !== null) onDamage(`${path}/${journalName}: ${damage}`);
  if (mark.fileBytes === 0 && rows.length === 0) return;
  const batch = store.batch();
  for (const { key, value } of rows) batch.put(key, value);
  batch.put(markKey, encodeMark({ salt: mark.salt, number: nextNumber, fileBytes: 0 }));
  await batch.write();
}

function throwCorrupt(text: string): never {
  throw new StorageError("corrupt", text);
}

/** A record whose rows the store does not have yet. */
export interface JournalRecord {
  readonly number: number;
  readonly offset: number;
  readonly end: number;
  readonly rows: readonly TransientRow[];
}

export class Journal {
  /** The live records, oldest first. Their space must not be overwritten. */
  readonly records: JournalRecord[] = [];
  readonly #options: JournalOptions;
  readonly #file: SlotFileHandle;
  readonly #salt = Buffer.alloc(saltBytes);
  readonly #scratch: ScratchBuffer;
  #nextNumber: number;
  /** Whether the store has a mark with this salt. Until then, the journal counts as full. */
  #isMarked = false;

  /**
   * Opens the journal of a store that is up to date. A new file is filled with zeros, so later
   * writes change neither its length nor its extents, and their syncs have no metadata to write.
   * @throws StorageError io
   */
  constructor(files: Files, path: string, store: Kv, options: JournalOptions) {
    const file = `${path}/${journalName}`;
    if (!files.existsSync(file) || files.sizeSync(file) !== options.bytes) {
      replaceFileSync(files, path, journalName, Buffer.from(zeros, 0, options.bytes));
    } else {
      // The last process may have exited before the directory entry was durable.
      files.syncDirectorySync(path);
    }
    options.random.fill(this.#salt);
    this.#options = options;
    this.#scratch = new ScratchBuffer(options.bytes);
    this.#nextNumber = decodeMark(store.getSync(markKey)).number;
    this.#file = files.openSync(file);
  }

  /**
   * Returns the offset for a new record, or -1 if there is no room.
   * @param rowBytes - the total size of the keys and values
   */
  offsetFor(rows: number, rowBytes: number): number {
    const size = recordBytes(rows, rowBytes);
    const { bytes } = this.#options;
    if (!this.#isMarked || size > bytes) return -1;
    const start = this.records[0]?.offset;
    if (start === undefined) return 0;
    const { end } = this.records.at(-1) as JournalRecord;
    if (start >= end) return end + size <= start ? end : -1;
    if (end + size <= bytes) return end;
    return size <= start ? 0 : -1;
  }

  /**
   * Writes and syncs one record. Returns undefined if that was done synchronously.
   * @throws StorageError io
   */
  append(
    offset: number,
    rows: readonly TransientRow[],
    rowBytes: number,
  ): Promise<void> | undefined {
    const bytes = this.#scratch.take(recordBytes(rows.length, rowBytes));
    const record = { number: this.#nextNumber++, offset, end: offset + bytes.length, rows };
    writeJournalRecord(bytes, this.#salt, record, rows);
    this.records.push(record);
    const { inline } = this.#options;
    return inline ? inline.write(this.#file, offset, bytes) : this.#file.write(offset, bytes);
  }

  /**
   * Adds the mark to a batch that holds the rows of the oldest `count` records.
   * @param isAwaited - whether later records follow the batch. It then takes a number itself, so
   *   that its loss leaves a gap.
   */
  putMark(batch: KvBatch, count: number, isAwaited: boolean): void {
    if (isAwaited) this.#nextNumber++;
    const number = this.records[count]?.number ?? this.#nextNumber;
    batch.put(markKey, encodeMark({ salt: this.#salt, number, fileBytes: this.#options.bytes }));
  }

  /** Frees the oldest `count` records, once the batch with their rows and the mark is durable. */
  release(count: number): void {
    this.#isMarked = true;
    this.records.splice(0, count);
  }

  /**
   * Overwrites everything but the live records with zeros. Nothing may be appended meanwhile.
   * @throws StorageError io
   */
  async erase(): Promise<void> {
    const live = this.records.toSorted((a, b) => a.offset - b.offset);
    const { bytes } = this.#options;
    let at = 0;
    for (const { offset, end } of [...live, { offset: bytes, end: bytes }]) {
      if (offset > at) await this.#file.write(at, Buffer.from(zeros, 0, offset - at));
      at = end;
    }
  }

  close(): void {
    this.#file.closeSync();
  }
}

function recordBytes(rows: number, rowBytes: number): number {
  return journalOverhead.record + rows * journalOverhead.row + rowBytes;
}
