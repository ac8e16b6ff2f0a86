/** A store's journal file: appended to while the store is open, and replayed when it is opened. */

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
  nextTag,
  readJournal,
  saltBytes,
  writeJournalRecord,
} from "./journal-format.ts";
import { type Kv, type KvBatch, type KvRow, StorageError } from "./kv.ts";

export interface JournalOptions {
  /** The file size. */
  readonly bytes: number;
  readonly random: Random;
  /** null: every write and sync runs in the thread pool. */
  readonly inline: InlineWrites | null;
}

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
  const { rows, damage } = readJournal(journalBytes(files, path), mark);
  if (damage !== null) onDamage(`${path}/${journalName}: ${damage}`);
  if (mark.fileBytes === 0 && rows.length === 0) return;
  const batch = store.batch();
  for (const { key, value } of rows) batch.put(key, value);
  batch.put(markKey, encodeMark({ tag: mark.tag, fileBytes: 0 }));
  await batch.write();
}

function throwCorrupt(text: string): never {
  throw new StorageError("corrupt", text);
}

export class Journal {
  readonly #options: JournalOptions;
  readonly #file: SlotFileHandle;
  readonly #salt = Buffer.alloc(saltBytes);
  readonly #scratch: ScratchBuffer;
  #tag: Buffer;
  /** The offset of the next record. The journal counts as full until the first lap begins. */
  #offset: number;

  /**
   * Opens the journal of a store that is up to date. A new file is filled with zeros, so later
   * writes change neither its length nor its extents, and their syncs have no metadata to write.
   * @throws StorageError io
   */
  constructor(files: Files, path: string, store: Kv, options: JournalOptions) {
    const file = `${path}/${journalName}`;
    if (!files.existsSync(file) || files.sizeSync(file) !== options.bytes) {
      replaceFileSync(files, path, journalName, Buffer.alloc(options.bytes));
    } else {
      // The last process may have exited before the directory entry was durable.
      files.syncDirectorySync(path);
    }
    options.random.fill(this.#salt);
    this.#options = options;
    this.#scratch = new ScratchBuffer(options.bytes);
    this.#tag = decodeMark(store.getSync(markKey)).tag;
    this.#offset = options.bytes;
    this.#file = files.openSync(file);
  }

  /** @param rowBytes - the total size of the keys and values */
  hasCapacity(rows: number, rowBytes: number): boolean {
    return this.#offset + recordBytes(rows, rowBytes) <= this.#options.bytes;
  }

  /**
   * Writes and syncs one record. Returns undefined if that was done synchronously.
   * @throws StorageError io
   */
  append(rows: readonly KvRow[], rowBytes: number): Promise<void> | undefined {
    const record = this.#scratch.take(recordBytes(rows.length, rowBytes));
    const offset = this.#offset;
    writeJournalRecord(record, this.#tag, offset, rows);
    this.#offset += record.length;
    const { inline } = this.#options;
    return inline ? inline.write(this.#file, offset, record) : this.#file.write(offset, record);
  }

  /** @param batch - holds all rows of the journal, and must be durable before the next append */
  beginLap(batch: KvBatch): void {
    if (this.#offset === 0) return;
    this.#tag = nextTag(this.#tag, this.#salt);
    this.#offset = 0;
    batch.put(markKey, encodeMark({ tag: this.#tag, fileBytes: this.#options.bytes }));
  }

  close(): void {
    this.#file.closeSync();
  }
}

function recordBytes(rows: number, rowBytes: number): number {
  return journalOverhead.record + rows * journalOverhead.row + rowBytes;
}
