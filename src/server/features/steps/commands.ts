/**
 * Durable steps: results, waits and children that are stored with a task, so that its handler can be
 * run again without repeating them.
 */

import { field, listOf, nullable, recordOf, structCodec } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodec } from "../../../common/base/error-codec.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import {
  confinedToQueues,
  type WithAllowedQueues,
  withAllowedCodec,
} from "../../../engine/queue/allowed-queues.ts";
import { holderIdOf } from "../../../engine/queue/commands/retry.ts";
import { prefetchedTask, prefetchTask } from "../../../engine/queue/commands/task-refs.ts";
import { type Footprint, footprintOfBytes, noFootprint } from "../../../engine/queue/footprint.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type QueueModule,
} from "../../../engine/queue/module.ts";
import { fixedSize } from "../../../engine/queue/pools.ts";
import type { Prefetch } from "../../../engine/queue/prefetch.ts";
import {
  col,
  hasTask,
  isDeferred,
  isFinished,
  type TaskBlock,
  taskState,
  waitsForOwner,
} from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import {
  enqueueTasks,
  operations,
  prefetchGuards,
  retryTasks,
} from "../../../engine/queue/transition.ts";
import {
  createParents,
  createStepsRebuilder,
  loadBacklogRow,
  processStepBacklog,
  stepBacklogOf,
  stepBacklogPrefix,
} from "./backlog.ts";
import { changeCodec, type StepChange } from "./change.ts";
import { isRepeat, stepChanges } from "./changes.ts";
import { cancelChild } from "./children.ts";
import {
  endingFlags,
  setStepColumns,
  stepFlags,
  stepFlagsOf,
  stepNumberOf,
  stepRowsPrefix,
  suspendedFlags,
  withoutEnding,
} from "./column.ts";
import { stepsGuard } from "./ending.ts";
import {
  anyEntry,
  entryCodec,
  entryFlags,
  entryKind,
  entryState,
  isStep,
  type StepEntry,
} from "./entry.ts";
import { noBytes } from "./failure.ts";
import { createStepHooks } from "./hooks.ts";
import { addSignal, checkInbox, hasSignalId } from "./inbox.ts";
import { checkSteps } from "./invariants.ts";
import { TaskSteps, viewOfEntry } from "./state.ts";

export interface ChangeStepsCommand extends WithAllowedQueues {
  readonly kind: "changeSteps";
  readonly tenant: string;
  readonly changes: readonly StepChange[];
}

/** The outcome of a change that has more to say than that it was applied. */
interface ChangeOutcome {
  readonly index: number;
  readonly error: QueueError | null;
  readonly step: StepEntry | null;
  /** Whether the task is in its cleanup. */
  readonly isEnding: boolean;
  /** The number of the directory that an `open` has created, which needs no load; otherwise 0. */
  readonly created: number;
}

export interface StepsChangedResult {
  readonly kind: "stepsChanged";
  /** The number of changes that were within the command's budget; at least 1, if any. Submit the rest again. */
  readonly count: number;
  readonly outcomes: readonly ChangeOutcome[];
}

export const noSuchTask = new QueueError("not_found", "no such task");
const leaseLost = new QueueError("lease_lost", "the task is not leased with this token");

/** Returns why a caller does not hold a task's lease, or has not suspended the task; or null. */
export function checkHolder(
  block: TaskBlock | null | undefined,
  { offset, token }: Pick<StepChange, "offset" | "token">,
  tenant: string,
  allowed: ReadonlySet<string> | undefined,
  holder: "lease" | "suspension" | "any" = "lease",
): QueueError | null {
  if (!hasTask(block, offset) || block.queue.tenant.name !== tenant) return noSuchTask;
  if (allowed?.has(block.queue.name) === false) return noSuchTask;
  if (holder === "any") return null;
  const isHeld =
    holder === "lease"
      ? block.get(col.STATE, offset) === taskState.leased
      : (stepFlagsOf(block, offset) & suspendedFlags) !== 0;
  return isHeld && block.get(col.TOKEN, offset) === token ? null : leaseLost;
}

/** Returns whether a change needs admission. A small value is admitted like a settle's result. */
export function needsAdmission({ op, value }: StepChange): boolean {
  const hasValue = op === "save" || op === "fail" || op === "checkpoint";
  return op === "invoke" || (hasValue && value.length > constants.reserveResultBytes);
}

function footprintOfChanges(changes: readonly StepChange[]): Footprint {
  const queues = changes.filter(({ op }) => op === "invoke").map(({ subject }) => subject);
  const bytes = changes.reduce((sum, { value }) => sum + value.length, 0);
  return { tasks: queues.length, queues: [...new Set(queues)], bytes, isForStartedWork: true };
}

const changesCodec = structCodec<Omit<ChangeStepsCommand, "allowed">>("changeSteps", {
  tenant: field.latin1,
  changes: listOf(changeCodec),
});

/** `applyChanges` checks the queue of each task, so that the others are not affected. */
const changeSteps = withAllowedCodec<ChangeStepsCommand, StepsChangedResult>({
  ...changesCodec,
  number: 70,
  admission(state, { tenant, changes }) {
    const growing = changes.filter(needsAdmission);
    if (growing.length === 0) return noFootprint;
    return {
      ...footprintOfChanges(growing),
      // A repeated change adds nothing. Only single changes are checked: the service splits others.
      refine(store) {
        if (growing.length > 1) return footprintOfChanges(growing);
        const change = state.ids.locate(growing[0] as StepChange);
        const block = store.block(change.blockKey);
        if (!block || checkHolder(block, change, tenant, undefined)) return noFootprint;
        const existing = new TaskSteps(state, block, change.offset).step(change.name);
        return existing && isRepeat(change, existing) ? noFootprint : footprintOfChanges(growing);
      },
    };
  },
  prefetch(state, { changes }) {
    let missing: Prefetch[] | null = null;
    for (const change of changes) missing = prefetchTask(state, change, missing);
    return missing;
  },
  apply: applyChanges,
  result: structCodec<StepsChangedResult>("stepsChanged", {
    count: field.varint,
    outcomes: listOf(
      recordOf<ChangeOutcome>({
        index: field.varint,
        error: nullable(errorCodec),
        step: nullable(entryCodec),
        isEnding: field.bool,
        created: field.varint,
      }),
    ),
  }),
});

function applyChanges(
  state: State,
  { tenant, changes, allowed: queues }: ChangeStepsCommand,
): StepsChangedResult {
  const allowed = queues && new Set(queues);
  const outcomes: ChangeOutcome[] = [];
  let index = 0;
  for (let work = 0; index < changes.length && work < constants.stepWorkBytes; index++) {
    const change = changes[index] as StepChange;
    const task = state.ids.locate(change);
    const block = state.block(task.blockKey);
    const holder = change.op === "stay" || change.op === "resume" ? "suspension" : "lease";
    const error = checkHolder(block, task, tenant, allowed, holder);
    const plain = { index, error: null, step: null, isEnding: false, created: 0 };
    if (error || !block) {
      if (change.op === "suspend") confirmRevoked(state, change, tenant, allowed);
      outcomes.push({ ...plain, error });
      continue;
    }
    const steps = new TaskSteps(state, block, task.offset);
    const isFirst = change.op === "open" && steps.number === 0;
    const outcome = stepChanges[change.op](steps, change);
    const isEnding = (steps.flags & endingFlags) !== 0;
    if (outcome instanceof QueueError) outcomes.push({ ...plain, error: outcome });
    else if (outcome || isEnding || isFirst) {
      const step = outcome && viewOfEntry(steps, outcome);
      outcomes.push({ ...plain, step, isEnding, created: isFirst ? steps.number : 0 });
    }
    work += steps.work;
  }
  return { kind: "stepsChanged", count: index, outcomes };
}

/** A worker that suspends has ended its handler, so a canceled lease can free its permits. */
function confirmRevoked(
  { revoked }: State,
  { blockKey: key, offset, token }: StepChange,
  tenant: string,
  allowed: ReadonlySet<string> | undefined,
): void {
  if (allowed?.has(revoked.queueOf(key)?.name ?? "") === false) return;
  revoked.confirm({ tenant, workerId: "" }, { key, offset, token });
}

/** A command for one task. */
interface TaskCommand extends TaskAddress {
  readonly tenant: string;
}

export interface SignalTaskCommand extends TaskCommand {
  readonly kind: "signalTask";
  readonly name: string;
  /** "" = none. */
  readonly signalId: string;
  /** Empty = none. */
  readonly payload: Buffer;
}

export interface RetryFromStepCommand extends TaskCommand {
  readonly kind: "retryFromStep";
  readonly name: string;
  /** Whether the signals of the dropped steps are dropped too, instead of being read again. */
  readonly discardsSignals: boolean;
}

export interface StepActionResult {
  readonly kind: "stepAction";
  readonly error: QueueError | null;
  /** Whether the task already had a signal with this id. */
  readonly isDuplicate: boolean;
}

const actionCodec = structCodec<StepActionResult>("stepAction", {
  error: nullable(errorCodec),
  isDuplicate: field.bool,
});

function actionResult(error: QueueError | null, isDuplicate = false): StepActionResult {
  return { kind: "stepAction", error, isDuplicate };
}

const taskFieldCodecs = { tenant: field.latin1, blockKey: field.latin1, offset: field.u8 };

function confinedToTask<C extends TaskCommand & { readonly kind: string }>(
  type: CommandType<C, StepActionResult>,
) {
  const queuesOf = (state: State, command: C) => [
    prefetchedTask(state, command)?.block.queue.name ?? "",
  ];
  return confinedToQueues(type, queuesOf, actionResult(noSuchTask));
}

const signalTask: CommandType<SignalTaskCommand, StepActionResult> = {
  ...structCodec<SignalTaskCommand>("signalTask", {
    ...taskFieldCodecs,
    name: field.latin1,
    signalId: field.latin1,
    payload: field.sized,
  }),
  number: 71,
  admission: (_, { payload }) => footprintOfBytes(payload.length),
  result: actionCodec,
  prefetch: (state, command) => prefetchTask(state, command, null),
  apply(state, command) {
    const task = prefetchedTask(state, command);
    if (!task) return actionResult(noSuchTask);
    const steps = new TaskSteps(state, task.block, task.offset);
    const { name, signalId: id, payload } = command;
    if (hasSignalId(steps, id)) return actionResult(null, true);
    const current = task.block.get(col.STATE, task.offset);
    if (isFinished(current) && current !== taskState.failed) return actionResult(noMoreSignals);
    const error = checkInbox(steps, name, payload.length);
    if (error) return actionResult(error);
    const receivedMs = state.counters.timeMs;
    addSignal(steps, name, { number: steps.nextSequence(), receivedMs, id, payload });
    steps.commit();
    state.tally("step signaled");
    return actionResult(null);
  },
};

const noMoreSignals = new QueueError(
  "already_settled",
  "the task has finished, and takes no more signals",
);

const retryFromStep: CommandType<RetryFromStepCommand, StepActionResult> = {
  ...structCodec<RetryFromStepCommand>("retryFromStep", {
    ...taskFieldCodecs,
    name: field.latin1,
    discardsSignals: field.bool,
  }),
  number: 72,
  admission: (state, command) => ({
    tasks: 1,
    queues: [],
    bytes: 1,
    refine(store) {
      const { blockKey, offset } = state.ids.locate(command);
      const block = store.block(blockKey);
      if (!hasTask(block, offset) || !isFinished(block.get(col.STATE, offset))) return noFootprint;
      // A failed task already counts against the quota.
      const isCounted =
        block.get(col.STATE, offset) === taskState.failed && !block.queue.settings?.deadLetterQueue;
      return { tasks: isCounted ? 0 : 1, queues: [], bytes: 1 };
    },
  }),
  result: actionCodec,
  prefetch(state, command) {
    const task = prefetchedTask(state, command);
    if (!task) return prefetchTask(state, command, null);
    return prefetchGuards(state, [{ block: task.block, offsets: [task.offset] }]);
  },
  apply(state, command) {
    const task = prefetchedTask(state, command);
    return actionResult(task ? retry(state, task.block, state.ids.locate(command)) : noSuchTask);
  },
};

/** @param heldBy - the id of the task that holds the unique key, if that is the reason */
export function retryRejection(heldBy: string | null): QueueError {
  if (heldBy !== null) {
    const text = `the task ${heldBy} holds the unique key: retry when it has released the key`;
    return new QueueError("idempotency_conflict", text);
  }
  const text =
    "the task's workflow, unique key or ordered key does not allow it to run again, or it has " +
    "already acted on its failure and can only be retried from a step";
  return new QueueError("precondition_failed", text);
}

function retry(state: State, block: TaskBlock, command: RetryFromStepCommand) {
  const { offset, name, discardsSignals } = command;
  const current = block.get(col.STATE, offset);
  if (current === taskState.leased) {
    return new QueueError("precondition_failed", "the task is running: cancel it first, or wait");
  }
  // Ending the cleanup here would revive the task without asking its workflow, batch or unique key.
  if (!isFinished(current) && stepFlagsOf(block, offset) & endingFlags) {
    const text = "the task is in its cleanup: cancel it with force first, or wait";
    return new QueueError("precondition_failed", text);
  }
  const first = new TaskSteps(state, block, offset).step(name);
  if (!first) return new QueueError("not_found", "no such step", { field: "fromStep" });
  if (isFinished(current) && !retryKeepingSteps(state, block, offset)) {
    return retryRejection(holderIdOf(state, { block, offset }));
  }
  if (isDeferred(current) && !waitsForOwner(block, offset)) {
    enqueueTasks(state, operations.reschedule, block, [offset]);
  }
  const steps = new TaskSteps(state, block, offset);
  steps.flags = withoutEnding(steps.flags) & ~stepFlags.isDecided;
  steps.nextGeneration();
  const returned: [StepEntry, Buffer][] = [];
  steps.update(anyEntry, (entry) => {
    if (!isStep(entry)) return entry.kind === entryKind.inbox;
    // The handler is about to act on the failures that it has seen before this step.
    entry.flags &= entryFlags.isCleanup;
    if (entry.sequence < first.sequence && entry.state !== entryState.canceled) return true;
    if (entry.kind === entryKind.child && entry.state === entryState.waiting)
      cancelChild(steps, entry);
    if (entry.kind === entryKind.wait && entry.link > 0 && !discardsSignals)
      returned.push([{ ...entry }, steps.wholeValue(entry) ?? noBytes]);
    return false;
  });
  for (const [wait, payload] of returned.sort(([a], [b]) => b.link - a.link)) {
    const signal = { number: wait.link, receivedMs: wait.finishedMs, id: "", payload };
    addSignal(steps, wait.subject, signal, true);
  }
  steps.commit();
  return null;
}

/** Hides the steps from `retryTasks`, which would drop the failed ones, or all of a completed task. */
function retryKeepingSteps(state: State, block: TaskBlock, offset: number): boolean {
  const [flags, number] = [stepFlagsOf(block, offset), stepNumberOf(block, offset)];
  setStepColumns(state, block, offset, 0, 0);
  const [refused] = retryTasks(state, [{ block, offsets: [offset] }]);
  setStepColumns(state, block, offset, flags, number);
  return refused === 0;
}

/** Continues the work that earlier commands have left (backlog.ts). */
export interface ContinueStepsCommand {
  readonly kind: "continueSteps";
}

const continueSteps: CommandType<ContinueStepsCommand, DoneResult> = {
  ...structCodec<ContinueStepsCommand>("continueSteps", {}),
  number: 73,
  admission: "leader",
  result: doneCodec,
  apply(state) {
    processStepBacklog(state);
    return doneResult;
  },
};

export const stepsModule = {
  commands: [changeSteps, confinedToTask(signalTask), confinedToTask(retryFromStep), continueSteps],
  // `recover` keeps the rows of the tasks that it keeps (engine/shard/rebuild/blocks.ts).
  rows: [
    { prefix: stepRowsPrefix },
    { prefix: stepBacklogPrefix, memory: fixedSize, load: loadBacklogRow },
  ],
  leaderJob: {
    admission: "settle",
    watches: stepBacklogOf,
    wait: (state) => (stepBacklogOf(state).next > 0 ? 0 : Number.POSITIVE_INFINITY),
    command: () => ({ kind: "continueSteps" }),
  },
  followUp: { prefix: stepBacklogPrefix, prefetch: () => null, apply: processStepBacklog },
  guard: stepsGuard,
  createAttachments: createStepHooks,
  createOwners: createParents,
  createRebuilder: createStepsRebuilder,
  check: checkSteps,
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    steps: typeof stepsModule;
  }
}
