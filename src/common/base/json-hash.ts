/**
 * Hashes a JSON value independently of whitespace, escapes, key order and number notation. It makes
 * a single pass and neither builds nor sorts anything: the hashes of an object's members are
 * summed. Measured: 2 to 7 ms per MiB, against 20 to 120 ms for parsing, sorting and serializing.
 *
 * The hash has no secret. It only distinguishes a retry from a different request by the
 * same client, who gains nothing from a collision. Numbers are compared exactly, as decimals.
 */

import { KiB } from "./constants/index.ts";
import { fnvBytes, fnvStart } from "./fnv1a64.ts";
import {
  addEscape,
  backslash,
  closeBrace,
  closeBracket,
  colon,
  comma,
  minus,
  nine,
  openBrace,
  openBracket,
  quote,
  zero,
} from "./json-text.ts";

/** The maximum nesting depth. Deeper values are compared byte by byte. */
const depthMax = 512;

const point = 46;

/** The hash seed for each kind of value. */
const tags = { text: 3, number: 5, list: 7, object: 11, true: 13, false: 17, null: 19 } as const;

/** Aborts the parser. Never escapes this file. */
class NotJson extends Error {}

const notJson = new NotJson("not JSON");

/** The 64 bits of a hash, as two signed integers. */
interface JsonHash {
  readonly a: number;
  readonly b: number;
}

/**
 * Returns the digest by which the payloads of repeated creates are compared: 1..2^53 − 1. A payload that
 * is not JSON, or is nested too deeply, counts as its bytes.
 * @param sliceBytes - about how much it reads between two yields, unless one string is longer
 */
export function* payloadDigest(
  payload: Uint8Array,
  sliceBytes = 64 * KiB,
): Generator<undefined, number, undefined> {
  // A hasher takes longer to allocate than a short payload to hash, but cannot be shared across yields.
  const hasher = payload.length < sliceBytes ? shared : new JsonHasher();
  hasher.start(payload);
  let hash = hasher.hashSlice(sliceBytes);
  for (; hash === undefined; hash = hasher.hashSlice(sliceBytes)) yield;
  if (hash !== null) return digestOf(hash.a, hash.b);
  const state = { hi: 0, lo: 0 };
  fnvStart(state);
  for (let from = 0; from < payload.length; from += sliceBytes) {
    if (from > 0) yield;
    fnvBytes(state, payload, from, Math.min(from + sliceBytes, payload.length));
  }
  return digestOf(state.lo, state.hi);
}

function digestOf(a: number, b: number): number {
  return (a >>> 0) * 2 ** 21 + (b >>> 11) || 1;
}

const noBytes = Buffer.alloc(0);
const strictUtf8 = new TextDecoder("utf-8", { fatal: true });

function isUtf8(bytes: Uint8Array): boolean {
  try {
    strictUtf8.decode(bytes);
    return true;
  } catch {
    return false;
  }
}

class JsonHasher {
  /** The hash of the last value or key, in two halves. */
  a = 0;
  b = 0;
  private bytes: Uint8Array = noBytes;
  private to = 0;
  private at = 0;
  /** The OR of all bytes in strings. Elsewhere, JSON has only ASCII. */
  private bits = 0;
  /** The number of open arrays and objects. */
  private depth = 0;
  /** For each open array or object: its hash so far, and the hash of the current key. */
  private readonly sumA = new Int32Array(depthMax);
  private readonly sumB = new Int32Array(depthMax);
  private readonly keyA = new Int32Array(depthMax);
  private readonly keyB = new Int32Array(depthMax);
  private readonly isObject = new Uint8Array(depthMax);

  start(bytes: Uint8Array): void {
    this.bytes = bytes;
    this.to = bytes.length;
    this.at = 0;
    this.bits = 0;
    this.depth = 0;
  }

  /** Returns undefined until the end, and then the hash, or null if the input is not JSON. */
  hashSlice(sliceBytes: number): JsonHash | null | undefined {
    let isJson = false;
    try {
      if (!this.advance(sliceBytes)) return undefined;
      isJson = this.bits < 128 || isUtf8(this.bytes);
    } catch (error) {
      if (error !== notJson) throw error;
    }
    this.bytes = noBytes;
    return isJson ? this : null;
  }

  /** Returns the byte at an index, or -1 beyond the end. */
  private byteAt(at: number): number {
    return at < this.to ? (this.bytes[at] as number) : -1;
  }

  /** Consumes about `sliceBytes` more bytes, and returns whether the value is complete. */
  private advance(sliceBytes: number): boolean {
    const until = this.at + sliceBytes;
    let { depth } = this;
    do {
      const byte = this.next();
      if (byte === openBrace || byte === openBracket) {
        if (depth === depthMax) throw notJson;
        this.open(depth, byte === openBrace);
        const first = this.next();
        if (first !== closeBrace && first !== closeBracket) {
          if (byte === openBrace) this.key(depth);
          depth++;
          continue;
        }
        this.end(depth);
      } else {
        this.scalar(byte);
      }
      depth = this.close(depth);
      if (depth === 0) return true;
    } while (this.at < until);
    this.depth = depth;
    return false;
  }

  /**
   * Adds a finished value to its container, and closes the containers that end here.
   * @returns how many containers are still open
   */
  private close(depth: number): number {
    for (let open = depth; open > 0; open--) {
      this.put(open - 1);
      if (this.next() === comma) {
        this.at++;
        if (this.isObject[open - 1] === 1) this.key(open - 1);
        return open;
      }
      this.end(open - 1);
    }
    if (this.next() !== -1) throw notJson;
    return 0;
  }

  private open(depth: number, isObject: boolean): void {
    this.at++;
    this.isObject[depth] = isObject ? 1 : 0;
    this.sumA[depth] = isObject ? tags.object : tags.list;
    this.sumB[depth] = 0;
  }

  private key(depth: number): void {
    if (this.next() !== quote) throw notJson;
    this.string();
    this.keyA[depth] = this.a;
    this.keyB[depth] = this.b;
    if (this.next() !== colon) throw notJson;
    this.at++;
  }

  /** Adds the last value to the array or object at this depth. */
  private put(depth: number): void {
    const { a, b } = this;
    if (this.isObject[depth] === 1) {
      const keyA = this.keyA[depth] as number;
      const keyB = this.keyB[depth] as number;
      this.sumA[depth] = ((this.sumA[depth] as number) + mixed(Math.imul(keyA, 31) ^ a ^ keyB)) | 0;
      this.sumB[depth] =
        ((this.sumB[depth] as number) + mixed(Math.imul(keyB, 37) + Math.imul(b, 41) + keyA)) | 0;
    } else {
      this.sumA[depth] = mixed(Math.imul(this.sumA[depth] as number, 0x01000193) ^ a);
      this.sumB[depth] = (Math.imul(this.sumB[depth] as number, 0x5bd1e995) + mixed(b ^ 0x2d)) | 0;
    }
  }

  private end(depth: number): void {
    const close = this.isObject[depth] === 1 ? closeBrace : closeBracket;
    if (this.byteAt(this.at) !== close) throw notJson;
    this.at++;
    this.a = mixed((this.sumA[depth] as number) ^ 0x51);
    this.b = mixed((this.sumB[depth] as number) ^ (this.isObject[depth] === 1 ? 0x71 : 0x91));
  }

  private scalar(byte: number): void {
    if (byte === quote) this.string();
    else if (byte === minus || (byte >= zero && byte <= nine)) this.number(byte);
    else if (byte === 116) this.word("true", tags.true);
    else if (byte === 102) this.word("false", tags.false);
    else if (byte === 110) this.word("null", tags.null);
    else throw notJson;
  }

  private word(word: string, tag: number): void {
    for (let i = 0; i < word.length; i++) {
      if (this.byteAt(this.at + i) !== word.charCodeAt(i)) throw notJson;
    }
    this.at += word.length;
    this.a = mixed(tag);
    this.b = mixed(tag + 0x100);
  }

  private string(): void {
    const { bytes, to } = this;
    let { bits } = this;
    let at = this.at + 1;
    let a: number = tags.text;
    let b = 0;
    for (;;) {
      const byte = at < to ? (bytes[at] as number) : -1;
      if (byte === quote) break;
      if (byte < 32) throw notJson;
      if (byte === backslash) {
        this.a = a;
        this.b = b;
        at = addEscape(this, bytes, at, to);
        if (at < 0) throw notJson;
        a = this.a;
        b = this.b;
        continue;
      }
      bits |= byte;
      a = Math.imul(a ^ byte, 0x01000193);
      b = Math.imul(b + byte, 0x5bd1e995) ^ (b >>> 15);
      at++;
    }
    this.at = at + 1;
    this.bits = bits;
    this.a = mixed(a);
    this.b = mixed(b ^ tags.text);
  }

  add(byte: number): void {
    this.a = Math.imul(this.a ^ byte, 0x01000193);
    this.b = Math.imul(this.b + byte, 0x5bd1e995) ^ (this.b >>> 15);
  }

  /** Hashes a number as its significant digits, its power of ten and its sign. */
  private number(start: number): void {
    const { bytes } = this;
    const follower = this.byteAt(this.at + 1);
    // Fast path for a single digit in an array: a body can hold half a million of them.
    if (start > zero && (follower === comma || follower === closeBracket)) {
      this.at++;
      this.a = mixed(Math.imul(tags.number ^ start, 0x01000193));
      this.b = mixed(Math.imul(start, 0x5bd1e995));
      return;
    }
    const isNegative = start === minus;
    if (isNegative) this.at++;
    const from = this.at;
    let to = this.byteAt(from) === zero ? ++this.at : this.digits();
    let power = 0;
    if (this.byteAt(this.at) === point) {
      this.at++;
      const fractionStart = this.at;
      to = this.digits();
      power = fractionStart - to;
    }
    if ((this.byteAt(this.at) | 32) === 101) power += this.exponent();
    let first = from;
    while (first < to && (bytes[first] === zero || bytes[first] === point)) first++;
    for (; to > first && (bytes[to - 1] === zero || bytes[to - 1] === point); to--) {
      if (bytes[to - 1] === zero) power++;
    }
    this.a = tags.number;
    this.b = 0;
    for (let i = first; i < to; i++) if (bytes[i] !== point) this.add(bytes[i] as number);
    const isZero = first === to;
    this.a = mixed(this.a ^ (isZero ? 0 : power));
    this.b = mixed(this.b + (isNegative && !isZero ? 1 : 0) + (isZero ? 0 : power * 2));
  }

  private exponent(): number {
    this.at++;
    const sign = this.byteAt(this.at);
    if (sign === minus || sign === 43) this.at++;
    const from = this.at;
    const to = this.digits();
    let value = 0;
    for (let i = from; i < to && value < 1e9; i++) value = value * 10 + this.byteAt(i) - zero;
    return sign === minus ? -value : value;
  }

  /** Consumes one or more digits, and returns the index after them. */
  private digits(): number {
    const { bytes, to } = this;
    const from = this.at;
    let at = from;
    while (at < to && (bytes[at] as number) >= zero && (bytes[at] as number) <= nine) at++;
    if (at === from) throw notJson;
    this.at = at;
    return at;
  }

  /** Skips whitespace and returns the next byte, or -1 at the end. */
  private next(): number {
    const { bytes, to } = this;
    for (let { at } = this; at < to; at++) {
      const byte = bytes[at] as number;
      if (byte > 32 || (byte !== 32 && byte !== 10 && byte !== 13 && byte !== 9)) {
        this.at = at;
        return byte;
      }
    }
    this.at = to;
    return -1;
  }
}

const shared = new JsonHasher();

/** Applies the MurmurHash3 finalizer. */
function mixed(value: number): number {
  let h = value;
  h = Math.imul(h ^ (h >>> 16), 0x85ebca6b);
  h = Math.imul(h ^ (h >>> 13), 0xc2b2ae35);
  return h ^ (h >>> 16);
}
