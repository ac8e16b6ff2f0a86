/** Reads Redis without changing it, for a copy or the final comparison. */

import { queueNameOf } from "../../clients/bullmq/job-codec.ts";
import { hashOf } from "./bull.ts";
import type { RedisConnection } from "./redis.ts";
import {
  NamedJobs,
  type OtherQueue,
  type QueueReport,
  type QueueTally,
  totalJobs,
} from "./report.ts";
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
import { findQueues } from "./source.ts";

export interface ImportScope {
  readonly hasCompleted: boolean;
}

/** Returns the sections in the order in which they are imported: first what BullMQ would run first. */
export function sectionsOf({ hasCompleted }: ImportScope, isMoving: boolean): RedisSection[] {
  return [
    ...(["active", "paused", "wait"] as const),
    // These would otherwise wait for all prioritized jobs to be moved, although they run before them.
    ...(isMoving ? (["due"] as const) : []),
    ...(["prioritized", "delayed", "repeat"] as const),
    ...(isMoving ? (["moved"] as const) : []),
    "failed",
    // A completed job keeps its id from being added again.
    hasCompleted ? "completed" : "custom",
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
  scope: ImportScope & { readonly isMoving: boolean },
  visit: (batch: RedisBatch) => Promise<void> | void,
): Promise<NamedJobs> {
  const sections: RedisSection[] = [...sectionsOf(scope, false), "waiting-children"];
  if (scope.isMoving) sections.push("moved");
  const pass = new QueuePass(queue, sections, { mode: "check", skipsRejected: scope.isMoving });
  const left = new NamedJobs();
  // The script cannot find the job of a repeatable job in the oldest form from the other side.
  const pending = new Set<string>();
  while (!pass.isDone) {
    const batch = await pass.read();
    for (const { scheduler } of batch.entries) {
      if (scheduler && !("ic" in scheduler.fields)) pending.add(scheduler.id);
    }
    for (const job of batch.left) {
      const key = /^repeat:(.*)/su.exec(job.id)?.[1];
      if (key === undefined || !(pending.has(key) || pending.has(hashOf(key)))) left.add(job);
    }
    await visit(batch);
    pass.advance(batch);
  }
  return left;
}

/** Returns the queues of all databases that are not among the `imported` ones, and have jobs to import. */
export async function findOtherQueues(
  redis: RedisConnection,
  imported: { has(base: string): boolean },
): Promise<readonly OtherQueue[]> {
  const others: OtherQueue[] = [];
  const search = async (connection: RedisConnection, database?: number) => {
    for (const queue of await findQueues(connection, { prefixes: ["*"], names: ["*"] })) {
      if (database === undefined && imported.has(queue.base)) continue;
      const { counts, parents, batchTarget, hasGroups } = await queue.status();
      const jobs = totalJobs(counts) - counts.completed + parents;
      if (jobs === 0 && batchTarget === undefined && !hasGroups) continue;
      others.push({ prefix: queue.prefix, name: queue.name, database, jobs });
    }
  };
  await search(redis);
  for await (const [database, other] of redis.otherDatabases()) await search(other, database);
  return others;
}

export function addAll(to: NamedJobs, from: { count: number; jobs: readonly NamedJob[] }): void {
  for (const job of from.jobs) to.add(job);
  to.count += from.count - from.jobs.length;
}

export function reportOf(
  { prefix, name }: RedisQueue,
  { hasCompleted }: ImportScope,
  { counts, meta, hasMetrics, hasGroups }: RedisStatus,
  tally: QueueTally,
  comparison: Pick<QueueReport, "left" | "pending" | "quorumq" | "warnings">,
): QueueReport {
  if (hasGroups) comparison.left.add({ id: "groups", reason: "jobs in groups of BullMQ Pro" });
  const notImported = [
    "past events",
    ...(hasMetrics ? ["metrics"] : []),
    ...(!hasCompleted && counts.completed > 0
      ? ["completed jobs without custom ids (see --completed)"]
      : []),
  ];
  const queue = queueNameOf(name, prefix);
  const { imported, importedEarlier } = tally;
  const { renamed, rewritten, duplicates, shortened, approximated, removed } = tally;
  const lists = { renamed, rewritten, duplicates, shortened, approximated, removed };
  const outcomes = { imported, importedEarlier, ...lists, notImported };
  const settings = settingsOf(meta);
  return { prefix, name, queue, settings, ...outcomes, redis: counts, ...comparison };
}
