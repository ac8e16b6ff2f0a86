/** What a worker can do to the steps of a task that it holds. Every change can be repeated. */

import type { Codec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import { formatTaskAt } from "../../../common/base/task/id.ts";
import { internalItems, rulesIn, withItem } from "../../../common/base/task/metadata.ts";
import { stepKinds } from "../../../common/base/task/steps.ts";
import { createBlock } from "../../../engine/queue/commands/create.ts";
import { checkQueuePriority } from "../../../engine/queue/commands/queue-checks.ts";
import { col, taskState, untilResumed } from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { RecordCursor } from "../../../engine/queue/state/task-record.ts";
import { enqueueTasks, operations } from "../../../engine/queue/transition.ts";
import { stepFlags } from "./column.ts";
import type { EntryTest } from "./directory.ts";
import { entryKind, entryState, hasSubject, kindAt, newEntry, type StepEntry } from "./entry.ts";
import { decodeStepName } from "./names.ts";
import { setStepsColumn, type TaskSteps } from "./state.ts";

/** Append-only: they are logged. */
export const changeOps = {
  save: 0,
  fail: 1,
  variable: 2,
  sleep: 3,
  sleepUntil: 4,
  wait: 5,
  invoke: 6,
  suspend: 7,
  /** A `wait` that also confirms its signal. */
  confirm: 8,
} as const;

/**
 * | op         | amount                           | subject     | value                      |
 * | ---------- | -------------------------------- | ----------- | -------------------------- |
 * | save, fail | the duration in ms               | errorName   | the result, the error      |
 * | variable   |                                  |             | the result                 |
 * | sleep      | the duration in ms               |             |                            |
 * | sleepUntil | the wall time                    |             |                            |
 * | wait       | 1 + the timeout in ms; 0 = none  | the signal  | the names that it replaces |
 * | invoke     | the child's priority             | its queue   | its task record            |
 * | suspend    |                                  |             | the names, one on each line |
 */
export interface StepChange extends TaskAddress {
  readonly op: number;
  readonly token: number;
  readonly name: string;
  readonly amount: number;
  readonly subject: string;
  readonly value: Buffer;
}

/** Written out, because saves are hot. */
export const changeCodec: Codec<StepChange> = {
  write(out, change) {
    out.u8(change.op);
    out.latin1(change.blockKey);
    out.u8(change.offset);
    out.varint(change.token);
    out.latin1(change.name);
    out.varint(change.amount);
    out.latin1(change.subject);
    out.sized(change.value);
  },
  read: (input) => ({
    op: input.u8(),
    blockKey: input.string(input.varint()),
    offset: input.u8(),
    token: input.varint(),
    name: input.latin1(),
    amount: input.varint(),
    subject: input.latin1(),
    value: input.sized(),
  }),
};

/** The kind of step that each op but `suspend` creates. */
const kindOfOp: Readonly<Record<number, number>> = {
  [changeOps.save]: entryKind.run,
  [changeOps.fail]: entryKind.run,
  [changeOps.variable]: entryKind.variable,
  [changeOps.sleep]: entryKind.sleep,
  [changeOps.sleepUntil]: entryKind.sleep,
  [changeOps.wait]: entryKind.wait,
  [changeOps.invoke]: entryKind.child,
  [changeOps.confirm]: entryKind.wait,
};

const tooManySteps = new QueueError(
  "invalid_argument",
  `a task has at most ${constants.stepsPerTask} steps: use a variable or child tasks for longer loops`,
  { field: "name" },
);

export const tooManyValueBytes = new QueueError(
  "payload_too_large",
  `the steps and signals of a task hold at most ${constants.stepValuesBytes} bytes`,
);

/**
 * Applies a change, and commits it unless it is rejected.
 * @returns the step to respond with, if any, or the error
 */
export function applyStepChange(
  state: State,
  steps: TaskSteps,
  change: StepChange,
): StepEntry | QueueError | null {
  if (change.op === changeOps.suspend) return suspend(state, steps, change);
  const outcome = changeStep(state, steps, change);
  if (!(outcome instanceof QueueError)) steps.commit();
  return outcome;
}

function changeStep(state: State, steps: TaskSteps, change: StepChange) {
  const { op, name, amount } = change;
  const kind = kindOfOp[op] as number;
  const existing = steps.step(name);
  if (existing && existing.kind !== kind) {
    const message = `the step ${decodeStepName(name)} exists with the kind ${stepKinds[existing.kind]}`;
    return new QueueError("invalid_argument", message, { field: "name" });
  }
  if (!existing && steps.isFullOfSteps) return tooManySteps;
  if (kind === entryKind.variable) return saveVariable(state, steps, change, existing);
  if (kind === entryKind.run) {
    if (!existing) return saveRun(state, steps, change);
    return isSameOutcome(steps, existing, change) ? null : existing;
  }
  const confirms = op === changeOps.confirm;
  if (existing) return confirms && existing.isProvisional ? confirm(steps, existing) : existing;
  if (kind === entryKind.child) return invoke(state, steps, change);
  const step = newEntry(kind, name, change.subject);
  const { timeMs } = state.counters;
  if (op === changeOps.sleep) step.dueMs = timeMs + amount;
  else if (op === changeOps.sleepUntil) step.dueMs = state.dueAt(amount);
  else {
    step.dueMs = amount === 0 ? 0 : timeMs + amount - 1;
    takeSignal(state, steps, step, change.value);
    if (confirms) step.isProvisional = false;
  }
  steps.begin(step);
  return step;
}

function saveRun(state: State, steps: TaskSteps, change: StepChange) {
  const { op, name, amount, subject, value } = change;
  if (!steps.hasCapacity(value.length)) return tooManyValueBytes;
  const step = newEntry(entryKind.run, name, subject);
  step.state = op === changeOps.save ? entryState.completed : entryState.failed;
  step.finishedMs = state.counters.timeMs;
  step.startedMs = Math.max(step.finishedMs - amount, 1);
  steps.begin(step, value);
  state.tally("step saved");
  return null;
}

function isSameOutcome(steps: TaskSteps, step: StepEntry, { op, value }: StepChange): boolean {
  if ((step.state === entryState.failed) !== (op === changeOps.fail)) return false;
  return step.valueBytes === value.length && (steps.wholeValue(step)?.equals(value) ?? true);
}

function saveVariable(
  state: State,
  steps: TaskSteps,
  { name, value }: StepChange,
  existing: StepEntry | null,
): QueueError | null {
  if (!steps.hasCapacity(value.length - (existing?.valueBytes ?? 0))) return tooManyValueBytes;
  const { timeMs } = state.counters;
  if (existing) {
    steps.updateStep(name, (step) => {
      step.attempt = steps.block.get(col.ATTEMPTS, steps.offset);
      step.finishedMs = timeMs;
      steps.setValue(step, value);
    });
  } else {
    const step = newEntry(entryKind.variable, name);
    step.state = entryState.completed;
    step.finishedMs = timeMs;
    steps.begin(step, value);
  }
  state.tally("step saved");
  return null;
}

const namesIn = (value: Buffer) => new Set(value.toString("latin1").split("\n"));

/**
 * Gives a new wait the oldest signal that is unconsumed, or provisional in a wait that it replaces.
 * That wait then continues. A signal is consumed while a step refers to it, so dropping the step
 * frees it.
 */
function takeSignal(state: State, steps: TaskSteps, step: StepEntry, replaces: Buffer): void {
  const signals = steps.signals(step.subject);
  if (signals.length === 0) return;
  const isWait: EntryTest = (row, at) =>
    row[at + kindAt] === entryKind.wait && hasSubject(row, at, step.subject);
  const consumers = new Map(steps.select(isWait).map((wait) => [wait.link, wait]));
  const replaced = namesIn(replaces);
  const signal = signals.find(({ sequence }) => {
    const wait = consumers.get(sequence);
    return !wait || (wait.isProvisional && replaced.has(wait.name));
  });
  if (!signal) return;
  consume(state, step, signal);
  const previous = consumers.get(signal.sequence);
  if (!previous) return;
  const next = signals.find(({ sequence }) => !consumers.has(sequence));
  steps.updateStep(previous.name, (wait) => {
    const isOverdue = wait.dueMs > 0 && !state.isFuture(wait.dueMs);
    wait.state = isOverdue ? entryState.timedOut : entryState.waiting;
    wait.finishedMs = isOverdue ? state.counters.timeMs : 0;
    wait.finishOrder = 0;
    wait.link = 0;
    wait.isProvisional = false;
    if (next && !isOverdue) consume(state, wait, next);
  });
}

/** Completes a wait with a signal. */
export function consume(state: State, wait: StepEntry, signal: StepEntry): void {
  wait.state = entryState.completed;
  wait.isProvisional = true;
  wait.link = signal.sequence;
  wait.finishedMs = state.counters.timeMs;
}

/** Makes a wait's signal final, because the worker is about to pass it to the handler. */
function confirm(steps: TaskSteps, wait: StepEntry): StepEntry {
  steps.updateStep(wait.name, (stored) => {
    stored.isProvisional = false;
  });
  return { ...wait, isProvisional: false };
}

/** The work of creating a task, in the unit of `constants.stepWorkBytes`. */
const createWork = 2048;

function invoke(state: State, steps: TaskSteps, change: StepChange) {
  const { name, subject: queue, amount: priority, value: records } = change;
  const tenant = steps.block.queue.tenant.name;
  // A closed queue takes children, because their parents could not finish otherwise.
  if (checkQueuePriority(state, { tenant, queue, priority }) !== 0) {
    const message = `queue ${queue} takes no tasks of priority ${priority}`;
    return new QueueError("invalid_argument", message, { field: "task.priority" });
  }
  const cursor = new RecordCursor(records);
  cursor.next();
  const metadata = cursor.metadata();
  const parentId = Buffer.from(formatTaskAt(change, state.home), "latin1");
  const rules = withItem(metadata && rulesIn(metadata), internalItems.parent, parentId);
  const blockKey = createBlock(state, { tenant, queue, priority, count: 1, records, rules });
  const step = newEntry(entryKind.child, name, formatTaskAt({ blockKey, offset: 0 }, state.home));
  steps.begin(step);
  steps.work += createWork;
  state.tally("step invoked");
  return step;
}

const awaitedFlags: Readonly<Record<number, number>> = {
  [entryKind.sleep]: stepFlags.awaitsSleep,
  [entryKind.wait]: stepFlags.awaitsSignal,
  [entryKind.child]: stepFlags.awaitsChild,
};

const isWaitEntry: EntryTest = (row, at) => awaitedFlags[row[at + kindAt] as number] !== undefined;

/** Ends the lease, and delays the task until the first of the named steps finishes. */
function suspend(state: State, steps: TaskSteps, { value }: StepChange): QueueError | null {
  const { block, offset } = steps;
  const unknown = namesIn(value);
  const endOf = (dueMs: number) => state.wall.queueTimeOfDue(dueMs);
  let dueMs = untilResumed;
  let flags = 0;
  let hasEnded = false;
  steps.update(isWaitEntry, (step) => {
    step.isAwaited = unknown.delete(step.name);
    if (!step.isAwaited) return true;
    hasEnded ||= step.state !== entryState.waiting;
    flags |= awaitedFlags[step.kind] as number;
    if (step.dueMs > 0 && endOf(step.dueMs) < endOf(dueMs)) dueMs = step.dueMs;
    return true;
  });
  for (const name of unknown) {
    const message = `the task has no sleep, wait or child named ${decodeStepName(name)}`;
    return new QueueError("invalid_argument", message, { field: "names" });
  }
  steps.commit();
  // The worker received the task and did not crash.
  block.set(col.ABANDONS, offset, 0);
  state.setOptional(block, col.CRASHES, offset, 0);
  enqueueTasks(state, operations.suspend, block, [offset], hasEnded ? 0 : dueMs);
  // A superseded unique task was canceled instead.
  if (!hasEnded && block.get(col.STATE, offset) === taskState.waiting) {
    setStepsColumn(state, block, offset, block.get(col.ATTACHMENT, offset) + flags);
  }
  state.tally("step suspended");
  return null;
}
