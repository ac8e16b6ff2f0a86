/**
 * expire: processes what is due at the current queue time, in (due time, block) order. Expired
 * leases are treated as a nack with reason LEASE_EXPIRED, delayed and waiting tasks become ready, and tasks
 * that missed their start deadline expire. Then tasks whose retention has ended are removed, and
 * what removed tasks have left in shared rows is erased.
 *
 * In a queue with an index, tasks with the same due time keep their order (`TimedTask`).
 *
 * A command stops before the block that would exceed its limit, and the leader logs another one.
 */

import { assert } from "../../../common/base/assert.ts";
import { asBuffer } from "../../../common/base/bytes.ts";
import { constants, KiB } from "../../../common/base/constants/index.ts";
import { isProvisional } from "../../../common/base/task/provisional-lease.ts";
import { abandonBackoffMs, retryBackoffMs } from "../backoff.ts";
import type { ExpireCommand, ExpireResult } from "../command.ts";
import type { Prefetch } from "../prefetch.ts";
import { effectiveRule, effectiveSettings } from "../rules.ts";
import {
  col,
  isDeferred,
  isFinished,
  leaseExpiredResult,
  type TaskBlock,
  taskState,
} from "../state/block.ts";
import type { DueIndex, DueNode } from "../state/due-index.ts";
import { rangeAfter, rowKeysIn } from "../state/row-range.ts";
import type { State } from "../state/state.ts";
import { recordAttempt } from "../state/task-history.ts";
import { wallDueBase } from "../state/wall-time.ts";
import { isCrashExcused } from "../suspects.ts";
import {
  type MoveOptions,
  moveTask,
  type Operation,
  operations,
  Transition,
} from "../transition.ts";
import { eraseRemoved } from "./update.ts";

const noError = new Uint8Array(0);
const toFront: MoveOptions = { front: true };

/**
 * An indexed task whose delay ends, or whose lease is requeued. It moves after the other tasks of its
 * due time, in the order of the index instead of that of the block keys.
 */
interface TimedTask {
  readonly block: TaskBlock;
  readonly offset: number;
  /** Negative for leases: each goes to the front, so the oldest must move last. */
  readonly order: number;
  /** See `expireLease`. */
  readonly leased: number;
}

export interface ExpirePlan {
  readonly due: DueNode[];
  readonly retention: DueNode[];
  readonly prefetch: Prefetch[];
  /** The number of tasks that the plan affects. */
  tasks: number;
  more: boolean;
  /** If the plan may end within a due time: the index rows of the delays that end at that time. */
  firstDelays: string[] | null;
}

export function planExpire(state: State, command: ExpireCommand): ExpirePlan {
  const plan: ExpirePlan = {
    due: [],
    retention: [],
    prefetch: [],
    tasks: 0,
    more: false,
    firstDelays: null,
  };
  const { wall, retention } = state;
  collect(state, plan, pendingRows(state, plan), plan.due, command.limit, (block, due) => {
    return block.countDue(due) + block.countDue(wall.wallDueAt(due));
  });
  if (plan.prefetch.length === 0 && plan.more) planFirstDelays(state, plan);
  if (plan.prefetch.length === 0 && !plan.more) {
    let i = 0;
    const next = () => dueRow(retention, i++, state.counters.timeMs, plan);
    collect(state, plan, next, plan.retention, command.limit, countRetainedAt);
  }
  return plan;
}

/**
 * More tasks may be due at the plan's last time than the plan has. For each queue with an index, this
 * replaces its delayed tasks of that time by as many of those that were delayed first.
 */
function planFirstDelays(state: State, plan: ExpirePlan): void {
  const lastDue = plan.due.at(-1)?.due ?? 0;
  const counts = new Map<string, number>();
  for (const { due, blockKey } of plan.due) {
    const block = due === lastDue ? state.block(blockKey) : undefined;
    const index = block && state.indexOf(block.queue);
    for (let i = 0; block && index && i < block.count; i++) {
      const own = block.get(col.DUE, i);
      const isDue = own === due || own === state.wall.wallDueAt(due);
      const isIndexed = block.getOptional(col.INDEX_POSITION, i) > 0;
      if (!isDue || !isIndexed || !isDeferred(block.get(col.STATE, i))) continue;
      const prefix = index.delayedPrefix(block.queue, own);
      counts.set(prefix, (counts.get(prefix) ?? 0) + 1);
    }
  }
  if (counts.size === 0) return;
  plan.firstDelays = [];
  for (const [prefix, count] of counts) {
    const range = rangeAfter(state.overlay, prefix, "", count);
    const stored = state.loadedRanges.get(range.gte);
    if (stored) plan.firstDelays.push(...rowKeysIn(state.overlay, range, stored).slice(0, count));
    else plan.prefetch.push({ kind: "range", ...range });
  }
}

/** Returns the queue time of the next `expire`, or a lower bound on it. */
export function nextExpiryMs({ due, wallDue, retention, wall }: State): number {
  const wallDueMs = wall.queueTimeOfDue(Math.max(wallDue.nextDue(), wallDueBase));
  return Math.min(due.nextDue(), wallDueMs, retention.nextDue());
}

/** Rewriting a KiB of records counts as one task. */
function countRetainedAt(block: TaskBlock, due: number): number {
  return (
    block.countRetained(due) + (block.eraseAt === due ? Math.floor(block.recordBytes / KiB) : 0)
  );
}

/** Returns the i-th row if it is due; null if none is; undefined if more rows must be loaded. */
function dueRow(index: DueIndex, i: number, nowMs: number, plan: Pick<ExpirePlan, "prefetch">) {
  if (index.nextDue() > nowMs) return null;
  const node = index.at(i);
  if (node) return node.due <= nowMs ? node : null;
  if (!index.mayHoldBefore(nowMs)) return null;
  plan.prefetch.push({ kind: "due", index });
  return undefined;
}

/**
 * Returns an iterator over the rows of both due indexes that are due, in order and in queue time.
 * It returns nothing at the end, and if it has added to the plan's prefetch.
 */
export function pendingRows(
  state: State,
  plan: Pick<ExpirePlan, "prefetch">,
  nowMs = state.counters.timeMs,
): () => DueNode | null | undefined {
  const { due, wallDue, wall } = state;
  let [i, j] = [0, 0];
  return () => {
    const steady = dueRow(due, i, nowMs, plan);
    const found = dueRow(wallDue, j, wall.wallDueAt(nowMs), plan);
    if (steady === undefined || found === undefined) return undefined;
    const timed = found && { due: wall.queueTimeOfDue(found.due), blockKey: found.blockKey };
    const order = !steady || !timed ? (timed ? 1 : -1) : compareRows(steady, timed);
    if (order <= 0) i++;
    if (order >= 0) j++;
    return order <= 0 ? steady : timed;
  };
}

function compareRows(a: DueNode, b: DueNode): number {
  return a.due - b.due || (a.blockKey === b.blockKey ? 0 : a.blockKey < b.blockKey ? -1 : 1);
}

function collect(
  state: State,
  plan: ExpirePlan,
  next: () => DueNode | null | undefined,
  into: DueNode[],
  limit: number,
  count: (block: TaskBlock, due: number) => number,
): void {
  let unknown = 0;
  while (plan.tasks + unknown < limit) {
    const node = next();
    if (!node) return;
    const block = state.block(node.blockKey);
    if (!block) {
      assert(!state.isKnownAbsent(node.blockKey), "a due row points to a block", node.due);
      plan.prefetch.push({ kind: "block", key: node.blockKey });
      unknown++;
      continue;
    }
    const tasks = count(block, node.due);
    if (plan.tasks > 0 && plan.tasks + tasks > limit) break;
    plan.tasks += tasks;
    into.push(node);
  }
  plan.more = true;
}

export function expire(state: State, plan: ExpirePlan): ExpireResult {
  let timed: TimedTask[] = [];
  for (const [i, { blockKey, due }] of plan.due.entries()) {
    expireBlock(state, state.block(blockKey) as TaskBlock, due, timed);
    const next = plan.due[i + 1];
    if (timed.length === 0 || next?.due === due) continue;
    if (!next && plan.firstDelays) timed = withDelaysOf(state, timed, plan.firstDelays);
    moveInOrder(state, timed);
    timed = [];
  }
  let bytesLeft: number = constants.eraseBytes;
  for (const { blockKey, due } of plan.retention) {
    // A block that was planned for erasure may have lost its last task at an earlier time.
    const block = state.block(blockKey);
    if (block) removeFinished(state, block, due);
    if (block?.eraseAt === due && bytesLeft > 0) bytesLeft -= eraseRemoved(state, block, bytesLeft);
  }
  return { kind: "expired", count: plan.tasks, more: plan.more || bytesLeft <= 0 };
}

/** Replaces the delayed tasks by those of these index rows, unless they have moved since. */
function withDelaysOf(state: State, timed: TimedTask[], rowKeys: readonly string[]): TimedTask[] {
  const tasks = timed.filter(({ order }) => order < 0);
  for (const rowKey of rowKeys) {
    const row = state.readRow(rowKey);
    if (!row || !state.index) continue;
    const { blockKey, offset } = state.index.taskOf(asBuffer(row));
    const block = state.loadBlock(blockKey) as TaskBlock;
    tasks.push({ block, offset, order: block.get(col.INDEX_POSITION, offset), leased: 0 });
  }
  return tasks;
}

function moveInOrder(state: State, tasks: TimedTask[]): void {
  for (const { block, offset, order, leased } of tasks.sort((a, b) => a.order - b.order)) {
    if (order > 0) {
      moveTask(state, dueOperationOf(block, offset), block, offset, taskState.ready);
      continue;
    }
    const transition = new Transition(state, block, toFront);
    expireLease(state, transition, block, offset, leased);
    transition.commit();
  }
}

/** @param timed - receives the tasks that must move in order */
function expireBlock(state: State, block: TaskBlock, due: number, timed: TimedTask[]): void {
  const transition = new Transition(state, block);
  const { leased } = block.queue;
  const wallDue = state.wall.wallDueAt(due);
  const isDue = (timeMs: number) => timeMs === due || timeMs === wallDue;
  for (let i = 0; i < block.count && block.hasOptionalColumns; i++) {
    if (!isDue(block.getOptional(col.START_BY, i)) || !block.waitsForStart(i)) continue;
    transition.move(operations.missedStart, i, taskState.expired);
  }
  for (let i = 0; i < block.count; i++) {
    if (!isDue(block.get(col.DUE, i))) continue;
    const current = block.get(col.STATE, i);
    const position = block.queue.index === null ? 0 : block.getOptional(col.INDEX_POSITION, i);
    if (isDeferred(current)) {
      if (position > 0) timed.push({ block, offset: i, order: position, leased });
      else transition.move(dueOperationOf(block, i), i, taskState.ready);
    } else if (current === taskState.leased) {
      if (position > 0 && requeues(block))
        timed.push({ block, offset: i, order: -position, leased });
      else expireLease(state, transition, block, i, leased);
    }
  }
  transition.commit();
}

/** Returns the operation that makes a delayed or waiting task ready when it is due. */
function dueOperationOf(block: TaskBlock, offset: number): Operation {
  const isSuspended = block.get(col.STATE, offset) === taskState.waiting;
  return isSuspended ? operations.resume : operations.delayEnd;
}

function requeues({ queue }: TaskBlock): boolean {
  return queue.settings?.requeueExpiredLeases === true;
}

/** @param leased - the number of leases in the queue before the block's first one expired */
function expireLease(
  state: State,
  transition: Transition,
  block: TaskBlock,
  offset: number,
  leased: number,
): void {
  const now = state.counters.timeMs;
  const isExcused = isCrashExcused(block, offset, leased);
  state.setResult(block, offset, leaseExpiredResult);
  if (!requeues(block) && wasNeverStarted(block, offset)) {
    // A lost grant counts as an abandon, with the same growing backoff.
    const abandons = block.get(col.ABANDONS, offset) + 1;
    block.set(col.ABANDONS, offset, abandons);
    transition.enqueue(operations.lostGrant, offset, now + abandonBackoffMs(abandons));
    return;
  }
  recordAttempt(state, block, offset, "lease_expired", noError);
  block.set(col.ABANDONS, offset, 0);
  const attempts = block.get(col.ATTEMPTS, offset);
  if (countCrash(state, block, offset, isExcused)) {
    transition.move(operations.crash, offset, taskState.failed);
    return;
  }
  if (requeues(block)) {
    transition.move(operations.leaseRequeue, offset, taskState.ready);
    return;
  }
  if (attempts >= block.get(col.MAX_ATTEMPTS, offset)) {
    transition.move(operations.leaseExpiry, offset, taskState.failed);
    return;
  }
  const settings = effectiveSettings(state.settings, block);
  const delayMs = retryBackoffMs(settings, block.addressOf(offset), attempts);
  transition.enqueue(operations.leaseExpiry, offset, now + delayMs);
}

/**
 * Returns whether the task's last attempt never reached a worker (common/base/task/provisional-lease.ts).
 */
export function wasNeverStarted(block: TaskBlock, offset: number): boolean {
  if (!isProvisional(block.get(col.LEASE, offset))) return false;
  const isLast = block.get(col.ATTEMPTS, offset) >= block.get(col.MAX_ATTEMPTS, offset);
  return isLast && !block.isLeaseRenewed(offset);
}

/** Counts an expired lease. Returns whether the task has reached `maxCrashes` in a row. */
function countCrash(state: State, block: TaskBlock, offset: number, isExcused: boolean): boolean {
  const max = effectiveRule(block, "maxCrashes");
  // Suspects need the count even without `maxCrashes`.
  if (isExcused) return false;
  const crashes = block.getOptional(col.CRASHES, offset) + 1;
  state.setOptional(block, col.CRASHES, offset, crashes);
  return max > 0 && crashes >= max;
}

/** Removes the block's finished tasks whose retention ends at `due`. */
function removeFinished(state: State, block: TaskBlock, due: number): void {
  const transition = new Transition(state, block);
  for (let i = 0; i < block.count; i++) {
    if (block.get(col.DUE, i) === due && isFinished(block.get(col.STATE, i)))
      transition.move(operations.retentionEnd, i, taskState.removed);
  }
  transition.commit();
}
