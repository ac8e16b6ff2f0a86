/**
 * Detects duplicate keys in JSON objects. A key is represented by two seeded 32-bit hashes of its
 * decoded value. An accidental collision has a probability of 2^-64, and a deliberate one only
 * fails the sender's own request.
 */

import { addEscape, backslash } from "../../base/json-text.ts";

const startB = 0x9e3779b9;
const smallObject = 16;
const keptKeys = 4096;
const noTable = new Int32Array(0);
/** Tables of this size are pooled. Most objects that need a table need no larger one. */
const commonSlots = 128;
const keptTables = 64;

/** The hash of the most recently read key. */
export class KeyHash {
  a = 0;
  b = 0;
  isEscaped = false;

  equals(other: KeyHash): boolean {
    return this.a === other.a && this.b === other.b;
  }

  /** Hashes the key bytes[from..to), the content of a valid JSON string. */
  read(bytes: Uint8Array, from: number, to: number, seed: number, isEscaped: boolean): void {
    let a = seed;
    let b = seed ^ startB;
    this.isEscaped = isEscaped;
    if (isEscaped) {
      this.a = a;
      this.b = b;
      for (let i = from; i < to;) {
        if (bytes[i] === backslash) i = addEscape(this, bytes, i, to);
        else this.add(bytes[i++] as number);
      }
      ({ a, b } = this);
    } else {
      for (let i = from; i < to; i++) {
        const byte = bytes[i] as number;
        a = Math.imul(a ^ byte, 0x01000193);
        b = Math.imul(b + byte, 0x85ebca6b) ^ (b >>> 15);
      }
    }
    this.a = a;
    this.b = b ^ (to > from ? b >>> 16 : 0);
  }

  add(byte: number): void {
    this.a = Math.imul(this.a ^ byte, 0x01000193);
    this.b = Math.imul(this.b + byte, 0x85ebca6b) ^ (this.b >>> 15);
  }
}

export function hashString(text: string, seed: number): KeyHash {
  const hash = new KeyHash();
  const bytes = Buffer.from(text);
  hash.read(bytes, 0, bytes.length, seed, false);
  return hash;
}

/**
 * The keys of the currently open objects, innermost last. Small objects are searched linearly. From
 * 17 keys on, an object gets a hash table of key indexes.
 */
export class KeySet {
  private a = new Int32Array(keptKeys);
  private b = new Int32Array(keptKeys);
  private top = 0;
  /** Tables by the index of their object's first key. */
  private readonly tables = new Map<number, Int32Array>();
  /** Cleared tables of `commonSlots`. Allocating one per object took a third of the time. */
  private readonly spare: Int32Array[] = [];

  /** Clears the set and releases any memory that a large body needed. */
  reset(): void {
    this.top = 0;
    if (this.tables.size > 0) this.tables.clear();
    if (this.a.length > keptKeys) {
      this.a = new Int32Array(keptKeys);
      this.b = new Int32Array(keptKeys);
    }
  }

  /** Opens an object and returns the index of its first key. */
  open(): number {
    return this.top;
  }

  /** Forgets the keys of the innermost object. */
  close(base: number): void {
    if (this.top - base > smallObject) this.dropTable(base);
    this.top = base;
  }

  private dropTable(base: number): void {
    const table = this.tables.get(base);
    this.tables.delete(base);
    if (table?.length !== commonSlots || this.spare.length === keptTables) return;
    table.fill(0);
    this.spare.push(table);
  }

  /** @returns false if the object already has the key */
  add(base: number, key: KeyHash): boolean {
    const count = this.top - base;
    if (count < smallObject) {
      for (let i = base; i < this.top; i++) {
        if (this.a[i] === key.a && this.b[i] === key.b) return false;
      }
      this.push(key);
      return true;
    }
    let table = this.tables.get(base) ?? noTable;
    if (table.length < 2 * (count + 1)) {
      table = this.build(base, 8 * count);
      this.tables.set(base, table);
    }
    const slot = this.find(table, key.a, key.b);
    if (table[slot] !== 0) return false;
    this.push(key);
    table[slot] = this.top;
    return true;
  }

  private push(key: KeyHash): void {
    if (this.top === this.a.length) {
      this.a = grown(this.a);
      this.b = grown(this.b);
    }
    this.a[this.top] = key.a;
    this.b[this.top] = key.b;
    this.top++;
  }

  private build(base: number, minSlots: number): Int32Array {
    let size = commonSlots;
    while (size < minSlots) size *= 2;
    const spare = size === commonSlots ? this.spare.pop() : undefined;
    const table = spare ?? new Int32Array(size);
    for (let i = base; i < this.top; i++) {
      table[this.find(table, this.a[i] as number, this.b[i] as number)] = i + 1;
    }
    return table;
  }

  /** Returns the key's slot, or the empty slot where it belongs. Slots hold index + 1. */
  private find(table: Int32Array, a: number, b: number): number {
    const mask = table.length - 1;
    let slot = (b ^ (b >>> 15) ^ a) & mask;
    for (;;) {
      const index = (table[slot] as number) - 1;
      if (index < 0 || (this.a[index] === a && this.b[index] === b)) return slot;
      slot = (slot + 1) & mask;
    }
  }
}

function grown(array: Int32Array<ArrayBuffer>): Int32Array<ArrayBuffer> {
  const larger = new Int32Array(array.length * 2);
  larger.set(array);
  return larger;
}
