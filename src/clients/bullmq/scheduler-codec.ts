/**
 * How a job scheduler is stored: as a repeat of its queue. BullMQ's `Worker` adds the next job itself,
 * and the server does so after any other worker or an operator. The backend and the importer share this.
 */
import type { QueueValueRecord } from "../../common/api/generated/types.ts";
import type { DeferOperation } from "../typescript/http/types/transactions.ts";
import {
  createOperation,
  type JobOptions,
  schedulerJobId,
  valueKeys,
  workerIdPrefix,
} from "./job-codec.ts";
import { cronOf, timeZoneOf } from "./patterns.ts";

export interface SchedulerRecord {
  /** The time of the current iteration, whose job has the id `schedulerJobId(id, next)`. */
  readonly next: number;
  /**
   * The scheduler's hash as it is in Redis: `name`, `ic`, and optionally `pattern`, `every`, `tz`,
   * `offset`, `limit`, `startDate`, `endDate`, `data` and `opts`.
   */
  readonly fields: Readonly<Record<string, string>>;
}

/** The server sets `atMs` and `added` with each job that it adds. */
interface StoredScheduler extends Pick<SchedulerRecord, "fields"> {
  readonly atMs: number;
  readonly added?: number;
}

export function parseScheduler(value: QueueValueRecord | null): SchedulerRecord | undefined {
  if (value === null) return undefined;
  const { atMs: next, added, fields }: StoredScheduler = JSON.parse(value.value);
  return { next, fields: added ? { ...fields, ic: `${Number(fields["ic"]) + added}` } : fields };
}

/**
 * Returns the operation that stores a scheduler. It must follow the creation of the current job.
 * @param opts - the options of that job, from which those of the later ones derive
 * @param timer - who can compute the times. With `worker`, the server reports the scheduler as blocked
 *   once BullMQ's `Worker` is passed over. With `none`, it does not watch the scheduler.
 * @param sinceMs - earlier times get no job; default now
 */
export function repeatOperation(
  id: string,
  { next, fields }: SchedulerRecord,
  opts: JobOptions,
  timer: "server" | "worker" | "none",
  sinceMs?: number,
): DeferOperation {
  const { name = "", data = "{}" } = fields;
  const stored: StoredScheduler = { atMs: next, fields };
  const job = { id: schedulerJobId(id, next), name, data, opts, timestamp: 0 };
  return {
    ...createOperation(job, { front: opts.lifo && !opts.priority }),
    op: "repeat",
    externalId: valueKeys.scheduler(id),
    attributes: { name, opts, repeatJobKey: id },
    holds: undefined,
    value: JSON.stringify(stored),
    timing: {
      atMs: Math.floor(next),
      ...(sinceMs !== undefined && { sinceMs }),
      ...(timer === "server" && timesOf(id, fields)),
      ...(timer !== "none" && boundsOf(fields, opts)),
    },
  };
}

function timesOf(id: string, { every, pattern, tz }: SchedulerRecord["fields"]) {
  if (Number(every) > 0) return { everyMs: Math.max(Math.floor(Number(every)), 1) };
  return { cron: pattern && cronOf(pattern, id), timeZone: timeZoneOf(tz) };
}

function boundsOf({ endDate, limit }: SchedulerRecord["fields"], { repeat }: JobOptions) {
  return {
    ...(Number(endDate) > 0 && { endAtMs: Math.min(Math.floor(Number(endDate)), 2 ** 47) }),
    ...(Number.isSafeInteger(Number(limit)) && {
      maxAdded: Math.max(Number(limit) - (repeat?.count ?? 1), 0),
    }),
    workerPrefix: workerIdPrefix,
  };
}
