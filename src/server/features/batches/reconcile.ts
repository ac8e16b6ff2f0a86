/**
 * Brings the parts of a batch into agreement with its record, and the record with its parts. It keeps
 * no state, and every command is fenced, so any node may run it at any time, also several at once.
 *
 * - A directive carries the home's revision at which it was read. A part ignores older ones, also after
 *   it was dropped (`droppedRevisions`), so a late command cannot reopen a batch or a reused id.
 * - An observation carries the record's version, and the record is always read before the parts.
 * - A batch finishes only if all parts are closed, so no create can join it afterwards. Only a running task
 *   can still add children to it, which count like reruns.
 * - The parts are not read at one instant. One that was idle may rerun a task before the last one is
 *   read. So a finish needs two reads with the same `reruns`: between them, all parts were idle.
 * - A home that has lost history is behind the fences of the parts. Raising its revision is always safe.
 * - A part that has lost history may lack tasks. It keeps the batch from completing until a retry.
 */
import { QueueError } from "../../../common/base/errors.ts";
import { taskStates } from "../../../common/base/task/state.ts";
import { parseNamedKey } from "../../../engine/queue/named-objects.ts";
import type { ShardClient } from "../../router/shard-client.ts";
import type {
  ObserveBatchCommand,
  RaiseBatchRevisionCommand,
  SyncBatchCommand,
} from "./commands.ts";
import {
  type BatchKeysArgs,
  type BatchPartView,
  type BatchRecordView,
  type BatchShardView,
  batchPartsQuery,
  batchRecordsQuery,
} from "./queries.ts";
import { directiveOf } from "./state.ts";

/** A record, and its parts as they were read afterwards. */
export interface BatchSnapshot {
  readonly key: string;
  revision: number;
  /** Null if there is none; undefined if its shard did not respond. */
  record: BatchRecordView | null | undefined;
  /** By shard, of those that responded. */
  readonly byShard: Map<number, BatchShardView>;
  /** Why the snapshot is incomplete, or the batch could not be reconciled. */
  error: QueueError | null;
}

function homeOf(shards: ShardClient, key: string): number {
  const { tenant, name } = parseNamedKey(key);
  return shards.shardOf(tenant, name);
}

/** Awaits a call to one shard, and records its failure in the snapshots. */
async function attempt(snapshots: readonly BatchSnapshot[], call: () => Promise<unknown>) {
  try {
    await call();
  } catch (error) {
    if (!(error instanceof QueueError)) throw error;
    for (const snapshot of snapshots) snapshot.error ??= error;
  }
}

export async function readBatches(
  shards: ShardClient,
  args: BatchKeysArgs,
): Promise<BatchSnapshot[]> {
  const snapshots = args.keys.map((key): BatchSnapshot => {
    return { key, revision: 0, record: undefined, byShard: new Map(), error: null };
  });
  const homes = args.keys.map((key) => homeOf(shards, key));
  const readRecords = (shard: number) => {
    const own = snapshots.filter((_, i) => homes[i] === shard);
    return attempt(own, async () => {
      const keys = own.map(({ key }) => key);
      const found = await shards.query(shard, batchRecordsQuery, { tenant: args.tenant, keys });
      for (const [i, snapshot] of own.entries()) Object.assign(snapshot, found[i]);
    });
  };
  await Promise.all([...new Set(homes)].map(readRecords));
  const readParts = (shard: number) =>
    attempt(snapshots, async () => {
      const found = await shards.query(shard, batchPartsQuery, args);
      for (const [i, view] of found.entries()) snapshots[i]?.byShard.set(shard, view);
    });
  await Promise.all(shards.ids.map(readParts));
  return snapshots;
}

export function partsOf({ byShard }: BatchSnapshot): BatchPartView[] {
  return [...byShard.values()].flatMap(({ part }) => part ?? []);
}

export function sumOfParts(snapshot: BatchSnapshot, read: (part: BatchPartView) => number): number {
  return partsOf(snapshot).reduce((sum, part) => sum + read(part), 0);
}

/** Returns the shards whose parts do not follow the record's directive. */
export function laggingShards({ record, byShard }: BatchSnapshot): number[] {
  if (record === undefined) return [];
  const { phase, actionId } = directiveOf(record);
  const follows = (part: BatchPartView | null) =>
    part ? part.phase === phase && part.actionId === actionId : phase === "deleted";
  return [...byShard].flatMap(([shard, { part }]) => (follows(part) ? [] : shard));
}

/** Returns whether a task has run again since the batch finished. */
export function isRerun(snapshot: BatchSnapshot): boolean {
  const { record, error } = snapshot;
  if (!record || record.finishedMs === 0) return false;
  if (partsOf(snapshot).some(({ isIdle }) => !isIdle)) return true;
  return !error && sumOfParts(snapshot, ({ reruns }) => reruns) !== record.reruns;
}

/** Returns what the record has yet to learn from parts that follow its directive. */
function observe(snapshot: BatchSnapshot): ObserveBatchCommand["observed"] | null {
  const { record, error } = snapshot;
  const parts = partsOf(snapshot);
  if (!record || record.state === "open") return null;
  if (record.state === "deleted") return !error && parts.length === 0 ? "dropped" : null;
  if (record.finishedMs > 0) return isRerun(snapshot) ? "running" : null;
  if (error || parts.some(({ isIdle }) => !isIdle)) return null;
  const completed = taskStates.indexOf("completed");
  const isComplete = (part: BatchPartView) =>
    part.counts[completed] === part.total && !part.mayLackTasks;
  return parts.every(isComplete) ? "completed" : "failed";
}

type Step = readonly [
  shard: number,
  command: SyncBatchCommand | RaiseBatchRevisionCommand | ObserveBatchCommand,
];

function nextSteps(snapshot: BatchSnapshot, home: number): Step[] {
  const { key, revision, record, byShard } = snapshot;
  if (record === undefined) return [];
  const { tenant, name: id } = parseNamedKey(key);
  const lagging = laggingShards(snapshot);
  if (lagging.length > 0) {
    const to = Math.max(...lagging.map((shard) => byShard.get(shard)?.fence ?? 0));
    if (to > revision) return [[home, { kind: "raiseBatchRevision", tenant, to }]];
    const fields = { directive: directiveOf(record), revision, createdMs: record?.createdMs ?? 0 };
    return lagging.map((shard) => [shard, { kind: "syncBatch", tenant, id, ...fields }]);
  }
  const observed = observe(snapshot);
  if (!record || !observed) return [];
  const reruns = sumOfParts(snapshot, (part) => part.reruns);
  return [[home, { kind: "observeBatch", tenant, id, version: record.version, observed, reruns }]];
}

/** A batch needs at most seven passes, unless it keeps changing. */
const passesMax = 12;

const finishErrors = { overloaded: "the shard has no capacity for a follow-up task of the batch" };

/**
 * Repeats until nothing is left to do. An unavailable shard does not hold up the others.
 * @returns the last snapshot of each batch, in order; its `error` is set if work may remain
 */
export async function reconcileBatches(
  shards: ShardClient,
  args: BatchKeysArgs,
): Promise<BatchSnapshot[]> {
  const last = new Map<string, BatchSnapshot>();
  /** By key, the finish that the previous pass has seen. */
  const seen = new Map<string, string>();
  /** Returns whether another pass is needed. */
  const advance = async (snapshot: BatchSnapshot): Promise<boolean> => {
    const { key } = snapshot;
    last.set(key, snapshot);
    const steps = nextSteps(snapshot, homeOf(shards, key));
    const first = steps[0]?.[1];
    if (!first) return false;
    if (first.kind === "observeBatch" && ["completed", "failed"].includes(first.observed)) {
      const finish = `${first.version} ${first.reruns}`;
      const isConfirmed = seen.get(key) === finish;
      seen.set(key, finish);
      if (!isConfirmed) return true;
    }
    // These commands only complete what an earlier one has begun.
    const options = { isInternal: true, errors: finishErrors, hasEffect: () => false };
    const submit = ([shard, command]: Step) =>
      attempt([snapshot], () => shards.submit(shard, command, options));
    await Promise.all(steps.map(submit));
    return snapshot.error === null;
  };
  let { keys } = args;
  for (let pass = 0; keys.length > 0 && pass < passesMax; pass++) {
    const snapshots = await readBatches(shards, { ...args, keys });
    const isPending = await Promise.all(snapshots.map(advance));
    keys = keys.filter((_, i) => isPending[i]);
  }
  for (const key of keys) {
    const error = new QueueError("overloaded", "the batch keeps changing", {
      retryAfterSeconds: 1,
    });
    Object.assign(last.get(key) ?? {}, { error });
  }
  return args.keys.flatMap((key) => last.get(key) ?? []);
}
