/** Routes that create tasks. They are hot, so they use callbacks instead of promises. */

import type Type from "typebox";
import type { RawJson } from "../../../../common/api/json/reader.ts";
import { apiField, naming } from "../../../../common/api/schemas/common.ts";
import {
  createResultsSchema,
  createTaskBody,
  createTasksBody,
  taskSchema,
} from "../../../../common/api/schemas/tasks.ts";
import { itemErrorJson, toQueueError } from "../../../../common/api/wire-errors.ts";
import { constants } from "../../../../common/base/constants/index.ts";
import { QueueError } from "../../../../common/base/errors.ts";
import type { Slices, WorkSlice } from "../../../../common/base/fair-scheduler.ts";
import { externalIdRule, pickTaskFields } from "../../../../common/base/task/fields.ts";
import { contentBytesOf } from "../../../../common/base/task/grant.ts";
import { formatTaskId } from "../../../../common/base/task/id.ts";
import { encodeMetadata } from "../../../../common/base/task/metadata.ts";
import {
  findUniqueFault,
  keepsExisting,
  pickUniqueFields,
  type UniqueRule,
  uniqueRuleOf,
} from "../../../../common/base/task/unique.ts";
import { isTraceState, parseTraceParent } from "../../../../common/base/trace-context.ts";
import type { CreateResults, TaskToCreate, TaskView } from "../../../router/router.ts";
import { errorAfterWrite } from "../../../router/write-tracker.ts";
import { sendError, sendJson } from "../context.ts";
import {
  delayMsOf,
  effectiveAttempts,
  maxAttemptsOf,
  priorityOf,
  rejectOrderedKey,
  timeFieldMs,
  validateNewTask,
  wholeBatchError,
} from "../fields.ts";
import { holdResponse, inSlices } from "../handler-tools.ts";
import { type HttpCall, routeFactory, routeTags } from "../route.ts";
import { fieldError, fieldPath, parseItem } from "../validation.ts";

type CreateBody = Type.Static<typeof createTaskBody>;

const route = routeFactory(routeTags.tasks);

const example = { queue: "mail", payload: { to: "ada@example.org" }, priority: 5 };

export const createRoutes = [
  route({
    id: "createTask",
    endpoint: "POST /tasks",
    summary: "Create a task; it is durable when the response is sent",
    role: "producer",
    queues: "named",
    headers: {
      "Idempotency-Key": naming(
        "idempotencyKey",
        apiField.nonEmpty(
          constants.idempotencyKeyBytes,
          "A repeat with this key returns the same task; another queue or payload gets 409",
        ),
      ),
    },
    body: createTaskBody,
    example,
    bodyBytes: "payload",
    response: [202, taskSchema, "The new task, or the existing task with the idempotency key"],
    respond: (call) => respondToCreate(call, headerKey(call)),
  }),
  route({
    id: "createTasks",
    endpoint: "POST /tasks/bulk",
    summary: "Create up to 1,000 tasks; each succeeds or fails individually",
    role: "producer",
    queues: "named",
    body: createTasksBody,
    item: createTaskBody,
    example: { tasks: [example] },
    bodyBytes: "payload",
    response: [200, createResultsSchema, "One result per task"],
    respond: createTasks,
  }),
];

/** Creates one task. @param idempotencyKey - from the header */
export function respondToCreate(
  call: HttpCall<unknown, CreateBody>,
  idempotencyKey: string | undefined,
): void {
  const { context, deps, tenant, body } = call;
  const task = toNewTask(call, body, idempotencyKey, "");
  const { payload } = body;
  const batch = deps.router.createBatch(tenant, "ifConcerned", call.identity.queues);
  batch.add(task, payload.bytes, payload.from, payload.to);
  const slice = batch.sendInSlices(null, (results) => {
    const error = results.error(0);
    if (error !== undefined) {
      sendError(context, call, error);
    } else if (isNew(results, 0)) {
      context.responses.sendJson(call.reply, 202, createdJson(call, task, payload, results, 0));
    } else {
      storedJson(call, results, 0, { bytes: 0 }).then(
        (text) => sendJson(call.reply, 202, text),
        (thrown) => sendError(context, call, toQueueError(thrown)),
      );
    }
  });
  // One slice suffices unless the payload is large and has to be hashed.
  if (!slice()) deps.router.scheduler.run(tenant, call.request.raw.socket, slice);
}

/** Number of batch items that one slice validates or serializes, in about 200 µs. */
const stepItems = 16;

/** A valid item of a batch, or the reason why it was rejected. */
type Item = { readonly task: TaskToCreate; readonly payload: RawJson } | QueueError;

function createTasks(call: HttpCall<unknown, Type.Static<typeof createTasksBody>>): void {
  const { context, deps, tenant, body } = call;
  if (call.dialect === "v1" && headerKey(call) !== undefined) {
    throw fieldError("Idempotency-Key", "is for single tasks: give each task its idempotencyKey");
  }
  const batch = deps.router.createBatch(tenant, "ifConcerned", call.identity.queues);
  const items: Item[] = [];
  const respond = (results: CreateResults) => {
    const error = wholeBatchError([results]);
    if (error) return sendError(context, call, error);
    serializeResults(call, items, results).then(
      (text) => sendJson(call.reply, 200, text),
      (thrown) => sendError(context, call, toQueueError(thrown)),
    );
  };
  let send: WorkSlice | null = null;
  deps.router.scheduler.run(tenant, call.request.raw.socket, () => {
    if (send !== null) return send();
    for (const value of body.tasks.slice(items.length, items.length + stepItems)) {
      const item = toItem(call, value, `tasks[${items.length}]`);
      items.push(item);
      if (item instanceof QueueError) batch.addRejected(item);
      else batch.add(item.task, item.payload.bytes, item.payload.from, item.payload.to);
    }
    if (items.length === body.tasks.length) send = batch.sendInSlices(null, respond);
    return false;
  });
}

function toItem(call: HttpCall, value: unknown, path: string): Item {
  try {
    const body = parseItem<CreateBody>(call, value, path);
    return { task: toNewTask(call, body, undefined, path), payload: body.payload };
  } catch (error) {
    if (error instanceof QueueError) return error;
    throw error;
  }
}

async function serializeResults(
  call: HttpCall,
  items: readonly Item[],
  results: CreateResults,
): Promise<Buffer> {
  /** By chunk, the slices that read its stored tasks. */
  const reads: (() => Promise<void>)[][] = [];
  const stored = { bytes: 0 };
  const add = (item: Item, i: number, parts: string[], own: (() => Promise<void>)[]) => {
    const error = results.error(i);
    if (error !== undefined || item instanceof QueueError) {
      parts.push(itemErrorJson(error ?? (item as QueueError), {}));
    } else if (isNew(results, i)) {
      parts.push(`{"task":${createdJson(call, item.task, item.payload, results, i)}}`);
    } else {
      const index = parts.push("") - 1;
      own.push(async () => {
        parts[index] = await storedJson(call, results, i, stored).then(
          (text) => `{"task":${text}}`,
          (thrown) => itemErrorJson(toQueueError(thrown), {}),
        );
      });
    }
  };
  // Each slice encodes its own chunk. Strings would all have to be joined and encoded in the last.
  const chunks: (Buffer | string[])[] = [];
  function* encodeChunks(): Slices<void> {
    for (let from = 0; from < items.length; from += stepItems) {
      const parts: string[] = [];
      const own: (() => Promise<void>)[] = [];
      for (const [i, item] of items.slice(from, from + stepItems).entries()) {
        add(item, from + i, parts, own);
      }
      if (own.length > 0) reads.push(own);
      chunks.push(own.length === 0 ? Buffer.from(parts.join()) : parts);
      yield;
    }
  }
  await inSlices(call, encodeChunks());
  // The size of a duplicate is that of its request, but a unique key's task can have any size.
  const rounds = results.outcomes ? reads : [reads.flat()];
  for (const round of rounds) await Promise.all(round.map((read) => read()));
  const response: Buffer[] = [Buffer.from('{"results":[')];
  for (const [i, chunk] of chunks.entries()) {
    if (i > 0) response.push(Buffer.from(","));
    response.push(Buffer.isBuffer(chunk) ? chunk : Buffer.from(chunk.join()));
  }
  return Buffer.concat([...response, Buffer.from("]}")]);
}

/** Returns whether the request and the results contain everything about task `i`. */
function isNew(results: CreateResults, i: number): boolean {
  return results.duplicates[i] === 0 && results.createdAtMs[i] !== 0;
}

const tooManyStored = new QueueError(
  "overloaded",
  `the existing tasks of a batch exceed ${constants.uniqueResponseBytes} bytes: send this one again`,
  { retryAfterSeconds: 1 },
);

/**
 * Reads and serializes the task that item `i` found under its idempotency key or its unique key.
 * @param stored - counts the payload bytes of the unique tasks that the request has read
 */
async function storedJson(
  call: HttpCall,
  results: CreateResults,
  i: number,
  stored: { bytes: number },
): Promise<string> {
  const id = results.ids.subarray(i * 16, i * 16 + 16);
  const outcome = results.outcomes?.[i];
  try {
    if (stored.bytes > constants.uniqueResponseBytes && keepsExisting(outcome)) throw tooManyStored;
    const consistency = outcome && results.areAppliedHere ? "stale" : "linearizable";
    const view = await call.deps.router.task(call.tenant, id, consistency);
    if (outcome !== undefined) {
      holdResponse(call, stored.bytes + contentBytesOf(view));
      stored.bytes += contentBytesOf(view);
    }
    return withOutcome(call.json.task(view, results.duplicates[i] === 1), results, i);
  } catch (thrown) {
    if (!(thrown instanceof QueueError)) throw thrown;
    if (outcome === "kept" && thrown.code === "overloaded") throw thrown;
    // The task exists, which a definite error would deny.
    throw errorAfterWrite(thrown);
  }
}

function withOutcome(task: string, { outcomes }: CreateResults, i: number): string {
  return outcomes?.[i] ? `${task.slice(0, -1)},"outcome":"${outcomes[i]}"}` : task;
}

/** Serializes a new task from the request, which saves a read. */
function createdJson(
  call: HttpCall,
  task: TaskToCreate,
  payload: RawJson,
  results: CreateResults,
  i: number,
): string {
  const createdAtMs = results.createdAtMs[i] ?? 0;
  const runAtMs = results.runAtMs[i] ?? 0;
  const view: TaskView = {
    id: formatTaskId(results.ids, i * 16),
    tenant: call.tenant,
    queue: task.queue,
    priority: task.priority,
    state: runAtMs > 0 ? "delayed" : "ready",
    failureReason: null,
    attempts: 0,
    maxAttempts: effectiveAttempts(call, task.queue, task.maxAttempts),
    payload: payload.bytes.subarray(payload.from, payload.to),
    workerId: "",
    leaseToken: 0,
    leaseUntilMs: 0,
    runAtMs,
    createdAtMs,
    updatedAtMs: createdAtMs,
    error: "",
    metadata: task.metadata,
  };
  return withOutcome(call.json.created(view), results, i);
}

/** @param path - the item's path in its batch, or "" */
function toNewTask(
  call: HttpCall,
  body: CreateBody,
  keyFromHeader: string | undefined,
  path: string,
): TaskToCreate {
  const fields = pickTaskFields(body.traceParent === undefined ? withTrace(call, body) : body);
  validateNewTask(call, body, path);
  if (body.externalId !== undefined)
    throw fieldError(fieldPath(path, "externalId"), `is not allowed: ${externalIdRule}`);
  const idempotencyKey = idempotencyKeyOf(body.idempotencyKey, keyFromHeader, path);
  return {
    queue: body.queue,
    priority: priorityOf(body),
    maxAttempts: maxAttemptsOf(call, body),
    delayMs: delayMsOf(body.delaySeconds ?? 0),
    runAtMs: body.runAt === undefined ? 0 : runAtMsOf(call, body.runAt, fieldPath(path, "runAt")),
    metadata: fields && encodeMetadata(fields),
    idempotencyKey,
    unique: uniqueOf(call, body, idempotencyKey !== null, path),
  };
}

/** Returns the unique options of a new task, if it has any. @throws QueueError invalid_argument */
export function uniqueOf(
  call: HttpCall,
  body: CreateBody,
  hasIdempotencyKey: boolean,
  path: string,
): UniqueRule | null {
  const fields = pickUniqueFields(body);
  if (fields === null) return null;
  const fault = findUniqueFault(fields, hasIdempotencyKey, body.runAt !== undefined);
  if (fault !== null) throw fieldError(fieldPath(path, fault[0]), fault[1]);
  rejectOrderedKey(call, body, "unique tasks", path);
  return uniqueRuleOf(fields);
}

/** Adds the request's W3C Trace Context headers to a task. */
function withTrace({ request: { headers } }: HttpCall, body: CreateBody): CreateBody {
  const { traceparent: traceParent, tracestate: traceState } = headers;
  if (typeof traceParent !== "string" || parseTraceParent(traceParent) === null) return body;
  const hasState = typeof traceState === "string" && isTraceState(traceState);
  return { ...body, traceParent, ...(hasState && { traceState }) };
}

/** Parses the field `runAt`. @throws QueueError invalid_argument */
export function runAtMsOf({ deps, dialect }: HttpCall, text: string, field: string): number {
  const ms = timeFieldMs(field, text);
  const latestMs = deps.clock.wallMs() + constants.delaySecondsMax * 1000;
  if (dialect === "v1" && (ms < 0 || ms > latestMs)) {
    throw fieldError(field, "must be between 1970 and ten years from now");
  }
  // The router reads 0 as "not set". Any time in the past means "now".
  return Math.min(Math.max(ms, 1), latestMs);
}

function idempotencyKeyOf(
  fromBody: string | undefined,
  fromHeader: string | undefined,
  path: string,
): string | null {
  if (fromBody === undefined) return fromHeader ?? null;
  if (Buffer.byteLength(fromBody) > constants.idempotencyKeyBytes) {
    const rule = `must have at most ${constants.idempotencyKeyBytes} bytes`;
    throw fieldError(fieldPath(path, "idempotencyKey"), rule);
  }
  if (fromHeader === undefined || fromHeader === fromBody) return fromBody;
  throw fieldError(fieldPath(path, "idempotencyKey"), "differs from the Idempotency-Key header");
}

/** @throws QueueError invalid_argument if the key is empty, too long or not printable ASCII */
function headerKey(call: HttpCall): string | undefined {
  const key = call.request.headers["idempotency-key"];
  if (key === undefined) return undefined;
  const isPrintable = typeof key === "string" && /^[\x20-\x7e]+$/u.test(key);
  if (isPrintable && key.length <= constants.idempotencyKeyBytes) return key;
  const rule = `must be 1 to ${constants.idempotencyKeyBytes} printable ASCII characters`;
  throw fieldError("Idempotency-Key", rule);
}
