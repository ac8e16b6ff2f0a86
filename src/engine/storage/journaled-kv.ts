/**
 * A store with a journal in front of it. A batch of only transient rows (`KvBatch.putTransient`)
 * costs one write and one sync of a preallocated file, and its rows stay in memory. The next
 * regular batch moves them into the store, except those that it overwrites or deletes, and restarts
 * the journal.
 *
 * States: open → failed (first error of any write or read) → closed, or open → closed.
 */
import { assert } from "../../common/base/assert.ts";
import type { Files } from "./files.ts";
import { Journal, type JournalOptions } from "./journal.ts";
import { type Kv, type KvBatch, type KvRange, type KvRow, StorageError } from "./kv.ts";

/**
 * @param store - a store whose journal has been replayed; it is closed with the returned one
 * @param path - the store's directory. The journal file is created with the first transient row.
 */
export function withJournal(files: Files, path: string, store: Kv, options: JournalOptions): Kv {
  return new JournaledKv(store, () => new Journal(files, path, store, options));
}

class JournaledKv implements Kv {
  readonly #store: Kv;
  /** Flags the first bytes of transient keys, so that other keys skip the lookup. */
  readonly #transientPrefixes = new Uint8Array(256);
  readonly #openJournal: () => Journal;
  readonly #host: BatchHost;
  #journal: Journal | null = null;
  /** Durable rows that are not in the store yet, by key. Limited by the journal's size. */
  #rows = new Map<string, KvRow>();
  #failure: StorageError | null = null;
  #isWriting = false;
  #lastWrite: Promise<void> | undefined;

  constructor(store: Kv, openJournal: () => Journal) {
    this.#store = store;
    this.#openJournal = openJournal;
    this.#host = {
      store,
      transientPrefixes: this.#transientPrefixes,
      write: (batch) => this.#write(batch),
    };
  }

  get compaction(): Kv["compaction"] {
    return this.#store.compaction;
  }

  #journaledValue(key: Uint8Array): Buffer | undefined {
    return mayBeTransient(this.#transientPrefixes, key)
      ? this.#rows.get(keyString(key))?.value
      : undefined;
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
    return new JournaledBatch(this.#host);
  }

  async #write(batch: JournaledBatch): Promise<void> {
    this.#assertUsable();
    assert(!this.#isWriting, "one write in flight per store", batch.ops);
    const { transientRows, transientBytes } = batch;
    this.#isWriting = true;
    try {
      if (transientRows.length > 0) this.#journal ??= this.#openJournal();
      if (batch.isTransient && this.#journal?.hasCapacity(transientRows.length, transientBytes)) {
        this.#lastWrite = this.#journal.append(transientRows, transientBytes);
        if (this.#lastWrite) await this.#lastWrite;
        for (const row of transientRows) this.#rows.set(keyString(row.key), row);
      } else {
        const merged = batch.mergedWith(this.#rows);
        this.#journal?.beginLap(merged);
        await merged.write();
        this.#rows = new Map();
      }
    } catch (error) {
      this.#fail(error);
    } finally {
      this.#isWriting = false;
    }
  }

  async close(): Promise<void> {
    if (this.#failure?.code === "closed") return;
    this.#failure = new StorageError("closed", "the store is closed");
    // A write error is reported to the write's caller.
    await Promise.allSettled([this.#lastWrite]);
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

interface BatchHost {
  readonly store: Kv;
  readonly transientPrefixes: Uint8Array;
  write(batch: JournaledBatch): Promise<void>;
}

class JournaledBatch implements KvBatch {
  readonly transientRows: KvRow[] = [];
  transientBytes = 0;
  readonly #kv: BatchHost;
  /** The store batch for regular operations, created on demand. */
  #regular: KvBatch | null = null;
  /** Regular keys that may also be transient, each with the number of transient rows before it. */
  #replaced: Map<string, number> | null = null;

  constructor(kv: BatchHost) {
    this.#kv = kv;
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

  putTransient(key: Buffer, value: Buffer): void {
    this.#kv.transientPrefixes[key[0] ?? 0] = 1;
    this.transientRows.push({ key, value });
    this.transientBytes += key.length + value.length;
  }

  put(key: Uint8Array, value: Uint8Array): void {
    this.#replacing(key).put(key, value);
  }

  del(key: Uint8Array): void {
    this.#replacing(key).del(key);
  }

  #replacing(key: Uint8Array): KvBatch {
    if (mayBeTransient(this.#kv.transientPrefixes, key)) {
      this.#replaced ??= new Map();
      this.#replaced.set(keyString(key), this.transientRows.length);
    }
    this.#regular ??= this.#kv.store.batch();
    return this.#regular;
  }

  /** Returns a store batch with the effect of the earlier rows followed by this batch. */
  mergedWith(earlier: ReadonlyMap<string, KvRow>): KvBatch {
    const merged = this.#regular ?? this.#kv.store.batch();
    for (const [name, { key, value }] of earlier) {
      if (!this.#replaced?.has(name)) merged.put(key, value);
    }
    for (const [i, { key, value }] of this.transientRows.entries()) {
      if (i >= (this.#replaced?.get(keyString(key)) ?? 0)) merged.put(key, value);
    }
    return merged;
  }

  write(): Promise<void> {
    return this.#kv.write(this);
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
