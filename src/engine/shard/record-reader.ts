import { asBuffer } from "../../common/base/bytes.ts";
import { KiB } from "../../common/base/constants/index.ts";
import { Slab } from "../../common/base/slab.ts";
import type { TaskBlock } from "../queue/state/block.ts";
import { keyBytes } from "../queue/state/keys.ts";
import type { State } from "../queue/state/state.ts";
import type { Kv } from "../storage/kv.ts";

/** Reads up to this size never wait for others. */
const smallReadBytes = 64 * KiB;
/** The most synchronous reads in one run of JavaScript, at about 5 µs each. */
const syncReadsMax = 256;
/** The overhead of records that were read ahead, which keep their block in memory. */
const aheadEntryBytes = 800;

/**
 * Returns whether a payload row is read synchronously and never cached. That applies to the small
 * row of a single task, which is usually needed once, and costs less to read than to cache.
 */
export function isReadDirectly({ count, recordBytes }: TaskBlock): boolean {
  return count === 1 && recordBytes <= 4 * KiB;
}

interface SmallRead extends Pick<TaskBlock, "recordBytes" | "recordUpdates"> {
  readonly records: Promise<Buffer | undefined>;
}

export class RecordReader {
  readonly cache: PayloadCache;
  private readonly state: State;
  private readonly kv: Kv;
  private readonly readingBytesMax: number;
  /** The size of the large reads in progress, and those that wait for them, in order. */
  private readingBytes = 0;
  private readonly waiting: { readonly bytes: number; start(): void }[] = [];
  private syncReads = 0;
  /** Records that were read ahead and not used yet, oldest first. */
  private readonly ahead = new Map<TaskBlock, Buffer>();
  private aheadBytes = 0;
  /** The small reads in progress. A claim has a grant for each fairness key of a block. */
  private readonly reading = new Map<TaskBlock, SmallRead>();

  constructor(state: State, kv: Kv, cacheBytes: number) {
    this.cache = new PayloadCache(cacheBytes);
    this.readingBytesMax = cacheBytes;
    this.state = state;
    this.kv = kv;
  }

  /** Returns undefined if the caller must wait for `read`. */
  tryRead(block: TaskBlock): Buffer | undefined {
    const early = this.takeAhead(block);
    if (early) return early;
    const key = block.payloadKey;
    const unsaved = this.state.overlay.get(key);
    if (unsaved) return asBuffer(unsaved);
    if (!isReadDirectly(block)) return this.cached(block);
    if (this.syncReads === syncReadsMax) return undefined;
    if (this.syncReads++ === 0) queueMicrotask(this.resetSyncReads);
    return this.kv.getSync(keyBytes(key));
  }

  /** Records that were read before tasks joined the block are too short. */
  private cached({ payloadKey, recordBytes }: TaskBlock): Buffer | undefined {
    const records = this.cache.get(payloadKey);
    return records?.length === recordBytes ? records : undefined;
  }

  private takeAhead(block: TaskBlock): Buffer | undefined {
    const records = this.ahead.get(block);
    if (!records) return undefined;
    this.dropAhead(block, records);
    if (block.recordUpdates > 0 || records.length !== block.recordBytes) return undefined;
    // Later claims need the block's other tasks.
    if (block.count > 1) this.cache.put(block.payloadKey, records);
    return records;
  }

  private dropAhead(block: TaskBlock, records: Buffer): void {
    this.ahead.delete(block);
    this.aheadBytes -= records.length + aheadEntryBytes;
  }

  /**
   * Reads the small records of blocks that are about to be claimed, in one request. They take at
   * most a quarter of the cache's size, in addition to it.
   */
  async readAhead(blocks: readonly TaskBlock[]): Promise<void> {
    const bytesMax = this.readingBytesMax / 4;
    const wanted: TaskBlock[] = [];
    const keys: Buffer[] = [];
    let bytes = 0;
    for (const block of blocks) {
      if (block.recordBytes > smallReadBytes) continue;
      // `takeAhead` cannot tell whether such records were read before or after the update.
      if (block.recordUpdates > 0) continue;
      const key = block.payloadKey;
      if (this.state.overlay.get(key) !== undefined || this.cache.get(key)) continue;
      bytes += block.recordBytes + aheadEntryBytes;
      if (bytes > bytesMax / 2) break;
      wanted.push(block);
      keys.push(keyBytes(key));
    }
    if (keys.length === 0) return;
    for (const [i, records] of (await this.kv.getMany(keys)).entries()) {
      const block = wanted[i] as TaskBlock;
      if (!records || block.live === 0 || this.ahead.has(block)) continue;
      this.ahead.set(block, records);
      this.aheadBytes += records.length + aheadEntryBytes;
    }
    for (const [block, records] of this.ahead) {
      if (this.aheadBytes <= bytesMax) return;
      this.dropAhead(block, records);
    }
  }

  private readonly resetSyncReads = (): void => {
    this.syncReads = 0;
  };

  /**
   * Reads records that are not in memory. Returns undefined if the block no longer exists. Large
   * reads are queued, because the claims of one log entry can request a gigabyte.
   */
  read(block: TaskBlock): Promise<Buffer | undefined> {
    const bytes = block.recordBytes;
    if (bytes <= smallReadBytes) return this.readSmall(block);
    return new Promise<void>((start) => {
      this.waiting.push({ bytes, start });
      this.startReads();
    })
      .then(() => this.cached(block) ?? this.readNow(block))
      .finally(() => {
        this.readingBytes -= bytes;
        this.startReads();
      });
  }

  /** Joins a read in progress, unless the records have changed since it began. */
  private readSmall(block: TaskBlock): Promise<Buffer | undefined> {
    const { recordBytes, recordUpdates } = block;
    const begun = this.reading.get(block);
    if (begun?.recordBytes === recordBytes && begun.recordUpdates === recordUpdates)
      return begun.records;
    const records = this.readNow(block).finally(() => this.reading.delete(block));
    this.reading.set(block, { recordBytes, recordUpdates, records });
    return records;
  }

  private startReads(): void {
    for (let next = this.waiting[0]; next; next = this.waiting[0]) {
      if (this.readingBytes > 0 && this.readingBytes + next.bytes > this.readingBytesMax) return;
      this.waiting.shift();
      this.readingBytes += next.bytes;
      next.start();
    }
  }

  private async readNow(block: TaskBlock): Promise<Buffer | undefined> {
    const key = block.payloadKey;
    const { overlay, recordUpdates } = this.state;
    // The records may have been updated while the read was queued, or while it runs.
    const unsaved = overlay.get(key);
    if (unsaved) return asBuffer(unsaved);
    const records = await this.kv.get(keyBytes(key));
    if (recordUpdates !== this.state.recordUpdates) return records;
    // An entry that was added meanwhile may belong to a new block with the same id.
    if (records && !isReadDirectly(block) && !this.cached(block)) this.cache.put(key, records);
    return records;
  }
}

/**
 * A FIFO cache, limited by bytes, of the task records of recent blocks, so that a claim soon after
 * a create needs no read. It is indexed by the keys of the payload rows.
 */

/** The overhead of an entry: its key, buffer object and map slot. */
const entryBytes = 320;
/** From this size on, an entry is not copied out of its log entry. */
const sharedBytesMin = 32 * KiB;
/** The fraction of a full cache that remains after eviction. */
const lowWatermark = 0.98;

export class PayloadCache {
  private readonly entries = new Map<string, Buffer>();
  private readonly kept = new Slab();
  /** The number of large entries in each underlying buffer. */
  private readonly slices = new Map<ArrayBufferLike, number>();
  private readonly bytesMax: number;
  private bytes = 0;

  constructor(bytesMax: number) {
    this.bytesMax = bytesMax;
  }

  get(key: string): Buffer | undefined {
    return this.entries.get(key);
  }

  /** Replaces an earlier entry, because a client may use the id of a removed task again. */
  put(key: string, records: Buffer): void {
    this.drop(key);
    if (records.length > this.bytesMax) return;
    // A slice keeps its whole underlying buffer alive. Large ones usually fill it together.
    const { buffer, length } = records;
    const isShared = length >= sharedBytesMin && buffer.byteLength <= this.bytesMax / 8;
    const kept = !isShared && buffer.byteLength > 2 * length ? this.kept.copy(records) : records;
    this.entries.set(key, kept);
    this.bytes += this.charge(kept, 1);
    if (this.bytes <= this.bytesMax) return;
    // Evict in bulk, because each new iterator first skips the holes left by deleted entries.
    for (const [oldestKey, oldest] of this.entries) {
      if (this.bytes <= this.bytesMax * lowWatermark) return;
      this.delete(oldestKey, oldest);
    }
  }

  drop(key: string): void {
    const records = this.entries.get(key);
    if (records) this.delete(key, records);
  }

  private delete(key: string, records: Buffer): void {
    this.entries.delete(key);
    this.bytes -= this.charge(records, -1);
  }

  /** Returns the memory that adding or removing an entry affects. A shared buffer counts once. */
  private charge({ buffer, length }: Buffer, change: 1 | -1): number {
    if (length < sharedBytesMin) return length + entryBytes;
    const before = this.slices.get(buffer) ?? 0;
    if (before + change === 0) this.slices.delete(buffer);
    else this.slices.set(buffer, before + change);
    return (before === 0 || before + change === 0 ? buffer.byteLength : 0) + entryBytes;
  }
}
