/**
 * A split block Bloom filter, as in Apache Parquet. A key sets one bit in each of the eight words of
 * one block, so an operation touches a single cache line.
 *
 * False positives: 0.02% with 24 bits per key, 0.6% with 12, and 3% with 8.
 */

const blockWords = 8;
const salts = Int32Array.of(
  0x47b6137b,
  0x44974d91,
  0x8824ad5b,
  0xa2b7289d,
  0x705495c7,
  0x2df1424b,
  0x9efc4947,
  0x5c6bfb31,
);

/** Returns the hash of the key `bytes[from..to)`: FNV-1a with the finalizer of MurmurHash3. */
export function bloomHash(bytes: Uint8Array, from: number, to: number): number {
  let hash = 0x811c9dc5 | 0;
  for (let i = from; i < to; i++) hash = Math.imul(hash ^ (bytes[i] as number), 0x01000193);
  hash = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b);
  hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35);
  return hash ^ (hash >>> 16);
}

export class BloomFilter {
  readonly #words: Int32Array;
  readonly #blocks: number;

  /** @param bytes - the size, which is rounded down to a multiple of 32, and is at least 32 */
  constructor(bytes: number) {
    this.#blocks = Math.max(1, Math.floor(bytes / (4 * blockWords)));
    this.#words = new Int32Array(this.#blocks * blockWords);
  }

  get bytes(): number {
    return this.#words.byteLength;
  }

  /** Adds a hash. Returns false if the filter appeared to have it already. */
  add(hash: number): boolean {
    const words = this.#words;
    const at = this.#blockAt(hash);
    let added = 0;
    for (let i = 0; i < blockWords; i++) {
      const bit = bitOf(hash, i);
      const word = words[at + i] as number;
      added |= bit & ~word;
      words[at + i] = word | bit;
    }
    return added !== 0;
  }

  mayHave(hash: number): boolean {
    const at = this.#blockAt(hash);
    for (let i = 0; i < blockWords; i++) {
      if (((this.#words[at + i] as number) & bitOf(hash, i)) === 0) return false;
    }
    return true;
  }

  #blockAt(hash: number): number {
    return ((hash >>> 1) % this.#blocks) * blockWords;
  }
}

function bitOf(hash: number, word: number): number {
  return 1 << (Math.imul(hash, salts[word] as number) >>> 27);
}
