/** The queries on tasks and queues. Features declare theirs in features/<name>/queries.ts. */

import { ByteReader, ByteWriter } from "../../base/bytes.ts";
import {
  type Codec,
  enumOf,
  field,
  jsonOf,
  listOf,
  nullable,
  recordOf,
  rounded,
} from "../../base/codec.ts";
import { constants } from "../../base/constants/index.ts";
import { firstByName } from "../../base/fair-scheduler.ts";
import { contentBytesOf } from "../../base/task/grant.ts";
import { taskStates } from "../../base/task/state.ts";
import { changesAfter, settingsVersionOf } from "../../queue/commands/settings-log.ts";
import { errorGroupsQuery } from "./error-groups.ts";
import { recentDeadQuery } from "./failing-queues.ts";
import {
  readTasks,
  type Scan,
  type ScanBounds,
  type ScanFilter,
  type SearchFilter,
  scanTasks,
  type TaskRef,
} from "./listing.ts";
import {
  readMetadataHead,
  readMetadataTails,
  writeMetadataHead,
  writeMetadataTails,
} from "./metadata-codec.ts";
import { newestQuery } from "./newest.ts";
import { type PageArgs, type Query, subtypedQueryNumber } from "./query.ts";
import {
  type QueueCountsArgs,
  type QueueSummary,
  type QueueSuspension,
  summarizeQueue,
} from "./queue-counts.ts";
import { queueLoadsQuery } from "./queue-loads.ts";
import { findRetained, type Retained, type RetainedArgs } from "./retained.ts";
import {
  readTaskHistory,
  type TaskHistoryArgs,
  type TaskHistoryView,
  type VersionTagArgs,
  versionTagOf,
} from "./task-history.ts";
import {
  findBlock,
  type ResultView,
  type SingleShardColumns,
  type TaskRead,
  withoutZeros,
} from "./task-reads.ts";
import {
  readTotals,
  readWorkers,
  type TenantStatsArgs,
  type TenantTotals,
  type Workers,
} from "./tenant-stats.ts";

const { latin1, varint, utf8 } = field;

const refsCodec = listOf(recordOf<TaskRef>({ id: latin1, blockKey: latin1, offset: field.u8 }));
const filterCodec = recordOf({ tenant: latin1, queue: nullable(latin1), states: field.u16 });
const boundsCodec = recordOf<ScanBounds>({ after: latin1, limit: varint, rows: varint });
const filterTailCodec =
  jsonOf<[tag: string | null, more: SearchFilter | null, allowed?: readonly string[]]>();

/** Finds the tasks that match a filter, in id order. */
export const scanQuery: Query<{ filter: ScanFilter; bounds: ScanBounds }, Scan> = {
  number: 0,
  args: {
    write(out, { filter, bounds }) {
      filterCodec.write(out, filter);
      boundsCodec.write(out, bounds);
      // Version 0.1 ignores this tail, so the requesting node applies the filter again.
      const { tag, more = null, allowed } = filter;
      filterTailCodec.write(out, allowed ? [tag, more, [...allowed]] : [tag, more]);
    },
    read(input) {
      const filter = filterCodec.read(input);
      const bounds = boundsCodec.read(input);
      const [tag, more, allowed] = input.left > 0 ? filterTailCodec.read(input) : [null, null];
      const optional = { ...(more && { more }), ...(allowed && { allowed: new Set(allowed) }) };
      return { filter: { ...filter, tag, ...optional }, bounds };
    },
  },
  result: recordOf<Scan>({ end: nullable(latin1), refs: refsCodec }),
  run: (shard, { filter, bounds }) => scanTasks(shard, filter, bounds),
};

type TaskTail = Pick<TaskRead, "waitsFor" | "hasSteps"> & SingleShardColumns;

/** One task. The message must end with `writeTaskTails`. */
export const taskReadCodec: Codec<TaskRead> = recordOf<Omit<TaskRead, keyof TaskTail>>({
  tenant: latin1,
  queue: latin1,
  priority: field.u8,
  state: enumOf(taskStates),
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
  metadata: { write: writeMetadataHead, read: readMetadataHead },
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
 * Writes the rest of the tasks' metadata (metadata-codec.ts), their `waitsFor` as list 1,
 * `hasSteps` as list 2, and the columns of single-shard queues as list 3. No task has those below the
 * feature level `transactions`.
 */
export function writeTaskTails(out: ByteWriter, tasks: readonly (TaskRead | null)[]): void {
  writeMetadataTails(out, [tasks.map((task) => task?.metadata ?? null)]);
  const write = (list: number, index: number, text: string) => {
    out.varint(list);
    out.varint(index);
    out.utf8(text);
  };
  for (const [index, task] of tasks.entries()) {
    if (task?.waitsFor) write(1, index, task.waitsFor);
    if (task?.hasSteps) write(2, index, "");
    const { rank = 0, startedAtMs = 0, expiredLeases = 0 } = task ?? {};
    if (rank + startedAtMs + expiredLeases === 0) continue;
    const columns = new ByteWriter(24);
    for (const value of [rank, startedAtMs, expiredLeases]) columns.varint(value);
    out.varint(3);
    out.varint(index);
    out.sized(columns.finish());
  }
}

/** Completes the tasks with what `writeTaskTails` wrote. @throws DecodeError */
export function readTaskTails(
  input: ByteReader,
  tasks: readonly (TaskRead | null)[],
): (TaskRead | null)[] {
  const metadata = tasks.map((task) => task?.metadata ?? null);
  const more = new Map<number, TaskTail>();
  readMetadataTails(
    input,
    [metadata],
    (i, name) => more.set(i, { ...more.get(i), waitsFor: name.toString() }),
    (i) => more.set(i, { ...more.get(i), hasSteps: true }),
    (i, tail) => {
      const columns = new ByteReader(tail);
      const values = withoutZeros(columns.varint(), columns.varint(), columns.varint());
      more.set(i, { ...more.get(i), ...values });
    },
  );
  return tasks.map((task, i) => task && { ...task, metadata: metadata[i] ?? null, ...more.get(i) });
}

/** Part of a request for tasks. Older nodes reject a response with `waitsFor`, and do not set it. */
export interface WaitsForOption {
  readonly withWaitsFor?: true;
}

/** Extends a request by a byte for an option, which older nodes ignore. */
export function withOption<Name extends string, T>(
  name: Name,
  codec: Codec<T>,
): Codec<T & { readonly [Key in Name]?: true }> {
  return {
    write(out, args) {
      codec.write(out, args);
      if (args[name]) out.u8(1);
    },
    read(input) {
      const args = codec.read(input);
      const option = input.left > 0 && input.u8() === 1 ? { [name]: true } : {};
      return { ...args, ...option } as T & { readonly [Key in Name]?: true };
    },
  };
}

/** Returns the task without `waitsFor`, unless the request asks for it. */
export function asRequested(task: TaskRead, { withWaitsFor }: WaitsForOption): TaskRead {
  if (withWaitsFor || !task.waitsFor) return task;
  const { waitsFor: _, ...rest } = task;
  return rest;
}

/**
 * Reads tasks without their results; null stands for a task that is gone. The result covers a
 * prefix of `refs`: at least one task, and at most one block. The caller requests the rest again.
 * Earlier releases require that all `refs` are of one block.
 */
export const tasksQuery: Query<
  { tenant: string; refs: readonly TaskRef[] } & WaitsForOption,
  readonly (TaskRead | null)[]
> = {
  number: 1,
  args: withOption("withWaitsFor", recordOf({ tenant: latin1, refs: refsCodec })),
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
      writeTaskTails(out, tasks.slice(0, count));
    },
    read(input) {
      const tasks = Array.from({ length: input.u16() }, () => nullableTaskCodec.read(input));
      return readTaskTails(input, tasks);
    },
  },
  async run(shard, args) {
    const tasks = await readTasks(shard, args.tenant, args.refs);
    return tasks.map((task) => task && asRequested(task, args));
  },
};

export const pageArgsCodec = recordOf<PageArgs>({ tenant: latin1, after: latin1, limit: varint });

export const queueNamesQuery: Query<PageArgs, readonly string[]> = {
  number: 2,
  args: pageArgsCodec,
  result: listOf(latin1),
  run: ({ state }, page) =>
    firstByName(state.tenants.get(page.tenant)?.queues.keys() ?? [], String, page),
};

const countsCodec = recordOf<Omit<QueueSummary, "suspension" | "outcomes">>({
  ready: varint,
  delayed: varint,
  leased: varint,
  dead: varint,
  tasks: varint,
  oldestReadyAgeMs: rounded(),
  paused: field.bool,
  createdPerSecond: rounded(1000),
  settledPerSecond: rounded(1000),
});
const countsTailCodec = jsonOf<Partial<QueueSuspension> & Pick<QueueSummary, "outcomes">>();

/** Counts a queue's tasks. The result is null if the shard does not know the queue. */
export const queueCountsQuery: Query<QueueCountsArgs, QueueSummary | null> = {
  number: 3,
  args: withOption("withOutcomes", recordOf({ tenant: latin1, queue: latin1 })),
  result: nullable<QueueSummary>({
    write(out, counts) {
      countsCodec.write(out, counts);
      // Older nodes ignore this tail.
      const { suspension, outcomes } = counts;
      if (outcomes) countsTailCodec.write(out, { ...suspension, outcomes });
      else if (suspension) countsTailCodec.write(out, suspension);
    },
    read(input) {
      const counts = countsCodec.read(input);
      const { outcomes, ...rest } = input.left > 0 ? countsTailCodec.read(input) : {};
      const suspension = "pausedUntilMs" in rest && (rest as QueueSuspension);
      return { ...counts, ...(suspension && { suspension }), ...(outcomes && { outcomes }) };
    },
  }),
  run: summarizeQueue,
};

const retainedCodec = recordOf({
  count: varint,
  next: nullable(latin1),
  queues: listOf(recordOf({ queue: latin1, ids: listOf(field.taskId) })),
});

/** Finds finished tasks whose retention ends before a given time. */
export const retainedQuery: Query<RetainedArgs, Retained> = {
  number: 4,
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
  number: subtypedQueryNumber,
  subtype: "totals",
  run: readTotals,
};

export const workersQuery: Query<TenantStatsArgs, Workers> = {
  number: subtypedQueryNumber,
  subtype: "workers",
  run: readWorkers,
};

/** Reads a task's history. The result is null if the task has none. */
export const taskHistoryQuery: Query<TaskHistoryArgs, TaskHistoryView | null> = {
  number: subtypedQueryNumber,
  subtype: "story",
  run: readTaskHistory,
};

export const versionTagQuery: Query<VersionTagArgs, string> = {
  number: subtypedQueryNumber,
  subtype: "glance",
  run: versionTagOf,
};

/** Returns whether the tenant has each of the blocks, whose keys are in hexadecimal. */
export const existingBlocksQuery: Query<{ tenant: string; keys: readonly string[] }, boolean[]> = {
  number: subtypedQueryNumber,
  subtype: "existingBlocks",
  run: (shard, { tenant, keys }) =>
    keys.map((key) => {
      const block = findBlock(shard, Buffer.from(key, "hex").toString("latin1"));
      return block?.queue.tenant.name === tenant;
    }),
};

/** Returns those of the batches that use a queue which is not allowed. */
export const hiddenBatchesQuery: Query<
  { tenant: string; ids: readonly string[]; allowed: readonly string[] },
  string[]
> = {
  number: subtypedQueryNumber,
  subtype: "hiddenBatches",
  run: ({ state }, { tenant, ids, allowed }) =>
    ids.filter((id) => state.batches.isHidden(tenant, id, allowed)),
};

/** Reads the last version of the settings log that the shard has applied. */
export const settingsVersionQuery: Query<object, number> = {
  number: subtypedQueryNumber,
  subtype: "settingsVersion",
  run: ({ state }) => settingsVersionOf(state),
};

/** Reads the next entries of the settings log, with each change in base64. */
export const settingsChangesQuery: Query<
  { readonly after: number },
  readonly { readonly version: number; readonly ageMs: number; readonly change: string }[]
> = {
  number: subtypedQueryNumber,
  subtype: "settingsChanges",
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
  number: subtypedQueryNumber,
  subtype: "compaction",
  async run({ kv: { compaction } }, { start }) {
    if (start) compaction?.start();
    const isRunning = compaction?.isRunning ?? false;
    return { isRunning, diskBytes: (await compaction?.diskBytes()) ?? 0 };
  },
};

export const coreQueries: readonly Query[] = [
  settingsVersionQuery,
  settingsChangesQuery,
  scanQuery,
  tasksQuery,
  queueNamesQuery,
  queueCountsQuery,
  retainedQuery,
  totalsQuery,
  workersQuery,
  taskHistoryQuery,
  versionTagQuery,
  existingBlocksQuery,
  hiddenBatchesQuery,
  newestQuery,
  errorGroupsQuery,
  recentDeadQuery,
  compactionQuery,
  queueLoadsQuery,
];
