/**
 * Unique tasks: per key, at most one task is waiting, or unfinished, or created per time window. A
 * key has a home shard, to which the ids of its tasks route. The key is held by its latest task
 * itself, so there is no lock that could outlive the task.
 */

import { asBuffer, ByteReader, ByteWriter, DecodeError } from "../../base/bytes.ts";
import { errorCodes } from "../../base/errors.ts";
import { featureLevels, hasLevel } from "../../base/feature-level.ts";
import { taskFields } from "../../base/task/fields.ts";
import { decodeMetadata, internalItems, withItem } from "../../base/task/metadata.ts";
import { checkQueueAccepts } from "../../queue/commands/closed-queues.ts";
import { createBlock } from "../../queue/commands/create.ts";
import { prefetchBlock } from "../../queue/commands/task-refs.ts";
import { encodeRow, enumOf, field, recordOf, structCodec } from "../../queue/field-codec.ts";
import { type Footprint, noFootprint } from "../../queue/footprint.ts";
import type { RedriveGuard } from "../../queue/guard.ts";
import {
  type CommandType,
  type FollowUp,
  type LogPosition,
  type QueueModule,
  recoverIfValid,
} from "../../queue/module.ts";
import type { Prefetch } from "../../queue/prefetch.ts";
import { col, isQueued, type TaskBlock, taskState } from "../../queue/state/block.ts";
import { followUpPrefixes, prefixes } from "../../queue/state/keys.ts";
import type { State } from "../../queue/state/state.ts";
import { enqueueTasks, moveTask, operations } from "../../queue/transition.ts";

/** How long a task holds its key: until it is first claimed, or until it finishes. */
export const uniqueScopes = ["waiting", "unended"] as const;
/**
 * What a create does if the key is held:
 * - `first`: returns the existing task.
 * - `replace`: cancels the existing task and creates a new one.
 * - `postpone`: delays the existing task by the new task's delay.
 * - `refuse`: fails.
 */
export const repeatRules = ["first", "replace", "postpone", "refuse"] as const;
/** The outcomes of a create. */
export const uniqueOutcomes = ["created", "first", "replaced", "postponed"] as const;

export interface UniqueRule {
  /** The key's UTF-8 bytes as a Latin-1 string. */
  readonly key: string;
  readonly scope: (typeof uniqueScopes)[number];
  /**
   * The minimum time for which the key is held after the task's creation, unless the task finishes
   * unsuccessfully; 0 if only the scope applies.
   */
  readonly windowMs: number;
  readonly onRepeat: (typeof repeatRules)[number];
  /**
   * How long after the first create `replace` and `postpone` may delay the task; 0 for no limit.
   */
  readonly latestMs: number;
}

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
}

export interface UniqueResult {
  readonly kind: "unique";
  /** 0, or an error code number. */
  readonly code: number;
  readonly outcome: (typeof uniqueOutcomes)[number];
  readonly blockKey: string;
}

/** The latest task of a key. */
interface Holder {
  readonly blockKey: string;
  /** The creation time of the first task in this chain of replacements. */
  readonly firstMs: number;
  /** The queue time until which the key is held regardless of the task's state. */
  readonly untilMs: number;
}

export const holderPrefix = followUpPrefixes.unique;

/** Returns the key of a holder's row, without the prefix. */
function holderId({ tenant, queue, rule }: Pick<CreateUniqueCommand, "tenant" | "queue" | "rule">) {
  return `${tenant}\0${queue}\0${rule.key}`;
}

function findHolder(state: State, id: string): Holder | null {
  const row = state.loadedRow(holderPrefix + id);
  return row ? decodeHolder(row) : null;
}

/** Prefetches the holder's row, and then the block that it refers to. */
function prefetchHolder(state: State, id: string): Prefetch[] | null {
  const key = holderPrefix + id;
  if (!state.isRowLoaded(key)) return [{ kind: "row", key }];
  const holder = findHolder(state, id);
  return holder && prefetchBlock(state, holder.blockKey, null);
}

const holderRow = recordOf<Holder>({
  blockKey: field.latin1,
  firstMs: field.u48,
  untilMs: field.u48,
});

/** @throws DecodeError */
const decodeHolder = (row: Uint8Array) => holderRow.read(new ByteReader(asBuffer(row)));

const resultOf = (code: number, blockKey = "", outcome: UniqueResult["outcome"] = "first") =>
  ({ kind: "unique", code, outcome, blockKey }) as const;

const createUnique: CommandType<CreateUniqueCommand, UniqueResult> = {
  kind: "createUnique",
  number: 64,
  level: featureLevels.second,
  admission: footprintOfUnique,
  encode(out, { tenant, queue, priority, rule, delayMs, record, rules }) {
    out.latin1(tenant);
    out.latin1(queue);
    out.u8(priority);
    out.latin1(rule.key);
    out.u8(uniqueScopes.indexOf(rule.scope));
    out.varint(rule.windowMs);
    out.u8(repeatRules.indexOf(rule.onRepeat));
    out.varint(rule.latestMs);
    out.varint(delayMs);
    out.sized(record);
    out.sized(rules ?? Buffer.alloc(0));
  },
  decode(input) {
    const [tenant, queue, priority] = [input.latin1(), input.latin1(), input.u8()];
    const [key, scope, windowMs] = [input.latin1(), uniqueScopes[input.u8()], input.varint()];
    const [onRepeat, latestMs] = [repeatRules[input.u8()], input.varint()];
    if (!scope || !onRepeat) throw new DecodeError("unknown scope or repeat rule of a unique task");
    const rule = { key, scope, windowMs, onRepeat, latestMs };
    const [delayMs, record, rules] = [input.varint(), input.sized(), input.sized()];
    const own = rules.length === 0 ? null : Buffer.from(rules);
    const task = { delayMs, record: Buffer.from(record), rules: own };
    return { kind: "createUnique", tenant, queue, priority, rule, ...task };
  },
  prefetch: (state, command) => prefetchHolder(state, holderId(command)),
  apply(state, command, at) {
    const result = createOne(state, command, at);
    if (result.code === 0) state.tally(`unique ${result.outcome}`);
    return result;
  },
  result: {
    ...structCodec<UniqueResult>("unique", {
      code: field.u8,
      outcome: enumOf(uniqueOutcomes, "first"),
      blockKey: field.latin1,
    }),
    number: 61,
  },
};

/** A create whose key is held adds no task: it returns, postpones or replaces the holder. */
function footprintOfUnique(state: State, command: CreateUniqueCommand): Footprint {
  const { queue, rule, record } = command;
  const footprint = { tasks: 1, queues: [queue], bytes: record.length };
  return {
    ...footprint,
    refine(store) {
      const row = store.row(holderPrefix + holderId(command));
      const holder = row && decodeHolder(row);
      const block = holder && store.block(holder.blockKey);
      if (!holder || !block || !holds(state, rule, holder, block)) return footprint;
      return rule.onRepeat === "replace" && isUnstarted(block)
        ? { ...footprint, tasks: 0 }
        : noFootprint;
    },
  };
}

function createOne(state: State, command: CreateUniqueCommand, at: LogPosition): UniqueResult {
  const { rule } = command;
  const holder = findHolder(state, holderId(command));
  const block = holder ? state.block(holder.blockKey) : undefined;
  if (!holder || !block || !holds(state, rule, holder, block)) {
    const code = checkQueueAccepts(state, command);
    if (code !== 0) return resultOf(code);
    const created = createHolder(state, command, at, state.counters.timeMs, "created");
    const isDebounced = rule.onRepeat === "replace" || rule.onRepeat === "postpone";
    if (block && created.code === 0 && isDebounced && hasLevel(state, "rules"))
      supersede(state, block);
    return created;
  }
  if (rule.onRepeat === "refuse") return resultOf(errorCodes.idempotency_conflict.number);
  if (rule.onRepeat === "first" || !isUnstarted(block)) return resultOf(0, block.key);
  if (rule.onRepeat === "replace") return replace(state, command, at, holder, block);
  const due = dueOf(state, command, holder.firstMs);
  if (due > state.counters.timeMs) enqueueTasks(state, operations.reschedule, block, [0], due);
  return resultOf(0, block.key, "postponed");
}

/** Replaces a waiting task. If both tasks are ready, the new one takes the old one's place. */
function replace(
  state: State,
  command: CreateUniqueCommand,
  at: LogPosition,
  { firstMs }: Holder,
  old: TaskBlock,
): UniqueResult {
  if (!hasLevel(state, "rules")) {
    moveTask(state, operations.cancel, old, 0, taskState.canceled);
    return createHolder(state, command, at, firstMs, "replaced");
  }
  const code = checkQueueAccepts(state, command);
  if (code !== 0) return resultOf(code);
  // Create first, or a key without other tasks would lose its turn in the round robin.
  const result = createHolder(state, command, at, firstMs, "replaced");
  if (result.code !== 0) return result;
  const seq = old.get(col.SEQ, 0);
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

function holds(state: State, { scope }: UniqueRule, holder: Holder, block: TaskBlock): boolean {
  const current = block.get(col.STATE, 0);
  // Work that was not done must not keep anyone from requesting it again.
  const isUnsuccessful = current > taskState.completed && hasLevel(state, "rules");
  if (state.counters.timeMs < holder.untilMs && !isUnsuccessful) return true;
  const isOpen = current !== taskState.removed && current <= taskState.leased;
  return scope === "unended" ? isOpen : isUnstarted(block);
}

/** Returns the due time of a task that is created or postponed now. */
function dueOf(state: State, { rule, delayMs }: CreateUniqueCommand, firstMs: number): number {
  const due = state.counters.timeMs + delayMs;
  return rule.latestMs === 0 ? due : Math.min(due, firstMs + rule.latestMs);
}

function createHolder(
  state: State,
  command: CreateUniqueCommand,
  at: LogPosition,
  firstMs: number,
  outcome: UniqueResult["outcome"],
): UniqueResult {
  const { tenant, queue, priority, rule, record } = command;
  const { timeMs } = state.counters;
  const retained = withRetention(state, command);
  const rules = withItem(retained, internalItems.unique, Buffer.from(rule.key, "latin1"));
  const created = createBlock(state, at, 0, {
    tenant,
    queue,
    priority,
    count: 1,
    records: record,
    rules,
  });
  if (created.code !== 0) return resultOf(created.code);
  const { blockKey } = created;
  const block = state.block(blockKey) as TaskBlock;
  const due = dueOf(state, command, firstMs);
  if (due > timeMs) enqueueTasks(state, operations.reschedule, block, [0], due);
  const holder = { blockKey, firstMs, untilMs: rule.windowMs === 0 ? 0 : timeMs + rule.windowMs };
  state.overlay.replace(holderPrefix + holderId(command), encodeRow(holderRow, holder));
  return resultOf(0, blockKey, outcome);
}

/** Returns the task's rules, with its retention extended to cover the uniqueness window. */
function withRetention(
  state: State,
  { tenant, queue, rule, rules }: CreateUniqueCommand,
): Buffer | null {
  const own = { ...state.findQueue(tenant, queue)?.settings, ...(rules && decodeMetadata(rules)) };
  const { doneRetentionMs, deadRetentionMs } = state.settings;
  const { doneRetentionSeconds = doneRetentionMs / 1000 } = own;
  const { deadRetentionSeconds = deadRetentionMs / 1000 } = own;
  const seconds = Math.ceil(rule.windowMs / 1000);
  let extended = rules;
  for (const [retention, { create }] of [
    [doneRetentionSeconds, taskFields.doneRetentionSeconds],
    [deadRetentionSeconds, taskFields.deadRetentionSeconds],
  ] as const) {
    if (retention >= seconds) continue;
    const value = new ByteWriter(8);
    value.f64(seconds);
    // If a field appears twice, the last value wins.
    extended = withItem(extended, create, value.finish());
  }
  return extended;
}

/** Removes a holder's row when its task is removed. */
const followUp: FollowUp = {
  prefix: holderPrefix,
  prefetch: prefetchHolder,
  apply(state, id) {
    const holder = findHolder(state, id);
    if (holder && !state.block(holder.blockKey)) state.overlay.remove(holderPrefix + id);
  },
};

/** A superseded task would run after the newer one. */
const guard: RedriveGuard<State> = {
  prefetch: () => null,
  veto: () => (block, offset) => block.isSuperseded(offset),
  predict: () => (block, offset) => block.isSuperseded(offset),
  defers: () => false,
};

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

declare module "../../queue/registry.ts" {
  interface RegisteredModules {
    unique: typeof uniqueModule;
  }
}
