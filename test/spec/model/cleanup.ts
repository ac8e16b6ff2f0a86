/** step-protocol.md, "Failures" and "Cleanup": how a task with steps ends. */
import { abandon, abandonInCleanup, cancelChild, hasParent, later, reopen } from "./children.ts";
import type { Expected, Model } from "./model.ts";
import type { Cause, Ending, Task } from "./task.ts";
import { finishStep, hasFailed, isPending, refuses, stepsOf, type TaskStep } from "./task-steps.ts";

const stepsHaveChanged = { code: "precondition_failed" };

export function cancelChildren(model: Model, steps: readonly TaskStep[]): void {
  for (const step of steps) cancelChild(model, step, "parent");
}

function needsCleanup(task: Task, state: Ending["state"]): boolean {
  const { isOpened, isUnwound, hasFailureHook } = stepsOf(task);
  return state === "failed" && isUnwound ? hasFailureHook : isOpened;
}

/** steps.md, "Child tasks": a canceled child without steps finishes its attempt, and counts if that succeeds. */
export const hasPendingCancel = (task: Task) =>
  task.state === "leased" && task.ending?.state === "canceled" && !stepsOf(task).isOpened;

/** Returns whether a task that is about to end stays unfinished for its cleanup. */
export function defersEnd(model: Model, task: Task, cause: Cause, state: Ending["state"]): boolean {
  const { ending, failureReason, crashes } = task;
  if (ending && state === "canceled") return true;
  if (hasPendingCancel(task)) return false;
  const own = stepsOf(task);
  const isRepeating = own.isInterrupted && !ending?.isConfirmed;
  const keepsLease = task.state === "leased" && cause === "cancel";
  const isDue = needsCleanup(task, state) || (keepsLease && hasParent(model, task));
  if (ending ? ending.canFail && !isRepeating : !isDue) return false;
  const isReported = ending && !ending.canFail && !own.isWorking;
  if (state === "failed" && !isReported) own.settle();
  if (ending) ending.canFail = true;
  else task.ending = { state, failureReason: failureReason ?? undefined };
  if (!ending) own.beforeCleanup = [...own.steps];
  task.attempts = keepsLease ? 1 : 0;
  task.hasStarted = true;
  if (!keepsLease) {
    model.move(task, state === "failed" ? "cleanupAfterFailure" : "cleanup", "ready");
    task.isResumed = true;
  }
  if (cause === "leaseExpiry") task.crashes = crashes;
  stepsOf(task).endOverdue(model);
  const refused = stepsOf(task).steps.filter((step) => isPending(step) && refuses(task, step));
  const mayRun = ({ kind, until }: TaskStep) =>
    kind === "run" && until === undefined && (own.isWorking || own.isInterrupted);
  for (const step of ending ? [] : refused) {
    if (step.kind !== "child" && step.kind !== "loop" && !mayRun(step))
      finishStep(model, step, "canceled");
  }
  if (!ending) abandonInCleanup(model, task);
  // The leases of the children may expire at the same instant.
  if (cause === "leaseExpiry") later(model, () => cancelChildren(model, refused));
  else cancelChildren(model, refused);
  return true;
}

export function confirm(model: Model, task: Task, names: readonly string[]): Expected {
  const { steps } = stepsOf(task);
  const named = steps.filter((step) => hasFailed(step) && names.includes(step.name));
  if (named.length < new Set(names).size) return stepsHaveChanged;
  for (const step of steps) {
    if (!step.provisional || !(named.includes(step) || refuses(task, step))) continue;
    step.provisional = undefined;
    abandon(model, step);
  }
  if (task.ending) {
    task.ending.isConfirmed = true;
    task.isDecided = false;
  }
  return {};
}

export interface Finish {
  readonly outcome?: "threw" | "failed" | "cleaned_up" | "yielded";
  readonly name?: string;
  readonly hasBranches?: boolean;
  readonly hasRunningSteps?: boolean;
}

export function finishHandler(model: Model, task: Task, item: Finish): Expected {
  const { outcome, name, hasBranches } = item;
  if (outcome === "cleaned_up") return endCleanup(model, task);
  const own = stepsOf(task);
  const step = own.named(name);
  if (outcome === "failed" && !(step && hasFailed(step))) return stepsHaveChanged;
  own.isWorking &&= item.hasRunningSteps === true;
  if (outcome === "yielded") return {};
  if (outcome === "failed" && step) {
    if (step.kind === "run") task.attempts = task.maxAttempts;
    for (const other of own.steps) other.isCause = other === step;
    if (step.cleanup && !task.ending) own.pinCompensation();
    task.isDecided ||= !own.steps.some(({ provisional }) => provisional);
  } else if (step) {
    own.unpin();
    step.pinned = true;
  }
  if (!task.ending && !hasBranches) own.isUnwound = true;
  return {};
}

/** A task that has only had cleanup steps starts from the top when it is retried. */
function endCleanup(model: Model, task: Task): Expected {
  const { ending } = task;
  if (!ending) return { code: "invalid_argument" };
  const own = stepsOf(task);
  const hasWorked = own.steps.some(({ cleanup }) => !cleanup);
  const isOwing = own.steps.some(({ cleanup, provisional }) => cleanup && provisional);
  if (hasWorked) task.isDecided ||= ending.isConfirmed === true && !isOwing;
  else {
    own.steps = [];
    own.settle();
  }
  task.failureReason = ending.failureReason ?? null;
  model.move(task, "endCleanup", ending.state);
  if (!hasWorked) task.ending = null;
  return {};
}

/** steps.md, "Retrying a task": the failures on which the handler has not acted are reopened. */
export function reopenFailures(model: Model, task: Task): void {
  const own = stepsOf(task);
  if (!task.ending?.isConfirmed) {
    task.ending = null;
    own.settle();
  }
  const isOpen = (step: TaskStep) => step.provisional && !refuses(task, step);
  if (own.steps.some((step) => isOpen(step) && own.beforeCleanup.includes(step))) {
    if (task.ending && own.isUnwound) task.ending.isFinal = true;
    own.isUnwound = false;
  }
  own.drop((step) => {
    const isOver = step.state === "retrying" || (isOpen(step) && !reopen(model, step));
    if (!isOver || step.kind !== "run" || !step.cleanup || task.ending) return isOver;
    Object.assign(step, { state: "retrying", attempts: 0, error: undefined, until: undefined });
    return false;
  });
  own.forgetHandler();
}
