/**
 * A store with a journal in front. A batch that holds nothing but brief rows (`KvBatch.putBrief`) costs one write
 * and one sync of a file that was written ahead. Its rows stay in memory. The next other batch takes them into
 * the store, except those that this batch replaces or deletes, and the journal starts again.
 *
 * States: open → failed (first error of any write or read) → closed, or open → closed.
 */
import { assert } from "../base/assert.ts";
import type { Files } from "./files.ts";
import { Journal, type JournalOptions } from "./journal.ts";
import { type Kv, type KvBatch, type KvRange, type KvRow, StorageError } from "./kv.ts";

/**
 * @param store - its journal has been replayed; closed with the result
 * @param path - the store's directory. The journal's file appears there with the first brief row.
 */
export function withJournal(files: Files, path: string, store: Kv, options: JournalOptions): Kv {
  return new JournaledKv(store, () => new Journal(files, path, store, options));
}

class JournaledKv implements Kv {
  readonly #store: Kv;
  /** 1 for each first byte that a brief row's key has had. Other keys pass without a look-up. */
  readonly #briefPrefixes = new Uint8Array(256);
  readonly #openJournal: () => Journal;
  readonly #host: BatchHost;
  #journal: Journal | null = null;
  /** Durable rows that the store lacks, by key. The journal's size bounds them. */
  #rows = new Map<string, KvRow>();
  #refusal: StorageError | null = null;
  #isWriting = false;
  #lastWrite: Promise<void> | undefined;

  constructor(store: Kv, openJournal: () => Journal) {
    this.#store = store;
    this.#openJournal = openJournal;
    this.#host = {
      store,
      briefPrefixes: this.#briefPrefixes,
      write: (batch) => this.#write(batch),
    };
  }

  #held(key: Uint8Array): Buffer | undefined {
    return mayBeBrief(this.#briefPrefixes, key) ? this.#rows.get(textOf(key))?.value : undefined;
  }

  getSync(key: Uint8Array): Buffer | undefined {
    this.#assertUsable();
    try {
      return this.#held(key) ?? this.#store.getSync(key);
    } catch (error) {
      return this.#fail(error);
    }
  }

  async get(key: Uint8Array): Promise<Buffer | undefined> {
    this.#assertUsable();
    return this.#held(key) ?? this.#store.get(key).catch(this.#fail);
  }

  async getMany(keys: readonly Uint8Array[]): Promise<(Buffer | undefined)[]> {
    this.#assertUsable();
    const held = keys.map((key) => this.#held(key));
    const stored = await this.#store.getMany(keys).catch(this.#fail);
    return stored.map((value, i) => held[i] ?? value);
  }

  async range(range: KvRange): Promise<KvRow[]> {
    this.#assertUsable();
    const { gte, lt } = range;
    if (this.#briefPrefixes.subarray(gte[0] ?? 0, (lt[0] ?? 0) + 1).includes(1)) {
      for (const { key } of this.#rows.values()) {
        assert(key.compare(gte) < 0 || key.compare(lt) >= 0, "no brief row in a range", key[0]);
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
    const { briefRows, briefBytes } = batch;
    this.#isWriting = true;
    try {
      if (briefRows.length > 0) this.#journal ??= this.#openJournal();
      if (batch.isBrief && this.#journal?.hasRoom(briefRows.length, briefBytes)) {
        this.#lastWrite = this.#journal.append(briefRows, briefBytes);
        if (this.#lastWrite) await this.#lastWrite;
        for (const row of briefRows) this.#rows.set(textOf(row.key), row);
      } else {
        const whole = batch.joinedWith(this.#rows);
        this.#journal?.beginLap(whole);
        await whole.write();
        this.#rows = new Map();
      }
    } catch (error) {
      this.#fail(error);
    } finally {
      this.#isWriting = false;
    }
  }

  async close(): Promise<void> {
    if (this.#refusal?.code === "closed") return;
    this.#refusal = new StorageError("closed", "the store is closed");
    // The caller of the write gets its error.
    await Promise.allSettled([this.#lastWrite]);
    await this.#store.close();
    this.#journal?.close();
  }

  #assertUsable(): void {
    if (this.#refusal) throw this.#refusal;
  }

  /** The journal must not acknowledge writes for a store that has failed, nor the other way round. */
  readonly #fail = (error: unknown): never => {
    this.#refusal ??= new StorageError("io", "the store failed before", error);
    throw error;
  };
}

interface BatchHost {
  readonly store: Kv;
  readonly briefPrefixes: Uint8Array;
  write(batch: JournaledBatch): Promise<void>;
}

class JournaledBatch implements KvBatch {
  readonly briefRows: KvRow[] = [];
  briefBytes = 0;
  readonly #kv: BatchHost;
  /** The other operations, from the first one on. */
  #lasting: KvBatch | null = null;
  /** Keys of these that brief rows may have too, each with the number of this batch's brief rows before it. */
  #replaced: Map<string, number> | null = null;

  constructor(kv: BatchHost) {
    this.#kv = kv;
  }

  get isBrief(): boolean {
    return this.#lasting === null;
  }

  get ops(): number {
    return this.briefRows.length + (this.#lasting?.ops ?? 0);
  }

  get bytes(): number {
    return this.briefBytes + (this.#lasting?.bytes ?? 0);
  }

  putBrief(key: Buffer, value: Buffer): void {
    this.#kv.briefPrefixes[key[0] ?? 0] = 1;
    this.briefRows.push({ key, value });
    this.briefBytes += key.length + value.length;
  }

  put(key: Uint8Array, value: Uint8Array): void {
    this.#replacing(key).put(key, value);
  }

  putUpgraded(key: Uint8Array, value: Uint8Array): void {
    this.#replacing(key).putUpgraded(key, value);
  }

  del(key: Uint8Array): void {
    this.#replacing(key).del(key);
  }

  #replacing(key: Uint8Array): KvBatch {
    if (mayBeBrief(this.#kv.briefPrefixes, key)) {
      this.#replaced ??= new Map();
      this.#replaced.set(textOf(key), this.briefRows.length);
    }
    this.#lasting ??= this.#kv.store.batch();
    return this.#lasting;
  }

  /** A batch of the store with the effect of the earlier rows followed by this batch. */
  joinedWith(earlier: ReadonlyMap<string, KvRow>): KvBatch {
    const whole = this.#lasting ?? this.#kv.store.batch();
    for (const [text, { key, value }] of earlier) {
      if (!this.#replaced?.has(text)) whole.put(key, value);
    }
    for (const [i, { key, value }] of this.briefRows.entries()) {
      if (i >= (this.#replaced?.get(textOf(key)) ?? 0)) whole.put(key, value);
    }
    return whole;
  }

  write(): Promise<void> {
    return this.#kv.write(this);
  }

  async discard(): Promise<void> {
    await this.#lasting?.discard();
  }
}

function mayBeBrief(briefPrefixes: Uint8Array, key: Uint8Array): boolean {
  return briefPrefixes[key[0] ?? 0] === 1;
}

function textOf(key: Uint8Array): string {
  return (Buffer.isBuffer(key) ? key : Buffer.from(key)).toString("latin1");
}
