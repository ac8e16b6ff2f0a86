/** Changes jobs without holding their locks. */
import type { RetryOptions } from "bullmq";
import type { QueueTaskRecord, TransactionResultRecord } from "../../common/api/generated/types.ts";
import { wellFormed } from "../typescript/error-text.ts";
import type { Transaction, TransactionOperation } from "../typescript/http/types/transactions.ts";
import { type Connection, inSameState } from "./connection.ts";
import { errorOfResult, jobErrors } from "./errors.ts";
import {
  attributesOf,
  delayFieldsOf,
  finishedOnOf,
  isDelayedOrDue,
  jobIdOf,
  jobStateOf,
  processedByOf,
  referenceOf,
} from "./job-codec.ts";

async function change(
  connection: Connection,
  jobId: string,
  command: string,
  operation: TransactionOperation,
): Promise<TransactionResultRecord> {
  const result = await connection.session.transact({ operations: [operation] });
  if (result.code === "not_found") throw jobErrors.missing(jobId, command);
  if (result.code !== undefined) throw errorOfResult(result);
  return result;
}

export async function updateData(connection: Connection, jobId: string, data: unknown) {
  const payload = data === undefined ? {} : data;
  await change(connection, jobId, "updateData", { op: "update", ...referenceOf(jobId), payload });
}

/** A number from 0 to 100 also becomes the task's own progress, which the dashboard shows. */
export async function updateProgress(connection: Connection, jobId: string, value: unknown) {
  const progress = value ?? null;
  const isPercent = typeof progress === "number" && progress >= 0 && progress <= 100;
  await change(connection, jobId, "updateProgress", {
    op: "update",
    ...referenceOf(jobId),
    attributes: { progress },
    eventData: { progress },
    ...(isPercent && { progress: progress / 100 }),
  });
}

/** @returns the number of lines that the job's log has */
export async function addLog(connection: Connection, jobId: string, line: string, keep?: number) {
  const lines = [wellFormed(`${line}`)];
  const log = { op: "log", ...referenceOf(jobId), lines, ...(keep && { keep }) } as const;
  return (await change(connection, jobId, "addLog", log)).outputs?.[0]?.count ?? 0;
}

export async function clearLogs(connection: Connection, jobId: string, keep = 0): Promise<void> {
  const log = { op: "log", ...referenceOf(jobId), keep } as const;
  const result = await connection.session.transact({ operations: [log] });
  if (result.code !== undefined && result.code !== "not_found") throw errorOfResult(result);
}

export async function changePriority(
  connection: Connection,
  jobId: string,
  rank: number,
  front: boolean,
): Promise<void> {
  const operation = { op: "rank", ...referenceOf(jobId), rank: Math.max(rank, 0), front } as const;
  await change(connection, jobId, "changePriority", operation);
}

/** Changes a job that is delayed or due. @returns the job's state if it is neither, otherwise null */
async function changeDelayed(
  connection: Connection,
  jobId: string,
  operations: readonly TransactionOperation[],
): Promise<string | null> {
  let conditions = [inSameState(jobId, { state: "delayed" })];
  while (!(await connection.attempt({ conditions, operations }))) {
    const task = await connection.readTask(jobId);
    const state = task?.state ?? "absent";
    if (!isDelayedOrDue(task)) return state;
    conditions = [inSameState(jobId, task)];
  }
  return null;
}

export async function changeDelay(connection: Connection, jobId: string, delay: number) {
  const reference = referenceOf(jobId);
  const { placement, attributes } = delayFieldsOf(Date.now(), delay, connection.clockOffsetMs);
  const state = await changeDelayed(connection, jobId, [
    { op: "update", ...reference, attributes },
    { op: "reschedule", ...reference, ...placement },
  ]);
  if (state === "absent") throw jobErrors.missing(jobId, "changeDelay");
  if (state !== null) throw jobErrors.notInState(jobId, "changeDelay", "delayed");
}

export function promotion(jobId: string): Transaction {
  const reference = referenceOf(jobId);
  return {
    conditions: [{ ...reference, states: ["delayed"] }],
    operations: [
      { op: "update", ...reference, attributes: { delay: 0 } },
      { op: "reschedule", ...reference },
    ],
  };
}

export async function promote(connection: Connection, jobId: string): Promise<void> {
  if ((await changeDelayed(connection, jobId, promotion(jobId).operations)) === null) return;
  throw jobErrors.notInState(jobId, "promote", "delayed");
}

/** Promotes all delayed jobs. Those that an ordered queue holds back have no due time, and stay. */
export async function promoteAll(connection: Connection): Promise<void> {
  const limit = (await connection.session.read()).counts.delayed;
  for await (const page of connection.pages({ section: "delayed", view: "ids", limit })) {
    const delayed = page.filter(({ runAt }) => runAt !== undefined);
    await Promise.all(delayed.map((task) => connection.attempt(promotion(jobIdOf(task)))));
  }
}

/** A retry resets the task's counters, so the attributes take them over. */
function retry(task: QueueTaskRecord, options: RetryOptions, front: boolean): Transaction {
  const { priorAttempts = 0, priorStarts = 0, priorStalls = 0 } = attributesOf(task);
  const { id, attempts, expiredLeases = 0 } = task;
  const attributes = {
    priorAttempts: options.resetAttemptsMade ? null : priorAttempts + attempts,
    priorStarts: options.resetAttemptsStarted ? null : priorStarts + attempts + expiredLeases,
    priorStalls: priorStalls + expiredLeases,
    processedBy: processedByOf(task),
    delay: 0,
    processedOn: null,
    finishedOn: null,
    fakeTimes: null,
    ...(task.state !== "completed" && { failedReason: null }),
  };
  return {
    conditions: [inSameState(jobIdOf(task), task)],
    operations: [
      { op: "retry", id, front },
      { op: "update", id, attributes },
    ],
  };
}

export async function retryFinished(
  connection: Connection,
  job: { readonly id: string; readonly lifo: boolean },
  state: "completed" | "failed",
  options: RetryOptions,
): Promise<void> {
  for (;;) {
    const task = await connection.readTask(job.id);
    if (task === null) throw jobErrors.missing(job.id, "reprocessJob");
    if (jobStateOf(task) !== state) throw jobErrors.notInState(job.id, "reprocessJob", state);
    if (await connection.attempt(retry(task, options, job.lifo && !task.rank))) return;
  }
}

/** Retries the jobs that have finished until `timestamp`, each once even if it finishes again. */
export async function retryAllFinished(
  connection: Connection,
  section: "completed" | "failed",
  timestamp: number,
): Promise<void> {
  const limit = (await connection.session.read()).counts[section];
  for await (const page of connection.pages({ section, limit })) {
    const { clockOffsetMs } = connection;
    const old = page.filter((task) => finishedOnOf(task, clockOffsetMs) <= timestamp);
    if (old.length === 0) return;
    await Promise.all(old.map((task) => connection.attempt(retry(task, {}, false))));
  }
}
