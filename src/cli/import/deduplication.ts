/**
 * Deduplicates a job from Redis against the jobs in QuorumQ. Redis has not seen those of new producers,
 * and forgets a deduplication id when its job is moved.
 */
import {
  attributesOf,
  isFinishedJob,
  type JobRecord,
  putDeduplicationKey,
  referenceOf,
  valueKeys,
} from "../../clients/bullmq/job-codec.ts";
import type {
  Condition,
  TransactionOperation,
} from "../../clients/typescript/http/types/transactions.ts";
import type { QueueTaskRecord, QueueValueRecord } from "../../common/api/generated/types.ts";
import type { ImportItem } from "./convert.ts";
import { type ImportSession, readValues } from "./session.ts";

/** The job that holds a deduplication id in QuorumQ, or has held it last. */
export interface Holder {
  readonly key: QueueValueRecord;
  readonly task: QueueTaskRecord | null;
}

export interface DeduplicationPlan {
  /** `defer` stores the job until the holder has finished. */
  readonly kind: "create" | "defer" | "drop";
  /** They run before the job is created. */
  readonly operations: readonly TransactionOperation[];
  readonly conditions: readonly Condition[];
}

/** Returns the deduplication id that a job holds in Redis. */
function heldIdOf({ entry: { deduplicationTtlMs }, job }: ImportItem): string | undefined {
  return deduplicationTtlMs ? job?.deduplicationId : undefined;
}

/** Returns the holders of the items' deduplication ids, by the keys of their values. */
export async function readHolders(session: ImportSession, items: readonly ImportItem[]) {
  const ids = items.flatMap((item) => heldIdOf(item) ?? []);
  const keys = [...(await readValues(session, ids.map(valueKeys.deduplication))).values()];
  const references = keys.map(({ value }) => referenceOf(value));
  const { tasks = [] } = keys.length === 0 ? {} : await session.read({ tasks: references });
  return new Map<string, Holder>(keys.map((key, i) => [key.key, { key, task: tasks[i] ?? null }]));
}

/**
 * @param job - the item's job, with its id in QuorumQ
 * @param isFromRedis - whether a job id is known to be that of an imported job
 */
export function planDeduplication(
  item: ImportItem,
  job: JobRecord,
  holders: ReadonlyMap<string, Holder>,
  isFromRedis: (jobId: string) => boolean,
): DeduplicationPlan {
  const id = heldIdOf(item);
  if (id === undefined) return { kind: "create", operations: [], conditions: [] };
  const holder = holders.get(valueKeys.deduplication(id));
  const hold = (jobId: string) => putDeduplicationKey(id, jobId, item.entry.deduplicationTtlMs);
  const conditions: Condition[] = [
    { key: valueKeys.deduplication(id), revision: holder?.key.revision ?? 0 },
  ];
  const plan = (kind: DeduplicationPlan["kind"], ...operations: TransactionOperation[]) => ({
    kind,
    operations,
    conditions,
  });
  if (holder === undefined || holder.key.value === job.id) return plan("create", hold(job.id));
  const { key, task } = holder;
  const { extend, replace, keepLastIfActive } = job.opts.deduplication ?? {};
  conditions.push({ ...referenceOf(key.value), states: [task?.state ?? "absent"] });
  const isFree =
    key.ttlMs === undefined
      ? task === null || isFinishedJob(task)
      : // A plain `ttl` stays in Redis, which has therefore seen it end.
        !extend && !replace && isFromRedis(key.value);
  if (isFree) return plan("create", hold(job.id));
  // A job that has started is no longer an add that could be ignored.
  if (job.processedOn !== undefined) return plan("create");
  if (keepLastIfActive && task?.state === "leased")
    return plan("defer", putDeduplicationKey(id, key.value));
  if (replace && supersedes(job, task)) {
    const isQueued = task?.state === "delayed" || task?.state === "ready";
    const removal = isQueued ? [{ op: "remove", ...referenceOf(key.value) } as const] : [];
    // The key changes first, because the removal of its holder would delete it.
    return plan("create", hold(job.id), ...removal);
  }
  return extend && !replace ? plan("drop", hold(key.value)) : plan("drop");
}

/**
 * Whether a job with `replace` has the last value. It may arrive after the job that it should have
 * replaced has started, and must then run as well.
 */
function supersedes({ timestamp, opts }: JobRecord, task: QueueTaskRecord | null): boolean {
  if (task === null) return true;
  if ((attributesOf(task).timestamp ?? 0) > timestamp) return false;
  if (task.state === "delayed" || task.state === "ready") return true;
  const isHeldOnlyUntilDue = (opts.deduplication?.ttl ?? Number.NaN) <= (opts.delay ?? 0);
  return isHeldOnlyUntilDue || timestamp <= Date.parse(task.startedAt ?? "");
}
