/**
 * create: adds ready or delayed tasks. A group with a block key becomes that block. Keyed tasks join the
 * open block of their list (state/open-blocks.ts), and those whose id is in use are left out. Tasks with
 * `ownerIds` join it too, if their owners decide so.
 */

import { assert } from "../../../common/base/assert.ts";
import { ByteWriter, latin1Bytes } from "../../../common/base/bytes.ts";
import { field, listOf, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodec } from "../../../common/base/error-codec.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { originalOnlyFields } from "../../../common/base/task/fields.ts";
import {
  blockKeyBytes,
  derivedBlockKey,
  taskIdBytes,
  writeTaskId,
} from "../../../common/base/task/id.ts";
import {
  decodeMetadata,
  encodeMetadata,
  externalIdIn,
  hasTag,
} from "../../../common/base/task/metadata.ts";
import type { OwnerKind } from "../../../common/base/task/owner.ts";
import { ownerIn } from "../../../common/base/task/owner.ts";
import {
  copyTargetOf,
  holdsTasks,
  inheritsAttempts,
  queueSettingFields,
} from "../../../common/base/task/queue-settings.ts";
import {
  type CreateCommand,
  type CreateGroup,
  type CreateOutcomes,
  type CreateResult,
  type NewTasks,
  type OwnerDecisions,
  taskExists,
} from "../command.ts";
import { type Footprint, footprintOfTasks, noFootprint, storedBytesOfTasks } from "../footprint.ts";
import type { ResultCodec } from "../module.ts";
import type { Owners } from "../owners.ts";
import {
  col,
  columnCount,
  columnCountMax,
  isKeyedBlock,
  keyedItemBytes,
  TaskBlock,
  type TaskPlace,
} from "../state/block.ts";
import { idRowKey } from "../state/id-index.ts";
import type { Queue } from "../state/queue.ts";
import type { State } from "../state/state.ts";
import { sizeOfRow, taskOverheadBytes } from "../state/stored-bytes.ts";
import { encodeTaskRecord, fairnessKeysIn, RecordCursor } from "../state/task-record.ts";
import { readRules, type TaskRules } from "../state/task-rules.ts";
import { indexArrival, indexCreation } from "../state/time-indexes.ts";
import { type MoveOptions, operations, Transition } from "../transition.ts";
import { checkQueueAccepts } from "./queue-checks.ts";
import { checkHomeShard } from "./task-homes.ts";

/** Returns what a group with given ids adds: nothing for the tasks that exist. */
export function footprintOfCreate(state: State, group: CreateGroup): Footprint {
  if (group.ownerIds) return footprintOfOwned(state, group);
  const { key, count, records } = group;
  const footprintOf = (tasks: number) => ({
    ...footprintOfTasks(state, group, tasks, records.length),
    mayExceed: count === 1 || key.length === blockKeyBytes,
  });
  return {
    ...footprintOf(count),
    refine(store) {
      let missing = 0;
      if (key.length === blockKeyBytes) missing = store.block(key.toString("latin1")) ? 0 : count;
      else
        for (let i = 0; i < count; i++) if (!store.row(idRowKey(key, i * taskIdBytes))) missing++;
      return missing === 0 ? noFootprint : footprintOf(missing);
    },
  };
}

/** Such tasks are not copied. */
function footprintOfOwned(state: State, group: CreateGroup): Footprint {
  const { count, queue, records } = group;
  const bytes = storedBytesOfTasks(count, records.length, 1);
  const footprint = { tasks: count, queues: [queue], bytes, items: count };
  return {
    ...footprint,
    refine(store) {
      const { added, replaced } = ownersOfGroup(state, group).predictTasks(group, store);
      return added + replaced === 0 ? noFootprint : { ...footprint, tasks: added };
    },
  };
}

/** Returns the hooks for a group with `ownerIds`. */
function ownersOfGroup({ owners }: State, { rules }: CreateGroup) {
  const hooks = owners.get(ownerIn(rules)?.kind as OwnerKind);
  assert(!!hooks?.createTasks && !!hooks.predictTasks, "owners decide on their new tasks");
  return hooks as Required<Pick<Owners, "createTasks" | "predictTasks">>;
}

export function noDecisions(count: number): OwnerDecisions {
  return { outcomes: new Uint8Array(count), ids: Buffer.alloc(count * taskIdBytes) };
}

/** Applies a client's create. A closed queue rejects only the tasks that do not exist yet. */
export function createForClient(state: State, { count, groups }: CreateCommand): CreateResult {
  const codes = new Uint8Array(count);
  const outcomes: CreateOutcomes = { codes, runAt: null, decisions: null, first: 0 };
  for (const group of groups) {
    const code =
      checkQueueAccepts(state, group) ||
      checkHomeShard(state, group) ||
      checkOwner(state, group) ||
      checkKeyCapacity(state, group);
    if (group.ownerIds) {
      outcomes.decisions ??= noDecisions(count);
      ownersOfGroup(state, group).createTasks(group, code, outcomes);
    } else if (group.key.length === blockKeyBytes) createRun(state, group, code, outcomes);
    else addKeyed(state, group, code, outcomes, null);
    outcomes.first += group.count;
  }
  const { runAt, decisions } = outcomes;
  return {
    kind: "created",
    codes,
    createdAt: state.wallMs,
    runAt,
    ...(decisions && { decisions }),
  };
}

/**
 * Creates a block under a given key. It checks for an existing block even if the server generated the
 * key: a client that has seen one id can guess the following ones and use them first.
 * @param code - the reason to reject new tasks, or 0
 */
function createRun(state: State, group: CreateGroup, code: number, outcomes: CreateOutcomes): void {
  const key = group.key.toString("latin1");
  const block = state.loadBlock(key);
  const { codes, first } = outcomes;
  if (block) {
    const isSame =
      block.isRepeatable && block.queue.tenant.name === group.tenant && block.count === group.count;
    const found = isSame ? taskExists : errorCodes.idempotency_conflict.number;
    codes.fill(found, first, first + group.count);
  } else if (code !== 0) codes.fill(code, first, first + group.count);
  else addBlock(state, group, key, { isRepeatable: group.isRepeatable, outcomes });
}

function checkOwner({ owners }: State, { tenant, rules }: NewTasks): number {
  const owner = rules ? ownerIn(rules) : null;
  return (owner && owners.get(owner.kind)?.checkOpen?.(tenant, owner.id)) ?? 0;
}

/** Returns whether `count` more task keys fit in memory. Most ordered keys also have a key queue. */
export function hasKeyCapacity({ limiters, holds }: State, count = 1): boolean {
  return Math.max(limiters.keyQueueIds.size, holds.residentCount) + count <= constants.taskKeys;
}

export function checkKeyCapacity(state: State, { records }: Pick<NewTasks, "records">): number {
  return hasKeyCapacity(state) || fairnessKeysIn(records).size === 0
    ? 0
    : errorCodes.overloaded.number;
}

/** What a create in a queue with an index may add. Copies do not get it. */
export interface CreateMoveOptions extends MoveOptions {
  /** The RANK of the tasks. */
  readonly rank?: number | undefined;
  /** The external id in the record of a single keyed task. */
  readonly externalId?: string | undefined;
  /** Creates the tasks in this state, completed or failed, without a webhook, an event or copies. */
  readonly finishedAs?: number | undefined;
  /** Whether the queue's `copyTo` does not apply. */
  readonly isUncopied?: boolean | undefined;
}

/**
 * Creates tasks for a module's command, and their copies if the queue has `copyTo`. Nothing is refused
 * here: a command that brings new work checks `hasKeyCapacity` first, and work that was accepted earlier,
 * such as a schedule's run, is exempt.
 * @param key - an unused block key, or for a single task an unused version 8 id
 */
export function create(
  state: State,
  tasks: NewTasks,
  key: string,
  options: CreateMoveOptions | null = null,
): void {
  if (key.length === blockKeyBytes) addBlock(state, tasks, key, { options });
  else {
    const { tenant, queue, priority, count, records, rules = null } = tasks;
    const id = latin1Bytes(key);
    const group = { tenant, queue, priority, count, records, rules, key: id, isRepeatable: false };
    addKeyed(state, group, 0, null, options);
  }
}

/**
 * Like `create`, for one task with `ownerIds`. Returns the id of the task that its owner has created or
 * kept; null if the owner rejects it.
 */
export function createOwned(state: State, group: CreateGroup): Buffer | null {
  const outcomes = { codes: new Uint8Array(1), runAt: null, decisions: noDecisions(1), first: 0 };
  ownersOfGroup(state, group).createTasks(group, 0, outcomes);
  return outcomes.codes[0] === 0 ? outcomes.decisions.ids : null;
}

/** Returns an unused key for a block that the state machine creates. */
export function newBlockKey({ counters, home }: State, version: 7 | 8 = 7): string {
  const key = derivedBlockKey(counters.timeMs, counters.derivedBlocks++, home.shard, version);
  return key.toString("latin1");
}

/** Like `create`, under a new block key, which it returns. */
export function createBlock(state: State, tasks: NewTasks): string {
  const blockKey = newBlockKey(state);
  create(state, tasks, blockKey);
  return blockKey;
}

interface AppendOptions {
  readonly isRepeatable?: boolean;
  /** A copy is not copied again. */
  readonly isCopy?: boolean;
  readonly outcomes?: CreateOutcomes | null;
  readonly options?: CreateMoveOptions | null;
  /** The queue time at which the tasks are due, in place of their own delays. */
  readonly dueMs?: number;
}

function addBlock(state: State, tasks: NewTasks, key: string, how: AppendOptions): void {
  const cursor = new RecordCursor(tasks.records);
  const block = emptyBlock(state, tasks, key, tasks.count, how.isRepeatable ?? false);
  const appender = new Appender(state, tasks, block, 0, how);
  for (let i = 0; i < tasks.count; i++) {
    cursor.next();
    appender.add(cursor, i);
  }
  assert(cursor.at === cursor.end, "records fill the group", cursor.at, cursor.end);
  appender.commit();
}

/** @param code - the reason to reject new tasks, or 0 */
function addKeyed(
  state: State,
  group: CreateGroup,
  code: number,
  outcomes: CreateOutcomes | null,
  options: CreateMoveOptions | null,
): void {
  const { ids, openBlocks, counters } = state;
  const cursor = new RecordCursor(group.records);
  let appender: Appender | null = null;
  for (let i = 0; i < group.count; i++) {
    cursor.next();
    const refusal = ids.find(group.key, i * taskIdBytes) ? taskExists : code;
    // An appender takes consecutive records.
    if (appender && (refusal !== 0 || !hasRoom(appender.block, cursor.size))) {
      appender.commit();
      appender = null;
    }
    if (refusal !== 0) {
      if (outcomes) outcomes.codes[outcomes.first + i] = refusal;
      continue;
    }
    appender ??= keyedAppender(state, group, group.count - i, cursor, { outcomes, options });
    ids.add(appender.block, appender.block.count, group.key, i * taskIdBytes, counters.timeMs);
    appender.add(cursor, i);
  }
  assert(cursor.at === cursor.end, "records fill the group", cursor.at, cursor.end);
  appender?.commit();
  openBlocks.added(group.count, cursor.end);
}

/**
 * Adds the task at `index` of a group with `ownerIds`, at whose record the cursor is. If the group has
 * ids, no task may have this one's.
 */
export function addOwnedTask(
  state: State,
  group: CreateGroup,
  index: number,
  cursor: RecordCursor,
  how: Pick<AppendOptions, "dueMs" | "outcomes">,
): TaskPlace {
  const appender = keyedAppender(state, group, 1, cursor, how);
  const { block } = appender;
  const offset = block.count;
  const [ids, at] = group.isRepeatable ? [group.key, index * taskIdBytes] : [newKeyedId(state), 0];
  state.ids.add(block, offset, ids, at, state.counters.timeMs);
  state.blockBytes += block.setOwnerId(offset, group.ownerIds?.[index] as string);
  appender.add(cursor, index);
  appender.commit();
  state.openBlocks.added(1, cursor.size);
  return { block, offset };
}

const derivedId = Buffer.alloc(taskIdBytes);

/** Returns an unused version 8 id, which is valid until the next call. */
function newKeyedId(state: State): Buffer {
  const { shard, shards } = state.home;
  writeTaskId(latin1Bytes(newBlockKey(state, 8)), 0, shard, shards, derivedId);
  return derivedId;
}

function keyedTasksMax({ index }: Queue): number {
  return index === null ? constants.keyedBlockTasks : constants.indexedBlockTasks;
}

function hasRoom({ count, queue, recordBytes }: TaskBlock, bytes: number): boolean {
  return count < keyedTasksMax(queue) && recordBytes + bytes <= constants.keyedBlockBytes;
}

/**
 * Returns an appender for the open block of the group's list, or for a new one.
 * @param count - the number of tasks that are left, of which the cursor is at the first
 */
function keyedAppender(
  state: State,
  group: CreateGroup,
  count: number,
  cursor: RecordCursor,
  how: AppendOptions,
): Appender {
  const { openBlocks } = state;
  const { priority, rules, isRepeatable } = group;
  const queue = queueOf(state, group);
  const from = cursor.at - cursor.size;
  const isExternal = how.options?.externalId !== undefined;
  const mayShare = isRepeatable || isExternal || group.ownerIds !== undefined;
  // Such a queue numbers the tasks of a key as they are created, which needs a block for each create.
  const open = mayShare && !holdsTasks(queue.settings) ? openBlocks.of(queue, priority) : undefined;
  const tasksMax = keyedTasksMax(queue);
  let block = open && state.loadBlock(open.key);
  if (
    open &&
    block?.isRepeatable === isRepeatable &&
    (block.externalIds !== null) === isExternal &&
    hasSameRules(block.rules, rules) &&
    hasRoom(block, cursor.size)
  ) {
    const needed = Math.min(block.count + count, tasksMax);
    const ample = queue.index === null ? Math.max(needed, 4 * block.capacity) : tasksMax;
    if (needed > block.capacity) state.resize(block, Math.min(ample, tasksMax));
    // An indexed task keeps its ready row to itself, even after the index was disabled.
    const mayJoinRow = open.lastSeq !== 0 && queue.index === null;
    const readySeq = mayJoinRow && block.findReady(open.lastSeq, 0) >= 0 ? open.lastSeq : 0;
    return new Appender(state, group, block, from, how, readySeq);
  }
  const capacity = Math.min(count, tasksMax);
  const rest = from === 0 ? group : { ...group, records: group.records.subarray(from) };
  block = emptyBlock(state, rest, newBlockKey(state, 8), capacity, isRepeatable);
  // An owner sweeps its blocks in order, and would miss a task that joins one that it has passed.
  if (mayShare && (!block.rules?.owner || block.ownerIds))
    openBlocks.open(queue, priority, block.key, state.counters.timeMs);
  return new Appender(state, group, block, from, how);
}

function hasSameRules(own: TaskRules | null, encoded: Buffer | null | undefined): boolean {
  return own === null || !encoded ? own === null && !encoded : own.bytes.equals(encoded);
}

function queueOf(state: State, { tenant, queue }: NewTasks): Queue {
  return state.findQueue(tenant, queue) ?? state.addQueue(tenant, queue);
}

/** Adds a block without tasks. The caller must append the first of `tasks`. */
function emptyBlock(
  state: State,
  tasks: NewTasks,
  key: string,
  capacity: number,
  isRepeatable: boolean,
): TaskBlock {
  const queue = queueOf(state, tasks);
  const rules = tasks.rules ? readRules(tasks.rules) : null;
  const block = new TaskBlock({
    key,
    count: 0,
    capacity,
    queue,
    priority: tasks.priority,
    createdAt: state.counters.timeMs,
    isRepeatable,
    rules,
    columns: state.columns.allocate(capacity, queue.index ? columnCountMax : columnCount),
    ids: isKeyedBlock(key) ? state.kept.allocate(capacity * keyedItemBytes) : null,
    recordBytes: 0,
  });
  state.addBlock(block);
  // An owner sorts its blocks by their arrival. Other blocks get it with their first key, without a scan.
  if (rules?.owner?.id && fairnessKeysIn(tasks.records, capacity).size > 0)
    indexArrival(state, block);
  state.ownersOf(block)?.blockAdded?.(block);
  indexCreation(block);
  return block;
}

/** Appends consecutive tasks of a group to a block that has the capacity for them, and enqueues them. */
class Appender {
  readonly block: TaskBlock;
  private readonly state: State;
  private readonly tasks: NewTasks;
  private readonly how: AppendOptions;
  private readonly transition: Transition;
  private readonly firstOffset: number;
  /** The added records are tasks.records[from..to). */
  private readonly from: number;
  private to: number;

  /** @param readySeq - see `Transition` */
  constructor(
    state: State,
    tasks: NewTasks,
    block: TaskBlock,
    from: number,
    how: AppendOptions,
    readySeq = 0,
  ) {
    this.state = state;
    this.tasks = tasks;
    this.block = block;
    this.how = how;
    this.transition = new Transition(state, block, how.options ?? null, readySeq);
    this.firstOffset = block.count;
    this.from = from;
    this.to = from;
  }

  /** Adds the cursor's record. @param index - its position in the group */
  add(cursor: RecordCursor, index: number): void {
    const { state, block, transition } = this;
    const { isCopy, outcomes, options, dueMs } = this.how;
    const now = state.counters.timeMs;
    const offset = block.count++;
    block.live++;
    block.recordBytes += cursor.size;
    this.to = cursor.at;
    const due = dueMs ?? (cursor.runAtMs > 0 ? state.dueAt(cursor.runAtMs) : now + cursor.delayMs);
    if (due !== now && outcomes && state.isFuture(due)) {
      outcomes.runAt ??= new Float64Array(outcomes.codes.length);
      outcomes.runAt[outcomes.first + index] = state.wall.ofDue(due);
    }
    // For a copy, the original's value is only a default (see `asCopyIn`).
    block.set(col.MAX_ATTEMPTS, offset, cursor.maxAttempts | (isCopy ? inheritsAttempts : 0));
    block.set(col.SIZE, offset, cursor.size);
    const fairnessKey = cursor.fairnessKey();
    if (fairnessKey !== "") {
      if (block.arrival === 0) indexArrival(state, block);
      state.blockBytes += block.addFairnessKey(offset, fairnessKey);
    }
    if (options?.externalId) state.blockBytes += block.setExternalId(offset, options.externalId);
    if (options?.rank) state.setOptional(block, col.RANK, offset, options.rank);
    if (options?.finishedAs) transition.move(operations.createFinished, offset, options.finishedAs);
    else transition.enqueue(operations.create, offset, due);
  }

  commit(): void {
    const { state, block, tasks, from, to, firstOffset, how } = this;
    const all = tasks.records;
    const records = to - from === all.length ? all : all.subarray(from, to);
    const count = block.count - firstOffset;
    const { payloadKey } = block;
    if (firstOffset === 0) state.overlay.put(payloadKey, records);
    else state.overlay.append(payloadKey, records, state.requireRow);
    const rowBytes = firstOffset === 0 ? sizeOfRow(payloadKey, records) : records.length;
    state.stored.chargeQueue(block.queue, rowBytes + count * taskOverheadBytes);
    if (block.dirty) state.dirtyTasks += count;
    this.transition.commit();
    if (!block.queue.settings?.copyTo || how.isCopy) return;
    if (!how.options?.finishedAs && !how.options?.isUncopied)
      createCopies(state, block, { ...tasks, count, records });
  }
}

/**
 * Copies tasks to their queue's `copyTo` targets, in the same command and shard, so that the copies
 * exist if and only if the tasks do. The tasks of most owners are not copied.
 */
function createCopies(state: State, block: TaskBlock, tasks: NewTasks): void {
  if (block.rules?.owner && !state.ownersOf(block)?.allowsCopies) return;
  for (const text of block.queue.settings?.copyTo ?? []) {
    const to = copyTargetOf(text);
    const { count, records } = to.tag === null ? tasks : withTag(tasks.records, to.tag);
    if (count > 0) createCopy(state, { ...tasks, queue: to.queue, count, records });
  }
}

/**
 * Creates a copy of tasks in another queue: for `copyTo`, or as dead letters. It is exempt from the
 * shard's capacity limits, because its original already exists.
 */
export function createCopy(state: State, tasks: NewTasks): void {
  const first = new RecordCursor(tasks.records);
  first.next();
  const isExternal = externalIdIn(first.metadata()) !== "";
  const copy = tasks.rules || isExternal ? asCopyIn(state, tasks, isExternal) : tasks;
  addBlock(state, copy, newBlockKey(state), { isCopy: true });
}

/**
 * Removes the fields that apply only to the original, and those of its settings that the copy's queue
 * has itself. The producer chose them for another queue.
 */
function asCopyIn(state: State, tasks: NewTasks, hasExternalIds: boolean): NewTasks {
  const settings = state.findQueue(tasks.tenant, tasks.queue)?.settings ?? {};
  const replaced = queueSettingFields.map(({ name }) => name).filter((name) => name in settings);
  const dropped: readonly string[] = [...originalOnlyFields, ...replaced];
  const kept = (metadata: Buffer | null | undefined) => {
    const fields = Object.entries(metadata ? decodeMetadata(metadata) : {});
    return encodeMetadata(Object.fromEntries(fields.filter(([name]) => !dropped.includes(name))));
  };
  const rules = kept(tasks.rules);
  // Nothing was dropped, so the records stay as they are.
  if (!hasExternalIds && rules?.length === tasks.rules?.length) return tasks;
  const out = new ByteWriter(tasks.records.length);
  const cursor = new RecordCursor(tasks.records);
  while (cursor.at < cursor.end) {
    cursor.next();
    const { maxAttempts, delayMs, runAtMs, records, payloadFrom, payloadTo } = cursor;
    const header = { maxAttempts, delayMs, runAtMs, metadata: kept(cursor.metadata()) };
    encodeTaskRecord(out, header, records, payloadFrom, payloadTo);
  }
  return { ...tasks, rules, records: out.finish() };
}

function withTag(records: Buffer, tag: string): Pick<NewTasks, "count" | "records"> {
  const cursor = new RecordCursor(records);
  const found: Buffer[] = [];
  while (cursor.at < records.length) {
    cursor.next();
    if (hasTag(cursor.metadata(), tag))
      found.push(records.subarray(cursor.at - cursor.size, cursor.at));
  }
  return { count: found.length, records: Buffer.concat(found) };
}

const errorsCodec = listOf(recordOf({ item: field.varint, error: errorCodec }));

export const createdCodec: ResultCodec<CreateResult> = {
  kind: "created",
  encode(out, { codes, createdAt, runAt, errors = [], decisions }) {
    out.sized(codes);
    out.u64(createdAt);
    errorsCodec.write(
      out,
      [...errors].map(([item, error]) => ({ item, error })),
    );
    out.u8(decisions ? 1 : 0);
    if (decisions) {
      out.bytes(decisions.outcomes);
      out.bytes(decisions.ids);
    }
    for (const time of runAt ?? []) out.u64(time);
  },
  decode(input) {
    const codes = Uint8Array.from(input.sized());
    const createdAt = input.u64();
    const errors = new Map(errorsCodec.read(input).map(({ item, error }) => [item, error]));
    const decisions = input.u8() === 1 && {
      outcomes: Uint8Array.from(input.bytes(codes.length)),
      ids: Buffer.from(input.bytes(codes.length * taskIdBytes)),
    };
    const runAt = input.left === 0 ? null : Float64Array.from(codes, () => input.u64());
    return {
      kind: "created",
      codes,
      createdAt,
      runAt,
      ...(errors.size > 0 && { errors }),
      ...(decisions && { decisions }),
    };
  },
};
