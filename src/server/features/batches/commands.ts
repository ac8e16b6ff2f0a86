/** The commands of batches. Clients change a record; reconcile.ts submits the other commands. */

import { asBuffer, ByteReader } from "../../../common/base/bytes.ts";
import {
  encodeRow,
  enumOf,
  field,
  nullable,
  recordOf,
  structCodec,
} from "../../../common/base/codec.ts";
import { type ErrorCode, errorCodes } from "../../../common/base/errors.ts";
import { rulesIn } from "../../../common/base/task/metadata.ts";
import { confinedToQueues } from "../../../engine/queue/allowed-queues.ts";
import { createBlock } from "../../../engine/queue/commands/create.ts";
import { checkQueueAccepts } from "../../../engine/queue/commands/queue-checks.ts";
import { checkHomeShard } from "../../../engine/queue/commands/task-homes.ts";
import { prefetchBlock } from "../../../engine/queue/commands/task-refs.ts";
import {
  footprintOfData,
  footprintOfStartedWork,
  noFootprint,
} from "../../../engine/queue/footprint.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
  type QueueModule,
  recoverIfValid,
} from "../../../engine/queue/module.ts";
import { namedKey } from "../../../engine/queue/named-objects.ts";
import type { Prefetch } from "../../../engine/queue/prefetch.ts";
import { col } from "../../../engine/queue/state/block.ts";
import type { State, TaskSource } from "../../../engine/queue/state/state.ts";
import { tenantInKey } from "../../../engine/queue/state/stored-bytes.ts";
import { RecordCursor } from "../../../engine/queue/state/task-record.ts";
import { batchConstants } from "./constants.ts";
import { BatchRebuilder, checkBatches, recoverResidentRow } from "./rebuild.ts";
import {
  type BatchDirective,
  batchesOf,
  batchObjectBytes,
  batchPool,
  batchPrefixes,
  batchQueuesCodec,
  directiveCodec,
  ShardBatches,
  type StoredBatch,
  sweptStates,
} from "./state.ts";
import { sweepBatch, sweepJob } from "./sweep.ts";

export interface FollowUpTask {
  readonly queue: string;
  readonly priority: number;
  readonly record: Buffer;
}

interface FollowUps {
  readonly onSuccess: FollowUpTask | null;
  readonly onFinish: FollowUpTask | null;
}

const followUpCodec = nullable(
  recordOf<FollowUpTask>({ queue: field.latin1, priority: field.u8, record: field.sized }),
);
const followUpFields = { onSuccess: followUpCodec, onFinish: followUpCodec };
const followUpsCodec = recordOf<FollowUps>(followUpFields);

interface BatchName {
  readonly tenant: string;
  readonly id: string;
}

const nameFields = { tenant: field.latin1, id: field.latin1 };

export interface CreateBatchCommand extends BatchName, FollowUps {
  readonly kind: "createBatch";
  /** 0 = the server's. */
  readonly retentionMs: number;
  readonly closeWithinMs: number;
}

const batchActions = ["close", "cancel", "retry", "delete"] as const;
export type BatchAction = (typeof batchActions)[number];

export interface ChangeBatchCommand extends BatchName {
  readonly kind: "changeBatch";
  readonly action: BatchAction;
}

export interface SyncBatchCommand extends BatchName {
  readonly kind: "syncBatch";
  readonly directive: BatchDirective;
  /** The home's revision when the directive was read. */
  readonly revision: number;
  /** The wall time at which the batch was created; 0 if it has no record. */
  readonly createdMs: number;
}

/** `running`: a task runs again. `dropped`: no part of the deleted batch is left. */
const observations = ["completed", "failed", "running", "dropped"] as const;

/** Reports what the parts were seen to do. It has no effect if the record has changed since. */
export interface ObserveBatchCommand extends BatchName {
  readonly kind: "observeBatch";
  readonly version: number;
  readonly observed: (typeof observations)[number];
  /** The sum of the parts' `reruns`. */
  readonly reruns: number;
}

/** Lets the directives of a home that has lost part of its history pass the fences of the parts. */
export interface RaiseBatchRevisionCommand {
  readonly kind: "raiseBatchRevision";
  readonly tenant: string;
  readonly to: number;
}

/** Lets a part count as complete although it may lack tasks. It precedes a retry. */
interface AcceptBatchLossCommand extends BatchName {
  readonly kind: "acceptBatchLoss";
}

interface ExpireBatchCommand {
  readonly kind: "expireBatch";
  readonly key: string;
}

export interface BatchChangeResult {
  readonly kind: "batchChanged";
  readonly code: number;
  /** False if there was nothing to do, as for a repeated create. */
  readonly isChanged: boolean;
}

const changed: BatchChangeResult = { kind: "batchChanged", code: 0, isChanged: true };
const unchanged: BatchChangeResult = { ...changed, isChanged: false };
const rejected = (code: ErrorCode) => ({ ...unchanged, code: errorCodes[code].number });

const result = structCodec<BatchChangeResult>("batchChanged", {
  code: field.u8,
  isChanged: field.bool,
});

function recordIn(state: State, { tenant, id }: BatchName): StoredBatch | undefined {
  return batchesOf(state).records.find(tenant, id);
}

function followUpList({ onSuccess, onFinish }: FollowUps): FollowUpTask[] {
  return [onSuccess, onFinish].filter((task) => task !== null);
}

const createBatch: CommandType<CreateBatchCommand, BatchChangeResult> = {
  ...structCodec<CreateBatchCommand>("createBatch", {
    ...nameFields,
    retentionMs: field.varint,
    closeWithinMs: field.varint,
    ...followUpFields,
  }),
  number: 61,
  result,
  // The follow-up tasks are admitted and counted now, so that a full quota cannot keep a batch from finishing.
  admission(state, command) {
    if (recordIn(state, command)) return noFootprint;
    const tasks = followUpList(command);
    const queues = [...new Set(tasks.map(({ queue }) => queue))];
    return { ...footprintOfData, tasks: tasks.length, queues };
  },
  growth(state, { tenant, id }) {
    const [batches, key] = [batchesOf(state), namedKey(tenant, id)];
    const objects = batches.homeOf(key) === state.home.shard ? 2 : 1;
    const bytes = batches.parts.has(key) ? 0 : objects * batchObjectBytes(key);
    return { pool: batchPool, bytes, isInEveryShard: true };
  },
  apply(state, command) {
    const { tenant, id, retentionMs, closeWithinMs } = command;
    const existing = recordIn(state, command);
    if (existing) return existing.row.state === "deleted" ? rejected("overloaded") : unchanged;
    const tasks = followUpList(command);
    for (const { queue, priority, record: records } of tasks) {
      const task = { tenant, queue, priority, records };
      const code = checkQueueAccepts(state, task) || checkHomeShard(state, task);
      if (code !== 0) return { ...unchanged, code };
    }
    const [batches, key, { timeMs }] = [batchesOf(state), namedKey(tenant, id), state.counters];
    const record = batches.addRecord(key, {
      state: "open",
      version: 0,
      action: "none",
      actionId: 0,
      createdMs: timeMs,
      closedMs: 0,
      finishedMs: 0,
      expiresMs: timeMs + closeWithinMs,
      retentionMs,
      reruns: 0,
      followUpQueues: tasks.map(({ queue }) => queue),
      onSuccessKey: "",
      onFinishKey: "",
    });
    batches.saveRecord(record);
    state.tally("batch created");
    for (const { queue } of tasks) batches.addQueue(key, queue);
    if (tasks.length > 0) {
      state.overlay.replace(batchPrefixes.followUps + key, encodeRow(followUpsCodec, command));
    }
    return changed;
  },
};

function change(state: State, record: StoredBatch, action: BatchAction): BatchChangeResult {
  const batches = batchesOf(state);
  const { row } = record;
  const isFinished = row.finishedMs > 0;
  if (action === "delete") {
    if (!isFinished) return rejected("precondition_failed");
    Object.assign(row, { state: "deleted", expiresMs: 0 });
    batches.setFollowUpQueues(record, []);
  } else if (action === "close") {
    if (row.state === "canceled") return rejected("batch_closed");
    if (row.state !== "open") return unchanged;
    setUnfinished(state, record, "closed");
  } else {
    if (row.state === "completed")
      return action === "cancel" ? rejected("already_settled") : unchanged;
    if (action === "cancel" && row.state === "canceled" && isFinished) return unchanged;
    if (action === "cancel") setUnfinished(state, record, "canceled");
    else if (row.state !== "open") setUnfinished(state, record, "closed");
    Object.assign(row, { action, actionId: Math.max(batches.revision, row.version) + 1 });
  }
  batches.saveRecord(record);
  return changed;
}

function setUnfinished({ counters }: State, { row }: StoredBatch, to: "closed" | "canceled"): void {
  const closedMs = row.closedMs || counters.timeMs;
  Object.assign(row, { state: to, closedMs, finishedMs: 0, expiresMs: 0 });
}

const changeBatch = confinedToQueues<ChangeBatchCommand, BatchChangeResult>(
  {
    ...structCodec<ChangeBatchCommand>("changeBatch", {
      ...nameFields,
      action: enumOf(batchActions),
    }),
    number: 62,
    result,
    // The sweep of a retry is admitted in chunks.
    admission: (_, { action }) => (action === "retry" ? footprintOfData : noFootprint),
    purpose: ({ action }) => (action === "cancel" || action === "delete" ? "remove" : null),
    apply(state, command) {
      const record = recordIn(state, command);
      if (!record || record.row.state === "deleted") return rejected("not_found");
      return change(state, record, command.action);
    },
  },
  (state, { tenant, id }) => batchesOf(state).queuesOf(namedKey(tenant, id)),
  rejected("not_found"),
);

const syncBatch: CommandType<SyncBatchCommand, BatchChangeResult> = {
  ...structCodec<SyncBatchCommand>("syncBatch", {
    ...nameFields,
    directive: directiveCodec,
    revision: field.varint,
    createdMs: field.u48,
  }),
  number: 63,
  result,
  // The create has been admitted with all parts.
  admission: "settle",
  apply(state, { tenant, id, directive, revision, createdMs }) {
    batchesOf(state).adopt(namedKey(tenant, id), directive, revision, createdMs);
    return changed;
  },
};

/** Returns the record that an observation may change. */
function observedRecord(state: State, command: ObserveBatchCommand): StoredBatch | null {
  const record = recordIn(state, command);
  return record?.row.version === command.version ? record : null;
}

function createsFollowUps(state: State, command: ObserveBatchCommand): boolean {
  const isFinish = command.observed === "completed" || command.observed === "failed";
  return isFinish && (observedRecord(state, command)?.row.followUpQueues.length ?? 0) > 0;
}

const observeBatch: CommandType<ObserveBatchCommand, BatchChangeResult> = {
  ...structCodec<ObserveBatchCommand>("observeBatch", {
    ...nameFields,
    version: field.varint,
    observed: enumOf(observations),
    reruns: field.varint,
  }),
  number: 64,
  result,
  admission: (state, command) =>
    createsFollowUps(state, command) ? footprintOfStartedWork : noFootprint,
  purpose: () => "finish",
  prefetch(state, command) {
    const key = batchPrefixes.followUps + namedKey(command.tenant, command.id);
    return createsFollowUps(state, command) && !state.isRowLoaded(key)
      ? [{ kind: "row", key }]
      : null;
  },
  apply(state, command) {
    const batches = batchesOf(state);
    const record = observedRecord(state, command);
    if (!record) return unchanged;
    if (command.observed === "dropped") {
      batches.dropRecord(record);
      return changed;
    }
    if (command.observed !== "running") return finish(state, record, command);
    setUnfinished(state, record, record.row.state === "canceled" ? "canceled" : "closed");
    batches.saveRecord(record);
    return changed;
  },
};

function finish(
  state: State,
  record: StoredBatch,
  { observed, reruns }: ObserveBatchCommand,
): BatchChangeResult {
  const batches = batchesOf(state);
  const { key, row } = record;
  if (!batches.parts.get(key)?.isIdle) return unchanged;
  const outcome = row.state === "canceled" ? "canceled" : observed;
  createFollowUps(state, record, outcome === "completed");
  const { doneRetentionMs, failedRetentionMs } = state.settings;
  // The failed tasks of a batch must not disappear sooner than others would.
  const serverMs = Math.max(doneRetentionMs, observed === "failed" ? failedRetentionMs : 0);
  const finishedMs = state.counters.timeMs;
  const expiresMs = finishedMs + (row.retentionMs || serverMs);
  Object.assign(row, { state: outcome, finishedMs, expiresMs, reruns });
  batches.saveRecord(record);
  state.tally(`batch ${outcome}`);
  return changed;
}

/** Creates the follow-up tasks that are due. */
function createFollowUps(state: State, record: StoredBatch, isSuccess: boolean): void {
  const { key, tenant, row } = record;
  if (row.followUpQueues.length === 0) return;
  const stored = state.loadedRow(batchPrefixes.followUps + key);
  // `recover` may have lost the row.
  if (!stored) return;
  const { onSuccess, onFinish } = followUpsCodec.read(new ByteReader(asBuffer(stored)));
  const due = [
    ["onSuccessKey", isSuccess ? onSuccess : null],
    ["onFinishKey", onFinish],
  ] as const;
  for (const [name, task] of due) {
    if (task === null || row[name] !== "") continue;
    const { queue, priority, record: records } = task;
    const cursor = new RecordCursor(records);
    cursor.next();
    const metadata = cursor.metadata();
    const rules = metadata && rulesIn(metadata);
    row[name] = createBlock(state, { tenant, queue, priority, count: 1, records, rules });
  }
  const remaining = onSuccess !== null && row.onSuccessKey === "" ? [onSuccess.queue] : [];
  batchesOf(state).setFollowUpQueues(record, remaining);
}

/** Yields the follow-up tasks that have yet to be created. */
function* followUpSources(
  state: State,
  tenant: string,
  wants: (queue: string) => boolean,
): Iterable<TaskSource> {
  for (const { key, name, row, tenant: owner } of batchesOf(state).records.byKey.values()) {
    if (owner !== tenant || !row.followUpQueues.some(wants)) continue;
    const stored = state.readRow(batchPrefixes.followUps + key);
    if (!stored) continue;
    const { onSuccess, onFinish } = followUpsCodec.read(new ByteReader(asBuffer(stored)));
    const remedy = "let it complete, or cancel and delete it";
    for (const task of [onSuccess, row.onFinishKey === "" ? onFinish : null])
      if (task) yield { name: `the batch ${name}`, remedy, ...task };
  }
}

const raiseBatchRevision: CommandType<RaiseBatchRevisionCommand, BatchChangeResult> = {
  ...structCodec<RaiseBatchRevisionCommand>("raiseBatchRevision", {
    tenant: field.latin1,
    to: field.varint,
  }),
  number: 65,
  result,
  admission: "settle",
  apply(state, { to }) {
    batchesOf(state).raiseRevision(to);
    return unchanged;
  },
};

const acceptBatchLoss: CommandType<AcceptBatchLossCommand, BatchChangeResult> = {
  ...structCodec<AcceptBatchLossCommand>("acceptBatchLoss", nameFields),
  number: 66,
  result,
  admission: "settle",
  apply(state, { tenant, id }) {
    const part = batchesOf(state).parts.get(namedKey(tenant, id));
    if (!part?.row.mayLackTasks) return unchanged;
    part.row.mayLackTasks = false;
    batchesOf(state).savePart(part);
    return changed;
  },
};

const expireBatch: CommandType<ExpireBatchCommand, DoneResult> = {
  ...structCodec<ExpireBatchCommand>("expireBatch", { key: field.latin1 }),
  number: 67,
  result: doneCodec,
  admission: "leader",
  prefetch: (state, { key }) =>
    followUpKeysOf(batchesOf(state).records.byKey.get(key)).reduce<Prefetch[] | null>(
      (missing, blockKey) => prefetchBlock(state, blockKey, missing),
      null,
    ),
  apply(state, { key }) {
    const record = batchesOf(state).records.byKey.get(key);
    const { timeMs } = state.counters;
    if (!record || record.row.expiresMs === 0 || record.row.expiresMs > timeMs) return doneResult;
    const { row } = record;
    if (followUpKeysOf(record).some((blockKey) => isUnfinishedTask(state, blockKey))) {
      // A follow-up task must be able to read its batch. The pauses between the checks double.
      const pauseMs = Math.max(timeMs - row.finishedMs, batchConstants.batchRetryMs);
      row.expiresMs = timeMs + Math.min(pauseMs, batchConstants.batchFollowUpCheckMsMax);
      batchesOf(state).saveRecord(record);
    } else change(state, record, row.state === "open" ? "cancel" : "delete");
    return doneResult;
  },
};

function followUpKeysOf(record: StoredBatch | undefined): string[] {
  return record ? [record.row.onSuccessKey, record.row.onFinishKey].filter(Boolean) : [];
}

/** @param blockKey - of a prefetched block with one task */
function isUnfinishedTask(state: State, blockKey: string): boolean {
  const block = state.block(blockKey);
  return !!block && ((sweptStates.cancel >> block.get(col.STATE, 0)) & 1) === 1;
}

const expiryJob: LeaderJob<ExpireBatchCommand> = {
  admission: "settle",
  freesSpace: true,
  watches: batchesOf,
  wait: (state, { queueMs }) =>
    (batchesOf(state).expiring.first?.dueMs ?? Number.POSITIVE_INFINITY) - queueMs,
  command: (state) => ({ kind: "expireBatch", key: batchesOf(state).expiring.first?.key ?? "" }),
};

const recoverFollowUps = recoverIfValid((_, row) => followUpsCodec.read(new ByteReader(row)));
const recoverQueues = recoverIfValid((_, row) => batchQueuesCodec.read(new ByteReader(row)));

export const batchModule = {
  commands: [
    createBatch,
    changeBatch,
    syncBatch,
    observeBatch,
    raiseBatchRevision,
    acceptBatchLoss,
    expireBatch,
  ],
  rows: [
    {
      prefix: batchPrefixes.resident,
      memory: batchPool,
      load: (state, key, row) => batchesOf(state).load(key, row),
      recover: recoverResidentRow,
    },
    {
      prefix: batchPrefixes.stored,
      // The other rows are indexes of its blocks and queues.
      storage: (key, read) =>
        key.startsWith(batchPrefixes.followUps) ? tenantInKey(key.slice(1), read) : null,
      recover(key, row, put) {
        if (key.startsWith(batchPrefixes.followUps)) recoverFollowUps(key, row, put);
        else if (key.startsWith(batchPrefixes.queues)) recoverQueues(key, row, put);
      },
    },
  ],
  leaderJob: expiryJob,
  followUp: {
    prefix: batchPrefixes.resident,
    prefetch: () => null,
    apply(state, key) {
      const part = batchesOf(state).parts.get(key);
      if (part) batchesOf(state).savePart(part);
    },
  },
  createOwners: (state) => new ShardBatches(state),
  createRebuilder: (put) => new BatchRebuilder(put),
  historyLost: (state, _at, nowMs) => batchesOf(state).historyLost(nowMs),
  taskSources: followUpSources,
  check: checkBatches,
} as const satisfies QueueModule;

export const batchSweepModule = {
  commands: [sweepBatch],
  leaderJob: sweepJob,
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    batches: typeof batchModule;
    batchSweeps: typeof batchSweepModule;
  }
}
