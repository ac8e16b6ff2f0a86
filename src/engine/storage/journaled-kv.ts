/**
 * A store with a journal in front of it. A batch of only transient rows (`KvBatch.putTransient`)
 * costs one write and one sync of a preallocated file, and its rows stay in memory. A regular batch
 * moves them into the store, except those that it overwrites or deletes, and so frees their records.
 *
 * The journal keeps accepting batches while a background batch is written (`Kv.backgroundBatch`).
 * Such a batch also leaves the newest records in the journal, because the next one will probably
 * delete their rows, which then never reach the store.
 *
 * States: open → failed (first error of any write or read) → closed, or open → closed.
 */
import { assert } from "../../common/base/assert.ts";
import type { Files } from "./files.ts";
import { Journal, type JournalOptions } from "./journal.ts";
import { journalName, type TransientRow } from "./journal-format.ts";
import { type Kv, type KvBatch, type KvRange, type KvRow, StorageError } from "./kv.ts";

export class JournaledKv implements Kv {
  readonly #store: Kv;
  /** Flags the first bytes of transient keys, so that other keys skip the lookup. */
  readonly #transientPrefixes = new Uint8Array(256);
  readonly #openJournal: () => Journal;
  readonly #hasFile: () => boolean;
  #journal: Journal | null = null;
  /** Durable rows that are not in the store yet, by key. Limited by the journal's size. */
  readonly #rows = new Map<string, TransientRow>();
  /** The number of oldest records that the last background batch has left in the journal. */
  #leftRecords = 0;
  #failure: StorageError | null = null;
  #isWriting = false;
  #lastAppend: Promise<void> | undefined;
  #erasure: Promise<void> | undefined;
  /** The write of the store that is in flight. */
  #storeWrite: Promise<void> | undefined;

  /**
   * @param store - a store whose journal has been replayed; it is closed with this one
   * @param path - the store's directory. The journal file is created with the first transient row.
   */
  constructor(files: Files, path: string, store: Kv, options: JournalOptions) {
    this.#store = store;
    this.#openJournal = () => new Journal(files, path, store, options);
    this.#hasFile = () => files.existsSync(`${path}/${journalName}`);
  }

  get compaction(): Kv["compaction"] {
    return this.#store.compaction;
  }

  #journaledValue(key: Uint8Array): Buffer | undefined {
    const row = mayBeTransient(this.#transientPrefixes, key) && this.#rows.get(keyString(key));
    return row ? Buffer.concat(row.parts) : undefined;
  }

  getSync(key: Uint8Array): Buffer | undefined {
    this.#assertUsable();
    try {
      return this.#journaledValue(key) ?? this.#store.getSync(key);
    } catch (error) {
      return this.#fail(error);
    }
  }

  async get(key: Uint8Array): Promise<Buffer | undefined> {
    this.#assertUsable();
    return this.#journaledValue(key) ?? this.#store.get(key).catch(this.#fail);
  }

  async getMany(keys: readonly Uint8Array[]): Promise<(Buffer | undefined)[]> {
    this.#assertUsable();
    const journaled = keys.map((key) => this.#journaledValue(key));
    const stored = await this.#store.getMany(keys).catch(this.#fail);
    return stored.map((value, i) => journaled[i] ?? value);
  }

  async range(range: KvRange): Promise<KvRow[]> {
    this.#assertUsable();
    const { gte, lt } = range;
    if (this.#transientPrefixes.subarray(gte[0] ?? 0, (lt[0] ?? 0) + 1).includes(1)) {
      for (const { key } of this.#rows.values()) {
        assert(key.compare(gte) < 0 || key.compare(lt) >= 0, "no transient row in a range", key[0]);
      }
    }
    return this.#store.range(range).catch(this.#fail);
  }

  batch(): KvBatch {
    this.#assertUsable();
    return new JournaledBatch(this.#store, this.#transientPrefixes, this.#write);
  }

  backgroundBatch(): KvBatch {
    this.#assertUsable();
    return new JournaledBatch(this.#store, this.#transientPrefixes, this.#writeInBackground);
  }

  readonly #write = async (batch: JournaledBatch): Promise<void> => {
    this.#assertUsable();
    assert(!this.#isWriting, "one write in flight per store", batch.ops);
    const { transientRows, transientBytes } = batch;
    this.#isWriting = true;
    try {
      if (transientRows.length > 0) this.#journal ??= this.#openJournal();
      if (this.#storeWrite && this.#offsetFor(batch) < 0) await this.#storeWrite;
      while (this.#erasure) await this.#erasure;
      const offset = this.#offsetFor(batch);
      if (offset < 0)
        return await this.#writeStore(batch, this.#journal?.records.length ?? 0, true);
      this.#lastAppend = this.#journal?.append(offset, transientRows, transientBytes);
      if (this.#lastAppend) await this.#lastAppend;
      for (const row of transientRows) this.#rows.set(keyString(row.key), row);
    } catch (error) {
      this.#fail(error);
    } finally {
      this.#isWriting = false;
    }
  };

  /** Returns -1 unless the batch can go to the journal now. */
  #offsetFor({ isTransient, transientRows, transientBytes }: JournaledBatch): number {
    this.#assertUsable();
    return isTransient
      ? (this.#journal?.offsetFor(transientRows.length, transientBytes) ?? -1)
      : -1;
  }

  readonly #writeInBackground = async (batch: JournaledBatch): Promise<void> => {
    this.#assertUsable();
    assert(!this.#isWriting && !this.#storeWrite, "no write in flight", batch.ops);
    const records = this.#journal?.records ?? [];
    // Replaying a record would undo the batch's change of one of its rows.
    const changed = records.findLastIndex(({ rows }) => rows.some((row) => batch.replaces(row)));
    await this.#writeStore(batch, Math.max(changed + 1, this.#leftRecords), false).catch(
      this.#fail,
    );
  };

  /**
   * Writes a batch to the store, with the rows of the oldest `count` records.
   * @param isAwaited - whether the next batch waits for this one
   */
  #writeStore(batch: JournaledBatch, count: number, isAwaited: boolean): Promise<void> {
    const journal = this.#journal;
    const records = journal?.records ?? [];
    const moved = records
      .slice(0, count)
      .flatMap(({ rows }) => rows.filter((row) => this.#rows.get(keyString(row.key)) === row));
    const merged = batch.mergedWith(moved);
    journal?.putMark(merged, count, isAwaited);
    this.#leftRecords = records.length - count;
    this.#storeWrite = merged.write().then(() => {
      this.#storeWrite = undefined;
      journal?.release(count);
      for (const row of moved) {
        const name = keyString(row.key);
        if (this.#rows.get(name) === row) this.#rows.delete(name);
      }
    });
    return this.#storeWrite;
  }

  /** Removes what earlier batches have left in the journal's file. @throws StorageError io */
  async eraseJournal(): Promise<void> {
    this.#assertUsable();
    if (!this.#hasFile()) return;
    try {
      this.#journal ??= this.#openJournal();
      this.#erasure = this.#journal.erase().finally(() => {
        this.#erasure = undefined;
      });
      await this.#erasure;
    } catch (error) {
      this.#fail(error);
    }
  }

  async close(): Promise<void> {
    if (this.#failure?.code === "closed") return;
    this.#failure = new StorageError("closed", "the store is closed");
    // A write error is reported to the write's caller.
    await Promise.allSettled([this.#lastAppend, this.#erasure]);
    await this.#store.close();
    this.#journal?.close();
  }

  #assertUsable(): void {
    if (this.#failure) throw this.#failure;
  }

  /** A failure of either the store or the journal fails both. */
  readonly #fail = (error: unknown): never => {
    this.#failure ??= new StorageError("io", "the store failed before", error);
    throw error;
  };
}

class JournaledBatch implements KvBatch {
  readonly transientRows: TransientRow[] = [];
  transientBytes = 0;
  readonly #store: Kv;
  readonly #transientPrefixes: Uint8Array;
  readonly #write: (batch: JournaledBatch) => Promise<void>;
  /** The store batch for regular operations, created on demand. */
  #regular: KvBatch | null = null;
  /** Regular keys that may also be transient, each with the number of transient rows before it. */
  #replaced: Map<string, number> | null = null;

  constructor(
    store: Kv,
    transientPrefixes: Uint8Array,
    write: (batch: JournaledBatch) => Promise<void>,
  ) {
    this.#store = store;
    this.#transientPrefixes = transientPrefixes;
    this.#write = write;
  }

  get isTransient(): boolean {
    return this.#regular === null;
  }

  get ops(): number {
    return this.transientRows.length + (this.#regular?.ops ?? 0);
  }

  get bytes(): number {
    return this.transientBytes + (this.#regular?.bytes ?? 0);
  }

  putTransient(key: Buffer, parts: readonly Buffer[]): void {
    this.#transientPrefixes[key[0] ?? 0] = 1;
    this.transientRows.push({ key, parts });
    this.transientBytes += key.length;
    for (const part of parts) this.transientBytes += part.length;
  }

  put(key: Uint8Array, value: Uint8Array): void {
    this.#replacing(key).put(key, value);
  }

  del(key: Uint8Array): void {
    this.#replacing(key).del(key);
  }

  #replacing(key: Uint8Array): KvBatch {
    if (mayBeTransient(this.#transientPrefixes, key)) {
      this.#replaced ??= new Map();
      this.#replaced.set(keyString(key), this.transientRows.length);
    }
    this.#regular ??= this.#store.batch();
    return this.#regular;
  }

  /** Returns whether the batch overwrites or deletes a row of an earlier batch. */
  replaces({ key }: TransientRow): boolean {
    return this.#replaced?.has(keyString(key)) === true;
  }

  /** Returns a store batch with the effect of the earlier rows followed by this batch. */
  mergedWith(earlier: readonly TransientRow[]): KvBatch {
    const merged = this.#regular ?? this.#store.batch();
    for (const row of earlier)
      if (!this.replaces(row)) merged.put(row.key, Buffer.concat(row.parts));
    for (const [i, { key, parts }] of this.transientRows.entries()) {
      if (i >= (this.#replaced?.get(keyString(key)) ?? 0)) merged.put(key, Buffer.concat(parts));
    }
    return merged;
  }

  write(): Promise<void> {
    return this.#write(this);
  }

  async discard(): Promise<void> {
    await this.#regular?.discard();
  }
}

function mayBeTransient(transientPrefixes: Uint8Array, key: Uint8Array): boolean {
  return transientPrefixes[key[0] ?? 0] === 1;
}

function keyString(key: Uint8Array): string {
  return (Buffer.isBuffer(key) ? key : Buffer.from(key)).toString("latin1");
}
