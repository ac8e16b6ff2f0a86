/** Routes that create tasks. They are hot, so they use callbacks instead of promises. */
import type Type from "typebox";
import type { RawJson } from "../../../api/json/reader.ts";
import { apiField, naming } from "../../../api/schemas/common.ts";
import {
  createResultsSchema,
  createTaskBody,
  createTasksBody,
  taskSchema,
} from "../../../api/schemas/tasks.ts";
import { itemErrorJson, toQueueError } from "../../../api/wire-errors.ts";
import { constants } from "../../../base/constants/index.ts";
import { QueueError } from "../../../base/errors.ts";
import type { Steps, WorkStep } from "../../../base/fair-scheduler.ts";
import { pickTaskFields } from "../../../base/task/fields.ts";
import { formatTaskId } from "../../../base/task/id.ts";
import { encodeMetadata } from "../../../base/task/metadata.ts";
import { isTraceState, parseTraceParent } from "../../../base/trace-context.ts";
import type { CreateResults, TaskToCreate, TaskView } from "../../../router/router.ts";
import { errorAfterWrite } from "../../../router/write-tracker.ts";
import { sendError, sendJson } from "../context.ts";
import {
  delayMsOf,
  effectiveAttempts,
  maxAttemptsOf,
  priorityOf,
  timeFieldMs,
  validateNewTask,
  wholeBatchError,
} from "../fields.ts";
import { inSteps } from "../handler-tools.ts";
import { type HttpCall, routeFactory, routeTags } from "../route.ts";
import { fieldError, fieldPath, parseItem } from "../validation.ts";

type CreateBody = Type.Static<typeof createTaskBody>;

const route = routeFactory(routeTags.tasks);

const example = { command: "mail", payload: { to: "ada@example.org" }, priority: 5 };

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
          "Repeating a request with this key returns the same task; a different request gets 409",
        ),
      ),
    },
    body: createTaskBody,
    example,
    bodyBytes: "payload",
    response: [202, taskSchema, "The new task, or the existing task with the idempotency key"],
    respond: createTask,
  }),
  route({
    id: "createTasks",
    endpoint: "POST /tasks/batch",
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

function createTask(call: HttpCall<unknown, CreateBody>): void {
  const { context, deps, json, tenant, body } = call;
  const task = toNewTask(call, body, headerKey(call), "");
  const { payload } = body;
  const batch = deps.router.createBatch(tenant, "ifConcerned");
  batch.add(task, payload.bytes, payload.from, payload.to);
  const step = batch.sendInSteps(null, (results) => {
    const error = results.error(0);
    if (error !== undefined) {
      sendError(context, call, error);
    } else if (results.duplicates[0] === 0) {
      const text = json.created(createdTask(call, task, payload, results, 0));
      context.responses.sendJson(call.reply, 202, text);
    } else {
      readDuplicate(call, results, 0).then(
        (view) => sendJson(call.reply, 202, json.task(view, true)),
        (thrown) => sendError(context, call, toQueueError(thrown)),
      );
    }
  });
  // One step suffices unless the payload is large and has to be hashed.
  if (!step()) deps.router.scheduler.run(tenant, call.request.raw.socket, step);
}

/** Number of batch items that one step validates or serializes, in about 200 µs. */
const stepItems = 16;

/** A valid item of a batch, or the reason why it was rejected. */
type Item = { readonly task: TaskToCreate; readonly payload: RawJson } | QueueError;

function createTasks(call: HttpCall<unknown, Type.Static<typeof createTasksBody>>): void {
  const { context, deps, tenant, body } = call;
  if (call.dialect === "v1" && headerKey(call) !== undefined) {
    throw fieldError("Idempotency-Key", "is for single tasks: give each task its idempotencyKey");
  }
  const batch = deps.router.createBatch(tenant, "ifConcerned");
  const items: Item[] = [];
  const respond = (results: CreateResults) => {
    const error = wholeBatchError([results]);
    if (error) return sendError(context, call, error);
    serializeResults(call, items, results).then(
      (text) => sendJson(call.reply, 200, text),
      (thrown) => sendError(context, call, toQueueError(thrown)),
    );
  };
  let send: WorkStep | null = null;
  deps.router.scheduler.run(tenant, call.request.raw.socket, () => {
    if (send !== null) return send();
    for (const value of body.tasks.slice(items.length, items.length + stepItems)) {
      const item = toItem(call, value, `tasks[${items.length}]`);
      items.push(item);
      if (item instanceof QueueError) batch.addRejected(item);
      else batch.add(item.task, item.payload.bytes, item.payload.from, item.payload.to);
    }
    if (items.length === body.tasks.length) send = batch.sendInSteps(null, respond);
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
  const { json } = call;
  const duplicateReads: Promise<void>[] = [];
  const add = (item: Item, i: number, parts: string[]) => {
    const error = results.error(i);
    if (error !== undefined || item instanceof QueueError) {
      parts.push(itemErrorJson(error ?? (item as QueueError), {}));
    } else if (results.duplicates[i] === 0) {
      const view = createdTask(call, item.task, item.payload, results, i);
      parts.push(`{"task":${json.created(view)}}`);
    } else {
      const index = parts.push("") - 1;
      const read = readDuplicate(call, results, i).then(
        (view) => {
          parts[index] = `{"task":${json.task(view, true)}}`;
        },
        (thrown) => {
          parts[index] = itemErrorJson(toQueueError(thrown), {});
        },
      );
      duplicateReads.push(read);
    }
  };
  // Each step encodes its own chunk. Strings would all have to be joined and encoded in the last.
  const chunks: (Buffer | string[])[] = [];
  function* encodeChunks(): Steps<void> {
    for (let from = 0; from < items.length; from += stepItems) {
      const parts: string[] = [];
      const before = duplicateReads.length;
      for (const [i, item] of items.slice(from, from + stepItems).entries()) {
        add(item, from + i, parts);
      }
      chunks.push(duplicateReads.length === before ? Buffer.from(parts.join()) : parts);
      yield;
    }
  }
  await inSteps(call, encodeChunks());
  await Promise.all(duplicateReads);
  const response: Buffer[] = [Buffer.from('{"results":[')];
  for (const [i, chunk] of chunks.entries()) {
    if (i > 0) response.push(Buffer.from(","));
    response.push(Buffer.isBuffer(chunk) ? chunk : Buffer.from(chunk.join()));
  }
  return Buffer.concat([...response, Buffer.from("]}")]);
}

/** Reads the existing task whose idempotency key item `i` repeated. */
function readDuplicate({ deps, tenant }: HttpCall, results: CreateResults, i: number) {
  const id = results.ids.subarray(i * 16, i * 16 + 16);
  return deps.router.task(tenant, id, "linearizable").catch((thrown: unknown) => {
    // The task exists, which a definite error would deny.
    throw thrown instanceof QueueError ? errorAfterWrite(thrown) : thrown;
  });
}

/** Builds the view of a new task from the request, which saves a read. */
function createdTask(
  call: HttpCall,
  task: TaskToCreate,
  payload: RawJson,
  results: CreateResults,
  i: number,
): TaskView {
  const createdAtMs = results.createdAtMs[i] ?? 0;
  const runAtMs = results.runAtMs[i] ?? 0;
  return {
    id: formatTaskId(results.ids, i * 16),
    tenant: call.tenant,
    queue: task.queue,
    priority: task.priority,
    state: runAtMs > 0 ? "delayed" : "ready",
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
  return {
    queue: body.command,
    priority: priorityOf(body),
    maxAttempts: maxAttemptsOf(call, body),
    delayMs: delayMsOf(body.delaySeconds ?? 0),
    runAtMs: body.runAt === undefined ? 0 : runAtMsOf(call, body.runAt, fieldPath(path, "runAt")),
    metadata: fields && encodeMetadata(fields),
    idempotencyKey: idempotencyKeyOf(body.idempotencyKey, keyFromHeader, path),
  };
}

/** Adds the request's W3C Trace Context headers to a task. */
function withTrace({ request: { headers } }: HttpCall, body: CreateBody): CreateBody {
  const { traceparent: traceParent, tracestate: traceState } = headers;
  if (typeof traceParent !== "string" || parseTraceParent(traceParent) === null) return body;
  const hasState = typeof traceState === "string" && isTraceState(traceState);
  return { ...body, traceParent, ...(hasState && { traceState }) };
}

function runAtMsOf({ deps, dialect }: HttpCall, text: string, field: string): number {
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
