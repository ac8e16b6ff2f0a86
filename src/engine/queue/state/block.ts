/**
 * A block is 1..256 tasks of the same queue, priority and rules. It is the unit of storage (one row
 * of columns and one of records) and of memory, where tasks are columns, not objects. A task's offset
 * is its index within the block.
 *
 * Either the tasks were created together, and their ids consist of the block's key and their offsets.
 * Or they are keyed: they have ids of their own, and were appended while the block was open
 * (open-blocks.ts).
 *
 * The columns alone determine which index rows a task belongs to. An index row only points to the
 * block, and exists if and only if some task belongs to it:
 * - A ready task belongs to the ready row with its SEQ, in the list of its priority and fairness key.
 * - A delayed, waiting or leased task belongs to the due row (DUE, block).
 * - A finished task belongs to the retention row (DUE, block).
 * - A task with a start deadline also belongs to the due row (START_BY, block) until it starts.
 *
 * The block itself belongs to the retention row (`eraseAt`, block).
 */
import { putLatin1 } from "../../../common/base/bytes.ts";
import {
  blockKeyBytes,
  type TaskAddress,
  taskIdBytes,
  writeTaskId,
} from "../../../common/base/task/id.ts";
import {
  type FailureReason,
  failureReasonNumber,
  failureReasons,
} from "../../../common/base/task/state.ts";
import { prefixes, u48String } from "./keys.ts";
import type { Queue } from "./queue.ts";
import type { TaskRules } from "./task-rules.ts";

/** Values of the STATE column, in the order of `taskStates`. */
export const taskState = {
  removed: 0,
  delayed: 1,
  /** The task has started, and is suspended until a sleep ends, a signal arrives or a child finishes. */
  waiting: 2,
  ready: 3,
  leased: 4,
  completed: 5,
  failed: 6,
  canceled: 7,
  /** No worker started the task before its start deadline. */
  expired: 8,
} as const;

/** Values of the FAILURE_REASON column. */
export const failureReason = Object.fromEntries(
  failureReasons.map((reason) => [reason, failureReasonNumber(reason)]),
) as Readonly<Record<FailureReason, number>>;

/** The columns, with one number per task. Append-only: they are stored in this order. */
export const col = {
  STATE: 0,
  /** The number of claims, not counting abandoned ones. */
  ATTEMPTS: 1,
  /** As in the task's record until its first claim; see `maxAttemptsAt`. */
  MAX_ATTEMPTS: 2,
  /**
   * The sequence number of a ready task's ready row. A prefetched task keeps it while it is leased,
   * and returns to that row if it is released.
   */
  SEQ: 3,
  /** When the task's delay, wait, lease or retention ends, depending on its state. */
  DUE: 4,
  /** The lease token of the last claim; 0 before the first. */
  TOKEN: 5,
  /** 1 + index in `workers`; 0 = none. */
  WORKER: 6,
  /** 0 = none, 1..3 = a fixed error such as `leaseExpiredResult`, else result row × 256 + item. */
  RESULT: 7,
  /** The bytes of the task's record: payload and metadata. */
  SIZE: 8,
  UPDATED: 9,
  /** Consecutive abandons. */
  ABANDONS: 10,
  /** The claimed lease length, in ms. */
  LEASE: 11,
  /** The size of the result row to which RESULT refers (stored-bytes.ts); 0 = none. */
  RESULT_BYTES: 12,
  /** The time at which the task expires unless a worker has started it; 0 = never. */
  START_BY: 13,
  /** Consecutive expired leases (suspects.ts). */
  CRASHES: 14,
  /** Which history rows the task has (task-history.ts); 0 = none. */
  HISTORY: 15,
  /** 1 + the priority that an operator gave this task; 0 = the block's priority. */
  PRIORITY: 16,
  /** 1 if a worker has started the task, but handed it back so that no attempt is counted. */
  STARTED: 17,
  /** 1 if a newer task has taken the task's unique key, so that it must not run again. */
  SUPERSEDED: 18,
  /** The task's position among the tasks that take turns with it (holds.ts); 0 = none. */
  POSITION: 19,
  /** The flags of the module that keeps rows for the task (attachments.ts); 0 = it has none. */
  ATTACHMENT: 20,
  /** For an indexed task: the task's rank within its priority, smallest first. */
  RANK: 21,
  /** For an indexed task: the queue time of the last claim; 0 = none since the last retry. */
  STARTED_AT: 22,
  /** For an indexed task: the leases that have expired since the last retry. */
  EXPIRED_LEASES: 23,
  /** The task's position in the index of its queue (task-index.ts); 0 = none. */
  INDEX_POSITION: 24,
  /** Why a failed task has failed (`failureReason`); 0 in every other state. */
  FAILURE_REASON: 25,
  /** The `payloadDigest` that the task was created with; 0 = its payload was never replaced. */
  CREATED_DIGEST: 26,
  /** The token of the last lease whose heartbeat set DUE to the claimed end; see `isLeaseRenewed`. */
  RENEWED_TOKEN: 27,
  /** 1 from a suspension until the execution that resumes it has ended; see `isResumed`. */
  RESUMED: 28,
  /** The number in the keys of the rows that a module keeps for the task; 0 = none. */
  ATTACHED_ROWS: 29,
  /** The size of the task's history rows (stored-bytes.ts). */
  HISTORY_BYTES: 30,
  /** Replaces `TaskBlock.arrival` since a retry gave the task the last POSITION; 0 = none did. */
  RETRY_ARRIVAL: 31,
} as const;

/** A task, by its block and its offset there. */
export interface TaskPlace {
  readonly block: TaskBlock;
  readonly offset: number;
}

/** The number of columns that every block has. The optional ones are added on first use. */
export const columnCount = 13;
export const columnCountMax = 32;

/** The RESULT of a task whose lease expired. No result row is written for it. */
export const leaseExpiredResult = 1;

/** The RESULT of a task that its owner canceled because a dependency failed. */
export const predecessorFailedResult = 2;

/** The RESULT of a task that was canceled with the task that waited for it. */
export const parentCanceledResult = 3;

/** Returns the error of a task that its owner canceled, given its RESULT; otherwise null. */
export function cancelReasonOf(reference: number): string | null {
  if (reference === predecessorFailedResult) return "PREDECESSOR_FAILED";
  return reference === parentCanceledResult ? "PARENT_CANCELED" : null;
}

/**
 * The DUE of a task that its owner keeps waiting, or retains after it has finished. To
 * the indexes it is an ordinary time, in the year 10889. Its first two bytes sort before those that
 * end their key ranges.
 */
export const never = 0xfffe_ffff_ffff;

/** The DUE of a task that would be ready, but waits for an earlier task of its key. */
export const untilItsTurn = never - 1;

/** The DUE of a suspended task whose waits no time ends. It is the lowest DUE that is not a time. */
export const untilResumed = never - 2;

/** What a keyed task has in `TaskBlock.ids`: its id, and a u16 of ms by which it is younger than the block. */
export const keyedItemBytes = taskIdBytes + 2;

/** Returns whether a block key is that of keyed tasks (`derivedBlockKey`). */
export function isKeyedBlock(key: string): boolean {
  return key.charCodeAt(6) >> 4 === 8;
}

/** The shard that a block is in, and the number of shards. They determine the last byte of ids. */
export interface Home {
  readonly shard: number;
  readonly shards: number;
}

const scratchKey = Buffer.alloc(blockKeyBytes);
/** The header of a string, and its place in an array. */
const nameOverheadBytes = 24;

export class TaskBlock {
  /** The block key as a latin1 string of 14 characters, which starts with a time. */
  readonly key: string;
  count: number;
  /** The number of tasks for which `columns` and `ids` have room. */
  capacity: number;
  readonly queue: Queue;
  readonly priority: number;
  /** When its first task was created. */
  readonly createdAt: number;
  /** Whether a client chose its tasks' ids, and may repeat their creation. */
  readonly isRepeatable: boolean;
  /** Orders the blocks that have had a task with a fairness key; 0 for all others. */
  arrival: number;
  /** Whether it has had tasks of an ordered key, and is therefore indexed (time-indexes.ts). */
  isOrdered = false;
  /** The settings that its tasks override; null = none. */
  readonly rules: TaskRules | null;
  /** Column c of task i is columns[c × capacity + i]. Replaced when tasks or columns are added. */
  columns: Float64Array;
  /** `keyedItemBytes` per task, including removed ones; null unless its tasks are keyed. */
  ids: Buffer | null;
  /** The id of each task's owner, or "" if the task was removed; null unless the rules leave it open. */
  readonly ownerIds: string[] | null;
  /** Each task's external id, as in its record, or "" if it was removed; null unless they have one. */
  externalIds: string[] | null = null;
  /** The approximate memory use of `ownerIds` and `externalIds`. */
  nameBytes = 0;
  /** The tasks' fairness keys, by offset; see `fairnessKeyOf`. Null only if no task has one. */
  fairnessKeys: string[] | null = null;
  /** The approximate memory use of `fairnessKeys`. */
  fairnessKeyBytes = 0;
  /** When the records and results of its removed tasks are erased; 0 = it holds none. */
  eraseAt = 0;
  /** The last result row that an unfinished erasure has done; 0 = it has not begun. */
  erasedResultRow = 0;
  /** When the tasks of its last prefetching claim had become ready. A release restores that time. */
  prefetchedReadyAt = 0;
  /** Worker ids that the WORKER column refers to. */
  workers: string[] = [];
  recordBytes: number;
  /** The number of tasks that have not been removed. */
  live: number;
  /** Whether it has changed since it was last put into a checkpoint. */
  dirty = false;
  /** Whether a checkpoint holds or will hold its row. */
  saved = false;
  /** The last checkpoint that included it. It is not evicted until that one is durable. */
  generation = 0;
  /** `State.blockEpoch` when it entered memory, rounded down. */
  epoch = 0;
  /** A cache: a task's offset and the start of its record, from which the next claim continues. */
  recordOffset = 0;
  recordAt = 0;
  /** Counts the updates of its records since it entered memory. Not replicated. */
  recordUpdates = 0;

  constructor(fields: BlockFields) {
    this.key = fields.key;
    this.count = fields.count;
    this.capacity = fields.capacity;
    this.queue = fields.queue;
    this.priority = fields.priority;
    this.createdAt = fields.createdAt;
    this.isRepeatable = fields.isRepeatable;
    this.arrival = fields.arrival ?? 0;
    this.rules = fields.rules ?? null;
    this.columns = fields.columns;
    this.ids = fields.ids;
    this.ownerIds = this.rules?.owner?.id === "" ? [] : null;
    this.recordBytes = fields.recordBytes;
    this.live = fields.count;
  }

  get(column: number, offset: number): number {
    return this.columns[column * this.capacity + offset] as number;
  }

  set(column: number, offset: number, value: number): void {
    this.columns[column * this.capacity + offset] = value;
  }

  /** Returns the change of `memoryBytes`. */
  setOwnerId(offset: number, id: string): number {
    return this.setName(this.ownerIds as string[], offset, id);
  }

  /** Returns the change of `memoryBytes`. */
  setExternalId(offset: number, id: string): number {
    this.externalIds ??= [];
    return this.setName(this.externalIds, offset, id);
  }

  private setName(names: string[], offset: number, name: string): number {
    const change = name.length - (names[offset]?.length ?? -nameOverheadBytes);
    names[offset] = name;
    this.nameBytes += change;
    return change;
  }

  /** The key of the row with its task records. */
  get payloadKey(): string {
    return prefixes.payload + this.key;
  }

  /** The number of its columns. */
  get width(): number {
    return this.columns.length / this.capacity;
  }

  createdAtOf(offset: number): number {
    if (this.ids === null) return this.createdAt;
    const at = offset * keyedItemBytes + taskIdBytes;
    return this.createdAt + (this.ids[at] as number) * 256 + (this.ids[at + 1] as number);
  }

  /** Returns the address that a task's id names. */
  addressOf(offset: number): TaskAddress {
    if (this.ids === null) return { blockKey: this.key, offset };
    const at = offset * keyedItemBytes;
    return { blockKey: this.ids.toString("latin1", at, at + taskIdBytes), offset: 0 };
  }

  /** Writes a task's id into `out[at..at+16)`, and returns `out`. */
  idOf(offset: number, home: Home, out: Buffer = Buffer.allocUnsafe(taskIdBytes), at = 0): Buffer {
    const { ids } = this;
    if (ids === null) {
      putLatin1(this.key, scratchKey);
      writeTaskId(scratchKey, offset, home.shard, home.shards, out, at);
    } else {
      const from = offset * keyedItemBytes;
      for (let i = 0; i < taskIdBytes; i++) out[at + i] = ids[from + i] as number;
    }
    return out;
  }

  get hasOptionalColumns(): boolean {
    return this.columns.length > columnCount * this.capacity;
  }

  /** Returns the value of any column; 0 if the block does not have that column. */
  getOptional(column: number, offset: number): number {
    return this.columns[column * this.capacity + offset] ?? 0;
  }

  /** Returns a task's priority: that of the block, unless an operator changed it. */
  priorityOf(offset: number): number {
    const own = this.hasOptionalColumns ? this.getOptional(col.PRIORITY, offset) : 0;
    return own === 0 ? this.priority : own - 1;
  }

  /** Returns the key by which a task is limited and served in round robin; "" = none. */
  fairnessKeyOf(offset: number): string {
    return this.fairnessKeys?.[offset] ?? "";
  }

  /** Sets the key of a task after all that have one. Returns by how much `memoryBytes` has grown. */
  addFairnessKey(offset: number, key: string): number {
    this.fairnessKeys ??= [];
    const keys = this.fairnessKeys;
    const bytes = keys.at(-1) === key ? 8 : 32 + key.length;
    while (keys.length < offset) keys.push("");
    keys.push(key);
    this.fairnessKeyBytes += bytes;
    return bytes;
  }

  /** Clears the columns and keys of a task that is removed. Returns the change of `memoryBytes`. */
  clear(offset: number): number {
    for (let c = 0; c < this.width; c++) this.set(c, offset, 0);
    if (this.fairnessKeys?.[offset]) this.fairnessKeys[offset] = "";
    const change = this.ownerIds === null ? 0 : this.setOwnerId(offset, "");
    return this.externalIds === null ? change : change + this.setExternalId(offset, "");
  }

  /** Returns whether a worker has started the task since it was created or retried. */
  hasStarted(offset: number): boolean {
    return this.get(col.ATTEMPTS, offset) > 0 || this.getOptional(col.STARTED, offset) > 0;
  }

  /**
   * Returns whether the task's next or current execution continues a suspended one. It then goes
   * before the other ready tasks of its list, and its cost has been charged already.
   */
  isResumed(offset: number): boolean {
    return this.hasOptionalColumns && this.getOptional(col.RESUMED, offset) === 1;
  }

  /** Returns whether the task has a start deadline and no worker has started it. */
  waitsForStart(offset: number): boolean {
    const state = this.columns[offset] as number;
    return (
      isQueued(state) &&
      this.getOptional(col.START_BY, offset) > 0 &&
      this.get(col.ATTEMPTS, offset) === 0
    );
  }

  isSuperseded(offset: number): boolean {
    return this.hasOptionalColumns && this.getOptional(col.SUPERSEDED, offset) === 1;
  }

  workerOf(offset: number): string {
    const index = this.get(col.WORKER, offset);
    return index === 0 ? "" : (this.workers[index - 1] as string);
  }

  /** Returns the WORKER value for a worker id, 0 for "". Adds the id to `workers` if it is new. */
  internWorker(workerId: string): number {
    if (workerId === "") return 0;
    const at = this.workers.indexOf(workerId);
    if (at >= 0) return at + 1;
    if (this.workers.length >= 2 * this.count) this.compactWorkers();
    // Pushing to an empty array would reserve space for 16 more items.
    if (this.workers.length === 0) this.workers = [workerId];
    else this.workers.push(workerId);
    return this.workers.length;
  }

  /** Drops unused worker ids, and orders the rest by the offset of their first use. */
  compactWorkers(): void {
    const { length } = this.workers;
    if (length === 0 || (length === 1 && this.get(col.WORKER, 0) === 1)) return;
    const kept: string[] = [];
    for (let i = 0; i < this.count; i++) {
      const worker = this.workerOf(i);
      if (worker === "") continue;
      let at = kept.indexOf(worker);
      if (at < 0) at = kept.push(worker) - 1;
      this.set(col.WORKER, i, at + 1);
    }
    this.workers = kept;
  }

  /** Counts the tasks that belong to the due row of this time. */
  countDue(due: number): number {
    const { columns, count } = this;
    const dueAt = col.DUE * this.capacity;
    let found = this.hasOptionalColumns ? this.countStartBy(due) : 0;
    for (let i = 0; i < count; i++) {
      if (columns[dueAt + i] === due && isPending(columns[i] as number)) found++;
    }
    return found;
  }

  /** Returns `countDue` for every time for which it is not 0. */
  countsByDue(): ReadonlyMap<number, number> {
    const counts = new Map<number, number>();
    const add = (due: number) => counts.set(due, (counts.get(due) ?? 0) + 1);
    for (let i = 0; i < this.count; i++) {
      if (isPending(this.get(col.STATE, i))) add(this.get(col.DUE, i));
      if (this.waitsForStart(i)) add(this.get(col.START_BY, i));
    }
    return counts;
  }

  private countStartBy(due: number): number {
    let found = 0;
    for (let i = 0; i < this.count; i++) {
      if (this.getOptional(col.START_BY, i) === due && this.waitsForStart(i)) found++;
    }
    return found;
  }

  /** Counts what belongs to the retention row of this time, up to `max`: tasks, and the block itself. */
  countRetained(due: number, max = this.count + 1): number {
    const { columns, count } = this;
    const dueAt = col.DUE * this.capacity;
    let found = this.eraseAt === due ? 1 : 0;
    for (let i = 0; i < count && found < max; i++) {
      if (columns[dueAt + i] === due && (columns[i] as number) >= taskState.completed) found++;
    }
    return found;
  }

  /** Whether all its tasks have finished. */
  get isFinished(): boolean {
    for (let i = this.count - 1; i >= 0; i--) {
      if (isUnfinishedState(this.columns[i] as number)) return false;
    }
    return true;
  }

  countState(state: number): number {
    let found = 0;
    for (let i = 0; i < this.count; i++) if (this.columns[i] === state) found++;
    return found;
  }

  /** Counts the tasks that belong to `Queue.deadLetters`. */
  countDeadLetters(): number {
    let found = 0;
    for (let i = 0; i < this.count; i++) if (isDeadLetter(this, i)) found++;
    return found;
  }

  /**
   * A heartbeat moves DUE, but not UPDATED, which is the time of the claim. The rare one that does
   * not, as in the millisecond of the claim, sets RENEWED_TOKEN.
   */
  isLeaseRenewed(offset: number): boolean {
    if (this.getOptional(col.RENEWED_TOKEN, offset) === this.get(col.TOKEN, offset)) return true;
    const claimedUntil = this.get(col.UPDATED, offset) + this.get(col.LEASE, offset);
    return this.get(col.DUE, offset) !== claimedUntil;
  }

  /** Returns whether the task's place in its queue depends only on when it became ready. */
  hasPlainPlace(offset: number): boolean {
    const { queue } = this;
    return queue.index === null && this.priorityOf(offset) === this.priority;
  }

  /** Returns the first offset ≥ `from` of a task in the ready row `seq`; -1 if there is none. */
  findReady(seq: number, from: number): number {
    const { columns, count } = this;
    const seqAt = col.SEQ * this.capacity;
    for (let i = from; i < count; i++) {
      if (columns[i] === taskState.ready && columns[seqAt + i] === seq) return i;
    }
    return -1;
  }

  /** The approximate memory use. */
  get memoryBytes(): number {
    const rules = this.rules === null ? 0 : 200 + this.rules.bytes.length;
    const keys = this.nameBytes + this.fairnessKeyBytes;
    return 320 + rules + this.columns.byteLength + (this.ids?.length ?? 0) + keys;
  }
}

/** Small blocks share a slab, because each separate array costs a malloc and GC work. */
const slabTasks = 256;
const smallBlockTasks = 8;

/** Allocates zeroed columns for blocks. */
export class ColumnAllocator {
  private slab = new Float64Array(0);
  private used = 0;

  allocate(count: number, width = columnCount): Float64Array {
    const size = width * count;
    if (count > smallBlockTasks) return new Float64Array(size);
    if (this.used + size > this.slab.length) {
      this.slab = new Float64Array(columnCount * slabTasks);
      this.used = 0;
    }
    const columns = this.slab.subarray(this.used, this.used + size);
    this.used += size;
    return columns;
  }
}

export interface BlockFields {
  readonly key: string;
  readonly count: number;
  readonly capacity: number;
  readonly queue: Queue;
  readonly priority: number;
  readonly createdAt: number;
  readonly isRepeatable: boolean;
  readonly arrival?: number;
  readonly rules?: TaskRules | null;
  readonly columns: Float64Array;
  readonly ids: Buffer | null;
  readonly recordBytes: number;
}

/** The length of a `creationOrderOf`. */
export const creationOrderBytes = 12;

/**
 * Returns a string that sorts the blocks of a fairness key as they were created. Their keys do not:
 * those may have the time of a client's clock.
 */
export function creationOrderOf({ createdAt, arrival }: TaskBlock): string {
  return u48String(createdAt) + u48String(arrival);
}

/** The finished states other than failed. */
export const doneStates = [taskState.completed, taskState.canceled, taskState.expired] as const;

/** Returns why a task has failed; null in every other state. */
export function failureReasonOf(block: TaskBlock, offset: number): FailureReason | null {
  const reason = block.getOptional(col.FAILURE_REASON, offset);
  return reason === 0 ? null : (failureReasons[reason - 1] as FailureReason);
}

/** Returns whether the task is in codeQ's dead-letter queue: it has failed, but not by a result. */
export function isDeadLetter(block: TaskBlock, offset: number): boolean {
  const reason = block.getOptional(col.FAILURE_REASON, offset);
  return reason === failureReason.out_of_attempts || reason === failureReason.crashed;
}

/**
 * Returns whether the task waits for other tasks. It is delayed indefinitely, and can be canceled
 * and purged like any other, but only its owner makes it ready.
 */
export function waitsForOwner(block: TaskBlock, offset: number): boolean {
  return block.get(col.STATE, offset) === taskState.delayed && block.get(col.DUE, offset) === never;
}

/** Returns whether only an earlier task of its key keeps the task from being ready. */
export function isHeld(block: TaskBlock, offset: number): boolean {
  return block.get(col.DUE, offset) === untilItsTurn;
}

/** Returns whether a block has a task at this offset. */
export function hasTask(block: TaskBlock | null | undefined, offset: number): block is TaskBlock {
  return !!block && offset < block.count && block.get(col.STATE, offset) !== taskState.removed;
}

/** Returns whether the state is delayed, waiting or ready. */
export function isQueued(state: number): boolean {
  return state > taskState.removed && state < taskState.leased;
}

/** Returns whether the state is delayed or waiting, from which a task becomes ready when it is due. */
export function isDeferred(state: number): boolean {
  return state === taskState.delayed || state === taskState.waiting;
}

/** Returns whether the state is delayed, waiting or leased, which all end at a due time. */
export function isPending(state: number): boolean {
  return state === taskState.leased || isDeferred(state);
}

/** Returns whether the state is delayed, waiting, ready or leased. */
export function isUnfinishedState(state: number): boolean {
  return state > taskState.removed && state < taskState.completed;
}

/** Returns whether the state is completed, failed, canceled or expired. */
export function isFinished(state: number): boolean {
  return state >= taskState.completed;
}
