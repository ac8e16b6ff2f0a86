/** create: adds a block of ready or delayed tasks. A repeated request gets its original result. */

import { assert } from "../../../common/base/assert.ts";
import { ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { originalOnlyFields } from "../../../common/base/task/fields.ts";
import { homeShardOfKey, requiredShardOf } from "../../../common/base/task/home-shard.ts";
import { derivedBlockKey, taskIdBytes } from "../../../common/base/task/id.ts";
import {
  decodeMetadata,
  encodeMetadata,
  hasTag,
  taskKeyIn,
} from "../../../common/base/task/metadata.ts";
import { ownerIn } from "../../../common/base/task/owner.ts";
import {
  copyTargetOf,
  holdsTasks,
  inheritsAttempts,
  queueSettingFields,
  resolveMaxAttempts,
} from "../../../common/base/task/queue-settings.ts";
import type { CreateCommand, CreateResult } from "../command.ts";
import { type Footprint, footprintOfTasks, noFootprint } from "../footprint.ts";
import type { ResultCodec } from "../module.ts";
import type { Prefetch } from "../prefetch.ts";
import { col, columnCount, columnCountMax, TaskBlock } from "../state/block.ts";
import type { State } from "../state/state.ts";
import { encodeTaskRecord, RecordCursor } from "../state/task-record.ts";
import { readRules } from "../state/task-rules.ts";
import { isIndexedByCreation } from "../state/time-indexes.ts";
import { type MoveOptions, operations, Transition } from "../transition.ts";
import { checkQueueAccepts } from "./queue-checks.ts";

/** A single task's record up to this size is stored in the block's row, which saves a row. */
const inlineBytesMax = 1024;
/** The same for a block with a random key, whose row compactions rewrite many times. */
const randomInlineBytesMax = 128;
const noRecords = Buffer.alloc(0);

/** Requests the block with this key for a module's command that calls `create`. */
export function prefetchCreate(state: State, key: string): Prefetch[] | null {
  if (state.block(key) || state.isKnownAbsent(key)) return null;
  return [{ kind: "block", key }];
}

/** Returns what a create with a given id adds: nothing if it is a repeated request. */
export function footprintOfCreate(state: State, command: CreateCommand): Footprint {
  const { tasks, queues, bytes } = footprintOfTasks(
    state,
    command,
    command.count,
    command.records.length,
  );
  const footprint: Footprint = {
    tasks,
    queues,
    bytes,
    mayExceed: true,
    refine: (store) => (store.block(command.key.toString("latin1")) ? noFootprint : footprint),
  };
  return footprint;
}

/**
 * Applies a client's create, which a closed queue rejects unless it is a repeated request. It checks
 * for an existing block even if the server generated the id: a client that has seen one id can
 * guess the following ones and use them first.
 * @param key - the command's block key as a latin1 string
 */
export function createForClient(state: State, command: CreateCommand, key: string): CreateResult {
  state.loadBlock(key);
  const code =
    checkQueueAccepts(state, command) ||
    checkHomeShard(state, command) ||
    checkOwner(state, command);
  if (code !== 0 && !state.block(key)) return rejected(state, code);
  return create(state, command, key);
}

/**
 * Rejects tasks outside the shard that their queue requires, or the home shard of their key in an ordered
 * queue. A node sends them here only if it has not applied the queue's settings yet.
 */
function checkHomeShard(state: State, { tenant, queue, rules }: CreateCommand): number {
  const { shard, shards } = state.home;
  const settings = shards === 1 ? null : state.findQueue(tenant, queue)?.settings;
  const required = settings ? requiredShardOf(tenant, queue, settings, shards) : null;
  if (required !== null) return required === shard ? 0 : errorCodes.no_leader.number;
  if (!rules || !settings?.ordered) return 0;
  const key = taskKeyIn(rules);
  return key === "" || homeShardOfKey(key, shards) === shard ? 0 : errorCodes.no_leader.number;
}

function checkOwner({ owners }: State, { tenant, rules }: CreateCommand): number {
  const owner = rules ? ownerIn(rules) : null;
  return (owner && owners.get(owner.kind)?.checkOpen?.(tenant, owner.id)) ?? 0;
}

/** Returns whether `count` more task keys fit in memory. Most ordered keys also have a key queue. */
export function hasKeyCapacity({ limiters, holds }: State, count = 1): boolean {
  return Math.max(limiters.keyQueueCount, holds.residentCount) + count <= constants.taskKeys;
}

/** The contents of a block that a module creates. */
export type NewBlock = Omit<CreateCommand, "kind" | "key" | "requestHash">;

/** What a create in a queue with an index may add. Copies do not get it. */
export interface CreateMoveOptions extends MoveOptions {
  /** The RANK of the tasks. */
  readonly rank?: number | undefined;
  /** Creates the tasks in this state, completed or failed, without a webhook, an event or copies. */
  readonly finishedAs?: number | undefined;
}

/**
 * Creates a block, and its copies if the queue has `copyTo`.
 * @param key - the command's block key as a latin1 string
 */
export function create(
  state: State,
  command: CreateCommand,
  key: string,
  options: CreateMoveOptions | null = null,
): CreateResult {
  return addBlock(state, command, key, false, options);
}

/**
 * @param isCopy - a copy is not copied again, and is exempt from the shard's capacity limits because
 *   its original already exists
 */
function addBlock(
  state: State,
  command: CreateCommand,
  key: string,
  isCopy: boolean,
  options: CreateMoveOptions | null,
): CreateResult {
  const existing = state.block(key);
  if (existing && command.requestHash !== null) return repeated(state, existing, command);
  // A client took this generated id first. The proposer retries with another one.
  if (existing) return rejected(state, errorCodes.idempotency_conflict.number);
  const rules = command.rules ? readRules(command.rules) : null;
  const isKeyed = rules?.fields.fairnessKey !== undefined;
  if (isKeyed && !isCopy && !hasKeyCapacity(state)) {
    return rejected(state, errorCodes.overloaded.number);
  }
  const queue =
    state.findQueue(command.tenant, command.queue) ?? state.addQueue(command.tenant, command.queue);
  const inline = fitsInline({ key, count: command.count }, command.records);
  const block = new TaskBlock({
    key,
    count: command.count,
    queue,
    priority: command.priority,
    createdAt: state.counters.timeMs,
    arrival: isKeyed && holdsTasks(queue.settings) ? state.nextSeq() : 0,
    requestHash: command.requestHash,
    rules,
    columns: state.columns.allocate(command.count, queue.index ? columnCountMax : columnCount),
    inlineRecords: inline ? state.kept.copy(command.records) : null,
    recordBytes: command.records.length,
  });
  state.addBlock(block);
  state.ownersOf(block)?.blockAdded?.(block);
  if (block.hasPayloadRow)
    state.overlay.put(block.payloadKey, inline ? noRecords : command.records);
  if (!isIndexedByCreation(block)) queue.addUnindexed(1, block.createdAt);
  const runAt = enqueue(state, block, command.records, isCopy, options);
  if (!isCopy && queue.settings?.copyTo && !options?.finishedAs)
    createCopies(state, block, command);
  return { kind: "created", code: 0, duplicate: false, createdAt: state.wallMs, runAt };
}

/** Returns whether a block's records belong in its own row. */
export function fitsInline(
  { key, count }: Pick<TaskBlock, "key" | "count">,
  records: Buffer,
): boolean {
  const isRandom = key.length === taskIdBytes;
  return count === 1 && records.length <= (isRandom ? randomInlineBytesMax : inlineBytesMax);
}

/** Returns an unused key for a block that the state machine creates. */
export function newBlockKey({ counters, home }: State): Buffer {
  return derivedBlockKey(counters.timeMs, counters.derivedBlocks++, home.shard);
}

/**
 * Creates a block for a module's command. It needs no prefetch.
 * @returns code `overloaded` if the shard has no capacity for another key
 */
export function createBlock(
  state: State,
  block: NewBlock,
): CreateResult & { readonly blockKey: string } {
  const key = newBlockKey(state);
  const blockKey = key.toString("latin1");
  const { tenant, queue, priority, count, records, rules = null } = block;
  const kind = "create";
  const command = {
    kind,
    tenant,
    queue,
    priority,
    key,
    count,
    requestHash: null,
    records,
    rules,
  } as const;
  return Object.assign(create(state, command, blockKey), { blockKey });
}

/**
 * Copies a block to its queue's `copyTo` targets, in the same command and shard, so that the copies
 * exist if and only if the block does. The tasks of most owners are not copied.
 */
function createCopies(state: State, block: TaskBlock, command: CreateCommand): void {
  if (block.rules?.owner && !state.ownersOf(block)?.allowsCopies) return;
  for (const text of block.queue.settings?.copyTo ?? []) {
    const to = copyTargetOf(text);
    const { count, records } = to.tag === null ? command : withTag(command.records, to.tag);
    if (count === 0) continue;
    const key = newBlockKey(state);
    const copy = { ...command, queue: to.queue, key, count, records, requestHash: null };
    createCopy(state, copy);
  }
}

/** Creates a copy of tasks in another queue: for `copyTo`, or as dead letters. */
export function createCopy(state: State, command: CreateCommand): void {
  const copy = command.rules ? asCopyIn(state, command) : command;
  addBlock(state, copy, command.key.toString("latin1"), true, null);
}

/**
 * Removes the fields that apply only to the original, and those of its settings that the copy's queue
 * has itself. The producer chose them for another queue.
 */
function asCopyIn(state: State, command: CreateCommand): CreateCommand {
  const settings = state.findQueue(command.tenant, command.queue)?.settings ?? {};
  const replaced = queueSettingFields.map(({ name }) => name).filter((name) => name in settings);
  const dropped: readonly string[] = [...originalOnlyFields, ...replaced];
  const kept = (metadata: Buffer | null | undefined) => {
    const fields = Object.entries(metadata ? decodeMetadata(metadata) : {});
    return encodeMetadata(Object.fromEntries(fields.filter(([name]) => !dropped.includes(name))));
  };
  const rules = kept(command.rules);
  // Nothing was dropped, so the records stay as they are.
  if (rules?.length === command.rules?.length) return command;
  const out = new ByteWriter(command.records.length);
  const cursor = new RecordCursor(command.records);
  while (cursor.at < cursor.end) {
    cursor.next();
    const { maxAttempts, delayMs, runAtMs, records, payloadFrom, payloadTo } = cursor;
    const header = { maxAttempts, delayMs, runAtMs, metadata: kept(cursor.metadata()) };
    encodeTaskRecord(out, header, records, payloadFrom, payloadTo);
  }
  return { ...command, rules, records: out.finish() };
}

function withTag(records: Buffer, tag: string): Pick<CreateCommand, "count" | "records"> {
  const cursor = new RecordCursor(records);
  const found: Buffer[] = [];
  while (cursor.at < records.length) {
    cursor.next();
    if (hasTag(cursor.metadata(), tag))
      found.push(records.subarray(cursor.at - cursor.size, cursor.at));
  }
  return { count: found.length, records: Buffer.concat(found) };
}

/** Enqueues a new block's tasks. Returns the times of delayed tasks, or null if there are none. */
function enqueue(
  state: State,
  block: TaskBlock,
  records: Buffer,
  isCopy: boolean,
  options: CreateMoveOptions | null,
): Float64Array | null {
  const now = state.counters.timeMs;
  const { settings } = block.queue;
  // For a copy, the original's value is only a default (see `asCopyIn`).
  const inherits = isCopy ? inheritsAttempts : 0;
  const cursor = new RecordCursor(records);
  const transition = new Transition(state, block, options);
  let runAt: Float64Array | null = null;
  for (let i = 0; i < block.count; i++) {
    cursor.next();
    const due = cursor.runAtMs > 0 ? state.dueAt(cursor.runAtMs) : now + cursor.delayMs;
    if (due !== now && state.isFuture(due)) {
      runAt ??= new Float64Array(block.count);
      runAt[i] = state.wall.ofDue(due);
    }
    block.set(col.MAX_ATTEMPTS, i, resolveMaxAttempts(cursor.maxAttempts | inherits, settings));
    block.set(col.SIZE, i, cursor.size);
    if (options?.rank) state.setOptional(block, col.RANK, i, options.rank);
    if (options?.finishedAs) transition.move(operations.createFinished, i, options.finishedAs);
    else transition.enqueue(operations.create, i, due);
  }
  assert(cursor.at === records.length, "records fill the command", cursor.at, records.length);
  transition.commit();
  return runAt;
}

function repeated(state: State, block: TaskBlock, command: CreateCommand): CreateResult {
  const same =
    command.requestHash !== null &&
    block.requestHash === command.requestHash &&
    block.queue.tenant.name === command.tenant &&
    block.count === command.count &&
    block.live === block.count;
  return {
    kind: "created",
    code: same ? 0 : errorCodes.idempotency_conflict.number,
    duplicate: same,
    createdAt: state.wall.of(block.createdAt),
    runAt: null,
  };
}

function rejected(state: State, code: number): CreateResult {
  const createdAt = state.wallMs;
  return { kind: "created", code, duplicate: false, createdAt, runAt: null };
}

export const createdCodec: ResultCodec<CreateResult> = {
  kind: "created",
  encode(out, { code, duplicate, createdAt, runAt }) {
    out.u8(code);
    out.u8(duplicate ? 1 : 0);
    out.u64(createdAt);
    out.varint(runAt ? runAt.length + 1 : 0);
    for (const time of runAt ?? []) out.u64(time);
  },
  decode(input) {
    const code = input.u8();
    const duplicate = input.u8() === 1;
    const createdAt = input.u64();
    const count = input.varint();
    if (count * 8 > input.left + 8) throw new DecodeError(`${count} times`);
    const runAt = count === 0 ? null : Float64Array.from({ length: count - 1 }, () => input.u64());
    return { kind: "created", code, duplicate, createdAt, runAt };
  },
};
