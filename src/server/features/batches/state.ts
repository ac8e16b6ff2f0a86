/**
 * The state of batches in one shard. A batch has a *record* in its home shard, and a *part* in every
 * shard, which counts the tasks that are stored there. The record's *directive* says what all parts
 * must do; reconcile.ts delivers it, and derives the record's outcome from the parts.
 *
 *   open ──close──► closed ──all tasks finished──► completed, failed ──retention──► deleted
 *     │               │  ▲                                 │                           ▲
 *     │               │  └──────── a task runs again ──────┤                           │
 *     └──── cancel ───┴──────────► canceled ───────────────┴───────────────────────────┘
 *
 * A canceled batch becomes `closed` only by its own retry, because it may never have got all tasks.
 *
 * Records and parts are in memory. Everything that grows with the tasks stays on disk.
 */

import { asBuffer, ByteReader } from "../../../common/base/bytes.ts";
import { encodeRow, enumOf, field, listOf, recordOf } from "../../../common/base/codec.ts";
import { errorCodes } from "../../../common/base/errors.ts";
import { fnvModOfString } from "../../../common/base/fnv1a64.ts";
import { taskIdBytes } from "../../../common/base/task/id.ts";
import {
  type NamedObject,
  NamedSet,
  namedKey,
  parseNamedKey,
} from "../../../engine/queue/named-objects.ts";
import { type MoveSeries, type Owners, ownerIdOf } from "../../../engine/queue/owners.ts";
import { type Pool, stringBytes } from "../../../engine/queue/pools.ts";
import {
  creationOrderBytes,
  creationOrderOf,
  isFinished,
  type TaskBlock,
  taskState,
} from "../../../engine/queue/state/block.ts";
import { DueHeap, type DueItem } from "../../../engine/queue/state/due-heap.ts";
import { QueueNames } from "../../../engine/queue/state/queue-names.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { batchConstants } from "./constants.ts";

export const batchPool: Pool = {
  name: "batches",
  remedy: "delete finished batches, or give batches a shorter retentionSeconds",
};

/** The key of a batch (tenant, 0, id) follows each prefix. Rows under `t` are always in memory. */
export const batchPrefixes = {
  /** Also the prefix of follow-ups. */
  resident: "t",
  revisions: "tm",
  counts: "tc",
  part: "tp",
  record: "tr",
  stored: "v",
  /** The key continues with 0 and a block key. */
  block: "vb",
  followUps: "vf",
  queues: "vq",
} as const;

/** The key of a batch follows it. Other topics start with a tenant, whose name cannot start so. */
export const batchTopicPrefix = "#";

/** The following lists are append-only, because their indexes are stored. */
const recordStates = ["open", "closed", "completed", "failed", "canceled", "deleted"] as const;
const phases = ["open", "closed", "deleted"] as const;
const sweeps = ["none", "cancel", "retry", "delete", "detach"] as const;

export type BatchRecordState = (typeof recordStates)[number];
/** An action that a part applies to all its tasks, in bounded commands (sweep.ts). */
export type BatchSweep = (typeof sweeps)[number];

export interface BatchDirective {
  readonly phase: (typeof phases)[number];
  /** The last action, which replaces an earlier one that is still in progress. */
  readonly action: BatchSweep;
  /** The home's revision when the action was requested. */
  readonly actionId: number;
}

export const directiveCodec = recordOf<BatchDirective>({
  phase: enumOf(phases),
  action: enumOf(sweeps),
  actionId: field.varint,
});

/** Times are queue times in ms; 0 = none. */
export interface BatchRecordRow {
  state: BatchRecordState;
  /** The home's revision at the last change. */
  version: number;
  action: BatchSweep;
  actionId: number;
  createdMs: number;
  closedMs: number;
  finishedMs: number;
  /** When an open batch is canceled, or a finished one deleted. */
  expiresMs: number;
  /** 0 = the server's. */
  retentionMs: number;
  /** The sum of the parts' `reruns` when the batch finished. */
  reruns: number;
  /** The queues of the follow-up tasks that have yet to be created. */
  followUpQueues: readonly string[];
  /** The block keys of the follow-up tasks; "" until they are created. */
  onSuccessKey: string;
  onFinishKey: string;
}

export const batchRecordCodec = recordOf<BatchRecordRow>({
  state: enumOf(recordStates),
  version: field.varint,
  action: enumOf(sweeps),
  actionId: field.varint,
  createdMs: field.varint,
  closedMs: field.varint,
  finishedMs: field.varint,
  expiresMs: field.varint,
  retentionMs: field.varint,
  reruns: field.varint,
  followUpQueues: listOf(field.latin1),
  onSuccessKey: field.latin1,
  onFinishKey: field.latin1,
});

export interface StoredBatch extends NamedObject, DueItem {
  readonly row: BatchRecordRow;
}

/**
 * Returns what the parts of a batch must do. A deleted batch keeps its record until no part is left.
 * So a part without a record means that the home has lost history, and its tasks are only detached.
 */
export function directiveOf(
  record: Pick<BatchRecordRow, "state" | "action" | "actionId"> | null,
): BatchDirective {
  if (!record || record.state === "deleted") {
    return { phase: "deleted", action: record ? "delete" : "detach", actionId: 0 };
  }
  const { state, action, actionId } = record;
  return { phase: state === "open" ? "open" : "closed", action, actionId };
}

export interface BatchPartRow {
  /** The home's revision at which the adopted directive was read. */
  revision: number;
  phase: BatchDirective["phase"];
  actionId: number;
  sweep: BatchSweep;
  /** The last block key that the sweep has reached, and where it continues in it; 0 = after it. */
  cursor: string;
  cursorOffset: number;
  /** How far a retry that waits for quota has rerun the failed tasks after `cursor`. */
  failedCursor: string;
  hasSweptFailed: boolean;
  /** The queue time at which the sweep began. */
  sweepMs: number;
  /** The tasks that have ever joined, and those that were removed after they had completed. */
  total: number;
  removedCompleted: number;
  /** Rises whenever a finished task runs again, or a running one adds a task to the closed batch. */
  reruns: number;
  /** Whether `total` may omit tasks that were lost with the shard's history. */
  mayLackTasks: boolean;
}

export const batchPartCodec = recordOf<BatchPartRow>({
  revision: field.varint,
  phase: enumOf(phases),
  actionId: field.varint,
  sweep: enumOf(sweeps),
  cursor: field.latin1,
  cursorOffset: field.varint,
  failedCursor: field.latin1,
  hasSweptFailed: field.bool,
  sweepMs: field.varint,
  total: field.varint,
  removedCompleted: field.varint,
  reruns: field.varint,
  mayLackTasks: field.bool,
});

/** What `recover` can derive from the blocks. */
export interface BatchCounts {
  blocks: number;
  /** The stored tasks by `taskState`. The count of `removed` is always 0. */
  readonly tasks: number[];
}

const numbersCodec = listOf(field.varint);

export const batchCountsCodec = recordOf<{ blocks: number; tasks: readonly number[] }>({
  blocks: field.varint,
  tasks: numbersCodec,
});

export function emptyBatchCounts(): BatchCounts {
  return { blocks: 0, tasks: Object.values(taskState).map(() => 0) };
}

export const batchRevisionsCodec = recordOf<{
  revision: number;
  droppedRevisions: readonly number[];
  lostUntilMs: number;
}>({
  revision: field.varint,
  droppedRevisions: numbersCodec,
  lostUntilMs: field.u48,
});

export const batchQueuesCodec = listOf(field.latin1);

/** Returns the list of a batch's queues with one more, or the same list if that adds nothing. */
export function withBatchQueue(queues: readonly string[], queue: string): readonly string[] {
  if (queues.length > batchConstants.batchQueues || queues.includes(queue)) return queues;
  // No token can allow the name "".
  return [...queues, queues.length < batchConstants.batchQueues ? queue : ""];
}

export class BatchPart {
  readonly key: string;
  /** The key of the follow-up that writes its rows. */
  readonly followUpKey: string;
  /** The initial values are those of a part whose row `recover` has lost. */
  row: BatchPartRow = {
    revision: 0,
    phase: "closed",
    actionId: 0,
    sweep: "none",
    cursor: "",
    cursorOffset: 0,
    failedCursor: "",
    hasSweptFailed: false,
    sweepMs: 0,
    total: 0,
    removedCompleted: 0,
    reruns: 0,
    mayLackTasks: true,
  };
  counts = emptyBatchCounts();
  /** Whether it was idle at the last event. Not replicated. */
  wasIdle = false;
  /** A queue that the row of its queues is known to cover. Not replicated. */
  knownQueue = "";

  constructor(key: string) {
    this.key = key;
    this.followUpKey = batchPrefixes.resident + key;
  }

  get topic(): string {
    return batchTopicPrefix + this.key;
  }

  /** Returns the number of tasks whose state is in a bit mask. */
  countOf(states: number): number {
    return this.counts.tasks.reduce(
      (sum, count, state) => sum + ((states >> state) & 1) * count,
      0,
    );
  }

  /** Whether only a retry can give it anything to do. */
  get isIdle(): boolean {
    const { phase, sweep } = this.row;
    return phase !== "open" && sweep === "none" && this.countOf(sweptStates.cancel) === 0;
  }
}

const bits = (...states: number[]) => states.reduce((mask, state) => mask | (1 << state), 0);
const unsuccessful = bits(taskState.failed, taskState.canceled, taskState.expired);

/** The states of the tasks that each sweep changes, as bit masks. */
export const sweptStates: Readonly<Record<BatchSweep, number>> = {
  none: 0,
  cancel: bits(taskState.delayed, taskState.waiting, taskState.ready, taskState.leased),
  retry: unsuccessful,
  delete: unsuccessful | bits(taskState.completed),
  detach: unsuccessful | bits(taskState.completed),
};

/** Returns the memory of a record or a part. */
export function batchObjectBytes(key: string): number {
  return 450 + 2 * stringBytes(key);
}

export function batchKeyOf(block: TaskBlock): string {
  return namedKey(block.queue.tenant.name, ownerIdOf(block, "batch") ?? "");
}

/** Returns the start of the keys of a part's index rows. A block's `batchEntryOf` follows. */
export function batchBlocksPrefix(key: string): string {
  return `${batchPrefixes.block}${key}\0`;
}

/** Sorts the blocks of an ordered key as they were created, which is how a retry must visit them. */
export function batchEntryOf(block: TaskBlock): string {
  return block.arrival === 0 ? block.key : creationOrderOf(block) + block.key;
}

export function blockKeyOfEntry(entry: string): string {
  return entry.length > taskIdBytes ? entry.slice(creationOrderBytes) : entry;
}

const noValue = Buffer.alloc(0);

export class ShardBatches implements Owners {
  readonly kind = "batch";
  readonly allowsCopies = true;
  readonly records = new NamedSet<StoredBatch>();
  readonly parts = new Map<string, BatchPart>();
  /** The records by `expiresMs`. */
  readonly expiring = new DueHeap<StoredBatch>();
  /** The parts with a sweep, in round-robin order. The order is not replicated. */
  readonly sweeping = new Set<BatchPart>();
  /** Rises with every change of a record, so it orders the states of this shard's records. */
  revision = 0;
  /** By home shard, the revision of the last dropped part. No older directive may create a part. */
  droppedRevisions: number[] = [];
  /** The wall time of the shard's last restore or recovery; 0 if there was none. */
  lostUntilMs = 0;
  /** The queues of future follow-up tasks. */
  readonly heldQueues = new Map<string, QueueNames>();
  private readonly state: State;

  constructor(state: State) {
    this.state = state;
  }

  checkOpen(tenant: string, id: string): number {
    const phase = this.parts.get(namedKey(tenant, id))?.row.phase ?? "deleted";
    if (phase === "open") return 0;
    return phase === "closed" ? errorCodes.batch_closed.number : errorCodes.not_found.number;
  }

  isCanceling(block: TaskBlock): boolean {
    return this.parts.get(batchKeyOf(block))?.row.sweep === "cancel";
  }

  blockDropped(block: TaskBlock): void {
    const part = this.changedPart(block);
    part.counts.blocks--;
    this.state.overlay.remove(batchBlocksPrefix(part.key) + batchEntryOf(block));
  }

  blockAdded(block: TaskBlock): void {
    const part = this.changedPart(block);
    part.counts.blocks++;
    this.state.overlay.put(batchBlocksPrefix(part.key) + batchEntryOf(block), noValue);
    if (part.knownQueue !== block.queue.name) this.addQueue(part.key, block.queue.name);
    part.knownQueue = block.queue.name;
  }

  tasksMoved(block: TaskBlock, { from, to, count }: MoveSeries): void {
    const part = this.changedPart(block);
    const { row, counts } = part;
    if (from === taskState.removed) row.total += count;
    else (counts.tasks[from] as number) -= count;
    if (to === taskState.removed) {
      if (from === taskState.completed) row.removedCompleted += count;
      return;
    }
    (counts.tasks[to] as number) += count;
    if (isFinished(from) || (from === taskState.removed && row.phase === "closed")) {
      row.reruns += count;
      // These tasks may now be held behind one that waits for the batch.
      if (block.queue.settings?.ordered) this.state.events.changed(part.topic);
    }
  }

  retains(block: TaskBlock): boolean {
    return this.parts.get(batchKeyOf(block))?.row.phase !== "deleted";
  }

  isHidden(tenant: string, id: string, allowed: readonly string[]): boolean {
    const key = namedKey(tenant, id);
    return this.parts.has(key) && this.queuesOf(key).some((queue) => !allowed.includes(queue));
  }

  /** Returns the queues of the batch's tasks in this shard; in its home, also of its follow-ups. */
  queuesOf(key: string): readonly string[] {
    const row = this.state.readRow(batchPrefixes.queues + key);
    return row ? batchQueuesCodec.read(new ByteReader(asBuffer(row))) : [];
  }

  addQueue(key: string, queue: string): void {
    const known = this.queuesOf(key);
    const queues = withBatchQueue(known, queue);
    if (queues === known) return;
    this.state.overlay.replace(batchPrefixes.queues + key, encodeRow(batchQueuesCodec, queues));
  }

  /** Returns the block's part, whose rows a follow-up writes once for the whole command. */
  private changedPart(block: TaskBlock): BatchPart {
    const part = this.part(batchKeyOf(block));
    this.state.pendingFollowUps.add(part.followUpKey);
    return part;
  }

  /** Returns a part, and adds it if it is missing. */
  part(key: string): BatchPart {
    let part = this.parts.get(key);
    if (!part) {
      part = new BatchPart(key);
      this.parts.set(key, part);
      this.charge(key, 1);
    }
    return part;
  }

  homeOf(key: string): number {
    return fnvModOfString(key, this.state.home.shards);
  }

  /** Returns the lowest revision with which a directive for the batch takes effect here. */
  fenceOf(key: string): number {
    const part = this.parts.get(key);
    return part ? part.row.revision + 1 : (this.droppedRevisions[this.homeOf(key)] ?? 0);
  }

  /** Makes the part follow a directive, unless it has seen a later state of the home. */
  adopt(key: string, directive: BatchDirective, revision: number, createdMs: number): void {
    const { phase, action, actionId } = directive;
    const isNew = !this.parts.has(key);
    if (revision < this.fenceOf(key) || (phase === "deleted" && isNew)) return;
    const part = this.part(key);
    const { row } = part;
    // A loss that lies in the future was timed by a wrong clock.
    const isOlderThanLoss = createdMs < this.lostUntilMs && this.lostUntilMs <= this.state.wallMs;
    // A batch is closed only once all its parts exist, so this shard has lost an earlier part.
    if (isNew) row.mayLackTasks = phase === "closed" || isOlderThanLoss;
    if (phase === "deleted" || actionId > row.actionId) this.startSweep(part, action);
    // The home was restored to a state before the action.
    else if (actionId < row.actionId || row.phase === "deleted") this.startSweep(part, "none");
    Object.assign(row, { revision, phase, actionId });
    this.savePart(part);
    this.state.events.changed(part.topic);
  }

  /** Marks the open parts: tasks may have joined them in the history that the shard has lost. */
  historyLost(nowMs: number): void {
    this.lostUntilMs = nowMs;
    this.raiseRevision(0);
    for (const part of this.parts.values()) {
      if (part.row.phase !== "open") continue;
      part.row.mayLackTasks = true;
      this.savePart(part);
    }
  }

  private startSweep({ row }: BatchPart, sweep: BatchSweep): void {
    Object.assign(row, { sweep, cursor: "", cursorOffset: 0, sweepMs: this.state.counters.timeMs });
    Object.assign(row, { failedCursor: "", hasSweptFailed: false });
  }

  /** Writes a changed part, or drops it if it is deleted and empty. */
  savePart(part: BatchPart): void {
    const { overlay, events } = this.state;
    const { key, row, counts } = part;
    if (row.sweep !== "none" && part.countOf(sweptStates[row.sweep]) === 0) row.sweep = "none";
    if (row.sweep !== "none") {
      this.sweeping.add(part);
      this.state.wake(this);
    }
    const hasSwept = row.sweep === "none" && this.sweeping.delete(part);
    const isDropped = row.phase === "deleted" && counts.blocks === 0;
    const { isIdle } = part;
    if (hasSwept || isDropped || isIdle !== part.wasIdle) events.changed(part.topic);
    part.wasIdle = isIdle;
    if (isDropped) {
      this.dropPart(part);
      return;
    }
    overlay.replace(batchPrefixes.part + key, encodeRow(batchPartCodec, row));
    overlay.replace(batchPrefixes.counts + key, encodeRow(batchCountsCodec, counts));
  }

  private dropPart({ key, row }: BatchPart): void {
    const { part, counts, queues } = batchPrefixes;
    for (const prefix of [part, counts, queues]) this.state.overlay.remove(prefix + key);
    this.parts.delete(key);
    this.charge(key, -1);
    const home = this.homeOf(key);
    while (this.droppedRevisions.length <= home) this.droppedRevisions.push(0);
    this.droppedRevisions[home] = Math.max(this.droppedRevisions[home] ?? 0, row.revision);
    this.raiseRevision(0);
  }

  /** Raises the revision to at least `to`, and writes it with the droppedRevisions. */
  raiseRevision(to: number): void {
    this.revision = Math.max(this.revision, to);
    this.state.overlay.replace(batchPrefixes.revisions, encodeRow(batchRevisionsCodec, this));
  }

  addRecord(key: string, row: BatchRecordRow): StoredBatch {
    const { tenant, name } = parseNamedKey(key);
    const record = this.records.add({ key, tenant, name, row, dueMs: 0, heapAt: -1 });
    this.charge(key, 1);
    this.holdQueues(record, 1);
    this.schedule(record);
    return record;
  }

  /** Records which follow-up tasks remain. Call `saveRecord` afterwards. */
  setFollowUpQueues(record: StoredBatch, queues: readonly string[]): void {
    const { key, row } = record;
    if (row.followUpQueues.length === 0) return;
    this.holdQueues(record, -1);
    row.followUpQueues = queues;
    this.holdQueues(record, 1);
    if (queues.length === 0) this.state.overlay.remove(batchPrefixes.followUps + key);
  }

  private holdQueues({ tenant, row }: StoredBatch, change: 1 | -1): void {
    this.state.heldTasks.add(tenant, change * row.followUpQueues.length);
    const names = this.heldQueues.get(tenant) ?? new QueueNames(new Map());
    for (const queue of row.followUpQueues) names.countTarget(queue, change);
    if (names.size > 0) this.heldQueues.set(tenant, names);
    else this.heldQueues.delete(tenant);
  }

  /** Writes a changed record. The part in this shard follows at once. */
  saveRecord(record: StoredBatch): void {
    const { key, row } = record;
    this.raiseRevision(Math.max(this.revision, row.version) + 1);
    row.version = this.revision;
    this.state.overlay.replace(batchPrefixes.record + key, encodeRow(batchRecordCodec, row));
    this.schedule(record);
    this.adopt(key, directiveOf(row), this.revision, this.state.wall.of(row.createdMs));
    this.state.events.changed(batchTopicPrefix + key);
  }

  dropRecord(record: StoredBatch): void {
    const { key } = record;
    this.records.drop(record);
    this.charge(key, -1);
    this.raiseRevision(this.revision + 1);
    this.state.overlay.remove(batchPrefixes.record + key);
    this.state.events.changed(batchTopicPrefix + key);
  }

  private schedule(record: StoredBatch): void {
    if (record.row.expiresMs > 0) this.expiring.set(record, record.row.expiresMs);
    else this.expiring.remove(record);
    this.state.wake(this);
  }

  private charge(key: string, sign: 1 | -1): void {
    this.state.memory.charge(batchPool, parseNamedKey(key).tenant, sign * batchObjectBytes(key));
  }

  /** Loads a resident row. @throws DecodeError */
  load(rowKey: string, value: Buffer): void {
    const [prefix, key, input] = [rowKey.slice(0, 2), rowKey.slice(2), new ByteReader(value)];
    if (prefix === batchPrefixes.record) this.addRecord(key, batchRecordCodec.read(input));
    else if (prefix === batchPrefixes.revisions) {
      const { revision, droppedRevisions, lostUntilMs } = batchRevisionsCodec.read(input);
      this.lostUntilMs = lostUntilMs;
      [this.revision, this.droppedRevisions] = [revision, [...droppedRevisions]];
    } else {
      const part = this.part(key);
      if (prefix === batchPrefixes.part) part.row = batchPartCodec.read(input);
      else part.counts = batchCountsCodec.read(input) as BatchCounts;
      // `recover` may have lost the part's row, or found an older one.
      part.row.total = Math.max(part.row.total, part.countOf(-1) + part.row.removedCompleted);
      part.wasIdle = part.isIdle;
      if (part.row.sweep !== "none") this.sweeping.add(part);
    }
  }
}

export function batchesOf(state: State): ShardBatches {
  return state.owners.get("batch") as ShardBatches;
}
