/** Reads of the steps and signals of tasks. Entries are returned as `viewOfEntry` converts them. */

import { field, listOf, nullable, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodec } from "../../../common/base/error-codec.ts";
import type { QueueError } from "../../../common/base/errors.ts";
import { mapInSlices, type Slices } from "../../../common/base/fair-scheduler.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import { stepStates } from "../../../common/base/task/steps.ts";
import { namedKey } from "../../../engine/queue/named-objects.ts";
import { ownerIdOf } from "../../../engine/queue/owners.ts";
import {
  col,
  isFinished,
  isUnfinishedState,
  type TaskBlock,
  taskState,
  untilResumed,
} from "../../../engine/queue/state/block.ts";
import { endOfPrefix } from "../../../engine/queue/state/keys.ts";
import { readKeys } from "../../../engine/shard/queries/listing.ts";
import type { Query, ShardData, WaitingQuery } from "../../../engine/shard/queries/query.ts";
import { findBlock, findTask } from "../../../engine/shard/queries/task-reads.ts";
import { batchBlocksPrefix, batchesOf, blockKeyOfEntry } from "../batches/state.ts";
import { batchWaitsPrefix, numberOfBatchWait } from "./batch-waits.ts";
import { createdChildrenTopic } from "./children.ts";
import { checkHolder } from "./commands.ts";
import { isRestartEntry } from "./directory.ts";
import {
  entryCodec,
  entryFlags,
  entryKind,
  entryState,
  isStepAt,
  type StepEntry,
  withFlag,
} from "./entry.ts";
import { isInbox, signalAt, signalFinder } from "./inbox.ts";
import { isEndingEntry, parseAddress, rowOrNull, TaskSteps, viewOfEntry } from "./state.ts";
import { parentsOf } from "./watchers.ts";

/** The property names of the arguments are wire names. */
export interface StepLoad extends TaskAddress {
  /** 0 reads the steps without a lease. */
  readonly token: number;
  /** The steps that have finished with an order up to this one are left out. */
  readonly after: number;
}

interface LoadArgs {
  readonly tenant: string;
  /** The caller's queues; absent for all. */
  readonly allowed?: readonly string[];
  readonly tasks: readonly StepLoad[];
  /** The approximate size of the response after which no further task is read. */
  readonly bytesMax: number;
}

export interface LoadedSteps {
  readonly error: QueueError | null;
  readonly steps: readonly StepEntry[];
  /** The number of the directory, and its `generation`. */
  readonly number: number;
  readonly generation: number;
  readonly restarts: readonly StepEntry[];
  readonly graceMs: number;
  /** The task's `stepFlags`. */
  readonly flags: number;
  /** The failure that has begun the task's cleanup (failure.ts). */
  readonly failure: Buffer | null;
  /** The place of that beginning among the orders of the steps; 0 = none. */
  readonly endingOrder: number;
  /** See `TaskSteps.sealEnding`. */
  readonly isEndingFinal: boolean;
}

export const noSteps: LoadedSteps = {
  error: null,
  steps: [],
  number: 0,
  generation: 0,
  restarts: [],
  graceMs: 0,
  flags: 0,
  failure: null,
  endingOrder: 0,
  isEndingFinal: false,
};

/** The approximate size of a step in a response, without its name and value. */
const stepJsonBytes = 200;

/** Returns the steps of a prefix of the tasks, at least one, in the order in which they finished. */
export const loadStepsQuery: Query<LoadArgs, readonly LoadedSteps[]> = {
  name: "loadSteps",
  result: listOf(
    recordOf<LoadedSteps>({
      error: nullable(errorCodec),
      steps: listOf(entryCodec),
      number: field.varint,
      generation: field.varint,
      restarts: listOf(entryCodec),
      graceMs: field.varint,
      flags: field.varint,
      failure: field.sizedOrNull,
      endingOrder: field.varint,
      isEndingFinal: field.bool,
    }),
  ),
  *run(shard, { tenant, allowed: queues, tasks, bytesMax }): Slices<LoadedSteps[]> {
    const allowed = queues && new Set(queues);
    const loaded: LoadedSteps[] = [];
    let bytes = 0;
    for (const address of tasks) {
      if (bytes >= bytesMax) break;
      const task = shard.state.ids.locate(address);
      const block = findBlock(shard, task.blockKey);
      const error = checkHolder(block, task, tenant, allowed, task.token === 0 ? "any" : "lease");
      const own =
        block && !error
          ? load(new TaskSteps(shard.state, block, task.offset), task.after, bytesMax - bytes)
          : { ...noSteps, error };
      for (const { name, value } of own.steps)
        bytes += stepJsonBytes + name.length + (value?.length ?? 0);
      loaded.push(own);
      yield;
    }
    return loaded;
  },
};

/** Waiting steps come last. */
const orderOf = ({ finishOrder }: StepEntry) => finishOrder || Number.MAX_SAFE_INTEGER;

/** @param spareBytes - how much to include of the values that have rows of their own */
function load(steps: TaskSteps, after: number, spareBytes: number): LoadedSteps {
  let left = spareBytes;
  const findSignal = signalFinder(steps);
  const views = steps
    .select(isStepAt)
    // The worker repeats the `invoke` of a child that may not exist yet, which waits for it.
    .filter((entry) => orderOf(entry) > after && !entry.child?.isPending)
    .map((entry) => {
      const view = viewOfEntry(steps, entry, findSignal);
      const isLarge = view.valueBytes > constants.stepInlineBytes || view.value === null;
      if (!isLarge) return view;
      view.value = view.valueBytes <= left ? (view.value ?? steps.wholeValue(entry)) : null;
      left -= view.value?.length ?? 0;
      return view;
    });
  const ending = steps.find(isEndingEntry);
  return {
    error: null,
    steps: views.sort((a, b) => orderOf(a) - orderOf(b)),
    number: steps.number,
    generation: steps.header.generation,
    restarts: steps.header.generation === 0 ? noSteps.restarts : steps.select(isRestartEntry),
    graceMs: steps.header.graceMs,
    flags: steps.flags,
    failure: ending && steps.wholeValue(ending),
    endingOrder: ending?.sequence ?? 0,
    isEndingFinal: ending?.count === 1,
  };
}

interface CreatedChildrenArgs {
  readonly tenant: string;
  readonly steps: readonly (TaskAddress & { readonly name: string })[];
}

/** Waits until none of these steps has a pending child, and returns them; null for one that is gone. */
export const createdChildrenQuery: WaitingQuery<
  CreatedChildrenArgs,
  readonly (StepEntry | null)[]
> = {
  name: "createdChildren",
  result: listOf(nullable(entryCodec)),
  topicOf: () => createdChildrenTopic,
  continueWith: (args, steps) => (steps.some((step) => step?.child?.isPending) ? args : null),
  run: (shard, { tenant, steps: named }) =>
    mapInSlices(named, (address) => {
      const { block, offset } = findTask(shard, address);
      if (block?.queue.tenant.name !== tenant) return null;
      const steps = new TaskSteps(shard.state, block, offset);
      const step = steps.step(address.name);
      return step && viewOfEntry(steps, step);
    }),
};

interface TaskStepsArgs extends TaskAddress {
  readonly tenant: string;
  readonly allowed?: readonly string[];
  /** Selects one step, with its whole value. */
  readonly name?: string;
}

export interface ListedSignal {
  readonly name: string;
  readonly id: string;
  /** A wall time. */
  readonly receivedMs: number;
  readonly payloadBytes: number;
  /** Null if it has none, or a large one. */
  readonly payload: Buffer | null;
}

export interface ListedSteps {
  readonly steps: readonly StepEntry[];
  /** The oldest unread signals of each name. */
  readonly signals: readonly ListedSignal[];
}

/** Returns a task's steps and signals; null if there is no such task. */
export const taskStepsQuery: Query<TaskStepsArgs, ListedSteps | null> = {
  name: "taskSteps",
  result: nullable(
    recordOf<ListedSteps>({
      steps: listOf(entryCodec),
      signals: listOf(
        recordOf<ListedSignal>({
          name: field.latin1,
          id: field.latin1,
          receivedMs: field.varint,
          payloadBytes: field.varint,
          payload: field.sizedOrNull,
        }),
      ),
    }),
  ),
  run(shard, { tenant, allowed, name, ...address }) {
    const { block, offset } = findTask(shard, address);
    if (block?.queue.tenant.name !== tenant) return null;
    if (allowed?.includes(block.queue.name) === false) return null;
    const steps = new TaskSteps(shard.state, block, offset);
    const findSignal = signalFinder(steps);
    const hasFinished = isFinished(block.get(col.STATE, offset));
    const viewOf = (entry: StepEntry): StepEntry => {
      const view = viewOfEntry(steps, entry, findSignal);
      if (view.state !== entryState.waiting) return view;
      if (hasFinished) return { ...view, state: stepStates.indexOf("unfinished"), dueMs: 0 };
      const isFirstAttempt = view.kind === entryKind.run && view.count === 0 && view.dueMs === 0;
      return isFirstAttempt ? { ...view, state: stepStates.indexOf("running") } : view;
    };
    if (name === undefined) {
      const views = steps.select(isStepAt).map(viewOf);
      for (const view of views) if (view.valueBytes > constants.stepInlineBytes) view.value = null;
      return { steps: views, signals: listSignals(steps) };
    }
    const step = steps.step(name);
    const view = step && viewOf(step);
    if (view) view.value ??= steps.wholeValue(step);
    return { steps: view ? [view] : [], signals: [] };
  },
};

function listSignals(steps: TaskSteps): ListedSignal[] {
  const listed: (ListedSignal & { readonly number: number })[] = [];
  for (const inbox of steps.select(isInbox)) {
    const count = Math.min(inbox.count, constants.signalsListed);
    for (let i = 0; i < count && steps.work < constants.stepWorkBytes; i++) {
      const signal = signalAt(steps, inbox, i);
      if (signal === null) continue;
      const { number, id, payload } = signal;
      const isShown = payload.length > 0 && payload.length <= constants.stepInlineBytes;
      const receivedMs = steps.state.wall.of(signal.receivedMs);
      const shown = { payloadBytes: payload.length, payload: isShown ? payload : null };
      listed.push({ number, name: inbox.name, id, receivedMs, ...shown });
    }
  }
  return listed.sort((a, b) => a.number - b.number);
}

/** Visits the keys of all rows with a prefix, in a tenant's time slices. */
async function visitRows(
  shard: ShardData,
  tenant: string,
  prefix: string,
  visit: (rowKey: string) => void,
): Promise<void> {
  function* visitEach(keys: Iterable<string>): Slices<void> {
    for (const key of keys) {
      visit(key);
      yield;
    }
  }
  for (let gte = prefix; gte < endOfPrefix(prefix);) {
    const { keys, end } = await readKeys(shard, gte, endOfPrefix(prefix));
    await shard.inSlices(tenant, visitEach(keys));
    gte = end;
  }
}

/** Returns the ordered key of an unfinished task and a number that sorts its tasks; null without a position. */
function turnOf(block: TaskBlock, offset: number) {
  const position = block.getOptional(col.POSITION, offset);
  if (position === 0 || !isUnfinishedState(block.get(col.STATE, offset))) return null;
  // Tasks that were created together share a position.
  return { key: `${block.queue.id} ${block.fairnessKeyOf(offset)}`, rank: position * 256 + offset };
}

export interface BatchArgs {
  readonly tenant: string;
  readonly batchId: string;
}

/** Returns the shard's waits for a batch (batch-waits.ts). */
export const batchWaitsQuery: Query<BatchArgs, { number: number; taskId: string }[]> = {
  name: "batchWaits",
  async run(shard, { tenant, batchId }) {
    const waits: { number: number; taskId: string }[] = [];
    await visitRows(shard, tenant, batchWaitsPrefix(namedKey(tenant, batchId)), (rowKey) => {
      const taskId = rowOrNull(shard.state, rowKey)?.toString("latin1");
      if (taskId) waits.push({ number: numberOfBatchWait(rowKey), taskId });
    });
    return waits;
  },
};

interface BatchDependentsArgs extends BatchArgs {
  readonly taskIds: readonly string[];
}

/** A task that waits for a batch, itself or through a descendant. The property names are wire names. */
export interface BatchDependent {
  readonly taskId: string;
  readonly queue: string;
  /** Whether a task of the batch is held behind it. */
  readonly holdsBatch: boolean;
  readonly parents: readonly string[];
  /** Whether it is unique, so that it can gain parents. */
  readonly isUnique: boolean;
  /** Null unless it is suspended, and only the end of one of these children or batches can resume it. */
  readonly awaited: { readonly taskIds: string[]; readonly batchIds: string[] } | null;
}

function awaitedBy(steps: TaskSteps): BatchDependent["awaited"] {
  const { block, offset } = steps;
  if (block.get(col.STATE, offset) !== taskState.waiting) return null;
  if (block.get(col.DUE, offset) !== untilResumed) return null;
  const awaited = steps.select(withFlag(entryFlags.isAwaited));
  const subjectsOf = (kind: number) =>
    awaited.flatMap((step) => (step.kind === kind ? step.subject : []));
  const [taskIds, batchIds] = [subjectsOf(entryKind.child), subjectsOf(entryKind.batch)];
  return taskIds.length + batchIds.length === awaited.length ? { taskIds, batchIds } : null;
}

/**
 * Describes those of the tasks that are unfinished. The tasks of an ordered key share a shard, so this
 * shard's part of the batch is all that matters.
 */
export const batchDependentsQuery: Query<BatchDependentsArgs, BatchDependent[]> = {
  name: "batchDependents",
  async run(shard, { tenant, batchId, taskIds }) {
    const batchKey = namedKey(tenant, batchId);
    // The name "" stands for the queues that are not listed.
    const queues = batchesOf(shard.state).queuesOf(batchKey);
    const describe = (taskId: string) => {
      const { block, offset } = findTask(shard, parseAddress(taskId));
      if (block?.queue.tenant.name !== tenant) return [];
      if (!isUnfinishedState(block.get(col.STATE, offset))) return [];
      const hasMembers = queues.includes(block.queue.name) || queues.includes("");
      return {
        taskId,
        queue: block.queue.name,
        turn: hasMembers ? turnOf(block, offset) : null,
        parents: parentsOf(shard.state, { block, offset }),
        isUnique: ownerIdOf(block, "unique") !== null,
        awaited: awaitedBy(new TaskSteps(shard.state, block, offset)),
      };
    };
    const tasks = (await shard.inSlices(tenant, mapInSlices(taskIds, describe))).flat();
    const keys = tasks.flatMap(({ turn }) => turn?.key ?? []);
    const lastRanks = await lastRanksOf(shard, { tenant, batchId }, keys);
    return tasks.map(({ turn, ...task }) => ({
      ...task,
      holdsBatch: turn !== null && turn.rank < (lastRanks.get(turn.key) ?? 0),
    }));
  },
};

/** Returns the highest rank of a batch's tasks in each of some ordered keys. */
async function lastRanksOf(
  shard: ShardData,
  { tenant, batchId }: BatchArgs,
  keys: readonly string[],
): Promise<ReadonlyMap<string, number>> {
  const lastRanks = new Map(keys.map((key) => [key, 0]));
  if (keys.length === 0) return lastRanks;
  const prefix = batchBlocksPrefix(namedKey(tenant, batchId));
  await visitRows(shard, tenant, prefix, (rowKey) => {
    const block = findBlock(shard, blockKeyOfEntry(rowKey.slice(prefix.length)));
    for (let offset = 0; block && offset < block.count; offset++) {
      const turn = turnOf(block, offset);
      if (turn && turn.rank > (lastRanks.get(turn.key) ?? turn.rank))
        lastRanks.set(turn.key, turn.rank);
    }
  });
  return lastRanks;
}
