/** The retry of one task, which can also drop steps, or reopen those that it has acted on. */

import { ByteWriter } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { formatTime } from "../../../common/base/rfc3339.ts";
import { formatTaskId } from "../../../common/base/task/id.ts";
import { taskStates } from "../../../common/base/task/state.ts";
import { stepStates } from "../../../common/base/task/steps.ts";
import { holderIdOf } from "../../../engine/queue/commands/retry.ts";
import type { RetryOverrides } from "../../../engine/queue/guard.ts";
import {
  col,
  isDeferred,
  isFinished,
  type TaskPlace,
  taskState,
  waitsForOwner,
} from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { appendLog } from "../../../engine/queue/state/task-history.ts";
import { enqueueTasks, operations, retryTasks } from "../../../engine/queue/transition.ts";
import { addToBacklog } from "./backlog.ts";
import { allowNewChildren, releaseStep } from "./children.ts";
import {
  endingFlags,
  reasonUnit,
  setStepColumns,
  stepFlags,
  stepFlagsOf,
  stepNumberOf,
  unretriableFlags,
  unsettledFlags,
  withoutEnding,
} from "./column.ts";
import {
  checkDropping,
  checkForcing,
  checkRepeating,
  inProgress,
  isCleanup,
  isFailedCleanup,
  isOpenFailure,
  keptKeysOf,
  mayBeReplaced,
  mayBeUndone,
  parentHasActed,
  quoted,
  taskHasActed,
  taskHasCompleted,
  withFailedCleanup,
} from "./compensation.ts";
import { wouldRepeat } from "./ending.ts";
import {
  anyEntry,
  entryFlags,
  entryKind,
  entryState,
  isOwedAt,
  isStep,
  isStepAt,
  lastingFlags,
  type StepEntry,
} from "./entry.ts";
import { failureOfTask, noBytes } from "./failure.ts";
import { addSignal } from "./inbox.ts";
import { TaskSteps } from "./state.ts";
import { directoryOf, hasCompensated, hasCreator, notifyParents, sendToChild } from "./watchers.ts";

/** The maximum number of dropped steps that a retry logs, so that the handler's own lines remain. */
const loggedStepsMax = 20;

export interface RetryOptions {
  /** The first step to drop; "" = none. */
  readonly name: string;
  /** Whether the signals of the dropped steps are dropped too, instead of being read again. */
  readonly discardsSignals: boolean;
  /**
   * Whether failures are reopened even if the task or its parent has acted on them, and a result is
   * discarded even if another task needs it.
   */
  readonly isForced: boolean;
  /** Whether steps may take effect a second time. */
  readonly repeats: boolean;
  /** Whether the operator confirms that the task has undone the work that is dropped. */
  readonly isCompensated: boolean;
}

function rejectionOf(state: State, task: TaskPlace, flags: number, isForced: boolean): QueueError {
  if (flags !== 0 && isOver(state, task)) {
    const steps = directoryOf(state, task).select(isStepAt);
    return withFailedCleanup(
      flags & stepFlags.isAbandoned ? parentHasActed : taskHasActed(steps),
      steps,
    );
  }
  const heldBy = holderIdOf(state, task);
  if (heldBy !== null) {
    const text = `the task ${heldBy} holds the unique key: retry when it has released the key`;
    return new QueueError("idempotency_conflict", text);
  }
  const [dependent] = state.guards.flatMap((guard) => guard.dependentOf?.(state, task) ?? []);
  if (dependent && !isForced) {
    const id = formatTaskId(dependent.block.idOf(dependent.offset, state.home));
    const text = `the successor ${id} has begun with the task's result: retry when it has finished`;
    return new QueueError("precondition_failed", text);
  }
  const text = "the task's workflow, unique key or ordered key does not allow it to run again";
  return new QueueError("precondition_failed", text);
}

/** Retries a task whose guards are prefetched. Returns why it does not run again, or null. */
export function retryOneTask(
  state: State,
  task: TaskPlace,
  options: RetryOptions,
): QueueError | null {
  const { block, offset } = task;
  const rejection = runAgain(state, task, options);
  if (!rejection && options.repeats && stepFlagsOf(block, offset) & stepFlags.hasChildren)
    allowNewChildren(new TaskSteps(state, block, offset));
  return rejection;
}

function runAgain(state: State, task: TaskPlace, options: RetryOptions): QueueError | null {
  const { block, offset } = task;
  const current = block.get(col.STATE, offset);
  if (!options.repeats && wouldRepeat(state, block, offset)) return taskHasCompleted;
  const undo = failedCleanupOf(state, task, options);
  if (undo && !isOpenFailure(undo)) {
    if (!options.repeats) return mayBeReplaced(undo, directoryOf(state, task).select(isStepAt));
    return retryCleanup(state, task, undo);
  }
  if (!undo && options.name !== "") return retryFromStep(state, task, options);
  if (!isFinished(current)) {
    const message = `the task is ${taskStates[current - 1]}: only a finished task can be retried`;
    return new QueueError("precondition_failed", message);
  }
  const { isForced } = options;
  if (isForced && current !== taskState.completed && stepNumberOf(block, offset) > 0)
    return retryKeepingSteps(state, task, { isForced }) ?? reopenAll(state, task);
  if (current !== taskState.completed && owesOnlyCleanup(state, task))
    return retryCleanup(state, task);
  const [refused] = retryTasks(state, [{ block, offsets: [offset] }], null, options);
  return refused === 0 ? null : rejectionOf(state, task, stepFlagsOf(block, offset), isForced);
}

/** Returns whether the work of a task must not continue. */
const isOver = (state: State, task: TaskPlace) =>
  (stepFlagsOf(task.block, task.offset) & unretriableFlags) !== 0 || hasCompensated(state, task);

/** Returns whether such a task has a failed cleanup step, or a cleanup that was cut short. */
function owesOnlyCleanup(state: State, task: TaskPlace): boolean {
  if (!isOver(state, task)) return false;
  const steps = new TaskSteps(state, task.block, task.offset);
  const { isEndConfirmed, isDecided } = stepFlags;
  return (steps.flags & (isEndConfirmed | isDecided)) === isEndConfirmed || steps.some(isOwedAt);
}

/** Returns the step that a retry names, if that is a failed cleanup step which it repeats without dropping any. */
function failedCleanupOf(state: State, task: TaskPlace, { name, isForced }: RetryOptions) {
  const current = task.block.get(col.STATE, task.offset);
  if (name === "" || isForced || !isFinished(current) || current === taskState.completed)
    return null;
  const steps = new TaskSteps(state, task.block, task.offset);
  const step = steps.step(name);
  if (!step || !isFailedCleanup(step)) return null;
  const later = steps.select(isStepAt).filter(({ sequence }) => sequence > step.sequence);
  const hasCleanedUp =
    steps.flags & stepFlags.isEndConfirmed ||
    isOver(state, task) ||
    (later.every(isCleanup) && later.some(isOpenFailure));
  return hasCleanedUp || isOpenFailure(step) ? step : null;
}

/**
 * Retries a task so that only its cleanup steps run. It then ends as it did before them.
 * @param named - a failure to reopen although other steps have followed it
 */
function retryCleanup(state: State, task: TaskPlace, named?: StepEntry): QueueError | null {
  const { block, offset } = task;
  const { endsCanceled, endsFailed, isEndConfirmed, isRetried, hasChildren } = stepFlags;
  // The retry erases the outcome, which the ending needs.
  const failure = block.get(col.STATE, offset) === taskState.failed && failureOfTask(state, task);
  const [link, reason] = [block.get(col.RESULT, offset), block.get(col.FAILURE_REASON, offset)];
  const rejection = retryKeepingSteps(state, task);
  if (rejection) return rejection;
  const steps = new TaskSteps(state, block, offset);
  if (named) steps.update(isStepAt, (step) => void markForRepeat(steps, step, named));
  steps.flags &= ~(unsettledFlags | stepFlags.isDecided);
  if ((steps.flags & endingFlags) === 0) {
    steps.flags |= failure ? endsFailed + reason * reasonUnit : endsCanceled;
    steps.beginEnding(link, failure || null);
  }
  steps.flags |= isEndConfirmed | isRetried;
  steps.sealEnding();
  steps.commit();
  if (steps.flags & hasChildren) addToBacklog(state, "align", block, offset);
  return null;
}

/** A later child stays failed. It may be the fallback, and would run again without the handler's call. */
function markForRepeat(steps: TaskSteps, step: StepEntry, { sequence }: StepEntry): void {
  if (step.sequence === sequence) step.flags |= entryFlags.isProvisional;
  else if (step.sequence > sequence && step.child && isOpenFailure(step)) {
    step.flags &= ~entryFlags.isProvisional;
    sendToChild(steps, step, "abandon");
  }
}

/** Hides the steps from `retryTasks`, which would refuse the task, or drop all of a completed one. */
function retryKeepingSteps(state: State, task: TaskPlace, overrides: RetryOverrides = {}) {
  const { block, offset } = task;
  const [flags, number] = [stepFlagsOf(block, offset), stepNumberOf(block, offset)];
  const sharesKey = state.attachmentsOf(block, offset)?.sharesKeyWithAncestor(block, offset);
  setStepColumns(state, block, offset, 0, 0);
  const [refused] = retryTasks(state, [{ block, offsets: [offset] }], { sharesKey }, overrides);
  setStepColumns(state, block, offset, flags, number);
  return refused === 0 ? null : rejectionOf(state, task, 0, overrides.isForced === true);
}

/** Changes the steps of a task that leaves its ending behind. `change` returns false to drop one. */
function restart(steps: TaskSteps, isForced: boolean, change: (step: StepEntry) => boolean): void {
  steps.flags = withoutEnding(steps.flags) & ~unretriableFlags;
  steps.nextGeneration();
  steps.update(anyEntry, (entry) => {
    if (!isStep(entry)) return entry.kind !== entryKind.ending;
    const isKept = change(entry);
    entry.flags &= lastingFlags;
    if (isForced && isCleanup(entry)) entry.flags |= entryFlags.isWaived;
    return isKept;
  });
  if (steps.flags & stepFlags.hasChildren)
    addToBacklog(steps.state, "align", steps.block, steps.offset);
}

function reopenAll(state: State, { block, offset }: TaskPlace): null {
  notifyParents(state, { block, offset }, "retried");
  const steps = new TaskSteps(state, block, offset);
  restart(steps, true, (step) => {
    const hasFailed = step.state === entryState.failed || step.state === entryState.canceled;
    const isRetrying = step.kind === entryKind.run && step.state === entryState.waiting;
    return hasFailed || isRetrying ? steps.reopen(step) : true;
  });
  steps.commit();
  return null;
}

/** Keeps a record of dropped steps in the task's log. Those at the end include the compensation. */
function logDropped({ state, block, offset }: TaskSteps, dropped: readonly StepEntry[]): void {
  const last = dropped.slice(-loggedStepsMax);
  const lines = new ByteWriter(256);
  lines.utf8(
    `retried from the step ${quoted(dropped[0] as StepEntry)}; dropped steps: ${dropped.length}`,
  );
  for (const step of last) {
    const time = step.finishedMs > 0 ? ` at ${formatTime(state.wall.of(step.finishedMs))}` : "";
    lines.utf8(`dropped the step ${quoted(step)}: ${stepStates[step.state]}${time}`);
  }
  const log = { count: 1 + last.length, bytes: lines.finish(), dropped: 0 };
  appendLog(state, block, offset, log, constants.taskLogLines);
}

function retryFromStep(state: State, task: TaskPlace, options: RetryOptions): QueueError | null {
  const { block, offset } = task;
  const current = block.get(col.STATE, offset);
  if (current === taskState.leased) {
    return new QueueError("precondition_failed", `${inProgress}: wait, or cancel it first`);
  }
  // Ending the cleanup here would revive the task without asking its workflow, batch or unique key.
  if (!isFinished(current) && stepFlagsOf(block, offset) & endingFlags) {
    const text = "the task is in its cleanup: cancel it with force first, or wait";
    return new QueueError("precondition_failed", text);
  }
  const stored = new TaskSteps(state, block, offset);
  const first = stored.step(options.name);
  if (!first) {
    const hint = isFinished(current) ? "" : `: ${inProgress}`;
    return new QueueError("not_found", `no such step${hint}`, { field: "fromStep" });
  }
  const dropped = stored.select(isStepAt).filter(({ sequence }) => sequence >= first.sequence);
  const refusal =
    (options.isForced ? checkForcing(stored, first) : checkDropping(stored, dropped)) ??
    (options.repeats ? null : checkRepeating(stored, dropped, options.isCompensated));
  if (refusal) return refusal;
  const isUndone = options.isCompensated && mayBeUndone(stored, dropped);
  const keptKeys = keptKeysOf(stored, dropped);
  const { isForced } = options;
  const waits = !isForced && current !== taskState.completed && hasCreator(state, task);
  const overrides = { isForced, isDeferred: waits };
  const rejection = isFinished(current) ? retryKeepingSteps(state, task, overrides) : null;
  if (rejection) return rejection;
  if (isFinished(current)) notifyParents(state, task, "retried");
  if (isDeferred(current) && !waitsForOwner(block, offset)) {
    enqueueTasks(state, operations.reschedule, block, [offset]);
  }
  const steps = new TaskSteps(state, block, offset);
  const returned: [StepEntry, Buffer][] = [];
  restart(steps, isForced, (step) => {
    if (step.sequence < first.sequence) {
      const hasFailed = step.state === entryState.failed;
      if (step.state === entryState.canceled || (hasFailed && isForced)) return steps.reopen(step);
      // The handler is about to act on the failures that it has seen before this step.
      if (step.flags & entryFlags.isProvisional) sendToChild(steps, step, "abandon");
      return true;
    }
    sendToChild(steps, step, "abandon");
    releaseStep(steps, step);
    if (step.kind === entryKind.wait && step.link > 0 && !options.discardsSignals)
      returned.push([{ ...step }, steps.wholeValue(step) ?? noBytes]);
    return false;
  });
  // Nothing is left to undo, so a cancel before the next start must not compensate again.
  if (isUndone && !steps.some(isStepAt)) steps.flags &= ~(stepFlags.isOpened | stepFlags.hasSteps);
  logDropped(steps, dropped);
  if (keptKeys) steps.countRestart(steps.restarts, keptKeys);
  for (const [wait, payload] of returned.sort(([a], [b]) => b.link - a.link)) {
    const signal = { number: wait.link, receivedMs: wait.finishedMs, id: "", payload };
    addSignal(steps, wait.subject, signal, true);
  }
  steps.commit();
  return null;
}
