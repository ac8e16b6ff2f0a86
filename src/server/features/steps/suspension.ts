/** How a worker gives up a task until one of its steps can continue. */
import { decodeWith } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { col, isDeferred } from "../../../engine/queue/state/block.ts";
import { enqueueTasks, operations } from "../../../engine/queue/transition.ts";
import { changeFlags, namesIn, type StepChange, stepsHaveChanged } from "./change.ts";
import { cancelOverdueChildren } from "./children.ts";
import { setStepColumns, stepFlags, stepFlagsOf, unsettledFlags } from "./column.ts";
import { isCleanup, pinCompensation } from "./compensation.ts";
import { entryFlags, entryKind, entryState, isStepAt } from "./entry.ts";
import { failedStepOf, failureCodec, recordFailure } from "./failure.ts";
import type { TaskSteps } from "./state.ts";

const awaitedFlags: Readonly<Record<number, number>> = {
  [entryKind.run]: stepFlags.awaitsRetry,
  [entryKind.sleep]: stepFlags.awaitsSleep,
  [entryKind.wait]: stepFlags.awaitsSignal,
  [entryKind.child]: stepFlags.awaitsChild,
  [entryKind.batch]: stepFlags.awaitsChild,
};

const noNames = new QueueError("invalid_argument", "names must not be empty", { field: "names" });

/**
 * Ends the lease until the first of the named steps finishes, or is due for its next attempt. The task
 * is `delayed` if that includes an attempt, and otherwise `waiting`.
 */
export function suspend(steps: TaskSteps, change: StepChange): QueueError | null {
  const { state, block, offset } = steps;
  const { timeMs } = state.counters;
  const unknown = namesIn(change);
  if (unknown.size === 0) return noNames;
  if (steps.flags & stepFlags.isOutdated) return stepsHaveChanged;
  let flags = 0;
  let lastStartMs = 0;
  let awaitsWork = false;
  steps.update(isStepAt, (step) => {
    lastStartMs = Math.max(lastStartMs, step.startedMs);
    step.flags &= ~(entryFlags.isAwaited | entryFlags.isPinned);
    if (step.kind === entryKind.loop || !unknown.delete(step.name)) return true;
    step.flags |= entryFlags.isAwaited;
    awaitsWork ||= !isCleanup(step);
    if (step.state === entryState.waiting) flags |= awaitedFlags[step.kind] as number;
    return true;
  });
  if (unknown.size > 0) return stepsHaveChanged;
  if (!awaitsWork) pinCompensation(steps);
  // The time doubles with each resumption that starts no step, so their number is logarithmic.
  const coalesceMs = Math.max(timeMs - lastStartMs, constants.stepCoalesceMs);
  steps.header.coalesceUntil = change.flags & changeFlags.coalesces ? timeMs + coalesceMs : 0;
  cancelOverdueChildren(steps);
  steps.flags &= ~unsettledFlags;
  steps.commit();
  let dueMs = steps.resumeDue();
  if (change.flags & changeFlags.isTentative)
    dueMs = steps.earlierOf(dueMs, timeMs + constants.stepTentativeMs);
  // The worker received the task and did not crash.
  block.set(col.ABANDONS, offset, 0);
  state.setOptional(block, col.CRASHES, offset, 0);
  enqueueTasks(state, operationOf(steps, change, flags), block, [offset], dueMs);
  // A superseded unique task was canceled instead.
  if (isDeferred(block.get(col.STATE, offset)) && block.get(col.DUE, offset) === dueMs)
    setStepColumns(state, block, offset, stepFlagsOf(block, offset) | flags);
  state.tally("step suspended");
  return null;
}

/** If a step has failed under this lease, its error becomes that of the task, as after a nack. */
function operationOf(steps: TaskSteps, { name }: StepChange, flags: number) {
  if ((flags & stepFlags.awaitsRetry) === 0) return operations.suspend;
  const failed = name === "" ? null : steps.step(name);
  const isRetrying = failed?.kind === entryKind.run && failed.state === entryState.waiting;
  const value = isRetrying ? steps.wholeValue(failed) : null;
  if (failed === null || value === null) return operations.handBack;
  recordFailure(
    steps.state,
    steps,
    "nacked",
    decodeWith(failureCodec, value),
    failedStepOf(failed),
  );
  return operations.retryStep;
}

/** Makes a tentative suspension final. */
export function stay(steps: TaskSteps): null {
  steps.resumeAt(steps.resumeDue());
  return null;
}

/** Ends a suspension, because the handler has continued in a branch that was not waiting. */
export function resume(steps: TaskSteps, { leadMs }: StepChange): null {
  steps.header.graceMs = leadMs;
  steps.isChanged = true;
  steps.save();
  steps.resumeAt(0);
  return null;
}
