/**
 * Routes for Server-Sent Events (HTML standard, 9.2) and for task links. After a broken connection
 * a client resumes from its last event, on any node, or is told that it cannot resume.
 */

import { Readable } from "node:stream";
import { apiField, plain } from "../../../../common/api/schemas/common.ts";
import { linkTaskBody, taskLinkSchema } from "../../../../common/api/schemas/tasks.ts";
import { toQueueError } from "../../../../common/api/wire-errors.ts";
import { constants } from "../../../../common/base/constants/index.ts";
import type { TimerHandle } from "../../../../common/base/effects.ts";
import { formatTime } from "../../../../common/base/rfc3339.ts";
import type { LiveEvent } from "../../../router/admin/live-events.ts";
import { isDisconnected, sendError } from "../context.ts";
import { requestedId } from "../fields.ts";
import { audit } from "../handler-tools.ts";
import { encodeLink } from "../links.ts";
import { type HttpCall, routeFactory, routeTags } from "../route.ts";
import { isStillAuthorized } from "../routing.ts";
import { fieldError } from "../validation.ts";
import { queueResponse } from "./queues.ts";
import { readVisibleTask, taskParameter } from "./read.ts";

/** Delay before a browser reconnects after a broken connection. */
const retryMs = 1_000;

const eventIdPattern = /^[\x21-\x7e]{0,100}$/u;

const streamQuery = {
  after: plain(
    apiField.string("Resume after the event with this ID, like the header Last-Event-ID"),
  ),
  seconds: apiField.integer(
    "Close the stream after this many seconds; 0: after the current state",
    {
      minimum: 0,
      maximum: 99_999,
    },
  ),
};

const route = routeFactory(routeTags.tasks, taskParameter);

export const eventRoutes = [
  route({
    id: "followTask",
    endpoint: "GET /tasks/:id/events",
    summary: "Stream an event after each change of a task",
    role: "any",
    link: "events",
    query: streamQuery,
    response: [
      200,
      "text/event-stream",
      "`task` and `output` events, and `gone` when the task is deleted",
    ],
    respond(call) {
      const stream = new EventStream(call);
      const id = requestedId(call);
      // Read the task before the stream starts, while an error status can still be sent.
      readVisibleTask(call, id)
        .then(() => stream.start(id, null))
        .catch((thrown) => sendError(call.context, call, toQueueError(thrown)));
    },
  }),
  route({
    id: "linkTask",
    endpoint: "POST /tasks/:id/link",
    summary: "Create a short-lived link that gives read access to one task without a token",
    role: "any",
    body: linkTaskBody,
    example: { seconds: 600, scope: "progress" },
    response: [201, taskLinkSchema, "The value for the query parameter `link`"],
    async handle(call) {
      const { context, deps, tenant } = call;
      const { seconds = constants.linkSeconds, scope = "task" } = call.body;
      const id = requestedId(call);
      const untilMs = deps.clock.wallMs() + seconds * 1000;
      const task = await readVisibleTask(call, id);
      audit(call, "link task", { queue: task.queue, task: task.id, seconds });
      const isForEvents = scope === "progress";
      const link = encodeLink(context, { tenant, queue: task.queue, id, untilMs, isForEvents });
      return { link, expiresAt: formatTime(untilMs) };
    },
  }),
  routeFactory(routeTags.admin)({
    id: "followQueues",
    endpoint: "GET /admin/events",
    summary: "Stream the statistics of queues as they change, at most once a second per queue",
    role: "admin",
    queues: "allowed",
    query: { queue: apiField.managedQueue("Only events of this queue"), ...streamQuery },
    response: [200, "text/event-stream", "`queue` events, and `lost` if some were missed"],
    respond: (call) => new EventStream(call).start(null, call.query.queue ?? null),
  }),
];

/** One response that streams events. States: created → open → closed. */
class EventStream {
  private readonly call: HttpCall;
  private readonly lastEventId: string | null;

  /** Infinity if the stream lasts until the client disconnects. */
  private readonly durationMs: number;
  private readonly out: Readable;
  private readonly closing = new AbortController();
  private isFull = false;
  private keepalive: TimerHandle | null = null;

  /** @throws QueueError invalid_argument */
  constructor(call: HttpCall<unknown, unknown, keyof typeof streamQuery>) {
    const { after = call.request.headers["last-event-id"], seconds } = call.query;
    if (after !== undefined && (typeof after !== "string" || !eventIdPattern.test(after))) {
      throw fieldError("after", "is not an event ID");
    }
    if (seconds !== undefined && !/^\d{1,5}$/u.test(seconds)) {
      throw fieldError("seconds", 'must be an integer from 0 to 99999, or a duration such as "5m"');
    }
    this.call = call;
    this.lastEventId = after || null;
    this.durationMs = seconds === undefined ? Number.POSITIVE_INFINITY : Number(seconds) * 1000;
    const read = (): void => {
      this.isFull = false;
    };
    this.out = new Readable({ read, highWaterMark: constants.liveBufferBytes });
  }

  /**
   * Streams the events of one task, of one queue or, if both are null, of all queues.
   * @throws QueueError no_leader, not_leader, overloaded
   */
  start(task: Uint8Array | null, queue: string | null): void {
    const { out, closing } = this;
    const { context, deps, tenant, identity, request, reply } = this.call;
    const { first, stop } = deps.live.listen({
      tenant,
      task,
      queue,
      allowed: identity.queues,
      after: this.lastEventId,
      isReady: () => !this.isFull && !out.destroyed,
      send: (event, id) => this.send(event, id),
    });
    request.waitMs = Number.MAX_SAFE_INTEGER;
    context.waits.add(closing);
    closing.signal.addEventListener("abort", () => out.push(null));
    out.once("close", () => {
      stop();
      this.keepalive?.cancel();
      context.waits.delete(closing);
    });
    reply.raw.once("close", () => out.destroy());
    reply
      .code(200)
      .header("content-type", "text/event-stream; charset=utf-8")
      // Without this header, proxies buffer the events.
      .header("x-accel-buffering", "no")
      .send(out);
    this.write(`retry: ${retryMs}\n\n`);
    this.scheduleKeepalive();
    first.then(
      () => this.scheduleClose(),
      () => closing.abort(),
    );
  }

  private scheduleClose(): void {
    const { clock, timers } = this.call.deps;
    const { linkUntilMs } = this.call.request;
    const linkMs = linkUntilMs === 0 ? Number.POSITIVE_INFINITY : linkUntilMs - clock.wallMs();
    const remainingMs = Math.min(this.durationMs, linkMs);
    if (remainingMs === Number.POSITIVE_INFINITY) return;
    const timer = timers.after(Math.max(0, remainingMs), () => this.closing.abort());
    this.out.once("close", () => timer.cancel());
  }

  /** Lets both sides detect a dead connection, and closes the stream if its token was revoked. */
  private scheduleKeepalive(): void {
    this.keepalive = this.call.deps.timers.after(constants.liveKeepaliveMs, async () => {
      const isAuthorized = await isStillAuthorized(this.call);
      if (this.out.destroyed) return;
      if (!isAuthorized) return this.closing.abort();
      if (!this.isFull) this.write(":\n\n");
      this.scheduleKeepalive();
    });
  }

  private send(event: LiveEvent, id: string): void {
    if (isDisconnected(this.call.reply)) return;
    if (event.kind === "here") {
      this.write(`id: ${id}\n\n`);
      return;
    }
    const data = event.kind === "output" ? event.json : JSON.stringify(dataOf(this.call, event));
    this.write(`event: ${event.kind}\nid: ${id}\ndata: ${data}\n\n`);
  }

  private write(text: string): void {
    if (this.out.destroyed || this.closing.signal.aborted) return;
    if (!this.out.push(text)) this.isFull = true;
  }
}

function dataOf(call: HttpCall, event: LiveEvent): object {
  if (event.kind === "queue") return queueResponse(call, event.queue);
  if (event.kind !== "task") return {};
  const { id, queue, state, attempts, maxAttempts, error, updatedAtMs } = event.task;
  const { share: progress, text = "" } = event.history?.progress ?? {};
  return {
    id,
    queue,
    state,
    attempts,
    maxAttempts,
    ...(progress !== undefined && { progress }),
    ...(text !== "" && { progressText: text }),
    ...(error !== "" && { error }),
    updatedAt: formatTime(updatedAtMs),
  };
}
