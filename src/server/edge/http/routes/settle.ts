/** Routes that extend or settle a lease. They are hot, so they use callbacks instead of promises. */

import type Type from "typebox";
import { apiField, naming } from "../../../../common/api/schemas/common.ts";
import { exampleTask, resultSchema } from "../../../../common/api/schemas/tasks.ts";
import {
  abandonBody,
  abandonedSchema,
  heartbeatBody,
  heartbeatSchema,
  nackBody,
  nackedSchema,
  recoveredSchema,
  recoverWorkerBody,
  resultItemBody,
  settleResultsSchema,
  settleTaskBody,
  settleTasksBody,
} from "../../../../common/api/schemas/workers.ts";
import { itemErrorJson } from "../../../../common/api/wire-errors.ts";
import { constants } from "../../../../common/base/constants/index.ts";
import { QueueError } from "../../../../common/base/errors.ts";
import { formatTime } from "../../../../common/base/rfc3339.ts";
import { withArtifacts } from "../../../../common/base/task/artifacts.ts";
import { parseTaskId } from "../../../../common/base/task/id.ts";
import type { TaskState } from "../../../../common/base/task/state.ts";
import { settleEndings } from "../../../../common/base/task/state.ts";
import { checkWorkerKey, endLeases } from "../../../router/admin/dead-workers.ts";
import type { SettleBatch, SettleResults } from "../../../router/router.ts";
import { originOfRequest, sendError, sendJson } from "../context.ts";
import {
  delayMsOf,
  fieldTooLarge,
  leaseTokenOf,
  pathTaskId,
  requestedId,
  taskNotFound,
  wholeBatchError,
} from "../fields.ts";
import { type HttpCall, routeFactory, routeTags } from "../route.ts";
import { fieldError, fieldPath, parseItem } from "../validation.ts";

type ResultBody = Type.Static<typeof settleTaskBody>;
type ResultItem = Type.Static<typeof resultItemBody>;

const route = routeFactory(routeTags.workers, {
  id: naming("leasedTask", apiField.uuid("ID of the task")),
});

/** Maximum size of a heartbeat with a full list of log lines. */
const heartbeatBytes =
  constants.taskLogLines * constants.taskLogLineChars * constants.jsonCharBytes +
  constants.httpEnvelopeBytes;

/** Far above what is kept of an exception, so that a long one is truncated rather than rejected. */
const nackBytes = constants.errorBytes + constants.httpEnvelopeBytes;

const leaseToken = "4096";
const completed = { state: "completed", result: { sent: true }, leaseToken };

export const settleRoutes = [
  route({
    id: "extendLease",
    endpoint: "POST /tasks/:id/heartbeat",
    summary: "Extend a lease and report progress",
    role: "worker",
    scope: "codeq:heartbeat",
    body: heartbeatBody,
    example: {
      extendSeconds: 60,
      progress: 0.4,
      progressText: "page 7 of 12",
      log: ["page 7 done"],
      leaseToken,
    },
    bodyBytes: heartbeatBytes,
    response: [200, heartbeatSchema, "The lease's new expiry"],
    respond: (call) => settleOne(call, addHeartbeat, heartbeatJson),
  }),
  route({
    id: "abandonTask",
    endpoint: "POST /tasks/:id/abandon",
    summary: "Return a task to its queue without counting the attempt",
    role: "worker",
    scope: "codeq:abandon",
    body: abandonBody,
    example: { leaseToken },
    response: [200, abandonedSchema, "The task is back in its queue"],
    respond: (call) => settleOne(call, addAbandon, abandonJson),
  }),
  route({
    id: "nackTask",
    endpoint: "POST /tasks/:id/nack",
    summary: "Report a failed attempt; the task runs again if it has attempts left",
    role: "worker",
    scope: "codeq:nack",
    body: nackBody,
    example: { delaySeconds: 2.5, error: "busy", leaseToken },
    bodyBytes: nackBytes,
    response: [200, nackedSchema, "Whether and when the task is retried"],
    respond: (call) => settleOne(call, addNack, nackJson),
  }),
  route({
    id: "settleTask",
    endpoint: "POST /tasks/:id/result",
    summary: "Finish a task as completed or failed",
    role: "worker",
    scope: "codeq:result",
    body: settleTaskBody,
    example: completed,
    bodyBytes: "result",
    response: [200, resultSchema, "The stored result"],
    respond: (call) => settleOne(call, addResult, singleResultJson),
  }),
  route({
    id: "settleTasks",
    endpoint: "POST /tasks/bulk/results",
    summary: "Finish up to 1,000 tasks; each succeeds or fails individually",
    role: "worker",
    queues: "named",
    scope: "codeq:result",
    body: settleTasksBody,
    item: resultItemBody,
    example: { results: [{ taskId: exampleTask.id, ...completed }] },
    bodyBytes: "result",
    response: [200, settleResultsSchema, "One entry per result"],
    respond: settleTasks,
  }),
  route({
    id: "recoverWorker",
    endpoint: "POST /workers/recover",
    summary: "End the leases of a worker whose process has died",
    role: "worker",
    queues: "allowed",
    scope: "codeq:abandon",
    body: recoverWorkerBody,
    example: { workerId: "web-1:4711 #0f9a62281c5b3655", key: "5f1c0a7e9b3d42c8a6e4d2f0b8c61739" },
    response: [200, recoveredSchema, "The leases have ended"],
    async handle({ deps, tenant, identity, body: { workerId, key, signaled = false, dryRun } }) {
      checkWorkerKey(workerId, key);
      const allowed = identity.queues && [...identity.queues];
      const leases = await deps.admin.leasesOf({ tenant, allowed, workerId });
      if (dryRun) {
        const listed = leases.map(({ id, leaseToken }) => ({ id, leaseToken: String(leaseToken) }));
        return { tasks: 0, leases: listed };
      }
      const batch = deps.router.settleBatch(tenant, workerId, "always");
      return { tasks: await endLeases(batch, leases, signaled) };
    },
  }),
];

/** Sends a batch with one item, which `add` appends, and responds with the text of `serialize`. */
function settleOne<Body extends { readonly workerId?: string }>(
  call: HttpCall<unknown, Body>,
  add: (batch: SettleBatch, id: Uint8Array, body: Body, call: HttpCall) => void,
  serialize: (results: SettleResults, body: Body, call: HttpCall) => string,
): void {
  const { context, body } = call;
  const id = requestedId(call);
  const batch = startBatch(call, body.workerId ?? call.identity.subject);
  add(batch, id, body, call);
  batch.send((results) => {
    const error = results.error(0);
    if (error !== undefined) sendError(context, call, error);
    else context.responses.sendJson(call.reply, 200, serialize(results, body, call));
  });
}

function startBatch({ deps, tenant, identity }: HttpCall, workerId: string): SettleBatch {
  return deps.router.settleBatch(tenant, workerId, "ifConcerned", identity.queues);
}

type HeartbeatBody = Type.Static<typeof heartbeatBody>;

function addHeartbeat(batch: SettleBatch, id: Uint8Array, body: HeartbeatBody): void {
  const seconds = Math.min(Math.max(body.extendSeconds ?? 0, 0), constants.leaseSecondsMax);
  const { progress, progressText, log } = body;
  if (progressText !== undefined && progress === undefined) {
    throw fieldError("progress", "is required with progressText");
  }
  batch.nextProgress({ progress, progressText, log });
  batch.heartbeat(id, 0, leaseTokenOf(body.leaseToken), seconds * 1000);
}

function heartbeatJson(results: SettleResults, body: HeartbeatBody, call: HttpCall): string {
  const { tenant, subject } = call.identity;
  const holder = { leaseToken: leaseTokenOf(body.leaseToken), workerId: body.workerId ?? subject };
  call.deps.holders.record(
    { tenant, id: pathTaskId(call), ...holder },
    originOfRequest(call.request),
  );
  const canceled = results.endings[0] === settleEndings.canceled ? ',"canceled":true' : "";
  return `{"ok":true,"leaseUntil":"${formatTime(results.times[0] ?? 0)}"${canceled}}`;
}

function addAbandon(batch: SettleBatch, id: Uint8Array, body: Type.Static<typeof abandonBody>) {
  batch.abandon(id, 0, leaseTokenOf(body.leaseToken));
}

function abandonJson(results: SettleResults): string {
  return `{"state":"${requeuedState(results)}"}`;
}

/** Returns the state of a task that its worker wanted to return to the queue. */
function requeuedState({ endings, times }: SettleResults): TaskState {
  if (endings[0] === settleEndings.failed) return "failed";
  if (endings[0] === settleEndings.canceled) return "canceled";
  return (times[0] ?? 0) > 0 ? "delayed" : "ready";
}

function addNack(batch: SettleBatch, id: Uint8Array, body: Type.Static<typeof nackBody>): void {
  const reason = body.error ?? "";
  if (Buffer.byteLength(reason) > constants.reasonBytes) {
    throw fieldError("error", `must have at most ${constants.reasonBytes} bytes`);
  }
  const token = leaseTokenOf(body.leaseToken);
  const delayMs = body.delaySeconds === undefined ? -1 : delayMsOf(body.delaySeconds);
  if (body.exception !== undefined) {
    if (body.postpone)
      throw fieldError("exception", "must be absent with postpone, which records no attempt");
    batch.nextException(body.exception);
  }
  if (body.postpone !== true) batch.nack(id, 0, token, delayMs, reason);
  else if (delayMs >= 0) batch.postpone(id, 0, token, delayMs, reason);
  else throw fieldError("delaySeconds", "is required to postpone a task");
}

function nackJson(results: SettleResults): string {
  return `{"state":"${requeuedState(results)}","delaySeconds":${(results.times[0] ?? 0) / 1000}}`;
}

/**
 * Validates a result and adds it to a batch.
 * @param path - the item's path in its batch
 * @throws QueueError payload_too_large, or invalid_argument if `error` does not match `state`
 */
function addResult(
  batch: SettleBatch,
  id: Uint8Array,
  body: ResultBody,
  call: HttpCall,
  path = "",
) {
  const { state, error, exception, result } = body;
  const { payloadBytes } = call.context.options;
  if (result !== undefined && result.to - result.from > payloadBytes) {
    throw fieldTooLarge(fieldPath(path, "result"), payloadBytes);
  }
  const token = leaseTokenOf(body.leaseToken);
  batch.nextCost(body.cost ?? 0);
  const bytes = storedResult(body);
  if (bytes !== null && bytes.length > payloadBytes) {
    throw fieldTooLarge(fieldPath(path, "artifacts"), payloadBytes);
  }
  if (state === "completed") {
    if (error !== undefined && call.dialect === "v1") {
      throw fieldError(fieldPath(path, "error"), "must be absent when state is completed");
    }
    if (exception !== undefined) {
      throw fieldError(fieldPath(path, "exception"), "must be absent when state is completed");
    }
    batch.complete(id, 0, token, bytes);
    return;
  }
  const field = fieldPath(path, "error");
  if (error === undefined) throw fieldError(field, "is required when state is failed");
  const text = Buffer.from(error);
  if (text.length > constants.errorBytes) throw fieldTooLarge(field, constants.errorBytes);
  if (exception !== undefined) batch.nextException(exception);
  batch.fail(id, 0, token, text, bytes);
}

function singleResultJson(results: SettleResults, body: ResultBody, call: HttpCall): string {
  return resultJson(call, pathTaskId(call), body, results.times[0] ?? 0);
}

function resultJson({ json }: HttpCall, taskId: string, body: ResultBody, completedAtMs: number) {
  const error = body.state === "failed" ? (body.error ?? "") : "";
  return json.result(taskId, body.state, { result: storedResult(body), error, completedAtMs });
}

/** Returns the bytes to store: the result, together with any artifacts. */
function storedResult({ result, artifacts = [] }: ResultBody): Buffer | null {
  const bytes = result === undefined ? null : result.bytes.subarray(result.from, result.to);
  return artifacts.length === 0 ? bytes : withArtifacts(JSON.stringify(artifacts), bytes);
}

/** Number of batch items that one step validates, in about 200 µs. */
const stepItems = 25;

/** The items of one worker. The router needs a separate batch per worker ID. */
interface WorkerItems {
  readonly batch: SettleBatch;
  readonly items: ResultItem[];

  /** The index of each item in the request. */
  readonly indexes: number[];
}

function settleTasks(call: HttpCall<unknown, Type.Static<typeof settleTasksBody>>): void {
  const { identity, body } = call;
  const byWorker = new Map<string, WorkerItems>();
  const parts: string[] = new Array<string>(body.results.length).fill("");
  const id = Buffer.alloc(16);
  const add = (value: unknown, i: number) => {
    const path = `results[${i}]`;
    try {
      const item = parseItem<ResultItem>(call, value, path);
      if (!parseTaskId(item.taskId, id)) throw taskNotFound();
      const workerId = item.workerId ?? body.workerId ?? identity.subject;
      let group = byWorker.get(workerId);
      if (group === undefined) {
        group = { batch: startBatch(call, workerId), items: [], indexes: [] };
        byWorker.set(workerId, group);
      }
      addResult(group.batch, id, item, call, path);
      group.indexes.push(i);
      group.items.push(item);
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      const { taskId } = (value ?? {}) as { readonly taskId?: unknown };
      const echo = typeof taskId === "string" ? { taskId: taskId.slice(0, 100) } : {};
      parts[i] = itemErrorJson(error, echo);
    }
  };
  let next = 0;
  call.deps.router.scheduler.run(call.tenant, call.request.raw.socket, () => {
    const end = Math.min(body.results.length, next + stepItems);
    for (; next < end; next++) add(body.results[next], next);
    if (next < body.results.length) return false;
    const groups = [...byWorker.values()].filter(({ items }) => items.length > 0);
    sendBatches(call, groups, parts);
    return true;
  });
}

/** @param parts - the entries of the response; those of invalid items are already filled in */
function sendBatches(call: HttpCall, groups: readonly WorkerItems[], parts: string[]): void {
  const received: SettleResults[] = [];
  const finish = () => {
    const error = wholeBatchError(received);
    if (error) sendError(call.context, call, error);
    else sendJson(call.reply, 200, `{"results":[${parts.join()}]}`);
  };
  if (groups.length === 0) finish();
  for (const { batch, items, indexes } of groups) {
    batch.send((results) => {
      for (const [i, item] of items.entries())
        parts[indexes[i] ?? 0] = itemJson(call, item, results, i);
      if (received.push(results) === groups.length) finish();
    });
  }
}

function itemJson(call: HttpCall, item: ResultItem, results: SettleResults, i: number): string {
  const error = results.error(i);
  if (error !== undefined) return itemErrorJson(error, { taskId: item.taskId });
  const result = resultJson(call, item.taskId.toLowerCase(), item, results.times[i] ?? 0);
  return `{"taskId":${JSON.stringify(item.taskId)},"result":${result}}`;
}
