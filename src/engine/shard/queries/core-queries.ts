/** The queries on tasks and queues. Features declare theirs in server/features/<name>/queries.ts. */

import {
  enumOf,
  field,
  jsonOf,
  listOf,
  nullable,
  optional,
  recordOf,
} from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { firstByName } from "../../../common/base/fair-scheduler.ts";
import { contentBytesOf } from "../../../common/base/task/grant.ts";
import { addressOfId } from "../../../common/base/task/id.ts";
import type { TaskOwner } from "../../../common/base/task/owner.ts";
import { failureReasons, taskEndings, taskStates } from "../../../common/base/task/state.ts";
import { changesAfter, settingsVersionOf } from "../../queue/commands/settings-log.ts";
import { createdTasksQuery } from "./created-tasks.ts";
import { creationMarkQuery } from "./creation-mark.ts";
import { errorGroupsQuery } from "./error-groups.ts";
import { recentFailuresQuery } from "./failing-queues.ts";
import { inRemovalOrder, scanInKeyOrder } from "./key-order.ts";
import { readWorkerLeases, type WorkerLease, type WorkerLeasesArgs } from "./leases.ts";
import {
  readTasks,
  type Scan,
  type ScanBounds,
  type ScanFilter,
  scanTasks,
  type TaskRef,
} from "./listing.ts";
import { misplacedQuery } from "./misplaced.ts";
import { newestQuery } from "./newest.ts";
import type { PageArgs, Query } from "./query.ts";
import { type QueueCountsArgs, type QueueSummary, summarizeQueue } from "./queue-counts.ts";
import { queueLoadsQuery } from "./queue-loads.ts";
import { findRetained, type Retained, type RetainedArgs } from "./retained.ts";
import { changedSettingsQuery, missingLimitsQuery } from "./settings-queries.ts";
import {
  readTaskHistory,
  readTaskOutput,
  type TaskHistoryArgs,
  type TaskHistoryView,
  type TaskOutputArgs,
  type TaskOutputView,
  type VersionTagArgs,
  versionTagOf,
} from "./task-history.ts";
import { findTask, type ResultView, type TaskRead } from "./task-reads.ts";
import {
  readTotals,
  readWorkers,
  type TenantStatsArgs,
  type TenantTotals,
  type Workers,
} from "./tenant-stats.ts";

const { latin1, varint, utf8 } = field;

const refsCodec = listOf(
  recordOf<TaskRef>({ id: latin1, blockKey: latin1, offset: field.u8, position: optional(latin1) }),
);
const filterCodec = jsonOf<Omit<ScanFilter, "allowed">>();
const allowedCodec = nullable(listOf(latin1));
const boundsCodec = recordOf<ScanBounds>({ after: latin1, limit: varint, rows: varint });

/** Finds the tasks that match a filter, oldest block first. */
export const scanQuery: Query<{ filter: ScanFilter; bounds: ScanBounds }, Scan> = {
  name: "scan",
  args: {
    write(out, { filter: { allowed, ...filter }, bounds }) {
      filterCodec.write(out, filter);
      allowedCodec.write(out, allowed ? [...allowed] : null);
      boundsCodec.write(out, bounds);
    },
    read(input) {
      const filter = filterCodec.read(input);
      const allowed = allowedCodec.read(input);
      const bounds = boundsCodec.read(input);
      return { filter: allowed ? { ...filter, allowed: new Set(allowed) } : filter, bounds };
    },
  },
  result: recordOf<Scan>({ end: nullable(latin1), refs: refsCodec }),
  run: (shard, { filter, bounds }) =>
    (filter.action ? scanInKeyOrder : scanTasks)(shard, filter, bounds),
};

export const removalOrderQuery: Query<readonly TaskRef[], readonly TaskRef[]> = {
  name: "removalOrder",
  args: refsCodec,
  result: refsCodec,
  run: inRemovalOrder,
};

export const taskReadCodec = recordOf<TaskRead>({
  tenant: latin1,
  queue: latin1,
  priority: field.u8,
  state: enumOf(taskStates),
  failureReason: nullable(enumOf(failureReasons)),
  attempts: varint,
  maxAttempts: varint,
  leaseToken: varint,
  leaseUntilMs: varint,
  runAtMs: varint,
  createdAtMs: varint,
  updatedAtMs: varint,
  workerId: utf8,
  error: utf8,
  payload: field.sized,
  metadata: field.sizedOrNull,
  waitsFor: optional(utf8),
  hasSteps: optional({ write: () => undefined, read: () => true }),
  step: optional(utf8),
  stepAttempts: optional(varint),
  unreadSignals: optional(varint),
  ending: optional(enumOf(taskEndings)),
  rank: optional(varint),
  startedAtMs: optional(varint),
  expiredLeases: optional(varint),
  result: nullable(
    recordOf<ResultView>({
      status: enumOf(["FAILED", "COMPLETED"]),
      result: nullable(field.sized),
      error: utf8,
      completedAtMs: varint,
    }),
  ),
});
const nullableTaskCodec = nullable(taskReadCodec);

/**
 * Reads tasks without their results; null stands for a task that is gone. The result covers a
 * prefix of `refs`: at least one task, and at most one block. The caller requests the rest again.
 */
export const tasksQuery: Query<
  { tenant: string; refs: readonly TaskRef[] },
  readonly (TaskRead | null)[]
> = {
  name: "tasks",
  args: recordOf({ tenant: latin1, refs: refsCodec }),
  result: {
    write(out, tasks) {
      out.u16(0);
      let count = 0;
      let bytes = 0;
      for (const task of tasks) {
        if (task) bytes += contentBytesOf(task) + task.error.length;
        if (bytes > constants.listBytes && count > 0) break;
        nullableTaskCodec.write(out, task && { ...task, result: null });
        count++;
      }
      out.buffer.writeUInt16BE(count, 0);
    },
    read: (input) => Array.from({ length: input.u16() }, () => nullableTaskCodec.read(input)),
  },
  run: (shard, { tenant, refs }) => readTasks(shard, tenant, refs),
};

export const pageArgsCodec = recordOf<PageArgs>({ tenant: latin1, after: latin1, limit: varint });

export const queueNamesQuery: Query<PageArgs, readonly string[]> = {
  name: "queueNames",
  args: pageArgsCodec,
  result: listOf(latin1),
  run: ({ state }, page) =>
    firstByName(state.tenants.get(page.tenant)?.queues.keys() ?? [], String, page),
};

/** Counts a queue's tasks. The result is null if the shard does not know the queue. */
export const queueCountsQuery: Query<QueueCountsArgs, QueueSummary | null> = {
  name: "queueCounts",
  run: summarizeQueue,
};

const retainedCodec = recordOf({
  count: varint,
  next: nullable(latin1),
  queues: listOf(recordOf({ queue: latin1, ids: listOf(field.taskId) })),
});

/** Finds finished tasks whose retention ends before a given time. */
export const retainedQuery: Query<RetainedArgs, Retained> = {
  name: "retained",
  args: recordOf<RetainedArgs>({ tenant: latin1, from: latin1, beforeMs: varint, limit: varint }),
  result: {
    write(out, { count, next, byQueue }) {
      const queues = [...byQueue].map(([queue, ids]) => ({ queue, ids }));
      retainedCodec.write(out, { count, next, queues });
    },
    read(input) {
      const { count, next, queues } = retainedCodec.read(input);
      return { count, next, byQueue: new Map(queues.map(({ queue, ids }) => [queue, ids])) };
    },
  },
  run: findRetained,
};

export const totalsQuery: Query<TenantStatsArgs, TenantTotals> = {
  name: "totals",
  run: readTotals,
};

export const workersQuery: Query<TenantStatsArgs, Workers> = {
  name: "workers",
  run: readWorkers,
};

export const workerLeasesQuery: Query<WorkerLeasesArgs, readonly WorkerLease[]> = {
  name: "workerLeases",
  run: readWorkerLeases,
};

/** Reads a task's history. The result is null if the task has none. */
export const taskHistoryQuery: Query<TaskHistoryArgs, TaskHistoryView | null> = {
  name: "taskHistory",
  run: readTaskHistory,
};

export const taskOutputQuery: Query<TaskOutputArgs, TaskOutputView> = {
  name: "taskOutput",
  run: readTaskOutput,
};

export const versionTagQuery: Query<VersionTagArgs, string> = {
  name: "versionTag",
  run: versionTagOf,
};

/** Returns whether the tenant has each of the keyed tasks, whose ids are in hexadecimal. */
export const existingTasksQuery: Query<{ tenant: string; ids: readonly string[] }, boolean[]> = {
  name: "existingTasks",
  run: (shard, { tenant, ids }) =>
    ids.map((id) => {
      const { block } = findTask(shard, addressOfId(Buffer.from(id, "hex")));
      return block?.queue.tenant.name === tenant;
    }),
};

/** Returns for each owner whether it uses a queue which is not allowed. */
export const hiddenOwnersQuery: Query<
  { tenant: string; owners: readonly TaskOwner[]; allowed: readonly string[] },
  boolean[]
> = {
  name: "hiddenOwners",
  run: ({ state }, { tenant, owners, allowed }) => state.areHidden(tenant, owners, allowed),
};

/** Reads the last version of the settings log that the shard has applied. */
export const settingsVersionQuery: Query<object, number> = {
  name: "settingsVersion",
  run: ({ state }) => settingsVersionOf(state),
};

/** Reads the next entries of the settings log, with each change in base64. */
export const settingsChangesQuery: Query<
  { readonly after: number },
  readonly { readonly version: number; readonly ageMs: number; readonly change: string }[]
> = {
  name: "settingsChanges",
  run: (shard, { after }) =>
    changesAfter(shard.state, after, shard.now()).map((entry) => {
      return { ...entry, change: entry.change.toString("base64") };
    }),
};

/** The compaction of one replica's store. */
export interface StoreCompaction {
  readonly isRunning: boolean;
  readonly diskBytes: number;
}

/** Reports on the compaction that an operator requested, after starting one if `start` is set. */
export const compactionQuery: Query<{ readonly start: boolean }, StoreCompaction> = {
  name: "compaction",
  async run({ kv: { compaction } }, { start }) {
    if (start) compaction?.start();
    const isRunning = compaction?.isRunning ?? false;
    return { isRunning, diskBytes: (await compaction?.diskBytes()) ?? 0 };
  },
};

export const coreQueries: readonly Query[] = [
  settingsVersionQuery,
  settingsChangesQuery,
  changedSettingsQuery,
  missingLimitsQuery,
  misplacedQuery,
  scanQuery,
  removalOrderQuery,
  creationMarkQuery,
  tasksQuery,
  queueNamesQuery,
  queueCountsQuery,
  retainedQuery,
  totalsQuery,
  workersQuery,
  workerLeasesQuery,
  taskHistoryQuery,
  taskOutputQuery,
  versionTagQuery,
  existingTasksQuery,
  createdTasksQuery,
  hiddenOwnersQuery,
  newestQuery,
  errorGroupsQuery,
  recentFailuresQuery,
  compactionQuery,
  queueLoadsQuery,
];
