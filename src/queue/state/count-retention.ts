/** Schedules the removal of finished tasks by count, which commands/trim-finished.ts carries out. */
import { col, type FinishedTask, type TaskBlock, taskState } from "./block.ts";
import { followUpPrefixes } from "./keys.ts";
import type { Queue } from "./queue.ts";
import { finishedSectionOf } from "./section-index.ts";
import type { State } from "./state.ts";

/** What the follow-up of the current command has to do. */
class PendingRemovals {
  readonly tasks: FinishedTask[] = [];
  readonly queues = new Set<Queue>();
}

const pending = {
  memory: { boundedBy: "the tasks of one command" },
  create: () => new PendingRemovals(),
};

export function pendingRemovals(state: State): PendingRemovals {
  return state.moduleState(pending);
}

/** Removes a finished task once the other follow-ups of the command have seen it. */
export function scheduleRemoval(state: State, block: TaskBlock, offset: number): void {
  pendingRemovals(state).tasks.push({ block, offset });
  state.pendingFollowUps.add(followUpPrefixes.retention);
}

/** Removes all but the newest `keep` tasks of the section of a finished state, after the command. */
export function scheduleTrim(state: State, queue: Queue, finished: number, keep: number): void {
  if (queue.sections === null) return;
  const section = finishedSectionOf(queue.sections, finished);
  if (section.count - keep <= section.excess) return;
  section.excess = section.count - keep;
  section.excessEnd = section.next;
  state.touchQueue(queue);
  pendingRemovals(state).queues.add(queue);
  state.pendingFollowUps.add(followUpPrefixes.retention);
}

function maxRetained({ settings }: Queue, finished: number): number | undefined {
  return finished === taskState.completed ? settings?.maxCompleted : settings?.maxFailed;
}

/** Applies `maxCompleted` or `maxFailed` after a task has finished. */
export function retainByCount(state: State, block: TaskBlock, offset: number): void {
  const finished = block.get(col.STATE, offset);
  const max = maxRetained(block.queue, finished);
  if (max === 0) scheduleRemoval(state, block, offset);
  else if (max !== undefined) scheduleTrim(state, block.queue, finished, max);
}

/** Applies both settings to the tasks that a single-shard queue already has. */
export function retentionChanged(state: State, queue: Queue): void {
  for (const finished of [taskState.completed, taskState.failed]) {
    const max = maxRetained(queue, finished);
    if (max !== undefined) scheduleTrim(state, queue, finished, max);
  }
}

/** Call it when a feature no longer needs a finished task. Removes it if only that has kept it. */
export function endExemption(state: State, block: TaskBlock, offset: number): void {
  const { queue } = block;
  const finished = block.get(col.STATE, offset);
  const position = block.getOptional(col.INDEX_POSITION, offset);
  const head = queue.sections === null ? 0 : finishedSectionOf(queue.sections, finished).head;
  if (maxRetained(queue, finished) === 0 || (position > 0 && position < head))
    scheduleRemoval(state, block, offset);
}
