/**
 * The indexes from which lists start with the newest task (engine/shard/queries/newest.ts).
 *
 * - By creation: the key of a block starts with its time. `Queue.unindexed` counts the blocks whose
 *   client put a time far in the future there, which a list must scan for.
 * - By failure: a failed task has two rows, one for its queue and one for its tenant.
 *
 * A retry takes blocks in the order of their creation, which their keys do not have exactly
 * (engine/shard/queries/key-order.ts). That index has two sections: the blocks with tasks of an
 * ordered key, and those with failed tasks.
 */
import { holdsTasks } from "../../../common/base/task/queue-settings.ts";
import { col, creationOrderOf, type TaskBlock, taskState } from "./block.ts";
import { prefixes, readU48, u32String, u48String } from "./keys.ts";
import type { State } from "./state.ts";

/** How far the time in an id that a client chose may be ahead for its block to count as indexed. */
export const idTimeAheadMs = 366 * 86_400_000;

const noValue = Buffer.alloc(0);

export function isIndexedByCreation(block: TaskBlock): boolean {
  return readU48(block.key, 0) <= block.createdAt + idTimeAheadMs;
}

/**
 * Returns the start of the keys of failures. The finish time u48, block key and offset u8 follow.
 * @param queueId - 0 for the rows of all queues
 */
export function failurePrefix(tenant: string, queueId: number): string {
  return `${prefixes.failure}${tenant}\0${u32String(queueId)}`;
}

/** Returns the keys of a task's rows in the index of failures. */
export function failureKeys(block: TaskBlock, offset: number): string[] {
  if (block.get(col.STATE, offset) !== taskState.failed) return [];
  const { tenant, id } = block.queue;
  const task = u48String(block.get(col.UPDATED, offset)) + block.key + String.fromCharCode(offset);
  return [0, id].map((queueId) => failurePrefix(tenant.name, queueId) + task);
}

/** Call it when a task has failed, after its columns are updated. */
export function indexFailure(state: State, block: TaskBlock, offset: number): void {
  for (const key of failureKeys(block, offset)) state.overlay.put(key, noValue);
}

/** Call it when a task stops being failed, before its columns change. */
export function unindexFailure(state: State, block: TaskBlock, offset: number): void {
  for (const key of failureKeys(block, offset)) state.overlay.remove(key);
}

export const creationSections = {
  ordered: `${prefixes.creation}o`,
  failed: `${prefixes.creation}f`,
} as const;

/** Returns the key of a block's row in a section of the index by creation order. */
export function creationKey(section: keyof typeof creationSections, block: TaskBlock): string {
  return creationSections[section] + u32String(block.queue.id) + creationOrderOf(block) + block.key;
}

/** Returns the keys of the index rows that a block has while it has failed tasks. */
export function failedBlockKeys(block: TaskBlock): string[] {
  return [prefixes.failed + u32String(block.queue.id) + block.key, creationKey("failed", block)];
}

/**
 * Call it before a block gets its first task with a fairness key. No earlier block of the queue may
 * grow afterwards, so that the order of the blocks is that of these tasks.
 */
export function indexArrival(state: State, block: TaskBlock): void {
  // The row of an open block with failed tasks has the arrival in its key.
  const hasFailed = block.queue.failed > 0 && block.countState(taskState.failed) > 0;
  if (hasFailed) state.overlay.remove(creationKey("failed", block));
  block.arrival = state.nextSeq();
  if (hasFailed) state.overlay.put(creationKey("failed", block), noValue);
  if (holdsTasks(block.queue.settings)) indexOrdered(state, block);
  state.openBlocks.closeOthers(block.queue, block.key);
}

/** Call it when tasks of a block with an `arrival` get positions. */
export function indexOrdered(state: State, block: TaskBlock): void {
  if (block.isOrdered) return;
  block.isOrdered = true;
  state.overlay.put(creationKey("ordered", block), noValue);
}

/** Call it for a new block. */
export function indexCreation(block: TaskBlock): void {
  if (!isIndexedByCreation(block)) block.queue.addUnindexed(1, block.createdAt);
}

/** Call it when a block has lost its last task. */
export function unindexCreation(state: State, block: TaskBlock): void {
  if (block.isOrdered) state.overlay.remove(creationKey("ordered", block));
  if (!isIndexedByCreation(block)) block.queue.addUnindexed(-1);
}

/** Counts failed tasks, and keeps the indexes of the blocks that have some. */
export function failedChanged(state: State, block: TaskBlock, change: number): void {
  block.queue.failed += change;
  if (block.countState(taskState.failed) !== Math.max(change, 0)) return;
  for (const key of failedBlockKeys(block)) {
    if (change > 0) state.overlay.put(key, noValue);
    else state.overlay.remove(key);
  }
}

/** Returns what a block adds to the counts in its queue's row. */
export function diagnosticCountsOf(block: TaskBlock) {
  const unindexed = isIndexedByCreation(block) ? 0 : 1;
  const untilMs = unindexed > 0 ? block.createdAt : 0;
  return { completed: block.countState(taskState.completed), unindexed, untilMs };
}

/** Adds a block that was read from the store to the diagnostic counts of its queue. */
export function addDiagnosticCounts(block: TaskBlock): void {
  const { queue } = block;
  const { completed, unindexed, untilMs } = diagnosticCountsOf(block);
  queue.completed += completed;
  queue.addUnindexed(unindexed, untilMs);
}
