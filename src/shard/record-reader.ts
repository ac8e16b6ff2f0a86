import { KiB } from "../base/constants/index.ts";
import { Slab } from "../base/slab.ts";
import type { TaskBlock } from "../queue/state/block.ts";
import { keyBytes, prefixes } from "../queue/state/keys.ts";
import type { State } from "../queue/state/state.ts";
import type { Kv } from "../storage/kv.ts";

/** Reads up to this size never wait for others. */
const smallReadBytes = 64 * KiB;

export class RecordReader {
  readonly cache: PayloadCache;
  private readonly state: State;
  private readonly kv: Kv;
  private readonly readingBytesMax: number;
  /** The size of the large reads in progress, and those that wait for them, in order. */
  private readingBytes = 0;
  private readonly waiting: { readonly bytes: number; start(): void }[] = [];

  constructor(state: State, kv: Kv, cacheBytes: number) {
    this.cache = new PayloadCache(cacheBytes);
    this.readingBytesMax = cacheBytes;
    this.state = state;
    this.kv = kv;
  }

  /** Returns undefined if the records must be read from the store. */
  inMemory(block: TaskBlock): Buffer | undefined {
    if (block.inlineRecords) return block.inlineRecords;
    const unsaved = this.state.overlay.get(prefixes.payload + block.key);
    if (!unsaved) return this.cache.get(block.key);
    return Buffer.from(unsaved.buffer, unsaved.byteOffset, unsaved.length);
  }

  /**
   * Reads records that are not in memory. Returns undefined if the block no longer exists. Large
   * reads are queued, because the claims of one log entry can request a gigabyte.
   */
  read({ key, recordBytes: bytes }: TaskBlock): Promise<Buffer | undefined> {
    if (bytes <= smallReadBytes) return this.readNow(key);
    return new Promise<void>((start) => {
      this.waiting.push({ bytes, start });
      this.startReads();
    })
      .then(() => this.cache.get(key) ?? this.readNow(key))
      .finally(() => {
        this.readingBytes -= bytes;
        this.startReads();
      });
  }

  private startReads(): void {
    for (let next = this.waiting[0]; next; next = this.waiting[0]) {
      if (this.readingBytes > 0 && this.readingBytes + next.bytes > this.readingBytesMax) return;
      this.waiting.shift();
      this.readingBytes += next.bytes;
      next.start();
    }
  }

  private async readNow(blockKey: string): Promise<Buffer | undefined> {
    const records = await this.kv.get(keyBytes(prefixes.payload + blockKey));
    if (records) this.cache.put(blockKey, records);
    return records;
  }
}

/**
 * A FIFO cache, limited by bytes, of the task records of recent blocks, so that a claim soon after
 * a create needs no read. The rows are immutable, so entries never go stale.
 */

/** The overhead of an entry: its key, buffer object and map slot. */
const entryBytes = 320;
/** The fraction of a full cache that remains after eviction. */
const lowWatermark = 0.98;

export class PayloadCache {
  private readonly entries = new Map<string, Buffer>();
  private readonly kept = new Slab();
  private readonly bytesMax: number;
  private bytes = 0;

  constructor(bytesMax: number) {
    this.bytesMax = bytesMax;
  }

  get(blockKey: string): Buffer | undefined {
    return this.entries.get(blockKey);
  }

  put(blockKey: string, records: Buffer): void {
    if (records.length > this.bytesMax || this.entries.has(blockKey)) return;
    // A slice would keep its whole underlying buffer alive.
    const isSlice = records.buffer.byteLength > 2 * records.length;
    this.entries.set(blockKey, isSlice ? this.kept.copy(records) : records);
    this.bytes += records.length + entryBytes;
    if (this.bytes <= this.bytesMax) return;
    // Evict in bulk, because each new iterator first skips the holes left by deleted entries.
    for (const [key, oldest] of this.entries) {
      if (this.bytes <= this.bytesMax * lowWatermark) return;
      this.entries.delete(key);
      this.bytes -= oldest.length + entryBytes;
    }
  }
}
