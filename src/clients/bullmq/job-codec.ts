/**
 * How BullMQ's queues, jobs and auxiliary keys are stored as queues, tasks and values. The backend
 * and `quorumq import bullmq` share it. It is a stored format: changes must stay compatible.
 */

import { createHash } from "node:crypto";
import type { DeclareQueueRequest, QueueTaskRecord } from "../../common/api/generated/types.ts";
import { constants } from "../../common/base/constants/index.ts";
import { unfinishedStates } from "../../common/base/task/state.ts";
import { fromVisibleAscii, toVisibleAscii } from "../../common/base/task/visible-ascii.ts";
import { wellFormed } from "../typescript/error-text.ts";
import type {
  CreateOperation,
  DeferOperation,
  JsonObject,
  TaskReference,
  TransactionOperation,
} from "../typescript/http/types/transactions.ts";
import { JsonDocument } from "../typescript/transactions/binary-format.ts";

export const defaultPrefix = "bull";

/**
 * BullMQ keeps finished jobs until it is told otherwise, so the queue has the longest retention.
 * `maxCrashes` gives native workers the default of `maxStalledCount`.
 */
export const queueDeclaration = {
  eventLogSize: 10_000,
  keysAreExternalIds: true,
  requeueExpiredLeases: true,
  maxCrashes: 2,
  doneRetentionSeconds: constants.delaySecondsMax,
  failedRetentionSeconds: constants.delaySecondsMax,
} as const satisfies DeclareQueueRequest;

/** The highest rank, which is also the last priority of BullMQ up to 5.80. Bull has no bound. */
export const priorityMax = 2 ** 21;

const queueNameChars = 128;
const backoffSecondsMax = 604_800;
/** Half of the size limit of a task's attributes, in UTF-8 bytes. */
const stackTraceBytes = 128 * 1024;

/** The options of a job that affect its task. The others are stored as they are. */
export interface JobOptions {
  readonly attempts?: number | undefined;
  readonly backoff?: number | string | Backoff | undefined;
  readonly delay?: number | undefined;
  readonly priority?: number | undefined;
  readonly lifo?: boolean | undefined;
  readonly group?: { readonly id: string | number } | undefined;
  readonly deduplication?: DeduplicationOptions | undefined;
  readonly removeOnComplete?: RemoveOption | undefined;
  readonly removeOnFail?: RemoveOption | undefined;
  readonly prevMillis?: number | undefined;
  readonly repeat?: { readonly count?: number | undefined } | undefined;
}

interface Backoff {
  readonly type: string;
  readonly delay?: number;
  readonly jitter?: number;
}

/** Which finished jobs stay. `age` is in seconds, and `limit` bounds the removals by age. */
export interface KeptJobs {
  readonly count?: number | undefined;
  readonly age?: number | undefined;
  readonly limit?: number | undefined;
}

export type RemoveOption = boolean | number | KeptJobs;

/** Reads any form of `removeOnComplete` or `removeOnFail`. */
export function keptJobsOf(option: RemoveOption | undefined): KeptJobs {
  if (typeof option === "object" && option !== null) {
    const { count = -1, age, limit } = option;
    return { count: keepCountOf(count ?? -1), age: age ?? undefined, limit };
  }
  if (typeof option === "number") return { count: keepCountOf(option) };
  return option ? { count: 0 } : {};
}

/** Returns the `keepCount` of a job that finishes. With an age of 0, it is at once too old itself. */
export function ownKeepCountOf({ count, age }: KeptJobs): number | undefined {
  return Number(age) <= 0 ? 0 : count;
}

function keepCountOf(count: number): number | undefined {
  return count >= 0 ? Math.min(Math.floor(count), constants.retainedCountMax) : undefined;
}

/** Returns the task's own retention, which holds whichever worker finishes it. */
function retentionOf({ removeOnComplete, removeOnFail }: JobOptions): JsonObject {
  const [completed, failed] = [keptJobsOf(removeOnComplete), keptJobsOf(removeOnFail)];
  const secondsOf = ({ age }: KeptJobs) =>
    age === undefined ? age : Math.min(Math.max(Number(age) || 0, 1), constants.delaySecondsMax);
  return {
    keepCompleted: ownKeepCountOf(completed),
    keepFailed: ownKeepCountOf(failed),
    doneRetentionSeconds: secondsOf(completed),
    failedRetentionSeconds: secondsOf(failed),
  };
}

export interface DeduplicationOptions {
  readonly id: string;
  readonly ttl?: number;
  readonly extend?: boolean;
  readonly replace?: boolean;
  readonly reschedule?: boolean;
  readonly keepLastIfActive?: boolean;
}

/** A job in the shape of BullMQ's `JobJson`. Times are in ms since 1970. */
export interface JobRecord {
  readonly id: string;
  readonly name: string;
  /** JSON text, as are `stacktrace` and `returnvalue`. */
  readonly data: string;
  /** With BullMQ's public names, not the abbreviations that it stores in Redis. */
  readonly opts: JobOptions;
  readonly timestamp: number;
  /** Defaults to that of `opts`, as does `priority`. */
  readonly delay?: number | undefined;
  readonly priority?: number | undefined;
  readonly progress?: unknown;
  readonly attemptsMade?: number | undefined;
  readonly attemptsStarted?: number | undefined;
  readonly stalledCounter?: number | undefined;
  readonly failedReason?: string | undefined;
  readonly stacktrace?: string | undefined;
  readonly returnvalue?: string | undefined;
  readonly processedOn?: number | undefined;
  readonly finishedOn?: number | undefined;
  readonly processedBy?: string | undefined;
  readonly repeatJobKey?: string | undefined;
  readonly deduplicationId?: string | undefined;
  readonly deferredFailure?: string | undefined;
}

/** Where a job enters the queue. Without any field, it is the last of its priority. */
export interface JobPlacement {
  /** When a delayed job is due, by the clock of this process. */
  readonly dueAt?: number | undefined;
  /** The server's clock minus that of this process, if they disagree. */
  readonly clockOffsetMs?: number | undefined;
  readonly front?: boolean | undefined;
  readonly finished?: "completed" | "failed" | undefined;
  /** Fields of the task for which BullMQ has no option. */
  readonly taskFields?: JsonObject | undefined;
}

/** The attributes of a job's task. A task from a native producer may have none of them. */
export interface JobAttributes {
  name?: string;
  opts?: JobOptions;
  timestamp?: number;
  /** The last delay, if it is not that of `opts`. It is 0 once the job was promoted or queued at once. */
  delay?: number;
  /** The due time by the clock of the process that set it, if that is not the task's `runAt`. */
  dueAt?: number;
  progress?: unknown;
  failedReason?: string;
  stacktrace?: readonly string[];
  /** What the task's own counters lack: the job's past in Redis or before a retry, and releases. */
  priorAttempts?: number;
  priorStarts?: number;
  priorStalls?: number;
  repeatJobKey?: string;
  /** Of a scheduler's job that the server has added. `opts` are those of the last job that BullMQ added. */
  repetition?: { readonly atMs: number; readonly added: number };
  deferredFailure?: string;
  /** Of an imported job. They apply until its task is claimed. */
  processedOn?: number;
  finishedOn?: number;
  /** A task forgets its worker when it is queued again. */
  processedBy?: string;
  /** Of a job that has finished under a fake clock, whose distance from the server's keeps changing. */
  fakeTimes?: { readonly processedOn?: number; readonly finishedOn: number };
}

/**
 * Returns the name of the queue that holds a BullMQ queue's jobs: `name` for the default prefix, and
 * otherwise `prefix:name`. Each byte of a character that a queue's name cannot have becomes `::` and
 * two hexadecimal digits, and a name that is too long ends with a hash.
 */
export function queueNameOf(name: string, prefix: string = defaultPrefix): string {
  const escaped = (text: string) => Buffer.from(text).toString("hex").replace(/../gu, "::$&");
  // A path segment of only dots would be normalized away.
  let queue = name.replace(/[^\w.-]|^\.(?=\.?$)/gu, escaped);
  if (prefix !== defaultPrefix)
    queue = `${prefix.replace(/[^\w.:-]|:(?=:|$)/gu, escaped)}:${queue}`;
  if (queue.length <= queueNameChars) return queue;
  const hash = `::-${createHash("sha256").update(queue).digest("hex").slice(0, 32)}`;
  return queue.slice(0, queueNameChars - hash.length) + hash;
}

/** Marks the job id of a task without an external id. BullMQ refuses custom ids with one colon. */
const nativeIdPrefix = "task:";
const nativeId = /^task:[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}$/u;

export function referenceOf(jobId: string): TaskReference {
  const id = `${jobId}`;
  return nativeId.test(id)
    ? { id: id.slice(nativeIdPrefix.length) }
    : { externalId: toVisibleAscii(id) };
}

export function jobIdOf(task: {
  readonly id?: string | undefined;
  readonly externalId?: string | undefined;
}): string {
  return task.externalId === undefined
    ? nativeIdPrefix + task.id
    : fromVisibleAscii(task.externalId);
}

/**
 * Returns the `create` operation for a job, with the job's data exactly as it is. The
 * fields that describe the job's past are for imports. `job.data` must be valid JSON.
 */
export function createOperation(job: JobRecord, placement: JobPlacement = {}): CreateOperation {
  const { opts } = job;
  const { dueAt, clockOffsetMs = 0, finished } = placement;
  const attributes = attributesOfJob(job);
  const attemptsLeft = Math.ceil(opts.attempts ?? 1) - (job.attemptsMade ?? 0);
  const maxAttempts = attemptsLeft > 1 ? Math.min(attemptsLeft, constants.maxAttemptsMax) : 1;
  const operation: Record<string, unknown> = {
    op: "create",
    externalId: toVisibleAscii(job.id),
    maxAttempts,
    attributes,
    eventData: { name: job.name, dueAt },
    payload: new JsonDocument(job.data),
    ...placement.taskFields,
  };
  const rank = job.priority ?? opts.priority ?? 0;
  if (rank > 0) operation["rank"] = Math.min(rank, priorityMax);
  if (placement.front) operation["front"] = true;
  if (opts.group?.id !== undefined) operation["fairnessKey"] = toVisibleAscii(`${opts.group.id}`);
  if (maxAttempts > 1) Object.assign(operation, backoffOf(opts, job.attemptsMade ?? 0));
  if (opts.removeOnComplete !== undefined || opts.removeOnFail !== undefined) {
    Object.assign(operation, retentionOf(opts));
  }
  if (dueAt !== undefined) {
    operation["runAt"] = runAtOf(dueAt, clockOffsetMs);
    if (clockOffsetMs !== 0) attributes.dueAt = dueAt;
  }
  const heldId = attributes.opts?.deduplication?.id;
  if (heldId !== undefined)
    operation["holds"] = { key: valueKeys.deduplication(heldId), value: job.id };
  if (finished === "failed") operation["finished"] = { state: finished, error: job.failedReason };
  if (finished === "completed")
    operation["finished"] = {
      state: finished,
      result: new JsonDocument(job.returnvalue ?? "null"),
    };
  return operation as CreateOperation;
}

/** Like `createOperation`, for a session that sends JSON. */
export function createOperationJson(job: JobRecord, placement: JobPlacement = {}): string {
  return operationJson(createOperation(job, placement));
}

/** Serializes an operation that this file has made from a job. */
export function operationJson(operation: CreateOperation | DeferOperation): string {
  const { payload, finished, ...fields } = operation as CreateOperation;
  const outcome =
    finished?.result instanceof JsonDocument
      ? `{"state":"completed","result":${finished.result.text}}`
      : JSON.stringify(finished ?? null);
  const more = finished ? `,"finished":${outcome}` : "";
  return `${JSON.stringify(fields).slice(0, -1)}${more},"payload":${(payload as JsonDocument).text}}`;
}

/** Returns the operation that adds a job once the holder of its deduplication id has finished. */
export function deferOperation(job: JobRecord): DeferOperation {
  const { name, opts } = job;
  const delaySeconds = Math.min((opts.delay ?? 0) / 1000, constants.delaySecondsMax);
  const placement = delaySeconds > 0 ? { delaySeconds } : { front: opts.lifo && !opts.priority };
  return { ...createOperation(job), op: "defer", attributes: { name, opts }, ...placement };
}

/** Returns where BullMQ puts a new job. */
export function placementOf({ opts, timestamp }: JobRecord, clockOffsetMs: number): JobPlacement {
  const { delay } = opts;
  if (typeof delay === "number" && delay > 0) return { dueAt: timestamp + delay, clockOffsetMs };
  return { front: opts.lifo && !opts.priority };
}

/** Returns the fields of an operation that delays a job, and the attributes that change with it. */
export function delayFieldsOf(timestamp: number, delay: number, clockOffsetMs: number) {
  const dueAt = timestamp + Math.max(delay, 0);
  return {
    placement: { runAt: runAtOf(dueAt, clockOffsetMs), eventData: { dueAt } },
    attributes: { delay, dueAt: clockOffsetMs === 0 ? null : dueAt },
  };
}

/** Returns the `runAt` of a job that is due at this time. The server allows at most ten years. */
export function runAtOf(dueAt: number, clockOffsetMs: number): string {
  const latest = Date.now() + (constants.delaySecondsMax - 86_400) * 1000;
  return new Date(Math.max(0, Math.min(dueAt, latest) + clockOffsetMs)).toISOString();
}

function attributesOfJob(job: JobRecord): JobAttributes {
  const attributes: JobAttributes = { name: job.name, opts: job.opts, timestamp: job.timestamp };
  if (job.delay !== undefined && job.delay !== (job.opts.delay ?? 0)) attributes.delay = job.delay;
  if (job.repeatJobKey) attributes.repeatJobKey = job.repeatJobKey;
  if (job.deduplicationId && !job.opts.deduplication) {
    attributes.opts = { ...job.opts, deduplication: { id: job.deduplicationId } };
  }
  if (job.progress !== undefined && job.progress !== 0) attributes.progress = job.progress;
  if (job.attemptsMade) attributes.priorAttempts = job.attemptsMade;
  if (job.attemptsStarted) attributes.priorStarts = job.attemptsStarted;
  if (job.stalledCounter) attributes.priorStalls = job.stalledCounter;
  if (job.failedReason) attributes.failedReason = storedReasonOf(job.failedReason);
  if (job.stacktrace && job.stacktrace !== "null") {
    attributes.stacktrace = storedTracesOf(job.stacktrace);
  }
  if (job.deferredFailure) attributes.deferredFailure = job.deferredFailure;
  if (job.processedOn) attributes.processedOn = job.processedOn;
  if (job.finishedOn) attributes.finishedOn = job.finishedOn;
  if (job.processedBy) attributes.processedBy = job.processedBy;
  return attributes;
}

/** Bounds the copy of an error that is kept in the attributes. A failed task has the whole text. */
export function storedReasonOf(failedReason: string): string {
  return failedReason.slice(0, 8192);
}

/** Returns the last stack traces of a JSON array that fit in a task's attributes. */
export function storedTracesOf(stacktrace: string): string[] {
  let traces: unknown;
  try {
    traces = JSON.parse(stacktrace);
  } catch {
    // BullMQ also reads a damaged list as empty.
  }
  if (!Array.isArray(traces)) return [];
  const kept: string[] = [];
  let bytes = 0;
  for (let i = traces.length - 1; i >= 0; i--) {
    const trace = `${traces[i]}`.slice(0, stackTraceBytes / 8);
    bytes += Buffer.byteLength(JSON.stringify(trace));
    if (bytes > stackTraceBytes) break;
    kept.push(trace);
  }
  return kept.reverse();
}

/**
 * The backoff that applies when a native worker fails the job. BullMQ's workers compute their own. Of the
 * server's jitters, it has the widest that stays within the job's.
 */
function backoffOf({ backoff }: JobOptions, attemptsMade: number): JsonObject {
  const { type: given, delay, jitter, isCustom } = readBackoff(backoff);
  if (isCustom && !(delay > 0)) return {};
  const type = isCustom ? "fixed" : given;
  const firstMs = type === "fixed" ? delay : delay * 2 ** attemptsMade;
  const backoffSeconds = Math.min(Math.max(firstMs / 1000 || 0, 0.001), backoffSecondsMax);
  const jittered = jitter >= 1 ? "exp_full_jitter" : "exp_equal_jitter";
  return {
    backoffPolicy: jitter >= 0.5 ? jittered : type,
    backoffSeconds,
    backoffMaxSeconds: type === "fixed" ? backoffSeconds : backoffSecondsMax,
  };
}

function readBackoff(backoff: JobOptions["backoff"]) {
  const given = typeof backoff === "object" ? backoff : { delay: Number(backoff) || 0 };
  const { type = "fixed", delay = 0, jitter = 0 }: Partial<Backoff> = given ?? {};
  return { type, delay, jitter, isCustom: type !== "fixed" && type !== "exponential" };
}

/** Says how the retries of a job under native workers differ from those under BullMQ's. */
export function approximationsOf({
  opts,
  attemptsMade = 0,
}: Pick<JobRecord, "opts" | "attemptsMade">): string[] {
  const attempts = Math.ceil(opts.attempts ?? 1);
  if (!(attempts - attemptsMade > 1)) return [];
  const { type, delay, jitter, isCustom } = readBackoff(opts.backoff);
  const longestMs = type === "exponential" ? delay * 2 ** (attempts - 2) : delay;
  const substitute = delay > 0 ? `a fixed delay of ${delay} ms` : "the queue's backoffPolicy";
  return [
    isCustom && `the backoff "${type}" becomes ${substitute}`,
    longestMs > backoffSecondsMax * 1000 && "the backoff is at most 7 days",
    jitter > 0 && jitter < 1 && jitter !== 0.5 && `the jitter becomes ${jitter > 0.5 ? 0.5 : 0}`,
    attempts - attemptsMade > constants.maxAttemptsMax &&
      `at most ${constants.maxAttemptsMax} attempts remain`,
  ].filter((text) => text !== false);
}

export function attributesOf(task: QueueTaskRecord): JobAttributes {
  return (task.attributes ?? {}) as JobAttributes;
}

function optionsOf(task: QueueTaskRecord): JobOptions {
  const { opts = { attempts: task.maxAttempts }, repetition } = attributesOf(task);
  if (repetition === undefined) return opts;
  const timestamp = Date.parse(task.createdAt);
  // BullMQ sets `prevMillis` only for a pattern.
  const time = opts.prevMillis === undefined ? {} : { prevMillis: repetition.atMs };
  const iteration = { jobId: jobIdOf(task), ...time, timestamp };
  const repeat = { ...opts.repeat, count: (opts.repeat?.count ?? 1) + repetition.added };
  return { ...opts, ...iteration, delay: Math.max(repetition.atMs - timestamp, 0), repeat };
}

/**
 * Whether a job is delayed, or is ready only because its delay has ended. Redis keeps such a job delayed
 * until a worker asks for a job, so what replaces or removes a delayed job must also apply to it.
 */
export function isDelayedOrDue(task: QueueTaskRecord | null | undefined): task is QueueTaskRecord {
  if (task?.state !== "ready" || task.expiredLeases) return task?.state === "delayed";
  return (attributesOf(task).delay ?? optionsOf(task).delay ?? 0) > 0;
}

/**
 * Whether a debounced job has outlasted its delay, and with it a `ttl` that is no longer. Its key can
 * still exist, because the `ttl` counts from the write, which an import makes late.
 */
export function isPastDebounce(task: QueueTaskRecord): boolean {
  const { delay = 0, deduplication } = optionsOf(task);
  const { ttl = 0, replace } = deduplication ?? {};
  const dueMs = (attributesOf(task).timestamp ?? Number.NaN) + delay;
  return Boolean(replace) && ttl > 0 && ttl <= delay && dueMs <= Date.now();
}

export type JobState = "waiting" | "prioritized" | "delayed" | "active" | "completed" | "failed";

export function jobStateOf({ state, rank }: Pick<QueueTaskRecord, "state" | "rank">): JobState {
  if (state === "ready") return rank ? "prioritized" : "waiting";
  if (state === "leased") return "active";
  if (state === "delayed" || state === "waiting") return "delayed";
  return state === "completed" ? state : "failed";
}

export function isFinishedJob({ state }: QueueTaskRecord): boolean {
  return !unfinishedStates.includes(state);
}

/** Returns when a finished job has finished, by the clock of this process. */
export function finishedOnOf(task: QueueTaskRecord, clockOffsetMs: number): number {
  const { fakeTimes, finishedOn } = attributesOf(task);
  const imported = task.startedAt === undefined ? finishedOn : undefined;
  return fakeTimes?.finishedOn ?? imported ?? Date.parse(task.updatedAt) - clockOffsetMs;
}

/** Returns when a delayed job is due, by the clock of the process that delayed it. */
export function dueAtOf(task: QueueTaskRecord): number {
  return attributesOf(task).dueAt ?? Date.parse(task.runAt ?? task.updatedAt);
}

/**
 * Returns the job that a task represents. `clockOffsetMs` converts the times that the server recorded
 * to the clock of this process.
 */
export function jobOfTask(task: QueueTaskRecord, clockOffsetMs = 0): JobRecord {
  const attributes = attributesOf(task);
  const state = jobStateOf(task);
  const { attempts, expiredLeases = 0, startedAt } = task;
  const opts = optionsOf(task);
  const started = startedAt === undefined ? undefined : Date.parse(startedAt) - clockOffsetMs;
  return {
    id: jobIdOf(task),
    name: attributes.name ?? "",
    data: task.payloadText ?? "{}",
    opts,
    timestamp: attributes.timestamp ?? Date.parse(task.createdAt),
    delay: state === "delayed" ? Math.trunc(attributes.delay ?? opts.delay ?? 0) : 0,
    priority: task.rank ?? 0,
    progress: attributes.progress ?? 0,
    attemptsMade: (attributes.priorAttempts ?? 0) + attempts - (state === "active" ? 1 : 0),
    attemptsStarted: (attributes.priorStarts ?? 0) + attempts + expiredLeases,
    stalledCounter: (attributes.priorStalls ?? 0) + expiredLeases,
    failedReason: state === "failed" ? failedReasonOf(task) : attributes.failedReason,
    stacktrace: attributes.stacktrace && JSON.stringify(attributes.stacktrace),
    returnvalue: state === "completed" ? JSON.stringify(task.result ?? null) : undefined,
    processedOn: attributes.fakeTimes?.processedOn ?? started ?? attributes.processedOn,
    finishedOn: isFinishedJob(task) ? finishedOnOf(task, clockOffsetMs) : undefined,
    processedBy: processedByOf(task),
    repeatJobKey: attributes.repeatJobKey,
    deduplicationId: opts.deduplication?.id,
    deferredFailure: isFinishedJob(task) ? undefined : attributes.deferredFailure,
  };
}

/** A task that was canceled or has expired is a failed job whose reason is that state. */
function failedReasonOf(task: QueueTaskRecord): string {
  if (task.state === "canceled" || task.state === "expired") return task.state;
  return task.error ?? attributesOf(task).failedReason ?? "";
}

export const workerIdPrefix = constants.bullmqWorkerPrefix;
/** The tokens that a `Worker` makes for its slots: its id and a counter. */
const slotToken = /^[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}:\d+$/u;

export function isSlotToken(token: string): boolean {
  return slotToken.test(token);
}

/** Returns the part of a worker id that proves a lock. All slots of a `Worker` share it. */
export function lockHolderOf(token: string): string {
  if (isSlotToken(token)) return token.slice(0, token.indexOf(":"));
  if (/^[\w.:-]{1,48}$/u.test(token)) return token;
  return createHash("sha256").update(`${token}`).digest("hex").slice(0, 32);
}

/** Returns the worker id of a claim: `bullmq/<worker's name>/<lock holder>`. */
export function workerIdOf(token: string, name = ""): string {
  return `${workerIdPrefix}${toVisibleAscii(name).slice(0, 64)}/${lockHolderOf(token)}`;
}

/** Returns the name of the last worker with a name that has started the job. */
export function processedByOf(task: QueueTaskRecord): string | undefined {
  return (task.workerId && workerNameOf(task.workerId)) || attributesOf(task).processedBy;
}

function workerNameOf(workerId: string): string | undefined {
  if (!workerId.startsWith(workerIdPrefix)) return workerId;
  const name = workerId.slice(workerIdPrefix.length, workerId.lastIndexOf("/"));
  return name === "" ? undefined : fromVisibleAscii(name);
}

/** The keys of a queue's values. */
export const valueKeys = {
  /** The highest numeric job id that is taken, as a decimal integer. */
  id: "id",
  /** A `QueueMeta` as JSON. */
  meta: "meta",
  /** The jobs that have started in the current window of the rate limit. It expires with it. */
  limiter: "limiter",
  /** The id of the job that holds a deduplication id. It expires if the id has a `ttl`. */
  deduplication: (id: string) => wellFormed(`de:${id}`),
  /** With `keepLastIfActive`, present while the server has a job to add after the active one. */
  deduplicationNext: (id: string) => wellFormed(`next:de:${id}`),
  /** The timestamp of the last job that was added with `replace`. An import drops older ones. */
  deduplicationLast: (id: string) => wellFormed(`dl:${id}`),
  /** A job scheduler (scheduler-codec.ts). */
  scheduler: (id: string) => toVisibleAscii(`repeat:${id}`),
  /** The position in the event log up to which workers have reported stalled jobs. */
  stalledCursor: "stalled",
  /** The number of jobs that workers with `metrics` have finished, and their series per minute. */
  finishedCount: (state: string) => `metrics:${state}`,
  finishedSeries: (state: string) => `metrics:${state}:data`,
  /** The limit of the queue's groups as it was last set, for processes that may not read limits. */
  groupLimit: "groups",
  /** A connected `Worker` or `QueueEvents`. */
  client: (id: string) => `client:${id}`,
} as const;

/**
 * The fields of BullMQ's `meta` hash, such as `concurrency`, `max` and `duration`. It lacks `paused`,
 * because a paused BullMQ queue is a paused queue.
 */
export type QueueMeta = Readonly<Record<string, string>>;

export function putMeta(meta: QueueMeta): TransactionOperation {
  const { paused: _, ...fields } = meta;
  return { op: "put", key: valueKeys.meta, value: JSON.stringify(fields) };
}

/** The id of an iteration's job. That job's `repeatJobKey` is the scheduler's id. */
export function schedulerJobId(id: string, millis: number): string {
  return `repeat:${id}:${millis}`;
}

/** Lets a job hold a deduplication id for `ttlMs`, or without one until the job finishes. */
export function putDeduplicationKey(id: string, jobId: string, ttlMs = 0): TransactionOperation {
  const put = { op: "put", key: valueKeys.deduplication(id), value: jobId } as const;
  return ttlMs > 0 ? { ...put, ttlSeconds: Math.ceil(ttlMs) / 1000 } : put;
}
