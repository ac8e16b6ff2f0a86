/**
 * Carries the binary requests of one caller on a request stream (common/api/binary/frames.ts), which costs
 * both sides a fraction of an ordinary request. It needs Node.js.
 *
 * A stream is opened beside the requests once they follow each other closely. It is used when a probe that
 * was sent after the response's headers has returned. So nothing waits for it, and it stays unused behind a
 * proxy that buffers a body, or passes only one of the two at a time.
 */

import type { ClientRequest, IncomingMessage } from "node:http";
import {
  type ErrorFrame,
  FrameReader,
  frameLengthBytes,
  frameStatusBytes,
  streamMediaType,
} from "../../../common/api/binary/frames.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../common/base/effects.ts";
import type { ClientEffects } from "../system.ts";
import {
  fetchText,
  type NodeFetchInit,
  requestDirectly,
  type TextResponse,
} from "./direct-fetch.ts";
import type { RequestCarrier } from "./send.ts";

interface Pending {
  /** Null means that the server has not started the request. */
  resolve(response: TextResponse | null): void;
  reject(error: unknown): void;
}

/** One stream. States: opening → open → ending (it takes no more requests) → closed. */
class RequestStream {
  state: "opening" | "open" | "ending" | "closed" = "opening";
  hasOpened = false;
  private readonly request: ClientRequest;
  private readonly pending: Pending[] = [];
  private readonly timer: TimerHandle;

  constructor(url: URL, init: NodeFetchInit) {
    const headers = { ...init.headers, "content-type": streamMediaType };
    this.request = requestDirectly(url, { ...init, headers });
    this.request
      .on("socket", (socket) => socket.unref())
      .on("response", (response) => this.read(response))
      .on("error", (error) => this.close(error))
      .flushHeaders();
    // The server bounds the time of a request.
    this.timer = init.timers.after(constants.clientStreamMs, () => this.end());
    this.timer.unref?.();
  }

  send(body: Uint8Array, signal: AbortSignal): Promise<TextResponse | null> {
    return new Promise((resolve, reject) => {
      signal.throwIfAborted();
      const { request } = this;
      const own = { resolve, reject };
      if (this.pending.push(own) === 1) request.socket?.ref();
      signal.addEventListener("abort", () => {
        if (this.pending.includes(own)) this.close(signal.reason);
      });
      const length = Buffer.allocUnsafe(frameLengthBytes);
      length.writeUInt32BE(body.length);
      request.write(length);
      request.write(body);
    });
  }

  /** The requests that were sent still get their responses. */
  end(): void {
    if (this.state === "opening") this.close(null);
    if (this.state !== "open") return;
    this.state = "ending";
    this.request.end();
  }

  private read(response: IncomingMessage): void {
    response.on("error", (error) => this.close(error));
    response.on("close", () => this.close(new Error("the stream has ended without a response")));
    if (response.headers["content-type"] !== streamMediaType) {
      this.close(null);
      return;
    }
    this.request.write(Buffer.alloc(frameLengthBytes));
    const frames = new FrameReader(constants.clientResponseBytes);
    response.on("data", (chunk: Buffer) => {
      frames.push(chunk);
      try {
        for (let frame = frames.next(); frame; frame = frames.next()) this.receive(frame);
      } catch (error) {
        this.close(error);
      }
    });
  }

  private receive(frame: Buffer): void {
    if (frame.length === 0) {
      for (const { resolve } of this.pending.splice(0)) resolve(null);
      this.close(null);
    } else if (this.state === "opening") {
      this.state = "open";
      this.hasOpened = true;
    } else {
      const response = responseOf(frame);
      this.pending.shift()?.resolve(response);
      if (this.pending.length === 0) this.request.socket?.unref();
    }
  }

  private close(cause: unknown): void {
    this.state = "closed";
    this.timer.cancel();
    this.request.destroy();
    for (const { reject } of this.pending.splice(0)) reject(cause);
  }
}

function responseOf(frame: Buffer): TextResponse {
  const [status, bytes] = [frame.readUInt16BE(), frame.subarray(frameStatusBytes)];
  if (status === 200) return { status, headers: {}, text: "", bytes };
  const { headers, body } = JSON.parse(bytes.toString()) as ErrorFrame;
  return { status, headers, text: body };
}

export class StreamCarrier implements RequestCarrier {
  private readonly clock: ClientEffects["clock"];
  private stream: RequestStream | null = null;
  /** The URL, the token and the certificates of the last request, to which `stream` belongs. */
  private target: readonly unknown[] = [];
  /** The requests to the target that have followed each other closely, and the time of the last. */
  private run = 0;
  private sentMs = 0;
  /** When a stream may be opened, after one that did not open. */
  private retryMs = 0;

  constructor(clock: ClientEffects["clock"]) {
    this.clock = clock;
  }

  async send(url: URL, init: NodeFetchInit): Promise<TextResponse> {
    const { body, signal } = init;
    const stream = this.streamFor(url, init);
    const fits = body instanceof Uint8Array && body.length <= constants.streamFrameBytes;
    const isCarried = fits && stream?.state === "open";
    return (isCarried ? await stream.send(body, signal) : null) ?? fetchText(url, init);
  }

  close(): void {
    this.stream?.end();
    this.stream = null;
    this.run = 0;
  }

  private streamFor(url: URL, init: NodeFetchInit): RequestStream | null {
    const nowMs = this.clock.monotonicMs();
    const target = [url.href, init.headers?.["authorization"], init.tls];
    if (target.some((part, i) => part !== this.target[i])) this.close();
    this.target = target;
    this.run = nowMs - this.sentMs <= constants.clientStreamGapMs ? this.run + 1 : 1;
    this.sentMs = nowMs;
    const { stream } = this;
    if (stream?.state === "opening" || stream?.state === "open") return stream;
    if (stream?.hasOpened === false) this.retryMs = nowMs + constants.clientStreamRetryMs;
    const isWanted = this.run >= constants.clientStreamRequests && nowMs >= this.retryMs;
    this.stream = isWanted ? new RequestStream(url, init) : null;
    return null;
  }
}
