/** steps.md: signals, suspended tasks, children and retries. step-items.ts has the workers' side. */
import { rerunOne } from "./admin.ts";
import {
  abandon,
  abandonInCleanup,
  applyEffects,
  hasCompensated,
  heal,
  reopen,
  reopenInParent,
  replyToRetries,
  reportToParent,
  retryChildren,
} from "./children.ts";
import { cancelChildren, defersEnd, hasPendingCancel, reopenFailures } from "./cleanup.ts";
import type { Call, Expected, Feature, Model } from "./model.ts";
import { executeItem, type Item, type ItemResult } from "./step-items.ts";
import {
  isEnding,
  isFinished,
  isQueued,
  isUnfinished,
  isWaiting,
  type Task,
  type TaskFields,
  unfinishedStates,
} from "./task.ts";
import {
  finishStep,
  hasFailed,
  hasWorked,
  isPending,
  parentOf,
  replaceSteps,
  type ShownStep,
  type SignalFields,
  stepsOf,
  type TaskStep,
  wouldRepeat,
} from "./task-steps.ts";

/** A read may not show yet that a time has passed, unless the task has changed since. */
function asRead(task: Task, step: TaskStep, shown: ShownStep | undefined): object {
  const own = stepsOf(task);
  const mayLag = Number(step.overdueAt) > Math.max(task.since, own.changedAt);
  const lags = mayLag && shown?.until && ["waiting", "retrying"].includes(shown.state);
  const isLeft = isFinished(task) && shown?.state === "unfinished";
  if (lags || (mayLag && isLeft)) return { name: step.name };
  const isOpen = isFinished(task) && isPending(step) && !own.signalOf(step);
  const described = own.describe(step, shown);
  if (isOpen) return { ...described, state: "unfinished", until: undefined };
  const isFirstAttempt = step.state === "retrying" && !step.attempts && step.until === undefined;
  return isFirstAttempt ? { ...described, state: "running" } : described;
}

function send(model: Model, task: Task | undefined, signal: SignalFields): Expected {
  if (!task || task.state === "deleted") return { code: "not_found" };
  const own = stepsOf(task);
  const { signalId } = signal;
  if (signalId && own.signalIds.has(signalId)) return { taskId: task.id, duplicate: true };
  if (isFinished(task) && task.state !== "failed") return { code: "already_settled" };
  if (signalId) own.signalIds.add(signalId);
  own.unread.push({ ...signal, receivedAt: model.now });
  return { taskId: task.id, duplicate: false };
}

interface Retry {
  readonly fromStep?: string;
  readonly discardSignals?: boolean;
  readonly force?: boolean;
  readonly repeat?: boolean;
  readonly compensated?: boolean;
}

function retryFinished(model: Model, task: Task, force = false): Expected {
  if (task.state === "deleted") return { code: "not_found" };
  if (!isFinished(task)) return { code: "precondition_failed" };
  const isOver = (hasCompensated(model, task) || task.isAbandoned) && task.state !== "completed";
  const isCutShort = task.ending?.isConfirmed && !task.isDecided;
  const isOwed = stepsOf(task).steps.some((step) => step.cleanup && step.provisional);
  if (!force && isOver && (isOwed || isCutShort)) return finishCleanup(model, task);
  if (!force || task.state === "completed") return rerunOne(model, task, force) ?? { id: task.id };
  const refusal = rerunKeepingSteps(model, task, force);
  if (refusal) return refusal;
  stepsOf(task).drop(
    (step) => step.state === "retrying" || (hasFailed(step) && !reopen(model, step)),
  );
  return restart(model, task, true);
}

/** A task whose work must not continue runs again only for its failed cleanup steps. */
function finishCleanup(model: Model, task: Task, named?: TaskStep): Expected {
  const { ending, isAbandoned } = task;
  const state = task.state === "failed" ? "failed" : "canceled";
  const failureReason = task.failureReason ?? undefined;
  const refusal = rerunKeepingSteps(model, task);
  if (refusal) return refusal;
  Object.assign(task, { isAbandoned });
  const { steps } = stepsOf(task);
  for (const step of named ? steps.slice(steps.indexOf(named)) : []) {
    if (step.kind !== "child" || !step.provisional) continue;
    step.provisional = undefined;
    abandon(model, step);
  }
  if (named) named.provisional = true;
  task.ending = { state, failureReason, ...ending, isConfirmed: true };
  task.ending.isFinal = true;
  abandonInCleanup(model, task);
  stepsOf(task).retriedForCleanupIn = model.step;
  const own = stepsOf(task);
  own.settle();
  own.endOverdue(model);
  const refused = own.steps.filter((step) => isPending(step) && !step.cleanup);
  for (const step of refused)
    if (step.kind !== "child" && step.kind !== "loop") finishStep(model, step, "canceled");
  // The cleanup is confirmed, so these refusals become final too.
  reopenFailures(model, task);
  cancelChildren(model, refused);
  retryChildren(model, task);
  return { id: task.id };
}

function restart(model: Model, task: Task, force = false): Expected {
  const own = stepsOf(task);
  for (const step of own.steps) if (force && step.cleanup) step.waived = true;
  own.forgetHandler();
  own.unpin();
  own.isUnwound = false;
  own.settle();
  task.isAbandoned = false;
  retryChildren(model, task);
  return { id: task.id };
}

/** Unlike a plain retry, one from a step keeps all earlier steps, and ignores what they have decided. */
function rerunKeepingSteps(
  model: Model,
  task: Task,
  force = false,
  waits = false,
): Expected | undefined {
  const own = stepsOf(task);
  const { ending, isDecided, isAbandoned } = task;
  const [, step] = parentOf(model, task) ?? [];
  replaceSteps(task);
  stepsOf(task).startsAtOnce = !waits;
  Object.assign(task, { ending: null, isDecided: false, isAbandoned: false });
  const refusal = rerunOne(model, task, force);
  replaceSteps(task, own);
  if (step) step.isUnlinked = false;
  if (refusal) Object.assign(task, { ending, isDecided, isAbandoned });
  return refusal;
}

const isHandled = (step: TaskStep) =>
  !step.provisional && (step.state === "failed" || step.state === "canceled");

function hasActed(task: Task, later: readonly TaskStep[]): boolean {
  const timeout = later.findIndex(({ state }) => state === "timed_out");
  return (
    task.isDecided ||
    task.ending?.isConfirmed ||
    later.some((step) => step.cleanup || step.hasCompensated || isHandled(step)) ||
    (timeout >= 0 && later.slice(timeout).some(hasWorked))
  );
}

/** Returns whether `compensated` can be true: the task has acted, and its cleanup was not cut short. */
function mayBeUndone(task: Task, later: readonly TaskStep[]): boolean {
  if (later.some((one) => one.cleanup && one.state !== "completed")) return false;
  if (task.state === "failed" && !task.ending) return hasActed(task, later);
  return (task.state === "failed" || task.state === "canceled") && task.isDecided;
}

/** Returns whether one of the task's last steps could take effect a second time. */
function needsRepeat(task: Task, later: readonly TaskStep[], isUndone: boolean): boolean {
  if (later.some((one) => one.child && !hasWorked(one))) return true;
  const getsNewKey = (one: TaskStep) =>
    one.kind === "run" && isHandled(one) && task.ending?.isConfirmed;
  return !isUndone && later.some((one) => hasWorked(one) || getsNewKey(one));
}

/** Returns whether dropping the task's last steps could keep work that was undone, or lose a compensation. */
function needsForce(model: Model, task: Task, later: readonly TaskStep[]): boolean {
  if (task.isAbandoned || later.some((step) => step.cleanup && step.provisional)) return true;
  const isOver = task.isDecided || task.ending?.isConfirmed;
  if (isOver && later.some((step) => step.cleanup && step.state === "failed")) return true;
  if (!hasActed(task, later)) return false;
  const isKept = (step: TaskStep) =>
    (step.kind === "loop" || hasWorked(step)) && !later.includes(step);
  return stepsOf(task).steps.some(isKept) || parentOf(model, task) !== undefined;
}

function retry(model: Model, task: Task, body: Retry): Expected {
  const { fromStep, discardSignals, force, repeat } = body;
  if (wouldRepeat(task) && !repeat) return { code: "precondition_failed" };
  if (repeat) stepsOf(task).repeatedIn = model.step;
  if (fromStep === undefined) return retryFinished(model, task, force);
  const own = stepsOf(task);
  const first = own.named(fromStep);
  if (task.state === "leased" || isEnding(task)) return { code: "precondition_failed" };
  if (task.state === "deleted" || !first) return { code: "not_found" };
  const later = own.steps.slice(own.steps.indexOf(first));
  const isFailedCleanup = first.cleanup && first.state === "failed";
  if (isFailedCleanup && !force && isFinished(task) && task.state !== "completed") {
    if (first.provisional) return retryFinished(model, task);
    const isInCleanup =
      later.every((step) => step.cleanup) && later.some((step) => step.provisional);
    if (hasCompensated(model, task) || task.isAbandoned || task.ending?.isConfirmed || isInCleanup)
      return repeat ? finishCleanup(model, task, first) : { code: "precondition_failed" };
  }
  const isCause = (step: TaskStep) =>
    !step.cleanup &&
    !later.includes(step) &&
    (step.state === "failed" || step.state === "canceled");
  if (first.cleanup && (task.ending || (force && own.steps.some(isCause))))
    return { code: "precondition_failed" };
  if (!force && needsForce(model, task, later)) return { code: "precondition_failed" };
  const isUndone = body.compensated === true && mayBeUndone(task, later);
  if (!repeat && needsRepeat(task, later, isUndone)) return { code: "precondition_failed" };
  const refusal = isFinished(task) ? rerunKeepingSteps(model, task, force, !force) : undefined;
  if (refusal) return refusal;
  if (task.state !== "ready" && !isWaiting(task)) model.enqueue(task, "reschedule");
  const dropped = own.drop((step) => later.includes(step));
  const isReopened = ({ state }: TaskStep) => state === "canceled" || (force && state === "failed");
  own.drop((step) => isReopened(step) && !reopen(model, step));
  for (const step of [...own.steps.filter((one) => one.provisional), ...dropped])
    abandon(model, step);
  if (isUndone && own.steps.length === 0) own.isOpened = false;
  const returned = discardSignals ? [] : dropped.flatMap(({ taken }) => taken ?? []);
  own.unread = [...returned.map((one) => ({ ...one, signalId: undefined })), ...own.unread];
  own.unread.sort((a, b) => a.receivedAt - b.receivedAt);
  return restart(model, task, force);
}

/** A `waiting` task shows when its first sleep or timeout ends, and a `delayed` one when it resumes. */
function updateSuspension(model: Model, task: Task): void {
  const own = stepsOf(task);
  const { suspension } = own;
  if (!suspension) return;
  // Of the children that one request ends, any may be the first.
  const hasResumed = ["ready", "leased"].includes(model.shown(task)?.state ?? "");
  const continuesAt = own.continuesAt(suspension, hasResumed ? model.now : undefined);
  suspension.resumeAt = Math.min(suspension.resumeAt, continuesAt);
  const ends = suspension.awaited.filter(isPending).flatMap(({ until }) => until ?? []);
  if (model.isDue(suspension.resumeAt)) model.enqueue(task, "resume");
  else if (task.state === "delayed") task.due = suspension.resumeAt;
  else task.due = ends.length > 0 ? Math.min(...ends) : null;
}

export const steps: Feature = (model) => ({
  routes: {
    "POST /tasks/steps"({ body, response }: Call<{ items: Item[] }, { results?: ItemResult[] }>) {
      const results = body.items.map((one, i) => executeItem(model, one, response.results?.[i]));
      // The response waits for a child in another shard, which a later item may have canceled by then.
      for (const [i, { op, taskId, name }] of model.shards > 1 ? body.items.entries() : []) {
        const [own, shown] = [stepsOf(model.task(taskId)), response.results?.[i]?.step];
        const step = op === "invoke" && shown?.state === "canceled" && own.named(name);
        const expected = results[i]?.["step"] as { state?: string } | undefined;
        if (!step || expected?.state === "canceled") continue;
        model.update();
        results[i] = { ...results[i], step: own.describe(step, shown) };
      }
      return { results };
    },
    "GET /tasks/:id/steps"({ params, response }: Call<object, ItemResult>) {
      const task = model.task(params.id);
      if (task.state === "deleted") return { code: "not_found" };
      const own = stepsOf(task);
      return {
        steps: own.steps.map((step, i) => asRead(task, step, response.steps?.[i])),
        signals: own.unread.map(({ name, signalId, payload }) => ({ name, signalId, payload })),
      };
    },
    "GET /tasks/:id/steps/:name"({ params, response }: Call<object, ShownStep>) {
      const task = model.task(params.id);
      const step = stepsOf(task).named(params.name);
      if (!step || task.state === "deleted") return { code: "not_found" };
      return { ...asRead(task, step, response) };
    },
    "POST /tasks/:id/signals": ({ params, body }: Call<SignalFields>) =>
      send(model, model.task(params.id), body),
    "POST /signals"({ body: { idempotencyKey, ...signal } }: Call<SignalFields & TaskFields>) {
      const hasKey = ({ origin, fields }: Task) =>
        origin === "client" && fields.idempotencyKey === idempotencyKey;
      return send(model, model.tasks.find(hasKey), signal);
    },
    "POST /tasks/:id/retry": ({ params, body }: Call<Retry>) =>
      retry(model, model.task(params.id), body),
  },

  defersEnd: (task, cause, state) => defersEnd(model, task, cause, state),

  hasPendingCancel,

  canceledAgain(task) {
    if (task.origin === "child" && task.ending && isEnding(task)) task.ending.isRevivable = false;
  },

  excludes: (task) => hasCompensated(model, task) || task.isAbandoned === true,

  reruns(task) {
    const doesWork = task.state !== "completed" && !task.ending?.isConfirmed;
    const waits = doesWork && !stepsOf(task).startsAtOnce && parentOf(model, task);
    return waits ? "afterOtherTasks" : undefined;
  },

  keeps: (task) => parentOf(model, task) !== undefined,

  reschedules(task, wakes) {
    if (task.state !== "waiting") return undefined;
    const awaited = stepsOf(task).suspension?.awaited ?? [];
    const sleeps = wakes ? awaited.filter(({ kind }) => kind === "sleep") : [];
    const [first] = sleeps.sort((a, b) => Number(a.until) - Number(b.until));
    if (first) finishStep(model, first, "completed");
    return first !== undefined;
  },

  moved(task, from, cause) {
    if (from === "completed") {
      replaceSteps(task);
      task.ending = null;
      task.isAbandoned = false;
      const [, step] = parentOf(model, task) ?? [];
      if (step && cause === "retry") step.isUnlinked = true;
    }
    const own = stepsOf(task);
    if (cause === "reschedule" && from === "delayed" && own.suspension) {
      for (const step of own.steps) if (step.state === "retrying") step.until = undefined;
    }
    own.suspension = null;
    own.isInterrupted ||= own.isWorking;
    own.isWorking = false;
    own.isOutdated = false;
    if (cause === "retry") {
      reopenFailures(model, task);
      retryChildren(model, task);
      reopenInParent(model, task);
    }
    if (task.state === "failed") heal(model, task);
    // A superseded task is canceled by the same move that would return it to its queue.
    if (!task.ending && !(task.isSuperseded && isQueued(task))) own.isUnwound = false;
    if (task.state === "completed") task.isAbandoned = false;
    if (task.state === "completed" || (!task.ending && isUnfinished(task))) task.isDecided = false;
    if (isUnfinished(task) || !unfinishedStates.some((state) => state === from)) return;
    // The report describes the task at its end, which its children have yet to learn of.
    reportToParent(model, task);
    if (task.state === "canceled" || task.state === "deleted") cancelChildren(model, own.steps);
  },

  update() {
    do applyEffects(model);
    while (replyToRetries(model));
    for (const task of model.tasks) {
      stepsOf(task).endOverdue(model);
      updateSuspension(model, task);
    }
  },
});
