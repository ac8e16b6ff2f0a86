/** Reads a stream of Server-Sent Events, and resumes it on any node after a broken connection. */

import { createParser, type EventSourceMessage } from "eventsource-parser";
import { constants } from "../../../common/base/constants/index.ts";
import { backoffMs } from "../retry.ts";
import type { Api } from "./api.ts";
import { withQuery } from "./encode.ts";
import type { CallInput, HttpRequester } from "./request.ts";

/** A node writes a comment at every keepalive interval, so a longer silence means a dead connection. */
const silenceMs = 2.5 * constants.liveKeepaliveMs;

/**
 * Yields the events until the caller leaves the loop.
 * @throws QuorumQError if no node accepts the stream within the call's time limit, or the client is
 *   closed; or the signal's reason
 */
export async function* followEvents(
  { http, calls }: Api,
  path: string,
  { fields, call }: CallInput,
): AsyncGenerator<{ readonly kind: string; readonly data: unknown }> {
  const { signal, end } = calls.beginWait(call.abortSignal);
  const { clock, random } = http.effects;
  try {
    let after: string | undefined;
    for (let round = 0; ; round++) {
      const openedMs = clock.monotonicMs();
      const body = await http.open(withQuery(path, { ...fields, after }), {
        ...call,
        abortSignal: signal,
      });
      for await (const { id, event, data } of readEvents(http, body, signal)) {
        after = id ?? after;
        if (event !== undefined) yield { kind: event, data: JSON.parse(data) };
      }
      if (clock.monotonicMs() - openedMs >= constants.clientSteadyMs) round = 0;
      await http.pause(backoffMs(round, random), signal);
    }
  } finally {
    end();
  }
}

/** Yields the events of one connection until it ends, breaks or falls silent. */
async function* readEvents(
  http: HttpRequester,
  body: ReadableStream<Uint8Array>,
  signal: AbortSignal,
): AsyncGenerator<EventSourceMessage> {
  const reader = body.getReader();
  const cancel = () => void reader.cancel().catch(() => undefined);
  const events: EventSourceMessage[] = [];
  const parser = createParser({ onEvent: (event) => events.push(event) });
  const decoder = new TextDecoder();
  signal.addEventListener("abort", cancel);
  try {
    while (!signal.aborted) {
      const timer = http.effects.timers.after(silenceMs, cancel);
      const chunk = await reader.read().catch(() => null);
      timer.cancel();
      if (chunk === null || chunk.done) return;
      parser.feed(decoder.decode(chunk.value, { stream: true }));
      yield* events.splice(0);
    }
  } finally {
    signal.removeEventListener("abort", cancel);
    cancel();
  }
}
