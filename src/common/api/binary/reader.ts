/**
 * Reads a binary body (format.ts) into the object that the JSON reader returns for the same request, and
 * with its limits. Documents must be JSON, except payloads, which are opaque bytes as they are in gRPC.
 */

import { isUtf8 } from "node:buffer";
import { ByteReader, DecodeError } from "../../base/bytes.ts";
import { constants } from "../../base/constants/index.ts";
import { QueueError } from "../../base/errors.ts";
import { isDurationName, parseDuration } from "../../base/task/duration.ts";
import { type BodyShape, nestedDepth, type RawJson } from "../json/reader.ts";
import { JsonScanner } from "../json/scanner.ts";
import { valueTags } from "./format.ts";

type Fields = Record<string, unknown>;

/** Checks the grammar and the depth of JSON, in steps. */
class DocumentScanner extends JsonScanner {
  open(bytes: Buffer, from: number, to: number): void {
    this.start(bytes, from, to, false);
    this.begin();
  }

  /** Returns whether the document has ended. @throws QueueError invalid_argument */
  scan(stepBytes: number): boolean {
    if (!this.walk(this.at + stepBytes)) return false;
    if (this.at < this.end) this.unexpected();
    this.stop();
    return true;
  }
}

/** A scanner has large tables. It needs no secret seed, because it compares no keys. */
let idleScanner: DocumentScanner | null = null;

/** An object or a list that is being read. */
interface Container {
  readonly built: Fields | unknown[];
  left: number;
  /** The name or the index of its current value. */
  at: string | number;
}

/** Reads one body. */
export class BinaryReader {
  private readonly input: ByteReader;
  private readonly shape: BodyShape;
  private readonly open: Container[] = [];
  private containers = 0;
  /** The offset at which the current step ends. */
  private pauseAt = 0;
  private body: Fields | null = null;
  /** Set while a document is being scanned. */
  private scanner: DocumentScanner | null = null;

  constructor(bytes: Buffer, shape: BodyShape) {
    this.input = new ByteReader(bytes);
    this.shape = shape;
  }

  /**
   * Reads about `stepBytes` more, not counting payloads.
   * @returns the body, or null while it is incomplete
   * @throws QueueError invalid_argument
   */
  step(stepBytes: number): Fields | null {
    const { input, open } = this;
    this.pauseAt = input.at + stepBytes;
    try {
      if (this.body === null) {
        if (input.u8() !== valueTags.object) this.reject("must be an object");
        this.body = this.enter({}, input.u8(), constants.bodyFields);
      }
      while (this.scanner === null || this.scanDocument(this.scanner, stepBytes)) {
        const container = open[open.length - 1];
        if (container === undefined) {
          if (input.left > 0) this.reject(`has ${input.left} bytes after its end`);
          return this.body;
        }
        if (input.at > this.pauseAt) break;
        if (container.left-- === 0) open.pop();
        else this.readMember(container);
      }
      return null;
    } catch (error) {
      if (error instanceof DecodeError) this.reject(`is malformed: ${error.message}`);
      throw error;
    }
  }

  private readMember(container: Container): void {
    const { built } = container;
    if (Array.isArray(built)) {
      container.at = built.length;
      built.push(this.readValue(this.input.u8()));
      return;
    }
    const name = this.input.latin1();
    container.at = name;
    // This also covers the names that an object inherits, such as `__proto__`.
    if (name in built) this.reject("appears twice, or is not allowed as a key");
    const tag = this.input.u8();
    if (name === "attributes" || this.shape.nestedRawFields?.has(name)) {
      if (tag !== valueTags.document) this.reject("must be a document");
      built[name] = this.readDocument(name);
    } else {
      const value = this.readValue(tag);
      const isDuration = tag === valueTags.text && isDurationName(name);
      built[name] = isDuration ? (parseDuration(value as string) ?? value) : value;
    }
  }

  private readValue(tag: number): unknown {
    const { input } = this;
    switch (tag) {
      case valueTags.false:
      case valueTags.true:
        return tag === valueTags.true;
      case valueTags.count:
        return input.varint();
      case valueTags.number:
        return this.readNumber();
      case valueTags.text:
        return this.readText();
      case valueTags.list:
        return this.enter([], input.varint(), constants.batchItems);
      case valueTags.object:
        return this.enter({}, input.u8(), constants.bodyFields);
      default:
        return this.reject(`cannot have the tag ${tag}`);
    }
  }

  private enter<Built extends Container["built"]>(built: Built, size: number, max: number): Built {
    if (size > max) this.reject(`must have at most ${max} items`);
    if (this.open.length === nestedDepth) this.reject("is nested too deeply");
    if (++this.containers > constants.transactionBodyObjects)
      this.reject(`exceeds the limit of ${constants.transactionBodyObjects} objects in a body`);
    this.open.push({ built, left: size, at: "" });
    return built;
  }

  private readNumber(): number {
    const value = this.input.f64();
    if (!(Math.abs(value) <= Number.MAX_SAFE_INTEGER))
      this.reject("must be finite, and within 2^53");
    if (Object.is(value, -0)) this.reject("must not be -0");
    return value;
  }

  private readText(): string {
    const from = this.skipSized();
    const text = this.input.buffer.toString("utf8", from, this.input.at);
    if (text.includes("\ufffd")) this.checkUtf8(from);
    return text;
  }

  private readDocument(name: string): RawJson | string {
    const { buffer: bytes } = this.input;
    const start = this.input.at;
    const text = name === "attributes" ? this.readText() : null;
    this.input.at = start;
    const from = this.skipSized();
    const to = this.input.at;
    if (name === "payload") {
      this.pauseAt += to - from;
      return { bytes, from, to };
    }
    if (text === null) this.checkUtf8(from);
    this.scanner = idleScanner ?? new DocumentScanner(0);
    idleScanner = null;
    this.scanner.open(bytes, from, to);
    return text ?? { bytes, from, to };
  }

  /** Returns whether the document has ended. */
  private scanDocument(scanner: DocumentScanner, stepBytes: number): boolean {
    try {
      if (!scanner.scan(stepBytes)) return false;
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      throw new QueueError(error.code, error.message, { field: this.path() });
    }
    idleScanner = scanner;
    this.scanner = null;
    return true;
  }

  /** Returns where the skipped bytes start. */
  private skipSized(): number {
    const size = this.input.varint();
    this.input.skip(size);
    return this.input.at - size;
  }

  private checkUtf8(from: number): void {
    const { buffer, at } = this.input;
    if (!isUtf8(buffer.subarray(from, at))) this.reject("is not valid UTF-8");
  }

  /** `transactions[3].operations`, cut at 200 characters: the names are the client's. */
  private path(): string {
    const parts = this.open.map(({ at }) => (typeof at === "number" ? `[${at}]` : `.${at}`));
    return parts.join("").slice(1, 201);
  }

  private reject(rule: string): never {
    const field = this.path();
    if (field === "") throw new QueueError("invalid_argument", `the body ${rule}`);
    throw new QueueError("invalid_argument", `${field} ${rule}`, { field });
  }
}
