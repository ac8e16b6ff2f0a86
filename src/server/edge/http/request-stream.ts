/**
 * Serves a request stream (common/api/binary/frames.ts), one frame at a time. Its headers, its route and
 * its connection are handled once, and everything else for each frame, including the token.
 *
 * States: waiting ⇄ serving → ended. It ends with the client's body, or when the node drains.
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
  type HttpContext,
  isDisconnected,
  reportError,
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

export function serveRequestStream(
  context: HttpContext,
  request: FastifyRequest,
  reply: FastifyReply,
  handle: FrameHandler,
): void {
  const [input, output] = [request.raw, reply.raw];
  const frames = new FrameReader(constants.streamFrameBytes);
  const draining = new AbortController();
  let state: "waiting" | "serving" | "ended" = "waiting";

  const send = (status: number, body: Buffer, onSent: () => void): void => {
    const head = Buffer.allocUnsafe(frameLengthBytes + frameStatusBytes);
    head.writeUInt16BE(status, head.writeUInt32BE(frameStatusBytes + body.length));
    output.write(head);
    output.write(body, onSent);
  };

  const sendError = (call: ErrorCall, thrown: unknown, onSent: () => void): void => {
    const { status, headers, body } = reportError(context, call, toQueueError(thrown));
    send(status, Buffer.from(JSON.stringify({ headers, body } satisfies ErrorFrame)), onSent);
  };

  const end = (): void => {
    state = "ended";
    input.resume();
    output.end(endFrame);
  };

  const onServed = (): void => {
    request.releaseBody?.();
    state = "waiting";
    advance();
  };

  const serve = (frame: Buffer): void => {
    if (isDisconnected(reply)) return;
    if (frame.length === 0) {
      send(204, frame, onServed);
      return;
    }
    let call: ErrorCall = { request, reply };
    const onCall = (writing: ErrorCall): void => {
      call = writing;
    };
    handle(frame, onCall).then(
      (body) => send(200, body, onServed),
      (thrown) => sendError(call, thrown, onServed),
    );
  };

  const advance = (): void => {
    if (state !== "waiting" || isDisconnected(reply)) return;
    if (context.isDraining) end();
    else readFrame();
  };

  const readFrame = (): void => {
    try {
      const frame = frames.next();
      if (!tryHoldBody(context, request, reply, frame?.length ?? frames.heldBytes))
        throw tooManyBodies;
      if (frame !== null) {
        state = "serving";
        context.requestBudget.run(() => serve(frame));
      } else if (!input.readableEnded) input.resume();
      else if (frames.heldBytes === 0) end();
      else throw new QueueError("invalid_argument", "the body ends within a frame");
    } catch (thrown) {
      state = "ended";
      sendError({ request, reply }, thrown, end);
    }
  };

  request.waitMs = Number.MAX_SAFE_INTEGER;
  reply.headers({ "content-type": streamMediaType, connection: "close" }).hijack();
  output.writeHead(200, reply.getHeaders() as Record<string, string>).flushHeaders();
  context.waits.add(draining);
  draining.signal.addEventListener("abort", advance);
  output.once("close", () => context.waits.delete(draining));
  input.on("end", advance);
  input.on("data", (chunk: Buffer) => {
    if (state === "ended") return;
    frames.push(chunk);
    if (state === "serving") input.pause();
    else advance();
  });
}
