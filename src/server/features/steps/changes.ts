/** What a worker can do to the steps of a task that it holds. Every change can be repeated. */

import { decodeWith, encodeRow } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { abandonedText, stepKinds, stepScopeSeparator } from "../../../common/base/task/steps.ts";
import { retryBackoffMs } from "../../../engine/queue/backoff.ts";
import { effectiveSettings } from "../../../engine/queue/rules.ts";
import { col, taskState } from "../../../engine/queue/state/block.ts";
import { addToBacklog } from "./backlog.ts";
import { changeFlags, type StepChange, type StepRetry, stepsHaveChanged } from "./change.ts";
import { cancelChild, releaseStep } from "./children.ts";
import { endingFlags, stepFlags } from "./column.ts";
import { isCompensation, noteCleanup } from "./compensation.ts";
import { confirm, finishHandler } from "./ending.ts";
import {
  cancelReasons,
  entryFlags,
  entryKind,
  entryState,
  isStepAt,
  nameStartsWith,
  newEntry,
  type StepEntry,
  waitingOf,
} from "./entry.ts";
import { failedStepOf, failureCodec, plainFailure, recordFailedAttempt } from "./failure.ts";
import { consumeSignal, signalFor } from "./inbox.ts";
import { beginBatchWait, invoke, refuseChild } from "./invoke.ts";
import { decodeStepName } from "./names.ts";
import type { TaskSteps } from "./state.ts";
import { resume, stay, suspend } from "./suspension.ts";

/** The step to respond with, if any, or the error. */
export type ChangeOutcome = StepEntry | QueueError | null;

/** @param step - the stored step, or else a new one that is not added yet (its sequence is 0) */
type StepAction = (steps: TaskSteps, change: StepChange, step: StepEntry) => ChangeOutcome;

/** Returns a change that needs a step of this kind, and commits it unless it is rejected. */
function onStep(kind: number, action: StepAction) {
  return (steps: TaskSteps, change: StepChange): ChangeOutcome => {
    const existing = steps.step(change.name);
    if (existing && existing.kind !== kind) {
      const message = `the step ${decodeStepName(change.name)} exists with the kind ${stepKinds[existing.kind]}`;
      return new QueueError("invalid_argument", message, { field: "name" });
    }
    const isCleanup = (change.flags & changeFlags.isCleanup) !== 0;
    const stepsMax = constants.stepsPerTask + (isCleanup ? constants.cleanupSteps : 0);
    if (!existing && steps.header.stepCount >= stepsMax) return tooManySteps;
    const step = existing ?? newEntry(kind, change.name, change.subject);
    if (!existing) {
      step.flags = isCleanup ? entryFlags.isCleanup : 0;
      step.amount = change.leadMs;
      steps.header.graceMs = 0;
    }
    const outcome = action(steps, change, step);
    if (outcome instanceof QueueError) return outcome;
    if (isCleanup && !existing) noteCleanup(steps);
    steps.commit();
    return outcome;
  };
}

const isNew = ({ sequence }: StepEntry) => sequence === 0;

/** Returns whether a change with a value stores nothing, because its step is past that point. */
export function isRepeat({ op, number }: StepChange, { state, flags, count }: StepEntry): boolean {
  if (op === "invoke") return true;
  if (state === entryState.waiting) return op !== "save" && count >= number;
  // An attempt that succeeds outweighs a cancel during it.
  const isOverturned = state === entryState.canceled && (flags & entryFlags.isProvisional) !== 0;
  return op !== "save" || !isOverturned;
}

/** Returns a change that begins a step, unless that exists. */
function beginning(kind: number, action: StepAction) {
  return onStep(kind, (steps, change, step) => (isNew(step) ? action(steps, change, step) : step));
}

export const stepChanges: Readonly<
  Record<StepChange["op"], (steps: TaskSteps, change: StepChange) => ChangeOutcome>
> = {
  open,
  save: onStep(entryKind.run, save),
  fail: onStep(entryKind.run, fail),
  sleep: beginning(entryKind.sleep, (steps, { flags, amount }, step) => {
    const { state } = steps;
    step.dueMs = flags & changeFlags.isTime ? state.dueAt(amount) : state.counters.timeMs + amount;
    return steps.begin(step);
  }),
  wait: beginning(entryKind.wait, (steps, change, step) =>
    steps.begin(withTimeout(steps, change, step)),
  ),
  take: onStep(entryKind.wait, take),
  invoke: beginning(entryKind.child, (steps, change, step) =>
    invoke(steps, change, withTimeout(steps, change, step)),
  ),
  refuse: beginning(entryKind.child, (steps, _, step) =>
    refuseChild(steps, step, taskState.canceled, abandonedText),
  ),
  cancel: onStep(entryKind.child, (steps, _, step) => {
    if (isNew(step)) return stepsHaveChanged;
    if (step.state === entryState.waiting)
      steps.updateStep(step.name, (stored) => cancelChild(steps, stored, cancelReasons.handler));
    return null;
  }),
  wait_batch: beginning(entryKind.batch, (steps, change, step) =>
    beginBatchWait(steps, change, withTimeout(steps, change, step)),
  ),
  checkpoint: onStep(entryKind.loop, checkpoint),
  confirm,
  suspend,
  stay,
  resume,
  finish: finishHandler,
};

const tooManySteps = new QueueError(
  "invalid_argument",
  `a task has at most ${constants.stepsPerTask} steps: use step.loop, whose finished rounds take no space`,
  { field: "name" },
);

const tooManyValueBytes = new QueueError(
  "payload_too_large",
  `the steps of a task hold at most ${constants.stepValuesBytes} bytes`,
);

function withTimeout({ state }: TaskSteps, { amount }: StepChange, step: StepEntry): StepEntry {
  step.dueMs = amount === 0 ? 0 : state.counters.timeMs + amount - 1;
  return step;
}

/** From now on the task's handler may have effects that need a cleanup. */
function open(steps: TaskSteps, { flags }: StepChange): null {
  if (steps.flags & stepFlags.isOutdated)
    addToBacklog(steps.state, "reply", steps.block, steps.offset);
  steps.flags =
    (steps.flags & ~(stepFlags.hasFailureHook | stepFlags.isOutdated)) | stepFlags.isOpened;
  if (flags & changeFlags.hasSteps) steps.flags |= stepFlags.hasSteps;
  if (flags & changeFlags.hasFailureHook) steps.flags |= stepFlags.hasFailureHook;
  if (steps.flags & endingFlags) steps.flags |= stepFlags.isCleaningUp;
  else {
    steps.flags |= stepFlags.isWorking;
    steps.clearFlag(entryFlags.isCause);
  }
  steps.isChanged ||= steps.number === 0;
  steps.commit();
  return null;
}

/** Adds or changes a step, and replaces its value. */
function store(
  steps: TaskSteps,
  step: StepEntry,
  value: Buffer,
  change: (step: StepEntry) => void,
) {
  if (isNew(step)) {
    change(step);
    return steps.begin(step, value);
  }
  return steps.updateStep(step.name, (stored) => {
    change(stored);
    steps.setValue(stored, value);
  });
}

/** Attempts and crashes bound the failures without progress. */
function recordProgress(steps: TaskSteps): void {
  const { state, block, offset } = steps;
  steps.clearFlag(entryFlags.isPinned);
  const hasRepeated =
    (steps.flags & (stepFlags.isInterrupted | endingFlags)) === stepFlags.isInterrupted;
  if (hasRepeated && !steps.some(waitingOf(entryKind.run))) steps.flags &= ~stepFlags.isInterrupted;
  state.tally("step saved");
  if (block.get(col.ATTEMPTS, offset) <= 1 && block.getOptional(col.CRASHES, offset) === 0) return;
  block.set(col.ATTEMPTS, offset, 1);
  state.setOptional(block, col.CRASHES, offset, 0);
  state.touch(block);
}

function save(steps: TaskSteps, change: StepChange, step: StepEntry) {
  const { amount, number, value } = change;
  if (isRepeat(change, step)) {
    const isSame = step.state === entryState.completed && step.valueBytes === value.length;
    return isSame && (steps.wholeValue(step)?.equals(value) ?? true) ? null : step;
  }
  if (!steps.hasCapacity(value.length - step.valueBytes)) return tooManyValueBytes;
  store(steps, step, value, (stored) => {
    steps.finish(stored, entryState.completed);
    stored.startedMs ||= Math.max(stored.finishedMs - amount, 1);
    stored.count = number;
    stored.dueMs = 0;
  });
  recordProgress(steps);
  return null;
}

const errorTooLarge = encodeRow(failureCodec, plainFailure("ERROR_TOO_LARGE"));

/** Records a failed attempt, and decides whether another follows. */
function fail(steps: TaskSteps, change: StepChange, step: StepEntry): StepEntry {
  const { amount, number: attempt, value } = change;
  if (isRepeat(change, step)) return step;
  const { state, block, offset } = steps;
  const { timeMs } = state.counters;
  const retry = change.retry as StepRetry;
  const maxAttempts = retry.maxAttempts ?? block.get(col.MAX_ATTEMPTS, offset);
  const failure = steps.hasCapacity(value.length - step.valueBytes) ? value : errorTooLarge;
  // The worker is about to repeat a step that an earlier one may have begun.
  const isSpared =
    retry.postpones && change.flags & changeFlags.repeats && steps.flags & stepFlags.isInterrupted;
  return store(steps, step, failure, (stored) => {
    stored.startedMs ||= Math.max(timeMs - amount, 1);
    stored.dueMs = 0;
    if (steps.refuses(stored.flags) && !isSpared) return steps.finish(stored, entryState.canceled);
    if (!retry.postpones) {
      stored.count = attempt;
      const outcome = attempt < maxAttempts ? "nacked" : "failed";
      const error = decodeWith(failureCodec, failure);
      recordFailedAttempt(state, steps, outcome, error, { step: failedStepOf(stored) });
    }
    if (stored.count >= maxAttempts) return steps.finish(stored, entryState.failed);
    const delayMs = retry.delayMs ?? backoffMsOf(steps, retry, attempt);
    stored.dueMs = delayMs === 0 ? 0 : timeMs + delayMs;
  });
}

function backoffMsOf({ state, block, offset }: TaskSteps, retry: StepRetry, attempt: number) {
  const own = effectiveSettings(state.settings, block);
  const settings = {
    ...own,
    backoffPolicy: retry.backoffPolicy ?? own.backoffPolicy,
    backoffBaseMs: retry.backoffMs ?? own.backoffBaseMs,
    backoffMaxMs: retry.backoffMaxMs ?? Math.max(own.backoffMaxMs, retry.backoffMs ?? 0),
  };
  return retryBackoffMs(settings, block.addressOf(offset), attempt);
}

/** Ends a wait with the signal that its worker has seen, or discards that signal. */
function take(steps: TaskSteps, { number, flags }: StepChange, wait: StepEntry): ChangeOutcome {
  if (isNew(wait)) return stepsHaveChanged;
  const signal = wait.state === entryState.waiting ? signalFor(steps, wait) : null;
  if (signal?.number !== number) return wait;
  const discards = (flags & changeFlags.discards) !== 0;
  if (!discards && !steps.hasCapacity(signal.payload.length)) return tooManyValueBytes;
  consumeSignal(steps, wait.subject);
  const taken = steps.updateStep(wait.name, (stored) => {
    if (discards) return void stored.count++;
    steps.finish(stored, entryState.completed);
    stored.finishOrder = Math.max(number, stored.sequence);
    stored.link = number;
    steps.setValue(stored, signal.payload);
  });
  // Another wait for the same signal may have been kept from timing out by this one.
  steps.endOverdueSteps();
  return steps.step(taken.name);
}

const roundPattern = new RegExp(`^\\d+(?=${stepScopeSeparator})`);

/**
 * Stores the state of a loop after a round, and drops the steps of all finished rounds. An earlier round
 * can have steps again: from a repeated request, or from a branch that has lost a race.
 */
function checkpoint(steps: TaskSteps, change: StepChange, loop: StepEntry) {
  const { name, number, flags, value } = change;
  const prefix = name + stepScopeSeparator;
  const dropped: StepEntry[] = [];
  steps.update(
    (row, at) => nameStartsWith(row, at, prefix) && isStepAt(row, at),
    (step) => {
      const round = Number(roundPattern.exec(step.name.slice(prefix.length))?.[0] ?? number);
      if (round < number) dropped.push(step);
      return round >= number;
    },
  );
  const isStored = !isNew(loop) && isRepeat(change, loop);
  if (!isStored && !steps.hasCapacity(value.length - loop.valueBytes)) return tooManyValueBytes;
  for (const step of dropped) releaseStep(steps, step);
  if (isStored) return null;
  store(steps, loop, value, (stored) => {
    stored.count = number;
    if (dropped.some(isCompensation)) stored.flags |= entryFlags.hasCompensated;
    if (flags & changeFlags.isDone) steps.finish(stored, entryState.completed);
  });
  recordProgress(steps);
  return null;
}
