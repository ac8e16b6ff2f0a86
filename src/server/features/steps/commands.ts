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
import { prefetchedTask, prefetchTask } from "../../../engine/queue/commands/task-refs.ts";
import {
  type Footprint,
  footprintOfStartedWork,
  noFootprint,
  type StoreReader,
} from "../../../engine/queue/footprint.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type Purpose,
  type QueueModule,
} from "../../../engine/queue/module.ts";
import { fixedSize } from "../../../engine/queue/pools.ts";
import type { Prefetch } from "../../../engine/queue/prefetch.ts";
import {
  col,
  hasTask,
  isFinished,
  type TaskBlock,
  taskState,
} from "../../../engine/queue/state/block.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { prefetchGuards } from "../../../engine/queue/transition.ts";
import { announceLostHistory, continueAudit, prefetchAudit, remoteLinksPrefix } from "./audit.ts";
import { appendToBacklog, loadBacklogRow, stepBacklogOf } from "./backlog.ts";
import {
  countBatchWait,
  type EndBatchWaitsCommand,
  endBatchWaits,
  prefetchBatchWaits,
  recheckBatchWaits,
} from "./batch-waits.ts";
import { changeCodec, changeFlags, type StepChange, stepsHaveChanged } from "./change.ts";
import { isRepeat, stepChanges } from "./changes.ts";
import {
  endingFlags,
  stepFlags,
  stepFlagsOf,
  stepRowsPrefix,
  stepWorkPrefixes,
  suspendedFlags,
} from "./column.ts";
import { queueOfStepRow } from "./directory.ts";
import { createStepsRebuilder, processStepBacklog, stepsFollowUp } from "./effects.ts";
import { stepsGuard } from "./ending.ts";
import { entryCodec, type StepEntry } from "./entry.ts";
import { createStepHooks } from "./hooks.ts";
import { addSignal, checkInbox, hasSignalId } from "./inbox.ts";
import { checkSteps } from "./invariants.ts";
import {
  loadOutboxRow,
  type OutboxItem,
  outboxItemCodec,
  receiveItems,
  trimOutbox,
} from "./outbox.ts";
import { type RetryOptions, retryOneTask } from "./retry.ts";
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
  /** The number of the directory, if an `open` has found it blank and needs no load; otherwise 0. */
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
  return { ...footprintOfStartedWork, tasks: queues.length, queues: [...new Set(queues)] };
}

function purposeOfChanges({ changes }: ChangeStepsCommand): Purpose {
  const growing = changes.filter(needsAdmission);
  if (growing.length === 0) return "finish";
  return growing.every(({ flags }) => flags & changeFlags.isCleanup) ? "cleanup" : "store";
}

/** Reads the steps of a change's task from the store. Returns null unless the caller holds its lease. */
function heldSteps(state: State, store: StoreReader, tenant: string, change: StepChange) {
  const task = state.ids.locate(change);
  const block = store.block(task.blockKey);
  if (!block || checkHolder(block, task, tenant, undefined)) return null;
  return new TaskSteps(state, block, task.offset);
}

const changesCodec = structCodec<Omit<ChangeStepsCommand, "allowed">>("changeSteps", {
  tenant: field.latin1,
  changes: listOf(changeCodec),
});

/** `applyChanges` checks the queue of each task, so that the others are not affected. */
const changeSteps = withAllowedCodec<ChangeStepsCommand, StepsChangedResult>({
  ...changesCodec,
  number: 70,
  purpose: purposeOfChanges,
  withoutAllowance(state, { tenant, changes }, store, error) {
    const change = changes[0] as StepChange;
    const steps = changes.length === 1 ? heldSteps(state, store, tenant, change) : null;
    if (!steps) return error;
    const existing = steps.step(change.name);
    // A loop frees its state only by running to its end.
    const fits = change.op === "checkpoint" && change.value.length <= (existing?.valueBytes ?? -1);
    if (fits || (existing && isRepeat(change, existing))) return null;
    // A worker that waited would never reach the cleanup, so `ChangeSubmitter` skips the checkpoint.
    // The end of a loop must be stored, because it may decide a race.
    const isNeeded =
      change.op !== "checkpoint" || change.flags & (changeFlags.isCleanup | changeFlags.isDone);
    return steps.flags & endingFlags && !isNeeded ? stepsHaveChanged : error;
  },
  admission(state, { tenant, changes }) {
    const growing = changes.filter(needsAdmission);
    if (growing.length === 0) return noFootprint;
    return {
      ...footprintOfChanges(growing),
      // A repeated change adds nothing. Only single changes are checked: the service splits others.
      refine(store) {
        // An earlier change could drop the step, and so make the repeat a new one.
        if (changes.length > 1) return footprintOfChanges(growing);
        const change = growing[0] as StepChange;
        const steps = heldSteps(state, store, tenant, change);
        if (!steps) return noFootprint;
        const existing = steps.step(change.name);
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

/** Returns whether a load would return nothing. A child has a directory before it has steps. */
function isBlank({ flags, header }: TaskSteps): boolean {
  return (
    (flags & (stepFlags.isOpened | endingFlags)) === 0 &&
    header.stepCount === 0 &&
    header.generation === 0
  );
}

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
    const isFirst = change.op === "open" && isBlank(steps);
    const outcome = stepChanges[change.op](steps, change);
    const isEnding = (steps.flags & endingFlags) !== 0;
    if (outcome instanceof QueueError) outcomes.push({ ...plain, error: outcome });
    else if (outcome || isEnding || isFirst) {
      const step = outcome && viewOfEntry(steps, outcome);
      outcomes.push({ ...plain, step, isEnding, created: isFirst ? steps.number : 0 });
    }
    work += steps.work;
    if (change.op === "fail") work += block.getOptional(col.HISTORY_BYTES, task.offset);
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

export interface RetryTaskCommand extends TaskCommand, RetryOptions {
  readonly kind: "retryTask";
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
  admission: () => footprintOfStartedWork,
  purpose: () => "resume",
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

const retryTask: CommandType<RetryTaskCommand, StepActionResult> = {
  ...structCodec<RetryTaskCommand>("retryTask", {
    ...taskFieldCodecs,
    name: field.latin1,
    discardsSignals: field.bool,
    isForced: field.bool,
    repeats: field.bool,
    isCompensated: field.bool,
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
    return actionResult(task ? retryOneTask(state, task, command) : noSuchTask);
  },
};

/** Continues the work that earlier commands have left (backlog.ts). */
export interface ContinueStepsCommand {
  readonly kind: "continueSteps";
}

const continueSteps: CommandType<ContinueStepsCommand, DoneResult> = {
  ...structCodec<ContinueStepsCommand>("continueSteps", {}),
  number: 73,
  admission: "leader",
  result: doneCodec,
  prefetch: prefetchAudit,
  apply(state) {
    continueAudit(state);
    processStepBacklog(state);
    return doneResult;
  },
};

/** The commands of jobs.ts. Their `tenant` is empty. */
export interface DeliverStepItemsCommand {
  readonly kind: "deliverStepItems";
  readonly tenant: string;
  readonly source: number;
  readonly items: readonly OutboxItem[];
}

export interface TrimStepOutboxCommand {
  readonly kind: "trimStepOutbox";
  readonly tenant: string;
  readonly target: number;
  readonly revision: number;
}

const deliverStepItems: CommandType<DeliverStepItemsCommand, DoneResult> = {
  ...structCodec<DeliverStepItemsCommand>("deliverStepItems", {
    tenant: field.latin1,
    source: field.u8,
    items: listOf(outboxItemCodec),
  }),
  number: 85,
  // A child has been admitted with its step.
  admission: "settle",
  result: doneCodec,
  apply(state, { source, items }) {
    for (const item of receiveItems(state, source, items)) appendToBacklog(state, item);
    return doneResult;
  },
};

const trimStepOutbox: CommandType<TrimStepOutboxCommand, DoneResult> = {
  ...structCodec<TrimStepOutboxCommand>("trimStepOutbox", {
    tenant: field.latin1,
    target: field.u8,
    revision: field.varint,
  }),
  number: 86,
  admission: "settle",
  result: doneCodec,
  apply(state, { target, revision }) {
    trimOutbox(state, target, revision);
    return doneResult;
  },
};

const endWaitsForBatch: CommandType<EndBatchWaitsCommand, DoneResult> = {
  ...structCodec<EndBatchWaitsCommand>("endBatchWaits", {
    tenant: field.latin1,
    batchKey: field.latin1,
    before: field.varint,
    summary: field.sized,
    deadlocked: listOf(field.varint),
  }),
  number: 87,
  purpose: () => "finish",
  admission: "settle",
  result: doneCodec,
  prefetch: prefetchBatchWaits,
  apply(state, command) {
    endBatchWaits(state, command);
    return doneResult;
  },
};

function loadWorkRow(state: State, key: string, row: Buffer): void {
  const { backlog, outbox, batchWaits, audit } = stepWorkPrefixes;
  if (key.startsWith(backlog)) loadBacklogRow(state, key);
  else if (key.startsWith(outbox)) loadOutboxRow(state, key);
  else if (key.startsWith(batchWaits)) countBatchWait(state, key, 1);
  else if (key === audit) stepBacklogOf(state).audited = row.toString("latin1");
}

export const stepsModule = {
  commands: [
    changeSteps,
    confinedToTask(signalTask),
    confinedToTask(retryTask),
    continueSteps,
    deliverStepItems,
    trimStepOutbox,
    endWaitsForBatch,
  ],
  // `recover` keeps the rows of the tasks that it keeps (engine/shard/rebuild/blocks.ts).
  rows: [
    { prefix: stepRowsPrefix, storage: queueOfStepRow },
    { prefix: remoteLinksPrefix, storage: { boundedBy: "one per task" } },
    { prefix: stepWorkPrefixes.all, memory: fixedSize, load: loadWorkRow },
  ],
  leaderJob: {
    admission: "settle",
    watches: stepBacklogOf,
    wait(state) {
      const { next, audited } = stepBacklogOf(state);
      return next > 0 || audited !== null ? 0 : Number.POSITIVE_INFINITY;
    },
    command: () => ({ kind: "continueSteps" }),
  },
  followUp: stepsFollowUp,
  settingsChanged: recheckBatchWaits,
  historyLost: announceLostHistory,
  guard: stepsGuard,
  createAttachments: createStepHooks,
  createRebuilder: createStepsRebuilder,
  check: checkSteps,
} as const satisfies QueueModule;

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    steps: typeof stepsModule;
  }
}
