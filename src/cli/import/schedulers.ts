/** Carries over what old producers do to a job scheduler that QuorumQ has already. */
import { isDeepStrictEqual } from "node:util";
import {
  attributesOf,
  referenceOf,
  schedulerJobId,
  valueKeys,
} from "../../clients/bullmq/job-codec.ts";
import { parseScheduler, type SchedulerRecord } from "../../clients/bullmq/scheduler-codec.ts";
import type {
  Condition,
  TransactionOperation,
} from "../../clients/typescript/http/types/transactions.ts";
import type { QueueTaskRecord, QueueValueRecord } from "../../common/api/generated/types.ts";
import { hashOf } from "./bull.ts";
import { type ImportItem, parsed } from "./convert.ts";
import { type ImportSession, readValues } from "./session.ts";

/** A scheduler in QuorumQ. */
export interface StoredScheduler {
  readonly value: QueueValueRecord;
  readonly record: SchedulerRecord;
  /** Its next job, unless that has started. */
  readonly pending: QueueTaskRecord | undefined;
}

/** Once a repeatable job is removed, Redis no longer shows whether it was imported under its hash. */
function idsOf({ entry, scheduler }: ImportItem): string[] {
  if (entry.removedScheduler !== undefined)
    return [entry.removedScheduler, hashOf(entry.removedScheduler)];
  return scheduler ? [scheduler.id] : [];
}

/** Returns the schedulers that QuorumQ has for some items, by the items' entries. */
export async function readSchedulers(session: ImportSession, items: readonly ImportItem[]) {
  const values = await readValues(session, items.flatMap(idsOf).map(valueKeys.scheduler));
  const found = items.flatMap((item) =>
    idsOf(item)
      .flatMap((id) => {
        const value = values.get(valueKeys.scheduler(id));
        const record = parseScheduler(value ?? null);
        return value && record ? { entry: item.entry, id, value, record } : [];
      })
      .slice(0, 1),
  );
  const references = found.map(({ id, record }) => referenceOf(schedulerJobId(id, record.next)));
  const { tasks = [] } = found.length === 0 ? {} : await session.read({ tasks: references });
  return new Map(
    found.map(({ entry, value, record }, i) => {
      const task = tasks[i];
      const pending = task?.state === "delayed" || task?.state === "ready" ? task : undefined;
      return [entry, { value, record, pending } satisfies StoredScheduler];
    }),
  );
}

/** Removes a scheduler and its next job, unless either has changed. */
export function removalOf({ value: { key, revision }, pending }: StoredScheduler) {
  const conditions: Condition[] = [{ key, revision }];
  // The value goes first, or the server would replace the job.
  const operations: TransactionOperation[] = [{ op: "delete", key }];
  if (pending) {
    conditions.push({ id: pending.id, states: ["delayed", "ready"] });
    operations.push({ op: "remove", id: pending.id });
  }
  return { conditions, operations };
}

const timingFields = ["pattern", "every", "tz", "startDate"];
const definitionFields = [...timingFields, "endDate", "limit", "name", "data", "opts"];

function agree(names: readonly string[], a: SchedulerRecord, b: SchedulerRecord): boolean {
  const valuesOf = ({ fields }: SchedulerRecord) =>
    names.map((name) => parsed(fields[name] ?? "") ?? fields[name]);
  return isDeepStrictEqual(valuesOf(a), valuesOf(b));
}

/**
 * Returns the item that replaces a scheduler in QuorumQ, if it is a later upsert that changes something.
 * @param isUpserted - whether it was stored in Redis after the first import
 */
export function replacementOf(
  item: ImportItem,
  { record, pending }: StoredScheduler,
  isUpserted: boolean,
): ImportItem | undefined {
  const { job, scheduler } = item;
  if (!job || !scheduler || !isUpserted) return undefined;
  if (agree(definitionFields, scheduler.record, record)) return undefined;
  const { opts, repetition, timestamp = 0 } = pending ? attributesOf(pending) : {};
  const isFromUpsert = opts?.repeat?.count === 1 && repetition === undefined;
  if (isFromUpsert && timestamp > job.timestamp) return undefined;
  if (!pending || !agree(timingFields, scheduler.record, record)) return item;
  // Redis does not know which runs QuorumQ has made, so its next time could skip or repeat one.
  const { next } = record;
  const id = schedulerJobId(scheduler.id, next);
  const iteration = { jobId: id, prevMillis: job.opts.prevMillis && next };
  return {
    ...item,
    job: { ...job, id, opts: { ...job.opts, ...iteration } },
    placement: { ...item.placement, dueAt: next },
    scheduler: { id: scheduler.id, record: { ...scheduler.record, next } },
  };
}
