/**
 * A store that does not read keys which its filter (key-filter.ts) knows to be absent. Every create
 * reads such a key. In a large store that opens a table for each level, and LevelDB responds to
 * repeated misses by compacting those tables.
 *
 * The filter lives as long as the open store and sees all its writes, so it never changes a result.
 */
import { assert } from "../../common/base/assert.ts";
import { ByteWriter } from "../../common/base/bytes.ts";
import type { Counter, Gauge } from "../../common/base/effects.ts";
import { KeyFilter, type KeyFilterOptions } from "./key-filter.ts";
import type { Kv, KvBatch, KvRange, KvRow, ScannableKv } from "./kv.ts";

export interface FilterMetrics {
  /** Reads of absent keys that the filter spared, and those that reached the store. */
  readonly spared: Counter;
  readonly missed: Counter;
  readonly bytes: Gauge;
}

export interface FilterOptions extends KeyFilterOptions {
  readonly metrics: FilterMetrics;
}

export class FilteredKv implements Kv {
  readonly #store: ScannableKv;
  readonly #filter: KeyFilter;
  readonly #metrics: FilterMetrics;
  #isWriting = false;

  /** @param store - from now on written only through this object, and closed with it */
  constructor(store: ScannableKv, options: FilterOptions) {
    this.#store = store;
    this.#filter = new KeyFilter((range) => store.rangeKeys(range), options);
    this.#metrics = options.metrics;
  }

  get compaction(): Kv["compaction"] {
    return this.#store.compaction;
  }

  getSync(key: Uint8Array): Buffer | undefined {
    return this.#excludes(key) ? undefined : this.#observe(key, this.#store.getSync(key));
  }

  async get(key: Uint8Array): Promise<Buffer | undefined> {
    return this.#excludes(key) ? undefined : this.#observe(key, await this.#store.get(key));
  }

  async getMany(keys: readonly Uint8Array[]): Promise<(Buffer | undefined)[]> {
    const excluded = keys.map((key) => this.#excludes(key));
    const wanted = keys.filter((_, i) => !excluded[i]);
    const values = await this.#store.getMany(wanted);
    let next = 0;
    return keys.map((key, i) => (excluded[i] ? undefined : this.#observe(key, values[next++])));
  }

  #excludes(key: Uint8Array): boolean {
    if (!this.#filter.excludes(key)) return false;
    this.#store.assertUsable();
    this.#metrics.spared.add(1);
    return true;
  }

  #observe(key: Uint8Array, value: Buffer | undefined): Buffer | undefined {
    if (value !== undefined) return value;
    this.#metrics.missed.add(1);
    this.#filter.missed(key);
    return undefined;
  }

  range(range: KvRange): Promise<KvRow[]> {
    return this.#store.range(range);
  }

  batch(): KvBatch {
    return new FilteredBatch(this.#store.batch(), this.#write);
  }

  readonly #write = async (batch: KvBatch, keys: Buffer): Promise<void> => {
    assert(!this.#isWriting, "one write in flight per store", batch.ops);
    this.#isWriting = true;
    try {
      this.#filter.writing(keys);
      this.#metrics.bytes.set(this.#filter.bytes);
      await batch.write();
      this.#filter.written();
    } finally {
      this.#isWriting = false;
    }
  };

  close(): Promise<void> {
    this.#metrics.bytes.set(0);
    return this.#store.close();
  }
}

/** Collects the keys that a batch puts. */
class FilteredBatch implements KvBatch {
  readonly #batch: KvBatch;
  readonly #write: (batch: KvBatch, keys: Buffer) => Promise<void>;
  readonly #keys = new ByteWriter();

  constructor(batch: KvBatch, write: (batch: KvBatch, keys: Buffer) => Promise<void>) {
    this.#batch = batch;
    this.#write = write;
  }

  get ops(): number {
    return this.#batch.ops;
  }

  get bytes(): number {
    return this.#batch.bytes;
  }

  put(key: Uint8Array, value: Uint8Array): void {
    this.#keys.varint(key.length);
    this.#keys.range(key, 0, key.length);
    this.#batch.put(key, value);
  }

  del(key: Uint8Array): void {
    this.#batch.del(key);
  }

  write(): Promise<void> {
    return this.#write(this.#batch, this.#keys.finish());
  }

  discard(): Promise<void> {
    return this.#batch.discard();
  }
}
