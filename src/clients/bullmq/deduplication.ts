/**
 * BullMQ's deduplication. A value maps each deduplication id to the job that holds it, and every
 * change is a transaction on the condition that the value and that job are as they were read. The server
 * releases the value when the job ends, and then adds the job that `keepLastIfActive` has deferred.
 */

import type { QueueTaskRecord, QueueValueRecord } from "../../common/api/generated/types.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Transaction } from "../typescript/http/types/transactions.ts";
import { type Connection, inSameState, unchanged } from "./connection.ts";
import { errorOfResult } from "./errors.ts";
import { publish } from "./events.ts";
import {
  createOperation,
  type DeduplicationOptions,
  deferOperation,
  delayFieldsOf,
  isDelayedOrDue,
  isFinishedJob,
  isPastDebounce,
  type JobRecord,
  placementOf,
  putDeduplicationKey,
  referenceOf,
  valueKeys,
} from "./job-codec.ts";

interface Holder {
  readonly key: QueueValueRecord | null;
  readonly task: QueueTaskRecord | null;
}

/** What an add does, and the id that it returns. */
interface Outcome {
  readonly operations: Transaction["operations"];
  readonly jobId: string;
}

async function readHolder(connection: Connection, id: string): Promise<Holder> {
  const key = await connection.readValue(valueKeys.deduplication(id));
  return { key, task: key && (await connection.readTask(key.value)) };
}

/** The server deletes a key with the end of its job, but a key may also name a job that has not held it. */
function isHeld(holder: Holder): holder is Holder & { readonly key: QueueValueRecord } {
  const { key, task } = holder;
  return key !== null && (key.ttlMs !== undefined || (task !== null && !isFinishedJob(task)));
}

export async function readDeduplicationJobId(connection: Connection, id: string) {
  const holder = await readHolder(connection, id);
  return isHeld(holder) ? holder.key.value : null;
}

/** @returns the id of the job that holds the deduplication id, or null if the job's id is taken */
export async function addDeduplicated(
  connection: Connection,
  job: JobRecord,
): Promise<string | null> {
  const options = job.opts.deduplication as DeduplicationOptions;
  // The first attempt assumes that the id is free, which saves two reads if it is.
  let holder: Holder = { key: null, task: null };
  for (;;) {
    const { operations, jobId } = planAdd(job, options, holder, connection.clockOffsetMs);
    const conditions = [
      inSameState(job.id, null),
      unchanged(valueKeys.deduplication(options.id), holder.key),
      ...(holder.key ? [inSameState(holder.key.value, holder.task)] : []),
    ];
    const result = await connection.session.transact({ conditions, operations });
    if (result.code === undefined) return jobId;
    if (result.code !== "precondition_failed" || result.condition === undefined) {
      throw errorOfResult(result);
    }
    if (result.condition === 0) return null;
    holder = await readHolder(connection, options.id);
  }
}

function planAdd(
  job: JobRecord,
  options: DeduplicationOptions,
  holder: Holder,
  clockOffsetMs: number,
): Outcome {
  const { id, ttl = 0, extend, keepLastIfActive } = options;
  const create = () => [
    createOperation(job, placementOf(job, clockOffsetMs)),
    ...(options.replace ? [recordAsLast(id, job)] : []),
  ];
  const dropNext = { op: "delete", key: valueKeys.deduplicationNext(id) } as const;
  const event = (jobId: string, deduplicatedJobId: string) =>
    publish({ event: "deduplicated", jobId, deduplicationId: id, deduplicatedJobId });
  if (!isHeld(holder)) {
    const operations = [hold(options, job.id), ...create(), ...(holder.key ? [dropNext] : [])];
    return { operations, jobId: job.id };
  }
  const jobId = holder.key.value;
  const state = holder.task?.state;
  if (options.replace && isDelayedOrDue(holder.task)) {
    const keepsTtl = !keepLastIfActive && !extend && ttl > 0;
    const put = keepsTtl
      ? ({ op: "put", key: holder.key.key, value: job.id, keepTtl: true } as const)
      : hold(options, job.id);
    const remove = { op: "remove", ...referenceOf(jobId) } as const;
    // The key changes first, because the removal of its holder would delete it with its `ttl`.
    const operations = [put, remove, event(job.id, jobId), dropNext, ...create()];
    return { operations, jobId: job.id };
  }
  if (keepLastIfActive && state === "leased") {
    const next = deferOperation(job);
    return { operations: [next, putDeduplicationKey(id, jobId), event(jobId, job.id)], jobId };
  }
  // A holder that is gone has run, and retention has removed it.
  const isPast = holder.task ? isPastDebounce(holder.task) : ttl <= (job.opts.delay ?? 0);
  if (options.replace && ttl > 0 && isPast)
    return { operations: [hold(options, job.id), ...create()], jobId: job.id };
  // Redis has no event for a job that cannot be replaced, but the conditions must still be checked.
  if (options.replace) return { operations: [], jobId };
  const operations = [event(jobId, job.id)];
  if (extend && ttl > 0) operations.push(hold(options, jobId));
  // A job that its ordered group holds back has no due time.
  const isHeldBack = state === "delayed" && holder.task?.runAt === undefined;
  if (options.reschedule && isDelayedOrDue(holder.task) && !isHeldBack) {
    const delay = job.opts.delay ?? 0;
    const { placement, attributes } = delayFieldsOf(job.timestamp, delay, clockOffsetMs);
    const reference = referenceOf(jobId);
    operations.push({ op: "update", ...reference, attributes });
    operations.push({ op: "reschedule", ...reference, ...placement });
  }
  return { operations, jobId };
}

function recordAsLast(id: string, { timestamp }: JobRecord) {
  const [key, ttlSeconds] = [valueKeys.deduplicationLast(id), constants.importLatenessSeconds];
  return { op: "put", key, value: `${timestamp}`, ttlSeconds } as const;
}

function hold({ id, ttl, keepLastIfActive }: DeduplicationOptions, jobId: string) {
  return putDeduplicationKey(id, jobId, keepLastIfActive ? 0 : ttl);
}

/** Frees a deduplication id, with or without a `ttl`, if the job that holds it has been removed. */
export function freeAfterRemoval(id: string, jobId: string): Transaction {
  const key = valueKeys.deduplication(id);
  return {
    conditions: [inSameState(jobId, null), { key, value: jobId }],
    operations: [
      { op: "delete", key },
      { op: "delete", key: valueKeys.deduplicationNext(id) },
    ],
  };
}
