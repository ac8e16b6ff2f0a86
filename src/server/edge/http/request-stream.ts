/**
 * Serves a request stream (common/api/binary/frames.ts), one frame at a time. Its headers, its route and
 * its connection are handled once, and everything else for each frame, including the token.
 *
 * States: waiting ⇄ serving → ended. It ends with the client's body, when the node drains, or before
 * the time limit of a request would break it.
 */

import type { FastifyReply, FastifyRequest } from "fastify";
import {
  type ErrorFrame,
  FrameReader,
  frameLengthBytes,
  frameStatusBytes,
  streamMediaType,
} from "../../../common/api/binary/frames.ts";
import { toQueueError } from "../../../common/api/wire-errors.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import {
  type ErrorCall,
  errorResponseOf,
  type HttpContext,
  isDisconnected,
  tooManyBodies,
  tryHoldBody,
} from "./context.ts";

/**
 * Authenticates, parses and handles one frame.
 * @param onCall - receives the call once it may write
 * @returns the binary body of the response
 */
export type FrameHandler = (frame: Buffer, onCall: (call: ErrorCall) => void) => Promise<Buffer>;

const endFrame = Buffer.alloc(frameLengthBytes);

export class ServedStream {
  private readonly context: HttpContext;
  private readonly request: FastifyRequest;
  private readonly reply: FastifyReply;
  private readonly handle: FrameHandler;
  private readonly frames = new FrameReader(constants.streamFrameBytes);
  private readonly ending = new AbortController();
  private state: "waiting" | "serving" | "ended" = "waiting";
  private isProbed = false;
  /** When the current frame was read, in monotonic ms. */
  private startedMs = 0;

  constructor(context: HttpContext, reply: FastifyReply, handle: FrameHandler) {
    this.context = context;
    this.request = reply.request;
    this.reply = reply;
    this.handle = handle;
  }

  start(): void {
    const { context, request, reply, ending } = this;
    request.waitMs = Number.MAX_SAFE_INTEGER;
    reply.headers({ "content-type": streamMediaType, connection: "close" }).hijack();
    reply.raw.writeHead(200, reply.getHeaders() as Record<string, string>).flushHeaders();
    const timer = context.deps.timers.after(2 * constants.clientStreamMs, () => ending.abort());
    context.waits.add(ending);
    ending.signal.addEventListener("abort", () => this.advance());
    reply.raw.once("close", () => {
      timer.cancel();
      context.waits.delete(ending);
    });
    request.raw.on("end", () => this.advance());
    request.raw.on("data", (chunk: Buffer) => {
      if (this.state === "ended") return;
      this.frames.push(chunk);
      if (this.state === "serving") request.raw.pause();
      else this.advance();
    });
  }

  private advance(): void {
    if (this.state !== "waiting" || isDisconnected(this.reply)) return;
    try {
      if (this.context.isDraining || this.ending.signal.aborted) this.end();
      else this.read();
    } catch (thrown) {
      this.state = "ended";
      this.sendError({ request: this.request, reply: this.reply }, thrown, () => this.end());
    }
  }

  /** @throws QueueError if the stream cannot continue */
  private read(): void {
    const { context, request, frames } = this;
    this.startedMs = context.deps.clock.monotonicMs();
    const frame = frames.next();
    if (!tryHoldBody(context, request, this.reply, frame?.length ?? frames.heldBytes))
      throw tooManyBodies;
    if (frame !== null) {
      this.state = "serving";
      context.requestBudget.run(() => this.serve(frame));
    } else if (!request.raw.readableEnded) request.raw.resume();
    else if (frames.heldBytes === 0) this.end();
    else throw new QueueError("invalid_argument", "the body ends within a frame");
  }

  private serve(frame: Buffer): void {
    if (frame.length === 0 && !this.isProbed) {
      this.isProbed = true;
      this.send(204, frame, this.onServed);
      return;
    }
    let call: ErrorCall = { request: this.request, reply: this.reply };
    const onCall = (writing: ErrorCall): void => {
      call = writing;
    };
    this.handle(frame, onCall).then(
      (body) => this.send(200, body, this.onServed),
      (thrown) => this.sendError(call, thrown, this.onServed),
    );
  }

  private readonly onServed = (): void => {
    this.request.releaseBody?.();
    this.state = "waiting";
    this.advance();
  };

  /** @param onSent - called when the socket has taken the frame, so that a slow reader holds up the next */
  private send(status: number, body: Buffer, onSent: () => void): void {
    const { context, reply } = this;
    if (isDisconnected(reply)) return;
    const ms = context.deps.clock.monotonicMs() - this.startedMs;
    if (status !== 204) context.recordResponse(this.request, status, ms, 0);
    const head = Buffer.allocUnsafe(frameLengthBytes + frameStatusBytes);
    head.writeUInt16BE(status, head.writeUInt32BE(frameStatusBytes + body.length));
    reply.raw.write(head);
    reply.raw.write(body, onSent);
  }

  private sendError(call: ErrorCall, thrown: unknown, onSent: () => void): void {
    const { status, headers, body } = errorResponseOf(this.context, call, toQueueError(thrown));
    this.send(status, Buffer.from(JSON.stringify({ headers, body } satisfies ErrorFrame)), onSent);
  }

  private end(): void {
    this.state = "ended";
    this.request.raw.resume();
    this.reply.raw.end(endFrame);
  }
}
