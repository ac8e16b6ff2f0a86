/** Schedules the removal of finished tasks by count, which trim-commands.ts carries out. */
import { internalItems, numberIn } from "../../../common/base/task/metadata.ts";
import type { TaskObserver } from "../../../engine/queue/observer.ts";
import {
  col,
  type TaskBlock,
  type TaskPlace,
  taskState,
} from "../../../engine/queue/state/block.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { queueSectionsOf } from "./queue-sections.ts";
import { finishedSectionOf } from "./section-index.ts";

/** The key of the follow-up, which has no rows. */
export const retentionFollowUp = "!";

/** What the follow-up of the current command has to do. */
class PendingRemovals {
  readonly tasks: TaskPlace[] = [];
  readonly queues = new Set<Queue>();
}

const pending = {
  memory: { boundedBy: "the tasks of one command" },
  create: () => new PendingRemovals(),
};

const untrimmed = {
  memory: { boundedBy: "one number per queue" },
  create: () => new Set<number>(),
};

/** Returns the ids of the queues that may have tasks left for the leader job. Not replicated. */
export function untrimmedQueues(state: State): Set<number> {
  return state.moduleState(untrimmed);
}

export function pendingRemovals(state: State): PendingRemovals {
  return state.moduleState(pending);
}

/** Removes a finished task once the other follow-ups of the command have seen it. */
export function scheduleRemoval(state: State, block: TaskBlock, offset: number): void {
  pendingRemovals(state).tasks.push({ block, offset });
  state.pendingFollowUps.add(retentionFollowUp);
}

/** Removes all but the newest `keep` tasks of the section of a finished state, after the command. */
export function scheduleTrim(state: State, queue: Queue, finished: number, keep: number): void {
  const sections = queueSectionsOf(queue);
  if (sections === null) return;
  const section = finishedSectionOf(sections, finished);
  if (section.count - keep <= section.excess) return;
  section.excess = section.count - keep;
  section.excessEnd = section.next;
  state.touchQueue(queue);
  pendingRemovals(state).queues.add(queue);
  state.pendingFollowUps.add(retentionFollowUp);
}

function maxRetained({ settings }: Queue, finished: number): number | undefined {
  return finished === taskState.completed ? settings?.maxCompleted : settings?.maxFailed;
}

/** Returns the `keepCompleted` or `keepFailed` with which a task was created. */
function ownCount({ rules }: TaskBlock, finished: number): number | undefined {
  const { keepCompleted, keepFailed } = internalItems;
  // A task that frees its external id by completing must not keep it because it was canceled.
  if (finished === taskState.canceled && numberIn(rules?.bytes, keepCompleted) === 0) return 0;
  return numberIn(rules?.bytes, finished === taskState.completed ? keepCompleted : keepFailed);
}

/** Applies the queue's count and the task's own after a task has finished. */
function retainByCount(state: State, block: TaskBlock, offset: number, usesOwn: boolean): void {
  const finished = block.get(col.STATE, offset);
  retain(state, block, offset, maxRetained(block.queue, finished));
  if (usesOwn) retain(state, block, offset, ownCount(block, finished));
}

function retain(state: State, block: TaskBlock, offset: number, max: number | undefined): void {
  if (max === 0) scheduleRemoval(state, block, offset);
  else if (max !== undefined) scheduleTrim(state, block.queue, block.get(col.STATE, offset), max);
}

/** Applies both settings to the tasks that a single-shard queue already has. */
export function retentionChanged(state: State, queue: Queue): void {
  for (const finished of [taskState.completed, taskState.failed]) {
    const max = maxRetained(queue, finished);
    if (max !== undefined) scheduleTrim(state, queue, finished, max);
  }
}

/** Removes a finished task that only its exemption has kept. */
function endExemption(state: State, block: TaskBlock, offset: number): void {
  const { queue } = block;
  const finished = block.get(col.STATE, offset);
  const position = block.getOptional(col.INDEX_POSITION, offset);
  const sections = queueSectionsOf(queue);
  const head = sections === null ? 0 : finishedSectionOf(sections, finished).head;
  const keepsNone = maxRetained(queue, finished) === 0 || ownCount(block, finished) === 0;
  if (keepsNone || (position > 0 && position < head)) scheduleRemoval(state, block, offset);
}

export function createRetentionObserver(state: State): TaskObserver {
  return {
    observes: ({ index, settings }) =>
      index !== null || (settings?.maxCompleted ?? settings?.maxFailed) !== undefined,
    taskFinished: (block, offset, usesOwn) => retainByCount(state, block, offset, usesOwn),
    taskReleased: (block, offset) => endExemption(state, block, offset),
  };
}
