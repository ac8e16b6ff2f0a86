/**
 * The parent's side of its link to a child, which may be in any shard. The two only exchange items of the
 * backlog (backlog.ts). watchers.ts has the child's side, and invoke.ts begins the link.
 */
import { loadTask } from "../../../engine/queue/commands/task-refs.ts";
import { col, isFinished, taskState } from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { type BacklogItem, sendItem, taskIdAt } from "./backlog.ts";
import { unwatchBatch, watchBatch } from "./batch-waits.ts";
import {
  stepFlags,
  stepFlagsOf,
  stepWorkPrefixes,
  suspendedFlags,
  waitsForParent,
} from "./column.ts";
import type { StepDirectory } from "./directory.ts";
import {
  type ChildLink,
  cancelReasons,
  dueOfEntry,
  type EntryTest,
  entryFlags,
  entryKind,
  entryState,
  hasSubject,
  isOpenFailureAt,
  kindOf,
  ofKind,
  replaceable,
  type StepEntry,
  waitingOf,
  withFlag,
} from "./entry.ts";
import { parseAddress, TaskSteps } from "./state.ts";
import {
  failedOutcome,
  hasCompensated,
  hasCreator,
  isCanceledByClient,
  sendToChild,
  updateRetention,
} from "./watchers.ts";

/** Changes when a child that was pending has been created or refused. */
export const createdChildrenTopic = "$children";

const linkOf = ({ child }: StepEntry) => child as ChildLink;
const isWaitingChild = waitingOf(entryKind.child);

/** Ends what a step that is dropped has outside its task. */
export function releaseStep(steps: TaskSteps, step: StepEntry): void {
  if (step.kind === entryKind.batch) unwatchBatch(steps, step);
  else sendToChild(steps, step, "release");
}

/** Cancels the child of a step that is being changed. It reports when it has ended, after its own cleanup. */
export function cancelChild(steps: StepDirectory, step: StepEntry, reason: number): void {
  const link = linkOf(step);
  if (reason !== cancelReasons.parent || link.cancelReason === cancelReasons.none)
    link.cancelReason = reason;
  sendToChild(steps, step, "cancel");
}

/** Returns whether a step must not continue, because its task is canceled or in its cleanup. */
function isEnded(steps: TaskSteps, { flags }: StepEntry): boolean {
  return steps.refuses(flags) || steps.block.get(col.STATE, steps.offset) === taskState.canceled;
}

/**
 * Returns whether the child of a provisional failure may run again only with its parent. If it were retried
 * during the parent's cleanup, it could do its work in another shard before a cancel arrives.
 */
function isBarred(steps: TaskSteps, { child, flags }: StepEntry): boolean {
  const hasCreated = child?.id === "";
  return hasCreated && (steps.refuses(flags) || (steps.flags & stepFlags.isAbandoned) !== 0);
}

/** Cancels the children that end with their parent. One that was retried in the meantime keeps them. */
export function cancelChildren(steps: StepDirectory): void {
  for (const step of steps.select(isOpenFailureAt))
    if (steps instanceof TaskSteps && isBarred(steps, step)) sendToChild(steps, step, "abandon");
  steps.update(isWaitingChild, (step) => {
    const isWanted = steps instanceof TaskSteps && !isEnded(steps, step);
    if (!isWanted) cancelChild(steps, step, cancelReasons.parent);
    return true;
  });
}

/** Cancels the children whose time is up. Their steps end with their true outcomes. */
export function cancelOverdueChildren(steps: TaskSteps): void {
  const isOverdue: EntryTest = (row, at) => {
    const dueMs = isWaitingChild(row, at) ? dueOfEntry(row, at) : 0;
    return dueMs > 0 && !steps.state.isFuture(dueMs);
  };
  steps.update(isOverdue, (step) => {
    step.dueMs = 0;
    cancelChild(steps, step, cancelReasons.timeout);
    return true;
  });
}

/** Repeats a cancel that may not have reached the child. */
function cancelAgain(steps: TaskSteps, step: StepEntry): void {
  const { cancelReason } = linkOf(step);
  const isWanted = cancelReason !== cancelReasons.parent || isEnded(steps, step);
  if (cancelReason !== cancelReasons.none && isWanted) sendToChild(steps, step, "cancel");
}

/** Makes sure that every step which waits for a child or a batch is going to learn of its outcome. */
export function alignChildren(steps: TaskSteps): void {
  for (const step of steps.select(isWaitingChild)) {
    sendToChild(steps, step, "watch");
    cancelAgain(steps, step);
  }
  steps.update(waitingOf(entryKind.batch), (step) => void watchBatch(steps, step));
}

/** After a restore, a child may not know that its parent has acted on its failure. */
export function repeatAbandons(steps: TaskSteps): void {
  for (const step of steps.select(ofKind(entryKind.child))) {
    const hasFailed = step.state === entryState.failed || step.state === entryState.canceled;
    if (hasFailed && (step.flags & entryFlags.isProvisional) === 0)
      sendToChild(steps, step, "abandon");
  }
}

/** Finishes a child's step, which is being changed, with the child's outcome. */
function finishChildStep(steps: TaskSteps, step: StepEntry, report: BacklogItem): void {
  const { childState, childReason, retainMs } = report;
  const link = linkOf(step);
  const isCanceled = childState === taskState.canceled;
  const hasTimedOut = isCanceled && link.cancelReason === cancelReasons.timeout;
  const fits = steps.hasCapacity(report.value.length);
  if (isCanceled && isEnded(steps, step)) steps.finish(step, entryState.canceled);
  else if (fits && childState === taskState.completed) steps.finish(step, entryState.completed);
  else steps.finish(step, entryState.failed);
  if (report.hasCompensated) step.flags |= entryFlags.hasCompensated;
  if (childState === 0) step.subject = "";
  step.link = childState;
  step.count = childReason;
  link.retainedUntilMs = retainMs && steps.state.counters.timeMs + retainMs;
  const error = hasTimedOut ? "TIMED_OUT" : fits ? null : "RESULT_TOO_LARGE";
  steps.setValue(step, error === null ? report.value : failedOutcome(childState, error).value);
  // A retry must not revive a child that the handler has canceled itself, or may have compensated.
  const isFinal =
    link.cancelReason === cancelReasons.handler ||
    (step.state === entryState.failed && step.flags & entryFlags.precedesCleanup);
  if (isFinal || (steps.refuses(step.flags) && steps.flags & stepFlags.isEndConfirmed)) {
    step.flags &= ~entryFlags.isProvisional;
    sendToChild(steps, step, "abandon");
  } else if (isBarred(steps, step)) sendToChild(steps, step, "abandon");
}

function recordReport(steps: TaskSteps, step: StepEntry, item: BacklogItem): void {
  const link = linkOf(step);
  if (item.reports <= link.reports) return;
  link.reports = item.reports;
  if (step.state !== entryState.waiting) {
    // A forced child has ended again.
    if (step.state !== entryState.completed && (step.flags & entryFlags.isProvisional) === 0)
      sendToChild(steps, step, "abandon");
    return;
  }
  const isByParent =
    item.childState === taskState.canceled &&
    link.cancelReason === cancelReasons.parent &&
    !isCanceledByClient(item);
  if (isByParent && !isEnded(steps, step)) {
    // The parent was retried while the child was still ending.
    link.cancelReason = cancelReasons.none;
    step.flags &= ~entryFlags.precedesCleanup;
    sendToChild(steps, step, "watch");
  } else finishChildStep(steps, step, item);
}

function recordCreation(steps: TaskSteps, step: StepEntry, { senderId }: BacklogItem): void {
  const link = linkOf(step);
  if (senderId === step.subject) return;
  link.id = step.subject;
  step.subject = senderId;
  cancelAgain(steps, step);
}

/** Lets the failed step of a child that runs again wait again. Returns whether it does. */
function recordRetry(steps: TaskSteps, step: StepEntry, { reports }: BacklogItem): boolean {
  const link = linkOf(step);
  link.owesReply = true;
  // A restore may have lost the report.
  link.reports = Math.max(link.reports, reports);
  // After a final failure, the child runs only if an operator has forced it, or until `abandon` arrives.
  if ((step.flags & entryFlags.isProvisional) === 0) return false;
  if (steps.refuses(step.flags) && !isFinished(steps.block.get(col.STATE, steps.offset))) {
    sendToChild(steps, step, "abandon");
    return false;
  }
  steps.reopen(step);
  return true;
}

/** Called after a retry with `repeat`. It holds until the steps finish again. */
export function allowNewChildren(steps: TaskSteps): void {
  if (!steps.some(isWaitingChild)) return;
  steps.update(isWaitingChild, (step) => void Object.assign(step, { link: replaceable }));
  steps.commit();
}

const purgedOutcome = failedOutcome(
  taskState.canceled,
  "the child was purged, and a new one would repeat its work: retry the parent with repeat if that is intended",
);

/**
 * Returns whether the handler invokes a missing child anew. A new child has new idempotency keys, so without
 * `repeat` this holds only for one that has never reported, and which a restore has lost.
 */
function recordMissing(steps: TaskSteps, step: StepEntry, item: BacklogItem): boolean {
  if (step.state !== entryState.waiting) return false;
  if (linkOf(step).reports === 0 || step.link === replaceable) return true;
  finishChildStep(steps, step, { ...item, ...purgedOutcome });
  return false;
}

/** Commits steps that no longer match what the task's handler has seen, and runs that again. */
function restartHandler(steps: TaskSteps): void {
  const { block, offset } = steps;
  steps.nextGeneration();
  if (block.get(col.STATE, offset) === taskState.leased) steps.flags |= stepFlags.isOutdated;
  steps.commit();
  if (stepFlagsOf(block, offset) & suspendedFlags) steps.resumeAt(0);
}

const owesReply = (step: StepEntry) => linkOf(step).owesReply;

/** Returns whether a task's failure has lost its cause, or would let its parent compensate beside a retried child. */
function isHealed(steps: TaskSteps): boolean {
  const cause = steps.find(withFlag(entryFlags.isCause));
  const isReopened = cause?.state === entryState.waiting || cause?.state === entryState.completed;
  if (cause?.kind === entryKind.child && isReopened) return true;
  const retried = steps.select(isWaitingChild).filter(owesReply);
  // A handler that wraps the child's error names no cause.
  const wasSeen = ({ flags }: StepEntry) => flags & (entryFlags.isAwaited | entryFlags.isPinned);
  if (cause === null && retried.some(wasSeen)) return true;
  return retried.length > 0 && hasCreator(steps.state, steps);
}

/** Retries a failed task that has been healed, and then replies to its children. */
export function healParent(steps: TaskSteps, isChild?: EntryTest): void {
  const { state, block, offset } = steps;
  // The guards of a retry need a prefetch, so it has a follow-up of its own.
  if (block.get(col.STATE, offset) === taskState.failed && isHealed(steps))
    state.pendingFollowUps.add(stepWorkPrefixes.all + taskIdAt(state, steps));
  else replyToChildren(steps, false, isChild);
}

/** Returns whether the work of a retried child has been compensated, or could be at any time. */
function isUnwanted(steps: TaskSteps, step: StepEntry, isVetoed: boolean): boolean {
  if (step.state !== entryState.waiting) return step.state !== entryState.completed;
  if (step.flags & entryFlags.precedesCleanup) return true;
  const current = steps.block.get(col.STATE, steps.offset);
  if (!isFinished(current) || current === taskState.completed) return false;
  if (step.flags & entryFlags.isCleanup) return (steps.flags & stepFlags.isAbandoned) !== 0;
  // A sibling that has acted on its own failure has not replaced the task, as the holder of its unique key has.
  const isReplaced = isVetoed && !hasCompensated(steps.state, steps);
  return isReplaced || hasCreator(steps.state, steps);
}

/** Replies to the retry of a step's child, unless the step has failed again, or has sent `abandon`. */
function reply(steps: TaskSteps, step: StepEntry, isVetoed: boolean): void {
  const link = linkOf(step);
  link.owesReply = false;
  if (link.id !== "" || step.flags & entryFlags.isProvisional) return;
  const isRefused = isUnwanted(steps, step, isVetoed);
  // A retry of the task that crosses the refusal then revives the child.
  if (isRefused && step.state === entryState.waiting && isEnded(steps, step))
    link.cancelReason ||= cancelReasons.parent;
  sendToChild(steps, step, isRefused ? "refuse" : "accept");
}

/**
 * Gives the replies that a task owes, unless it waits for one itself, or its handler may still act on what it has seen.
 * @param isVetoed - whether the task was healed, but cannot run again
 * @param isChild - selects the steps, if only some can owe a reply
 */
export function replyToChildren(
  steps: TaskSteps,
  isVetoed = false,
  isChild = ofKind(entryKind.child),
): void {
  if (waitsForParent(steps.block, steps.offset) || steps.flags & stepFlags.isOutdated) return;
  if (!steps.select(isChild).some(owesReply)) return;
  steps.update(isChild, (step) => {
    if (owesReply(step)) reply(steps, step, isVetoed);
    return true;
  });
  steps.commit();
}

/** Processes an item from a child to its step. Returns the work that it took. */
export function receiveFromChild(state: State, item: BacklogItem): number {
  const { kind, senderId, linkId } = item;
  const task = loadTask(state, parseAddress(item.taskId));
  const steps = task && new TaskSteps(state, task.block, task.offset);
  const isNamed: EntryTest = (row, at) =>
    kindOf(row, at) === entryKind.child &&
    (hasSubject(row, at, senderId) || (kind === "created" && hasSubject(row, at, linkId)));
  const found = { step: null as StepEntry | null, isRestarted: false };
  steps?.update(isNamed, (step) => {
    const link = linkOf(step);
    if ((link.id || step.subject) !== linkId) return true;
    found.step = step;
    if (link.isPending) state.events.changed(createdChildrenTopic);
    link.isPending = false;
    if (kind === "created") recordCreation(steps, step, item);
    else if (kind === "report") recordReport(steps, step, item);
    else if (kind === "retried") found.isRestarted = recordRetry(steps, step, item);
    else found.isRestarted = recordMissing(steps, step, item);
    return kind !== "missing" || !found.isRestarted;
  });
  if (!steps || !found.step) {
    if (kind !== "missing") sendItem(state, { kind: "release", taskId: senderId, linkId });
    return steps?.work ?? 0;
  }
  if (found.isRestarted) restartHandler(steps);
  else steps.commit();
  if (item.retainMs > 0) updateRetention(steps);
  if (kind !== "retried") return steps.work;
  // The commit may have moved the task, which changes its flags.
  const current = new TaskSteps(state, steps.block, steps.offset);
  healParent(current, isNamed);
  return steps.work + current.work;
}
