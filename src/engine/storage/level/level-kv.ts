/**
 * Implements `Kv` on LevelDB. This is the only file that imports classic-level.
 *
 * States: open → failed (first error of any write, read or check) → closed, or open → closed. A
 * failed store rejects every call, because LevelDB acknowledges writes after a failed one and loses
 * them at the next open, and the outcome of the failed write is unknown.
 *
 * Options, measured with classic-level 3.0.0 on Node 20:
 * - No compression. Snappy saves 8% CPU on JSON but costs 12% on incompressible payloads, slows
 *   point reads by 10%, and lets one flipped bit destroy a whole block of records.
 * - A large write buffer, so that level 0 stays below the 8 files at which writes are throttled.
 * - 64 open tables of 2 MiB and at most four flushed buffers. LevelDB maps open tables, so this
 *   limits mapped memory to 256 MB.
 * - A small block cache, since it only serves tables that are not mapped.
 */
import { type BatchOperation, ClassicLevel } from "classic-level";
import { assert } from "../../../common/base/assert.ts";
import { constants, KiB, MiB } from "../../../common/base/constants/index.ts";
import { ScratchBuffer } from "../../../common/base/scratch-buffer.ts";
import type { OpenOptions } from "../engine.ts";
import {
  type KvBatch,
  type KvKeyRange,
  type KvRange,
  type KvRow,
  type ScannableKv,
  StorageError,
} from "../kv.ts";
import { directoryBytes } from "../node-files.ts";
import { readRecord, recordOverhead, writeRecord } from "../record.ts";
import { DeletedKeys, type LiveRow } from "./garbage-survey.ts";
import type { CompactableStore, StoreCompactor } from "./store-compactor.ts";

export interface LevelKvOptions extends Omit<OpenOptions, "compaction" | "filter" | "journal"> {
  /**
   * Called for each record that fails its checksum, which is then treated as missing. Only for
   * salvaging a damaged store; without it, such a record fails the store.
   */
  readonly onBadRecord?: (key: Buffer, record: Buffer) => void;
}

type Level = ClassicLevel<Uint8Array, Buffer>;

const synced = { sync: true } as const;
const belowAllRows = Buffer.alloc(1);
const aboveAllRows = Buffer.alloc(1, 0xff);
/** The bytes that a table adds to a row: three lengths, the sequence number and the type. */
const entryOverhead = 11;
const keysAsBuffers = { keyEncoding: "buffer" } as const;
/** LevelDB reserves ten of `maxOpenFiles` for files other than tables. */
const otherFiles = 10;
/** Scratch space for one record; larger ones get a buffer of their own. */
const scratchBytes = 256 * KiB;
/** One batch is written while the next is filled. A checkpoint is rarely larger than this. */
const pooledBatches = 2;
const pooledBatchBytes = 3 * constants.checkpointBytes;

/**
 * Opens the LevelDB store at `path`.
 * @throws StorageError locked, missing, corrupt, io
 */
export async function createLevelKv(path: string, options: LevelKvOptions): Promise<LevelKv> {
  // Two such buffers may be in memory at once.
  const writeBufferSize = options.writeBufferBytes ?? constants.writeBufferBytes;
  assert(writeBufferSize >= constants.writeBufferBytesMin, "write buffer bytes", writeBufferSize);
  const level: Level = new ClassicLevel(path, { keyEncoding: "view", valueEncoding: "buffer" });
  try {
    await level.open({
      createIfMissing: options.createIfMissing,
      compression: false,
      writeBufferSize,
      maxOpenFiles: constants.openTables + otherFiles,
      maxFileSize: constants.tableBytes,
      cacheSize: 1 * MiB,
    });
  } catch (error) {
    throw openError(path, error);
  }
  return new LevelKv(level, path, options.onBadRecord);
}

/**
 * Lets LevelDB rebuild a store from the tables and logs in a directory. It drops what it cannot
 * read and may resurrect deleted rows, so use it only on a copy whose MANIFEST is lost.
 * @throws StorageError corrupt
 */
export async function repairLevel(path: string): Promise<void> {
  try {
    await ClassicLevel.repair(path);
  } catch (error) {
    throw new StorageError("corrupt", `store ${path} cannot be repaired: ${String(error)}`, error);
  }
}

export class LevelKv implements ScannableKv, CompactableStore {
  readonly #level: Level;
  readonly #path: string;
  readonly #onBadRecord: LevelKvOptions["onBadRecord"];
  readonly #batches: BatchPool;
  readonly #scratch = new ScratchBuffer(scratchBytes);
  #failure: StorageError | undefined;
  #closed = false;
  /** It is stopped when the store is closed. */
  compaction: StoreCompactor | undefined;
  writtenBytes = 0;
  readonly deleted = new DeletedKeys();
  #isCompacting = false;
  #cap = 2 ** 48;
  /** The scans in progress. Closing an iterator during a native read would crash the process. */
  readonly #scans = new Set<Promise<unknown>>();
  /**
   * Invariant: at most one write is in flight, because a write after a failed one would be lost.
   */
  #writing = false;
  /** The last write of a batch, and the write of the compactor that the next batch must wait for. */
  #lastWrite: Promise<void> | undefined;
  #compactorWrite: Promise<void> | undefined;

  constructor(level: Level, path: string, onBadRecord: LevelKvOptions["onBadRecord"]) {
    this.#level = level;
    this.#batches = new BatchPool(level);
    this.#path = path;
    this.#onBadRecord = onBadRecord;
  }

  /** @throws StorageError corrupt, unsupported_format */
  #read(key: Uint8Array, record: Buffer | undefined): Buffer | undefined {
    if (record === undefined) return undefined;
    if (this.#onBadRecord === undefined) return readRecord(key, record);
    try {
      return readRecord(key, record);
    } catch (error) {
      if (!(error instanceof StorageError) || error.code !== "corrupt") throw error;
      this.#onBadRecord(Buffer.from(key), record);
      return undefined;
    }
  }

  getSync(key: Uint8Array): Buffer | undefined {
    this.assertUsable();
    try {
      return this.#read(key, this.#level.getSync(key));
    } catch (error) {
      throw this.#fail(error);
    }
  }

  async get(key: Uint8Array): Promise<Buffer | undefined> {
    this.assertUsable();
    try {
      return this.#read(key, await this.#level.get(key));
    } catch (error) {
      throw this.#fail(error);
    }
  }

  async getMany(keys: readonly Uint8Array[]): Promise<(Buffer | undefined)[]> {
    this.assertUsable();
    try {
      const records = await this.#level.getMany([...keys]);
      return records.map((record, i) => this.#read(keys[i] as Uint8Array, record));
    } catch (error) {
      throw this.#fail(error);
    }
  }

  async range(range: KvRange): Promise<KvRow[]> {
    this.assertUsable();
    assert(range.limit >= 1, "rows of a range", range.limit);
    if (range.keysOnly) {
      const { gte, lt, limit, reverse = false } = range;
      const value = Buffer.alloc(0);
      return (await this.rangeKeys({ gte, lt, limit, reverse })).map((key) => ({ key, value }));
    }
    const bytesMax = range.limitBytes ?? Number.POSITIVE_INFINITY;
    // The iterator's snapshot is taken now, not when the first row is read.
    const iterator = this.#level.iterator<Buffer, Buffer>({
      gte: range.gte as Buffer,
      lt: range.lt as Buffer,
      reverse: range.reverse === true,
      // Bad records yield no row, so more than `range.limit` records may have to be read.
      limit: this.#onBadRecord === undefined ? range.limit : -1,
      keyEncoding: "buffer",
      valueEncoding: "buffer",
      highWaterMarkBytes: Math.min(bytesMax, constants.rangeChunkBytes),
    });
    const rows: KvRow[] = [];
    let bytes = 0;
    await this.#scan(iterator, constants.rangeChunkRows, (key, record) => {
      bytes += key.length + record.length - recordOverhead;
      if (bytes > bytesMax && rows.length > 0) return false;
      const value = this.#read(key, record);
      if (value !== undefined) rows.push({ key, value });
      return rows.length < range.limit || this.#onBadRecord === undefined;
    });
    return rows;
  }

  async rangeKeys(range: KvKeyRange): Promise<Buffer[]> {
    this.assertUsable();
    const iterator = this.#level.iterator({
      ...range,
      ...keysAsBuffers,
      values: false,
      // An omitted value is still converted, and an empty string needs no allocation.
      valueEncoding: "utf8",
      highWaterMarkBytes: 2 ** 31,
    });
    const keys: Buffer[] = [];
    await this.#scan(iterator, range.limit + 1, (key) => keys.push(key) > 0);
    return keys;
  }

  /**
   * Visits rows until `visit` returns false, and closes the iterator.
   *
   * LevelDB skips a table that it cannot open, and classic-level reports that only on an attempt to
   * read past the end or the limit. The public `nextv` never makes that attempt at the limit.
   */
  async #scan(
    iterator: { close(): Promise<void> },
    chunkRows: number,
    visit: (key: Buffer, record: Buffer) => boolean,
  ): Promise<void> {
    const read = async (): Promise<void> => {
      for (;;) {
        // A short chunk is possible at any time; only an empty one marks the end.
        const chunk = await (iterator as NativeIterator)._nextv(chunkRows);
        if (chunk.length === 0) return;
        for (const [key, record] of chunk) if (!visit(key, record)) return;
      }
    };
    const reading = read();
    this.#scans.add(reading);
    try {
      await reading;
    } catch (error) {
      throw this.#fail(error);
    } finally {
      this.#scans.delete(reading);
      await iterator.close();
    }
  }

  batch(): KvBatch {
    this.assertUsable();
    return new LevelBatch(this, this.#batches, this.#scratch);
  }

  async diskBytes(): Promise<number> {
    this.assertUsable();
    return directoryBytes(this.#path);
  }

  async sizeOf(gte: Buffer, lt: Buffer): Promise<number> {
    this.assertUsable();
    try {
      return await this.#level.approximateSize(gte, lt, keysAsBuffers);
    } catch (error) {
      throw this.#fail(error);
    }
  }

  async liveRows(gte: Buffer, limit: number, highWaterMarkBytes: number): Promise<LiveRow[]> {
    this.assertUsable();
    const options = { gte, limit, highWaterMarkBytes, ...keysAsBuffers };
    const iterator = this.#level.iterator<Buffer, Buffer>(options);
    try {
      const rows = await iterator.nextv(limit);
      return rows.map(([key, { length }]) => ({ key, bytes: key.length + length + entryOverhead }));
    } catch (error) {
      throw this.#fail(error);
    } finally {
      await iterator.close();
    }
  }

  /**
   * A new table that overlaps no other goes straight to a deep level, and a range compaction never
   * rewrites the deepest level by itself. So this also deletes two unused keys, below and above all
   * rows. Their table lies over the flushed one, and the next compaction merges them.
   */
  async flush(): Promise<void> {
    await this.compact(belowAllRows, belowAllRows);
    await this.#writeBetween([belowAllRows, aboveAllRows].map((key) => ({ type: "del", key })));
  }

  putBetweenWrites(key: Buffer, row: Buffer): Promise<void> {
    const value = Buffer.alloc(row.length + recordOverhead);
    writeRecord(key, row, value);
    return this.#writeBetween([{ type: "put", key, value }]);
  }

  async #writeBetween(operations: BatchOperation<Level, Uint8Array, Buffer>[]): Promise<void> {
    const write = async (): Promise<void> => {
      await this.#lastWrite;
      this.assertUsable();
      await this.#level.batch(operations, synced);
    };
    try {
      this.#compactorWrite = write();
      await this.#compactorWrite;
    } catch (error) {
      throw this.#fail(error);
    } finally {
      this.#compactorWrite = undefined;
    }
  }

  async compact(gte: Buffer, lt: Buffer): Promise<void> {
    this.assertUsable();
    this.#isCompacting = true;
    try {
      await this.#level.compactRange(gte, lt, keysAsBuffers);
    } catch (error) {
      throw this.#fail(error);
    } finally {
      this.#isCompacting = false;
    }
  }

  /**
   * Lets a range compaction finish while writes continue. Without this:
   * 1. LevelDB compacts level 0 and remembers the highest key of a table that it took.
   * 2. It repeats that for all new tables that reach this key. Our keys grow over time, so all new
   *    tables do.
   * 3. Level 1 is never compacted meanwhile. Each round takes longer, until writes stall for half a
   *    minute.
   *
   * So each batch deletes a key above all rows, a lower one each time. No new table then reaches
   * the highest key of an older one.
   */
  #capTable(native: NativeBatch): void {
    const key = Buffer.alloc(7, 0xff);
    key.writeUIntBE(--this.#cap, 1, 6);
    native._del(key);
  }

  async close(): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    await this.compaction?.stop();
    await Promise.allSettled(this.#scans);
    // LevelDB waits for the write in flight (the contract suite checks this).
    await this.#level.close();
  }

  /** @throws StorageError closed, io */
  assertUsable(): void {
    if (this.#closed) throw new StorageError("closed", `store ${this.#path} is closed`);
    if (this.#failure !== undefined) {
      throw new StorageError("io", `store ${this.#path} failed before`, this.#failure);
    }
  }

  async write(native: NativeBatch, { bytes, deleted }: LevelBatch): Promise<void> {
    this.assertUsable();
    assert(!this.#writing, "one write in flight per store", this.#path);
    this.#writing = true;
    try {
      if (this.#isCompacting) this.#capTable(native);
      if (this.#compactorWrite) await this.#compactorWrite;
      this.#lastWrite = native._write(synced);
      await this.#lastWrite;
      // A survey before this point finds the rows still live, and would not look at them again.
      this.writtenBytes += bytes;
      this.deleted.addAll(deleted);
    } catch (error) {
      throw this.#fail(error);
    } finally {
      this.#writing = false;
    }
  }

  /** Puts the store into the failed state. */
  #fail(error: unknown): StorageError {
    const failure = error instanceof StorageError ? error : readError(this.#path, error);
    this.#failure ??= failure;
    return failure;
  }
}

/**
 * The methods that classic-level implements for abstract-level, which call the binding directly. The
 * public ones add an options object and several encoding lookups to each row.
 */
interface NativeBatch {
  _put(key: Uint8Array, value: Uint8Array): void;
  _del(key: Uint8Array): void;
  _clear(): void;
  _write(options: { readonly sync: boolean }): Promise<void>;
  close(): Promise<void>;
}

interface NativeIterator {
  _nextv(size: number): Promise<[Buffer, Buffer][]>;
  close(): Promise<void>;
}

/**
 * Reuses native batches. Only the garbage collector frees one, and it does not know that each holds
 * megabytes. A new one also copies its contents each time that it grows.
 */
class BatchPool {
  readonly #level: Level;
  readonly #free: NativeBatch[] = [];

  constructor(level: Level) {
    this.#level = level;
  }

  take(): NativeBatch {
    return this.#free.pop() ?? (this.#level.batch() as unknown as NativeBatch);
  }

  /** @param bytes - the size of its contents, for which it keeps the memory */
  async release(native: NativeBatch, bytes: number): Promise<void> {
    if (bytes > pooledBatchBytes || this.#free.length === pooledBatches) return native.close();
    native._clear();
    this.#free.push(native);
  }
}

/**
 * LevelDB copies a put immediately (verified by a probe), so all batches share a scratch buffer.
 */
class LevelBatch implements KvBatch {
  readonly #kv: LevelKv;
  readonly #pool: BatchPool;
  /** Null once it is written or discarded, because another batch may then use it. */
  #open: NativeBatch | null;
  readonly #scratch: ScratchBuffer;
  readonly deleted = new DeletedKeys();
  ops = 0;
  bytes = 0;

  constructor(kv: LevelKv, pool: BatchPool, scratch: ScratchBuffer) {
    this.#kv = kv;
    this.#pool = pool;
    this.#open = pool.take();
    this.#scratch = scratch;
  }

  get #native(): NativeBatch {
    assert(this.#open !== null, "a batch is written once", this.ops);
    return this.#open;
  }

  put(key: Uint8Array, value: Uint8Array): void {
    const out = this.#scratch.take(value.length + recordOverhead);
    const length = writeRecord(key, value, out);
    this.#native._put(key, out);
    this.ops++;
    this.bytes += key.length + length;
  }

  del(key: Uint8Array): void {
    this.#native._del(key);
    this.ops++;
    this.deleted.add(key);
    this.bytes += key.length;
  }

  async write(): Promise<void> {
    const native = this.#native;
    this.#open = null;
    await this.#kv.write(native, this);
    await this.#pool.release(native, this.bytes);
  }

  async discard(): Promise<void> {
    const native = this.#open;
    this.#open = null;
    if (native) await this.#pool.release(native, this.bytes);
  }
}

function codeOf(error: unknown): unknown {
  return typeof error === "object" && error !== null && "code" in error ? error.code : undefined;
}

function readError(path: string, error: unknown): StorageError {
  const code = codeOf(error) === "LEVEL_CORRUPTION" ? "corrupt" : "io";
  return new StorageError(code, `store ${path}: ${String(error)}`, error);
}

function openError(path: string, error: unknown): StorageError {
  const cause = error instanceof Error && error.cause !== undefined ? error.cause : error;
  const text = cause instanceof Error ? cause.message : String(cause);
  switch (codeOf(cause)) {
    case "LEVEL_LOCKED":
      return new StorageError("locked", `store ${path} is in use by another process`, error);
    case "LEVEL_CORRUPTION":
      return new StorageError("corrupt", `store ${path}: ${text}`, error);
    default:
      break;
  }
  if (text.includes("create_if_missing")) {
    return new StorageError("missing", `store ${path} does not exist`, error);
  }
  // The store references a file that has been lost.
  const code = text.includes("No such file") ? "corrupt" : "io";
  return new StorageError(code, `store ${path}: ${text}`, error);
}
