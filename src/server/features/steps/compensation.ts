/**
 * Keeps a retry from continuing work that a compensation may have undone. Which steps it has undone is
 * unknown, so that is assumed of all before it, also in the task's parents and children.
 */
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { col, isFinished, taskState } from "../../../engine/queue/state/block.ts";
import { endingFlags, stepFlags } from "./column.ts";
import {
  type EntryTest,
  entryFlags,
  entryKind,
  entryState,
  hasFlag,
  isOpenFailureAt,
  isStepAt,
  isWaitingAt,
  kindOf,
  ofKind,
  type StepEntry,
} from "./entry.ts";
import { decodeStepName } from "./names.ts";
import type { TaskSteps } from "./state.ts";
import { sendToChild } from "./watchers.ts";

/** The error of a step's start time, which is derived from the duration that its worker has measured. */
const roundingMs = 2;

const listedStepsMax = 10;

export const inProgress = "the task is in progress, perhaps after an earlier retry";

const forceWarning = "force continues work that was undone, and can ship a refunded order";

/** Names the steps after the failure, because only the operator knows what they have undone. */
function actionsOf(steps: readonly StepEntry[]): string {
  const failedAt = steps.findIndex(isHandledFailure);
  const actions = steps.filter(
    (step, i) =>
      step.flags & entryFlags.hasCompensated ||
      (hasWorked(step) && (isCleanup(step) || (failedAt >= 0 && i > failedAt))),
  );
  return actions.length === 0 ? "" : `, with ${listed(actions)}`;
}

export function taskHasActed(steps: readonly StepEntry[]): QueueError {
  const [first] = steps;
  const child = steps.find(
    (step) => step.child && step.subject && step.state === entryState.failed,
  );
  return new QueueError(
    "precondition_failed",
    `the task or one of its children has already acted on the failure${actionsOf(steps)}, and may need no retry: ` +
      (child
        ? `only if a child's own cleanup has failed, retry that child, such as ${child.subject}; `
        : "") +
      `if that was a compensation of all its work, you can repeat the work from its first step${first ? `, ${quoted(first)}` : ""} (fromStep with compensated, --from-step --compensated); ` +
      "only if it has undone nothing, such as an alert, continue with force",
  );
}

export const parentHasActed = new QueueError(
  "precondition_failed",
  "the task's parent has already acted on the failure, for example by a compensation, or has entered its cleanup: " +
    `retry the parent instead, or start it over from its first step (fromStep, --from-step); ${forceWarning}`,
);

/** Replaces the refusal of a retry if the task's cleanup has failed, which the advice to use force would abandon. */
export function withFailedCleanup(error: QueueError, steps: readonly StepEntry[]): QueueError {
  const failed = steps.filter(isFailedCleanup);
  if (failed.length === 0) return error;
  return new QueueError(
    error.code,
    `the cleanup has failed in ${listed(failed)}: unless a later step or a hook has replaced a failed one or undone the work, ` +
      "retry from it (fromStep, --from-step)",
  );
}

/**
 * Refuses to repeat a failed cleanup step on which the task has acted: a `catch` looks like a `finally`, and a
 * shipment that must finish looks like a compensation.
 */
export function mayBeReplaced(failed: StepEntry, steps: readonly StepEntry[]): QueueError {
  const later = steps.filter((step) => step.sequence > failed.sequence && hasWorked(step));
  return new QueueError(
    "precondition_failed",
    `the task has gone on after the cleanup step ${quoted(failed)} failed${later.length > 0 ? `, with ${listed(later)}` : ""}: ` +
      "if that has undone the work or replaced this step, do not retry, which could ship a refunded order or compensate twice; " +
      `only if ${quoted(failed)} is still due, confirm with repeat, which runs no completed step again`,
    { field: "repeat" },
  );
}

export const taskHasCompleted = new QueueError(
  "precondition_failed",
  "the task has completed, perhaps after an earlier retry, and its steps would take effect a second time: retry with repeat if that is intended",
  { field: "repeat" },
);

const isOpenChildAt: EntryTest = (row, at) =>
  kindOf(row, at) === entryKind.child &&
  (isWaitingAt(row, at) || isOpenFailureAt(row, at)) &&
  !hasFlag(row, at, entryFlags.isCleanup | entryFlags.precedesCleanup);

export const isCompensation = ({ flags }: StepEntry): boolean =>
  (flags & (entryFlags.isCleanup | entryFlags.hasCompensated)) !== 0;

/** Called when a cleanup step begins. The failures of earlier children are final, even if the handler never sees them. */
export function noteCleanup(steps: TaskSteps): void {
  // `confirm` does this for the cleanup of a whole task.
  if (steps.flags & endingFlags) return;
  steps.update(isOpenChildAt, (step) => {
    if (isOpenFailure(step)) sendToChild(steps, step, "abandon");
    step.flags = (step.flags | entryFlags.precedesCleanup) & ~entryFlags.isProvisional;
    return true;
  });
}

/**
 * Called when only cleanup steps hold up a handler. An error outside steps may have led it there, and a replay
 * without that error must not continue the work that it has undone.
 */
export function pinCompensation(steps: TaskSteps): void {
  if (steps.flags & endingFlags) return;
  const last = steps.select(isStepAt).findLast((step) => !isCleanup(step) || hasWorked(step));
  if (!last || !isCleanup(last)) return;
  steps.clearFlag(entryFlags.isPinned);
  steps.updateStep(last.name, (step) => {
    step.flags |= entryFlags.isPinned;
  });
}

function hasWorked({ kind, state, count }: StepEntry): boolean {
  if (kind === entryKind.loop) return count > 0 || state === entryState.completed;
  return (kind === entryKind.run || kind === entryKind.child) && state === entryState.completed;
}

export const isOpenFailure = ({ flags }: StepEntry) => (flags & entryFlags.isProvisional) !== 0;

export const isCleanup = ({ flags }: StepEntry) => (flags & entryFlags.isCleanup) !== 0;

export const isFailedCleanup = (step: StepEntry) =>
  isCleanup(step) && step.state === entryState.failed;

const isHandledFailure = (step: StepEntry) =>
  (step.state === entryState.failed || step.state === entryState.canceled) && !isOpenFailure(step);

/** Returns whether the handler has had no outcome from the step on which it could have acted. */
const isOpen = (step: StepEntry) => step.state === entryState.waiting || isOpenFailure(step);

/** Returns whether the steps may include a compensation, or a hook has run after them. */
function mayCompensate({ flags }: TaskSteps, dropped: readonly StepEntry[]): boolean {
  const timeout = dropped.findIndex(({ state }) => state === entryState.timedOut);
  return (
    (flags & (stepFlags.isDecided | stepFlags.isEndConfirmed)) !== 0 ||
    (timeout >= 0 && dropped.slice(timeout).some(hasWorked)) ||
    dropped.some((step) => isHandledFailure(step) || isCompensation(step))
  );
}

const refusal = (text: string) =>
  new QueueError("precondition_failed", text, { field: "fromStep" });
export const quoted = ({ name }: StepEntry) => JSON.stringify(decodeStepName(name));

function listed(steps: readonly StepEntry[]): string {
  const more = steps.length > listedStepsMax ? ` and ${steps.length - listedStepsMax} more` : "";
  const names = steps.slice(0, listedStepsMax).map(quoted).join(", ");
  return `the ${steps.length === 1 ? "step" : "steps"} ${names}${more}`;
}

const nothingToRepeat = refusal(
  "the step belongs to the cleanup and has not failed, so there is nothing to repeat",
);

/** Refuses a forced retry that names a cleanup step, but would take back the failure that has led to it. */
export function checkForcing(steps: TaskSteps, first: StepEntry): QueueError | null {
  if (!isCleanup(first)) return null;
  const isReopened = (step: StepEntry) =>
    step.sequence < first.sequence &&
    !isCleanup(step) &&
    (isHandledFailure(step) || isOpenFailure(step));
  const cause = steps.select(isStepAt).find(isReopened);
  if (!cause && !(steps.flags & endingFlags)) return null;
  return refusal(
    `force would continue the task's work instead of the cleanup step ${quoted(first)}: if that is intended, retry ${cause ? `from the step ${quoted(cause)}` : "without fromStep"}`,
  );
}

/** Returns why a retry needs `force` to drop the task's last steps, or null. */
export function checkDropping(steps: TaskSteps, dropped: readonly StepEntry[]): QueueError | null {
  const { flags } = steps;
  const first = dropped[0] as StepEntry;
  if (flags & stepFlags.isAbandoned) return parentHasActed;
  const isOver = flags & (stepFlags.isDecided | stepFlags.isEndConfirmed);
  const owed = dropped.find((step) =>
    isOpenFailure(step) ? isCleanup(step) : isOver && isFailedCleanup(step),
  );
  if (owed && steps.block.get(col.STATE, steps.offset) === taskState.completed)
    return refusal(
      `the task has completed although its cleanup step ${quoted(owed)} has failed: do that step's work in a new task; force drops it`,
    );
  if (owed)
    return refusal(
      `the cleanup step ${quoted(owed)} has failed: retry ${isOpenFailure(owed) ? "without fromStep" : "from that step"} to finish it, unless a later step or a hook has replaced it or undone the work; force drops it`,
    );
  if (isCleanup(first) && flags & endingFlags) return nothingToRepeat;
  if (!mayCompensate(steps, dropped)) return null;
  const isKeptWork = (step: StepEntry) =>
    step.sequence < first.sequence && (hasWorked(step) || step.kind === entryKind.loop);
  const work = steps.select(isStepAt).find(isKeptWork);
  const cause =
    "the task has acted on a failure or a timeout, or run a cleanup, which may have undone";
  if (work && isCleanup(first) && hasWorked(first)) return nothingToRepeat;
  if (work)
    return refusal(
      `${cause} the earlier step ${quoted(work)}: to start over, retry from that step; ${forceWarning}`,
    );
  if ((flags & stepFlags.isWatched) === 0) return null;
  return refusal(
    `${cause} a step of its parent: retry with force if it has not, or else the parent from its first step`,
  );
}

/** Returns whether a task has ended after a whole compensation, as far as the server can tell. */
export function mayBeUndone(steps: TaskSteps, dropped: readonly StepEntry[]): boolean {
  const { block, offset, flags } = steps;
  const current = block.get(col.STATE, offset);
  if (current !== taskState.failed && current !== taskState.canceled) return false;
  const hadCleanup = current === taskState.canceled || (flags & endingFlags) !== 0;
  return (
    (!hadCleanup || (flags & stepFlags.isDecided) !== 0) &&
    dropped.filter(isCleanup).every(({ state }) => state === entryState.completed) &&
    mayCompensate(steps, dropped)
  );
}

/** Returns the failed steps whose effect, if they had one, a later step or a cleanup may have undone. */
function failuresActedOn({ flags }: TaskSteps, dropped: readonly StepEntry[]): StepEntry[] {
  const lastWork = dropped.findLast(hasWorked)?.sequence ?? 0;
  return dropped.filter(
    (step) =>
      isHandledFailure(step) && (flags & stepFlags.isEndConfirmed || step.sequence < lastWork),
  );
}

/**
 * Returns why a retry needs `repeat` or `compensated` to drop the task's last steps, or null. Only the operator
 * knows whether a step was a refund or an alert.
 */
export function checkRepeating(
  steps: TaskSteps,
  dropped: readonly StepEntry[],
  isCompensated: boolean,
) {
  const refuse = (field: string, repeated: readonly StepEntry[], advice: string) => {
    const text = `${listed(repeated)} could take effect a second time${advice}`;
    return new QueueError("precondition_failed", text, { field });
  };
  const needsRepeat = (repeated: readonly StepEntry[], cause: string) =>
    refuse("repeat", repeated, `, and ${cause}: retry with repeat if that is intended`);
  const failures = new Set(
    failuresActedOn(steps, dropped).filter(({ kind }) => kind === entryKind.run),
  );
  const work = dropped.filter(
    (step) => hasWorked(step) || failures.has(step) || (step.child && step.subject !== ""),
  );
  if (work.length === 0) return null;
  if (!isFinished(steps.block.get(col.STATE, steps.offset))) return needsRepeat(work, inProgress);
  const children = work.filter((step) => step.kind === entryKind.child && !hasWorked(step));
  if (children.length > 0)
    return needsRepeat(
      children,
      "a child may have left work that was not undone, or a failed cleanup that its own retry finishes",
    );
  if (!mayBeUndone(steps, dropped))
    return needsRepeat(work, "the task has not finished a compensation");
  if (isCompensated) return null;
  return refuse(
    "compensated",
    work,
    `: retry with compensated if the task has undone its work${actionsOf(dropped)}`,
  );
}

/**
 * Returns the steps that keep their idempotency keys when these are dropped; null = all. A step keeps its key
 * if it may have taken effect, and is neither compensated nor meant to be repeated.
 */
export function keptKeysOf(steps: TaskSteps, dropped: readonly StepEntry[]): string[] | null {
  const first = dropped[0] as StepEntry;
  const isEndConfirmed = (steps.flags & stepFlags.isEndConfirmed) !== 0;
  // A parallel step is stored when it ends, and so may merely seem to follow the first.
  const isRepeated = mayCompensate(steps, dropped)
    ? () => true
    : (step: StepEntry) =>
        step === first || (!isOpen(first) && step.startedMs + roundingMs >= first.finishedMs);
  const renewed = new Set(
    dropped
      .filter((step) => hasWorked(step) && isRepeated(step))
      .concat(failuresActedOn(steps, dropped)),
  );
  if (renewed.size === 0 && !isEndConfirmed) return null;
  const loops = [...renewed].filter(({ kind }) => kind === entryKind.loop);
  const isInLoop = (name: string) => loops.some((loop) => name.startsWith(`${loop.name}/`));
  const runs = steps.select(ofKind(entryKind.run));
  const own = runs.filter(
    (step) => !hasWorked(step) || (step.sequence > first.sequence && !isInLoop(step.name)),
  );
  const earlier = [...steps.restarts.keys()].filter((name) => name !== "" && !isInLoop(name));
  const kept = new Set([...earlier, ...own.map(({ name }) => name)]);
  for (const { name } of renewed) kept.delete(name);
  return [...kept].slice(-constants.stepsPerTask);
}
