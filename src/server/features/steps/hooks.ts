/** How the moves of a task affect its steps, and what clients see of them. */

import type { Attachments, AttachmentView } from "../../../engine/queue/attachments.ts";
import {
  col,
  isFinished,
  isQueued,
  never,
  type TaskBlock,
  taskState,
} from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { remoteLinksKey } from "./audit.ts";
import { addToBacklog } from "./backlog.ts";
import {
  endingFlags,
  endingOf,
  reasonUnit,
  setStepColumns,
  stepDirectoryKey,
  stepFlags,
  stepFlagsOf,
  stepNumberOf,
  suspendedFlags,
  unretriableFlags,
  unsettledFlags,
  waitsForParent,
  withoutEnding,
} from "./column.ts";
import { isRestartEntry } from "./directory.ts";
import { entryFlags, entryKind, entryState, type StepEntry, waitingOf, withFlag } from "./entry.ts";
import { failedStepOf } from "./failure.ts";
import { isInbox } from "./inbox.ts";
import { decodeStepName } from "./names.ts";
import { TaskSteps } from "./state.ts";
import {
  directoryOf,
  hasCompensated,
  heldByAncestors,
  heldNames,
  isWatcher,
  neededUntil,
  notifyParents,
  reportEnd,
} from "./watchers.ts";

export function createStepHooks(state: State): Attachments {
  return {
    beforeMove(block, offset, from, to, isRescheduled) {
      const before = stepFlagsOf(block, offset);
      let flags = before & ~(suspendedFlags | stepFlags.isOutdated | stepFlags.isWorking);
      if (before & stepFlags.isWorking) flags |= stepFlags.isInterrupted;
      if (flags & (stepFlags.isWatched | stepFlags.hasChildren))
        informRelatives(state, block, offset, from, to);
      if (to === taskState.removed || from === taskState.completed)
        return deleteSteps(state, block, offset, to !== taskState.removed);
      if ((flags & endingFlags) === 0) flags &= ~stepFlags.isUnwound;
      if (to === taskState.completed) flags &= ~unretriableFlags;
      if (!isFinished(to) && (flags & endingFlags) === 0) flags &= ~stepFlags.isDecided;
      if (isFinished(from) && isQueued(to)) {
        if ((flags & stepFlags.isEndConfirmed) === 0) flags = withoutEnding(flags);
        flags |= stepFlags.isRetried;
      }
      if (isRescheduled && before & stepFlags.awaitsRetry) flags |= stepFlags.skipsBackoff;
      setStepColumns(state, block, offset, flags);
    },
    sharesKeyWithAncestor(block, offset) {
      // A completed task starts over without its parent.
      if (block.get(col.STATE, offset) === taskState.completed) return false;
      const name = heldNames.ordered(block.queue.name, block.fairnessKeyOf(offset));
      return heldByAncestors(state, { block, offset }).includes(name);
    },
    awaitsBatch: (block, offset) =>
      (stepFlagsOf(block, offset) & stepFlags.hasChildren) !== 0 &&
      directoryOf(state, { block, offset }).some(waitingOf(entryKind.batch)),
    cleanupOf(block, offset, to, endsAttempt = false) {
      const flags = stepFlagsOf(block, offset);
      if (flags & endingFlags)
        return to === taskState.failed && !canFailCleanup(flags) ? "due" : "running";
      const hasSeenEnd = to === taskState.failed && flags & stepFlags.isUnwound;
      const needsCleanup = flags & (hasSeenEnd ? stepFlags.hasFailureHook : stepFlags.isOpened);
      // Otherwise a parent could compensate for a child whose handler goes on to do its work.
      const isRunning = block.get(col.STATE, offset) === taskState.leased && !endsAttempt;
      return needsCleanup || (isRunning && flags & stepFlags.isWatched) ? "due" : "none";
    },
    pendingCancelOf(block, offset) {
      const flags = stepFlagsOf(block, offset);
      const isPending = (flags & (endingFlags | stepFlags.isOpened)) === stepFlags.endsCanceled;
      return isPending ? Math.floor(flags / reasonUnit) : null;
    },
    beginCleanup(block, offset, to, reason) {
      const own = stepFlagsOf(block, offset);
      const flags = to === taskState.failed ? withoutAttempts(own) : own;
      if (flags & endingFlags)
        return setStepColumns(state, block, offset, flags | stepFlags.isCleaningUp);
      const ending = to === taskState.canceled ? stepFlags.endsCanceled : stepFlags.endsFailed;
      setStepColumns(state, block, offset, (flags | ending) + reason * reasonUnit);
      addToBacklog(state, "ended", block, offset);
    },
    dropCancelReason(block, offset) {
      const flags = stepFlagsOf(block, offset);
      if (flags & stepFlags.endsCanceled) setStepColumns(state, block, offset, flags % reasonUnit);
    },
    isDecided: (block, offset) => hasCompensated(state, { block, offset }),
    causeOf(block, offset) {
      if (block.get(col.ATTEMPTS, offset) < block.get(col.MAX_ATTEMPTS, offset)) return null;
      const steps = new TaskSteps(state, block, offset);
      const cause = steps.find(withFlag(entryFlags.isCause));
      // The step that has led to a cleanup is not why that cleanup fails.
      return cause === null || steps.refuses(cause.flags) ? null : failedStepOf(cause);
    },
    retainedUntil: (block, offset) =>
      stepFlagsOf(block, offset) & stepFlags.isWatched
        ? never
        : neededUntil(state, { block, offset }),
    waitsForParent,
    describe: (block, offset) => describeSteps(state, block, offset),
    wake(block, offset) {
      const isAsleep = (stepFlagsOf(block, offset) & stepFlags.awaitsSleep) !== 0;
      if (isAsleep) addToBacklog(state, "wake", block, offset);
      return isAsleep;
    },
    rowsOf(block, offset) {
      const seq = stepNumberOf(block, offset);
      return seq === 0 ? null : { key: stepDirectoryKey(seq), seq };
    },
  };
}

/**
 * A task without attempts cannot repeat an interrupted step. It still can if its handler has ended in an
 * orderly way between a cancel and the first attempt of the cleanup.
 */
function withoutAttempts(flags: number): number {
  const { isWorking, isCleaningUp } = stepFlags;
  const mayRepeat = (flags & endingFlags) !== 0 && (flags & (isWorking | isCleaningUp)) === 0;
  return mayRepeat ? flags : flags & ~unsettledFlags;
}

function deleteSteps(state: State, block: TaskBlock, offset: number, runsAgain: boolean): void {
  const [flags, number] = [stepFlagsOf(block, offset), stepNumberOf(block, offset)];
  const restarts = runsAgain ? directoryOf(state, { block, offset }).restarts : null;
  // An earlier item may still need the directory of a parent.
  const isSimple = (flags & (stepFlags.hasChildren | stepFlags.hasParts)) === 0;
  if (isSimple) state.overlay.remove(stepDirectoryKey(number));
  else addToBacklog(state, "delete", block, offset);
  if (flags & stepFlags.hasRemoteLinks) state.overlay.remove(remoteLinksKey(number));
  setStepColumns(state, block, offset, 0, 0);
  if (!restarts || (restarts.size === 0 && (flags & stepFlags.isOpened) === 0)) return;
  const steps = new TaskSteps(state, block, offset);
  steps.countRestart(restarts);
  steps.commit();
}

/** Neither the attempt that a cancel has overtaken, nor the repetition of its step, may fail the cleanup. */
function canFailCleanup(flags: number): boolean {
  const { isCleaningUp, isInterrupted, isEndConfirmed } = stepFlags;
  return (
    (flags & isCleaningUp) !== 0 && (flags & (isInterrupted | isEndConfirmed)) !== isInterrupted
  );
}

/** Tells the parents and the children of a task about its move. */
function informRelatives(state: State, block: TaskBlock, offset: number, from: number, to: number) {
  const flags = stepFlagsOf(block, offset);
  const isEnd = (to === taskState.removed || isFinished(to)) && !isFinished(from);
  const isRetry = isFinished(from) && from !== taskState.completed && isQueued(to);
  if (flags & stepFlags.isWatched) {
    if (isEnd) reportEnd(state, { block, offset }, to);
    else if (isRetry) notifyParents(state, { block, offset }, "retried");
  }
  if ((flags & stepFlags.hasChildren) === 0) return;
  if (isRetry) addToBacklog(state, "align", block, offset);
  else if (isEnd && (to === taskState.canceled || to === taskState.removed))
    addToBacklog(state, "ended", block, offset);
  if (to === taskState.failed || flags & stepFlags.isOutdated || waitsForParent(block, offset))
    addToBacklog(state, "reply", block, offset);
}

/** The kinds of steps that a suspended task can wait for, from the most telling. */
const awaitedKinds = [
  [entryKind.run, null],
  [entryKind.child, "child"],
  [entryKind.batch, "batch"],
  [entryKind.wait, "signal"],
  [entryKind.sleep, "sleep"],
] as const;

function describeSteps(state: State, block: TaskBlock, offset: number): AttachmentView | null {
  const steps = new TaskSteps(state, block, offset);
  const isOpened = (steps.flags & stepFlags.isOpened) !== 0;
  if (!isOpened && !steps.some((row, at) => !isWatcher(row, at) && !isRestartEntry(row, at)))
    return null;
  const current = block.get(col.STATE, offset);
  const isSuspended = (steps.flags & suspendedFlags) !== 0;
  const awaited = isSuspended ? steps.select(withFlag(entryFlags.isAwaited)) : [];
  const waiting = awaited.filter((step) => step.state === entryState.waiting);
  const candidates = waiting.length > 0 ? waiting : awaited;
  const [kind, waitsFor = null] =
    awaitedKinds.find(([one]) => candidates.some((step) => step.kind === one)) ?? [];
  let step: StepEntry | null = candidates.find((one) => one.kind === kind) ?? null;
  if (current === taskState.failed) step = steps.find(withFlag(entryFlags.isCause));
  const ends = candidates.flatMap(({ dueMs }) => (dueMs > 0 ? state.wall.ofDue(dueMs) : []));
  return {
    waitsFor,
    step: step && decodeStepName(step.name),
    stepAttempts: step?.kind === entryKind.run ? step.count : 0,
    unreadSignals: steps.select(isInbox).reduce((sum, { count }) => sum + count, 0),
    ending: isFinished(current) ? null : endingOf(steps.flags),
    runAtMs: ends.length > 0 ? Math.min(...ends) : null,
  };
}
