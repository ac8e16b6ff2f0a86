/** Converts what BullMQ 5 and 6 store in Redis to the records of the `quorumq/bullmq` backend. */

import {
  approximationsOf,
  type JobOptions,
  type JobPlacement,
  type JobRecord,
  operationJson,
  schedulerJobId,
  storedTracesOf,
} from "../../clients/bullmq/job-codec.ts";
import { repeatOperation, type SchedulerRecord } from "../../clients/bullmq/scheduler-codec.ts";
import { constants } from "../../common/base/constants/index.ts";
import { taskFields } from "../../common/base/task/fields.ts";
import { toVisibleAscii } from "../../common/base/task/visible-ascii.ts";
import { hashOf } from "./bull.ts";
import { upgradePattern } from "./patterns.ts";
import { type JobCounts, type RedisEntry, type RedisHash, scoresPerMs } from "./source.ts";

export interface ImportItem {
  readonly entry: RedisEntry;
  /** Absent for a scheduler without a pending job. */
  readonly job?: JobRecord;
  readonly placement?: JobPlacement;
  /** The job that `keepLastIfActive` has deferred until `job` finishes. */
  readonly next?: JobRecord | undefined;
  readonly scheduler?: { readonly id: string; readonly record: SchedulerRecord };
  /** How the pattern of its scheduler has changed, if it has. */
  readonly rewrite?: string;
  /** Why it cannot be imported. */
  readonly problem?: string;
}

/** What becomes of an entry. */
export type EntryOutcome =
  | { readonly kind: "created"; readonly id: string }
  /** An earlier import has copied it. */
  | { readonly kind: "present" }
  | { readonly kind: "duplicate" | "rejected" | "removed"; readonly reason: string };

type StoredOptions = Record<string, unknown>;

/** The names that BullMQ abbreviates in a job's stored options. */
const optionNames: ReadonlyMap<string, string> = new Map([
  ["de", "deduplication"],
  ["kl", "keepLogs"],
  ["fpof", "failParentOnFailure"],
  ["cpof", "continueParentOnFailure"],
  ["idof", "ignoreDependencyOnFailure"],
  ["rdof", "removeDependencyOnFailure"],
]);
const externalIdChars = taskFields.externalId.charsMax;
const reasonChars = 200;

const countNameOfSection = {
  active: "waiting",
  paused: "waiting",
  wait: "waiting",
  prioritized: "prioritized",
  delayed: "delayed",
  failed: "failed",
  completed: "completed",
} as const;

/** Adds an entry's job and scheduler to the counts. */
export function countEntry(counts: JobCounts, { section, scheduler }: RedisEntry): void {
  if (section !== "repeat") counts[countNameOfSection[section]]++;
  if (scheduler !== undefined) counts.schedulers++;
}

export function convertEntry(entry: RedisEntry): ImportItem {
  const { section, fields } = entry;
  if (section === "repeat") return withScheduler({ entry }, {});
  const stored = parsed(fields["opts"] || "{}");
  if (typeof stored !== "object" || stored === null) {
    return { entry, problem: "its options are not a JSON object" };
  }
  const job = jobOfEntry(entry, stored as StoredOptions);
  if (parsed(job.data) === undefined) return { entry, problem: "its data is not JSON" };
  if (toVisibleAscii(job.id).length > externalIdChars) {
    return { entry, problem: `its id is longer than ${externalIdChars} characters` };
  }
  const placement: JobPlacement = {
    // After a backoff or a change of the delay, only the score has the due time.
    dueAt: section === "delayed" ? Math.floor(Number(entry.score) / scoresPerMs) : undefined,
    finished: section === "failed" || section === "completed" ? section : undefined,
    taskFields: entry.taskFields,
  };
  return withScheduler(
    { entry, job, placement, next: deferredJobOf(entry) },
    stored as StoredOptions,
  );
}

/** Early versions choose the id only when they add the job. Its timestamp is set then. */
function deferredJobOf({ id, deduplicationNext: fields }: RedisEntry): JobRecord | undefined {
  if (fields === undefined) return undefined;
  const { jid = `redis:${id}-next`, name = "", data, opts = "{}" } = fields;
  const options = publicOptions((parsed(opts) ?? {}) as StoredOptions);
  return { id: jid, name, data: data || "{}", opts: options, timestamp: 0 };
}

function jobOfEntry({ id, section, fields }: RedisEntry, stored: StoredOptions): JobRecord {
  const numberOf = (name: string) => (fields[name] ? Math.trunc(Number(fields[name])) : undefined);
  const { data, progress, returnvalue, rjk } = fields;
  return {
    id,
    name: fields["name"] ?? "",
    data: data || "{}",
    opts: publicOptions(stored),
    timestamp: numberOf("timestamp") ?? 0,
    delay: numberOf("delay"),
    priority: numberOf("priority"),
    progress: progress ? parsed(progress) : undefined,
    attemptsMade: numberOf("attemptsMade") ?? numberOf("atm"),
    attemptsStarted: numberOf("ats"),
    stalledCounter: (numberOf("stc") ?? 0) + (section === "active" ? 1 : 0),
    failedReason: fields["failedReason"],
    stacktrace: fields["stacktrace"],
    returnvalue: returnvalue && parsed(returnvalue) !== undefined ? returnvalue : undefined,
    processedOn: numberOf("processedOn"),
    finishedOn: numberOf("finishedOn"),
    processedBy: fields["pb"],
    repeatJobKey: rjk && isOldRepeatKey(rjk) && !id.includes(rjk) ? hashOf(rjk) : rjk,
    deduplicationId: fields["deid"],
    deferredFailure: fields["defa"],
  };
}

function publicOptions({ tm, omc, ...stored }: StoredOptions): JobOptions {
  const options: StoredOptions = {};
  for (const name in stored) options[optionNames.get(name) ?? name] = stored[name];
  if (tm !== undefined || omc !== undefined) {
    options["telemetry"] = { metadata: tm, omitContext: omc };
  }
  return options;
}

/** Adds the entry's scheduler, if it has one. Only job schedulers have an iteration count. */
function withScheduler(item: ImportItem, stored: StoredOptions): ImportItem {
  const { scheduler } = item.entry;
  if (scheduler === undefined) return item;
  const { id, next, fields, library = "" } = scheduler;
  if (item.job !== undefined && !("ic" in fields)) {
    return withOldTimes({ ...item, ...convertRepeatable(item.job, stored, id, Number(next)) });
  }
  const converted = { ...item, scheduler: { id, record: { next: Number(next), fields } } };
  return Number(/^bullmq:(\d+)/u.exec(library)?.[1]) >= 6 ? converted : withOldTimes(converted);
}

/** Keeps the times that a pattern had before BullMQ 6, which also ignores the option `utc`. */
function withOldTimes(item: ImportItem): ImportItem {
  const { entry, job, scheduler } = item;
  const given = scheduler?.record.fields["pattern"];
  if (scheduler === undefined || !given) return item;
  const pattern = upgradePattern(given);
  if (pattern === undefined) {
    return {
      entry,
      problem: `no pattern of BullMQ 6 has the days of ${given}: change it in Redis`,
    };
  }
  const repeat: StoredOptions = { ...job?.opts.repeat };
  const times = { pattern, ...(Boolean(repeat["utc"]) && { tz: "UTC" }) };
  const record = { ...scheduler.record, fields: { ...scheduler.record.fields, ...times } };
  // BullMQ's `Worker` computes the next time from the job's options.
  const opts = { ...job?.opts, repeat: { ...job?.opts.repeat, ...times } };
  return {
    ...item,
    ...(job && { job: { ...job, opts } }),
    scheduler: { ...scheduler, record },
    ...(pattern !== given && { rewrite: `${given} is now ${pattern}` }),
  };
}

/**
 * Returns the operation that stores an item's scheduler, if it has one. It follows that of the job.
 * @param sinceMs - when a move stopped the workers in Redis. The times since then are made up.
 */
export function schedulerOperationsOf(item: ImportItem, sinceMs?: number): string[] {
  const { entry, job, scheduler } = item;
  if (scheduler === undefined) return [];
  const { id, record } = scheduler;
  const { name, data, opts = "{}", ic, ...timing } = record.fields;
  const numbers = Object.entries(timing).map(([key, text]) => [key, parsed(text) ?? text]);
  const repeat = { ...Object.fromEntries(numbers), count: Number(ic ?? 1) };
  const options = job?.opts ?? { ...publicOptions((parsed(opts) ?? {}) as StoredOptions), repeat };
  // A repeatable job that has no pending job has lost its data, and has ended in Redis too.
  const timer = ic === undefined ? "none" : "server";
  const operation = repeatOperation(id, record, options, timer, sinceMs);
  return [operationJson({ ...operation, ...entry.taskFields })];
}

/**
 * Turns a repeatable job into a job scheduler. Its template is its pending job, because Redis has the
 * data and the options nowhere else.
 */
function convertRepeatable(job: JobRecord, stored: StoredOptions, key: string, slot: number) {
  const { repeat: given, jobId, delay, timestamp, prevMillis, repeatJobKey, ...template } = stored;
  const { cron, jobId: _, key: __, offset, ...rest } = (given ?? {}) as StoredOptions;
  const id = isOldRepeatKey(key) ? hashOf(key) : key;
  // The old form adds the offset to the time of each run; a scheduler's times include it.
  const next = slot + (Number(offset) || 0);
  const repeat = {
    ...rest,
    count: Number(rest["count"] ?? 1),
    pattern: rest["pattern"] ?? cron,
    startDate: timeOf(rest["startDate"]),
    endDate: timeOf(rest["endDate"]),
    offset: rest["every"] ? next % Number(rest["every"]) : undefined,
  };
  const fields = textsOf({
    name: job.name,
    ic: rest["count"] ?? 1,
    pattern: repeat.pattern,
    every: rest["every"],
    tz: rest["tz"],
    limit: rest["limit"],
    startDate: repeat.startDate,
    endDate: repeat.endDate,
    offset: repeat.offset,
    data: job.data === "{}" ? undefined : job.data,
    opts: Object.keys(template).length === 0 ? undefined : JSON.stringify(template),
  });
  const iteration = { jobId: schedulerJobId(id, next), prevMillis: next, repeatJobKey: id };
  const opts = { ...job.opts, ...iteration, repeat };
  return {
    job: { ...job, id: iteration.jobId, repeatJobKey: id, opts },
    scheduler: { id, record: { next, fields } },
  };
}

/**
 * Whether a key has the form `name:id:endDate:timeZone:pattern`, which BullMQ 6 rejects. Later
 * versions of BullMQ 5 use its MD5 hash, and so does the import.
 */
function isOldRepeatKey(key: string): boolean {
  return key.split(":").length >= 5;
}

/** Says how native workers retry an item's jobs differently, including later ones; "" if they do not. */
export function approximationOf({ job, placement, next, scheduler }: ImportItem): string {
  const template = parsed(scheduler?.record.fields["opts"] ?? "") as JobOptions | undefined;
  const jobs = [placement?.finished ? undefined : job, next, template && { opts: template }];
  return [...new Set(jobs.flatMap((one) => (one ? approximationsOf(one) : [])))].join("; ");
}

/** Rejects an item that native workers would retry differently. */
export function requireExactRetries(item: ImportItem): ImportItem {
  const reason = item.problem === undefined ? approximationOf(item) : "";
  return reason === ""
    ? item
    : { ...item, problem: `--exact-retries: under native workers, ${reason}` };
}

/** Whether a task cannot keep all of a job's log or stack traces. */
export function isShortened({ fields: { stacktrace }, logs }: RedisEntry): boolean {
  const traces = stacktrace ? parsed(stacktrace) : undefined;
  if (stacktrace && Array.isArray(traces)) {
    if (storedTracesOf(stacktrace).join().length < traces.join().length) return true;
  }
  if (logs === undefined) return false;
  return (
    logs.length > constants.taskLogLines ||
    logs.some((line) => line.length > constants.taskLogLineChars) ||
    Buffer.byteLength(logs.join("")) > constants.taskLogBytes
  );
}

/** Returns the last lines of a job's log, cut to the length of a task's lines. */
export function keptLogLines(logs: readonly string[]): readonly string[] {
  const lines = logs.slice(-constants.taskLogLines);
  return lines.map((line) => line.slice(0, constants.taskLogLineChars).replace(/\p{Cs}$/u, ""));
}

/** Turns the server's error for a job's operation into a short text without the operation's path. */
export function reasonOfRejection(error: string): string {
  const reason = error.replace(/^transactions\[\d+\]\.operations\[\d+\]\./u, "");
  return `rejected: ${reason.slice(0, reasonChars).replace(/\p{Cs}/gu, "")}`;
}

export function parsed(json: string): unknown {
  try {
    return JSON.parse(json);
  } catch {
    return undefined;
  }
}

function timeOf(value: unknown): number | undefined {
  return (value && new Date(value as string | number).getTime()) as number | undefined;
}

function textsOf(values: StoredOptions): RedisHash {
  const given = Object.entries(values).filter(([, value]) => value || value === "");
  return Object.fromEntries(given.map(([name, value]) => [name, `${value}`]));
}
