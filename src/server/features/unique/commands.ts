/**
 * Unique tasks: per key, at most one task is waiting, or unfinished, or created per time window. A
 * key has a home shard, to which the ids of its tasks route. The key is held by its latest task
 * itself, so there is no lock that could outlive the task.
 *
 * The key is the task's owner. Tasks with equal options share blocks, which have their keys in `ownerIds`.
 */

import { asBuffer, ByteReader, ByteWriter } from "../../../common/base/bytes.ts";
import { encodeRow, enumOf, field, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { taskFields } from "../../../common/base/task/fields.ts";
import { blockKeyBytes, taskIdBytes } from "../../../common/base/task/id.ts";
import {
  decodeMetadata,
  internalItems,
  itemIn,
  withItem,
} from "../../../common/base/task/metadata.ts";
import {
  duplicateRules,
  type UniqueOutcome,
  type UniqueRule,
  uniqueOutcomes,
  uniqueScopes,
} from "../../../common/base/task/unique.ts";
import { isInCleanup } from "../../../engine/queue/attachments.ts";
import type { CreateGroup, CreateOutcomes, OwnerDecisions } from "../../../engine/queue/command.ts";
import { addOwnedTask } from "../../../engine/queue/commands/create.ts";
import { prefetchBlock } from "../../../engine/queue/commands/task-refs.ts";
import type { RetryGuard, StoreReader, TaskGroup, Veto } from "../../../engine/queue/guard.ts";
import { type FollowUp, type QueueModule, recoverIfValid } from "../../../engine/queue/module.ts";
import type { Owners } from "../../../engine/queue/owners.ts";
import type { Prefetch } from "../../../engine/queue/prefetch.ts";
import {
  col,
  hasTask,
  isFinished,
  isQueued,
  type TaskBlock,
  type TaskPlace,
  taskState,
  waitsForOwner,
} from "../../../engine/queue/state/block.ts";
import { decodeBlock } from "../../../engine/queue/state/block-codec.ts";
import { idRowKey } from "../../../engine/queue/state/id-index.ts";
import { prefixes, u48String } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { RecordCursor } from "../../../engine/queue/state/task-record.ts";
import { enqueueTasks, moveTask, operations } from "../../../engine/queue/transition.ts";

type UniqueOptions = Omit<UniqueRule, "key">;

const optionsItem = recordOf<UniqueOptions>({
  scope: enumOf(uniqueScopes),
  windowMs: field.varint,
  onDuplicate: enumOf(duplicateRules),
  maxDelayMs: field.varint,
});
const noBytes = Buffer.alloc(0);

/** Returns the rules of a group or block of unique tasks. */
export function withUniqueOptions(rules: Buffer | null, options: UniqueOptions): Buffer {
  const owned = withItem(rules, internalItems.unique, noBytes);
  return withItem(owned, internalItems.uniqueOptions, encodeRow(optionsItem, options));
}

function optionsIn(rules: Buffer | null | undefined): UniqueOptions {
  return optionsItem.read(
    new ByteReader(itemIn(rules as Buffer, internalItems.uniqueOptions) as Buffer),
  );
}

/** Returns the key and the options with which a task was created; null unless it is unique. */
export function uniqueRuleAt({ rules, ownerIds }: TaskBlock, offset: number): UniqueRule | null {
  if (rules?.owner?.kind !== "unique") return null;
  return { key: ownerIds?.[offset] as string, ...optionsIn(rules.bytes) };
}

/** Points to the task of a key that was created or retried last. */
interface HolderRow {
  readonly blockKey: string;
  readonly offset: number;
  /** The creation time of the first task in this chain of replacements. */
  readonly firstMs: number;
  /** The queue time until which the key is held regardless of the task's state. */
  readonly untilMs: number;
}

interface Holder extends HolderRow, TaskPlace {}

const holderPrefix = "u";

const holderRow = recordOf<HolderRow>({
  blockKey: field.latin1,
  offset: field.u8,
  firstMs: field.u48,
  untilMs: field.u48,
});

/** @throws DecodeError */
const decodeHolder = (row: Uint8Array) => holderRow.read(new ByteReader(asBuffer(row)));

/** Returns the key of a holder's row. */
function holderKey(tenant: string, queue: string, key: string): string {
  return `${holderPrefix}${tenant}\0${queue}\0${key}`;
}

/** Returns the key of the holder's row for a task's unique key; null if it has none. */
function holderKeyOf({ queue, rules, ownerIds }: TaskBlock, offset: number): string | null {
  if (rules?.owner?.kind !== "unique") return null;
  return holderKey(queue.tenant.name, queue.name, ownerIds?.[offset] as string);
}

/**
 * Returns the task that a holder's row points to; null if there is no such row or task. After `recover`
 * has salvaged an older row of an open block, another key's task may have taken the place.
 */
function readHolder(store: StoreReader, rowKey: string): Holder | null {
  const row = store.row(rowKey);
  const holder = row && decodeHolder(row);
  const block = holder && store.block(holder.blockKey);
  if (!holder || !hasTask(block, holder.offset)) return null;
  return holderKeyOf(block, holder.offset) === rowKey ? { ...holder, block } : null;
}

function writeHolder(
  state: State,
  rowKey: string,
  task: TaskPlace,
  firstMs: number,
  windowMs: number,
): void {
  const { block, offset } = task;
  const untilMs = windowMs === 0 ? 0 : block.createdAtOf(offset) + windowMs;
  state.overlay.replace(
    rowKey,
    encodeRow(holderRow, { blockKey: block.key, offset, firstMs, untilMs }),
  );
}

/** Reads rows and blocks within a command, where a prefetch has loaded most of them. */
function readerOf(state: State): StoreReader {
  return {
    row: (key) => (state.isRowLoaded(key) ? state.loadedRow(key) : state.readRow(key)) ?? null,
    block: (key) => state.loadBlock(key) ?? null,
  };
}

/** The names under which `state.tally` counts the outcomes. */
const tallies = {
  created: "unique created",
  kept: "unique kept",
  replaced: "unique replaced",
  postponed: "unique postponed",
} as const;

/** Applies one group of a create. It needs no prefetch: most keys are new, and reading an absent row is cheap. */
class GroupCreator {
  private readonly state: State;
  private readonly store: StoreReader;
  /** With the rules that its new tasks get. */
  private readonly group: CreateGroup;
  private readonly options: UniqueOptions;
  /** The reason to reject new tasks, or 0. */
  private readonly refusal: number;
  private readonly outcomes: CreateOutcomes;
  private readonly cursor: RecordCursor;
  /** The position of the current task in the group. */
  private index = 0;

  constructor(state: State, group: CreateGroup, refusal: number, outcomes: CreateOutcomes) {
    this.state = state;
    this.store = readerOf(state);
    this.options = optionsIn(group.rules);
    this.group = { ...group, rules: withRetention(state, group, this.options) };
    this.refusal = refusal;
    this.outcomes = outcomes;
    this.cursor = new RecordCursor(group.records);
  }

  run(): void {
    const { group, outcomes } = this;
    const { ids } = this.state;
    for (const key of group.ownerIds ?? []) {
      this.cursor.next();
      const isRetry = group.isRepeatable && ids.find(group.key, this.index * taskIdBytes);
      outcomes.codes[outcomes.first + this.index] = isRetry ? this.repeat(key) : this.decide(key);
      this.index++;
    }
  }

  /**
   * Reports the outcome of the attempt that created the task which `state.ids` has found, whatever has
   * become of that task. Returns 0 or the number of an error code, as do the following methods.
   */
  private repeat(key: string): number {
    const { blockKey, offset } = this.state.ids;
    const block = this.state.loadBlock(blockKey) as TaskBlock;
    if (holderKeyOf(block, offset) !== holderKey(this.group.tenant, this.group.queue, key))
      return errorCodes.idempotency_conflict.number;
    const isReplacement = itemIn(block.rules?.bytes as Buffer, internalItems.replacement) !== null;
    return this.report({ block, offset }, isReplacement ? "replaced" : "created");
  }

  private decide(key: string): number {
    const { state, group } = this;
    const { scope, onDuplicate } = this.options;
    const rowKey = holderKey(group.tenant, group.queue, key);
    const holder = readHolder(this.store, rowKey);
    // A resent replacement must not undo a later one of its frame, which succeeded the first time.
    if (onDuplicate === "replace" && holder && this.isLaterInFrame(holder))
      return this.conclude(holder, "kept");
    if (!holder || !holds(state, scope, holder)) {
      if (this.refusal !== 0) return this.refusal;
      const task = this.create(group, rowKey, state.counters.timeMs);
      if (holder && (onDuplicate === "replace" || onDuplicate === "postpone"))
        supersede(state, holder);
      return this.conclude(task, "created");
    }
    if (onDuplicate === "reject") return errorCodes.idempotency_conflict.number;
    if (onDuplicate === "keep" || !isUnstarted(holder)) return this.conclude(holder, "kept");
    if (onDuplicate === "replace") return this.refusal || this.replace(rowKey, holder);
    if (waitsForOwner(holder.block, holder.offset)) return this.conclude(holder, "kept");
    const due = this.dueOf(holder.firstMs);
    if (due > state.counters.timeMs)
      enqueueTasks(state, operations.reschedule, holder.block, [holder.offset], due);
    return this.conclude(holder, "postponed");
  }

  /** The ids of a frame differ in the byte that has the task's position. */
  private isLaterInFrame({ block, offset }: TaskPlace): boolean {
    if (!this.group.isRepeatable) return false;
    const own = this.group.key.subarray(this.index * taskIdBytes);
    const other = block.idOf(offset, this.state.home);
    const isSameFrame = own.compare(other, 0, blockKeyBytes, 0, blockKeyBytes) === 0;
    return isSameFrame && (other[blockKeyBytes] as number) > (own[blockKeyBytes] as number);
  }

  /** Replaces a waiting task. If both tasks are ready, the new one takes the old one's place. */
  private replace(rowKey: string, old: Holder): number {
    const { state, group } = this;
    const rules = group.isRepeatable
      ? withItem(group.rules ?? null, internalItems.replacement, noBytes)
      : (group.rules ?? null);
    // Create first, or a key without other tasks would lose its turn in the round robin.
    const task = this.create({ ...group, rules }, rowKey, old.firstMs);
    const seq = stateOf(old) === taskState.ready ? old.block.get(col.SEQ, old.offset) : 0;
    supersede(state, old);
    if (seq !== 0 && stateOf(task) === taskState.ready)
      state.takePlace(
        task,
        seq,
        Math.min(state.counters.timeMs, old.firstMs + this.cursor.delayMs),
      );
    return this.conclude(task, "replaced");
  }

  private create(group: CreateGroup, rowKey: string, firstMs: number): TaskPlace {
    const { state, index, cursor, outcomes } = this;
    const task = addOwnedTask(state, group, index, cursor, {
      dueMs: this.dueOf(firstMs),
      outcomes,
    });
    writeHolder(state, rowKey, task, firstMs, this.options.windowMs);
    return task;
  }

  /** Returns the due time of a task that is created or postponed now. */
  private dueOf(firstMs: number): number {
    const { maxDelayMs } = this.options;
    const due = this.state.counters.timeMs + this.cursor.delayMs;
    return maxDelayMs === 0 ? due : Math.min(due, firstMs + maxDelayMs);
  }

  private conclude(task: TaskPlace, outcome: UniqueOutcome): number {
    this.state.tally(tallies[outcome]);
    return this.report(task, outcome);
  }

  private report({ block, offset }: TaskPlace, outcome: UniqueOutcome): number {
    const { ids, outcomes } = this.outcomes.decisions as OwnerDecisions;
    const item = this.outcomes.first + this.index;
    outcomes[item] = 1 + uniqueOutcomes.indexOf(outcome);
    block.idOf(offset, this.state.home, ids, item * taskIdBytes);
    return 0;
  }
}

/** A create whose key is held adds no task: it returns, postpones or replaces the holder. */
function predictTasks(state: State, group: CreateGroup, store: StoreReader) {
  const { scope, onDuplicate } = optionsIn(group.rules);
  const counts = { added: 0, replaced: 0 };
  for (const [i, key] of (group.ownerIds ?? []).entries()) {
    if (group.isRepeatable && store.row(idRowKey(group.key, i * taskIdBytes))) continue;
    const holder = readHolder(store, holderKey(group.tenant, group.queue, key));
    if (!holder || !holds(state, scope, holder)) counts.added++;
    else if (onDuplicate === "replace" && isUnstarted(holder)) counts.replaced++;
  }
  return counts;
}

/**
 * Makes sure that a key's previous task never starts again. A running attempt may finish;
 * `Transition` cancels the task if it would return to its queue.
 */
function supersede(state: State, task: TaskPlace): void {
  const { block, offset } = task;
  state.setOptional(block, col.SUPERSEDED, offset, 1);
  state.touch(block);
  if (isQueued(stateOf(task)))
    moveTask(state, operations.cancel, block, offset, taskState.canceled);
}

function stateOf({ block, offset }: TaskPlace): number {
  return block.get(col.STATE, offset);
}

/** Returns whether the task was never claimed. A task that awaits a retry has started. */
function isUnstarted(task: TaskPlace): boolean {
  return isQueued(stateOf(task)) && task.block.get(col.TOKEN, task.offset) === 0;
}

function holds(state: State, scope: UniqueRule["scope"], holder: Holder): boolean {
  const current = stateOf(holder);
  // Work that was not done must not keep anyone from requesting it again.
  if (isInCleanup(state, holder.block, holder.offset)) return false;
  const isUnsuccessful = current > taskState.completed;
  if (state.counters.timeMs < holder.untilMs && !isUnsuccessful) return true;
  return scope === "unfinished" ? !isFinished(current) : isUnstarted(holder);
}

/**
 * Returns the tasks' rules, with their retention extended to cover the uniqueness window, and the
 * time in which the client may retry.
 */
function withRetention(
  state: State,
  { tenant, queue, rules = null, isRepeatable }: CreateGroup,
  { windowMs }: UniqueOptions,
): Buffer | null {
  const seconds = Math.ceil(
    Math.max(windowMs, isRepeatable ? constants.uniqueRetainedMs : 0) / 1000,
  );
  const settings = state.findQueue(tenant, queue)?.settings;
  const own = rules && decodeMetadata(rules);
  const { doneRetentionMs, failedRetentionMs } = state.settings;
  const doneRetentionSeconds =
    own?.doneRetentionSeconds ?? settings?.doneRetentionSeconds ?? doneRetentionMs / 1000;
  const failedRetentionSeconds =
    own?.failedRetentionSeconds ?? settings?.failedRetentionSeconds ?? failedRetentionMs / 1000;
  if (Math.min(doneRetentionSeconds, failedRetentionSeconds) >= seconds) return rules;
  let extended = rules;
  for (const [retention, taskField] of [
    [doneRetentionSeconds, taskFields.doneRetentionSeconds],
    [failedRetentionSeconds, taskFields.failedRetentionSeconds],
  ] as const) {
    if (retention >= seconds) continue;
    const value = new ByteWriter(8);
    value.f64(seconds);
    // If a field appears twice, the last value wins.
    extended = withItem(extended, taskField.create, value.finish());
  }
  return extended;
}

/** Removes a holder's row when its task is removed. */
const followUp: FollowUp = {
  prefix: holderPrefix,
  // The prefetch lets the applier yield between the reads of a thousand expired tasks.
  prefetch(state, id) {
    const key = holderPrefix + id;
    return state.isRowLoaded(key) ? null : [{ kind: "row", key, isSmall: true }];
  },
  apply(state, id) {
    const key = holderPrefix + id;
    if (state.loadedRow(key) && !readHolder(readerOf(state), key)) state.overlay.remove(key);
  },
};

/** Returns the other task that holds a task's key, if any. One that is running always does. */
function otherHolder(
  state: State,
  store: StoreReader,
  { block, offset }: TaskPlace,
): Holder | null {
  const rowKey = holderKeyOf(block, offset);
  const holder = rowKey === null ? null : readHolder(store, rowKey);
  if (!holder || (holder.blockKey === block.key && holder.offset === offset)) return null;
  return holds(state, "unfinished", holder) ? holder : null;
}

/** Returns a string that identifies a task, and sorts tasks by their creation. */
function creationOf(block: TaskBlock, offset: number): string {
  return u48String(block.createdAtOf(offset)) + block.key + String.fromCharCode(offset);
}

/** Yields the unique ones of the tasks, each with the key of its holder's row. */
function* uniqueTasksOf(groups: readonly TaskGroup[]): Iterable<TaskPlace & { rowKey: string }> {
  for (const { block, offsets } of groups) {
    for (const offset of offsets) {
      const rowKey = holderKeyOf(block, offset);
      if (rowKey !== null) yield { block, offset, rowKey };
    }
  }
}

/** Allows one task per key: the newest of those that are not superseded and find the key free. */
function vetoOf(state: State, store: StoreReader, groups: readonly TaskGroup[]): Veto {
  const takers = new Map<string, string>();
  for (const task of uniqueTasksOf(groups)) {
    if (task.block.isSuperseded(task.offset)) continue;
    const creation = creationOf(task.block, task.offset);
    const isNewest = creation > (takers.get(task.rowKey) ?? "");
    if (isNewest && otherHolder(state, store, task) === null) takers.set(task.rowKey, creation);
  }
  return (block, offset) => {
    const rowKey = holderKeyOf(block, offset);
    return rowKey !== null && takers.get(rowKey) !== creationOf(block, offset);
  };
}

/** A retried task needs its key. A superseded task never gets it: it would run after the newer one. */
const guard: RetryGuard<State> = {
  isJoint: true,
  prefetch(state, groups) {
    let missing: Prefetch[] | null = null;
    for (const key of new Set(Array.from(uniqueTasksOf(groups), ({ rowKey }) => rowKey))) {
      const row = state.loadedRow(key);
      if (row) missing = prefetchBlock(state, decodeHolder(row).blockKey, missing);
      else if (!state.isRowLoaded(key)) {
        missing ??= [];
        missing.push({ kind: "row", key, isSmall: true });
      }
    }
    return missing;
  },
  veto: (state, groups) => vetoOf(state, readerOf(state), groups),
  predict: vetoOf,
  holderOf: (state, task) =>
    task.block.isSuperseded(task.offset) ? null : otherHolder(state, readerOf(state), task),
  defers: () => false,
};

/** Makes a retried task the holder of its key again. */
function retakeKey(state: State, block: TaskBlock, offset: number): void {
  const rowKey = holderKeyOf(block, offset) as string;
  const row = readerOf(state).row(rowKey);
  const holder = row && decodeHolder(row);
  if (holder?.blockKey === block.key && holder.offset === offset) return;
  const { windowMs } = optionsIn(block.rules?.bytes);
  writeHolder(state, rowKey, { block, offset }, block.createdAtOf(offset), windowMs);
}

function createOwners(state: State): Owners {
  return {
    kind: "unique",
    // A task holds its key only while it exists.
    needsFinishedTasks: true,
    createTasks: (group, code, outcomes) => new GroupCreator(state, group, code, outcomes).run(),
    predictTasks: (group, store) => predictTasks(state, group, store),
    beforeMove(block, offset, from, to) {
      if (to === taskState.removed)
        state.pendingFollowUps.add(holderKeyOf(block, offset) as string);
      else if (isFinished(from) && isQueued(to)) retakeKey(state, block, offset);
    },
  };
}

export const uniqueModule = {
  commands: [],
  rows: [
    {
      prefix: holderPrefix,
      storage: { boundedBy: "one per task" },
      recover: recoverIfValid((_key, row) => decodeHolder(row)),
    },
  ],
  followUp,
  guard,
  createOwners,
  check: checkHolders,
} as const satisfies QueueModule;

/** Asserts that every holder's row points to an existing task with its key. */
function checkHolders(state: State, rows: ReadonlyMap<string, Uint8Array>): void {
  for (const [key, value] of rows) {
    if (!key.startsWith(holderPrefix)) continue;
    const { blockKey, offset } = decodeHolder(value);
    const row = rows.get(prefixes.block + blockKey);
    const block = row && decodeBlock(blockKey, asBuffer(row), (id) => state.queues.get(id));
    if (!hasTask(block, offset) || holderKeyOf(block, offset) !== key)
      throw new Error(`unique ${key}: its task does not exist`);
  }
}
