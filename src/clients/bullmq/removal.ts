/** Removes jobs: one, those of a state, or the whole queue. */

import type { QueueTaskRecord } from "../../common/api/generated/types.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Condition, JsonObject } from "../typescript/http/types/transactions.ts";
import { type Connection, inSameState, isClockFaked } from "./connection.ts";
import { freeAfterRemoval } from "./deduplication.ts";
import { jobErrors } from "./errors.ts";
import { publish, silent } from "./events.ts";
import { stateFilters } from "./getters.ts";
import {
  attributesOf,
  finishedOnOf,
  isFinishedJob,
  jobIdOf,
  jobOfTask,
  valueKeys,
} from "./job-codec.ts";
import { removalConditionsOf } from "./schedulers.ts";
import { applyGlobalLimits, globalLimitFields } from "./settings.ts";

const obliteratePasses = 8;

/** Removes a job unless its state has changed, and frees its deduplication id. */
async function removeTask(
  connection: Connection,
  task: QueueTaskRecord,
  eventData: JsonObject,
  conditions: readonly Condition[] = [],
) {
  const jobId = jobIdOf(task);
  const id = attributesOf(task).opts?.deduplication?.id;
  const [isRemoved] = await Promise.all([
    connection.attempt({
      conditions: [inSameState(jobId, task), ...conditions],
      operations: [{ op: "remove", id: task.id, eventData }],
    }),
    id !== undefined && connection.attempt(freeAfterRemoval(id, jobId)),
  ]);
  return isRemoved;
}

/** @returns 0 if the job is locked, otherwise 1 */
export async function removeJob(connection: Connection, jobId: string): Promise<number> {
  for (;;) {
    const task = await connection.readTask(jobId);
    if (task === null) return 1;
    const conditions = await removalConditionsOf(connection, task);
    if (conditions === null) throw jobErrors.scheduled(jobId, "removeJob");
    if (task.state === "leased") return 0;
    const eventData = task.rank ? { isPrioritized: true } : {};
    if (await removeTask(connection, task, eventData, conditions)) return 1;
  }
}

/** Removes tasks without events, except for the current jobs of schedulers. @returns their ids */
async function removeSilently(connection: Connection, tasks: readonly QueueTaskRecord[]) {
  const remove = async (task: QueueTaskRecord) => {
    const conditions = isFinishedJob(task) ? [] : await removalConditionsOf(connection, task);
    return conditions !== null && removeTask(connection, task, silent, conditions);
  };
  const isRemoved = await Promise.all(tasks.map(remove));
  return tasks.filter((_, i) => isRemoved[i]).map(jobIdOf);
}

export async function drain(connection: Connection, withDelayed: boolean): Promise<void> {
  const { counts } = await connection.session.read();
  // The jobs that an ordered queue holds back are delayed, and become ready as others are removed.
  const isHeld = ({ state, runAt }: QueueTaskRecord) => state === "delayed" && !runAt;
  for await (const page of connection.pages({ section: "delayed", limit: counts.delayed })) {
    await removeSilently(connection, withDelayed ? page : page.filter(isHeld));
  }
  // The limit ends the call even while producers add faster than it removes.
  const limit = counts.ready + counts.delayed;
  for await (const page of connection.pages({ section: "ready", limit })) {
    await removeSilently(connection, page);
  }
}

/** Removes those of a state's first `limit` jobs (0: all) that are not newer than `timestamp`. */
export async function clean(
  connection: Connection,
  state: string,
  timestamp: number,
  limit: number,
): Promise<string[]> {
  // Active jobs are exempt while they are locked, and here every active job is.
  const filter = state === "active" ? undefined : stateFilters[state];
  const removed: string[] = [];
  for await (const page of filter ? connection.pages({ ...filter, ...(limit && { limit }) }) : []) {
    const old = page.filter((task) => {
      const job = jobOfTask(task, connection.clockOffsetMs);
      const processedOn = state === "prioritized" ? undefined : job.processedOn;
      return (job.finishedOn ?? processedOn ?? job.timestamp) <= timestamp;
    });
    if (old.length === 0 && (state === "completed" || state === "failed")) break;
    removed.push(...(await removeSilently(connection, old)));
  }
  await connection.run(publish({ event: "cleaned", count: removed.length }));
  // Redis walks the list of waiting jobs from its newest end.
  return state === "wait" ? removed.reverse() : removed;
}

/** Removes all jobs, values, events and global limits of a paused queue, and resumes it. Its other settings stay. */
export async function obliterate(connection: Connection, force: boolean): Promise<void> {
  const { paused, counts } = await connection.session.read();
  if (!paused) throw new Error("Cannot obliterate non-paused queue");
  if (counts.leased > 0 && !force) throw new Error("Cannot obliterate queue with active jobs");
  // Otherwise the server would replace their jobs.
  await deleteValues(connection, valueKeys.scheduler(""));
  const sections = ["leased", "delayed", "ready", "completed", "failed"] as const;
  let left = counts;
  // Further passes find the jobs that have changed their state. Producers may never stop adding.
  for (let pass = 0; pass < obliteratePasses && sections.some((one) => left[one] > 0); pass++) {
    for (const section of sections.filter((one) => left[one] > 0)) {
      for await (const page of connection.pages({ section, view: "ids", limit: left[section] })) {
        await Promise.all(page.map((task) => removeTask(connection, task, silent)));
      }
    }
    left = (await connection.session.read()).counts;
  }
  await applyGlobalLimits(connection, {}, globalLimitFields);
  await deleteValues(connection, "");
  await connection.run({ op: "trimEvents", keep: 0 });
  await connection.http.call("resumeQueue", [connection.queue]);
}

async function deleteValues(connection: Connection, prefix: string): Promise<void> {
  for await (const page of connection.valuePages(prefix)) {
    const values = page.filter(
      ({ key }) => key !== valueKeys.groupLimit && !key.startsWith(valueKeys.client("")),
    );
    await Promise.all(values.map(({ key }) => connection.run({ op: "delete", key })));
  }
}

/** Retention by `age`. As in Redis, a job that finishes with this option removes all older ones. */
export class AgeRetention {
  private readonly connection: Connection;
  /** By state: when it was last searched, and when its oldest remaining job has finished. */
  private readonly searches = new Map<string, { atMs: number; oldestMs: number }>();

  constructor(connection: Connection) {
    this.connection = connection;
  }

  /** @returns undefined if no search is needed, which is so for most jobs */
  apply(
    section: "completed" | "failed",
    ageSeconds: number,
    limit: number | undefined,
    nowMs: number,
  ): Promise<void> | undefined {
    const cutoffMs = nowMs - ageSeconds * 1000;
    const last = this.searches.get(section);
    const isRecent = last && Math.abs(nowMs - last.atMs) < constants.bullmqAgeSearchMs;
    if (last && (isRecent || last.oldestMs > cutoffMs)) return undefined;
    const search = { atMs: nowMs, oldestMs: Number.POSITIVE_INFINITY };
    this.searches.set(section, search);
    return this.removeUntil(section, cutoffMs, limit).then(
      (oldestMs) => {
        search.oldestMs = oldestMs ?? nowMs;
      },
      (error: unknown) => {
        search.oldestMs = cutoffMs;
        throw error;
      },
    );
  }

  /** @returns when the oldest remaining job has finished */
  private async removeUntil(section: "completed" | "failed", cutoffMs: number, limit?: number) {
    const { connection } = this;
    // One search stands in for those of many jobs, so it is not held to Redis' default limit.
    const query = { section, limit: limit ?? constants.bullmqAgeSearchJobs };
    const view = isClockFaked() ? "full" : "ids";
    let seen = 0;
    for await (const page of connection.pages({ ...query, view })) {
      const finishedOn = (task: QueueTaskRecord) => finishedOnOf(task, connection.clockOffsetMs);
      const young = page.find((task) => finishedOn(task) > cutoffMs);
      const old = young ? page.slice(0, page.indexOf(young)) : page;
      const remove = (task: QueueTaskRecord) =>
        removeTask(connection, { ...task, attributes: {} }, silent);
      await Promise.all(old.map(remove));
      if (young) return finishedOn(young);
      seen += page.length;
    }
    return seen < query.limit ? undefined : cutoffMs;
  }
}
