/**
 * Unique tasks: per key, at most one task is waiting, or unfinished, or created per time window. A
 * key has a home shard, to which the ids of its tasks route. The key is held by its latest task
 * itself, so there is no lock that could outlive the task.
 */

import {
  asBuffer,
  ByteReader,
  ByteWriter,
  DecodeError,
  latin1Bytes,
} from "../../../common/base/bytes.ts";
import { encodeRow, enumOf, field, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { taskFields } from "../../../common/base/task/fields.ts";
import { isLaterInRun } from "../../../common/base/task/id.ts";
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
import { create, createBlock } from "../../../engine/queue/commands/create.ts";
import { checkQueueAccepts } from "../../../engine/queue/commands/queue-checks.ts";
import { prefetchBlock } from "../../../engine/queue/commands/task-refs.ts";
import { type Footprint, noFootprint } from "../../../engine/queue/footprint.ts";
import type { RetryGuard, StoreReader, TaskGroup, Veto } from "../../../engine/queue/guard.ts";
import {
  type CommandType,
  type FollowUp,
  type QueueModule,
  recoverIfValid,
} from "../../../engine/queue/module.ts";
import { type Owners, ownerIdOf } from "../../../engine/queue/owners.ts";
import type { Prefetch } from "../../../engine/queue/prefetch.ts";
import {
  col,
  isFinished,
  isQueued,
  type TaskBlock,
  taskState,
} from "../../../engine/queue/state/block.ts";
import { prefixes, readU48, u48String } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { enqueueTasks, moveTask, operations } from "../../../engine/queue/transition.ts";

export interface CreateUniqueCommand {
  readonly kind: "createUnique";
  readonly tenant: string;
  readonly queue: string;
  readonly priority: number;
  readonly rule: UniqueRule;
  /** The task's delay; 0 for none. */
  readonly delayMs: number;
  /** A task record with no delay or run time. */
  readonly record: Buffer;
  /** The encoded task fields that the queue acts on, or null. */
  readonly rules: Buffer | null;
  /**
   * The block key that the client chose for a new task, by which a retry is recognized; null to
   * derive one.
   */
  readonly key: string | null;
}

export interface UniqueResult {
  readonly kind: "unique";
  /** 0, or an error code number. */
  readonly code: number;
  readonly outcome: UniqueOutcome;
  readonly blockKey: string;
  /** The wall time at which this command created the task; 0 if it did not. */
  readonly createdAtMs: number;
  /** The wall time at which the new task's delay ends, or 0. */
  readonly runAtMs: number;
}

/** The task of a key that was created or retried last. */
interface Holder {
  readonly blockKey: string;
  /** The creation time of the first task in this chain of replacements. */
  readonly firstMs: number;
  /** The queue time until which the key is held regardless of the task's state. */
  readonly untilMs: number;
}

export const holderPrefix = "u";

/** Returns the key of a holder's row. */
function holderKey({
  tenant,
  queue,
  rule,
}: Pick<CreateUniqueCommand, "tenant" | "queue" | "rule">) {
  return `${holderPrefix}${tenant}\0${queue}\0${rule.key}`;
}

/** Returns the key of the holder's row for a task's unique key; null if it has none. */
function holderKeyOf(block: TaskBlock): string | null {
  const key = ownerIdOf(block, "unique");
  const { tenant, name } = block.queue;
  return key === null ? null : `${holderPrefix}${tenant.name}\0${name}\0${key}`;
}

function loadedBlock(state: State, key: string): TaskBlock | undefined {
  state.loadBlock(key);
  return state.block(key);
}

const holderRow = recordOf<Holder>({
  blockKey: field.latin1,
  firstMs: field.u48,
  untilMs: field.u48,
});

/** @throws DecodeError */
const decodeHolder = (row: Uint8Array) => holderRow.read(new ByteReader(asBuffer(row)));

const resultOf = (code: number, blockKey = "", outcome: UniqueOutcome = "kept") =>
  ({ kind: "unique", code, outcome, blockKey, createdAtMs: 0, runAtMs: 0 }) as const;

const outcomeField = enumOf(uniqueOutcomes);
const noBytes = Buffer.alloc(0);

/** The names under which `state.tally` counts the outcomes. */
const tallies = {
  created: "unique created",
  kept: "unique kept",
  replaced: "unique replaced",
  postponed: "unique postponed",
} as const;

const createUnique: CommandType<CreateUniqueCommand, UniqueResult> = {
  kind: "createUnique",
  number: 69,
  admission: footprintOfUnique,
  isHotPath: true,
  encode(out, { tenant, queue, priority, rule, delayMs, record, rules, key }) {
    out.latin1(tenant);
    out.latin1(queue);
    out.u8(priority);
    out.latin1(rule.key);
    out.u8(uniqueScopes.indexOf(rule.scope));
    out.varint(rule.windowMs);
    out.u8(duplicateRules.indexOf(rule.onDuplicate));
    out.varint(rule.maxDelayMs);
    out.varint(delayMs);
    out.sized(record);
    out.sized(rules ?? noBytes);
    out.latin1(key ?? "");
  },
  decode(input) {
    const [tenant, queue, priority] = [input.latin1(), input.latin1(), input.u8()];
    const [uniqueKey, scope, windowMs] = [input.latin1(), uniqueScopes[input.u8()], input.varint()];
    const [onDuplicate, maxDelayMs] = [duplicateRules[input.u8()], input.varint()];
    if (!scope || !onDuplicate)
      throw new DecodeError("unknown scope or duplicate rule of a unique task");
    const rule = { key: uniqueKey, scope, windowMs, onDuplicate, maxDelayMs };
    const [delayMs, record, own] = [input.varint(), input.sized(), input.sized()];
    const rules = own.length === 0 ? null : own;
    const key = input.string(input.varint()) || null;
    return { kind: "createUnique", tenant, queue, priority, rule, delayMs, record, rules, key };
  },
  // It needs no prefetch: most keys are new, and reading an absent row is cheap.
  apply(state, command) {
    const earlier = command.key === null ? undefined : loadedBlock(state, command.key);
    if (earlier) return retried(command, earlier);
    const result = createOne(state, command);
    if (result.code === 0) state.tally(tallies[result.outcome]);
    return result;
  },
  result: {
    kind: "unique",
    encode(out, { code, outcome, blockKey, createdAtMs, runAtMs }) {
      out.u8(code);
      outcomeField.write(out, outcome);
      out.latin1(blockKey);
      out.u48(createdAtMs);
      out.u48(runAtMs);
    },
    decode(input) {
      const [code, outcome, blockKey] = [input.u8(), outcomeField.read(input), input.latin1()];
      const [createdAtMs, runAtMs] = [input.u48(), input.u48()];
      return { kind: "unique", code, outcome, blockKey, createdAtMs, runAtMs };
    },
  },
};

/** Returns the result of the attempt that created the block, whatever has become of its task. */
function retried({ tenant, queue, rule }: CreateUniqueCommand, block: TaskBlock): UniqueResult {
  const { rules } = block;
  const isSameQueue = block.queue.tenant.name === tenant && block.queue.name === queue;
  if (!isSameQueue || rules?.owner?.kind !== "unique" || rules.owner.id !== rule.key)
    return resultOf(errorCodes.idempotency_conflict.number);
  const isReplacement = itemIn(rules.bytes, internalItems.replacement) !== null;
  return resultOf(0, block.key, isReplacement ? "replaced" : "created");
}

/** A create whose key is held adds no task: it returns, postpones or replaces the holder. */
function footprintOfUnique(state: State, command: CreateUniqueCommand): Footprint {
  const { queue, rule, record } = command;
  const [queues, bytes] = [[queue], record.length];
  return {
    tasks: 1,
    queues,
    bytes,
    refine(store) {
      if (command.key && store.block(command.key)) return noFootprint;
      const footprint = { tasks: 1, queues, bytes };
      const row = store.row(holderKey(command));
      const holder = row && decodeHolder(row);
      const block = holder && store.block(holder.blockKey);
      if (!holder || !block || !holds(state, rule.scope, holder, block)) return footprint;
      return rule.onDuplicate === "replace" && isUnstarted(block)
        ? { ...footprint, tasks: 0 }
        : noFootprint;
    },
  };
}

function createOne(state: State, command: CreateUniqueCommand): UniqueResult {
  const { rule } = command;
  const rowKey = holderKey(command);
  const row = state.readRow(rowKey);
  const holder = row && decodeHolder(row);
  const block = holder && loadedBlock(state, holder.blockKey);
  // A resent replacement must not undo a later one of its frame, which succeeded the first time.
  const { key } = command;
  if (rule.onDuplicate === "replace" && key && block && isLaterInRun(block.key, key))
    return resultOf(0, block.key);
  if (!holder || !block || !holds(state, rule.scope, holder, block)) {
    const code = checkQueueAccepts(state, command);
    if (code !== 0) return resultOf(code);
    const created = createHolder(state, command, state.counters.timeMs, "created", rowKey);
    const isDebounced = rule.onDuplicate === "replace" || rule.onDuplicate === "postpone";
    if (block && created.code === 0 && isDebounced) supersede(state, block);
    return created;
  }
  if (rule.onDuplicate === "reject") return resultOf(errorCodes.idempotency_conflict.number);
  if (rule.onDuplicate === "keep" || !isUnstarted(block)) return resultOf(0, block.key);
  if (rule.onDuplicate === "replace") return replace(state, command, holder, block);
  const due = dueOf(state, command, holder.firstMs);
  if (due > state.counters.timeMs) enqueueTasks(state, operations.reschedule, block, [0], due);
  return resultOf(0, block.key, "postponed");
}

/** Replaces a waiting task. If both tasks are ready, the new one takes the old one's place. */
function replace(
  state: State,
  command: CreateUniqueCommand,
  { firstMs }: Holder,
  old: TaskBlock,
): UniqueResult {
  const code = checkQueueAccepts(state, command);
  if (code !== 0) return resultOf(code);
  // Create first, or a key without other tasks would lose its turn in the round robin.
  const result = createHolder(state, command, firstMs, "replaced");
  if (result.code !== 0) return result;
  const seq = old.get(col.STATE, 0) === taskState.ready ? old.get(col.SEQ, 0) : 0;
  supersede(state, old);
  const block = state.block(result.blockKey) as TaskBlock;
  if (seq !== 0 && block.get(col.STATE, 0) === taskState.ready) {
    state.takePlace(block, seq, Math.min(state.counters.timeMs, firstMs + command.delayMs));
  }
  return result;
}

/**
 * Makes sure that a key's previous task never starts again. A running attempt may finish;
 * `Transition` cancels the task if it would return to its queue.
 */
function supersede(state: State, block: TaskBlock): void {
  state.setOptional(block, col.SUPERSEDED, 0, 1);
  state.touch(block);
  if (isQueued(block.get(col.STATE, 0)))
    moveTask(state, operations.cancel, block, 0, taskState.canceled);
}

/** Returns whether the task was never claimed. A task that awaits a retry has started. */
function isUnstarted(block: TaskBlock): boolean {
  return isQueued(block.get(col.STATE, 0)) && block.get(col.TOKEN, 0) === 0;
}

function holds(
  state: State,
  scope: UniqueRule["scope"],
  holder: Holder,
  block: TaskBlock,
): boolean {
  const current = block.get(col.STATE, 0);
  // Work that was not done must not keep anyone from requesting it again.
  const isUnsuccessful = current > taskState.completed;
  if (state.counters.timeMs < holder.untilMs && !isUnsuccessful) return true;
  const isOpen = current !== taskState.removed && current <= taskState.leased;
  return scope === "unfinished" ? isOpen : isUnstarted(block);
}

/** Returns the due time of a task that is created or postponed now. */
function dueOf(state: State, { rule, delayMs }: CreateUniqueCommand, firstMs: number): number {
  const due = state.counters.timeMs + delayMs;
  return rule.maxDelayMs === 0 ? due : Math.min(due, firstMs + rule.maxDelayMs);
}

function createHolder(
  state: State,
  command: CreateUniqueCommand,
  firstMs: number,
  outcome: UniqueOutcome,
  rowKey = holderKey(command),
): UniqueResult {
  const { rule } = command;
  const { timeMs } = state.counters;
  const { code, blockKey } = createTask(state, command, outcome);
  if (code !== 0) return resultOf(code);
  const due = dueOf(state, command, firstMs);
  if (due > timeMs)
    enqueueTasks(state, operations.reschedule, state.block(blockKey) as TaskBlock, [0], due);
  const holder = { blockKey, firstMs, untilMs: rule.windowMs === 0 ? 0 : timeMs + rule.windowMs };
  state.overlay.replace(rowKey, encodeRow(holderRow, holder));
  const runAtMs = due > timeMs ? state.wall.ofDue(due) : 0;
  return { kind: "unique", code, outcome, blockKey, createdAtMs: state.wallMs, runAtMs };
}

function createTask(
  state: State,
  command: CreateUniqueCommand,
  outcome: UniqueOutcome,
): Pick<UniqueResult, "code" | "blockKey"> {
  const { tenant, queue, priority, rule, record: records, key } = command;
  const retained = withRetention(state, command);
  let rules = withItem(retained, internalItems.unique, latin1Bytes(rule.key));
  if (rule.windowMs > 0)
    rules = withItem(rules, internalItems.uniqueWindow, latin1Bytes(u48String(rule.windowMs)));
  if (!key) return createBlock(state, { tenant, queue, priority, count: 1, records, rules });
  if (outcome === "replaced") rules = withItem(rules, internalItems.replacement, noBytes);
  const tasks = { tenant, queue, priority, count: 1, records, rules };
  const code = create(state, tasks, key);
  return { code, blockKey: key };
}

/**
 * Returns the task's rules, with its retention extended to cover the uniqueness window, and the
 * time in which the client may retry.
 */
function withRetention(
  state: State,
  { tenant, queue, rule, rules, key }: CreateUniqueCommand,
): Buffer | null {
  const seconds = Math.ceil(Math.max(rule.windowMs, key ? constants.uniqueRetainedMs : 0) / 1000);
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
    const row = state.loadedRow(holderPrefix + id);
    const holder = row && decodeHolder(row);
    if (holder && !loadedBlock(state, holder.blockKey)) state.overlay.remove(holderPrefix + id);
  },
};

/** Reads rows and blocks within a command, where a prefetch has loaded most of them. */
function readerOf(state: State): StoreReader {
  return {
    row: (key) => (state.isRowLoaded(key) ? state.loadedRow(key) : state.readRow(key)) ?? null,
    block: (key) => loadedBlock(state, key) ?? null,
  };
}

/** Returns the other task that holds a task's key, if any. One that is running always does. */
function otherHolder(state: State, store: StoreReader, block: TaskBlock): TaskBlock | null {
  const rowKey = holderKeyOf(block);
  const row = rowKey === null ? null : store.row(rowKey);
  const holder = row && decodeHolder(row);
  if (!holder || holder.blockKey === block.key) return null;
  const other = store.block(holder.blockKey);
  return other && holds(state, "unfinished", holder, other) ? other : null;
}

/** Allows one task per key: the newest of those that are not superseded and find the key free. */
function vetoOf(state: State, store: StoreReader, groups: readonly TaskGroup[]): Veto {
  const takers = new Map<string, string>();
  for (const { block, offsets } of groups) {
    const rowKey = holderKeyOf(block);
    if (rowKey === null || offsets.length === 0 || block.isSuperseded(0)) continue;
    const isNewest = block.key > (takers.get(rowKey) ?? "");
    if (isNewest && otherHolder(state, store, block) === null) takers.set(rowKey, block.key);
  }
  return (block) => {
    const rowKey = holderKeyOf(block);
    return rowKey !== null && takers.get(rowKey) !== block.key;
  };
}

/** A retried task needs its key. A superseded task never gets it: it would run after the newer one. */
const guard: RetryGuard<State> = {
  prefetch(state, blocks) {
    let missing: Prefetch[] | null = null;
    for (const key of new Set(blocks.flatMap((block) => holderKeyOf(block) ?? []))) {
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
  predict: (state, store, groups) => vetoOf(state, store, groups),
  holderOf: (state, block) =>
    block.isSuperseded(0) ? null : otherHolder(state, readerOf(state), block),
  defers: () => false,
};

/** Makes a retried task the holder of its key again. */
function retakeKey(state: State, block: TaskBlock): void {
  const rowKey = holderKeyOf(block) as string;
  const row = readerOf(state).row(rowKey);
  if (row && decodeHolder(row).blockKey === block.key) return;
  const { key: blockKey, createdAt, rules } = block;
  const window = rules && itemIn(rules.bytes, internalItems.uniqueWindow);
  const untilMs = window ? createdAt + readU48(window.toString("latin1"), 0) : 0;
  state.overlay.replace(rowKey, encodeRow(holderRow, { blockKey, firstMs: createdAt, untilMs }));
}

function createOwners(state: State): Owners {
  return {
    kind: "unique",
    // A task holds its key only while it exists.
    needsFinishedTasks: true,
    blockDropped: (block) => void state.pendingFollowUps.add(holderKeyOf(block) as string),
    tasksMoved(block, { from, to }) {
      if (isFinished(from) && isQueued(to)) retakeKey(state, block);
    },
  };
}

export const uniqueModule = {
  commands: [createUnique],
  rows: [
    {
      prefix: holderPrefix,
      recover: recoverIfValid((_key, row) => decodeHolder(row)),
    },
  ],
  followUp,
  guard,
  createOwners,
  check: checkHolders,
} as const satisfies QueueModule;

/** Asserts that every holder refers to an existing task. */
function checkHolders(_state: State, rows: ReadonlyMap<string, Uint8Array>): void {
  for (const [key, value] of rows) {
    if (!key.startsWith(holderPrefix)) continue;

    const exists = rows.has(prefixes.block + decodeHolder(value).blockKey);
    if (!exists) throw new Error(`unique ${key}: its task does not exist`);
  }
}

declare module "../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    unique: typeof uniqueModule;
  }
}
