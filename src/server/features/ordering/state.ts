/**
 * The ordered keys of one shard: the implementation of engine/queue/holds.ts.
 *
 * A task of an ordered queue takes the next position of its key, and keeps it until it finishes.
 * Its tasks that are created together share a position, and follow each other by offset. Only the first
 * task of a key, its head, can start. The others are delayed (`isHeld`), so claims,
 * retries and limits need to know nothing about order.
 *
 *   position    first ──────────────────────────────► next
 *               ┌──────────────┬───────┬───────────┐
 *   rows        │ block A      │ B     │ C         │
 *   tasks       │ head, held   │ held  │ (canceled)│
 *               └──────────────┴───────┴───────────┘
 *
 * The position rows stay in the store, and are removed when `first` passes them (advance.ts). The
 * keys are in the store too: they are read on demand and cached. Only *resident* keys are always
 * in memory: those that the leader job must advance, and the first blocked ones.
 */

import { asBuffer, ByteReader, latin1Bytes } from "../../../common/base/bytes.ts";
import { encodeRow, field, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { ActiveState } from "../../../engine/queue/active-state.ts";
import type { TaskHolds } from "../../../engine/queue/holds.ts";
import { col, isFinished, type TaskBlock, taskState } from "../../../engine/queue/state/block.ts";
import { readU32, readU64, u32String, u64String } from "../../../engine/queue/state/keys.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { indexOrdered } from "../../../engine/queue/state/time-indexes.ts";

/**
 * Row prefixes, and what follows them in the row's key:
 * - key: queue id u32, task key. These two are the key's id. The row of a resident key.
 * - stored: the key's id. The row of any other key.
 * - blocked: the key's id. An empty row for each stored key that is blocked.
 * - counts: queue id u32. The numbers of the queue's stored keys.
 * - position: the key's id, 0, position u64. The value is a block key.
 */
export const orderPrefixes = {
  key: "O",
  stored: "Zk",
  blocked: "Zb",
  counts: "F",
  position: "Y",
} as const;

/** The stored part of an ordered key. */
export interface OrderedKeyRow {
  /** The lowest position that has a row, and the position of the next new task. */
  first: number;
  next: number;
  /** The number of tasks that have a position. */
  tasks: number;
  /** Whether the head is failed. */
  isBlocked: boolean;
  /** Whether the search for the head was interrupted, and the leader job must continue it. */
  isBehind: boolean;
}

const keyRow = recordOf<OrderedKeyRow>({
  first: field.varint,
  next: field.varint,
  tasks: field.varint,
  isBlocked: field.bool,
  isBehind: field.bool,
});

export const encodeOrderedKey = (row: OrderedKeyRow) => encodeRow(keyRow, row);

/** @throws DecodeError */
export const decodeOrderedKey = (row: Uint8Array) => keyRow.read(new ByteReader(asBuffer(row)));

/** The numbers of a queue's keys that are not resident. */
export interface StoredCounts {
  all: number;
  blocked: number;
}

export const noStoredCounts = (): StoredCounts => ({ all: 0, blocked: 0 });

const countsRow = recordOf<StoredCounts>({
  all: field.varint,
  blocked: field.varint,
});

export const encodeStoredCounts = (counts: StoredCounts) => encodeRow(countsRow, counts);

/** The blocked keys of a queue that are resident in any case, for its statistics to name them. */
const residentBlockedMin = 100;

/** The position of a key's first task. The lower ones are for older tasks (adoption.ts). */
const firstPosition = 2 ** 32;

const noValue = Buffer.alloc(0);

export function orderedKeyId(queueId: number, key: string): string {
  return u32String(queueId) + key;
}

export function positionRowKey(id: string, position: number): string {
  return `${orderPrefixes.position}${id}\0${u64String(position)}`;
}

/** Returns the offset of the block's first task in a key's first position; -1 if there is none. */
export function firstOf(block: TaskBlock, { key, first }: OrderedKey): number {
  for (let i = 0; i < block.count; i++) {
    if (block.getOptional(col.POSITION, i) === first && block.fairnessKeyOf(i) === key) return i;
  }
  return -1;
}

/** Returns whether a failed head keeps its position. */
export function blocksOnFailure(queue: Queue | undefined): boolean {
  return queue?.settings?.ordered === true && queue.settings.onFailure !== "skip";
}

/**
 * Returns false for the tasks from before a queue was ordered that would wait for each other forever:
 * - A child that has an ancestor's key. In an ordered queue it would have been created without it.
 * - A task of a workflow. These prevent the change, but a restored shard can bring one back.
 */
export function takesPosition(state: State, block: TaskBlock, offset: number): boolean {
  if (state.ownersOf(block)?.ordersTasks) return false;
  return !state.attachmentsOf(block, offset)?.sharesKeyWithAncestor(block, offset);
}

/** The progress of a queue whose older tasks are getting their positions (adoption.ts). */
export interface Adoption {
  /** The queue time of the change, and a number above all earlier arrivals and below all later ones. */
  readonly sinceMs: number;
  readonly firstArrival: number;
  readonly isScanning: boolean;
  /** The last row key that this phase has visited, without its prefix; "" = none. */
  readonly cursor: string;
}

export const adoptions = {
  memory: { boundedBy: "one per queue, whose charge includes it" },
  /** By queue id. */
  create: () => new Map<number, Adoption>(),
};
export const adoptionsOf = (state: State) => state.moduleState(adoptions);

/** Returns whether a task would block its key if it had got its position at the time of the change. */
export function blocksSince(block: TaskBlock, offset: number, { sinceMs }: Adoption): boolean {
  const isFailed = block.get(col.STATE, offset) === taskState.failed;
  return isFailed && blocksOnFailure(block.queue) && block.get(col.UPDATED, offset) > sinceMs;
}

/** One key of one queue. It exists while it has position rows. */
export class OrderedKey implements OrderedKeyRow {
  readonly id: string;
  readonly queueId: number;
  readonly key: string;
  first = firstPosition;
  next = firstPosition;
  tasks = 0;
  isBlocked = false;
  isBehind = false;
  /** A cache of the row of `first`; "" = not loaded. */
  firstBlock = "";
  /** The work that the current command has done to find the head. */
  steps = 0;
  /** Which rows it has. A `blocked` key has a `stored` row too. */
  rows: "none" | "resident" | "stored" | "blocked" = "none";

  constructor(id: string) {
    this.id = id;
    this.queueId = readU32(id, 0);
    this.key = id.slice(4);
  }
}

/** The ordered keys of one queue. */
interface QueueKeys {
  /** The resident keys, and those of them that are blocked. */
  readonly all: Map<string, OrderedKey>;
  readonly blocked: Set<OrderedKey>;
  readonly stored: StoredCounts;
}

export class ShardKeyOrder implements TaskHolds, ActiveState {
  dueMs = Number.POSITIVE_INFINITY;
  /** The number of keys whose tasks have positions. */
  keyCount = 0;
  residentCount = 0;
  readonly positionPrefix = orderPrefixes.position;
  /** The queues for which the leader job must make stored keys resident. Derived like `pending`. */
  readonly toLoad = new Set<number>();
  /** The last key that was loaded, from which the leader job continues. Not replicated. */
  lastLoadedId = "";
  /** The keys that the leader job must advance. Derived from the rows and the queues' settings. */
  readonly pending = new Set<OrderedKey>();
  private readonly state: State;
  /** Stored keys by id. Every change is also written to the overlay. */
  private readonly cache = new Map<string, OrderedKey>();
  private residentBlocked = 0;
  /** By queue id, because an empty queue may be dropped before its last keys are. */
  private readonly queues = new Map<number, QueueKeys>();

  constructor(state: State) {
    this.state = state;
  }

  find(queueId: number, key: string): OrderedKey | undefined {
    const keys = this.queues.get(queueId);
    const resident = keys?.all.get(key);
    if (resident || !keys?.stored.all) return resident;
    const id = orderedKeyId(queueId, key);
    const cached = this.cache.get(id);
    const ordered = cached ?? this.readStored(id);
    if (ordered && !cached) this.addToCache(ordered);
    return ordered;
  }

  /** Reads a key that is not resident, without caching it. */
  readStored(id: string): OrderedKey | undefined {
    const row = this.state.readRow(orderPrefixes.stored + id);
    const ordered = row && Object.assign(new OrderedKey(id), decodeOrderedKey(row));
    if (ordered) ordered.rows = ordered.isBlocked ? "blocked" : "stored";
    return ordered;
  }

  private addToCache(ordered: OrderedKey): void {
    this.cache.set(ordered.id, ordered);
    if (this.cache.size > 2 * constants.residentKeys) this.dueMs = 0;
  }

  /** Clears the cache of stored keys, which has exceeded its bound. */
  beginEntry(): void {
    this.cache.clear();
    this.dueMs = Number.POSITIVE_INFINITY;
  }

  storedCounts(queueId: number): StoredCounts {
    return this.queues.get(queueId)?.stored ?? noStoredCounts();
  }

  findById(id: string): OrderedKey | undefined {
    return this.find(readU32(id, 0), id.slice(4));
  }

  offsetsAt(rowKey: string, block: TaskBlock): number[] {
    const position = readU64(rowKey, rowKey.length - 8);
    const key = rowKey.slice(orderPrefixes.position.length + 4, -9);
    const offsets: number[] = [];
    for (let i = 0; i < block.count; i++) {
      if (block.getOptional(col.POSITION, i) === position && block.fairnessKeyOf(i) === key)
        offsets.push(i);
    }
    return offsets;
  }

  beforeMove(block: TaskBlock, offset: number, to: number): boolean {
    const key = block.fairnessKeyOf(offset);
    if (key === "" || to === taskState.leased) return false;
    const isLeaving = to === taskState.removed || isFinished(to);
    const from = block.get(col.STATE, offset);
    if (block.getOptional(col.POSITION, offset) === 0) {
      // An unfinished task from before the queue was ordered gets its position from adoption.ts.
      const isNew = from === taskState.removed || isFinished(from);
      if (isLeaving || !isNew || block.queue.settings?.ordered !== true) return false;
      if (!takesPosition(this.state, block, offset)) return false;
      this.append(block, offset, key);
      if (from !== taskState.removed) this.recordRetry(block, offset);
    }
    const ordered = this.find(block.queue.id, key) as OrderedKey;
    const position = block.getOptional(col.POSITION, offset);
    if (position === ordered.first && (isLeaving || isFinished(from))) this.advanceLater(ordered);
    if (!isLeaving) return position !== ordered.first || firstOf(block, ordered) !== offset;
    const isFailure = to === taskState.failed;
    if (!isFailure || !blocksOnFailure(block.queue)) this.clearPosition(ordered, block, offset);
    return false;
  }

  private append(block: TaskBlock, offset: number, key: string): void {
    const { state } = this;
    const { id: queueId } = block.queue;
    const ordered = this.find(queueId, key) ?? this.add(orderedKeyId(queueId, key));
    const isCreatedTogether =
      block.get(col.STATE, offset) === taskState.removed &&
      block.fairnessKeys?.indexOf(key) !== offset;
    if (!isCreatedTogether) {
      if (ordered.first === ordered.next) ordered.firstBlock = block.key;
      state.overlay.put(positionRowKey(ordered.id, ordered.next++), latin1Bytes(block.key));
    }
    state.setOptional(block, col.POSITION, offset, ordered.next - 1);
    ordered.tasks++;
    this.save(ordered);
  }

  /** Keeps an adoption from returning a retried task to its former place, unless it blocked its key there. */
  private recordRetry(block: TaskBlock, offset: number): void {
    const { state } = this;
    const adoption = adoptionsOf(state).get(block.queue.id);
    if (adoption && blocksSince(block, offset, adoption)) return;
    state.setOptional(block, col.RETRY_ARRIVAL, offset, state.nextSeq());
  }

  /** Gives a block's tasks of one key a position before all others, in place of any that they have. */
  prepend(block: TaskBlock, offsets: readonly number[], key: string): void {
    const { state } = this;
    const { id: queueId } = block.queue;
    const ordered = this.find(queueId, key) ?? this.add(orderedKeyId(queueId, key));
    ordered.firstBlock = block.key;
    state.overlay.put(positionRowKey(ordered.id, --ordered.first), latin1Bytes(block.key));
    for (const offset of offsets) {
      if (block.getOptional(col.POSITION, offset) === 0) ordered.tasks++;
      state.setOptional(block, col.POSITION, offset, ordered.first);
    }
    indexOrdered(state, block);
    state.touch(block);
    this.save(ordered);
    this.advanceLater(ordered);
  }

  /** Returns the block of a key's first position without a prefetch, unless it is gone. */
  loadFirstBlock({ id, first, queueId }: OrderedKey): TaskBlock | undefined {
    const row = this.state.readRow(positionRowKey(id, first));
    const block = row && this.state.loadBlock(asBuffer(row).toString("latin1"));
    return block?.queue.id === queueId ? block : undefined;
  }

  /** Takes a task out of its key's order. */
  clearPosition(ordered: OrderedKey, block: TaskBlock, offset: number): void {
    block.set(col.POSITION, offset, 0);
    this.state.touch(block);
    ordered.tasks--;
    this.save(ordered);
  }

  /** Schedules the follow-up that finds the key's head. */
  advanceLater({ id }: OrderedKey): void {
    this.state.pendingFollowUps.add(orderPrefixes.key + id);
  }

  /** Removes the row of the first position, and the key with its last one. */
  dropFirst(ordered: OrderedKey): void {
    this.state.overlay.remove(positionRowKey(ordered.id, ordered.first++));
    ordered.firstBlock = "";
    if (ordered.first < ordered.next) return;
    this.moveTo(ordered, "none");
    this.keyCount--;
  }

  /** Records the outcome of a search for the key's head. */
  setStatus(ordered: OrderedKey, status: "open" | "blocked" | "behind"): void {
    ordered.isBlocked = status === "blocked";
    ordered.isBehind = status === "behind";
    ordered.steps = 0;
    this.save(ordered);
  }

  /** Applies `ordered` and `onFailure` to the tasks that already have positions. */
  settingsChanged(queue: Queue): void {
    const keys = this.queues.get(queue.id);
    if (!keys) return;
    const affected = queue.settings?.ordered === true ? keys.blocked : keys.all.values();
    for (const ordered of affected) this.index(keys, ordered);
    this.indexQueue(queue.id, keys);
  }

  private index({ blocked }: QueueKeys, ordered: OrderedKey): void {
    const isResident = ordered.rows === "resident";
    this.residentBlocked -= blocked.size;
    if (isResident && ordered.isBlocked) blocked.add(ordered);
    else blocked.delete(ordered);
    this.residentBlocked += blocked.size;
    if (isResident && this.needsJob(ordered)) this.pending.add(ordered);
    else this.pending.delete(ordered);
  }

  private indexQueue(queueId: number, { stored, blocked }: QueueKeys): void {
    const queue = this.state.queues.get(queueId);
    const wantsBlocked = !blocksOnFailure(queue) || blocked.size < residentBlockedMin;
    const wanted = queue?.settings?.ordered === true ? wantsBlocked && stored.blocked : stored.all;
    if (wanted) this.toLoad.add(queueId);
    else this.toLoad.delete(queueId);
    if (this.toLoad.size + this.pending.size > 0) this.state.wake(this);
  }

  /** Returns whether the key's head, or the lack of one, disagrees with the queue's settings. */
  needsJob({ queueId, isBehind, isBlocked }: OrderedKey): boolean {
    const queue = this.state.queues.get(queueId);
    return isBehind || queue?.settings?.ordered !== true || (isBlocked && !blocksOnFailure(queue));
  }

  /** Returns the queue's blocked keys that are resident. */
  blocked(queue: Queue): readonly OrderedKey[] {
    return [...(this.queues.get(queue.id)?.blocked ?? [])];
  }

  blockedKeys(queue: Queue): readonly string[] {
    return this.blocked(queue).map(({ key }) => key);
  }

  /** Yields the queues that have blocked keys, with their number. */
  *blockedQueues(): Iterable<{ readonly queue: Queue; readonly blocked: number }> {
    for (const [id, keys] of this.queues) {
      const blocked = keys.blocked.size + keys.stored.blocked;
      const queue = blocked > 0 ? this.state.queues.get(id) : undefined;
      if (queue) yield { queue, blocked };
    }
  }

  private add(id: string): OrderedKey {
    this.keyCount++;
    return new OrderedKey(id);
  }

  private keysOf(queueId: number): QueueKeys {
    let keys = this.queues.get(queueId);
    if (!keys) {
      this.state.activate(this);
      keys = { all: new Map(), blocked: new Set(), stored: noStoredCounts() };
      this.queues.set(queueId, keys);
    }
    return keys;
  }

  /** Writes a key's row, and decides whether it is resident. */
  save(ordered: OrderedKey): void {
    const stored = ordered.isBlocked ? "blocked" : "stored";
    this.moveTo(ordered, this.needsMemory(ordered) ? "resident" : stored);
    const prefix = ordered.rows === "resident" ? orderPrefixes.key : orderPrefixes.stored;
    this.state.overlay.replace(prefix + ordered.id, encodeOrderedKey(ordered));
  }

  private needsMemory(ordered: OrderedKey): boolean {
    if (this.needsJob(ordered)) return true;
    if (!ordered.isBlocked) return false;
    const { blocked } = this.keysOf(ordered.queueId);
    const hasCapacity = this.residentBlocked < constants.residentKeys;
    return blocked.has(ordered) || blocked.size < residentBlockedMin || hasCapacity;
  }

  /** Updates the indexes and counts, and removes the rows that the key no longer has. */
  private moveTo(ordered: OrderedKey, rows: OrderedKey["rows"]): void {
    const { queueId, rows: before } = ordered;
    const keys = this.keysOf(queueId);
    if (rows === before && rows !== "resident") return;
    if (rows !== before) {
      this.count(keys, ordered, -1);
      ordered.rows = rows;
      this.count(keys, ordered, 1);
      this.updateRows(keys, ordered, before);
    }
    this.index(keys, ordered);
    this.indexQueue(queueId, keys);
    if (keys.all.size + keys.stored.all === 0) this.queues.delete(queueId);
  }

  private count({ all, stored }: QueueKeys, ordered: OrderedKey, change: 1 | -1): void {
    const { id, key, rows } = ordered;
    if (rows === "none") return;
    if (rows === "resident" && change > 0) all.set(key, ordered);
    else if (rows === "resident") all.delete(key);
    else if (change > 0) this.addToCache(ordered);
    else this.cache.delete(id);
    if (rows === "resident") this.residentCount += change;
    else stored.all += change;
    if (rows === "blocked") stored.blocked += change;
  }

  private updateRows(
    { stored }: QueueKeys,
    { id, queueId, rows }: OrderedKey,
    before: OrderedKey["rows"],
  ): void {
    const { overlay } = this.state;
    const isStored = (kind: OrderedKey["rows"]) => kind === "stored" || kind === "blocked";
    if (before === "resident") overlay.remove(orderPrefixes.key + id);
    if (!isStored(before) && !isStored(rows)) return;
    if (!isStored(rows)) overlay.remove(orderPrefixes.stored + id);
    if (before === "blocked") overlay.remove(orderPrefixes.blocked + id);
    if (rows === "blocked") overlay.put(orderPrefixes.blocked + id, noValue);
    const countsKey = orderPrefixes.counts + u32String(queueId);
    if (stored.all === 0) overlay.remove(countsKey);
    else overlay.replace(countsKey, encodeStoredCounts(stored));
  }

  /** Loads a resident key from its row. @throws DecodeError */
  provide(id: string, row: Buffer): void {
    const ordered = Object.assign(this.add(id), decodeOrderedKey(row));
    this.moveTo(ordered, "resident");
  }

  /** Loads the counts of a queue's stored keys. @throws DecodeError */
  provideCounts(queueId: number, row: Buffer): void {
    const keys = this.keysOf(queueId);
    this.keyCount += Object.assign(keys.stored, countsRow.read(new ByteReader(row))).all;
    this.indexQueue(queueId, keys);
  }
}

/** Returns the ordered keys of a shard's state, with the members that only this feature uses. */
export function keyOrderOf(state: State): ShardKeyOrder {
  return state.holds as ShardKeyOrder;
}
