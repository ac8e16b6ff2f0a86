/**
 * Knows which keys a store does not have. The keys of each prefix are divided into ranges, and a
 * range is either a gap, about which nothing is known, or has a Bloom filter.
 *
 *     gap ──misses──► scan ──► filter ──full, and misses──► scan
 *      ▲                         │
 *      └───────── unused ────────┘
 *
 * A *miss* is a read that reached the store and found nothing. After enough misses in a gap or in a
 * full filter, the keys on both sides of the last one are scanned into a new filter, which also
 * forgets deleted keys. What the scan does not reach becomes a gap. So only the parts of the key
 * space in which absent keys are read cost anything, and nothing is stored or loaded at startup.
 *
 * Invariant: a filter has every key of its range that is in the store or in the write in flight. A
 * key that a scan does not return was written after the scan began, or was in flight at that time,
 * and both kinds are added to the scan's result.
 */
import { ByteReader } from "../../common/base/bytes.ts";
import { BloomFilter, bloomHash } from "./bloom-filter.ts";
import type { KvKeyRange } from "./kv.ts";

export interface KeyFilterOptions {
  /** The memory of all filters. Beyond it, gaps remain. */
  readonly bytesMax: number;
  /** The misses in a range after which it is scanned. */
  readonly scanMisses: number;
  /** The keys that a scan reads on each side of a miss. */
  readonly scanKeys: number;
  /** The keys per read of the store, which bounds the work per event-loop iteration. */
  readonly chunkKeys: number;
  /** A filter is dropped if it has spared no read during this many lookups. */
  readonly idleLookups: number;
}

/**
 * A filter covers up to 32,000 keys, and a chunk takes about a millisecond. At 10,000 creates per
 * second, an unused filter is dropped after seven minutes.
 */
export const defaultScans = {
  scanMisses: 128,
  scanKeys: 16_000,
  chunkKeys: 1_000,
  idleLookups: 4_000_000,
} as const;

/** A new filter has 24 bits per key, and is full when its keys have doubled. */
const bytesPerKey = 3;
/** The smallest filter is sized for this fraction of `scanKeys`, which bounds the number of ranges. */
const smallestShare = 1 / 16;

/** The keys from `gte` up to the next range, or to the end of the prefix. */
class KeyRange {
  readonly gte: Buffer;
  filter: BloomFilter | null = null;
  /** The number of keys that can be added until the filter is full. */
  capacity = 0;
  misses: number;
  /** The number of the last lookup whose read the filter spared. */
  usedAt = 0;

  constructor(gte: Buffer, misses: number) {
    this.gte = gte;
    this.misses = misses;
  }
}

interface Scan {
  readonly range: KeyRange;
  /** The hashes of the keys that were read, or written to the range meanwhile. */
  readonly hashes: number[];
}

export class KeyFilter {
  /** The memory of all filters. */
  bytes = 0;
  readonly #options: KeyFilterOptions;
  readonly #readKeys: (range: KvKeyRange) => Promise<Buffer[]>;
  /** The ranges of each first byte, in key order; undefined until its first miss. */
  readonly #prefixes = new Array<KeyRange[] | undefined>(256).fill(undefined);
  #lookups = 0;
  #scan: Scan | null = null;
  #inFlight: Buffer | null = null;

  /** @param readKeys - reads the store. If it rejects, the store has failed or is closed. */
  constructor(readKeys: (range: KvKeyRange) => Promise<Buffer[]>, options: KeyFilterOptions) {
    this.#readKeys = readKeys;
    this.#options = options;
  }

  /** Returns true only if the store does not have the key. */
  excludes(key: Uint8Array): boolean {
    this.#lookups++;
    const range = this.#rangeOf(key, 0, key.length);
    if (!range?.filter || range.filter.mayHave(bloomHash(key, 0, key.length))) return false;
    range.usedAt = this.#lookups;
    return true;
  }

  /** Records a miss, and starts a scan if it is worthwhile. */
  missed(key: Uint8Array): void {
    const prefix = key[0];
    // The keys of the last prefix have no upper bound.
    if (prefix === undefined || prefix === 255) return;
    this.#prefixes[prefix] ??= [new KeyRange(Buffer.of(prefix), 0)];
    const range = this.#rangeOf(key, 0, key.length) as KeyRange;
    if (++range.misses < this.#options.scanMisses || range.capacity > 0 || this.#scan) return;
    range.misses = 0;
    this.#dropUnused();
    // After a failure `#scan` stays set. The store reports the error to its next caller.
    this.#scanAround(Buffer.from(key)).catch(() => undefined);
  }

  /**
   * Call before a write starts, and `written` after it has succeeded.
   * @param keys - the keys that it puts, each preceded by its length as a varint
   */
  writing(keys: Buffer): void {
    this.#inFlight = keys;
    const input = new ByteReader(keys);
    while (input.left > 0) {
      const length = input.varint();
      const from = input.at;
      input.skip(length);
      const range = this.#rangeOf(keys, from, input.at);
      if (!range) continue;
      const hash = bloomHash(keys, from, input.at);
      if (range.filter?.add(hash)) range.capacity--;
      if (this.#scan?.range === range) this.#scan.hashes.push(hash);
    }
  }

  written(): void {
    this.#inFlight = null;
  }

  #rangeOf(bytes: Uint8Array, from: number, to: number): KeyRange | undefined {
    const ranges = from < to ? this.#prefixes[bytes[from] as number] : undefined;
    if (ranges === undefined) return undefined;
    let low = 0;
    for (let high = ranges.length - 1; low < high;) {
      const middle = (low + high + 1) >> 1;
      if (isBefore(bytes, from, to, (ranges[middle] as KeyRange).gte)) high = middle - 1;
      else low = middle;
    }
    return ranges[low];
  }

  /** Gives the keys on both sides of `key` a new filter. Nothing else changes the ranges meanwhile. */
  async #scanAround(key: Buffer): Promise<void> {
    const { bytesMax, scanKeys, scanMisses } = this.#options;
    const prefix = key[0] as number;
    const ranges = this.#prefixes[prefix] as KeyRange[];
    const range = this.#rangeOf(key, 0, key.length) as KeyRange;
    const freeBytes = bytesMax - this.bytes + (range.filter?.bytes ?? 0);
    if (!range.filter && freeBytes < 2 * scanKeys * bytesPerKey) return;
    const at = ranges.indexOf(range);
    const end = ranges[at + 1]?.gte ?? Buffer.of(prefix + 1);
    const hashes: number[] = [];
    this.#scan = { range, hashes };
    if (this.#inFlight) this.writing(this.#inFlight);
    const gte = await this.#scanSide(range.gte, key, true, hashes);
    const lt = await this.#scanSide(key, end, false, hashes);

    const keys = Math.max(hashes.length, scanKeys * smallestShare);
    const covered = new KeyRange(gte, 0);
    covered.filter = new BloomFilter(Math.min(keys * bytesPerKey, freeBytes));
    for (const hash of hashes) covered.filter.add(hash);
    covered.capacity = keys;
    covered.usedAt = this.#lookups;
    this.bytes += covered.filter.bytes - (range.filter?.bytes ?? 0);
    // What has just lost its filter is scanned at its next miss.
    const misses = range.filter ? scanMisses : 0;
    const before = gte.equals(range.gte) ? [] : [new KeyRange(range.gte, misses)];
    const after = lt.equals(end) ? [] : [new KeyRange(lt, misses)];
    ranges.splice(at, 1, ...before, covered, ...after);
    this.#scan = null;
  }

  /** Hashes up to `scanKeys` keys from one end of a range. Returns the bound that it has reached. */
  async #scanSide(from: Buffer, to: Buffer, reverse: boolean, hashes: number[]): Promise<Buffer> {
    const { scanKeys, chunkKeys: limit } = this.#options;
    let [gte, lt] = [from, to];
    for (let count = 0; count < scanKeys; count += limit) {
      const keys = await this.#readKeys({ gte, lt, limit, reverse });
      for (const key of keys) hashes.push(bloomHash(key, 0, key.length));
      const last = keys[limit - 1];
      if (last === undefined) return reverse ? from : to;
      // Not from Node's pool, because a bound would keep its whole slab alive.
      const bound = Buffer.alloc(last.length + (reverse ? 0 : 1));
      last.copy(bound);
      if (reverse) lt = bound;
      else gte = bound;
    }
    return reverse ? lt : gte;
  }

  /** Drops the filters that have long been unused, and merges adjacent gaps. */
  #dropUnused(): void {
    const usedAtMin = this.#lookups - this.#options.idleLookups;
    for (const ranges of this.#prefixes) {
      if (ranges === undefined) continue;
      let kept = 0;
      for (const range of ranges) {
        if (range.filter && range.usedAt < usedAtMin) {
          this.bytes -= range.filter.bytes;
          range.filter = null;
          range.capacity = 0;
        }
        if (range.filter || kept === 0 || ranges[kept - 1]?.filter) ranges[kept++] = range;
      }
      ranges.length = kept;
    }
  }
}

/** Returns whether the key `bytes[from..to)` sorts before `bound`, which has the same first byte. */
function isBefore(bytes: Uint8Array, from: number, to: number, bound: Buffer): boolean {
  const shared = Math.min(to - from, bound.length);
  for (let i = 1; i < shared; i++) {
    const difference = (bytes[from + i] as number) - (bound[i] as number);
    if (difference !== 0) return difference < 0;
  }
  return to - from < bound.length;
}
