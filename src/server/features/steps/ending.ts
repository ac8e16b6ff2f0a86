/**
 * How a task with steps ends. If it is canceled, or fails before its handler has seen that, it stays
 * unfinished for a *cleanup*: it is delivered again, and only its cleanup steps run.
 *
 * A step's failure is provisional until the handler acts on it. A retry of the task reopens only the
 * provisional ones, so it never continues work that has been compensated.
 */

import { decodeWith } from "../../../common/base/codec.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { finishOutcomes } from "../../../common/base/task/steps.ts";
import type { RetryGuard } from "../../../engine/queue/guard.ts";
import { col, type TaskBlock, taskState } from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { lastAttemptOf, recordAttempt } from "../../../engine/queue/state/task-history.ts";
import { moveTask, operations } from "../../../engine/queue/transition.ts";
import { changeFlags, namesIn, type StepChange, stepsHaveChanged } from "./change.ts";
import { releaseStep } from "./children.ts";
import {
  endingFlags,
  reasonUnit,
  stepFlags,
  stepFlagsOf,
  stepNumberOf,
  unretriableFlags,
  withoutEnding,
} from "./column.ts";
import { isCleanup, pinCompensation } from "./compensation.ts";
import {
  type EntryTest,
  entryFlags,
  entryKind,
  entryState,
  isOpenFailureAt,
  isOwedAt,
  isStepAt,
  isWorkAt,
  type StepEntry,
  stateOf,
  withFlag,
} from "./entry.ts";
import {
  failedStepOf,
  failureCodec,
  noBytes,
  plainFailure,
  recordFailedAttempt,
  recordFailure,
} from "./failure.ts";
import { isEndingEntry, TaskSteps } from "./state.ts";
import { hasCompensated, hasCreator, sendToChild } from "./watchers.ts";

const isFailure = (state: number) => state === entryState.failed || state === entryState.canceled;
const isFailureAt: EntryTest = (row, at) => isFailure(stateOf(row, at));

/**
 * Makes failures final, because the handler is about to act on them. In a cleanup, this includes the
 * reason for the cleanup, and all failures that led to it.
 */
export function confirm(steps: TaskSteps, change: StepChange): QueueError | null {
  const names = namesIn(change);
  const failures = steps.select(isFailureAt).filter(({ name }) => names.has(name));
  if (failures.length < names.size) return stepsHaveChanged;
  // A retry can now continue the cleanup, whatever the handler has decided before.
  if (steps.flags & endingFlags)
    steps.flags = (steps.flags | stepFlags.isEndConfirmed) & ~stepFlags.isDecided;
  steps.update(isOpenFailureAt, (step) => {
    if (!names.has(step.name) && !steps.refuses(step.flags)) return true;
    step.flags &= ~entryFlags.isProvisional;
    sendToChild(steps, step, "abandon");
    return true;
  });
  steps.commit();
  return null;
}

const notEnding = new QueueError("invalid_argument", "the task is not in its cleanup", {
  field: "outcome",
});

/** Records how the handler has ended. Unless that ends a cleanup, the worker then settles the task. */
export function finishHandler(steps: TaskSteps, change: StepChange): QueueError | null {
  const { name, number } = change;
  const { state, block, offset } = steps;
  const outcome = finishOutcomes[number];
  if (outcome === "cleaned_up") return steps.flags & endingFlags ? endCleanup(steps) : notEnding;
  const step = name === "" ? null : steps.step(name);
  if (outcome === "failed" && (step === null || !isFailure(step.state))) return stepsHaveChanged;
  if ((change.flags & changeFlags.hasRunningSteps) === 0) steps.flags &= ~stepFlags.isWorking;
  if (outcome === "yielded") {
    steps.commit();
    return null;
  }
  const flag = outcome === "failed" ? entryFlags.isCause : entryFlags.isPinned;
  if (step !== null) {
    steps.clearFlag(flag);
    steps.updateStep(name, (stored) => {
      stored.flags |= flag;
    });
  }
  const hasBranches = (change.flags & changeFlags.hasBranches) !== 0;
  if ((steps.flags & endingFlags) === 0 && !hasBranches) steps.flags |= stepFlags.isUnwound;
  if (outcome === "failed") {
    if (step?.kind === entryKind.run)
      block.set(col.ATTEMPTS, offset, block.get(col.MAX_ATTEMPTS, offset));
    state.touch(block);
    if (step && isCleanup(step)) pinCompensation(steps);
    if (!steps.some(isOpenFailureAt)) steps.flags |= stepFlags.isDecided;
  }
  steps.commit();
  return null;
}

function endCleanup(steps: TaskSteps): null {
  const { state, block, offset, flags } = steps;
  const ending = steps.find(isEndingEntry) as StepEntry;
  const isCanceled = (flags & stepFlags.endsCanceled) !== 0;
  const reason = Math.floor(flags / reasonUnit);
  if (isCanceled) {
    recordAttempt(state, block, offset, "canceled", noBytes);
    state.setResult(block, offset, reason);
  } else {
    const value = steps.wholeValue(ending);
    const failure = value ? decodeWith(failureCodec, value) : plainFailure("");
    // An attempt of the cleanup may have replaced the error, or its place at the end of the history.
    const last = lastAttemptOf(state, steps)?.step;
    const step = steps.find(withFlag(entryFlags.isCause));
    const cause = step && failedStepOf(step);
    if (block.get(col.RESULT, offset) !== ending.link)
      recordFailure(state, steps, "failed", failure, cause);
    else if (last && last.name !== cause?.name)
      recordFailedAttempt(state, steps, "failed", failure, { cause });
  }
  if (!steps.some(isWorkAt)) {
    // A retry starts such a task from the top, and it may then need another cleanup.
    if (steps.header.stepCount > 0) steps.countRestart();
    steps.update(
      (row, at) => isStepAt(row, at) || isEndingEntry(row, at),
      (entry) => {
        releaseStep(steps, entry);
        return false;
      },
    );
    steps.nextGeneration();
    steps.flags = withoutEnding(flags);
  } else if (flags & stepFlags.isEndConfirmed && !steps.some(isOwedAt))
    steps.flags |= stepFlags.isDecided;
  steps.commit();
  const operation = { ...operations.endCleanup, failureReason: reason };
  moveTask(state, operation, block, offset, isCanceled ? taskState.canceled : taskState.failed);
  return null;
}

const isUnretriable = (block: TaskBlock, offset: number) =>
  (stepFlagsOf(block, offset) & unretriableFlags) !== 0;

/** Returns whether a retry would run the steps of a completed task a second time. */
export function wouldRepeat(state: State, block: TaskBlock, offset: number): boolean {
  return (
    block.get(col.STATE, offset) === taskState.completed &&
    stepNumberOf(block, offset) > 0 &&
    new TaskSteps(state, block, offset).some(isStepAt)
  );
}

/**
 * Refuses the retry of a task that could only replay its failure, which needs `force` or a retry from
 * a step, and of one that would repeat its steps. A child that would continue its work waits for its parent.
 */
export const stepsGuard: RetryGuard<State> = {
  prefetch: () => null,
  veto: (state, _, overrides) => (block, offset) =>
    isUnretriable(block, offset) ||
    hasCompensated(state, { block, offset }) ||
    (!overrides?.repeats && wouldRepeat(state, block, offset)),
  predict: () => isUnretriable,
  defers: (state, task) =>
    hasCreator(state, task) &&
    task.block.get(col.STATE, task.offset) !== taskState.completed &&
    (stepFlagsOf(task.block, task.offset) & stepFlags.isEndConfirmed) === 0,
};
