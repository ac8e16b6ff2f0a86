/** HTTP routes that follow a single-shard queue: its event log, its values, and its work. */

import { apiField, plain } from "../../../common/api/schemas/common.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { WaitingQuery } from "../../../engine/shard/queries/query.ts";
import { isDisconnected, originOfRequest } from "../../edge/http/context.ts";
import { requestedWaitMs, waitSecondsParameter } from "../../edge/http/fields.ts";
import {
  heldJson,
  inSlices,
  limitOf,
  limitParameter,
  longPoll,
  pageQuery,
  paginate,
  serializeBody,
} from "../../edge/http/handler-tools.ts";
import { fieldError } from "../../edge/http/validation.ts";
import { anyQueueUser, nameOf, type QueueCall, queueRoute } from "./calls.ts";
import { formatEventCursor } from "./event-log.ts";
import { claimableQuery, type EventLogArgs, eventLogQuery } from "./event-queries.ts";
import {
  claimableSchema,
  eventLogPageSchema,
  repeatPageSchema,
  valuePageSchema,
} from "./event-schema.ts";
import { repeatPageQuery } from "./repeat-queries.ts";
import type { QueueName } from "./single-shard.ts";
import { valuePageQuery } from "./value-queries.ts";
import { storedValueKey } from "./values.ts";

export const eventLogRoutes = [
  queueRoute({
    id: "readEventLog",
    endpoint: "GET /queues/:queue/events",
    summary: "Read a queue's event log after a cursor, optionally waiting for an event",
    ...anyQueueUser,
    query: {
      after: plain(apiField.string("A cursor, or 0 for the start; omit it to get the current one")),
      operation: plain(apiField.string("Only events with this operation")),
      lastOf: plain(
        apiField.string(
          "Instead of after: only the last event of the task with this external ID, if it is recent",
        ),
      ),
      limit: limitParameter(constants.listPage),
      waitSeconds: waitSecondsParameter("Seconds to wait for an event"),
    },
    response: [200, eventLogPageSchema, "A page of events"],
    async handle(call) {
      const { after, operation, lastOf } = call.query;
      if (after !== undefined && lastOf !== undefined) throw fieldError("lastOf", "excludes after");
      const filter = { after: parseAfter(after), operation, lastOf, limit: limitOf(call) };
      const args = { ...nameOf(call), ...filter };
      const { json, epoch, number, isTruncated } = await poll(call, eventLogQuery, args);
      const cursor = `"cursor":"${formatEventCursor(epoch, number)}"`;
      const rest = isTruncated ? `${cursor},"isTruncated":true` : cursor;
      return heldJson(call, json.length, () => `{"events":[${json}],${rest}}`);
    },
  }),
  queueRoute({
    id: "listValues",
    endpoint: "GET /queues/:queue/values",
    summary: "List the values of a single-shard queue",
    ...anyQueueUser,
    query: { prefix: plain(apiField.string("Only keys that start with this")), ...pageQuery(100) },
    response: [200, valuePageSchema, "A page of values"],
    async handle(call) {
      const [name, { prefix = "" }] = [nameOf(call), call.query];
      const list = `values of ${name.queue} ${storedValueKey(prefix)}`;
      const [{ values }, cursor] = await paginate(call, list, (page) =>
        call.service.query(valuePageQuery, { ...name, ...page, prefix }),
      );
      return inSlices(call, serializeBody({ values, ...cursor }));
    },
  }),
  queueRoute({
    id: "listRepeats",
    endpoint: "GET /queues/:queue/repeats",
    summary:
      "List and count the repeats of a single-shard queue, by the time of their pending task",
    ...anyQueueUser,
    query: {
      order: apiField.oneOf(["asc", "desc"], "Default asc"),
      offset: apiField.count("The repeats to skip before the first page"),
      ...pageQuery(100),
    },
    response: [200, repeatPageSchema, "A page of repeats"],
    async handle(call) {
      const [name, { order = "asc", cursor: given }] = [nameOf(call), call.query];
      if (order !== "asc" && order !== "desc") throw fieldError("order", "must be asc or desc");
      const offset = given === undefined ? (parseCount("offset", call.query.offset, 0) ?? 0) : 0;
      const args = { ...name, offset, isDescending: order === "desc" };
      const list = `repeats of ${name.queue} ${order}`;
      const [{ repeats, count }, cursor] = await paginate(call, list, (page) =>
        call.service.query(repeatPageQuery, { ...args, ...page }),
      );
      return { repeats, count, ...cursor };
    },
  }),
  queueRoute({
    id: "waitUntilClaimable",
    endpoint: "GET /queues/:queue/claimable",
    summary: "Wait until a claim of a single-shard queue would get a task",
    ...anyQueueUser,
    query: {
      count: apiField.count("The tasks that the caller would claim, for shared limits; default 1"),
      workerId: plain(apiField.string("Lists the caller as a connected worker with this name")),
      waitSeconds: waitSecondsParameter("Seconds to wait for a task"),
    },
    response: [200, claimableSchema, "Whether the queue has a task to claim"],
    async handle(call) {
      const { deps, query, request, reply } = call;
      const args = nameOf(call);
      const count = Math.min(parseCount("count", query.count, 1) ?? 1, constants.claimTasks);
      const workerId = parseWorkerId(query.workerId);
      const claim = { tenant: args.tenant, queues: [args.queue], count, workerId };
      const leave = workerId && deps.workers.claimStarted(claim, () => originOfRequest(request));
      const endDemand = call.service.context.router.demand.addWaiting(
        args.tenant,
        args.queue,
        count,
      );
      let isClaimable = false;
      try {
        isClaimable = await poll(call, claimableQuery, args);
        return { isClaimable };
      } finally {
        endDemand(isClaimable);
        if (leave) leave(isDisconnected(reply));
      }
    },
  }),
];

/** Runs a query on the queue's home shard, and waits for as long as the request allows. */
function poll<Args extends QueueName, Result>(
  call: QueueCall<unknown, "waitSeconds">,
  query: WaitingQuery<Args, Result>,
  args: NoInfer<Args>,
): Promise<Result> {
  const { service } = call;
  const waitMs = requestedWaitMs(call);
  if (waitMs === 0) return service.query(query, args);
  const home = service.homeOf(args);
  return longPoll(call, waitMs, (wait) => service.shards.queryWaiting(home, query, args, wait));
}

/** @throws QueueError invalid_argument */
function parseAfter(text: string | undefined): EventLogArgs["after"] {
  if (text === undefined) return "end";
  if (text === "0") return "start";
  const [, epoch, number] = (/^(\d{1,16})-(\d{1,16})$/u.exec(text) ?? []).map(Number);
  if (epoch !== undefined && number !== undefined) return { epoch, number };
  throw fieldError("after", "must be the cursor of an event or a page, or 0 for the start");
}

/** @throws QueueError invalid_argument */
function parseCount(field: string, text: string | undefined, min: number): number | undefined {
  if (text === undefined) return undefined;
  if (/^\d{1,15}$/u.test(text) && Number(text) >= min) return Number(text);
  throw fieldError(field, `must be an integer, ${min} or more`);
}

/** @throws QueueError invalid_argument */
function parseWorkerId(text = ""): string {
  if (text.length <= constants.workerIdChars && !/\p{Cc}/u.test(text)) return text;
  const rule = `at most ${constants.workerIdChars} characters, none of them a control character`;
  throw fieldError("workerId", `must have ${rule}`);
}
