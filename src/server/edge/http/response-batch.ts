/**
 * Batches the responses to creates, claims and results, of which one commit produces many. All
 * bodies are serialized first and then sent together, because a system call between two of them
 * would evict the serialization code from the CPU caches.
 */
import type { FastifyReply } from "fastify";
import { constants, KiB } from "../../../common/base/constants/index.ts";

export const jsonType = "application/json; charset=utf-8";

/** Shorter texts are sent in one piece with their headers. */
const offHeapChars = 64 * KiB;

/** Encodes a long text. Node.js keeps both a string and its encoding until the client has read it. */
export function offHeap(text: string | Buffer): string | Buffer {
  return typeof text === "string" && text.length > offHeapChars ? Buffer.from(text) : text;
}

interface PendingResponse {
  readonly reply: FastifyReply;
  readonly text: string | Buffer;
}

export class ResponseBatch {
  private pending: PendingResponse[] = [];

  /** Sends a JSON response after the current code has run, before the event loop continues. */
  sendJson(reply: FastifyReply, status: number, text: string | Buffer): void {
    reply.code(status).header("content-type", jsonType);
    const count = this.pending.push({ reply, text: offHeap(text) });
    if (count === 1) queueMicrotask(() => this.send());
    else if (count === constants.httpResponseBatch) this.send();
  }

  private send(): void {
    const { pending } = this;
    this.pending = [];
    for (const { reply, text } of pending) reply.send(text);
  }
}
