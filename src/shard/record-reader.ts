import { Slab } from "../base/slab.ts";
import type { TaskBlock } from "../queue/state/block.ts";
import { keyBytes, prefixes } from "../queue/state/keys.ts";
import type { State } from "../queue/state/state.ts";
import type { Kv } from "../storage/kv.ts";

export class RecordReader {
  readonly cache: PayloadCache;
  private readonly state: State;
  private readonly kv: Kv;

  constructor(state: State, kv: Kv, cacheBytes: number) {
    this.cache = new PayloadCache(cacheBytes);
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

  /** Reads records that are not in memory. Returns undefined if the block no longer exists. */
  async read(blockKey: string): Promise<Buffer | undefined> {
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
