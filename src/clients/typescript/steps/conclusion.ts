/** What an execution does when its handler has returned or thrown: report that, and clean up. */
import { constants } from "../../../common/base/constants/index.ts";
import type { finishOutcomes } from "../../../common/base/task/steps.ts";
import { describeThrown } from "../error-text.ts";
import {
  FailTask,
  isFinalFailure,
  markFinalFailure,
  PostponeTask,
  RetryTask,
  TaskFailedError,
} from "../errors.ts";
import { realTimers } from "../system.ts";
import { type StepExecution, yielded } from "./execution.ts";
import { type Ending, fieldsOf, neverSettles, type StoredStep } from "./link.ts";
import { markStepError, originOf } from "./step-errors.ts";

export interface HandlerOutcome {
  readonly hasThrown: boolean;
  /** What the handler has returned or thrown. */
  readonly value: unknown;
}

/** Stands for the outcome of a handler that is not run, because only its hook is left. */
export const skippedHandler = Symbol("skipped");

/**
 * Returns the outcome with which the worker settles the task. It never resolves if the task is given up,
 * unless the execution continues.
 */
export async function conclude(
  execution: StepExecution,
  given: HandlerOutcome,
): Promise<HandlerOutcome> {
  try {
    if (given.hasThrown) execution.claimBranches(given.value);
    // The next attempt would have continued the work, so this one may not have reached its cleanup.
    const isCutShort = given.hasThrown && isRetried(execution, given.value);
    let outcome = await drain(execution, given);
    if (execution.log.generation === null) return outcome;
    if (execution.log.ending === null && outcome.hasThrown) await report(execution, outcome.value);
    // A result is an action on the failures that the handler has caught.
    else if (execution.log.ending === null && execution.hasUnconfirmedChild)
      await execution.confirm();
    const { ending } = execution.log;
    // After a probe, only another execution can clean up.
    if (ending === null || execution.phase === "probing") return outcome;
    if (!ending.final && isUndisturbed(execution, outcome)) return outcome;
    const { hasSeenEnding } = execution;
    const broken = brokenCleanup(execution, outcome, ending);
    const origin = outcome.hasThrown ? originOf(outcome.value) : undefined;
    if (!ending.unwound) await execution.unwindBranches(origin?.name, origin === null);
    const lost = execution.branchFailures.at(0);
    let failure = origin?.isCleanup ? outcome : lost && failureOf(lost);
    if (!hasUnwound(execution, outcome, hasSeenEnding)) return await reported(execution, outcome);
    if (isCutShort) return await reported(execution, withoutBackoff(outcome));
    if (failure && execution.owesCleanup) {
      // The hook waits for the retry of an owed step after a cancel, or if that could complete the task.
      const isOver = execution.wasRefused || origin?.isCleanup === false;
      if (isOver) await execution.confirm();
      if (!isOver || ending.state === "canceled") return await reported(execution, failure);
    }
    failure ??= await checkUnwinding(execution, broken);
    execution.isCleanupOver = true;
    await execution.until(() => !execution.hasOpenCalls(true));
    outcome = await runHook(execution, ending);
    if (outcome.hasThrown) return await reported(execution, outcome);
    if (failure) return await reported(execution, failure);
    await execution.leased();
    execution.leave({ kind: "cleanedUp", ending, error: errorOfEnding(execution, ending) });
    execution.dispose();
    return await neverSettles();
  } catch (error) {
    // The task was canceled at once, or the server has rejected the report.
    return { hasThrown: true, value: error };
  } finally {
    // A result does not wait for a branch that works outside steps, but its next call is reported.
    execution.isCleanupOver ||= !given.hasThrown && execution.hasWorkingBranch;
    execution.dispose();
  }
}

/**
 * Lets the last calls of a handler that has returned begin, and its work finish. After an error, waits
 * for the steps in progress, which the next attempt would otherwise repeat.
 */
async function drain(execution: StepExecution, outcome: HandlerOutcome): Promise<HandlerOutcome> {
  execution.phase = outcome.hasThrown ? "closed" : "finishing";
  if (execution.isParked) await execution.leased();
  if (!outcome.hasThrown && execution.owesSteps) {
    await execution.finishBranches();
    await execution.leased();
  }
  const isDone = () => !execution.hasOpenCalls(outcome.hasThrown);
  if (!isDone()) {
    await waitAtMost(execution, constants.clientStepDrainMs, isDone);
    if (outcome.hasThrown) {
      const isSafe = () => isDone() || !isRetried(execution, outcome.value);
      // The loser of a race often hangs, so it gets less time.
      await waitAtMost(execution, constants.clientStepExclusiveMs, isSafe);
      const isLost = () => isSafe() || !execution.hasRunningWork;
      await waitAtMost(execution, constants.clientStepWorkDrainMs, isLost);
    }
    await execution.until(() => !execution.hasOpenCalls(false));
    // A step that has begun meanwhile gets its retries too.
    if (!outcome.hasThrown && execution.owesCalls) return drain(execution, outcome);
  }
  execution.phase = "closed";
  const skipped = outcome.hasThrown || execution.log.ending ? null : execution.skippedCleanup;
  if (skipped !== null) execution.failForSkipping(skipped);
  const { violation } = execution;
  return violation === null ? outcome : { hasThrown: true, value: violation };
}

/** The wait does not count against the handler's time limit. */
async function waitAtMost(execution: StepExecution, ms: number, isDone: () => boolean) {
  if (isDone()) return;
  const { link } = execution;
  if (link.timeLimitSeconds !== undefined) link.restartTimeLimit(link.timeLimitSeconds + ms / 1000);
  let isOverdue = false;
  const timer = realTimers.after(ms, () => {
    isOverdue = true;
    execution.changed();
  });
  await execution.until(() => isOverdue || isDone());
  timer.cancel();
}

/** Whether the handler starts again after this error, to continue its work. */
function isRetried(execution: StepExecution, error: unknown): boolean {
  if (execution.log.ending !== null || execution.violation !== null) return false;
  return error instanceof PostponeTask || (!originOf(error) && !isLastFailure(execution, error));
}

/** Tells the server how the handler has failed. If the task was canceled meanwhile, loads its ending. */
async function report(execution: StepExecution, error: unknown): Promise<void> {
  if (execution.isInterrupted) return;
  if (error instanceof PostponeTask) {
    if (!execution.hasOpenCalls(true)) await execution.send("finish", yielded);
    return;
  }
  const { log, lastDelivered } = execution;
  const origin = originOf(error);
  const isStored = origin !== null && log.get(origin.name) !== undefined;
  const outcome: (typeof finishOutcomes)[number] = isStored ? "failed" : "threw";
  // An attempt that fails earlier than the last one must not hide how far that one got.
  const pin = log.pinned === null || log.used.has(log.pinned) ? lastDelivered : "";
  const name = (isStored ? origin.name : pin) || undefined;
  if (isStored && !origin.isOutOfAttempts) markFinalFailure(error);
  let hasBranches = log.ending === null && execution.mayHaveBranches;
  if (hasBranches && (isStored || isLastFailure(execution, error)))
    hasBranches = await execution.probeBranches();
  // The refund of the cleanup that follows must not overtake a charge that ignores its abort.
  if (execution.phase === "probing" && (hasBranches || execution.hooks?.onFailure)) {
    const leftMs = constants.clientStepExclusiveMs - constants.clientStepCancelGraceMs;
    await waitAtMost(execution, leftMs, () => !execution.hasRunningWork);
    await execution.until(() => !execution.hasOpenCalls(false));
  }
  const hasRunningSteps = execution.hasOpenCalls(true) || undefined;
  const fields = fieldsOf({
    name,
    outcome,
    hasBranches: hasBranches || undefined,
    hasRunningSteps,
  });
  const { isEnding } = await execution.send("finish", fields);
  if (isEnding) await execution.opened();
}

/** Whether no attempt follows an error outside steps. If one is expected in vain, the task gets a cleanup. */
function isLastFailure({ link, log }: StepExecution, error: unknown): boolean {
  if (error instanceof FailTask || isFinalFailure(error)) return true;
  return (log.hasProgressed ? 1 : link.task.attempts) >= link.task.maxAttempts;
}

/** Stands for the error of a branch, which a `Promise.all` that has rejected would discard. */
function failureOf({ name, error = "" }: StoredStep): HandlerOutcome {
  const thrown = new FailTask(`the cleanup step "${name}" has failed: ${error}`);
  return {
    hasThrown: true,
    value: markStepError(thrown, { name, isCleanup: true, isOutOfAttempts: false }),
  };
}

/**
 * Describes an error of the handler's own that follows a cancel. It may have skipped the rest of the
 * compensation, which the state `canceled` would hide.
 */
function brokenCleanup(execution: StepExecution, outcome: HandlerOutcome, ending: Ending) {
  const { hasThrown, value } = outcome;
  if (!hasThrown || !execution.wasRefused || ending.state !== "canceled") return null;
  if (originOf(value) !== null && value !== execution.violation) return null;
  const cause = `the cleanup may be incomplete, because the handler has thrown: ${describeThrown(value)}`;
  return `${cause}. A retry continues it. To end as canceled, rethrow the step's error, or make it the cause`;
}

/** A new step that is refused can end the handler before the steps that it would undo. */
function unreachedCleanup({ wasRefused, log }: StepExecution): string | null {
  const name = wasRefused ? log.unreachedWork() : null;
  if (name === null) return null;
  const cause = `the cleanup has not reached the completed step "${name}", which may not be undone`;
  return `${cause}. If the code has changed, retry the task with the earlier code to finish the cleanup`;
}

/** Returns the failure of a task whose cleanup may be incomplete. */
async function checkUnwinding(execution: StepExecution, broken: string | null) {
  const reason = unreachedCleanup(execution) ?? broken;
  if (reason === null) return undefined;
  // A retry then runs only the cleanup.
  await execution.confirm();
  return { hasThrown: true, value: new FailTask(reason) };
}

function withoutBackoff(outcome: HandlerOutcome): HandlerOutcome {
  const { value: cause } = outcome;
  if (cause instanceof PostponeTask) return outcome;
  return { ...outcome, value: new RetryTask(describeThrown(cause), { delaySeconds: 0, cause }) };
}

async function reported(execution: StepExecution, outcome: HandlerOutcome) {
  await report(execution, outcome.value);
  return outcome;
}

/** Whether the handler has done all its work although its task was canceled, and so completes it. */
function isUndisturbed(execution: StepExecution, outcome: HandlerOutcome): boolean {
  const { log, link, wasRefused, skippedCleanup } = execution;
  if (skippedCleanup !== null) return false;
  if (outcome.hasThrown || outcome.value === skippedHandler || wasRefused) return false;
  // A handler without steps may have returned early, because its signal was aborted.
  return log.used.size > 0 || !link.usesSignal;
}

/**
 * Whether the handler has reached its cleanup. Otherwise the replay before it has failed.
 * @param hadSeenEnding - when it ended
 */
function hasUnwound(execution: StepExecution, outcome: HandlerOutcome, hadSeenEnding: boolean) {
  const { hasThrown, value } = outcome;
  if (!hasThrown || originOf(value) !== null) return true;
  if (hadSeenEnding && value instanceof PostponeTask) return false;
  return hadSeenEnding || execution.log.isReplayed || value instanceof FailTask;
}

async function runHook(execution: StepExecution, ending: Ending) {
  const { hooks } = execution;
  const hook = ending.state === "canceled" ? hooks?.onCancel : hooks?.onFailure;
  if (hook === undefined) return { hasThrown: false, value: undefined };
  await execution.confirmForHook();
  execution.violation = null;
  execution.reopen();
  const controller = new AbortController();
  execution.onInterrupt = (reason) => controller.abort(reason);
  let outcome: HandlerOutcome;
  try {
    outcome = {
      hasThrown: false,
      value: await hook(controller.signal, errorOfEnding(execution, ending)),
    };
  } catch (value) {
    outcome = { hasThrown: true, value };
  }
  return drain(execution, outcome);
}

function errorOfEnding({ link }: StepExecution, ending: Ending): TaskFailedError {
  return new TaskFailedError({ id: link.taskId, queue: link.queue, ...ending });
}
