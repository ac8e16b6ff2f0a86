/**
 * expire: processes what is due at the current queue time, in (due time, block) order. Expired
 * leases are treated as a nack with reason LEASE_EXPIRED, delayed tasks become ready, and tasks
 * that missed their start deadline expire. Then tasks whose retention has ended are removed.
 *
 * A command stops before the block that would exceed its limit, and the leader logs another one.
 */

import { assert } from "../../base/assert.ts";
import { hasLevel } from "../../base/feature-level.ts";
import { isProvisional } from "../../base/task/provisional-lease.ts";
import { abandonBackoffMs, retryBackoffMs } from "../backoff.ts";
import type { ExpireCommand, ExpireResult } from "../command.ts";
import type { Prefetch } from "../prefetch.ts";
import { effectiveRule, effectiveSettings } from "../rules.ts";
import { col, isFinished, leaseExpiredResult, type TaskBlock, taskState } from "../state/block.ts";
import type { DueIndex, DueNode } from "../state/due-index.ts";
import type { State } from "../state/state.ts";
import { recordAttempt } from "../state/task-history.ts";
import { wallDueBase } from "../state/wall-time.ts";
import { isCrashExcused } from "../suspects.ts";
import { operations, Transition } from "../transition.ts";

const noError = new Uint8Array(0);

export interface ExpirePlan {
  readonly due: DueNode[];
  readonly retention: DueNode[];
  readonly prefetch: Prefetch[];
  /** The number of tasks that the plan affects. */
  tasks: number;
  more: boolean;
}

export function planExpire(state: State, command: ExpireCommand): ExpirePlan {
  const plan: ExpirePlan = { due: [], retention: [], prefetch: [], tasks: 0, more: false };
  const { wall, retention } = state;
  collect(state, plan, pendingRows(state, plan), plan.due, command.limit, (block, due) => {
    return block.countDue(due) + block.countDue(wall.wallDueAt(due));
  });
  if (plan.prefetch.length === 0 && !plan.more) {
    let i = 0;
    const next = () => dueRow(retention, i++, state.counters.timeMs, plan);
    collect(state, plan, next, plan.retention, command.limit, countRetainedAt);
  }
  return plan;
}

/** Returns the queue time of the next `expire`, or a lower bound on it. */
export function nextExpiryMs({ due, wallDue, retention, wall }: State): number {
  const wallDueMs = wall.queueTimeOfDue(Math.max(wallDue.nextDue(), wallDueBase));
  return Math.min(due.nextDue(), wallDueMs, retention.nextDue());
}

function countRetainedAt(block: TaskBlock, due: number): number {
  return block.countRetained(due);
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
  for (const node of plan.due) {
    expireBlock(state, state.block(node.blockKey) as TaskBlock, node.due);
  }
  for (const node of plan.retention) {
    removeFinished(state, state.block(node.blockKey) as TaskBlock, node.due);
  }
  return { kind: "expired", count: plan.tasks, more: plan.more };
}

function expireBlock(state: State, block: TaskBlock, due: number): void {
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
    if (current === taskState.delayed) transition.move(operations.delayEnd, i, taskState.ready);
    else if (current === taskState.leased) expireLease(state, transition, block, i, leased);
  }
  transition.commit();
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
  if (wasNeverStarted(state, block, offset)) {
    // A lost grant counts as an abandon, with the same growing backoff.
    const abandons = block.get(col.ABANDONS, offset) + 1;
    block.set(col.ABANDONS, offset, abandons);
    transition.enqueue(operations.lostGrant, offset, now + abandonBackoffMs(abandons));
    return;
  }
  recordAttempt(state, block, offset, "lease_expired", noError);
  block.set(col.ABANDONS, offset, 0);
  const attempts = block.get(col.ATTEMPTS, offset);
  if (
    countCrash(state, block, offset, isExcused) ||
    attempts >= block.get(col.MAX_ATTEMPTS, offset)
  ) {
    transition.move(operations.leaseExpiry, offset, taskState.dead);
    return;
  }
  const settings = effectiveSettings(state.settings, block);
  const delayMs = retryBackoffMs(settings, block.key, offset, attempts);
  transition.enqueue(operations.leaseExpiry, offset, now + delayMs);
}

/**
 * Returns whether the task's last attempt never reached a worker (base/task/provisional-lease.ts).
 */
function wasNeverStarted(state: State, block: TaskBlock, offset: number): boolean {
  const leaseMs = block.get(col.LEASE, offset);
  if (!isProvisional(leaseMs) || !hasLevel(state, "second")) return false;
  const isLast = block.get(col.ATTEMPTS, offset) >= block.get(col.MAX_ATTEMPTS, offset);
  // A heartbeat would have moved DUE, but not UPDATED, which is the time of the claim.
  return isLast && block.get(col.DUE, offset) === block.get(col.UPDATED, offset) + leaseMs;
}

/** Counts an expired lease. Returns whether the task has reached `maxCrashes` in a row. */
function countCrash(state: State, block: TaskBlock, offset: number, isExcused: boolean): boolean {
  const max = effectiveRule(block, "maxCrashes");
  // Suspects need the count even without `maxCrashes`.
  if (hasLevel(state, "rules") ? isExcused : max === 0) return false;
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
