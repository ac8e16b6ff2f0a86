/** The deprecated HTTP client's calls for single tasks, on one cluster or on several. */

import { checkList, checkOptions } from "../check-options.ts";
import { invalidArgument, QuorumQError } from "../errors.ts";
import { type Api, callOf } from "../http/api.ts";
import { requestBatch } from "../http/batch.ts";
import { decodeResponse, jsonField } from "../http/decode.ts";
import { formatOptionalTime, withValue } from "../http/encode.ts";
import type { CallOptions } from "../http/types/common.ts";
import type { CreatedRecord, ResultRecord } from "../http/types/records.ts";
import type { ClusterRouter } from "../multi-cluster/http.ts";
import { homeKeyOf, onlyCreated, placeTasks } from "../multi-cluster/placement.ts";
import type { TaskAccess } from "../namespaces/task-access.ts";
import type { LeaseCalls } from "../namespaces/workers.ts";
import { enqueueOptionNames, itemOptionNames, type TaskOptions } from "../producer/create-input.ts";
import { withCurrentNames, withCurrentTaskNames } from "./fields.ts";
import type * as Old from "./http-types.ts";
import { type OldRecord, toOld, withHidden } from "./records.ts";
import { UniqueCalls } from "./unique-calls.ts";

/** Wraps a call so that it returns a record of the old shape. */
export function returningOld<Args extends unknown[], Value>(
  call: (...args: Args) => Promise<Value>,
) {
  return async (...args: Args): Promise<OldRecord<Value>> => toOld(await call(...args));
}

function toOldResult({ state, finishedAt, ...others }: ResultRecord): Old.OldResultRecord {
  const status = state === "completed" ? "COMPLETED" : "FAILED";
  return withHidden({ status, ...others, completedAt: finishedAt } as const, { state, finishedAt });
}

type NackOptions = Parameters<LeaseCalls["nack"]>[1] & { readonly reason?: string | undefined };

export function oldTaskCalls(tasks: TaskAccess, workers: LeaseCalls) {
  return {
    getTask: returningOld(tasks.get),
    getTaskByKey: returningOld(tasks.getByIdempotencyKey),
    getTaskLog: tasks.getLog,
    getTaskWorker: tasks.getWorker,
    async getResult(...args: Parameters<TaskAccess["getResult"]>) {
      const { task, result } = await tasks.getResult(...args);
      return { task: toOld(task), result: result && toOldResult(result) };
    },
    cancel: returningOld(tasks.cancel),
    claim: returningOld(workers.claim),
    claimBatch: returningOld(workers.claimMany),
    heartbeat: (...[id, options]: Parameters<LeaseCalls["heartbeat"]>) =>
      workers.heartbeat(
        id,
        leaseOptions(options, "extendSeconds", "progress", "progressText", "log"),
      ),
    abandon: (...[id, options]: Parameters<LeaseCalls["abandon"]>) =>
      workers.abandon(id, leaseOptions(options)),
    async nack(id: string, options: NackOptions) {
      const own = withCurrentNames(leaseOptions(options, "delaySeconds", "postpone", "reason"), {
        reason: "error",
      });
      const { state, delaySeconds } = await workers.nack(id, own);
      return { status: state === "dead" ? "dlq" : "requeued", delaySeconds } as const;
    },
    complete: async (...[id, options]: Parameters<LeaseCalls["complete"]>) =>
      toOldResult(await workers.complete(id, leaseOptions(options, "result"))),
    fail: async (...[id, options]: Parameters<LeaseCalls["fail"]>) =>
      toOldResult(await workers.fail(id, leaseOptions(options, "result", "error"))),
    async resultBatch(
      items: readonly Old.ResultBatchItem[],
      options?: CallOptions,
    ): Promise<readonly Old.SettleOutcome[]> {
      checkList("items", items);
      const current = items.map(({ status, ...item }) => {
        return {
          ...leaseOptions(item, "taskId", "result", "error"),
          state: status?.toLowerCase() as Lowercase<typeof status>,
        };
      });
      return (await workers.settleMany(current, options)).map((one) =>
        one.kind === "settled"
          ? { ...one, result: toOldResult(one.result) }
          : { ...one, kind: "refused" },
      );
    },
  };
}

/** These calls ignore other properties, so that a claimed task can be passed as their options. */
function leaseOptions<T extends object>(options: T, ...own: string[]): T {
  const names = ["leaseToken", "workerId", "timeoutMs", "signal", ...own];
  return Object.fromEntries(
    Object.entries(options ?? {}).filter(([name]) => names.includes(name)),
  ) as T;
}

/** Unlike `enqueue`, these calls return the whole record, and add no idempotency key. */
function readTask(
  queue: string,
  payload: unknown,
  given: object | undefined,
  known: ReadonlySet<string>,
) {
  const options = checkOptions<TaskOptions & CallOptions>(withCurrentTaskNames(given ?? {}), known);
  const { timeoutMs, signal, ...task } = options;
  if (payload === undefined || payload === null) {
    throw invalidArgument("payload: over HTTP it must not be null");
  }
  const runAt = formatOptionalTime("runAt", task.runAt);
  const delaySeconds = runAt === undefined ? task.delaySeconds : undefined;
  const fields = { queue, ...task, delaySeconds, runAt, payload: undefined };
  return { options, body: withValue(fields, "payload", payload) };
}

async function createBatchAt(
  { http }: Api,
  items: readonly Old.CreateItem[],
  options?: CallOptions,
) {
  checkList("items", items);
  const tasks = items.map((item) => readTask(item.queue, item.payload, item, itemOptionNames));
  const outcomes = await requestBatch(http, callOf(options).call, {
    path: "/v1/tasks/bulk",
    name: "tasks",
    bodies: tasks.map(({ body }) => body),
    read: (item) => decodeResponse("createdTask", jsonField(item, "task")),
    isRepeatable: (index) => tasks[index]?.options.idempotencyKey !== undefined,
  });
  return outcomes.map((task) =>
    task instanceof QuorumQError
      ? ({ kind: "refused", error: task } as const)
      : ({ kind: "created", task } as const),
  );
}

const toOldTask = (task: CreatedRecord) => toOld(task) as Old.CreatedTask;

function toOldOutcomes(
  all: readonly Awaited<ReturnType<typeof createBatchAt>>[number][],
): readonly Old.CreateOutcome[] {
  return all.map((one) => (one.kind === "created" ? { ...one, task: toOldTask(one.task) } : one));
}

export function oldCreateCalls(api: Api) {
  const uniqueCalls = new UniqueCalls(api.http);
  return {
    async create(queue: string, payload: unknown, given?: Old.CreateOptions) {
      const { options, body } = readTask(queue, payload, given, enqueueOptionNames);
      const request = { body, isRepeatable: options.idempotencyKey !== undefined };
      return toOldTask(await api.http.post("createdTask", "/v1/tasks", options, request));
    },
    createBatch: async (items: readonly Old.CreateItem[], options?: CallOptions) =>
      toOldOutcomes(await createBatchAt(api, items, options)),
    async createUnique(queue: string, payload: unknown, given: Old.UniqueOptions) {
      const { options, body } = readTask(queue, payload, given, enqueueOptionNames);
      return toOldTask(await uniqueCalls.send(body, options)) as Old.UniqueRecord;
    },
  };
}

export function oldSpreadingCalls(router: ClusterRouter) {
  async function createBatch(items: readonly Old.CreateItem[], options?: CallOptions) {
    const { call } = callOf(options);
    const { signal } = call;
    const endMs = router.deadlineOf(call);
    const outcomes = await placeTasks({
      members: router.members,
      clock: router.effects.clock,
      endMs,
      items,
      keyOf: (item) => homeKeyOf(item as Parameters<typeof homeKeyOf>[0]),
      choose: async (among) => (await router.available(among, endMs, signal))[0],
      async send(member, some, leftMs, isKeyed) {
        const api = isKeyed ? member.api : member.failFast;
        const own = { timeoutMs: Math.max(leftMs, 0), signal };
        return (await member.track(createBatchAt(api, some, own))).map((one) =>
          one.kind === "created" ? { ...one, task: router.remember(member, one.task) } : one,
        );
      },
    });
    return toOldOutcomes(outcomes);
  }
  return {
    createBatch,
    async create(queue: string, payload: unknown, options?: Old.CreateOptions) {
      const { timeoutMs, signal, ...task } = options ?? {};
      const items = [{ ...task, queue, payload }];
      return onlyCreated(await createBatch(items, { timeoutMs, signal })).task;
    },
  };
}
