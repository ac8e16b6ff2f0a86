/** steps.md, "Child tasks" and "Retrying a task": what parents and children do to each other. */
import { cancel, rerun } from "./admin.ts";
import type { Model } from "./model.ts";
import {
  isEnding,
  isFinished,
  isUnfinished,
  isWaiting,
  type Task,
  type TaskFields,
  toMs,
} from "./task.ts";
import {
  finishStep,
  hasFailed,
  isPending,
  parentOf,
  refuses,
  stepsOf,
  type TaskStep,
} from "./task-steps.ts";

/** What follows from a request once it has moved all the tasks that it names. */
const effects = new WeakMap<Model, (() => void)[]>();

export function later(model: Model, effect: () => void): void {
  effects.set(model, [...(effects.get(model) ?? []), effect]);
}

export function applyEffects(model: Model): void {
  for (let next = effects.get(model)?.shift(); next; next = effects.get(model)?.shift()) next();
}

const keyNameOf = ({ queue, fields }: Task) => `${queue} ${fields.fairnessKey}`;

/** Returns whether a child has the key of an ancestor in the same queue, and so runs as a part of it. */
export function sharesKeyWithAncestor(model: Model, child: Task): boolean {
  return parentOf(model, child)?.[1].held?.includes(keyNameOf(child)) === true;
}

/** Returns until when the failed children of a task need it. */
export function neededUntil(task: Task): number {
  const failed = stepsOf(task).steps.filter(({ state }) => state === "failed");
  return Math.max(0, ...failed.map(({ retainedUntil = 0 }) => retainedUntil));
}

/** Creates the child of a step. Returns the code of the error, if any. */
export function createChild(model: Model, parent: Task, step: TaskStep, given: TaskFields) {
  const own = parent.fields.fairnessKey === undefined ? [] : [keyNameOf(parent)];
  step.held = [...(parentOf(model, parent)?.[1].held ?? []), ...own];
  const isHeld = (fairnessKey: string | undefined) =>
    step.held?.includes(`${given.queue} ${fairnessKey}`) && model.settings(given.queue).ordered;
  const inherited = { ...given, priority: parent.priority };
  const inherits = given.priority === undefined && !model.rejection(inherited, true);
  const parentKey = isHeld(parent.fields.fairnessKey) ? undefined : parent.fields.fairnessKey;
  const fields = { ...(inherits ? inherited : given), fairnessKey: given.fairnessKey ?? parentKey };
  const code = isHeld(given.fairnessKey) ? "invalid_argument" : model.rejection(fields, true);
  if (code) return code;
  const due = model.now + toMs(fields.delaySeconds);
  step.child = model.create({ name: fields.payload, origin: "child", fields, due });
  return undefined;
}

/** The child whose parent is canceling it. That precedes the end of a step which is dropped. */
let beingCanceled: Task | null = null;

export const hasParent = (model: Model, task: Task) =>
  task === beingCanceled || parentOf(model, task) !== undefined;

function cancelForParent(model: Model, child: Task): void {
  const wasEnding = isEnding(child);
  beingCanceled = child;
  cancel(model, child);
  beingCanceled = null;
  if (!wasEnding && isEnding(child) && child.ending) child.ending.isRevivable = true;
}

export function cancelChild(model: Model, step: TaskStep, reason: TaskStep["cancelReason"]): void {
  if (!step.child || !isPending(step)) return;
  if (reason !== "parent" || !step.cancelReason) step.cancelReason = reason;
  cancelForParent(model, step.child);
}

/** Keeps the child of a step from running again, and the children through which it has failed. */
export function abandon(model: Model, { child, isUnlinked }: TaskStep): void {
  if (!child || isUnlinked || child.state === "completed" || child.state === "deleted") return;
  child.isAbandoned = true;
  const { steps } = stepsOf(child);
  const waiting = steps.filter((step) => isUnfinished(child) && isPending(step) && !step.cleanup);
  for (const step of steps) if (step.provisional) abandon(model, step);
  cancelForParent(model, child);
  for (const step of waiting) abandon(model, step);
}

/** Returns whether a task has acted on its failure, or a child has whose step its retry would reopen. */
export function hasCompensated(model: Model, task: Task): boolean {
  const { steps, changedAt } = stepsOf(task);
  // A timeout counts once it is stored: by a request of the handler, or by an end with a cleanup or children.
  const storedAt = task.ending || steps.some(({ child }) => child) ? task.since : changedAt;
  const isUnseen = ({ state, finishedAt = 0 }: TaskStep) =>
    state === "timed_out" && isFinished(task) && finishedAt > storedAt;
  const isOwing = steps.some(({ cleanup, provisional }) => cleanup && provisional);
  const isHandled = (step: TaskStep) =>
    !step.cleanup &&
    !isPending(step) &&
    step.state !== "completed" &&
    !step.provisional &&
    !isUnseen(step);
  if (isOwing && parentOf(model, task) && (task.ending?.isConfirmed || steps.some(isHandled)))
    return true;
  const isOpen = (step: TaskStep) => step.provisional && step.hasCompensated;
  return task.isDecided || (!task.ending?.isConfirmed && stepsOf(task).steps.some(isOpen));
}

/** A cleanup step makes the failures of the children before it final. */
export function noteCleanup(model: Model, task: Task): void {
  for (const step of task.ending ? [] : stepsOf(task).steps) {
    const isOpenChild = step.kind === "child" && (isPending(step) || step.provisional);
    if (step.cleanup || !isOpenChild) continue;
    if (step.provisional) abandon(model, step);
    Object.assign(step, { precedesCleanup: true, provisional: undefined });
  }
}

const isEnded = (parent: Task, step: TaskStep) =>
  refuses(parent, step) || parent.state === "canceled";

function finishWithChild(model: Model, parent: Task, step: TaskStep, child: Task): void {
  const childState = child.state === "deleted" ? "canceled" : child.state;
  const failure = childState === "canceled" && isEnded(parent, step) ? "canceled" : "failed";
  finishStep(model, step, childState === "completed" ? "completed" : failure);
  step.childState = childState;
  step.childFailureReason = child.failureReason ?? undefined;
  step.result = child.result;
  const seconds =
    childState === "failed" ? model.option(child.fields, "failedRetentionSeconds") : 0;
  step.retainedUntil = Math.max(seconds && model.now + toMs(seconds), neededUntil(child));
  step.hasCompensated =
    (childState === "failed" || child.state === "canceled") && hasCompensated(model, child);
  const isFinal =
    (step.precedesCleanup && step.state === "failed") ||
    step.cancelReason === "handler" ||
    (refuses(parent, step) && parent.ending?.isConfirmed);
  if (isFinal) step.provisional = undefined;
  if (isFinal || parent.isAbandoned) later(model, () => abandon(model, step));
  else abandonInCleanup(model, parent);
}

/** The children that have ended run again only with a parent in its cleanup, unless the same request purges that. */
export function abandonInCleanup(model: Model, parent: Task): void {
  later(model, () => {
    for (const step of parent.state === "deleted" ? [] : stepsOf(parent).steps)
      if (step.provisional && refuses(parent, step)) abandon(model, step);
  });
}

/** Returns whether a child that has just ended runs again if its parent was retried in the meantime. */
function isRevivable(model: Model, child: Task): boolean {
  if (child.state !== "canceled") return child.state === "deleted";
  const known = child.ending?.isRevivable ?? false;
  return known === "unknown" ? model.shown(child)?.state !== "canceled" : known;
}

export function reportToParent(model: Model, child: Task): void {
  const [parent, step] = parentOf(model, child) ?? [];
  if (!parent || !step) return;
  // A forced child has ended again.
  if (hasFailed(step) && !step.provisional) later(model, () => abandon(model, step));
  if (!isPending(step)) return;
  if (isRevivable(model, child) && step.cancelReason === "parent" && !isEnded(parent, step)) {
    Object.assign(step, { cancelReason: undefined, precedesCleanup: false });
    retryChildren(model, parent);
  } else finishWithChild(model, parent, step, child);
}

/** Takes back the failure of a step. Returns false if the step begins again instead. */
export function reopen({ now }: Model, step: TaskStep): boolean {
  Object.assign(step, { state: "waiting", finishedAt: undefined, provisional: undefined });
  step.reopenedAt = now;
  step.isReplaceable = false;
  if (step.kind !== "child") return step.kind !== "run" && step.until !== undefined;
  Object.assign(step, { childState: undefined, childFailureReason: undefined });
  Object.assign(step, { cancelReason: undefined, precedesCleanup: false, hasCompensated: false });
  step.until = step.timeoutMs === undefined ? undefined : now + step.timeoutMs;
  return step.child !== undefined;
}

function restartHandler(model: Model, task: Task): void {
  const own = stepsOf(task);
  own.isOutdated ||= task.state === "leased";
  if (model.shards > 1) own.changedByChildIn = model.step;
  if (own.suspension) model.enqueue(task, "resume");
}

/** Retries the children of the steps that a task's retry has reopened. */
export function retryChildren(model: Model, parent: Task): void {
  later(model, () => {
    for (const step of stepsOf(parent).steps.filter(isPending)) {
      const { child } = step;
      step.isReplaceable ||= stepsOf(parent).repeatedIn === model.step;
      if (!child || isUnfinished(child) || parent.state === "deleted") continue;
      if (child.state === "deleted" && step.isReplaceable) {
        stepsOf(parent).drop((other) => other === step);
        restartHandler(model, parent);
        continue;
      }
      if (child.state === "deleted") {
        const purged = { ...child, failureReason: null, result: undefined };
        finishWithChild(model, parent, step, purged);
        continue;
      }
      step.isUnlinked = false;
      child.isAbandoned = false;
      if (child.state === "completed" || rerun(model, [child]) === 0)
        finishWithChild(model, parent, step, child);
      // A cancel that has followed the retry of the parent follows it to the child too.
      else if (step.cancelReason) cancelForParent(model, child);
    }
  });
}

/** Returns whether a task has failed through the step of a child, and that step is no longer failed. */
export function isHealed(model: Model, task: Task): boolean {
  if (task.state !== "failed") return false;
  const { steps } = stepsOf(task);
  const retried = steps.filter((step) => step.owesReply && isPending(step));
  const seen = retried.find(({ wasAwaited, pinned }) => wasAwaited || pinned);
  const cause = steps.find(({ isCause }) => isCause) ?? seen;
  const isReopened = cause?.state === "waiting" || cause?.state === "completed";
  // Otherwise the task's own parent could compensate beside the retried child.
  const mustRun = retried.length > 0 && parentOf(model, task) !== undefined;
  return mustRun || (cause?.kind === "child" && isReopened);
}

export function heal(model: Model, task: Task): void {
  const retry = () => {
    if (isHealed(model, task) && rerun(model, [task]) === 0) stepsOf(task).vetoedIn = model.step;
  };
  // Its parent's `abandon` comes first if that is in the same shard.
  later(model, model.shown(task)?.state === "failed" ? () => later(model, retry) : retry);
}

/** Lets the step of a child that was retried wait again, unless its parent has acted on the failure. */
export function reopenInParent(model: Model, child: Task): void {
  later(model, () => {
    const [parent, step] = parentOf(model, child) ?? [];
    if (!parent || !step || isFinished(child)) return;
    if (stepsOf(child).retriedForCleanupIn === model.step) return;
    step.owesReply = true;
    if (!step.provisional) return heal(model, parent);
    if (refuses(parent, step) && !isFinished(parent)) return abandon(model, step);
    reopen(model, step);
    restartHandler(model, parent);
    heal(model, parent);
  });
}

const waitsForParent = (task: Task) => task.origin === "child" && isWaiting(task);

/** Returns whether the work of a retried child has been compensated, or could be at any time. */
function isUnwanted(model: Model, parent: Task, step: TaskStep): boolean {
  if (!isPending(step)) return step.state !== "completed";
  if (step.precedesCleanup) return true;
  if (!isFinished(parent) || parent.state === "completed") return false;
  if (step.cleanup) return parent.isAbandoned === true;
  const isReplaced = stepsOf(parent).vetoedIn === model.step && !hasCompensated(model, parent);
  return isReplaced || parentOf(model, parent) !== undefined;
}

/** Accepts or refuses the retries of children whose parents can tell. Returns whether a task has changed. */
export function replyToRetries(model: Model): boolean {
  let hasChanged = false;
  for (const child of model.tasks) {
    const [parent, step] = parentOf(model, child) ?? [];
    if (parent && (waitsForParent(parent) || stepsOf(parent).isOutdated)) continue;
    if (step) step.owesReply = false;
    if (!waitsForParent(child)) continue;
    hasChanged = true;
    if (parent && step && isUnwanted(model, parent, step)) {
      if (isPending(step) && isEnded(parent, step)) step.cancelReason ??= "parent";
      abandon(model, step);
    } else model.enqueue(child, "retryAccepted");
  }
  return hasChanged;
}
