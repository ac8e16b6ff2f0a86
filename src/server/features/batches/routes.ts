/** HTTP routes of batches: any number of tasks, with counts and follow-up tasks. */

import type Type from "typebox";
import { apiField, deletedSchema, emptyBody, naming } from "../../../common/api/schemas/common.ts";
import { ByteWriter } from "../../../common/base/bytes.ts";
import { mapInSlices } from "../../../common/base/fair-scheduler.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { pickTaskOptions } from "../../../common/base/task/fields.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import { encodeMetadata } from "../../../common/base/task/metadata.ts";
import { taskStates } from "../../../common/base/task/state.ts";
import { encodeTaskRecord } from "../../../engine/queue/state/task-record.ts";
import {
  checkAnyShardAllowed,
  choiceOf,
  delayMsOf,
  maxAttemptsOf,
  pathParameter,
  priorityOf,
  rejectDotSegment,
  requestedWaitMs,
  validateNewTask,
  waitSecondsParameter,
} from "../../edge/http/fields.ts";
import { audited, inSlices, longPoll, pageQuery, paginate } from "../../edge/http/handler-tools.ts";
import {
  type HttpCall,
  JsonText,
  producerOrAdmin,
  type ResponseOf,
  routeFactory,
} from "../../edge/http/route.ts";
import { missingShardsOf } from "../../router/shard-survey.ts";
import type { BatchAction, FollowUpTask } from "./commands.ts";
import { batchConstants } from "./constants.ts";
import type { BatchTaskResult } from "./queries.ts";
import {
  type batchFollowUpBody,
  batchPageSchema,
  batchResultPageSchema,
  batchSchema,
  batchStates,
  createBatchBody,
} from "./schema.ts";
import type { BatchCaller, BatchService, BatchView } from "./service.ts";

type BatchCall = HttpCall<BatchService>;

const tag = { name: "batches", description: "Track any number of tasks, and act when all finish" };
const route = routeFactory<BatchService>(tag, {
  id: {
    schema: naming("batch", apiField.string("ID of the batch")),
    lookup: (call) => call.service.get(callerOf(call), idOf(call)),
  },
});

export const batchRoutes = [
  route({
    id: "createBatch",
    endpoint: "POST /batches",
    summary: "Create an open batch; repeating its ID returns the existing batch",
    role: "producer",
    queues: "allowed",
    body: createBatchBody,
    example: {
      id: "import-7",
      onSuccess: { queue: "report", payload: { file: 7 } },
      onFinish: { queue: "cleanup", payload: { file: 7 } },
    },
    bodyBytes: "payload",
    response: [201, batchSchema, "The new batch"],
    alternative: [200, "The existing batch with this ID"],
    async handle(call) {
      const { service, body } = call;
      const random = Buffer.alloc(16);
      call.deps.random.fill(random);
      const { id = formatTaskId(random), retentionSeconds = 0, closeWithinSeconds = 0 } = body;
      rejectDotSegment("id", id);
      const { view, isNew } = await service.create(callerOf(call), {
        id,
        retentionMs: delayMsOf(retentionSeconds),
        closeWithinMs: delayMsOf(closeWithinSeconds) || batchConstants.batchCloseWithinMs,
        onSuccess: followUpOf(call, id, body.onSuccess, "onSuccess"),
        onFinish: followUpOf(call, id, body.onFinish, "onFinish"),
      });
      if (isNew) return batchResponse(view);
      call.reply.code(200);
      return { ...batchResponse(view), duplicate: true };
    },
  }),
  route({
    id: "listBatches",
    endpoint: "GET /batches",
    summary: "List batches, ordered by ID",
    role: "any",
    queues: "allowed",
    query: { state: apiField.oneOf(batchStates, "Only batches in this state"), ...pageQuery(100) },
    response: [200, batchPageSchema, "A page of batches"],
    async handle(call) {
      const state = choiceOf("state", call.query.state, batchStates);
      const [page, cursor] = await paginate(call, `batches ${state}`, (range) =>
        call.service.list(callerOf(call), state, range),
      );
      return { batches: page.batches.map(batchResponse), ...cursor };
    },
  }),
  route({
    id: "getBatch",
    endpoint: "GET /batches/:id",
    summary: "Get a batch with its counts, optionally waiting until it has finished",
    role: "any",
    query: { waitSeconds: waitSecondsParameter("Seconds to wait for the batch to finish") },
    response: [200, batchSchema, "The batch"],
    async handle(call) {
      const [caller, id, waitMs] = [callerOf(call), idOf(call), requestedWaitMs(call)];
      const missing = call.query.waitSeconds === undefined ? call.missing : undefined;
      if (waitMs === 0) return batchResponse(await call.service.get(caller, id, missing));
      const view = await longPoll(call, waitMs, (wait) => call.service.wait(caller, id, wait));
      return batchResponse(view);
    },
  }),
  route({
    id: "listBatchResults",
    endpoint: "GET /batches/:id/results",
    summary: "List the tasks of a batch with their results",
    role: "any",
    query: { state: apiField.oneOf(taskStates, "Only tasks in this state"), ...pageQuery(100) },
    response: [200, batchResultPageSchema, "A page of results"],
    async handle(call) {
      const [id, state] = [idOf(call), choiceOf("state", call.query.state, taskStates)];
      const [page, cursor] = await paginate(call, `batch results ${state} ${id}`, (range) =>
        call.deps.admin.runAsList(call.tenant, () =>
          call.service.results(callerOf(call), id, state, range),
        ),
      );
      const items = mapInSlices(page.results, (result) => resultJson(call, result));
      const results = (await inSlices(call, items)).join();
      const rest = JSON.stringify({ ...cursor, ...missingShardsOf(call.missing) }).slice(1);
      return new JsonText(`{"results":[${results}]${rest === "}" ? "" : ","}${rest}`);
    },
  }),
  actionRoute("close", "Close a batch, so that it accepts no more tasks and can finish"),
  actionRoute("cancel", "Close a batch, and cancel all its unfinished tasks"),
  actionRoute("retry", "Rerun all finished tasks of a batch that did not complete"),
  route({
    id: "deleteBatch",
    endpoint: "DELETE /batches/:id",
    summary: "Delete a finished batch with all its tasks",
    ...producerOrAdmin,
    response: [200, deletedSchema, "The batch was deleted"],
    async handle(call) {
      await change(call, "delete");
      return { deleted: true };
    },
  }),
];

function actionRoute(action: Exclude<BatchAction, "delete">, summary: string) {
  return route({
    id: `${action}Batch`,
    endpoint: `POST /batches/:id/${action}` as const,
    summary,
    ...producerOrAdmin,
    body: emptyBody,
    response: [200, batchSchema, "The batch"],
    handle: async (call) => batchResponse((await change(call, action)) as BatchView),
  });
}

function change(call: BatchCall, action: BatchAction): Promise<BatchView | null> {
  const batch = idOf(call);
  const run = () =>
    longPoll(call, batchConstants.batchActionMs, (wait) =>
      call.service.change(callerOf(call), batch, action, wait),
    );
  // Producers close every batch.
  return action === "close" ? run() : audited(call, `${action} batch`, { batch }, run);
}

function callerOf({ tenant, identity: { queues } }: HttpCall): BatchCaller {
  return queues === null ? { tenant } : { tenant, allowed: [...queues] };
}

function idOf(call: HttpCall): string {
  return pathParameter(call, "id");
}

function followUpOf(
  call: HttpCall,
  followsBatch: string,
  task: Type.Static<typeof batchFollowUpBody> | undefined,
  path: string,
): FollowUpTask | null {
  if (task === undefined) return null;
  validateNewTask(call, task, path);
  checkAnyShardAllowed(call, task, "the follow-up tasks of a batch", path);
  const metadata = encodeMetadata({ ...pickTaskOptions(task), followsBatch });
  const delayMs = delayMsOf(task.delaySeconds ?? 0);
  const header = { maxAttempts: maxAttemptsOf(call, task), delayMs, runAtMs: 0, metadata };
  const { bytes, from, to } = task.payload;
  const out = new ByteWriter(to - from + 256);
  encodeTaskRecord(out, header, bytes, from, to);
  return { queue: task.queue, priority: priorityOf(task), record: out.finish() };
}

export function batchResponse(view: BatchView): ResponseOf<typeof batchSchema> {
  const { id, state, total, counts, closedMs, finishedMs, onSuccessTaskId, onFinishTaskId } = view;
  return {
    id,
    state,
    ...(view.pending !== null && { pending: view.pending }),
    total,
    counts,
    createdAt: formatTime(view.createdMs),
    ...(closedMs > 0 && { closedAt: formatTime(closedMs) }),
    ...(finishedMs > 0 && { finishedAt: formatTime(finishedMs) }),
    ...(onSuccessTaskId !== "" && { onSuccessTaskId }),
    ...(onFinishTaskId !== "" && { onFinishTaskId }),
  };
}

/** Embeds the result verbatim. */
function resultJson({ json }: HttpCall, one: BatchTaskResult): string {
  const { taskId, queue, state, result, error } = one;
  const head = JSON.stringify({ taskId, queue, state, ...(error !== "" && { error }) });
  if (result === "") return `${head.slice(0, -1)},"omitted":false}`;
  const value = result === null ? "" : json.resultValue(Buffer.from(result, "base64"));
  return `${head.slice(0, -1)},${value.startsWith('"result":') ? `${value},"omitted":false` : '"omitted":true'}}`;
}
