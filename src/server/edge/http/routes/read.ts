/** Routes that list, read, update and cancel tasks. */

import type Type from "typebox";
import { isRawNull } from "../../../../common/api/json/reader.ts";
import { apiField, naming, plain } from "../../../../common/api/schemas/common.ts";
import { taskFilterBody } from "../../../../common/api/schemas/queues.ts";
import {
  cancelTaskBody,
  errorGroupsSchema,
  queueOfKeyField,
  taskDetailsSchema,
  taskLogSchema,
  taskPageSchema,
  taskResultSchema,
  taskSchema,
  updateTaskBody,
} from "../../../../common/api/schemas/tasks.ts";
import { constants } from "../../../../common/base/constants/index.ts";
import { QueueError } from "../../../../common/base/errors.ts";
import { mapInSlices } from "../../../../common/base/fair-scheduler.ts";
import { formatTime } from "../../../../common/base/rfc3339.ts";
import { findInvalidField, taskFields } from "../../../../common/base/task/fields.ts";
import { contentBytesOf } from "../../../../common/base/task/grant.ts";
import { homeShardOfQueue } from "../../../../common/base/task/home-shard.ts";
import { keyedIdIn, shardOfTaskId, shortIdDigits } from "../../../../common/base/task/id.ts";
import { failureReasons, taskStates } from "../../../../common/base/task/state.ts";
import { systemTenant } from "../../../../common/base/webhooks.ts";
import { baseIdInQueue, baseIdOf } from "../../../router/keyed-ids.ts";
import type { ReadConsistency, TaskView } from "../../../router/router.ts";
import { missingShardsOf } from "../../../router/shard-survey.ts";
import { isTenantAdmin } from "../authorize.ts";
import {
  checkAttributes,
  checkPayload,
  choiceOf,
  consistencyOf,
  consistencyQuery,
  isNotFoundError,
  publicQueueName,
  queueRestriction,
  requestedId,
  requestedWaitMs,
  taskNotFound,
  timeFieldMs,
  waitSecondsParameter,
} from "../fields.ts";
import {
  cursorOf,
  cursorPosition,
  heldJson,
  holdResponse,
  inSlices,
  limitOf,
  limitParameter,
  longPoll,
  pageQuery,
  partialOptions,
  serializeBody,
} from "../handler-tools.ts";
import { type HttpCall, JsonText, producerOrAdmin, routeFactory, routeTags } from "../route.ts";
import { fieldError } from "../validation.ts";

/** The path parameter of the routes of one task. */
export const taskParameter = {
  id: {
    schema: naming("task", apiField.uuid("ID of the task")),
    lookup(call: HttpCall<unknown, unknown, "consistency">) {
      const isStale = call.query.consistency === "stale";
      return readVisibleTask(call, requestedId(call), isStale ? "stale" : "linearizable");
    },
  },
};

const route = routeFactory(routeTags.tasks, taskParameter);

const { state, failureReason, queue, tag, text, errorFingerprint, step } =
  taskFilterBody.properties;

const listQuery = {
  state,
  failureReason,
  queue,
  tag,
  text,
  errorFingerprint,
  step,
  shortId: plain(
    apiField.string(`Only tasks whose ID ends with these 8 to ${shortIdDigits} digits`),
  ),
  order: apiField.oneOf(
    ["oldest", "newest"],
    "oldest (default): in about the order of creation; newest: by finish time for a finished state, otherwise by creation time",
  ),
  from: plain(apiField.time("Only tasks created at or after this time")),
  to: plain(apiField.time("Only tasks created before this time")),
  payloadBytes: apiField.count("Omit payloads larger than this; `payloadBytes` reports their size"),
  ...pageQuery(100),
  ...consistencyQuery,
};

const errorsQuery = {
  queue,
  state: apiField.oneOf(taskStates, "Only tasks in this state; default: failed"),
  limit: limitParameter(100),
  ...consistencyQuery,
};

const shortIdPattern = new RegExp(`^[0-9a-f]{8,${shortIdDigits}}$`, "u");

const resultQuery = {
  waitSeconds: waitSecondsParameter("Seconds to wait for the task to finish"),
  ...consistencyQuery,
};

/** In codeQ's dialect, reads of one task ignore a repeated consistency but reject an empty wait. */
const rawQuery = ["consistency", "waitSeconds"];

export const readRoutes = [
  route({
    id: "listTasks",
    endpoint: "GET /tasks",
    summary: "List tasks, starting with the oldest or the newest",
    role: "any",
    queues: "allowed",
    query: listQuery,
    response: [200, taskPageSchema, "A page of tasks"],
    handle: listTasks,
  }),
  route({
    id: "listTaskErrors",
    endpoint: "GET /tasks/errors",
    summary: "Group tasks by their last error, starting with the most recent",
    role: "any",
    queues: "allowed",
    query: errorsQuery,
    response: [200, errorGroupsSchema, "The groups of equal errors"],
    handle: listTaskErrors,
  }),
  route({
    id: "getTaskByIdempotencyKey",
    endpoint: "GET /tasks/by-idempotency-key",
    summary: "Get the task that was created with an idempotency key",
    role: "any",
    queues: "allowed",
    query: {
      idempotencyKey: {
        ...plain(apiField.nonEmpty(constants.idempotencyKeyBytes, "Idempotency key")),
        required: true,
      },
      queue: queueOfKeyField,
      ...consistencyQuery,
    },
    rawQuery,
    response: [200, taskDetailsSchema, "The task"],
    handle(call) {
      const consistency = consistencyOf(call);
      const { idempotencyKey: key = "", queue } = call.query;
      if (key === "" || Buffer.byteLength(key) > constants.idempotencyKeyBytes) {
        throw fieldError("idempotencyKey", `must have 1 to ${constants.idempotencyKeyBytes} bytes`);
      }
      return taskByKey(call, consistency, { idempotencyKey: key, queue });
    },
  }),
  route({
    id: "getTask",
    endpoint: "GET /tasks/:id",
    summary: "Get a task, with its progress and attempt history",
    role: "any",
    link: "task",
    query: consistencyQuery,
    rawQuery,
    response: [200, taskDetailsSchema, "The task"],
    handle: (call) => taskWithHistory(call, consistencyOf(call), requestedId(call)),
  }),
  route({
    id: "getLog",
    endpoint: "GET /tasks/:id/log",
    summary: "Get the lines that workers have logged for a task",
    role: "any",
    link: "task",
    query: consistencyQuery,
    rawQuery,
    response: [200, taskLogSchema, "The last 1,000 lines, up to 64 KiB"],
    async handle(call) {
      const consistency = consistencyOf(call);
      const id = requestedId(call);
      const { tenant } = await readVisibleTask(call, id, consistency);
      const history = await call.deps.taskHistory.read(tenant, id, "log");
      const { lines = [], dropped = 0 } = history?.log ?? {};
      return { lines: lines.map(({ atMs, text }) => ({ at: formatTime(atMs), text })), dropped };
    },
  }),
  route({
    id: "getResult",
    endpoint: "GET /tasks/:id/result",
    summary: "Get a task's result, optionally waiting for it",
    role: "any",
    link: "task",
    query: resultQuery,
    rawQuery,
    response: [200, taskResultSchema, "The task and its result, which is null until it finishes"],
    handle: getResult,
  }),
  route({
    id: "cancelTask",
    endpoint: "POST /tasks/:id/cancel",
    summary: "Cancel a task; one that has begun its steps first runs its cleanup",
    ...producerOrAdmin,
    body: cancelTaskBody,
    response: [200, taskSchema, "The task: canceled, or unfinished with an `ending`"],
    async handle(call) {
      const id = requestedId(call);
      const task = await call.deps.router.cancel(call.tenant, id, call.body.force);
      return heldJson(call, contentBytesOf(task), () => call.json.task(task));
    },
  }),
  route({
    id: "updateTask",
    endpoint: "POST /tasks/:id/update",
    summary: "Replace a task's payload or change its attributes, in any state",
    role: "producer",
    body: updateTaskBody,
    example: { attributes: { stage: "rendered" } },
    bodyBytes: "payload",
    response: [200, taskSchema, "The updated task"],
    async handle(call) {
      const { payload: given, attributes = null } = call.body;
      const raw = isRawNull(given) ? undefined : given;
      if (!raw && attributes === null) throw fieldError("payload", "or attributes is required");
      if (raw) checkPayload(raw, call.context.options.payloadBytes, "");
      if (attributes !== null) checkAttributes(attributes, "");
      const payload = raw ? raw.bytes.subarray(raw.from, raw.to) : null;
      const update = { payload, attributes };
      const task = await call.deps.router.update(call.tenant, requestedId(call), update);
      return heldJson(call, contentBytesOf(task), () => call.json.task(task));
    },
  }),
];

/**
 * Reads a task of the caller's tenant or, for an admin, one of the tenant's webhook deliveries.
 * @throws QueueError not_found, also if the token does not allow the task's queue
 */
export async function readVisibleTask(
  call: HttpCall,
  id: Buffer,
  consistency: ReadConsistency = "linearizable",
): Promise<TaskView> {
  const { identity, tenant } = call;
  const { router } = call.deps;
  try {
    const task = await router.task(tenant, id, consistency);
    if (identity.queues?.has(task.queue) === false) throw taskNotFound();
    return task;
  } catch (error) {
    if (!isNotFoundError(error) || !isTenantAdmin(call)) throw error;
    const delivery = await router.task(systemTenant, id, consistency);
    if (delivery.queue !== tenant) throw error;
    return delivery;
  }
}

/** Names a task by its idempotency key and, if the caller knows it, its queue. */
export interface TaskKey {
  readonly idempotencyKey: string;
  readonly queue?: string | undefined;
}

async function taskByKey(call: HttpCall, consistency: ReadConsistency, key: TaskKey) {
  const { shardCount } = call.deps.router;
  // A redirect to each shard's leader in turn would never end.
  const level = consistency === "leader" && shardCount > 1 ? "linearizable" : consistency;
  const { id, task } = await findByKey(call, key, level);
  return withHistory(call, task, id);
}

/**
 * Reads the task with an idempotency key.
 * @throws QueueError not_found, also if the task is not in the given queue
 */
export async function findByKey(
  call: HttpCall,
  key: TaskKey,
  consistency: ReadConsistency = "linearizable",
): Promise<{ readonly id: Buffer; readonly task: TaskView }> {
  let failure: unknown;
  for (const id of possibleIdsOf(call, key)) {
    try {
      const task = await readVisibleTask(call, id, consistency);
      if (key.queue === undefined || task.queue === key.queue) return { id, task };
    } catch (error) {
      if (!isNotFoundError(error)) failure ??= error;
    }
  }
  if (failure !== undefined) throw failure;
  if (key.queue !== undefined) throw taskNotFound();
  const hint = "to find it in a queue with keysAreExternalIds, such as BullMQ's, specify the queue";
  throw new QueueError("not_found", `no such task; ${hint}`);
}

/** A key of the whole tenant has an id in each shard, and the task's `fairnessKey` decides among them. */
function possibleIdsOf({ tenant, deps }: HttpCall, { idempotencyKey, queue }: TaskKey): Buffer[] {
  const { shardCount } = deps.router;
  if (queue !== undefined && deps.router.queueSettings(tenant, queue)?.keysAreExternalIds) {
    const ownId = baseIdInQueue(tenant, queue, idempotencyKey);
    if (ownId) return [keyedIdIn(ownId, homeShardOfQueue(tenant, queue, shardCount), shardCount)];
  }
  const baseId = baseIdOf(tenant, idempotencyKey, shardCount);
  const first = shardOfTaskId(baseId, 0, shardCount);
  return Array.from({ length: shardCount }, (_, i) =>
    keyedIdIn(baseId, (first + i) % shardCount, shardCount),
  );
}

async function taskWithHistory(call: HttpCall, consistency: ReadConsistency, id: Buffer) {
  return withHistory(call, await readVisibleTask(call, id, consistency), id);
}

async function withHistory(call: HttpCall, task: TaskView, id: Buffer) {
  holdResponse(call, contentBytesOf(task));
  const history = await readHistory(call, task, id);
  return heldJson(call, contentBytesOf(task), () => call.json.withHistory(task, history));
}

/** A link gets no exceptions: it is meant for end users, and stacks reveal the application's code. */
async function readHistory(call: HttpCall, { tenant }: TaskView, id: Buffer) {
  const history = await call.deps.taskHistory.read(tenant, id, "rest");
  const isLink = call.request.linkUntilMs > 0;
  if (history === null || !isLink) return history;
  return { ...history, attempts: history.attempts.map(({ exception: _, ...attempt }) => attempt) };
}

async function getResult(call: HttpCall<unknown, unknown, keyof typeof resultQuery>) {
  const { context, deps, identity, json, dialect } = call;
  const waitMs = requestedWaitMs(call);
  const consistency = consistencyOf(call);
  const id = requestedId(call);
  const read = async (wait: { readonly waitMs: number }) => {
    const options = { ...wait, consistency };
    try {
      const found = await deps.router.result(call.tenant, id, options);
      // A task of another queue may have taken the ID of an idempotency key during the wait.
      if (!identity.mayUse(found.task.queue)) throw taskNotFound();
      return found;
    } catch (error) {
      if (!isNotFoundError(error) || !isTenantAdmin(call)) throw error;
      const { tenant } = await readVisibleTask(call, id, consistency);
      return deps.router.result(tenant, id, options);
    }
  };
  const poll = (wait: { readonly waitMs: number; readonly signal: AbortSignal }) =>
    read(wait).catch((error: unknown) => {
      const isDrained = wait.signal.aborted && context.isDraining;
      throw isDrained ? new QueueError("draining", "the node is stopping") : error;
    });
  const { task, result } = await (waitMs > 0 ? longPoll(call, waitMs, poll) : read({ waitMs }));
  // codeQ's clients poll until the status is not 404, and then assume that the task has finished.
  if (result === null && dialect === "codeq") {
    throw new QueueError("not_found", "the task has no result yet");
  }
  const hasFailed = result !== null && task.state !== "completed" && dialect === "v1";
  const history = hasFailed ? await readHistory(call, task, id) : null;
  return heldJson(call, contentBytesOf(task) + (result?.result?.length ?? 0), () => {
    const resultJson = result === null ? "null" : json.result(task.id, task.state, result);
    return `{"task":${json.withException(task, history)},"result":${resultJson}}`;
  });
}

async function listTasks(call: HttpCall<unknown, unknown, keyof typeof listQuery>) {
  const { query, tenant, deps } = call;
  const limit = limitOf(call);
  const state = choiceOf("state", query.state, taskStates);
  const order = choiceOf("order", query.order, ["oldest", "newest"]);
  const { queue, tag, more } = parseTaskFilter(query);
  const hasMore = Object.keys(more).length > 0;
  const scope = [tenant, "tasks", state ?? "", queue ?? ""];
  if (tag !== null) scope.push(tag);
  if (hasMore) scope.push(JSON.stringify(more));
  if (order === "newest") scope[1] = "newest tasks";
  const { payloadBytes = String(constants.payloadBytesMax) } = query;
  if (!/^\d{1,9}$/u.test(payloadBytes))
    throw fieldError("payloadBytes", "must be a number of bytes");
  const after = cursorPosition(call, scope, query.cursor);
  const filter = { state, queue, tag, ...(hasMore && { more }), ...queueRestriction(call) };
  const page = await deps.admin.list(tenant, {
    ...filter,
    ...(order && { order }),
    limit,
    after,
    consistency: consistencyOf(call),
    ...partialOptions(call),
  });

  const toJson = (task: TaskView) => new JsonText(call.json.listed(task, Number(payloadBytes)));
  const tasks = await inSlices(call, mapInSlices(page.tasks, toJson));
  const cursor = page.next ? cursorOf(call, scope, page.next) : undefined;
  const body = { tasks, cursor, isExact: page.isExact, ...missingShardsOf(call.missing) };
  return inSlices(call, serializeBody(body));
}

async function listTaskErrors(call: HttpCall<unknown, unknown, keyof typeof errorsQuery>) {
  const { query, tenant, deps } = call;
  const found = await deps.admin.errorGroups(tenant, {
    queue: query.queue ?? null,
    state: choiceOf("state", query.state, taskStates),
    ...queueRestriction(call),
    limit: limitOf(call),
    consistency: consistencyOf(call),
    ...partialOptions(call),
  });
  const groups = found.groups.map((group) => ({
    fingerprint: group.fingerprint,
    queue: publicQueueName(call, group.queue),
    ...(group.step !== "" && { step: group.step }),
    ...(group.type !== "" && { type: group.type }),
    message: group.message,
    ...(group.location !== "" && { location: group.location }),
    count: group.count,
    firstAt: formatTime(group.firstMs),
    lastAt: formatTime(group.lastMs),
    taskId: group.taskId,
  }));
  return { groups, isExact: found.isExact && !call.missing?.size };
}

/** Parses a task filter, except for its state. @throws QueueError invalid_argument */
export function parseTaskFilter({
  failureReason,
  queue,
  tag,
  text,
  errorFingerprint,
  step,
  shortId,
  from,
  to,
}: Omit<Type.Static<typeof taskFilterBody>, "state" | "failureReason"> & {
  readonly failureReason?: string;
  readonly shortId?: string;
}) {
  if (tag !== undefined && findInvalidField({ tags: [tag] })) {
    const { kind, charsMax } = taskFields.tags;
    throw fieldError("tag", `must be ${kind}, at most ${charsMax} characters`);
  }
  if (text !== undefined && (text === "" || text.length > constants.listTextChars)) {
    throw fieldError("text", `must have 1 to ${constants.listTextChars} characters`);
  }
  if (step !== undefined && (step === "" || step.length > constants.listTextChars)) {
    throw fieldError("step", `must have 1 to ${constants.listTextChars} characters`);
  }
  if (errorFingerprint !== undefined && !/^[0-9a-f]{16}$/u.test(errorFingerprint)) {
    throw fieldError(
      "errorFingerprint",
      "must be the `fingerprint` of a group of GET /tasks/errors",
    );
  }
  if (shortId !== undefined && !shortIdPattern.test(shortId.toLowerCase())) {
    throw fieldError(
      "shortId",
      `must be the last 8 to ${shortIdDigits} hexadecimal digits of a task ID`,
    );
  }
  const reason = choiceOf("failureReason", failureReason, failureReasons);
  const more = {
    ...(reason && { failureReason: reason }),
    ...(text !== undefined && { text }),
    ...(errorFingerprint !== undefined && { errorFingerprint }),
    ...(step !== undefined && { step }),
    ...(shortId !== undefined && { shortId: shortId.toLowerCase() }),
    ...(from !== undefined && { fromMs: timeFieldMs("from", from) }),
    ...(to !== undefined && { beforeMs: timeFieldMs("to", to) }),
  };
  return { queue: queue ?? null, tag: tag ?? null, more };
}
