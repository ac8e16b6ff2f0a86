/**
 * BullMQ's job schedulers (scheduler-codec.ts). Each changes together with the job of its next iteration.
 * BullMQ computes the times of cron patterns, and leaves those of intervals to the backend.
 */

import { isDeepStrictEqual } from "node:util";
import type { JobsOptions, RepeatableOptions } from "bullmq";
import type { QueueTaskRecord } from "../../common/api/generated/types.ts";
import { constants } from "../../common/base/constants/index.ts";
import { fromVisibleAscii } from "../../common/base/task/visible-ascii.ts";
import { QuorumQError } from "../typescript/errors.ts";
import type { Condition, TransactionOperation } from "../typescript/http/types/transactions.ts";
import { type Connection, inSameState, isClockFaked, rangeOf, unchanged } from "./connection.ts";
import { jobErrors } from "./errors.ts";
import { publish, silent } from "./events.ts";
import {
  attributesOf,
  createOperation,
  isDelayedOrDue,
  type JobOptions,
  type JobRecord,
  jobIdOf,
  placementOf,
  referenceOf,
  schedulerJobId,
  valueKeys,
} from "./job-codec.ts";
import { parseScheduler, repeatOperation, type SchedulerRecord } from "./scheduler-codec.ts";

/** The later slots of an interval that are tried if the next one already has a job. */
const spareSlots = 32;

/** The options of an iteration's job. */
type IterationOptions = JobsOptions & {
  readonly repeat?: { readonly offset?: number | null; readonly every?: number };
};

export interface SchedulerInput {
  readonly id: string;
  /** For a cron pattern, the time of the next iteration. */
  readonly nextMillis: number;
  readonly templateData: string;
  readonly templateOptions: JobsOptions;
  readonly repeat: RepeatableOptions;
  readonly jobOptions: IterationOptions;
  /** Whether the application reads patterns with a `repeatStrategy` of its own. */
  readonly hasStrategy: boolean;
}

interface Interval {
  readonly every: number;
  /** The position of the iterations within the interval; 0 if it is not fixed. */
  readonly offset: number;
  readonly startDate: number | undefined;
}

/** Returns the time of an interval's next iteration. Missed iterations are not made up. */
export function nextOfInterval(interval: Interval, previous: number | undefined, now: number) {
  const { every, offset, startDate } = interval;
  const slot = Math.floor(now / every) * every + offset;
  const aligned = slot > now ? slot : slot + every;
  if (previous !== undefined)
    return Math.floor(previous + every < now ? aligned : previous + every);
  if (startDate !== undefined) return Math.floor(Math.max(startDate, now));
  return Math.floor(offset > 0 ? aligned : now);
}

export async function readScheduler(connection: Connection, id: string) {
  return parseScheduler(await connection.readValue(valueKeys.scheduler(id)));
}

/**
 * Returns the conditions under which a task can be removed without stopping its scheduler, or null if it
 * is the job that the scheduler needs in order to continue.
 */
export async function removalConditionsOf(
  connection: Connection,
  task: QueueTaskRecord,
): Promise<Condition[] | null> {
  const id = attributesOf(task).repeatJobKey;
  if (id === undefined) return [];
  const key = valueKeys.scheduler(id);
  const value = await connection.readValue(key);
  const scheduler = parseScheduler(value);
  if (scheduler && schedulerJobId(id, scheduler.next) === jobIdOf(task)) return null;
  // An upsert could create a new job with the same id.
  return [unchanged(key, value)];
}

/** Redis does not store options that are null. */
function withoutNulls(options: object): string {
  return JSON.stringify(options, (_, value) => value ?? undefined);
}

/** Returns the job of a scheduler's next iteration, and a function that stores both. */
function startIteration(
  connection: Connection,
  id: string,
  scheduler: SchedulerRecord,
  iteration: {
    readonly options: IterationOptions;
    readonly now: number;
    readonly hasStrategy: boolean;
    /** Whether a `Worker` continues the scheduler, which an error would stop. */
    readonly isAdvance?: boolean;
  },
) {
  const { next, fields } = scheduler;
  const jobId = schedulerJobId(id, next);
  const delay = Math.max(next - iteration.now, 0);
  const opts: JobOptions = JSON.parse(withoutNulls({ ...iteration.options, delay, jobId }));
  const job: JobRecord = {
    id: jobId,
    name: fields["name"] ?? "",
    data: fields["data"] ?? "{}",
    opts,
    timestamp: iteration.now,
    repeatJobKey: id,
  };
  const create = createOperation(job, placementOf(job, connection.clockOffsetMs));
  const increment = { op: "increment", key: valueKeys.id, by: 1 } as const;
  /** @returns false if a condition failed */
  const commit = async (conditions: Condition[], ...first: TransactionOperation[]) => {
    const attempt = (timer: "server" | "worker" | "none") => {
      const repeat = repeatOperation(id, scheduler, opts, timer);
      return connection.attempt({ conditions, operations: [...first, increment, create, repeat] });
    };
    try {
      if (isClockFaked()) return await attempt("none");
      return await attempt(iteration.hasStrategy && "pattern" in fields ? "worker" : "server");
    } catch (error) {
      if (!(error instanceof QuorumQError && error.field?.includes(".timing"))) throw error;
      if (iteration.isAdvance) return attempt("worker");
      const reason = error.message.replace(/^.*?\btiming\./u, "");
      throw new QuorumQError(error.code, `QuorumQ cannot run the job scheduler ${id}: ${reason}`);
    }
  };
  return { jobId, delay, commit };
}

/** Creates or replaces a scheduler. @returns the id and the delay of its next job */
export async function upsertScheduler(
  connection: Connection,
  input: SchedulerInput,
): Promise<[string, number]> {
  const { id, repeat, jobOptions: options, hasStrategy } = input;
  const { every, startDate } = repeat;
  const key = valueKeys.scheduler(id);
  const now = Date.now();
  let firstRevision: number | undefined;
  for (;;) {
    const { values, paused } = await connection.session.read({ keys: [key] });
    const [value = null] = values;
    const old = parseScheduler(value);
    firstRevision ??= value?.revision ?? 0;
    // A job that was added during this call, with the same definition, needs no replacing. Otherwise
    // the call could lose the race against the workers of a frequent scheduler again and again.
    if (old && value?.revision !== firstRevision && hasDefinition(old, input)) {
      return [schedulerJobId(id, old.next), Math.max(old.next - now, 0)];
    }
    const oldJobId = old && schedulerJobId(id, old.next);
    const oldTask = oldJobId === undefined ? null : await connection.readTask(oldJobId);
    // Redis leaves the job that was promoted in a paused queue, unless it has a priority.
    const isLeft =
      paused && !oldTask?.rank && oldTask !== null && attributesOf(oldTask).delay === 0;
    const isWaiting = oldTask?.state === "ready" && !isLeft;
    const replaced = isWaiting || oldTask?.state === "delayed" ? oldTask : null;
    let offset = repeat.offset ?? options.repeat?.offset ?? 0;
    let next = input.nextMillis;
    if (every) {
      const previous = Number(old?.fields["every"]) === every ? old?.next : undefined;
      next = nextOfInterval({ every, offset, startDate }, previous, now);
      offset ||= next - Math.floor(next / every) * every;
      if (replaced && previous !== undefined) next = previous;
    }
    const free = await findFreeSlot(connection, input, next, replaced);
    // Redis would reuse the id of the job that is in the way. The replaced job's time is free.
    if (free === undefined && !replaced) throw jobErrors.iterationExists("addJobScheduler");
    next = free ?? old?.next ?? next;
    const keptOffset = replaced ? (repeat.offset ?? old?.fields["offset"]) : Math.floor(offset);
    const fields = fieldsOf(input, keptOffset, old?.fields["ic"]);
    const started = startIteration(connection, id, { next, fields }, { options, now, hasStrategy });
    const conditions = [
      unchanged(key, value),
      // It does not matter whether the old job becomes due meanwhile, or what a started one does.
      ...(replaced ? [{ id: replaced.id, states: ["delayed", "ready"] } as const] : []),
      ...(replaced && started.jobId === oldJobId ? [] : [inSameState(started.jobId, null)]),
    ];
    const removal = replaced ? [{ op: "remove", id: replaced.id, eventData: silent } as const] : [];
    if (await started.commit(conditions, ...removal)) return [started.jobId, started.delay];
  }
}

/** With a `limit`, an upsert also restarts the count of iterations, so it always changes something. */
function hasDefinition({ fields }: SchedulerRecord, input: SchedulerInput): boolean {
  const offset = input.repeat.offset ?? fields["offset"];
  return !input.repeat.limit && isDeepStrictEqual(fieldsOf(input, offset, fields["ic"]), fields);
}

/** @returns undefined if the time of a cron pattern already has a job */
async function findFreeSlot(
  connection: Connection,
  { id, repeat: { every } }: SchedulerInput,
  first: number,
  replaced: QueueTaskRecord | null,
): Promise<number | undefined> {
  for (let slot = 0; slot <= spareSlots; slot++) {
    const millis = first + slot * (every ?? 0);
    const jobId = schedulerJobId(id, millis);
    if (replaced && jobIdOf(replaced) === jobId) return millis;
    if ((await connection.readTask(jobId)) === null) return millis;
    if (!every) return undefined;
  }
  throw jobErrors.slotsBusy("addJobScheduler");
}

function fieldsOf(input: SchedulerInput, offset: number | string | undefined, ic = "1") {
  const templates = { opts: withoutNulls(input.templateOptions), data: input.templateData };
  const filled = Object.entries(templates).filter(([, json]) => json !== "{}");
  const entries = [...Object.entries({ ...input.repeat, offset, ic }), ...filled];
  const present = entries.filter(([, value]) => value !== undefined && value !== null);
  return Object.fromEntries(present.map(([name, value]) => [name, `${value}`]));
}

/**
 * Adds the next iteration's job, if the job that has started is that of the current iteration.
 * @returns the new job's id, or null
 */
export async function advanceScheduler(
  connection: Connection,
  {
    id,
    nextMillis,
    jobOptions: options,
    hasStrategy,
  }: Pick<SchedulerInput, "id" | "nextMillis" | "jobOptions" | "hasStrategy">,
  startedJobId: string | undefined,
): Promise<string | null> {
  const key = valueKeys.scheduler(id);
  const now = Date.now();
  for (;;) {
    const value = await connection.readValue(key);
    const old = parseScheduler(value);
    if (old === undefined || schedulerJobId(id, old.next) !== startedJobId) return null;
    const every = Number(old.fields["every"] ?? options.repeat?.every);
    const offset = Number(old.fields["offset"] ?? options.repeat?.offset ?? 0);
    const next = every
      ? nextOfInterval({ every, offset, startDate: undefined }, old.next, now)
      : nextMillis;
    const fields = { ...old.fields, ic: `${Number(old.fields["ic"] ?? 0) + 1}` };
    const iteration = { options, now, hasStrategy, isAdvance: true };
    const { jobId, commit } = startIteration(connection, id, { next, fields }, iteration);
    if (await commit([unchanged(key, value), inSameState(jobId, null)])) return jobId;
    if (await connection.readTask(jobId)) {
      const duplicated = [publish({ event: "duplicated", jobId })];
      const transaction = { conditions: [unchanged(key, value)], operations: duplicated };
      if (await connection.attempt(transaction)) return null;
    }
  }
}

/** Removes a scheduler, and its next job if that is delayed or due. @returns whether it existed */
export async function removeScheduler(connection: Connection, id: string): Promise<boolean> {
  const key = valueKeys.scheduler(id);
  for (;;) {
    const value = await connection.readValue(key);
    const scheduler = parseScheduler(value);
    if (scheduler === undefined) return false;
    const jobId = schedulerJobId(id, scheduler.next);
    const task = await connection.readTask(jobId);
    const remove = { op: "remove", ...referenceOf(jobId) } as const;
    const isRemoved = await connection.attempt({
      conditions: [unchanged(key, value), inSameState(jobId, task)],
      operations: [{ op: "delete", key }, ...(isDelayedOrDue(task) ? [remove] : [])],
    });
    if (isRemoved) return true;
  }
}

/** Returns a range of the schedulers in the order of their next iterations, as id, time, id, time. */
export async function listSchedulers(
  connection: Connection,
  range: { readonly start: number; readonly end: number; readonly asc: boolean },
): Promise<string[]> {
  const { start, end, asc } = range;
  const length =
    start < 0 || end < -1 ? await countSchedulers(connection) : Number.POSITIVE_INFINITY;
  const { from, to } = rangeOf(start, end, length);
  const found: string[] = [];
  let cursor: string | undefined;
  for (let left = to - from; left > 0;) {
    const limit = Math.min(left, constants.batchItems);
    const query = { order: asc ? "asc" : "desc", offset: from, limit, cursor } as const;
    const page = await connection.query("listRepeats", query);
    for (const { key, atMs } of page.repeats)
      found.push(fromVisibleAscii(key.slice(valueKeys.scheduler("").length)), `${atMs}`);
    cursor = page.cursor;
    left = cursor === undefined ? 0 : left - page.repeats.length;
  }
  return found;
}

export async function countSchedulers(connection: Connection): Promise<number> {
  return (await connection.query("listRepeats", { limit: 1 })).count;
}
