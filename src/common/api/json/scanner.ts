/**
 * Scans and validates JSON (RFC 8259) in a buffer without building values. reader.ts, which extends
 * it, lists what is rejected beyond the grammar.
 */

import { constants } from "../../base/constants/index.ts";
import { QueueError } from "../../base/errors.ts";
import {
  backslash,
  closeBrace,
  closeBracket,
  colon,
  comma,
  hexValue,
  minus,
  nine,
  openBrace,
  openBracket,
  quote,
  shortEscapes,
  zero,
} from "../../base/json-text.ts";
import { hashString, KeyHash, KeySet } from "./keys.ts";

const noBytes = Buffer.alloc(0);

/** 1 for each byte that a string may contain without an escape. */
const unescaped = Uint8Array.from({ length: 256 }, (_, byte) =>
  byte < 32 || byte === quote || byte === backslash ? 0 : 1,
);

/**
 * Returns the offset of the first quote, backslash or control character, or `end`. Testing four bytes
 * per branch takes 0.7 ns per byte, against 2 ns for one.
 */
function unescapedEnd(bytes: Buffer, from: number, end: number): number {
  let at = from;
  for (; at + 4 <= end; at += 4) {
    const all =
      (unescaped[bytes[at] as number] as number) &
      (unescaped[bytes[at + 1] as number] as number) &
      (unescaped[bytes[at + 2] as number] as number) &
      (unescaped[bytes[at + 3] as number] as number);
    if (all === 0) break;
  }
  while (at < end && unescaped[bytes[at] as number] === 1) at++;
  return at;
}

/** The scanner's state. A scanner serves one call at a time. */
export class JsonScanner {
  protected bytes: Buffer = noBytes;
  protected at = 0;
  protected end = 0;
  /** Current and maximum nesting depth. */
  protected depth = 0;
  protected depthMax: number = constants.jsonDepth;
  /** Per depth, for the path in errors: the key's byte range, or -1 and the list index. */
  protected readonly pathFrom = new Int32Array(2 * constants.jsonDepth + 2);
  protected readonly pathTo = new Int32Array(2 * constants.jsonDepth + 2);
  /** Per depth that `walk` entered: the index of its first key in `keys`, or -1 for a list. */
  private readonly keysFrom = new Int32Array(2 * constants.jsonDepth + 2);
  private readonly inConstructor = new Uint8Array(2 * constants.jsonDepth + 2);
  /** Depth of the value that `walk` is scanning. */
  private baseDepth = 0;
  protected readonly key = new KeyHash();
  protected readonly protoHash: KeyHash;
  protected readonly constructorHash: KeyHash;
  private readonly prototypeHash: KeyHash;
  private readonly keys = new KeySet();
  protected readonly seed: number;
  protected isStrict = true;

  /** @param seed - 32 secret bits that make key hashes unpredictable */
  constructor(seed: number) {
    this.seed = seed | 0;
    this.protoHash = hashString("__proto__", this.seed);
    this.constructorHash = hashString("constructor", this.seed);
    this.prototypeHash = hashString("prototype", this.seed);
  }

  /** @param isStrict - whether to apply the rules beyond the grammar */
  protected start(bytes: Buffer, from: number, to: number, isStrict: boolean): void {
    this.bytes = bytes;
    this.at = from;
    this.end = to;
    this.isStrict = isStrict;
    this.depth = 0;
    this.depthMax = constants.jsonDepth;
    this.keys.reset();
  }

  /** Releases the buffer. */
  protected stop(): void {
    this.bytes = noBytes;
  }

  /** Skips the value at the current offset. */
  protected skip(): void {
    this.begin();
    while (!this.walk(this.end));
  }

  /** Marks the value at the current offset as the one that `walk` scans. */
  protected begin(): void {
    this.baseDepth = this.depth;
  }

  /**
   * Scans until the value ends, or until the next element at or after the offset `until`. Scalars
   * are never split.
   * @returns whether the value has ended
   */
  protected walk(until: number): boolean {
    do {
      const byte = this.peek();
      const isEntered =
        byte === openBrace ? this.enterObject() : byte === openBracket ? this.enterList() : false;
      if (isEntered) continue;
      if (byte !== openBrace && byte !== openBracket) this.skipScalar(byte);
      // Close every container that ends here.
      while (this.depth > this.baseDepth && !this.nextElement()) this.leaveOpen();
      if (this.depth === this.baseDepth) return true;
    } while (this.at < until);
    return false;
  }

  private skipScalar(byte: number): void {
    switch (byte) {
      case quote:
        this.skipString();
        break;
      case 116:
        this.word("true");
        break;
      case 102:
        this.word("false");
        break;
      case 110:
        this.word("null");
        break;
      default:
        this.skipNumber();
    }
  }

  /** Enters an object and moves to its first value. If it is empty, leaves it and returns false. */
  private enterObject(): boolean {
    const isConstructor =
      this.isStrict &&
      this.depth > 0 &&
      this.pathFrom[this.depth] !== -1 &&
      this.isConstructorKey();
    this.enter();
    const { depth } = this;
    this.keysFrom[depth] = this.keys.open();
    this.inConstructor[depth] = isConstructor ? 1 : 0;
    if (this.next() === closeBrace) {
      this.leaveOpen();
      return false;
    }
    this.member();
    return true;
  }

  /** Reads a key of the innermost object, up to the start of its value. */
  private member(): void {
    const { depth } = this;
    this.readKey();
    if (this.isStrict)
      this.checkKey(this.keysFrom[depth] as number, this.inConstructor[depth] === 1);
    this.skipSpace();
  }

  /** Like `enterObject`, for a list. */
  private enterList(): boolean {
    this.enter();
    const { depth } = this;
    this.keysFrom[depth] = -1;
    this.pathFrom[depth] = -1;
    this.pathTo[depth] = 0;
    if (this.next() !== closeBracket) return true;
    this.leaveOpen();
    return false;
  }

  /** Moves to the next value of the innermost list or object. Returns false at its end. */
  private nextElement(): boolean {
    const { depth } = this;
    if (this.keysFrom[depth] !== -1) {
      if (this.separator(closeBrace)) return false;
      this.member();
    } else {
      if (this.separator(closeBracket)) return false;
      (this.pathTo[depth] as number)++;
      this.skipSpace();
    }
    return true;
  }

  private leaveOpen(): void {
    const keysFrom = this.keysFrom[this.depth] as number;
    this.leave(null);
    if (keysFrom !== -1) this.keys.close(keysFrom);
  }

  /** Returns whether the current value belongs to a key named `constructor`. */
  private isConstructorKey(): boolean {
    return this.key.equals(this.constructorHash);
  }

  private checkKey(base: number, isInConstructor: boolean): void {
    if (this.key.equals(this.protoHash)) this.reject("is not allowed as a key");
    if (isInConstructor && this.key.equals(this.prototypeHash)) {
      this.reject("is not allowed as a key here");
    }
    if (!this.keys.add(base, this.key)) this.reject("appears twice");
  }

  /** Skips a string, including its closing quote. Returns whether it contains an escape. */
  protected skipString(): boolean {
    const { bytes, end } = this;
    let at = this.at + 1;
    let isEscaped = false;
    for (;;) {
      at = unescapedEnd(bytes, at, end);
      const byte = at < end ? (bytes[at] as number) : -1;
      if (byte === quote) break;
      if (byte !== backslash) this.unexpected(at);
      isEscaped = true;
      at = this.escapeEnd(at);
    }
    this.at = at + 1;
    return isEscaped;
  }

  /** Returns the offset after the escape sequence that starts at `at`. */
  private escapeEnd(at: number): number {
    const byte = at + 1 < this.end ? (this.bytes[at + 1] as number) : -1;
    if (shortEscapes[byte]) return at + 2;
    if (byte !== 117) this.unexpected(at + 1);
    for (let i = at + 2; i < at + 6; i++) {
      if (i >= this.end || hexValue(this.bytes[i] as number) < 0) this.unexpected(i);
    }
    return at + 6;
  }

  /** Reads a key and its colon. Stores its hash in `key` and its byte range in the path. */
  protected readKey(): void {
    this.skipSpace();
    if (this.peek() !== quote) this.unexpected();
    const from = this.at + 1;
    const isEscaped = this.skipString();
    const to = this.at - 1;
    this.key.read(this.bytes, from, to, this.seed, isEscaped);
    this.pathFrom[this.depth] = from;
    this.pathTo[this.depth] = to;
    this.skipSpace();
    if (this.peek() !== colon) this.unexpected();
    this.at++;
  }

  protected skipNumber(): void {
    const from = this.at;
    if (this.isSmallInteger()) return;
    if (this.peek() === minus) this.at++;
    // An upper bound on the digits before the point. With fewer than 309, every number is finite.
    let places = 1;
    if (this.peek() === zero) this.at++;
    else places = this.digits();
    if (this.peek() === 46) {
      this.at++;
      this.digits();
    }
    if (this.peek() === 101 || this.peek() === 69) {
      this.at++;
      const isNegative = this.peek() === minus;
      if (isNegative || this.peek() === 43) this.at++;
      const digits = this.digits();
      if (!isNegative) places += this.exponent(digits);
    }
    if (places < 309 || !this.isStrict) return;
    const value = Number(this.bytes.toString("latin1", from, this.at));
    if (!Number.isFinite(value)) this.reject("is too large for a double");
  }

  /** Fast path that skips a one-digit number in a list. A body can hold half a million of them. */
  private isSmallInteger(): boolean {
    const { bytes, at } = this;
    if (at + 1 >= this.end) return false;
    const digit = bytes[at] as number;
    const next = bytes[at + 1] as number;
    if (digit < zero || digit > nine || (next !== comma && next !== closeBracket)) return false;
    this.at = at + 1;
    return true;
  }

  /** Returns the value of the last `digits` digits, or some number above 308 if it is larger. */
  private exponent(digits: number): number {
    let value = 0;
    for (let i = this.at - digits; i < this.at && value < 309; i++) {
      value = value * 10 + (this.bytes[i] as number) - zero;
    }
    return value;
  }

  /** Skips one or more digits and returns their count. */
  private digits(): number {
    const from = this.at;
    const { bytes, end } = this;
    let at = from;
    while (at < end && (bytes[at] as number) >= zero && (bytes[at] as number) <= nine) at++;
    this.at = at;
    if (at === from) this.unexpected();
    return at - from;
  }

  private word(word: string): void {
    for (let i = 0; i < word.length; i++) {
      if (this.peek() !== word.charCodeAt(i)) this.unexpected();
      this.at++;
    }
  }

  // Primitives.

  protected peek(): number {
    return this.at < this.end ? (this.bytes[this.at] as number) : -1;
  }

  protected skipSpace(): void {
    const { bytes, end } = this;
    let at = this.at;
    while (at < end) {
      const byte = bytes[at] as number;
      if (byte !== 32 && byte !== 10 && byte !== 13 && byte !== 9) break;
      at++;
    }
    this.at = at;
  }

  protected next(): number {
    this.skipSpace();
    return this.peek();
  }

  protected enter(): void {
    this.at++;
    this.depth++;
    if (this.depth > this.depthMax) this.rejectDepth();
  }

  protected leave<T>(built: T): T {
    this.at++;
    this.depth--;
    return built;
  }

  /** Consumes a comma, or stops at the closing bracket and returns true. */
  protected separator(close: number): boolean {
    let byte = this.peek();
    if (byte !== comma && byte !== close) byte = this.next();
    if (byte === close) return true;
    if (byte !== comma) this.unexpected();
    this.at++;
    return false;
  }

  // Errors.

  protected unexpected(at = this.at): never {
    const what = at < this.end ? `unexpected character at byte ${at}` : "unexpected end of input";
    throw new QueueError("invalid_argument", `the body is not JSON: ${what}`);
  }

  private rejectDepth(): never {
    const text = `the body is nested deeper than ${constants.jsonDepth} levels`;
    throw new QueueError("invalid_argument", text, { field: this.path(1) });
  }

  protected reject(rule: string): never {
    const field = this.path(this.depth);
    if (field === "") throw new QueueError("invalid_argument", rule);
    throw new QueueError("invalid_argument", `${field} ${rule}`, { field });
  }

  /** `tasks[3].payload.a`, cut at 200 characters: the keys are the client's. */
  protected path(depth: number): string {
    let path = "";
    for (let i = 1; i <= depth && path.length < 200; i++) {
      const from = this.pathFrom[i] as number;
      const to = this.pathTo[i] as number;
      if (from < 0) path += `[${to}]`;
      else
        path += (i === 1 ? "" : ".") + this.bytes.toString("utf8", from, Math.min(to, from + 200));
    }
    return path;
  }
}
