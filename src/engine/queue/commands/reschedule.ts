/** Operator commands that give tasks another start time or priority. */

import { field, structCodec } from "../../../common/base/codec.ts";
import type { ChangeCountResult } from "../command.ts";
import type { CommandType, QueueModule } from "../module.ts";
import { col, isFinished, type TaskBlock, taskState, waitsForOwner } from "../state/block.ts";
import type { State } from "../state/state.ts";
import { enqueueTasks, operations } from "../transition.ts";
import type { TaskRefs } from "./task-refs.ts";
import { findTasks, prefetchTasks } from "./task-refs.ts";

/** The number of tasks that a command changed. */
const changedCodec = structCodec<ChangeCountResult>("changed", { count: field.varint });

export interface RescheduleCommand extends TaskRefs {
  readonly kind: "reschedule";
  /** Unix time in ms. A time in the past makes the tasks ready now. */
  readonly atMs: number;
  /** Whether it wakes waiting tasks. One that was selected as delayed may have begun a sleep since. */
  readonly wakes: boolean;
}

const reschedule: CommandType<RescheduleCommand, ChangeCountResult> = {
  ...structCodec<RescheduleCommand>("reschedule", {
    tenant: field.latin1,
    queue: field.latin1,
    atMs: field.u48,
    wakes: field.bool,
    ids: field.rest,
  }),
  number: 8,
  admission: "settle",
  prefetch: prefetchTasks,
  apply(state, command) {
    const atMs = state.dueAt(command.atMs);
    let count = 0;
    for (const [block, offset] of findTasks(state, command)) {
      if (block.get(col.STATE, offset) === taskState.waiting) {
        // At another time the task would only suspend again, so its wait itself must end.
        if (command.wakes && state.attachmentsOf(block, offset)?.wake(block, offset)) count++;
        continue;
      }
      if (!canReschedule(state, block, offset, atMs)) continue;
      enqueueTasks(state, operations.reschedule, block, [offset], atMs);
      count++;
    }
    return { kind: "changed", count };
  },
  result: changedCodec,
};

/**
 * Returns whether the task is ready or delayed. Tasks that wait for their owner cannot
 * move.
 */
function canReschedule(state: State, block: TaskBlock, offset: number, atMs: number): boolean {
  const was = block.get(col.STATE, offset);
  if (was === taskState.delayed) return !waitsForOwner(block, offset);
  return was === taskState.ready && state.isFuture(atMs);
}

export interface SetPriorityCommand extends TaskRefs {
  readonly kind: "setPriority";
  /** 0..9 */
  readonly priority: number;
}

const setPriority: CommandType<SetPriorityCommand, ChangeCountResult> = {
  ...structCodec<SetPriorityCommand>("setPriority", {
    tenant: field.latin1,
    queue: field.latin1,
    priority: field.u8,
    ids: field.rest,
  }),
  number: 9,
  admission: "settle",
  prefetch: prefetchTasks,
  apply(state, command) {
    const { priority } = command;
    let count = 0;
    for (const [block, offset] of findTasks(state, command)) {
      const was = block.get(col.STATE, offset);
      const isOver = was === taskState.removed || isFinished(was);
      if (isOver || block.priorityOf(offset) === priority) continue;
      // A ready task moves to the end of its new list. Any other does so once it is ready.
      const own = priority === block.priority ? 0 : priority + 1;
      reorder(state, block, offset, col.PRIORITY, own, false);
      count++;
    }
    return { kind: "changed", count };
  },
  result: changedCodec,
};

/** Sets a column that determines a task's place among the ready tasks. */
export function reorder(
  state: State,
  block: TaskBlock,
  offset: number,
  column: number,
  value: number,
  isFront: boolean,
): void {
  state.touch(block);
  if (block.get(col.STATE, offset) !== taskState.ready) {
    state.setOptional(block, column, offset, value);
    return;
  }
  const index = block.queue.index?.isEnabled ? state.index : null;
  const [before, left] = [block.priorityOf(offset), block.get(col.SEQ, offset)];
  state.indexOf(block.queue)?.leave(block, offset);
  state.setOptional(block, column, offset, value);
  // A ranked task may get its old number again, so that row is removed first.
  block.set(col.SEQ, offset, 0);
  state.leaveReady(block, before, block.fairnessKeyOf(offset), left, 1);
  block.set(col.SEQ, offset, state.nextReadySeq(block, offset, isFront));
  state.enterReady(block, offset, 1);
  index?.enter(block, offset, null);
}

export const rescheduleModule = {
  commands: [reschedule, setPriority],
} as const satisfies QueueModule;
