/**
 * Parses request bodies as JSON (RFC 8259) in one pass, more strictly than JSON.parse. It rejects,
 * with the path of the offending value: invalid UTF-8, a byte order mark, nesting deeper than 64,
 * duplicate keys, keys that allow prototype pollution, numbers that overflow a double, and, in
 * numeric fields, −0 and integers beyond 2^53.
 *
 * A known field whose value is `null` is left out, because many libraries write that for a field
 * that is not set. A duration such as "5m" becomes a number of seconds.
 *
 * Payloads and results are validated but not parsed. They are returned as slices of the body, so
 * they are preserved byte for byte. A field `attributes` is returned as its JSON text.
 *
 * The cost is linear in the body's size for any content: unknown fields are skipped rather than
 * built, and keys are compared by seeded hashes (measured: 2 to 11 ms per MiB).
 */

import { isUtf8 } from "node:buffer";
import { constants } from "../../base/constants/index.ts";
import { QueueError } from "../../base/errors.ts";
import {
  closeBrace,
  closeBracket,
  minus,
  nine,
  openBrace,
  openBracket,
  quote,
  zero,
} from "../../base/json-text.ts";
import { cachedName } from "../../base/name-cache.ts";
import { isDurationName, parseDuration } from "../../base/task/duration.ts";
import { exceptionBounds } from "../../base/task/exception.ts";
import { JsonScanner } from "./scanner.ts";

/** A JSON text inside a larger buffer: bytes[from..to). */
export interface RawJson {
  readonly bytes: Buffer;
  readonly from: number;
  readonly to: number;
}

/** Returns whether a field is RawJson with `null`. The reader drops other fields that are null. */
export function isRawNull(value: unknown): boolean {
  const { bytes, from = 0 } = (value ?? {}) as Partial<RawJson>;
  // No other JSON value starts with an "n".
  return bytes?.[from] === 110;
}

export interface BodyShape {
  /** The fields to build, in the body and in the items of its lists. */
  readonly fields: ReadonlySet<string>;
  /** The field whose value is returned as RawJson, or null. So is an object field's `payload`. */
  readonly rawField: string | null;
  /** The fields whose value is an object, in the body and in the items of its lists. */
  readonly objectFields?: ReadonlySet<string>;
  /**
   * If present, lists and object fields are built down to `nestedDepth`, and these fields are returned
   * as RawJson at any depth. They and `attributes` are then checked only for their grammar and depth,
   * because such a request carries the documents of other systems, which accept any JSON.
   */
  readonly nestedRawFields?: ReadonlySet<string> | undefined;
  /**
   * Whether unknown fields are kept with the value null, for the schema to reject, rather than
   * dropped.
   */
  readonly keepUnknown: boolean;
}

/** Enough for a cause of an exception of an operation of a transaction. */
export const nestedDepth = 8;

/** Placeholder for a list or object where no field allows one. Every schema rejects it. */
const notBuilt: unknown = Object.freeze({});

const noShape: BodyShape = { fields: new Set(), rawField: null, keepUnknown: false };
const surrogate = /\p{Surrogate}/u;
/** Some Windows programs prepend this; RFC 8259 forbids it. */
const byteOrderMark = Buffer.from("\ufeff");

/** A computation that can be suspended wherever it yields. */
type Building<T> = Generator<undefined, T, undefined>;

/** Not reentrant: `parse` and `isJson` keep their state in the reader's fields. */
export class JsonReader extends JsonScanner {
  private shape: BodyShape = noShape;
  /** The offset at which the current step pauses. */
  private pauseAt = 0;
  /** Whether an exception is being built. What a handler threw must not get its settle rejected. */
  private isInException = false;
  /** The objects built so far. Nested lists would otherwise allow millions. */
  private objects = 0;

  /**
   * Parses a body into an object whose values are scalars, lists of scalars or of such objects,
   * objects for the object fields, and RawJson for the raw field.
   * @throws QueueError invalid_argument, with the field's path if there is one
   */
  parse(bytes: Buffer, shape: BodyShape): Record<string, unknown> {
    const step = this.steps(bytes, shape, bytes.length);
    for (;;) {
      const body = step();
      if (body !== null) return body;
    }
  }

  /**
   * Like `parse`, but incremental. It uses a separate reader, so other bodies can be parsed between
   * steps.
   * @param stepBytes - bytes per step, unless a single string is longer
   * @returns a step function that returns the body, or null while it is incomplete, and throws like
   *   `parse`
   */
  parseInSlices(
    bytes: Buffer,
    shape: BodyShape,
    stepBytes: number,
  ): () => Record<string, unknown> | null {
    return new JsonReader(this.seed).steps(bytes, shape, stepBytes);
  }

  private steps(
    bytes: Buffer,
    shape: BodyShape,
    stepBytes: number,
  ): () => Record<string, unknown> | null {
    if (!isUtf8(bytes)) throw new QueueError("invalid_argument", "the body is not valid UTF-8");
    this.start(bytes, 0, bytes.length, true);
    this.shape = shape;
    this.objects = 0;
    this.isInException = false;
    const building = this.buildBody();
    return () => {
      this.pauseAt = this.at + stepBytes;
      let isDone = true;
      try {
        const { done, value } = building.next();
        isDone = done === true;
        return value ?? null;
      } finally {
        if (isDone) this.stop();
      }
    };
  }

  private *buildBody(): Building<Record<string, unknown>> {
    this.skipSpace();
    if (this.peek() !== openBrace) {
      const hasMark = this.bytes.subarray(0, 3).equals(byteOrderMark);
      this.reject(
        hasMark
          ? "the body begins with a byte order mark: save the text as UTF-8 without one"
          : "the body must be a JSON object",
      );
    }
    const body = yield* this.buildObject();
    this.skipSpace();
    if (this.at < this.end) this.unexpected();
    return body;
  }

  /**
   * Returns whether bytes[from..to) is one JSON value according to RFC 8259, without the stricter
   * rules.
   */
  isJson(bytes: Buffer, from: number, to: number): boolean {
    this.start(bytes, from, to, false);
    try {
      this.skipSpace();
      this.skip();
      this.skipSpace();
      if (this.at < this.end) return false;
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      // If the value is nested too deeply for this reader, fall back to JSON.parse.
      return this.depth > this.depthMax && parses(bytes, from, to);
    } finally {
      this.stop();
    }
    return isUtf8(bytes.subarray(from, to));
  }

  /** @param isField - whether it is the value of an object field */
  private *buildObject(isField = false): Building<Record<string, unknown>> {
    const built: Record<string, unknown> = {};
    let count = 0;
    let nulls: string[] | null = null;
    if (this.shape.nestedRawFields && ++this.objects > constants.transactionBodyObjects)
      this.reject(`exceeds the limit of ${constants.transactionBodyObjects} objects in a body`);
    this.enter();
    if (this.next() === closeBrace) return this.leave(built);
    for (;;) {
      const name = this.fieldName();
      if (Object.hasOwn(built, name)) this.reject("appears twice");
      if (++count > constants.bodyFields)
        this.reject(`exceeds the limit of ${constants.bodyFields} fields`);
      this.skipSpace();
      const isKnown = this.shape.fields.has(name);
      const isText = name === "attributes" && this.peek() !== 110;
      if (!isKnown || isText || this.isRaw(name, isField)) {
        const { bytes, at: from, depthMax } = this;
        this.depthMax = this.depth + constants.jsonDepth;
        this.isStrict = !isKnown || this.shape.nestedRawFields === undefined;
        this.begin();
        while (!this.walk(this.pauseAt)) yield;
        this.isStrict = true;
        this.depthMax = depthMax;
        if (isKnown && isText) built[name] = bytes.toString("utf8", from, this.at);
        else if (isKnown) built[name] = { bytes, from, to: this.at } satisfies RawJson;
        else if (this.shape.keepUnknown) built[name] = null;
      } else if (this.peek() === openBracket && (isField || this.mayNest())) {
        built[name] = yield* this.buildList();
      } else if (
        this.peek() === openBrace &&
        this.mayNest() &&
        this.shape.objectFields?.has(name)
      ) {
        this.isInException = name === "exception";
        built[name] = yield* this.buildObject(true);
        this.isInException = false;
      } else {
        const value = this.buildScalar();
        const isDuration = typeof value === "string" && isDurationName(name);
        built[name] = isDuration ? (parseDuration(value) ?? value) : value;
        if (value === null) nulls = [...(nulls ?? []), name];
      }
      if (this.separator(closeBrace)) break;
    }
    // They are removed last, so that a field that appears twice is still detected.
    if (nulls) for (const name of nulls) delete built[name];
    return this.leave(built);
  }

  private isRaw(name: string, isField: boolean): boolean {
    const { rawField, nestedRawFields } = this.shape;
    if (name === "errorData") return true;
    return (
      name === rawField || (isField && name === "payload") || nestedRawFields?.has(name) === true
    );
  }

  /** Lists and object fields are allowed in the body itself and in the objects of its lists. */
  private mayNest(): boolean {
    if (this.shape.nestedRawFields) return this.depth < nestedDepth;
    return this.depth === 1 || this.depth === 3;
  }

  /** Deeper lists hold artifacts, which bounds their number, or causes, of which fewer are kept. */
  private startsItem(index: number): boolean {
    if (this.peek() !== openBrace) return false;
    if (this.shape.nestedRawFields) return this.depth < nestedDepth;
    return this.depth === 2 || index < constants.artifacts;
  }

  /** Builds a scalar. Lists and objects are skipped. */
  private buildScalar(): unknown {
    const byte = this.peek();
    if (byte === quote) return this.text();
    if (byte === minus || (byte >= zero && byte <= nine)) return this.number();
    const from = this.at;
    this.skip();
    if (byte === openBrace || byte === openBracket) return notBuilt;
    return byte === 110 ? null : this.bytes[from] === 116;
  }

  private *buildList(): Building<unknown[]> {
    const built: unknown[] = [];
    const isBatch = this.depth === 1 || this.shape.nestedRawFields !== undefined;
    const itemsMax = isBatch ? constants.batchItems : constants.itemListItems;
    this.enter();
    if (this.next() === closeBracket) return this.leave(built);
    for (;;) {
      this.pathFrom[this.depth] = -1;
      this.pathTo[this.depth] = built.length;
      this.skipSpace();
      if (built.length === itemsMax) {
        this.depth--;
        this.reject(`must have at most ${itemsMax} items`);
      }
      const isDropped = this.isInException && built.length === exceptionBounds.causes;
      if (isDropped) this.skip();
      else if (this.startsItem(built.length)) built.push(yield* this.buildObject());
      else built.push(this.buildScalar());
      if (this.separator(closeBracket)) return this.leave(built);
      if (this.at >= this.pauseAt) yield;
    }
  }

  /** Reads a key and its colon, and returns the key. */
  private fieldName(): string {
    this.readKey();
    if (this.key.equals(this.protoHash) || this.key.equals(this.constructorHash)) {
      this.reject("is not allowed as a key");
    }
    const from = this.pathFrom[this.depth] as number;
    const to = this.pathTo[this.depth] as number;
    const { isEscaped } = this.key;
    return (
      (isEscaped ? null : cachedName(this.bytes, from, to)) ?? this.decode(from, to, isEscaped)
    );
  }

  private text(): string {
    const from = this.at + 1;
    const isEscaped = this.skipString();
    return this.decode(from, this.at - 1, isEscaped);
  }

  private decode(from: number, to: number, isEscaped: boolean): string {
    if (!isEscaped) return this.bytes.toString("utf8", from, to);
    const text = JSON.parse(this.bytes.toString("utf8", from - 1, to + 1)) as string;
    if (!this.isInException && surrogate.test(text)) this.reject("contains an unpaired surrogate");
    return text;
  }

  private number(): number {
    const from = this.at;
    this.skipNumber();
    const value = Number(this.bytes.toString("latin1", from, this.at));
    if (Object.is(value, -0)) this.reject("must not be -0");
    if (Number.isInteger(value) && !Number.isSafeInteger(value)) this.reject("is beyond 2^53");
    return value;
  }
}

function parses(bytes: Buffer, from: number, to: number): boolean {
  try {
    JSON.parse(bytes.toString("utf8", from, to));
    return isUtf8(bytes.subarray(from, to));
  } catch {
    return false;
  }
}
