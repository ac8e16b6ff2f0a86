/** Operator commands that give tasks another start time, priority or rank. */

import { field, structCodec } from "../../base/codec.ts";
import type { RedriveResult } from "../command.ts";
import type { CommandType, QueueModule } from "../module.ts";
import { col, isFinished, isWaiting, type TaskBlock, taskState } from "../state/block.ts";
import {
  enterSection,
  leaveSection,
  nextIndexPosition,
  nextReadySeq,
} from "../state/section-index.ts";
import type { State } from "../state/state.ts";
import { stepFlags, stepFlagsOf, suspendedFlags } from "../state/task-steps.ts";
import { enqueueTasks, operations } from "../transition.ts";
import { redrivenCodec } from "./redrive.ts";
import type { TaskRefs } from "./task-refs.ts";
import { findTasks, prefetchTasks } from "./task-refs.ts";

export interface RescheduleCommand extends TaskRefs {
  readonly kind: "reschedule";
  /** Unix time in ms. A time in the past makes the tasks ready now. Only 0 ends the sleep of a step. */
  readonly atMs: number;
}

const reschedule: CommandType<RescheduleCommand, RedriveResult> = {
  ...structCodec<RescheduleCommand>("reschedule", {
    tenant: field.latin1,
    queue: field.latin1,
    atMs: field.u48,
    ids: field.rest,
  }),
  number: 20,
  admission: "settle",
  prefetch: prefetchTasks,
  apply(state, command) {
    const atMs = state.dueAt(command.atMs);
    let count = 0;
    for (const [block, offset] of findTasks(state, command)) {
      const flags = stepFlagsOf(block, offset);
      if (flags & suspendedFlags) {
        // At another time the task would only suspend again, so its sleep itself must end.
        if (command.atMs !== 0 || (flags & stepFlags.awaitsSleep) === 0) continue;
        state.steps.endSleep(block, offset);
        count++;
        continue;
      }
      if (!canReschedule(state, block, offset, atMs)) continue;
      enqueueTasks(state, operations.reschedule, block, [offset], atMs);
      count++;
    }
    return { kind: "redriven", count };
  },
  result: redrivenCodec,
};

/**
 * Returns whether the task is ready or delayed. Tasks that wait for their owner cannot
 * move.
 */
function canReschedule(state: State, block: TaskBlock, offset: number, atMs: number): boolean {
  const was = block.get(col.STATE, offset);
  if (was === taskState.delayed) return !isWaiting(block, offset);
  return was === taskState.ready && state.isFuture(atMs);
}

export interface SetPriorityCommand extends TaskRefs {
  readonly kind: "setPriority";
  /** 0..9 */
  readonly priority: number;
}

const setPriority: CommandType<SetPriorityCommand, RedriveResult> = {
  ...structCodec<SetPriorityCommand>("setPriority", {
    tenant: field.latin1,
    queue: field.latin1,
    priority: field.u8,
    ids: field.rest,
  }),
  number: 21,
  admission: "settle",
  prefetch: prefetchTasks,
  apply(state, command) {
    const { priority } = command;
    let count = 0;
    for (const [block, offset] of findTasks(state, command)) {
      const was = block.get(col.STATE, offset);
      const isOver = was === taskState.removed || isFinished(was);
      if (isOver || block.priorityOf(offset) === priority) continue;
      changePriority(state, block, offset, priority);
      count++;
    }
    return { kind: "redriven", count };
  },
  result: redrivenCodec,
};

/**
 * A ready task moves to the end of its new list. For any other task the change applies once it is
 * ready.
 */
function changePriority(state: State, block: TaskBlock, offset: number, priority: number): void {
  reorder(
    state,
    block,
    offset,
    col.PRIORITY,
    priority === block.priority ? 0 : priority + 1,
    false,
  );
}

/**
 * Changes the rank of a task of a single-shard queue, in any state. A ready one moves to the back or
 * the front of that rank. It logs no event.
 * @param rank - 0 to `rankMax`
 */
export function setRank(
  state: State,
  block: TaskBlock,
  offset: number,
  rank: number,
  isFront: boolean,
): void {
  reorder(state, block, offset, col.RANK, rank, isFront);
}

/** Sets a column that determines a task's place among the ready tasks. */
function reorder(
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
  const { sections, settings } = block.queue;
  const [before, left] = [block.priorityOf(offset), block.get(col.SEQ, offset)];
  leaveSection(state, block, offset);
  state.setOptional(block, column, offset, value);
  // A ranked task may get its old number again, so that row is removed first.
  const plainSeq = settings?.singleShard ? 0 : state.nextSeq();
  block.set(col.SEQ, offset, plainSeq);
  state.leaveReady(block, before, left, 1);
  const seq = plainSeq || nextReadySeq(state, block, offset, isFront);
  block.set(col.SEQ, offset, seq);
  state.enterReady(block, block.priorityOf(offset), seq, 1);
  if (sections === null || !settings?.singleShard) return;
  const position = nextIndexPosition(state, sections, taskState.ready);
  state.setOptional(block, col.INDEX_POSITION, offset, position);
  enterSection(state, block, offset);
}

export const rescheduleModule = {
  commands: [reschedule, setPriority],
} as const satisfies QueueModule;
