/** Implements the HTTP client for one cluster. The calls are documented in types/. */

import { constants } from "../../base/constants/index.ts";
import { pickLimitRule } from "../../base/limit-rules.ts";
import { pickTaskFields } from "../../base/task/fields.ts";
import { formatTaskId } from "../../base/task/id.ts";
import { pickQueueSettings } from "../../base/task/queue-settings.ts";
import { pickUniqueFields } from "../../base/task/unique.ts";
import { checkTaskOptions, withoutNulls } from "../check-options.ts";
import { withCurrentTaskNames } from "../deprecated-fields.ts";
import { describeThrown } from "../error-text.ts";
import { invalidArgument, QuorumQError, TaskWaits } from "../errors.ts";
import type { TaskOptions } from "../producer/create-input.ts";
import { backoffMs } from "../retry.ts";
import { requestBatch } from "./batch.ts";
import { decodeResponse, jsonField, optionalString } from "./decode.ts";
import {
  encodePath,
  formatOptionalTime,
  formatTimeInput,
  withJsonField,
  withQuery,
  withValue,
} from "./encode.ts";
import { errorOfAttempt, HttpRequester, iteratePages } from "./request.ts";
import { parseUrls } from "./send.ts";
import type { HttpClient, HttpClientOptions } from "./types/client.ts";
import type { HttpCluster, NodeOptions } from "./types/cluster.ts";
import type { PageOptions } from "./types/common.ts";
import type { HttpElections } from "./types/elections.ts";
import type { HttpLimits, LimitFields } from "./types/limits.ts";
import type { HttpOwners } from "./types/ownership.ts";
import type { HttpQueues, QueueSettingsRecord } from "./types/queues.ts";
import type {
  HttpSchedules,
  RequestedRunRecord,
  ScheduleOptions,
  ScheduleRecord,
  ScheduleRule,
} from "./types/schedules.ts";
import type { HttpTasks, ReadOptions } from "./types/tasks.ts";
import type { HttpUniques } from "./types/unique.ts";
import type { HttpWebhooks } from "./types/webhooks.ts";
import type { ClaimOptions, HolderOptions, HttpWork } from "./types/work.ts";
import type { HttpWorkflows, WorkflowItem } from "./types/workflows.ts";
import { UniqueCalls } from "./unique-calls.ts";

/**
 * @param retryMs - how long a call that had no effect is retried; by default until its deadline
 * @throws QuorumQError invalid_argument
 */
export function createHttpCalls(options: HttpClientOptions, retryMs?: number): HttpClient {
  const http = new HttpRequester(options, retryMs);
  return ignoringNulls({
    ...taskCalls(http),
    ...workCalls(http),
    ...queueCalls(http),
    ...scheduleCalls(http),
    ...workflowCalls(http),
    ...limitCalls(http),
    ...webhookCalls(http),
    ...clusterCalls(http),
    ...electionCalls(http),
    ...ownerCalls(http),
  });
}

/** The position of each argument that is passed on unchanged: payloads, and null for all queues. */
const verbatimArguments: Readonly<Record<string, number>> = {
  create: 1,
  createUnique: 1,
  setSchedule: 2,
  notifyHolder: 2,
  waitForTasks: 0,
  closeQueue: 0,
  openQueue: 0,
} satisfies Partial<Record<keyof HttpClient, number>>;

/** Makes every call treat null as absent: in its options, in its items, and in place of options. */
function ignoringNulls(calls: HttpClient): HttpClient {
  const clean = (value: unknown) => {
    if (Array.isArray(value)) return value.map(withoutNulls);
    return typeof value === "object" ? withoutNulls(value ?? undefined) : value;
  };
  const wrapped = Object.entries(calls).map(([name, call]) => [
    name,
    (...args: unknown[]) =>
      call(...args.map((value, i) => (i === verbatimArguments[name] ? value : clean(value)))),
  ]);
  return Object.fromEntries(wrapped);
}

/** Copies the named options into a request body. */
function pick<T extends object, K extends keyof T>(from: T, ...names: K[]): Pick<T, K> {
  return Object.fromEntries(names.map((name) => [name, from[name]])) as Pick<T, K>;
}

// Tasks

function taskCalls(http: HttpRequester): HttpTasks & HttpUniques {
  const uniqueCalls = new UniqueCalls(http);
  const listTasks: HttpTasks["listTasks"] = async (options = {}) => {
    const { state, queue: command, tag, text, limit, cursor } = options;
    const from = formatOptionalTime("from", options.from);
    const query = {
      state,
      command,
      tag,
      text,
      limit,
      cursor,
      from,
      to: formatOptionalTime("to", options.to),
    };
    return http.get("taskPage", readPath("/v1/tasks", options, query), options);
  };
  return {
    async create(queue, payload, options = {}) {
      const body = createBody(queue, payload, options);
      const isRepeatable = options.idempotencyKey !== undefined;
      return http.post("createdTask", "/v1/tasks", options, { body, isRepeatable });
    },
    async createBatch(items, options = {}) {
      const outcomes = await requestBatch(http, options, {
        path: "/v1/tasks/batch",
        name: "tasks",
        bodies: items.map((item) => createBody(item.queue, item.payload, item)),
        read: (item) => decodeResponse("createdTask", jsonField(item, "task")),
        isRepeatable: (index) => items[index]?.idempotencyKey !== undefined,
      });
      return outcomes.map((task) =>
        task instanceof QuorumQError ? { kind: "refused", error: task } : { kind: "created", task },
      );
    },
    async createUnique(queue, payload, given) {
      const options = withCurrentTaskNames(given);
      checkPayload(payload);
      checkTaskOptions(options);
      const { priority, maxAttempts, delaySeconds } = options;
      const own = { command: queue, priority, maxAttempts, delaySeconds };
      const fields = Object.assign(own, pickUniqueFields(options), pickTaskFields(options));
      return uniqueCalls.send(withValue(fields, "payload", payload), options);
    },
    getTask: async (id, options) =>
      http.get("task", readPath(encodePath`/v1/tasks/${id}`, options), options),
    getTaskByKey: async (key, options) =>
      http.get("task", readPath("/v1/tasks/by-key", options, { key }), options),
    getTaskWorker: async (id, options) =>
      (await http.get("taskWorker", encodePath`/v1/tasks/${id}/worker`, options)).worker,
    getTaskLog: async (id, options) =>
      http.get("taskLog", readPath(encodePath`/v1/tasks/${id}/log`, options), options),
    async getResult(id, options = {}) {
      const { clock, random } = http.effects;
      let { waitSeconds = 0 } = options;
      const endMs = clock.monotonicMs() + waitSeconds * 1000;
      // A node that shuts down ends its long polls early, so the rest of the wait goes to another.
      for (let round = 0; ; round++) {
        const path = readPath(encodePath`/v1/tasks/${id}/result`, options, { waitSeconds });
        const found = await http.get("taskResult", path, options, { serverMs: waitSeconds * 1000 });
        const pauseMs = backoffMs(round, random);
        if (found.result !== null || clock.monotonicMs() + pauseMs + 1000 > endMs) return found;
        await http.pause(pauseMs, options.signal);
        waitSeconds = Math.floor(Math.max(0, endMs - clock.monotonicMs()) / 1000);
      }
    },
    cancel: async (id, options) => http.post("task", encodePath`/v1/tasks/${id}/cancel`, options),
    listTasks,
    allTasks: (options) => iteratePages("tasks", listTasks, options),
  };
}

/** Builds the path of a read. The default consistency is omitted from the query. */
function readPath(path: string, { consistency }: ReadOptions = {}, query: object = {}): string {
  return withQuery(path, consistency === "linearizable" ? query : { ...query, consistency });
}

function checkPayload(payload: unknown): void {
  if (payload === undefined || payload === null) {
    throw invalidArgument("payload: over HTTP it must not be null");
  }
}

function createBody(command: string, payload: unknown, given: TaskOptions): string {
  const options = withCurrentTaskNames(given);
  checkTaskOptions(options);
  checkPayload(payload);
  const { priority, maxAttempts, idempotencyKey } = options;
  const runAt = formatOptionalTime("runAt", options.runAt);
  const delaySeconds = runAt === undefined ? options.delaySeconds : undefined;
  const fields = { command, priority, maxAttempts, delaySeconds, runAt, idempotencyKey };
  return withValue(
    { ...fields, ...pickUniqueFields(options), ...pickTaskFields(options) },
    "payload",
    payload,
  );
}

// Workers

function workCalls(http: HttpRequester): HttpWork {
  /** Returns the response body, which is null if no task was ready. */
  const claim = (path: string, options: ClaimOptions & { readonly count?: number } = {}) => {
    const { queues: commands, leaseSeconds, waitSeconds, workerId, count } = options;
    const body = { commands, leaseSeconds, waitSeconds, workerId, count };
    const serverMs = (waitSeconds ?? 0) * 1000;
    return http.post("raw", path, options, { body, changes: false, serverMs });
  };
  const settle = (options: HolderOptions, fields: object, result?: unknown) => ({
    body: settleBody(options, fields, result),
    isRepeatable: options.leaseToken !== undefined,
  });
  const finish =
    (status: string): HttpWork["fail"] =>
    async (id, options) => {
      const request = settle(options, { status, error: options.error }, options.result);
      return http.post("result", encodePath`/v1/tasks/${id}/result`, options, {
        ...request,
        keepsLeaseLost: true,
      });
    };
  return {
    async claim(options) {
      const body = await claim("/v1/tasks/claim", options);
      return body === null ? null : decodeResponse("claimedTask", body);
    },
    async claimBatch(options) {
      const body = await claim("/v1/tasks/claim/batch", options);
      return body === null ? [] : decodeResponse("taskList", body).tasks;
    },
    async heartbeat(id, options) {
      const fields = pick(options, "extendSeconds", "progress", "progressText", "log");
      const body = settleBody(options, fields);
      return http.post("heartbeat", encodePath`/v1/tasks/${id}/heartbeat`, options, {
        body,
        keepsLeaseLost: true,
      });
    },
    abandon: async (id, options) =>
      http.post("none", encodePath`/v1/tasks/${id}/abandon`, options, settle(options, {})),
    async nack(id, options) {
      const request = settle(options, pick(options, "delaySeconds", "reason", "postpone"));
      return http.post("nacked", encodePath`/v1/tasks/${id}/nack`, options, request);
    },
    complete: finish("COMPLETED") as HttpWork["complete"],
    fail: finish("FAILED"),
    async resultBatch(items, options = {}) {
      const outcomes = await requestBatch(http, options, {
        path: "/v1/tasks/batch/results",
        name: "results",
        bodies: items.map((item) => {
          const { taskId, status, result } = item;
          return settleBody(item, { taskId, status, error: jsonField(item, "error") }, result);
        }),
        read: (item) => decodeResponse("result", jsonField(item, "result")),
        isRepeatable: (index) => items[index]?.leaseToken !== undefined,
      });
      return outcomes.map((result, index) => {
        const taskId = items[index]?.taskId ?? "";
        if (result instanceof QuorumQError) return { kind: "refused", taskId, error: result };
        return { kind: "settled", taskId, result };
      });
    },
  };
}

function settleBody({ leaseToken, workerId }: HolderOptions, fields: object, result?: unknown) {
  const token = leaseToken === undefined ? undefined : String(leaseToken);
  return withValue({ ...fields, leaseToken: token, workerId }, "result", result);
}

// Queues

function queueCalls(http: HttpRequester): HttpQueues {
  const adminPath = (queue: string) => encodePath`/v1/admin/queues/${queue}`;
  // A repeated removal could exceed its limit, and a repeated rerun could run a task twice.
  const removal = (body: { readonly limit?: number | undefined }) => {
    return { body, serverMs: constants.actionMs, isRepeatable: body.limit === undefined };
  };
  const rerun = (body: object) => ({ body, serverMs: constants.actionMs, isRepeatable: false });
  const listQueues = http.lister("queuePage", "/v1/admin/queues");
  const listBlockedKeys: HttpQueues["listBlockedKeys"] = async (queue, options) =>
    http.lister("blockedKeyPage", `${adminPath(queue)}/blocked-keys`)(options);
  const settingsOf = (body: unknown): QueueSettingsRecord => {
    const { warnings, ...settings } = body as QueueSettingsRecord;
    return { ...pickQueueSettings(settings), ...(warnings && { warnings }) };
  };
  const setClosed =
    (action: string): HttpQueues["closeQueue"] =>
    async (queue, options) => {
      const path = `${queue === null ? "/v1/admin" : adminPath(queue)}/${action}`;
      return http.post("closed", path, options, { body: {} });
    };
  const setPaused =
    (action: string): HttpQueues["pause"] =>
    async (queue, options) => {
      const body = { seconds: options?.seconds };
      return http.post("paused", `${adminPath(queue)}/${action}`, options, { body });
    };
  return {
    listQueues,
    allQueues: (options) => iteratePages("queues", listQueues, options),
    queue: async (queue, options) => http.get("queue", adminPath(queue), options),
    listBlockedKeys,
    allBlockedKeys: (queue, options) =>
      iteratePages("keys", (page: PageOptions) => listBlockedKeys(queue, page), options),
    skipBlockingTask: async (queue, key, options) =>
      http.post("skipped", `${adminPath(queue)}/skip`, options, {
        body: { key },
        isRepeatable: false,
      }),
    async redrive(queue, options = {}) {
      const request = rerun(pick(options, "ids", "limit", "states"));
      return http.post("redriven", `${adminPath(queue)}/redrive`, options, request);
    },
    async replay(queue, range, options = {}) {
      const [from, to] = [formatTimeInput("from", range.from), formatTimeInput("to", range.to)];
      const request = rerun({ from, to, ...pick(options, "states", "limit") });
      return http.post("replayed", `${adminPath(queue)}/replay`, options, request);
    },
    async purge(queue, options) {
      const request = removal(pick(options, "ids", "limit", "states"));
      return http.post("purged", `${adminPath(queue)}/purge`, options, request);
    },
    queueSettings: async (queue, options) =>
      settingsOf(await http.get("raw", encodePath`/v1/queues/${queue}`, options)),
    async setQueue(queue, settings, options) {
      const body = { ...settings };
      return settingsOf(await http.put("raw", encodePath`/v1/queues/${queue}`, options, { body }));
    },
    async updateQueue(queue, change, options) {
      const next = (body: unknown) => change(pickQueueSettings(body ?? {}) ?? {});
      return settingsOf(await http.update(encodePath`/v1/queues/${queue}`, next, options));
    },
    pause: setPaused("pause"),
    resume: setPaused("resume"),
    closeQueue: setClosed("close"),
    openQueue: setClosed("open"),
    async cleanup(options = {}) {
      const body = { before: formatOptionalTime("before", options.before), limit: options.limit };
      return http.post("cleanedUp", "/v1/admin/tasks/cleanup", options, removal(body));
    },
  };
}

// Schedules

const ruleNames = [
  "cron",
  "rrule",
  "everySeconds",
  "timeZone",
  "skippedTime",
  "repeatedTime",
] as const;
const runNames = ["spreadSeconds", "overlap", "missed", "missedWithinSeconds", "maxRuns"] as const;
/** Includes the read-only fields, because programs may edit a record and send it back. */
const scheduleNames = [
  ...[...ruleNames, ...runNames, "times", "startAt", "endAt"],
  ...Object.keys({
    name: true,
    state: true,
    blockedReason: true,
    nextAt: true,
    runsMade: true,
    waitingRuns: true,
    lastRuns: true,
  } satisfies Record<
    Exclude<keyof ScheduleRecord, keyof ScheduleOptions | "queue" | "payload">,
    true
  >),
];

function scheduleCalls(http: HttpRequester): HttpSchedules {
  const pathOf = (name: string) => encodePath`/v1/schedules/${name}`;
  const listSchedules = http.lister("schedulePage", "/v1/schedules");
  return {
    async setSchedule(name, queue, payload, given) {
      const options = withCurrentTaskNames(given);
      checkTaskOptions(options, scheduleNames);
      const own = pick(options, "priority", "maxAttempts", ...runNames);
      const fields = { command: queue, ...own, ...pickTaskFields(options), ...ruleBody(options) };
      const body = withValue(fields, "payload", payload);
      return http.put("schedule", pathOf(name), options, { body });
    },
    schedule: async (name, options) => http.get("schedule", pathOf(name), options),
    listSchedules,
    allSchedules: (options) => iteratePages("schedules", listSchedules, options),
    async previewSchedule(rule, options = {}) {
      const from = formatOptionalTime("from", options.from);
      const request = { body: { ...ruleBody(rule), from, count: options.count }, changes: false };
      return (await http.post("runTimes", "/v1/schedules/preview", options, request)).times;
    },
    runSchedule: async (name, options) =>
      http.post("requestedRun", `${pathOf(name)}/run`, options, {
        body: { overlap: options?.overlap },
        isRepeatable: false,
      }),
    pauseSchedule: async (name, options) => http.post("schedule", `${pathOf(name)}/pause`, options),
    resumeSchedule: async (name, options) =>
      http.post("schedule", `${pathOf(name)}/resume`, options),
    deleteSchedule: async (name, options) => http.delete("none", pathOf(name), options),
    async backfillSchedule(name, range, options) {
      const to = formatTimeInput("to", range.to);
      const runs: RequestedRunRecord[] = [];
      let from: string | undefined = formatTimeInput("from", range.from);
      while (from !== undefined) {
        const body: object = { from, to, overlap: options?.overlap };
        const step = await http.post("backfilled", `${pathOf(name)}/backfill`, options, { body });
        runs.push(...step.runs);
        from = step.next;
      }
      return runs;
    },
  };
}

function ruleBody(rule: ScheduleRule): object {
  return {
    ...pick(rule, ...ruleNames),
    times: rule.times?.map((time) => formatTimeInput("times", time)),
    startAt: formatOptionalTime("startAt", rule.startAt),
    endAt: formatOptionalTime("endAt", rule.endAt),
  };
}

// Workflows

function workflowCalls(http: HttpRequester): HttpWorkflows {
  const pathOf = (key: string) => encodePath`/v1/workflows/${key}`;
  const listWorkflows = http.lister("workflowPage", "/v1/workflows");
  return {
    async createWorkflow(tasks, options = {}) {
      // A client-generated key makes the request safe to retry after an unknown outcome.
      const key = options.key ?? formatTaskId(randomBytes(http, 16));
      const body = workflowBody({ key, ...pick(options, "deadlineSeconds", "keepSeconds") }, tasks);
      return http.post("workflow", "/v1/workflows", options, { body });
    },
    workflow: async (key, options) => http.get("workflow", pathOf(key), options),
    listWorkflows,
    allWorkflows: (options) => iteratePages("workflows", listWorkflows, options),
    addWorkflowTasks: async (key, tasks, options) =>
      http.post("none", `${pathOf(key)}/tasks`, options, { body: workflowBody({}, tasks) }),
    async waitForTasks({ id, leaseToken, workflow, results }, tasks, options) {
      const names = tasks.map(({ name }) => name);
      if (names.every((name) => results[name] !== undefined)) {
        return Object.fromEntries(Object.entries(results).filter(([name]) => names.includes(name)));
      }
      if (workflow === undefined) throw invalidArgument("the task does not belong to a workflow");
      const body = workflowBody({ taskId: id, leaseToken: String(leaseToken) }, tasks);
      await http.post("none", `${pathOf(workflow)}/tasks`, options, { body });
      throw new TaskWaits();
    },
    cancelWorkflow: async (key, options) => http.post("workflow", `${pathOf(key)}/cancel`, options),
    redriveWorkflow: async (key, options) =>
      http.post("workflow", `${pathOf(key)}/redrive`, options, { isRepeatable: false }),
  };
}

function randomBytes(http: HttpRequester, size: number): Buffer {
  const bytes = Buffer.alloc(size);
  http.effects.random.fill(bytes);
  return bytes;
}

function workflowBody(fields: object, tasks: readonly WorkflowItem[]): string {
  const items = tasks.map(withCurrentTaskNames).map((task) => {
    checkTaskOptions(task, ["name", "after"]);
    const { name, queue: command, payload, priority, maxAttempts, delaySeconds } = task;
    const after = task.after?.map((on) =>
      typeof on === "string" ? on : `${on.name}=${on.onFailure ?? "cancel"}`,
    );
    const own = { name, command, after, priority, maxAttempts, delaySeconds };
    return withValue({ ...own, ...pickTaskFields(task) }, "payload", payload);
  });
  return withJsonField(fields, "tasks", `[${items.join()}]`);
}

// Limits

/** Fields of a limit record that are dropped, because programs may edit one and send it back. */
const readOnlyLimitFields = ["name", "running", "used", "full", "waiting", "queues", "keys"];

/** Unknown names are kept, so that the server rejects them. */
function writableFields(limit: object): LimitFields {
  const own = Object.entries(limit).filter(([key]) => !readOnlyLimitFields.includes(key));
  return Object.fromEntries(own);
}

function limitCalls(http: HttpRequester): HttpLimits {
  const pathOf = (name: string) => encodePath`/v1/limits/${name}`;
  const keyPath = (name: string, key: string) => encodePath`/v1/limits/${name}/keys/${key}`;
  const listLimits = http.lister("limitPage", "/v1/limits");
  return {
    setLimit: async (name, settings, options) =>
      http.put("limit", pathOf(name), options, { body: writableFields(settings) }),
    async updateLimit(name, change, options) {
      const next = (body: unknown) => writableFields(change(body ? writableFields(body) : null));
      return decodeResponse("limit", await http.update(pathOf(name), next, options));
    },
    limit: async (name, options) => http.get("limit", pathOf(name), options),
    listLimits,
    allLimits: (options) => iteratePages("limits", listLimits, options),
    deleteLimit: async (name, options) => http.delete("none", pathOf(name), options),
    async setLimitKey(name, key, rule, options) {
      const body = { ...pickLimitRule(rule), forSeconds: options?.forSeconds };
      return http.put("limitKey", keyPath(name, key), options, { body });
    },
    limitKey: async (name, key, options) => http.get("limitKey", keyPath(name, key), options),
    resetLimitKey: async (name, key, options) =>
      http.delete("limitKey", keyPath(name, key), options),
  };
}

// Webhooks

function webhookCalls(http: HttpRequester): HttpWebhooks {
  const pathOf = (id: string) => encodePath`/v1/workers/subscriptions/${id}`;
  return {
    webhookSecret: (options) => http.get("webhookSecret", "/v1/webhooks/secret", options),
    rotateWebhookSecret(options) {
      // Not retried, because a second rotation would retire the old secret too early.
      const request = { body: {}, isRepeatable: false };
      return http.post("webhookSecret", "/v1/webhooks/secret/rotate", options, request);
    },
    async subscribe(callbackUrl, eventTypes, options = {}) {
      const terms = pick(options, "ttlSeconds", "minIntervalSeconds", "deliveryMode", "groupId");
      const body = { callbackUrl, eventTypes, ...terms };
      // If a retry creates a second subscription, the unused one expires.
      return http.post("subscription", "/v1/workers/subscriptions", options, { body });
    },
    async renewSubscription(id, options) {
      const body = { ttlSeconds: options?.ttlSeconds };
      return http.post("subscription", `${pathOf(id)}/heartbeat`, options, { body });
    },
    unsubscribe: async (id, options) => http.delete("none", pathOf(id), options),
  };
}

// Cluster

function clusterCalls(http: HttpRequester): HttpCluster {
  // A node waits this long for another one before it reports the reason.
  const serverMs = constants.memberActionMs;
  /** Queries one node without retries, because no other node can report its health. */
  const probe = async (path: string, options: NodeOptions = {}) => {
    const [base = null] = options.endpoint === undefined ? [] : parseUrls(options.endpoint);
    const result = await http.getFrom(base, path, options);
    if (result.kind === "lost") {
      const text = `${path}: no response in time: ${describeThrown(result.cause, 0)}`;
      throw new QuorumQError("timeout", text, { cause: result.cause });
    }
    const isReport = result.kind === "responded" && [200, 503].includes(result.status);
    if (isReport && typeof jsonField(result.body, "status") === "string") return result;
    throw errorOfAttempt(result);
  };
  return {
    raftStatus: (options) => http.get("raftStatus", "/v1/raft/status", options),
    clusterNodes: (options) => http.get("clusterNodes", "/v1/cluster/nodes", options),
    async health(options) {
      const { status, ...rest } = decodeResponse("health", (await probe("/health", options)).body);
      return { isReady: status === "ok", ...rest };
    },
    async ready(options) {
      const { status, body } = await probe("/readyz", options);
      return { isReady: status === 200, reason: optionalString(body, "reason") };
    },
    async addMember(member, options) {
      const body = pick(member, "id", "raft", "http", "grpc");
      return http.post("membership", "/v1/admin/members", options, { body, serverMs });
    },
    async updateMember(id, change, options) {
      const request = { body: pick(change, "raft"), serverMs };
      return http.put("membership", encodePath`/v1/admin/members/${id}`, options, request);
    },
    removeMember: async (id, options) =>
      http.delete("membership", encodePath`/v1/admin/members/${id}`, options, { serverMs }),
    transferLeader(options = {}) {
      const request = { body: pick(options, "shard", "to"), isRepeatable: false };
      return http.post("membership", "/v1/admin/leader/transfer", options, request);
    },
    startCompaction: async (options) =>
      http.post("compaction", "/v1/admin/compaction", options, {}),
    compaction: (options) => http.get("compaction", "/v1/admin/compaction", options),
    repairClock: async (options) => http.post("clockRepair", "/v1/admin/clock/repair", options, {}),
  };
}

// Elections and ownership

function electionCalls(http: HttpRequester): HttpElections {
  const pathOf = (name: string) => encodePath`/v1/elections/${name}`;
  return {
    listElections: http.lister("electionPage", "/v1/elections"),
    election: async (name, options) => http.get("election", pathOf(name), options),
    async *watchElection(name, options) {
      let version: number | undefined;
      while (options?.signal?.aborted !== true) {
        const waitSeconds = version === undefined ? undefined : constants.electionWaitSecondsMax;
        const path: string = withQuery(pathOf(name), { waitSeconds, version });
        const serverMs: number = (waitSeconds ?? 0) * 1000;
        const current = await http.get("election", path, options, { serverMs });
        if (current.version === version) continue;
        version = current.version;
        yield current;
      }
    },
    async notifyHolder(name, channel, payload, { ephemeral, ...options } = {}) {
      const id = randomBytes(http, 12).toString("hex");
      const body = withValue({ channel, id, ephemeral }, "payload", payload ?? null);
      return (await http.post("notified", `${pathOf(name)}/notices`, options, { body })).kept;
    },
    deadNotices: async (name, options) =>
      (await http.get("notificationList", `${pathOf(name)}/notices?dead=true`, options)).notices,
    async redriveNotices(name, options) {
      const path = encodePath`/v1/admin/elections/${name}/redrive`;
      return (await http.post("redrivenNotifications", path, options, { isRepeatable: false }))
        .redriven;
    },
    async settleNotices(name, token, notices, options) {
      const body = { token: String(token), notices };
      await http.post("none", `${pathOf(name)}/notices/settle`, options, { body });
    },
    // Not retried, because a second request would depose the successor.
    depose: async (name, options) =>
      http.post("none", encodePath`/v1/admin/elections/${name}/depose`, options, {
        isRepeatable: false,
      }),
  };
}

function ownerCalls(http: HttpRequester): HttpOwners {
  return {
    listGroups: http.lister("groupPage", "/v1/groups"),
    group: async (group, options) => http.get("group", encodePath`/v1/groups/${group}`, options),
    async editResources(group, action, resources, options) {
      const path = encodePath`/v1/admin/groups/${group}/${action}`;
      return (await http.post("editedResources", path, options, { body: { resources } })).changed;
    },
    async releaseResources(group, member, released, options) {
      const resources = released.map(({ resource, token }) => ({ resource, token: String(token) }));
      const body = { group, member, resources };
      await http.post("none", "/v1/owners/release", options, { body });
    },
  };
}
