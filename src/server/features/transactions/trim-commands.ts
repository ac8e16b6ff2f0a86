/**
 * Retention by count. Tasks are removed in a follow-up of the command that made them superfluous,
 * after all other follow-ups. What exceeds its budget is left to a leader job.
 *
 * A task that a feature still needs is exempt. It counts among the newest tasks like any other, but
 * is passed over when its turn comes, and removed by `endExemption` or by time. So is a task
 * whose create may still be repeated, because only its block recognizes the repetition; its retention
 * is shortened to the end of that time.
 */

import { asBuffer } from "../../../common/base/bytes.ts";
import { field, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type FollowUp,
  type LeaderJob,
  type QueueModule,
} from "../../../engine/queue/module.ts";
import {
  col,
  isFinished,
  never,
  type TaskBlock,
  taskState,
} from "../../../engine/queue/state/block.ts";
import { u64String } from "../../../engine/queue/state/keys.ts";
import { pendingOffsets, webhookOf } from "../../../engine/queue/state/on-finish.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { moveTask, operations, Transition } from "../../../engine/queue/transition.ts";
import {
  createRetentionObserver,
  pendingRemovals,
  retentionChanged,
  retentionFollowUp,
  scheduleRemoval,
  scheduleTrim,
  untrimmedQueues,
} from "./count-retention.ts";
import type { QueueSections } from "./queue-sections.ts";
import { decodeSectionRow, finishedSectionOf, sectionPrefix } from "./section-index.ts";

/**
 * Limits the section of a task that has just finished to its newest `count` tasks. With 0, it removes
 * only that task. That happens at once unless the task has a webhook; all other removals
 * happen after the command. Call it after `Transition.commit`.
 */
export function keepAtMost(state: State, block: TaskBlock, offset: number, count: number): void {
  const finished = block.get(col.STATE, offset);
  if (!isFinished(finished)) return;
  if (count > 0) scheduleTrim(state, block.queue, finished, count);
  else if (webhookOf(block) !== undefined) scheduleRemoval(state, block, offset);
  else removeUnlessExempt(state, block, offset);
}

function isExempt(state: State, block: TaskBlock, offset: number): boolean {
  if (state.ownersOf(block)?.needsFinishedTasks) return true;
  if (block.get(col.DUE, offset) === never) return true;
  const retainedUntil = state.attachmentsOf(block, offset)?.retainedUntil(block, offset) ?? 0;
  if (retainedUntil > state.counters.timeMs) return true;
  const hasFailed = block.get(col.STATE, offset) === taskState.failed;
  return hasFailed && pendingOffsets(state, block.key)?.includes(offset) === true;
}

function removeUnlessExempt(state: State, block: TaskBlock, offset: number): void {
  if (!isFinished(block.get(col.STATE, offset)) || isExempt(state, block, offset)) return;
  // Rounded, so that tasks share the rows of the retention index.
  const retriedUntil =
    Math.ceil((block.createdAtOf(offset) + constants.repeatedCreateMs) / 1000) * 1000;
  if (!block.isRepeatable || retriedUntil <= state.counters.timeMs) {
    moveTask(state, operations.retentionEnd, block, offset, taskState.removed);
    return;
  }
  const transition = new Transition(state, block);
  transition.setDue(offset, Math.min(retriedUntil, block.get(col.DUE, offset)));
  transition.commit();
}

/**
 * Removes the excess of a queue's finished sections, oldest first.
 * @param budget - the number of positions that may be read
 * @returns what remains of the budget
 */
function trim(state: State, queue: Queue, budget: number): number {
  const sections = queue.index as QueueSections;
  let left = budget;
  for (const finished of [taskState.completed, taskState.failed]) {
    const section = finishedSectionOf(sections, finished);
    const prefix = sectionPrefix(queue.id, finished);
    for (; section.excess > 0 && left > 0; left--) {
      const row = state.readRow(prefix + u64String(section.head++));
      if (!row) continue;
      section.count--;
      section.excess--;
      const { blockKey, offset } = decodeSectionRow(asBuffer(row));
      state.loadBlock(blockKey);
      removeUnlessExempt(state, state.block(blockKey) as TaskBlock, offset);
    }
  }
  state.touchQueue(queue);
  // Reinserted at the end, so that queues take turns.
  const untrimmed = untrimmedQueues(state);
  untrimmed.delete(queue.id);
  if (sections.hasExcess) untrimmed.add(queue.id);
  return left;
}

const followUp: FollowUp = {
  prefix: retentionFollowUp,
  prefetch: () => null,
  apply(state) {
    if (state.pendingFollowUps.size > 0) {
      state.pendingFollowUps.add(retentionFollowUp);
      return;
    }
    const { tasks, queues } = pendingRemovals(state);
    for (const { block, offset } of tasks.splice(0)) removeUnlessExempt(state, block, offset);
    let budget: number = constants.sliceTasks;
    for (const queue of queues) budget = trim(state, queue, budget);
    queues.clear();
  },
};

export interface TrimFinishedCommand {
  readonly kind: "trimFinished";
  readonly queueId: number;
}

const trimFinished: CommandType<TrimFinishedCommand, DoneResult> = {
  ...structCodec<TrimFinishedCommand>("trimFinished", { queueId: field.varint }),
  number: 79,
  admission: "leader",
  result: doneCodec,
  apply(state, { queueId }) {
    const queue = state.queues.get(queueId);
    if (queue?.index) trim(state, queue, constants.sliceTasks);
    else untrimmedQueues(state).delete(queueId);
    return doneResult;
  },
};

const leaderJob: LeaderJob<TrimFinishedCommand> = {
  admission: "settle",
  freesSpace: true,
  watches: untrimmedQueues,
  wait: (state) => (untrimmedQueues(state).size > 0 ? 0 : Number.POSITIVE_INFINITY),
  command(state) {
    const [queueId = 0] = untrimmedQueues(state);
    return { kind: "trimFinished", queueId };
  },
};

export const trimFinishedModule = {
  commands: [trimFinished],
  followUp,
  leaderJob,
  settingsChanged: retentionChanged,
  createObserver: createRetentionObserver,
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    trimFinished: typeof trimFinishedModule;
  }
}
