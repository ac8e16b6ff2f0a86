/** Counts and lists jobs by BullMQ's states. */

import type {
  CountSectionTasksRequest,
  QueueCountsRecord,
  TaskLogRecord,
} from "../../common/api/generated/types.ts";
import { constants } from "../../common/base/constants/index.ts";
import { type Connection, rangeOf, sliceRange } from "./connection.ts";
import { jobIdOf, jobStateOf, priorityMax, runAtOf } from "./job-codec.ts";
import { countSchedulers } from "./schedulers.ts";

const waiting = { section: "ready", maxRank: 0 } as const;

/** No job is in the other states, `paused` and `waiting-children`. */
export const stateFilters: Readonly<Record<string, CountSectionTasksRequest | undefined>> = {
  wait: waiting,
  waiting,
  prioritized: { section: "ready", minRank: 1 },
  delayed: { section: "delayed" },
  active: { section: "leased" },
  completed: { section: "completed" },
  failed: { section: "failed" },
};

function countOf(counts: QueueCountsRecord, state: string): number {
  const filter = stateFilters[state];
  if (filter?.section !== "ready") return filter ? counts[filter.section] : 0;
  return filter === waiting ? counts.ready - counts.ranked : counts.ranked;
}

export async function countJobs(connection: Connection, states: string[], dueBefore?: number) {
  const { counts } = await connection.session.read();
  const countState = async (state: string) => {
    if (state === "repeat") return countSchedulers(connection);
    if (state !== "delayed" || dueBefore === undefined) return countOf(counts, state);
    const before = runAtOf(dueBefore, connection.clockOffsetMs);
    return (await connection.query("countSectionTasks", { section: "delayed", before })).count;
  };
  return Promise.all(states.map(countState));
}

export function countJobsPerPriority(connection: Connection, priorities: number[]) {
  const countRank = async (rank: number) => {
    if (!(Number.isInteger(rank) && rank >= 0 && rank <= priorityMax)) return 0;
    const filter = { section: "ready", minRank: rank, maxRank: rank } as const;
    return (await connection.query("countSectionTasks", filter)).count;
  };
  return Promise.all(priorities.map(countRank));
}

/** Returns the ids of a range of one state's jobs, as the Redis backend orders them. */
export async function listJobIds(
  connection: Connection,
  state: string,
  range: { readonly start: number; readonly end: number; readonly asc: boolean },
): Promise<string[]> {
  const filter = stateFilters[state];
  if (filter === undefined) return [];
  const { start, end, asc } = range;
  // The length also bounds an offset that is beyond what the server accepts.
  const needsLength = start < 0 || end < -1 || start > constants.batchItems;
  const length = needsLength
    ? countOf((await connection.session.read()).counts, state)
    : Number.POSITIVE_INFINITY;
  const { from, to } = rangeOf(start, end, length);
  const order = asc ? "asc" : "desc";
  const ids: string[] = [];
  const query = { ...filter, order, offset: from, limit: to - from, view: "ids" } as const;
  for await (const page of connection.pages(query)) ids.push(...page.map(jobIdOf));
  // Redis keeps these two states in lists, whose ascending ranges BullMQ reverses.
  return asc && (filter === waiting || state === "active") ? ids.reverse() : ids;
}

export async function readJobState(connection: Connection, jobId: string) {
  const task = await connection.readTask(jobId);
  return task === null ? "unknown" : jobStateOf(task);
}

export async function isJobInState(connection: Connection, state: string, jobId: string) {
  if (stateFilters[state] === undefined && state !== "paused" && state !== "waiting-children") {
    throw new Error(`Unknown job state: ${state}`);
  }
  return (await readJobState(connection, jobId)) === (state === "wait" ? "waiting" : state);
}

export async function readJobLogs(
  connection: Connection,
  jobId: string,
  range: { readonly start: number; readonly end: number; readonly asc: boolean },
): Promise<{ logs: string[]; count: number }> {
  const task = await connection.readTask(jobId);
  if (task === null) return { logs: [], count: 0 };
  const log = await connection.http
    .call("getLog", [task.id])
    .catch((error: unknown): Pick<TaskLogRecord, "lines"> => {
      if ((error as { readonly code?: unknown }).code === "not_found") return { lines: [] };
      throw error;
    });
  const lines = log.lines.map(({ text }) => text);
  if (!range.asc) lines.reverse();
  return { logs: sliceRange(lines, range.start, range.end), count: lines.length };
}
