/**
 * Cancels, retries, removes or detaches the tasks of a part. The leader logs one bounded command after
 * another, and the part's cursor records how far they have come, so a new leader continues there.
 */

import { field, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { cancelTask } from "../../../engine/queue/commands/admin.ts";
import { prefetchBlock } from "../../../engine/queue/commands/task-refs.ts";
import { type Footprint, type JobAdmission, noFootprint } from "../../../engine/queue/footprint.ts";
import type { TaskGroup } from "../../../engine/queue/guard.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
  type LeaderTime,
} from "../../../engine/queue/module.ts";
import { parseNamedKey } from "../../../engine/queue/named-objects.ts";
import type { Prefetch } from "../../../engine/queue/prefetch.ts";
import { col, type TaskBlock, taskState } from "../../../engine/queue/state/block.ts";
import { rangeAfter, rowKeysIn } from "../../../engine/queue/state/row-range.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import {
  operations,
  prefetchGuards,
  retryTasks,
  Transition,
} from "../../../engine/queue/transition.ts";
import { batchConstants } from "./constants.ts";
import {
  type BatchPart,
  batchBlocksPrefix,
  batchesOf,
  batchKeyOf,
  blockKeyOfEntry,
  sweptStates,
} from "./state.ts";

export interface SweepBatchCommand {
  readonly kind: "sweepBatch";
  readonly key: string;
  /** The part's action when the command was admitted. */
  readonly actionId: number;
  /** The most tasks that the command changes. A quota may allow fewer than one block has. */
  readonly limit: number;
}

/**
 * The `limit` of a command that reruns only failed tasks, ahead of the cursor. They need no quota, and
 * may hold all that the task at the cursor waits for.
 */
const failedOnly = 0;

/** The blocks that are loaded at once. The shard reads so few synchronously. */
const loadedBlocksMax = 32;
/** The tasks that a command may pass over for each one that it may change. */
const scannedPerTask = 16;

interface SweepPlan {
  readonly missing: Prefetch[] | null;
  readonly groups: readonly TaskGroup[];
  /** See `BatchPartRow`. Null if the command passes the part's last block. */
  readonly cursor: string | null;
  readonly cursorOffset?: number;
}

function planSweep(state: State, part: BatchPart, given: number): SweepPlan {
  const { row } = part;
  const isFailedOnly = given === failedOnly;
  const limit = isFailedOnly ? constants.sliceTasks : given;
  const isAhead = isFailedOnly && row.failedCursor >= row.cursor;
  const [cursor, cursorOffset] = isAhead ? [row.failedCursor, 0] : [row.cursor, row.cursorOffset];
  const prefix = batchBlocksPrefix(part.key);
  const range = rangeAfter(state.overlay, prefix, cursor, batchConstants.batchWindowBlocks);
  const stored = state.loadedRanges.get(range.gte);
  if (!stored) return { missing: [{ kind: "range", ...range }], groups: [], cursor: null };
  const keys = rowKeysIn(state.overlay, range, stored)
    .slice(0, batchConstants.batchWindowBlocks)
    .map((rowKey) => rowKey.slice(prefix.length));
  if (cursorOffset > 0) keys.unshift(cursor);
  const groups: TaskGroup[] = [];
  let missing: Prefetch[] | null = null;
  let [selected, scanned] = [0, 0];
  for (const [i, key] of keys.entries()) {
    const blockKey = blockKeyOfEntry(key);
    missing = prefetchBlock(state, blockKey, missing);
    const block = state.block(blockKey);
    const offsets = block
      ? select(part, block, key === cursor ? cursorOffset : 0, isFailedOnly)
      : [];
    const [next] = isFailedOnly ? [] : offsets.splice(limit - selected);
    if (block && offsets.length > 0) groups.push({ block, offsets });
    if (next !== undefined) return { missing, groups, cursor: key, cursorOffset: next };
    selected += offsets.length;
    scanned += block?.count ?? 0;
    const isFull =
      selected >= limit ||
      scanned >= scannedPerTask * constants.sliceTasks ||
      i + 1 === batchConstants.batchWindowBlocks;
    if (isFull || missing?.length === loadedBlocksMax) return { missing, groups, cursor: key };
  }
  return { missing, groups, cursor: null };
}

function select(part: BatchPart, block: TaskBlock, from: number, isFailedOnly: boolean): number[] {
  const { key, row } = part;
  // The block at the cursor may have been purged, and its key used again.
  if (batchKeyOf(block) !== key) return [];
  // An open batch may grow faster than it is swept.
  if (row.sweep === "retry" && block.createdAt > row.sweepMs) return [];
  if (isFailedOnly && block.queue.settings?.deadLetterQueue) return [];
  // The failed tasks of an ordered key must not overtake earlier ones that wait for quota.
  const waitingStates = sweptStates.retry & ~(1 << taskState.failed);
  if (isFailedOnly && block.isOrdered && part.countOf(waitingStates) > 0) return [];
  const states = isFailedOnly ? 1 << taskState.failed : sweptStates[row.sweep];
  const mayHaveRerun = row.hasSweptFailed || row.failedCursor !== "";
  const offsets: number[] = [];
  for (let i = from; i < block.count; i++) {
    if (((states >> block.get(col.STATE, i)) & 1) === 0) continue;
    if (mayHaveRerun && block.get(col.UPDATED, i) > row.sweepMs) continue;
    // Removing a task that blocks its key would let the later ones overtake it.
    if (row.phase !== "deleted" || block.getOptional(col.POSITION, i) === 0) offsets.push(i);
  }
  return offsets;
}

function sweptPart(state: State, { key, actionId }: SweepBatchCommand): BatchPart | null {
  const part = batchesOf(state).parts.get(key);
  return part?.row.actionId === actionId && part.row.sweep !== "none" ? part : null;
}

function cancelGroup(state: State, { block, offsets }: TaskGroup): void {
  const isLeased = (offset: number) => block.get(col.STATE, offset) === taskState.leased;
  const leased = offsets.filter(isLeased);
  const transition = new Transition(state, block);
  for (const offset of offsets) {
    if (!isLeased(offset)) transition.move(operations.cancel, offset, taskState.canceled);
  }
  transition.commit();
  for (const offset of leased) cancelTask(state, block, offset);
}

function removeGroup(state: State, { block, offsets }: TaskGroup): void {
  const transition = new Transition(state, block);
  for (const offset of offsets) transition.move(operations.retentionEnd, offset, taskState.removed);
  transition.commit();
}

/** Starts the ordinary retention of finished tasks whose batch no longer retains them. */
function detachGroup(state: State, { block, offsets }: TaskGroup): void {
  const transition = new Transition(state, block);
  for (const offset of offsets) {
    const endMs = state.retentionEnd(block, offset, block.get(col.STATE, offset));
    transition.setDue(offset, Math.min(endMs, block.get(col.DUE, offset)));
  }
  transition.commit();
}

const groupSweeps = { cancel: cancelGroup, delete: removeGroup, detach: detachGroup };

export const sweepBatch: CommandType<SweepBatchCommand, DoneResult> = {
  ...structCodec<SweepBatchCommand>("sweepBatch", {
    key: field.latin1,
    actionId: field.varint,
    limit: field.varint,
  }),
  number: 68,
  admission: "leader",
  result: doneCodec,
  prefetch(state, command) {
    const part = sweptPart(state, command);
    if (!part) return null;
    const { missing, groups } = planSweep(state, part, command.limit);
    return missing ?? (part.row.sweep === "retry" ? prefetchGuards(state, groups) : null);
  },
  apply(state, command) {
    const part = sweptPart(state, command);
    if (!part) return doneResult;
    const { row, topic, followUpKey } = part;
    const { groups, cursor, cursorOffset = 0 } = planSweep(state, part, command.limit);
    if (row.sweep === "retry") retryTasks(state, groups);
    else if (row.sweep !== "none") for (const group of groups) groupSweeps[row.sweep](state, group);
    if (command.limit === failedOnly) {
      row.failedCursor = cursor ?? "";
      row.hasSweptFailed = cursor === null;
    } else {
      if (cursor === null) row.sweep = "none";
      row.cursor = cursor ?? "";
      row.cursorOffset = cursorOffset;
    }
    // The next command is for another part, if there is one.
    const { sweeping } = batchesOf(state);
    sweeping.delete(part);
    sweeping.add(part);
    state.pendingFollowUps.add(followUpKey);
    state.events.changed(topic);
    return doneResult;
  },
};

/** Returns whether a retry has no free quota, but failed tasks that it can rerun meanwhile. */
function sweepsFailedOnly(part: BatchPart, admission?: JobAdmission): boolean {
  const { sweep, hasSweptFailed } = part.row;
  const failed = part.countOf(1 << taskState.failed);
  if (sweep !== "retry" || hasSweptFailed || failed === 0 || !admission) return false;
  return admission.freeTasks(parseNamedKey(part.key).tenant) <= 0;
}

/**
 * Returns what the next command of a sweep adds. As in a queue's retry, failed tasks already count
 * against the quota, unless each failure adds a copy to a dead-letter queue.
 */
function footprintOfSweep(state: State, part: BatchPart, admission?: JobAdmission): Footprint {
  if (part.row.sweep !== "retry") return noFootprint;
  const { tenant } = parseNamedKey(part.key);
  const free = admission?.freeTasks(tenant) ?? Number.POSITIVE_INFINITY;
  const hasCopies = (queue: string) => state.findQueue(tenant, queue)?.settings?.deadLetterQueue;
  const isCounted =
    free < Number.POSITIVE_INFINITY &&
    !sweepsFailedOnly(part, admission) &&
    (part.countOf(sweptStates.retry & ~(1 << taskState.failed)) > 0 ||
      batchesOf(state).queuesOf(part.key).some(hasCopies));
  const tasks = Math.min(part.countOf(sweptStates.retry), constants.sliceTasks, free);
  return { tasks: isCounted ? Math.max(tasks, 1) : 0, queues: [], bytes: 1 };
}

/** The parts that one poll tries. The rejected ones go to the end, so all get their turn. */
const triedPartsMax = 16;

function nextSweep(state: State, { admission, isDiskFull }: LeaderTime): BatchPart | null {
  const { sweeping } = batchesOf(state);
  let left = Math.min(sweeping.size, triedPartsMax);
  for (const part of sweeping) {
    if (left-- === 0) break;
    const { tenant } = parseNamedKey(part.key);
    const mayRun = !isDiskFull || part.row.phase === "deleted";
    if (mayRun && !admission?.check(tenant, footprintOfSweep(state, part, admission))) return part;
    sweeping.delete(part);
    sweeping.add(part);
  }
  return null;
}

export const sweepJob: LeaderJob<SweepBatchCommand> = {
  admission: "create",
  freesSpace: true,
  watches: batchesOf,
  wait(state, now) {
    if (batchesOf(state).sweeping.size === 0) return Number.POSITIVE_INFINITY;
    return nextSweep(state, now) ? 0 : constants.admissionRetryMs;
  },
  command(state, { admission }) {
    // `wait` has left an admissible part in front.
    const part = batchesOf(state).sweeping.values().next().value as BatchPart;
    const footprint = footprintOfSweep(state, part, admission);
    const limit = sweepsFailedOnly(part, admission)
      ? failedOnly
      : footprint.tasks || constants.sliceTasks;
    admission?.admit(parseNamedKey(part.key).tenant, footprint);
    return { kind: "sweepBatch", key: part.key, actionId: part.row.actionId, limit };
  },
};
