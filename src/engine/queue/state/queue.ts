/** Tenants and queues. Both are always in memory. */

import {
  holdsTasks,
  mayRemoveCanceled,
  needsTaskIndex,
  type QueueSettings,
} from "../../../common/base/task/queue-settings.ts";
import { stringBytes, valueBytes } from "../pools.ts";
import { QueueNames } from "./queue-names.ts";
import { packedOldest, type ReadyList } from "./ready-list.ts";

export class Tenant {
  readonly name: string;
  readonly queues = new Map<string, Queue>();
  readonly names = new QueueNames(this.queues);
  /** By priority, the queues from which tasks can be claimed, sorted by id. */
  readonly claimable: Queue[][] = Array.from({ length: 10 }, () => []);
  /** By priority, the id of the queue that a claim for any queue served last. The next continues after it. */
  readonly cursors = new Array<number>(10).fill(0);
  /** Whether any of its queues has settings, or had some since the process started. */
  hasSettings = false;
  /** Whether one of its queues has had settings with which a cancel may remove its task. */
  removesCanceled = false;
  /** The sum of its queues' `storedTasks`, which they keep current. */
  tasks = 0;
  /** The sum of its queues' `leased`. */
  leased = 0;
  /** The sum of its queues' `unindexed`, and the maximum of their `unindexedUntilMs`. */
  unindexed = 0;
  unindexedUntilMs = 0;
  dirty = false;

  constructor(name: string) {
    this.name = name;
  }
}

/** How the claims of one queue see the other queues under the same limits. */
export interface Rivalry<Rival = Queue> {
  /** Returns the number of tasks that claims want from another queue. The caller watches these queues for progress. */
  readonly wantedOf: (queue: Rival) => number;
  /** Whether `wantedOf` must be called for every rival, and not only for those that decide the share. */
  readonly visitsAll?: boolean;
  /** Receives the number of tasks that are the queue's turn among a key's permits, and returns how many may start. */
  readonly allow?: (pool: { readonly lastToken: number }, turn: number) => number;
}

/** What limits, keys and circuit breakers allow for one queue (see limiters.ts). */
export interface QueueLimiter {
  /** By priority, the number of ready tasks that are not blocked. */
  readonly open: readonly number[];
  /** The number of tasks that can be claimed now. */
  readonly openTotal: number;
  /** The number of keys in the round robins of all priorities; 0 if no task has a key. */
  readonly keyCount: number;
  /** See `Queue.isLimited`. */
  readonly isLimited: boolean;
  /** The lease token of the queue's last claim since the process started; 0 = none. */
  readonly lastToken: number;
  /** The same for all queues under its limits. */
  readonly lastSharedToken: number;
  /**
   * Returns how many tasks may start without taking permits that are due to other queues under the
   * same limits; Infinity if none of them competes. Not replicated, so `apply` must not call it.
   * @param skippedKeys - receives the next keys whose permits are due to other queues, which the claim
   *   must skip. If it is absent, the queue waits for them.
   */
  share(rivalry: Rivalry, skippedKeys?: string[]): number;
  /** Returns the list ids in the keys of its ready rows, for at most the next 100 task keys. */
  listIds(priority: number): readonly number[];
  /** Returns the name of the limit that blocks ready tasks of this priority and key; "" = none. */
  heldBy(priority: number, key: string): string;
  /**
   * Returns the bytes that ready tasks add to `remoteKeyPool`.
   * @param records - the tasks' records, which hold their keys; undefined if they are unknown
   */
  remoteKeyGrowth(records: Buffer | undefined): number;
  /** See `Queue.oldestReady`. */
  oldestReady(priority: number): number | undefined;
  /** The number of ready tasks behind a breaker that admits no task, not even a probe. */
  readonly heldByBreakers: number;
  /** Returns the breakers that are open or half-open. The key "" is the whole queue's breaker. */
  trippedBreakers(): readonly { readonly key: string; readonly untilMs: number }[];
}

/** A queue's part of the index of tasks (see task-index.ts). */
export interface QueueIndex {
  /** Whether tasks enter it. After it is turned off, they only leave it. */
  readonly isEnabled: boolean;
  /** The topic (`ApplyEvents.changed`) that changes when the queue may have gained a task to claim. */
  readonly claimableTopic: string;
  /** Returns what the queue's row stores of it. */
  encode(): Buffer;
}

/** Shared by all queues without ready tasks, of which there may be a million. */
const noReady: readonly number[] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

export class Queue {
  readonly id: number;
  readonly tenant: Tenant;
  readonly name: string;
  paused = false;
  /** Whether its older tasks are still getting their positions (holds.ts). Its limiter then starts none. */
  awaitsPositions = false;
  /** The shard's sequence number when that last began; 0 = never. */
  lastAdoption = 0;
  /**
   * By priority, its place in the round robins of claims that name several queues. The lowest goes first.
   * Null until it has competed.
   */
  turns: number[] | null = null;
  /**
   * By priority, the number of ready tasks; `noReady` if there are none. Use `setReady` to change
   * it.
   */
  ready: readonly number[] = noReady;
  private delayedCount = 0;
  private waitingCount = 0;
  private leasedCount = 0;
  private failedCount = 0;
  /** The failed tasks that make up codeQ's dead-letter queue (`isDeadLetter`). */
  deadLetters = 0;
  /** The number of revoked leases whose handlers may still be running (revoked-leases.ts). */
  revoked = 0;
  /** The number of retained tasks that are completed, canceled or expired. */
  ended = 0;
  /** Those of them that are completed. */
  completed = 0;
  /** The number of its blocks that the index by creation time lacks (time-indexes.ts). */
  unindexed = 0;
  /** None of them is from after this queue time. */
  unindexedUntilMs = 0;
  /** The ready lists that are in memory, linked by `next`. */
  lists: ReadyList | null = null;
  /** A short list that was not used recently (`ReadyList.pack`); "" = none. */
  packed = "";
  /** null if the queue has no limits, no breakers and no tasks with a key. */
  limiter: QueueLimiter | null = null;
  /** null unless its settings ask for an index, or once did. */
  index: QueueIndex | null = null;
  /** Bit i is set if the module with observer i follows its tasks (`State.observersOf`). */
  observers = 0;
  private ownSettings: QueueSettings | null = null;
  dirty = false;

  constructor(id: number, tenant: Tenant, name: string) {
    this.id = id;
    this.tenant = tenant;
    this.name = name;
  }

  get delayed(): number {
    return this.delayedCount;
  }

  set delayed(count: number) {
    this.tenant.tasks += count - this.delayedCount;
    this.delayedCount = count;
  }

  get waiting(): number {
    return this.waitingCount;
  }

  set waiting(count: number) {
    this.tenant.tasks += count - this.waitingCount;
    this.waitingCount = count;
  }

  get leased(): number {
    return this.leasedCount;
  }

  set leased(count: number) {
    this.tenant.tasks += count - this.leasedCount;
    this.tenant.leased += count - this.leasedCount;
    this.leasedCount = count;
  }

  get failed(): number {
    return this.failedCount;
  }

  set failed(count: number) {
    this.tenant.tasks += count - this.failedCount;
    this.failedCount = count;
  }

  /** The tasks that count against `tenants.tasks`: the unfinished and the failed ones. */
  get storedTasks(): number {
    return this.readyTotal + this.delayed + this.waiting + this.leased + this.failed;
  }

  /** The queue's settings, including its default task options; null = the server's defaults. */
  get settings(): QueueSettings | null {
    return this.ownSettings;
  }

  set settings(settings: QueueSettings | null) {
    this.tenant.names.settingsChanged(this.ownSettings, settings);
    this.ownSettings = settings;
    if (settings !== null) this.tenant.hasSettings = true;
    if (mayRemoveCanceled(settings)) this.tenant.removesCanceled = true;
  }

  /** Whether the queue can be dropped without losing anything. */
  get isEmpty(): boolean {
    const { ready, delayed, waiting, occupied, failed, ended } = this;
    const isPlain = !this.paused && this.settings === null && this.limiter === null;
    return ready === noReady && isPlain && delayed + waiting + occupied + failed + ended === 0;
  }

  /** The number of concurrency permits that its tasks hold: current and revoked leases. */
  get occupied(): number {
    return this.leased + this.revoked;
  }

  /** @param untilMs - the time of the latest one that is added */
  addUnindexed(count: number, untilMs = 0): void {
    for (const owner of [this, this.tenant]) {
      owner.unindexed += count;
      owner.unindexedUntilMs = Math.max(owner.unindexedUntilMs, untilMs);
    }
  }

  /** Sets the ready count of a priority, and returns the previous one. */
  setReady(priority: number, count: number): number {
    const before = this.ready[priority] as number;
    if (count === before) return before;
    const ready = this.ready === noReady ? [...noReady] : (this.ready as number[]);
    ready[priority] = count;
    this.tenant.tasks += count - before;
    this.ready = count === 0 && ready.every((of) => of === 0) ? noReady : ready;
    return before;
  }

  /**
   * Returns when the oldest ready task of this priority became ready; undefined if that is not in
   * memory.
   */
  oldestReady(priority: number): number | undefined {
    if (this.limiter !== null && this.listIds(priority).length > 1) {
      return this.limiter.oldestReady(priority);
    }
    if (this.packedPriority === priority) return packedOldest(this.packed);
    return this.listOf(priority)?.oldestReadyAt;
  }

  /** Returns the list ids in the keys of its ready rows: its own, and those of its key queues. */
  listIds(priority: number): readonly number[] {
    return this.limiter?.listIds(priority) ?? [this.id];
  }

  private get packedPriority(): number {
    return this.packed === "" ? -1 : this.packed.charCodeAt(0);
  }

  /** Removes and returns the packed list of this priority; "" if there is none. */
  takePacked(priority: number): string {
    if (this.packedPriority !== priority) return "";
    const { packed } = this;
    this.packed = "";
    return packed;
  }

  /** Returns the list of this priority, if it is in memory. */
  listOf(priority: number): ReadyList | null {
    let list = this.lists;
    while (list !== null && list.priority !== priority) list = list.next;
    return list;
  }

  addList(list: ReadyList): void {
    list.next = this.lists;
    this.lists = list;
  }

  forgetList(list: ReadyList): void {
    if (this.lists === list) this.lists = list.next;
    for (let at = this.lists; at !== null; at = at.next) if (at.next === list) at.next = list.next;
  }

  /** By priority, the number of ready tasks that are not blocked by a limit or a breaker. */
  get open(): readonly number[] {
    return this.limiter === null ? this.ready : this.limiter.open;
  }

  get openTotal(): number {
    return this.limiter === null ? this.readyTotal : this.limiter.openTotal;
  }

  get keyCount(): number {
    return this.limiter === null ? 0 : this.limiter.keyCount;
  }

  /** Whether a rule governs when its handlers start, so that its tasks must not be prefetched. */
  get isLimited(): boolean {
    return holdsTasks(this.settings) || this.limiter?.isLimited === true;
  }

  get readyTotal(): number {
    let sum = 0;
    for (const count of this.ready) sum += count;
    return sum;
  }
}

/** The memory of a tenant without its queues. */
export const tenantBytes = 1000;

/** Returns the memory of a queue, including its counts, its activity and the end of a pause. */
export function queueBytes(name: string, settings: QueueSettings | null = null): number {
  const index = needsTaskIndex(settings) ? 200 : 0;
  // Key weights are also kept in a map.
  return 800 + index + stringBytes(name) + valueBytes(settings) + valueBytes(settings?.keyWeights);
}

export function setClaimable(queue: Queue, priority: number): void {
  const queues = queue.tenant.claimable[priority] as Queue[];
  const at = positionOf(queues, queue.id);
  if (queues[at] !== queue) queues.splice(at, 0, queue);
}

export function clearClaimable(queue: Queue, priority: number): void {
  const queues = queue.tenant.claimable[priority] as Queue[];
  const at = positionOf(queues, queue.id);
  if (queues[at] === queue) queues.splice(at, 1);
}

/** Returns the index of the first queue whose id is at least `id`. */
export function positionOf(queues: readonly Queue[], id: number): number {
  let low = 0;
  let high = queues.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if ((queues[middle] as Queue).id < id) low = middle + 1;
    else high = middle;
  }
  return low;
}
