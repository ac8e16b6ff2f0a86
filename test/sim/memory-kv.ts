/**
 * Implements `Kv` on a virtual disk. The disk's scheduler decides when operations complete; reads
 * see the state at the time of the call. A crash invalidates every handle, and pending calls never
 * complete.
 */
import { assert } from "../../src/common/base/assert.ts";
import {
  type KvBatch,
  type KvKeyRange,
  type KvRange,
  type KvRow,
  type ScannableKv,
  StorageError,
} from "../../src/engine/storage/kv.ts";
import { readRecord, recordOverhead, writeRecord } from "../../src/engine/storage/record.ts";
import { newDirectory, type VirtualDisk } from "./virtual-disk.ts";
import type { StoredOp, VirtualStore } from "./virtual-store.ts";

/**
 * Opens the store in a directory of the disk.
 * @throws StorageError with code `locked` or `missing`
 */
export async function createMemoryKv(
  disk: VirtualDisk,
  path: string,
  options: { readonly createIfMissing: boolean },
): Promise<ScannableKv> {
  if (options.createIfMissing) {
    const { directory, name } = disk.parent(path);
    if (!directory.entries.has(name)) {
      directory.entries.set(name, newDirectory());
    }
    disk.makeStore(path);
  }
  const store = disk.store(path);
  if (store.openEpoch === disk.epoch) throw new StorageError("locked", `store ${path} is in use`);
  for (const line of store.open()) disk.appendStoreLog(path, line);
  return new MemoryKv(disk, store, path);
}

class MemoryKv implements ScannableKv {
  readonly #disk: VirtualDisk;
  readonly #store: VirtualStore;
  readonly #path: string;
  readonly #epoch: number;
  #failure: StorageError | undefined;
  #closed = false;
  #writing: Promise<void> | undefined;

  constructor(disk: VirtualDisk, store: VirtualStore, path: string) {
    this.#disk = disk;
    this.#store = store;
    this.#path = path;
    this.#epoch = disk.epoch;
  }

  getSync(key: Uint8Array): Buffer | undefined {
    this.assertUsable();
    return this.#read(key);
  }

  async get(key: Uint8Array): Promise<Buffer | undefined> {
    this.assertUsable();
    return this.#later(() => this.#read(key));
  }

  async getMany(keys: readonly Uint8Array[]): Promise<(Buffer | undefined)[]> {
    this.assertUsable();
    return this.#later(() => keys.map((key) => this.#read(key)));
  }

  async range(range: KvRange): Promise<KvRow[]> {
    this.assertUsable();
    assert(range.limit >= 1, "rows of a range", range.limit);
    return this.#later(() => this.#rows(range));
  }

  async rangeKeys(range: KvKeyRange): Promise<Buffer[]> {
    this.assertUsable();
    return this.#later(() => this.#keysOf(range).map((key) => Buffer.from(key, "latin1")));
  }

  batch(): KvBatch {
    this.assertUsable();
    return new MemoryBatch(this);
  }

  async close(): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    if (this.#writing !== undefined) await this.#writing.catch(() => undefined);
    if (this.#disk.epoch === this.#epoch) this.#store.close();
  }

  assertUsable(): void {
    if (this.#closed || this.#disk.epoch !== this.#epoch) {
      throw new StorageError("closed", `store ${this.#path} is closed`);
    }
    if (this.#failure !== undefined) {
      throw new StorageError("io", `store ${this.#path} failed before`, this.#failure);
    }
  }

  async write(ops: readonly StoredOp[]): Promise<void> {
    this.assertUsable();
    if (ops.length === 0) return;
    assert(this.#writing === undefined, "one write in flight per store", this.#path);
    this.#store.inFlight = ops;
    this.#writing = new Promise((resolve, reject) => {
      this.#disk.effects.schedule(() => {
        if (this.#disk.epoch !== this.#epoch) return;
        this.#writing = undefined;
        this.#store.inFlight = undefined;
        const failure = this.#settle(ops);
        if (failure === undefined) resolve();
        else reject(failure);
      });
    });
    return this.#writing;
  }

  #settle(ops: readonly StoredOp[]): StorageError | undefined {
    if (this.#disk.full) return this.#fail("no space left on device");
    if (this.#disk.takeSyncFailure()) {
      this.#store.appendUnsynced(ops);
      return this.#fail("fdatasync: input/output error");
    }
    this.#store.append(ops);
    return undefined;
  }

  #fail(text: string): StorageError {
    this.#failure = new StorageError("io", `store ${this.#path}: ${text}`);
    return this.#failure;
  }

  /** Reads immediately and resolves later, or never if the node has crashed by then. */
  #later<T>(read: () => T): Promise<T> {
    return new Promise((resolve, reject) => {
      let deliver: () => void;
      try {
        const outcome = read();
        deliver = () => resolve(outcome);
      } catch (error) {
        deliver = () => reject(error);
      }
      this.#disk.effects.schedule(() => {
        if (this.#disk.epoch === this.#epoch) deliver();
      });
    });
  }

  #read(key: Uint8Array): Buffer | undefined {
    const record = this.#store.rows.get(Buffer.from(key).toString("latin1"));
    return record === undefined ? undefined : this.#check(key, record);
  }

  #check(key: Uint8Array, record: Buffer): Buffer {
    try {
      return Buffer.from(readRecord(key, record));
    } catch (error) {
      if (error instanceof StorageError) this.#failure ??= error;
      throw error;
    }
  }

  #keysOf(range: KvKeyRange): string[] {
    const { rows } = this.#store;
    const from = rows.lowerBound(range.gte.toString("latin1"));
    const end = rows.lowerBound(range.lt.toString("latin1"));
    return Array.from({ length: Math.min(end - from, range.limit) }, (_, i) =>
      rows.keyAt(range.reverse === true ? end - 1 - i : from + i),
    );
  }

  #rows(range: KvRange): KvRow[] {
    const bytesMax = range.limitBytes ?? Number.POSITIVE_INFINITY;
    const found: KvRow[] = [];
    let bytes = 0;
    for (const text of this.#keysOf(range)) {
      const record = this.#store.rows.get(text) as Buffer;
      bytes += text.length + record.length - recordOverhead;
      if (bytes > bytesMax && found.length > 0) break;
      const key = Buffer.from(text, "latin1");
      found.push({ key, value: this.#check(key, record) });
    }
    return found;
  }
}

class MemoryBatch implements KvBatch {
  readonly #kv: MemoryKv;
  readonly #stored: StoredOp[] = [];
  bytes = 0;
  #done = false;

  constructor(kv: MemoryKv) {
    this.#kv = kv;
  }

  get ops(): number {
    return this.#stored.length;
  }

  put(key: Uint8Array, value: Uint8Array): void {
    assert(!this.#done, "a batch is written once");
    const record = Buffer.alloc(value.length + recordOverhead);
    writeRecord(key, value, record);
    this.#stored.push({ key: Buffer.from(key).toString("latin1"), record });
    this.bytes += key.length + record.length;
  }

  del(key: Uint8Array): void {
    assert(!this.#done, "a batch is written once");
    this.#stored.push({ key: Buffer.from(key).toString("latin1"), record: null });
    this.bytes += key.length;
  }

  async write(): Promise<void> {
    assert(!this.#done, "a batch is written once");
    this.#done = true;
    await this.#kv.write(this.#stored);
  }

  async discard(): Promise<void> {
    this.#done = true;
  }
}
