/** Reads a whole queue in Redis without changing it, for a dry run or the final comparison. */

import {
  createOperationJson,
  queueNameOf,
  toVisibleAscii,
} from "../../clients/bullmq/job-codec.ts";
import { JsonReader } from "../../common/api/json/reader.ts";
import { constants } from "../../common/base/constants/index.ts";
import { taskFields } from "../../common/base/task/fields.ts";
import { convertEntry, type ImportItem, reasonOfRejection } from "./convert.ts";
import { NamedJobs, type QueueReport, type QueueTally } from "./report.ts";
import type {
  NamedJob,
  RedisBatch,
  RedisHash,
  RedisQueue,
  RedisSection,
  RedisStatus,
  ScanCursors,
  ScanRequest,
} from "./source.ts";

export interface ImportScope {
  readonly hasCompleted: boolean;
}

/** Returns the sections in the order in which they are imported: first what BullMQ would run first. */
export function sectionsOf({ hasCompleted }: ImportScope, isMoving: boolean): RedisSection[] {
  return [
    ...(["active", "paused", "wait"] as const),
    // These would otherwise wait for all prioritized jobs to be moved, although they run before them.
    ...(isMoving ? (["due"] as const) : []),
    ...(["prioritized", "delayed", "repeat", "failed"] as const),
    ...(hasCompleted ? (["completed"] as const) : []),
  ];
}

/** Returns the fields of a queue's `meta` hash that the backend does not set by itself. */
export function settingsOf(meta: RedisHash): RedisHash {
  const { version: _, "opts.maxLenEvents": __, ...settings } = meta;
  return settings;
}

/** One pass over a queue, which stays at a batch until `advance`. */
export class QueuePass {
  private readonly queue: RedisQueue;
  private readonly request: Pick<ScanRequest, "mode" | "skipsRejected">;
  private sections: readonly RedisSection[];
  private cursors: ScanCursors = {};

  constructor(queue: RedisQueue, sections: readonly RedisSection[], request: QueuePass["request"]) {
    this.queue = queue;
    this.sections = sections;
    this.request = request;
  }

  get isDone(): boolean {
    return this.sections.length === 0;
  }

  read(): Promise<RedisBatch> {
    return this.queue.scan({ ...this.request, sections: this.sections, cursors: this.cursors });
  }

  advance({ cursors, finished }: RedisBatch): void {
    this.cursors = cursors;
    this.sections = this.sections.slice(finished);
  }
}

/** Passes each batch of a queue to `visit`, and returns the jobs that cannot be imported. */
export async function surveyQueue(
  queue: RedisQueue,
  scope: ImportScope & Pick<ScanRequest, "mode" | "skipsRejected">,
  visit: (batch: RedisBatch) => Promise<void> | void,
): Promise<NamedJobs> {
  const { mode, skipsRejected = false } = scope;
  const sections = [...sectionsOf(scope, false), "waiting-children"] as const;
  const pass = new QueuePass(queue, sections, { mode, skipsRejected });
  const left = new NamedJobs();
  // The script cannot find the job of a repeatable job in the oldest form from the other side.
  const pending = new Set<string>();
  while (!pass.isDone) {
    const batch = await pass.read();
    for (const { scheduler } of batch.entries) {
      if (scheduler && !("ic" in scheduler.fields)) pending.add(`repeat:${scheduler.id}`);
    }
    for (const job of batch.left) if (!pending.has(job.id)) left.add(job);
    await visit(batch);
    pass.advance(batch);
  }
  return left;
}

/** Reports what an import would do. It does not contact QuorumQ. */
export async function dryRun(queue: RedisQueue, scope: ImportScope, tally: QueueTally) {
  const left = await surveyQueue(queue, { ...scope, mode: "read" }, ({ entries }) => {
    for (const item of entries.map(convertEntry)) {
      const reason = item.problem ?? expectedRejectionOf(item);
      const id = item.job?.id ?? item.entry.id;
      tally.record(item.entry, reason ? { kind: "rejected", reason } : { kind: "created", id });
    }
  });
  addAll(left, tally.rejected);
  return reportOf(queue, scope, await queue.status(), tally, { left, pending: 0 });
}

const reader = new JsonReader(0);
const operationShape = {
  fields: new Set(["payload", "attributes", "finished", "result"]),
  objectFields: new Set(["finished"]),
  nestedRawFields: new Set(["payload", "result"]),
  rawField: null,
  keepUnknown: false,
};

/** Returns why a server with the default settings would reject a job, if it would. */
function expectedRejectionOf({ job, placement }: ImportItem): string | undefined {
  if (job === undefined) return undefined;
  const isLarge = (json = "") => Buffer.byteLength(json) > constants.payloadBytes;
  if (isLarge(job.data) || isLarge(job.returnvalue)) {
    return "its data or result exceeds the default of limits.payloadBytes";
  }
  if (toVisibleAscii(`${job.opts.group?.id}`).length > taskFields.fairnessKey.charsMax) {
    return "its group's id is too long";
  }
  // The server's reader also limits the depth of JSON.
  try {
    reader.parse(Buffer.from(createOperationJson(job, placement)), operationShape);
    return undefined;
  } catch (error) {
    return reasonOfRejection((error as Error).message);
  }
}

export function addAll(to: NamedJobs, from: { count: number; jobs: readonly NamedJob[] }): void {
  for (const job of from.jobs) to.add(job);
  to.count += from.count - from.jobs.length;
}

export function reportOf(
  { prefix, name }: RedisQueue,
  { hasCompleted }: ImportScope,
  { counts, meta, hasMetrics }: RedisStatus,
  { imported, importedEarlier, renamed, duplicates, shortened }: QueueTally,
  comparison: Pick<QueueReport, "left" | "pending" | "quorumq">,
): QueueReport {
  const notImported = [
    "past events",
    ...(hasMetrics ? ["metrics"] : []),
    ...(!hasCompleted && counts.completed > 0 ? ["completed jobs (see --completed)"] : []),
  ];
  const queue = queueNameOf(name, prefix);
  const outcomes = { imported, importedEarlier, renamed, duplicates, shortened, notImported };
  const settings = settingsOf(meta);
  return { prefix, name, queue, settings, ...outcomes, redis: counts, ...comparison };
}
