/**
 * Reads request bodies. Those that arrive in several chunks share one memory budget, because a
 * flood of unfinished bodies could otherwise use any amount of memory.
 */

import type { FastifyInstance, FastifyRequest } from "fastify";
import { binaryMediaType } from "../../../common/api/binary/format.ts";
import { streamMediaType } from "../../../common/api/binary/frames.ts";
import { ByteBudget } from "../../../common/base/byte-budget.ts";
import { BufferPool, ByteCollector } from "../../../common/base/byte-collector.ts";
import { constants, KiB } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { RequestBudget } from "../../../common/base/request-budget.ts";

type Done = (error: Error | null, body?: Buffer) => void;

const blockBytes = 64 * KiB;
/** Number of buffers kept for reuse. */
const spareBlocks = 64;

/**
 * Passes bodies to their routes as bytes, because only the route knows which fields to parse.
 * @param partialBytes - the budget; at least the largest body that any route accepts
 */
export function readBodies(
  app: FastifyInstance,
  partialBytes: number,
  requestBudget: RequestBudget,
): void {
  const shared: BodyResources = {
    requestBudget,
    pool: new BufferPool(blockBytes, spareBlocks),
    budget: new ByteBudget(partialBytes),
  };
  app.removeAllContentTypeParsers();
  const read = (request: FastifyRequest, _stream: unknown, done: Done) => {
    const { raw } = request;
    const contentLength = Number(raw.headers["content-length"]);
    // Most bodies are within every route's limit and have arrived, so they need no stream events.
    const hasArrived = raw.complete && contentLength > 0 && raw.readableLength === contentLength;
    if (hasArrived && contentLength <= constants.httpEnvelopeBytes)
      done(null, withOwnMemory(raw.read() as Buffer));
    else new BodyReader(request, shared, done).read();
  };
  app.addContentTypeParser("application/json", read);
  app.addContentTypeParser([binaryMediaType, streamMediaType], (request, stream, done: Done) => {
    if (!Reflect.get(request.routeOptions.config, "acceptsBinary"))
      done(new QueueError("unsupported_media_type", "Content-Type must be application/json"));
    else if (isRequestStream(request)) done(null);
    else read(request, stream, done);
  });
}

export function hasBinaryBody(request: FastifyRequest): boolean {
  return request.headers["content-type"] === binaryMediaType || isRequestStream(request);
}

/** Returns whether the body is left to request-stream.ts. */
export function isRequestStream(request: FastifyRequest): boolean {
  return request.headers["content-type"] === streamMediaType;
}

/** The resources that all bodies share. */
interface BodyResources {
  readonly requestBudget: RequestBudget;
  readonly pool: BufferPool;
  readonly budget: ByteBudget<BodyReader>;
}

class BodyReader {
  private readonly request: FastifyRequest;
  private readonly budget: ByteBudget<BodyReader>;
  private readonly requestBudget: RequestBudget;
  private readonly done: Done;
  private readonly bytesMax: number;
  /** The declared Content-Length, or NaN. */
  private readonly contentLength: number;
  private readonly collector: ByteCollector;
  /** The body, if it arrived in a single chunk. */
  private singleChunk: Buffer | null = null;
  /** Once true, events are ignored, which is cheaper than removing the listeners. */
  private isDone = false;

  constructor(request: FastifyRequest, { pool, budget, requestBudget }: BodyResources, done: Done) {
    this.request = request;
    this.requestBudget = requestBudget;
    this.budget = budget;
    this.collector = new ByteCollector(pool);
    this.done = done;
    this.bytesMax = request.routeOptions.bodyLimit;
    this.contentLength = Number(request.headers["content-length"]);
  }

  get tenant(): string {
    return this.request.identity?.tenant ?? "";
  }

  read(): void {
    if (this.contentLength > this.bytesMax) {
      this.done(this.tooLarge());
      return;
    }
    const { raw } = this.request;
    raw.on("data", (chunk: Buffer) => this.onChunk(chunk));
    raw.on("end", () => this.onEnd());
    // `close` also follows every error. Node emits no error on a request without an error listener.
    raw.on("close", () => this.release());
  }

  /** Rejects this body because the budget is exhausted and this body is the largest. */
  evict(): void {
    const text = "too much request data is in flight";
    this.reject(new QueueError("overloaded", text, { retryAfterSeconds: 1 }));
  }

  private onChunk(chunk: Buffer): void {
    if (this.isDone) return;
    const { collector } = this;
    if (collector.length + chunk.length > this.bytesMax) {
      this.reject(this.tooLarge());
    } else if (chunk.length === this.contentLength) {
      this.singleChunk = withOwnMemory(chunk);
    } else {
      collector.add(chunk, 0, chunk.length);
      this.budget.hold(this, collector.heldBytes);
    }
  }

  private onEnd(): void {
    if (this.isDone) return;
    const body = this.singleChunk ?? this.collector.finish();
    this.release();
    this.requestBudget.run(() => this.done(null, body));
  }

  private reject(error: QueueError): void {
    this.release();
    this.done(error);
  }

  private tooLarge(): QueueError {
    return new QueueError("payload_too_large", `the body is larger than ${this.bytesMax} bytes`);
  }

  private release(): void {
    if (this.isDone) return;
    this.isDone = true;
    this.collector.drop();
    this.budget.hold(this, 0);
  }
}

/** Copies a slice of a larger buffer, so that the larger buffer can be collected. */
function withOwnMemory(chunk: Buffer): Buffer {
  return chunk.buffer.byteLength === chunk.length ? chunk : Buffer.from(chunk);
}
