/**
 * Lists a shard's tasks in the order of their blocks, by merging the stored block rows with the unsaved ones, one
 * window at a time. Each window is a consistent snapshot. The event loop runs between windows, so a
 * list does not delay other requests.
 *
 * A position is a latin1 string of a block key, an offset and a shard: all tasks up to that one have been
 * examined.
 */

import { asBuffer } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { oneSlice, type Slices } from "../../../common/base/fair-scheduler.ts";
import { blockKeyBytes, formatTaskId, type TaskAddress } from "../../../common/base/task/id.ts";
import { hasTag } from "../../../common/base/task/metadata.ts";
import type { FailureReason } from "../../../common/base/task/state.ts";
import { col, failureReasonOf, type TaskBlock, taskState } from "../../queue/state/block.ts";
import { decodeBlock, statesInRow } from "../../queue/state/block-codec.ts";
import { endOfPrefix, keyBytes, prefixes, u32String } from "../../queue/state/keys.ts";
import type { Queue, Tenant } from "../../queue/state/queue.ts";
import type { State } from "../../queue/state/state.ts";
import { RecordCursor } from "../../queue/state/task-record.ts";
import type { KvRange, KvRow } from "../../storage/kv.ts";
import { type CreationMark, isDerivedSince } from "./creation-mark.ts";
import { FailureReader } from "./failures.ts";
import type { ShardData } from "./query.ts";
import {
  completeRead,
  findBlock,
  headOf,
  maskOf,
  readOutcome,
  readTask,
  type TaskRead,
} from "./task-reads.ts";

/** The rows per window, which blocks other requests for at most about 1 ms. */
const windowRows = 128;
const indexWindowRows = 32;
/** A search for a short id reads only keys, so its windows are larger and each row counts less. */
const shortIdWindow = { rows: 2048, rowCost: 0.01 };
/** The cost of reading an error message, as the bytes of records that take as long. */
const outcomeBytes = 4096;
/** A window is reread if a checkpoint became durable meanwhile, which rarely happens twice. */
const windowAttempts = 100;
const failedOnly = 1 << taskState.failed;

export interface ScanFilter {
  readonly tenant: string;
  /** Null means all of the tenant's queues. */
  readonly queue: string | null;
  /** Restricts the scan to these queues. */
  readonly allowed?: ReadonlySet<string> | null;
  /** A bit mask with bit s set for task state s. */
  readonly states: number;
  /** If not null, only tasks with this tag match, which requires reading each block's records. */
  readonly tag: string | null;
  readonly more?: SearchFilter;
  /** The action for which the tasks of ordered keys need a certain order (key-order.ts). */
  readonly action?: "retry" | "remove";
  /** Leaves out the blocks that the state machine has created since this mark of the shard. */
  readonly mark?: CreationMark | undefined;
}

export interface SearchFilter {
  /**
   * A substring to search for (see `hasText`). Costs as much as a tag, plus a read of each error.
   */
  readonly text?: string;
  /** The earliest creation time, inclusive, in ms since the epoch. */
  readonly fromMs?: number;
  /** The latest creation time, exclusive. */
  readonly beforeMs?: number;
  /** The last 8 to 12 digits of the id, in lower case (`shortTaskId`). */
  readonly shortId?: string;
  /**
   * The fingerprint of the task's error (failures.ts). Unless states are selected, only failed
   * tasks match.
   */
  readonly errorFingerprint?: string;
  /** The task's `AttachmentView.step`, or the part of it after the last "/". */
  readonly step?: string;
  /** Only failed tasks with this reason match. */
  readonly failureReason?: FailureReason;
  /** The range of a finished task's finish time, inclusive, in ms since the epoch. */
  readonly finished?: { readonly fromMs: number; readonly toMs: number };
}

/** A task of a shard. */
export interface TaskRef extends TaskAddress {
  /** The 16-byte id as a latin1 string. */
  readonly id: string;
  /** Its position in the list that found it. */
  readonly position?: string;
}

export interface ScanBounds {
  /** The position to continue from, or "" to start. */
  readonly after: string;
  readonly limit: number;
  /** The maximum number of rows to examine. */
  readonly rows: number;
}

export interface Scan {
  readonly refs: readonly TaskRef[];
  /** The position reached, or null at the end of the shard. */
  readonly end: string | null;
}

/**
 * Returns the first tasks that match the filter, oldest block first.
 * @param skips - leaves out further tasks
 */
export async function scanTasks(
  shard: ShardData,
  filter: ScanFilter,
  bounds: ScanBounds,
  skips?: (block: TaskBlock, offset: number) => boolean,
): Promise<Scan> {
  const wanted = blockFilterOf(shard.state, filter);
  if (!wanted) return { refs: [], end: null };
  const refs: TaskRef[] = [];
  const matcher = TaskMatcher.of(shard, filter);
  const { shortId } = filter.more ?? {};
  // A queue's failed tasks have an index, which is much smaller than all blocks.
  const { queue, states } = wanted;
  const index = queue && states === failedOnly ? prefixes.failed + u32String(queue.id) : null;
  const prefix = index ?? prefixes.block;
  const keyedBlocks = shortId ? await keyedBlocksWithShortId(shard, shortId) : null;
  let after = bounds.after;
  let rows = bounds.rows;
  // The blocks that an index names are read synchronously. A window may start with the last block of
  // the previous one, so it needs one more row to advance.
  const maxRows = index === null ? windowRows : Math.min(bounds.limit + 1, indexWindowRows);
  while (rows > 0) {
    const window = shortId
      ? await readWindow(shard, prefix, after, shortIdWindow.rows, true)
      : await readWindow(shard, prefix, after, Math.min(rows, maxRows), false);
    // The blocks are opened at once, because a checkpoint may make the window's rows stale.
    const keys = shortId ? keysWithShortId(window.keys, shortId, keyedBlocks) : window.keys;
    const blocks =
      shortId || index !== null
        ? keys.flatMap((key) => readBlock(shard, key, wanted) ?? [])
        : keys.flatMap((key) => openBlock(shard.state, key, window.rows.get(key), wanted) ?? []);
    for (const block of blocks) {
      const candidates = () =>
        refsOf(shard, block, wanted, after).filter(({ offset }) => !skips?.(block, offset));
      for (const ref of matcher ? await matcher.select(block, candidates) : candidates()) {
        if (refs.push(ref) === bounds.limit) return { refs, end: ref.position as string };
      }
      if (matcher?.isSpent) return { refs, end: positionAfter(block.key) };
    }
    if (window.end === null) return { refs, end: null };
    after = window.end;
    rows -= window.keys.length * (shortId ? shortIdWindow.rowCost : 1);
  }
  return { refs, end: after };
}

/** Returns the block keys whose bytes 12 and 13 are those of the short id, and those of `keyed`. */
function keysWithShortId(
  keys: readonly string[],
  shortId: string,
  keyed: ReadonlySet<string> | null,
): string[] {
  const bytes = Buffer.from(shortId.slice(-8, -4), "hex").toString("latin1");
  return keys.filter((key) => key.startsWith(bytes, 12) || keyed?.has(key));
}

async function keyedBlocksWithShortId(shard: ShardData, shortId: string): Promise<Set<string>> {
  const prefix = prefixes.id + Buffer.from(shortId.slice(-8), "hex").toString("latin1");
  const { keys } = await readKeys(shard, prefix, endOfPrefix(prefix));
  const rows = [...keys].flatMap((key) => shard.state.readRow(key) ?? []);
  return new Set(rows.map((row) => asBuffer(row).toString("latin1", 0, blockKeyBytes)));
}

export function isCreatedWithin(
  createdAt: number,
  { fromMs = 0, beforeMs = Number.POSITIVE_INFINITY }: SearchFilter,
): boolean {
  return createdAt >= fromMs && createdAt < beforeMs;
}

/** Returns a block's tasks that the filter selects, and that follow the position. */
function refsOf(shard: ShardData, block: TaskBlock, wanted: BlockFilter, after: string): TaskRef[] {
  const refs: TaskRef[] = [];
  const from = after.startsWith(block.key) ? after.charCodeAt(blockKeyBytes) : 0;
  for (let offset = from; offset < block.count; offset++) {
    if (!selects(shard.state, wanted, block, offset)) continue;
    const position = block.key + String.fromCharCode(offset, shard.id);
    if (position > after) refs.push(refOf(shard, block, offset, position));
  }
  return refs;
}

export function refOf(
  shard: ShardData,
  block: TaskBlock,
  offset: number,
  position: string,
): TaskRef {
  const id = block.idOf(offset, shard.state.home).toString("latin1");
  return { id, blockKey: block.key, offset, position };
}

/** Returns whether a task has one of the filter's states, and was created within its times. */
export function selects(
  state: State,
  wanted: BlockFilter,
  block: TaskBlock,
  offset: number,
): boolean {
  if (((wanted.states >> block.get(col.STATE, offset)) & 1) === 0) return false;
  return isCreatedWithin(state.wall.of(block.createdAtOf(offset)), wanted.more);
}

/** Applies the part of a filter that needs more than a block's row. */
export class TaskMatcher {
  private readonly shard: ShardData;
  private readonly tag: string | null;
  private readonly text: string | null;
  private readonly more: SearchFilter;
  private readonly failures: FailureReader;
  private bytesLeft = constants.listTagBytes;

  private constructor(shard: ShardData, tag: string | null, more: SearchFilter) {
    this.shard = shard;
    this.tag = tag;
    this.text = more.text ?? null;
    this.more = more;
    this.failures = new FailureReader(shard);
  }

  /** Returns null if the filter has no such part. */
  static of(shard: ShardData, { tag, more = {} }: ScanFilter): TaskMatcher | null {
    const { text, shortId, errorFingerprint, step, failureReason, finished } = more;
    const part = tag ?? text ?? shortId ?? errorFingerprint ?? step ?? failureReason ?? finished;
    return part === undefined ? null : new TaskMatcher(shard, tag, more);
  }

  /** Whether the page has read as many bytes as it may. */
  get isSpent(): boolean {
    return this.bytesLeft <= 0;
  }

  /** Returns the candidates of a block that match. Their offsets must ascend. */
  async select(block: TaskBlock, candidates: () => TaskRef[]): Promise<TaskRef[]> {
    const { shard, text } = this;
    const tenant = block.queue.tenant.name;
    const refs = await shard.inSlices(tenant, this.matchIdAndError(block, candidates));
    if (this.tag === null && text === null) return refs;
    const records = refs.length > 0 ? await this.recordsOf(block) : undefined;
    if (!records) return [];
    const matches: TaskRef[] = [];
    for (const { ref, isFound } of await shard.inSlices(
      tenant,
      this.search(block, records, refs),
    )) {
      if (isFound || (await this.hasError(block, ref, text ?? ""))) matches.push(ref);
    }
    return matches;
  }

  private *matchIdAndError(block: TaskBlock, candidates: () => TaskRef[]): Slices<TaskRef[]> {
    const { shortId, errorFingerprint, step, failureReason, finished } = this.more;
    const isInRange = (offset: number) => {
      const ms = this.shard.state.wall.of(block.get(col.UPDATED, offset));
      return !finished || (ms >= finished.fromMs && ms <= finished.toMs);
    };
    const refs = candidates().filter(
      (ref) =>
        isInRange(ref.offset) &&
        (!shortId || formatRef(ref).endsWith(shortId)) &&
        (!failureReason || failureReasonOf(block, ref.offset) === failureReason),
    );
    if (errorFingerprint === undefined && step === undefined) return refs;
    const matches: TaskRef[] = [];
    for (const ref of refs) {
      if (this.hasStep(block, ref) && this.hasFingerprint(block, ref)) matches.push(ref);
      yield;
    }
    return matches;
  }

  private hasStep(block: TaskBlock, { offset }: TaskRef): boolean {
    const { step } = this.more;
    if (step === undefined) return true;
    const attachments = this.shard.state.attachmentsOf(block, offset);
    if (attachments === null) return false;
    this.bytesLeft -= outcomeBytes;
    const name = attachments.describe(block, offset)?.step;
    return name === step || name?.slice(name.lastIndexOf("/") + 1) === step;
  }

  private hasFingerprint(block: TaskBlock, { offset }: TaskRef): boolean {
    const { errorFingerprint } = this.more;
    if (errorFingerprint === undefined) return true;
    this.bytesLeft -= outcomeBytes;
    return this.failures.read(block, offset)?.fingerprint === errorFingerprint;
  }

  /** Returns the tasks with the tag, and whether each has the text outside its error. */
  private *search(
    block: TaskBlock,
    records: Buffer,
    refs: readonly TaskRef[],
  ): Slices<{ readonly ref: TaskRef; readonly isFound: boolean }[]> {
    const { tag, text } = this;
    const cursor = new RecordCursor(records);
    const tagged = [];
    let offset = -1;
    for (const ref of refs) {
      for (; offset < ref.offset; offset++) cursor.next();
      if (tag !== null && !hasTag(cursor.metadata(), tag)) continue;
      const payload = records.subarray(cursor.payloadFrom, cursor.payloadTo);
      const metadata = records.subarray(cursor.metadataFrom, cursor.metadataTo);
      const task = { queue: block.queue.name, payload, metadata, error: "" };
      tagged.push({ ref, isFound: text === null || hasText(formatRef(ref), task, text) });
      yield;
    }
    return tagged;
  }

  private async hasError(block: TaskBlock, { offset }: TaskRef, text: string): Promise<boolean> {
    const reference = block.get(col.RESULT, offset);
    if (reference === 0 || block.get(col.STATE, offset) === taskState.waiting) return false;
    this.bytesLeft -= outcomeBytes;
    const reading = oneSlice(() => readOutcome(this.shard, reference));
    const outcome = await this.shard.inSlices(block.queue.tenant.name, reading);
    return outcome?.error.includes(text) === true;
  }

  /** Reads a block's records without caching them. Returns undefined if the block is gone. */
  private async recordsOf(block: TaskBlock): Promise<Buffer | undefined> {
    const { records, kv } = this.shard;
    const found = records.tryRead(block) ?? (await kv.get(keyBytes(block.payloadKey)));
    this.bytesLeft -= found?.length ?? 0;
    return found;
  }
}

interface Window {
  /** The sorted block keys, from the store and from memory. */
  readonly keys: readonly string[];
  /** The stored rows of those keys. */
  readonly rows: ReadonlyMap<string, Buffer>;
  /** The position after the last key, or null if no more follow. */
  readonly end: string | null;
}

/** @param prefix - what precedes the block key in the keys of the rows */
async function readWindow(
  shard: ShardData,
  prefix: string,
  after: string,
  limit: number,
  keysOnly: boolean,
): Promise<Window> {
  const from = after.slice(0, blockKeyBytes);
  const range = {
    gte: keyBytes(prefix + from),
    lt: keyBytes(endOfPrefix(prefix)),
    limit,
    keysOnly,
  };
  return readRange(shard, range, (found) => mergeWindow(shard.state, prefix, from, found, limit));
}

/** Reads a range of the store, and calls `merge` while the unsaved changes still complement it. */
export async function readRange<T>(
  shard: ShardData,
  range: KvRange,
  merge: (found: readonly KvRow[]) => T,
): Promise<T> {
  for (let i = 0; i < windowAttempts; i++) {
    const { overlay } = shard.state;
    const thaws = overlay.thaws;
    const found = await shard.kv.range(range);
    // A checkpoint saved meanwhile moved rows from the overlay to the store, so the two reads would
    // be inconsistent.
    if (overlay.thaws === thaws) return merge(found);
  }
  throw new QueueError("overloaded", "the shard is changing too fast for a consistent read", {
    retryAfterSeconds: 1,
  });
}

/** The number of index rows that `readKeys` reads at a time. */
const keysPerRead = 256;

/** Reads the first keys of a range, as a consistent view of the store and the overlay. */
export function readKeys(shard: ShardData, gte: string, lt: string) {
  return readRange(shard, { gte: keyBytes(gte), lt: keyBytes(lt), limit: keysPerRead }, (found) => {
    const keys = new Set(found.map((row) => row.key.toString("latin1")));
    const isAll = found.length < keysPerRead;
    const end = isAll ? lt : `${[...keys].at(-1) ?? lt}\0`;
    shard.state.overlay.forRange(gte, end, (key, value) => {
      if (value === null) keys.delete(key);
      else keys.add(key);
    });
    return { keys, isAll, end };
  });
}

function mergeWindow(
  state: State,
  prefix: string,
  from: string,
  found: readonly { readonly key: Buffer; readonly value: Buffer }[],
  limit: number,
): Window {
  const rows = new Map<string, Buffer>();
  for (const { key, value } of found) rows.set(key.toString("latin1", prefix.length), value);
  let isAll = found.length < limit;
  const last = isAll ? null : ([...rows.keys()].at(-1) as string);
  // One extra key reveals whether another window follows.
  const unsaved = new FirstKeys(limit + 1, "ascending");
  // Visit only unsaved blocks: memory may hold 100,000 blocks, and a list has 80 windows.
  for (const blocks of [state.savingBlocks, state.dirtyBlocks]) {
    for (const { key } of blocks) {
      if (key >= from && (last === null || key <= last)) unsaved.add(key);
    }
  }
  let keys = [...new Set([...rows.keys(), ...unsaved.sorted()])].sort();
  if (keys.length > limit) {
    keys = keys.slice(0, limit);
    isAll = false;
  }
  const end = keys.at(-1);
  return { keys, rows, end: isAll || end === undefined ? null : positionAfter(end) };
}

/** Keeps the first keys of an order, with occasional small sorts instead of one large one. */
export class FirstKeys {
  private readonly limit: number;
  private readonly isAscending: boolean;
  private keys: string[] = [];
  private bound: string | null = null;

  constructor(limit: number, order: "ascending" | "descending") {
    this.limit = limit;
    this.isAscending = order === "ascending";
  }

  add(key: string): void {
    if (this.bound !== null && (this.isAscending ? key > this.bound : key < this.bound)) return;
    this.keys.push(key);
    if (this.keys.length >= 4 * this.limit) this.cut();
  }

  sorted(): readonly string[] {
    this.cut();
    return this.keys;
  }

  private cut(): void {
    const keys = [...new Set(this.keys)].sort();
    this.keys = (this.isAscending ? keys : keys.reverse()).slice(0, this.limit);
    if (this.keys.length === this.limit) this.bound = this.keys.at(-1) ?? null;
  }
}

/** The part of a filter that a block's row decides. */
export interface BlockFilter {
  readonly tenant: Tenant;
  /** Null means all of the tenant's queues. */
  readonly queue: Queue | null;
  readonly states: number;
  readonly more: SearchFilter;
  readonly mayHold: (queue: Queue) => boolean;
  readonly mark: CreationMark | undefined;
}

/** Returns null if the shard does not know the tenant or the queue. */
export function blockFilterOf(state: State, filter: ScanFilter): BlockFilter | null {
  const tenant = state.tenants.get(filter.tenant);
  const queue = filter.queue === null ? null : tenant?.queues.get(filter.queue);
  if (!tenant || queue === undefined) return null;
  const { allowed = null, more = {} } = filter;
  const isErrorGroup = more.errorFingerprint !== undefined && filter.states === maskOf(null);
  const isFailuresOnly = isErrorGroup || more.failureReason !== undefined;
  const mayHold = (owner: Queue) =>
    owner.tenant === tenant && (queue ?? owner) === owner && allowed?.has(owner.name) !== false;
  const states = isFailuresOnly ? filter.states & failedOnly : filter.states;
  return { tenant, queue, states, more, mayHold, mark: filter.mark };
}

/** Returns the current block for `key`, or undefined if it is gone or cannot contain a match. */
function openBlock(
  state: State,
  key: string,
  row: Buffer | undefined,
  { states, mayHold, mark }: BlockFilter,
): TaskBlock | undefined {
  let block = state.block(key);
  if (!block) {
    if (row === undefined || state.overlay.get(prefixes.block + key) === null) return undefined;
    // The row starts with its queue id, so rows of other queues are skipped without decoding.
    const queue = state.queues.get(row.readUInt32BE(0));
    if (!queue || !mayHold(queue) || (statesInRow(row) & states) === 0) return undefined;
    block = decodeBlock(key, row, () => queue);
  }
  if (mark && isDerivedSince(state, mark, key)) return undefined;
  return block.live > 0 && mayHold(block.queue) ? block : undefined;
}

/** Like `openBlock`, for a block whose row has not been read. */
export function readBlock(
  { state, kv }: ShardData,
  key: string,
  wanted: BlockFilter,
): TaskBlock | undefined {
  const row = state.block(key) ? undefined : kv.getSync(keyBytes(prefixes.block + key));
  return openBlock(state, key, row, wanted);
}

function positionAfter(key: string): string {
  return `${key}\xff\xff`;
}

/** Returns the task id as a UUID string. */
export function formatRef(ref: TaskRef): string {
  return formatTaskId(Buffer.from(ref.id, "latin1"));
}

/**
 * Reads the leading tasks of `wanted` that share a block, with null for each that is gone. The
 * payloads are read only once.
 */
export async function readTasks(
  shard: ShardData,
  tenant: string,
  wanted: readonly TaskRef[],
): Promise<(TaskRead | null)[]> {
  const end = wanted.findIndex((ref) => ref.blockKey !== wanted[0]?.blockKey);
  const refs = (end < 0 ? wanted : wanted.slice(0, end)).map((ref) => shard.state.ids.locate(ref));
  const blockKey = refs[0]?.blockKey ?? "";
  const block = findBlock(shard, blockKey);
  if (block?.queue.tenant.name !== tenant) return refs.map(() => null);
  const seen = refs.map(({ offset }) => ({
    head: offset < block.count ? headOf(shard.state, block, offset) : null,
    result: block.get(col.RESULT, offset),
  }));
  const records = shard.records.tryRead(block) ?? (await shard.records.read(block));
  const views: (TaskRead | null)[] = [];
  for (const [i, { offset }] of refs.entries()) {
    const { head, result } = seen[i] ?? { head: null, result: 0 };
    const outcome = head && records ? await readOutcome(shard, result) : null;
    if (head && records && outcome) views.push(completeRead(head, records, offset, outcome));
    // A row that the columns referred to was replaced meanwhile, so read the task again.
    else views.push(head ? await readTask(shard, tenant, { blockKey, offset }) : null);
  }
  return views;
}

/** Returns how many rows one page may examine in each shard. */
export function rowsPerShard(shards: number): number {
  return Math.max(windowRows, Math.floor(constants.listRowsExamined / shards));
}

type Searched = Pick<TaskRead, "queue" | "payload" | "metadata" | "error">;

/** Returns whether the task's formatted id, queue, error, payload or metadata contains `text`. */
export function hasText(id: string, task: Searched, text: string): boolean {
  return (
    id.includes(text.toLowerCase()) ||
    task.queue.includes(text) ||
    task.error.includes(text) ||
    task.payload.includes(text) ||
    task.metadata?.includes(text) === true
  );
}
