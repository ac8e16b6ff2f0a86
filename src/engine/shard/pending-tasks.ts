/**
 * Finds tasks that are about to become ready, so that waiting claims can join the same log entry.
 */

import type { NewTasks } from "../queue/command.ts";
import { pendingRows } from "../queue/commands/expire.ts";
import type { Command } from "../queue/registry.ts";
import { col, isDeferred } from "../queue/state/block.ts";
import type { State } from "../queue/state/state.ts";
import { isTimed } from "../queue/state/task-record.ts";

/** Tasks of one queue. */
export interface PendingTasks {
  readonly tenant: string;
  readonly queue: string;
  readonly count: number;
}

/** Returns the pending tasks of the wanted tenants, possibly along with those of others. */
export type PendingTasksOf = (isWanted: (tenant: string) => boolean) => Iterable<PendingTasks>;

/** The maximum number of blocks scanned for due tasks. The rest are claimed once they are ready. */
const scannedBlocksMax = 64;

/**
 * @param work - the commands waiting to be proposed
 * @param nowMs - leader time
 */
export function* pendingTasks(
  work: Iterable<Command | NewTasks>,
  state: State,
  nowMs: number,
): Iterable<PendingTasks> {
  for (const item of work) {
    if (!("kind" in item) || item.kind === "create") {
      // The tasks of one request usually have the same delay.
      for (const tasks of "kind" in item ? item.groups : [item])
        if (!isTimed(tasks.records)) yield tasks;
    } else if (item.kind === "expire") yield* dueTasks(state, nowMs);
  }
}

/** Yields the tasks whose delay or sleep has elapsed. */
function* dueTasks(state: State, nowMs: number): Iterable<PendingTasks> {
  const { blocks, wall } = state;
  const next = pendingRows(state, { prefetch: [] }, nowMs);
  for (let i = 0; i < scannedBlocksMax; i++) {
    const node = next();
    if (!node) return;
    const block = blocks.get(node.blockKey);
    if (!block) continue;
    let count = 0;
    for (let offset = 0; offset < block.count; offset++) {
      if (!isDeferred(block.get(col.STATE, offset))) continue;
      if (wall.queueTimeOfDue(block.get(col.DUE, offset)) === node.due) count++;
    }
    if (count > 0) yield { tenant: block.queue.tenant.name, queue: block.queue.name, count };
  }
}
