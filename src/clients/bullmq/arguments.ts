/**
 * Converts the arguments of the backend's methods. Redis makes a text of every argument, and its scripts
 * a number where they need one, so applications pass either. Behind this file, values have their types.
 */
import { inspect } from "node:util";
import type { IQueueBackend } from "bullmq";
import { invalidArgument } from "../typescript/errors.ts";

/** @param name - what the application calls the value @throws QuorumQError invalid_argument */
type Convert = (value: unknown, name: string) => unknown;

function refuse(name: string, expected: string, value: unknown): never {
  const shown = inspect(value, { depth: 0, maxStringLength: 40 });
  throw invalidArgument(`${name}: must be ${expected}, not ${shown}`);
}

const asIs: Convert = (value) => value;
const flag: Convert = (value) => Boolean(value);
const text: Convert = (value) => (value === undefined ? value : `${value ?? ""}`);

/** Unlike an id, a name is not converted from an object: that is a job's data in the wrong place. */
const label: Convert = (value, name) =>
  typeof value === "object" ? refuse(name, "a string", value) : text(value, name);

const number: Convert = (value, name) => {
  const isBlank = value === null || (typeof value === "string" && value.trim() === "");
  const converted = isBlank ? Number.NaN : Number(value);
  if (Number.isNaN(converted)) refuse(name, "a number", value);
  // JSON has no infinity.
  return Math.max(Math.min(converted, Number.MAX_SAFE_INTEGER), Number.MIN_SAFE_INTEGER);
};

const index: Convert = (value, name) => {
  const converted = number(value, name);
  return Number.isInteger(converted) ? converted : refuse(name, "an integer", value);
};

/** Refuses the numbers that JSON would turn into null, at any depth. */
const finite: Convert = (value, name) => {
  if (typeof value === "number" && !Number.isFinite(value)) refuse(name, "a finite number", value);
  if (typeof value !== "object" || value === null) return value;
  for (const key in value) finite(value[key as keyof object], `${name}.${key}`);
  return value;
};

/** BullMQ takes `null`, `false` and an empty string for an absent value. */
function optional(convert: Convert): Convert {
  return (value, name) => (value || typeof value === "number" ? convert(value, name) : value);
}

function listOf(convert: Convert): Convert {
  return (values, name) => (values as unknown[]).map((value) => convert(value, name));
}

/** Converts the fields that an object has. It is copied only if one of them changes. */
function fields(rules: Readonly<Record<string, Convert>>): Convert {
  const byKey = new Map(Object.entries(rules).map(([key, rule]) => [key, optional(rule)]));
  return (value, name) => {
    if (typeof value !== "object" || value === null) return value;
    let result = value;
    for (const key in value) {
      const rule = byKey.get(key);
      if (rule === undefined) continue;
      const given: unknown = value[key as keyof object];
      const converted = rule(given, name === "" ? key : `${name}.${key}`);
      if (converted !== given) result = { ...result, [key]: converted };
    }
    return result;
  };
}

const keepFields = fields({ count: number, age: number, limit: number });

/** For Redis, a string is not a count: like any other true value, it removes the job at once. */
const keep = optional((value, name) => {
  if (typeof value === "number") return number(value, name);
  return typeof value === "object" ? keepFields(value, name) : true;
});

/** Redis clears a log for a false value, but trims nothing for the string "0". */
const linesToKeep: Convert = (value, name) =>
  value ? index(value, name) || Number.MAX_SAFE_INTEGER : 0;

const repeat = fields({
  name: label,
  every: number,
  offset: number,
  limit: number,
  startDate: finite,
  endDate: finite,
});

/** `delay` is absent, because BullMQ delays a job on Redis only if it is a number. */
const jobOptions = fields({
  attempts: number,
  backoff: fields({ delay: number }),
  deduplication: fields({ id: label, ttl: number }),
  keepLogs: number,
  lifo: flag,
  priority: number,
  removeOnComplete: keep,
  removeOnFail: keep,
  repeat,
});

const storedOptions: Convert = (value, name) => jobOptions(finite(value, name), name);
const jobFields = fields({ name: label, timestamp: number, opts: storedOptions });
const job: Convert = (value) => jobFields(value, "");
const limiter = fields({ max: number, duration: number });
const metaFields = fields({ concurrency: number, max: number, duration: number });
const range = { start: index, end: index };

const ownerOptions = fields({
  name: text,
  prefix: text,
  lockDuration: number,
  limiter,
  metrics: fields({ maxDataPoints: number }),
  removeOnComplete: keep,
  removeOnFail: keep,
  streams: fields({ events: fields({ maxLen: number }) }),
  group: fields({ concurrency: number, limit: limiter, ordered: flag }),
});

/** Converts the options of a `Queue` or a `Worker`. @throws QuorumQError invalid_argument */
export function convertOptions<Options extends object>(options: Options): Options {
  return ownerOptions(options, "") as Options;
}

type AsyncMethod = {
  [Name in keyof IQueueBackend]-?: IQueueBackend[Name] extends (...args: never) => Promise<unknown>
    ? Name
    : never;
}[keyof IQueueBackend];

/** The methods that may need the server, except those that end its use. */
export type BackendCall = Exclude<AsyncMethod, "close" | "disconnect" | `${string}Blocking`>;

/** The leading parameters of each method, in order and by the names that the application knows. */
export const parameters: Readonly<Record<BackendCall, Readonly<Record<string, Convert>>>> = {
  waitUntilReady: {},
  setName: {},
  getClientList: {},
  addJob: { job, jobId: text },
  addJobs: { jobs: listOf(fields({ job, jobId: text })) },
  moveToActive: { token: text },
  waitForJob: {},
  moveToCompleted: { job: asIs, result: asIs, removeOnComplete: keep, token: text },
  moveToFailed: { job: asIs, failedReason: asIs, removeOnFail: keep, token: text },
  moveToDelayed: { jobId: text, timestamp: number, delay: number, token: text },
  retryJob: { jobId: text, lifo: flag, token: text },
  moveJobFromActiveToWait: { jobId: text, token: text },
  extendLock: { jobId: text, token: text, duration: number },
  extendLocks: { jobIds: listOf(text), tokens: listOf(text), lockDuration: number },
  moveStalledJobsToWait: {},
  updateData: {},
  updateProgress: { jobId: text },
  addLog: { jobId: text, logRow: (row) => `${row ?? ""}`, keepLogs: optional(index) },
  clearLogs: { jobId: text, keepLogs: linesToKeep },
  changeDelay: { jobId: text, delay: number },
  changePriority: { jobId: text, priority: optional(index), lifo: flag },
  promote: { jobId: text },
  promoteJobs: {},
  retryFinishedJob: {},
  retryFinishedJobs: { state: asIs, count: asIs, timestamp: optional(number) },
  remove: { jobId: text },
  drain: { delayed: flag },
  cleanJobsByState: { type: asIs, grace: number, limit: optional(index) },
  obliterate: {},
  removeOrphanedJobs: {},
  removeDeprecatedPriorityKey: {},
  getJobData: { jobId: text },
  getState: { jobId: text },
  isJobInState: { state: asIs, jobId: text },
  isFinished: { jobId: text },
  getJobLogs: { jobId: text, ...range, asc: flag },
  getCounts: {},
  getCountsPerPriority: { priority: listOf(number) },
  getRanges: { types: asIs, ...range, asc: flag },
  getMetrics: { type: asIs, ...range },
  pause: {},
  isMaxed: {},
  setQueueMeta: { values: (values) => metaFields(values, "") },
  removeQueueMetaFields: {},
  getQueueMeta: {},
  getQueueMetaFields: {},
  getQueueMetaField: {},
  hasQueueMetaField: {},
  setRateLimit: { expireTimeMs: number },
  getRateLimitTtl: { maxJobs: optional(number) },
  removeRateLimitKey: {},
  getDeduplicationJobId: { id: text },
  deleteDeduplicationKey: { id: text },
  removeDeduplicationKey: { id: text, jobId: text },
  addJobScheduler: {
    jobSchedulerId: text,
    nextMillis: asIs,
    data: asIs,
    opts: storedOptions,
    repeat,
    // BullMQ derives them from the others. Their `delay` is NaN for an interval.
    iterationOptions: jobOptions,
  },
  updateJobSchedulerNextMillis: { jobSchedulerId: text },
  removeJobScheduler: { jobSchedulerId: text },
  getJobScheduler: { id: text },
  getJobSchedulerData: { id: text },
  isJobScheduler: { id: text },
  getJobSchedulersRange: { ...range, asc: flag },
  getJobSchedulersCount: {},
  readEvents: { lastEventId: text, blockingTimeout: optional(number) },
  publishEvent: {},
  trimEvents: { maxLength: index },
  addFlow: {},
  moveToWaitingChildren: {},
  removeChildDependency: {},
  removeUnprocessedChildren: {},
  getDependencyCounts: {},
  getDependencies: {},
  getProcessedChildrenValues: {},
  getIgnoredChildrenFailures: {},
  paginate: {},
};
