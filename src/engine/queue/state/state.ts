/**
 * The queue state of one shard: the part that is in memory, and the changes since the last
 * checkpoint. It is pure and synchronous. Everything else is in the store, from which the shard
 * loads what `prefetch` (apply.ts) requests. What happens to be loaded never affects a result.
 *
 *   create ──► delayed ──► ready ──claim──► leased ──► completed, failed
 *                 ▲          ▲                │
 *                 └──────────┼────────────────┤ nack, abandon, lease expiry
 *                            └─── waiting ◄───┘ suspend
 *
 * Finished tasks (completed, failed, canceled, expired) are removed when their retention
 * ends.
 */

import { assert } from "../../../common/base/assert.ts";
import { asBuffer, DecodeError } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { firstFeatureLevel } from "../../../common/base/feature-level.ts";
import { Slab } from "../../../common/base/slab.ts";
import type { OwnerKind, TaskOwner } from "../../../common/base/task/owner.ts";
import type { QueueSettings } from "../../../common/base/task/queue-settings.ts";
import { needsTaskIndex } from "../../../common/base/task/queue-settings.ts";
import type { ActiveState } from "../active-state.ts";
import { type Attachments, hasAttachment } from "../attachments.ts";
import type { KeptLease, Settings } from "../command.ts";
import type { RetryGuard } from "../guard.ts";
import { noHolds, type TaskHolds } from "../holds.ts";
import type { LimiterHost, Limiters } from "../limiters.ts";
import type { TaskObserver } from "../observer.ts";
import type { Owners } from "../owners.ts";
import { type ModuleState, PoolLedger, queuePool, TenantCounts } from "../pools.ts";
import { effectiveSettings } from "../rules.ts";
import type { TaskIndex } from "../task-index.ts";
import { Activities } from "./activity.ts";
import {
  ColumnAllocator,
  col,
  columnCountMax,
  type Home,
  isFinished,
  keyedItemBytes,
  never,
  type TaskBlock,
  type TaskPlace,
  taskState,
} from "./block.ts";
import { decodeBlock } from "./block-codec.ts";
import { DueIndex } from "./due-index.ts";
import { IdIndex } from "./id-index.ts";
import { prefixes, u32String, u64String } from "./keys.ts";
import { OpenBlocks } from "./open-blocks.ts";
import { Overlay } from "./overlay.ts";
import { clearClaimable, Queue, queueBytes, setClaimable, Tenant, tenantBytes } from "./queue.ts";
import { RateMeters } from "./rate-meters.ts";
import { firstRegularSeq, isResumedSeq, ReadyList, ReadyWindows } from "./ready-list.ts";
import { enterLists } from "./ready-rows.ts";
import { RecentFinishes } from "./recent-finishes.ts";
import { RevokedLeases } from "./revoked-leases.ts";
import { StoredBytes, sizeOfRow } from "./stored-bytes.ts";
import { WallTime, wallDueBase } from "./wall-time.ts";

/** The wall times up to which a module has done its work. */
export interface WallPositions {
  /** Returns whether any of them is after `wallMs`. */
  areAfter(state: State, wallMs: number): boolean;
  /**
   * Moves them back to `state.wallMs`, after the wall time was set (commands/wall-clock.ts).
   * @param isRepair - whether work that was done for future times may be done again
   */
  rewind(state: State, isRepair: boolean): void;
  /** Called after a step forward, which may take back an earlier step back. */
  stepForward(state: State): void;
}

/** Events that `apply` reports to its node. They are not part of the state. */
export interface ApplyEvents {
  /** Tasks of this queue became ready, or may have become claimable. */
  readyAdded(queue: Queue): void;
  /** A claim took tasks of one row of this list. */
  claimedFrom(list: ReadyList): void;
  /** Tasks of this block finished. */
  finished(block: TaskBlock): void;
  /** A leased task was canceled or updated. Its lease has ended unless `keptFor` is given. */
  leaseCanceled(
    block: TaskBlock,
    offset: number,
    leaseToken: number,
    workerId: string,
    keptFor?: KeptLease,
  ): void;
  /** A module changed something that callers may be waiting for. */
  changed(topic: string): void;
}

/** The topic of `ApplyEvents.changed` for `State.settingsChanged`. */
export const settingsTopic = "\0settings";

export const silentEvents: ApplyEvents = {
  readyAdded: () => undefined,
  claimedFrom: () => undefined,
  finished: () => undefined,
  leaseCanceled: () => undefined,
  changed: () => undefined,
};

/** Measures what commands write (server/router/overdrafts.ts). */
export interface CommandMeter {
  /** Called before a command is applied. */
  begin(command: { readonly kind: string }): void;
  /** Called after its follow-ups, possibly more than once. */
  end(): void;
}

/** The counters that are stored together in one row. */
export interface StateCounters {
  /** Queue time in ms: the leader's time, made monotonic. */
  timeMs: number;
  nextSeq: number;
  nextQueueId: number;
  /** The number of block keys that the state machine has derived. */
  derivedBlocks: number;
  /** Added to the log index in lease tokens. */
  tokenOffset: number;
  /** Leaders use no format of a higher level (common/base/feature-level.ts). */
  featureLevel: number;
}

const firstCounters: StateCounters = {
  timeMs: 0,
  nextSeq: 1,
  nextQueueId: 1,
  derivedBlocks: 0,
  tokenOffset: 0,
  featureLevel: firstFeatureLevel,
};

export const defaultSettings: Settings = {
  backoffPolicy: "exp_full_jitter",
  backoffBaseMs: 5_000,
  backoffMaxMs: 900_000,
  doneRetentionMs: 86_400_000,
  failedRetentionMs: 14 * 86_400_000,
};

/** Settings that a queue is about to get (commands/task-homes.ts). Stored as JSON. */
export interface PendingSettings {
  readonly tenant: string;
  readonly queue: string;
  readonly id: string;
  readonly settings: QueueSettings;
  /** The queue time at which they became pending. */
  readonly sinceMs: number;
}

/** An object that will create tasks in its own shard, such as a schedule. */
export interface TaskSource {
  /** How an error names it, and how a user gets rid of it. */
  readonly name: string;
  readonly remedy: string;
  readonly queue: string;
  readonly record: Buffer;
}

/** Yields a tenant's sources, at least those of the queues that `wants` accepts. */
export type TaskSources = (
  state: State,
  tenant: string,
  wants: (queue: string) => boolean,
) => Iterable<TaskSource>;

export class State {
  settings: Settings = defaultSettings;
  readonly counters: StateCounters = { ...firstCounters };
  readonly tenants = new Map<string, Tenant>();
  readonly queues = new Map<number, Queue>();
  readonly blocks = new Map<string, TaskBlock>();
  /** Block keys that the store is known not to have. Cleared after each command. */
  readonly absent = new Set<string>();
  /** Rows that were loaded for the current command. */
  readonly loadedRows = new Map<string, Buffer | undefined>();
  /** The keys of ranges that were loaded for the current command, by the start of the range. */
  readonly loadedRanges = new Map<string, readonly string[]>();
  /**
   * The keys of the objects whose tasks finished, ran again or were removed (`FollowUp`).
   * `Applier.runFollowUps` processes them before the next command.
   */
  readonly pendingFollowUps = new Set<string>();
  /** Tasks with a webhook that finished in the current command (on-finish.ts). */
  readonly finishedTasks: TaskPlace[] = [];
  /** This shard's number and the number of shards, which determine the last byte of task ids. */
  home: Home = { shard: 0, shards: 1 };
  /** The memory that tenants' objects use. `apply` must not read it. */
  readonly memory = new PoolLedger();
  /** The bound of each kind of `TenantSlots` (commands/shared-slots.ts). */
  slotsMax: number = constants.sharedSlots;
  /** The bytes that tenants store. `apply` must not read it. */
  readonly stored: StoredBytes = new StoredBytes(this);
  /** Set by admission once a tenant has reached a bound. Not replicated. */
  meter: CommandMeter | null = null;
  readonly overlay = new Overlay(this.stored);
  readonly columns = new ColumnAllocator();
  readonly kept = new Slab();
  readonly ids: IdIndex = new IdIndex(this);
  readonly openBlocks = new OpenBlocks();
  readonly wall = new WallTime();
  /** The modules' positions in wall time. Set once, by the registry. */
  wallPositions: readonly WallPositions[] = [];
  /** The due rows in queue time, and those from `wallDueBase` on. */
  readonly due: DueIndex;
  readonly wallDue: DueIndex;
  readonly retention: DueIndex;
  dirtyBlocks: TaskBlock[] = [];
  /** The blocks in the running checkpoint. The store may not have them yet. */
  savingBlocks: readonly TaskBlock[] = [];
  readonly dirtyQueues = new Set<Queue>();
  readonly dirtyTenants = new Set<Tenant>();
  readonly windows = new ReadyWindows();
  /** Limits, key queues and circuit breakers. */
  readonly limiters: Limiters;
  readonly revoked: RevokedLeases = new RevokedLeases(this);
  /** The modules' guards, which transition.ts consults. */
  guards: readonly RetryGuard<State>[] = [];
  /** The modules' `settingsChanged`. Set once, by the registry. */
  settingsHooks: readonly ((state: State, queue: Queue, before: QueueSettings | null) => void)[] =
    [];
  /** The modules' `tokensOvertaken`. Set once, by the registry. */
  tokenHooks: readonly ((
    state: State,
    at: { index: number; position: number },
    token: number,
  ) => void)[] = [];
  /** The modules' `taskSources`. Set once, by the registry. */
  taskSources: readonly TaskSources[] = [];
  /** The hooks for queues with `Queue.index`. Set once, by the registry. */
  index: TaskIndex | null = null;
  /** The modules' observers. Set once, by the registry. */
  observers: readonly TaskObserver[] = [];
  /** The observers by the values of `Queue.observers`. */
  private readonly observerSets: (readonly TaskObserver[])[] = [[]];
  /** The hooks that hold tasks back. Set once, by the registry. */
  holds: TaskHolds = noHolds;
  /** The hooks for tasks with an ATTACHMENT. Set once, by the registry. */
  attachments: Attachments | null = null;
  /** The features whose objects own tasks. Set once, by the registry. */
  readonly owners = new Map<OwnerKind, Owners>();
  /** Their `heldQueues`. */
  readonly heldQueues: NonNullable<Owners["heldQueues"]>[] = [];
  /** The tasks that they have admitted and will create. These count against `tenants.tasks`. */
  readonly heldTasks = new TenantCounts();
  /**
   * The names of closed queues (commands/closed-queues.ts); null if there are none, so that a
   * create pays only one comparison.
   */
  closed: Set<string> | null = null;
  /** By tenant, queue and id. */
  readonly pendingSettings = new Map<string, PendingSettings>();
  /** See commands/displacing-tenants.ts. */
  readonly displacingTenants = new Set<string>();
  /** The number of calls of `settingsChanged`, and that of each tenant's last. Not replicated. */
  lastSettingsChange = 0;
  readonly settingsChanges = new Map<string, number>();
  /** Empty queues, with the queue time of their last change. Not replicated. */
  readonly emptySince = new Map<Queue, number>();
  /** Not replicated. */
  readonly rates = new RateMeters();
  /** Not replicated. */
  readonly activities = new Activities(constants.activeQueues, this.memory);
  /** Not replicated. */
  readonly recentFinishes = new RecentFinishes();
  /** Event counts since this replica started, for metrics. Not replicated. */
  readonly tallies = new Map<string, number>();
  /** Counts the updates of task records, which outdate reads in progress. Not replicated. */
  recordUpdates = 0;
  blockBytes = 0;
  /** Rises by one for each half of the cache that is evicted early (engine/shard/checkpoint.ts). */
  blockEpoch = 0;
  /**
   * The approximate bytes of the dirty blocks' rows. Large blocks count for more than their short
   * rows, because their columns stay in memory until they are saved.
   */
  dirtyBytes = 0;
  /** The number of tasks in the dirty blocks, all of which a checkpoint encodes. */
  dirtyTasks = 0;
  /**
   * The number of changed rows that will persist, so that delaying a checkpoint cannot save their
   * write.
   */
  lastingRows = 0;
  events: ApplyEvents = silentEvents;
  /** Reads a row of the last durable checkpoint. The shard sets it; see `readRow`. */
  readStored: (key: string) => Uint8Array | undefined = () => undefined;
  /** What `wake` has received since the leader last scheduled its jobs. Not replicated. */
  readonly woken = new Set<object>();
  /** See `activate`. */
  readonly active: ActiveState[] = [];
  private readonly parts = new Map<ModuleState<unknown, State>, unknown>();
  /** The last row that `readRow` took from the store, and `Overlay.thaws` at that time. */
  private readonly lastRead = { key: "", row: undefined as Uint8Array | undefined, thaws: -1 };

  /** @param empty - true for a new shard, whose store has no rows */
  constructor(empty: boolean, createLimiters: (host: LimiterHost) => Limiters) {
    this.limiters = createLimiters(this);
    this.due = new DueIndex(prefixes.due, empty, { beforeMs: wallDueBase });
    this.wallDue = new DueIndex(prefixes.due, empty, { fromMs: wallDueBase });
    this.retention = new DueIndex(prefixes.retention, empty);
  }

  /** The wall time of the current entry. */
  get wallMs(): number {
    return this.counters.timeMs + this.wall.offsetMs;
  }

  /** Returns the due time for a wall time that a client has named. `never` stays as it is. */
  dueAt(wallMs: number): number {
    return wallMs < wallDueBase ? wallDueBase + wallMs : wallMs;
  }

  /** Returns whether a due time has yet to be reached. */
  isFuture(dueMs: number): boolean {
    return this.wall.queueTimeOfDue(dueMs) > this.counters.timeMs;
  }

  /** Returns a module's in-memory state, which is built on first use. Wakes the jobs that watch it. */
  moduleState<T extends object>(part: ModuleState<T, State>): T {
    if (!this.parts.has(part)) this.parts.set(part, part.create(this.memory, this));
    const value = this.parts.get(part) as T;
    this.wake(value);
    return value;
  }

  /** Reports that the leader jobs that watch an object may be due earlier (`LeaderJob.watches`). */
  wake(watched: object): void {
    this.woken.add(watched);
  }

  /**
   * Includes a module's state in the later entries and checkpoints. Call it on first use. Replicas
   * may do so at different times, so its methods must have no effect while it is unused, and must
   * not depend on the order in which modules were activated.
   */
  activate(part: ActiveState): void {
    if (!this.active.includes(part)) this.active.push(part);
  }

  /** Lets the active modules react to the changes of a command. */
  endCommand(): void {
    for (const part of this.active) if (part.isChanged) part.endCommand?.();
  }

  /** Makes the active modules write their changed rows to the overlay. */
  saveActive(): void {
    for (const part of this.active) part.beforeCheckpoint?.();
  }

  /** Reports a change of what every shard stores for a tenant, to the nodes that mirror it. */
  settingsChanged(tenant: string): void {
    this.settingsChanges.set(tenant, ++this.lastSettingsChange);
    this.events.changed(settingsTopic);
  }

  tally(what: string): void {
    this.tallies.set(what, (this.tallies.get(what) ?? 0) + 1);
  }

  /** Returns the block, if it is in memory. */
  block(key: string): TaskBlock | undefined {
    return this.blocks.get(key);
  }

  /** Returns whether the block is known not to exist, without reading the store. */
  isKnownAbsent(key: string): boolean {
    return this.absent.has(key) || this.overlay.get(prefixes.block + key) === null;
  }

  /** Returns whether `loadedRow` can answer for a key without a prefetch. */
  isRowLoaded(key: string): boolean {
    return this.overlay.get(key) !== undefined || this.loadedRows.has(key);
  }

  /** Returns a row from the overlay or as prefetched; null or undefined if it does not exist. */
  loadedRow(key: string): Uint8Array | null | undefined {
    const unsaved = this.overlay.get(key);
    return unsaved === undefined ? this.loadedRows.get(key) : unsaved;
  }

  /**
   * Returns a small row without a prefetch; undefined if it does not exist. It is for the rows of
   * task keys, which any move of a task may need. The result depends only on the applied commands.
   */
  readRow(key: string): Uint8Array | undefined {
    const unsaved = this.overlay.get(key);
    if (unsaved !== undefined) return unsaved ?? undefined;
    const { lastRead } = this;
    lastRead.row = this.readStored(key);
    lastRead.key = key;
    lastRead.thaws = this.overlay.thaws;
    return lastRead.row;
  }

  /** Like `readRow`, for a row that the command has probably just read or prefetched. */
  readonly currentRow = (key: string): Uint8Array | undefined => {
    if (this.isRowLoaded(key)) return this.loadedRow(key) ?? undefined;
    const { lastRead } = this;
    const isKnown = lastRead.key === key && lastRead.thaws === this.overlay.thaws;
    return isKnown ? lastRead.row : this.readRow(key);
  };

  /** Like `readRow`, for a row that must exist. */
  readonly requireRow = (key: string): Buffer => {
    const row = this.readRow(key);
    assert(row !== undefined, "a block has its rows", key.charAt(0));
    return asBuffer(row);
  };

  /** Loads a block without a prefetch, if it exists. That is cheaper for one that usually does not. */
  loadBlock(key: string): TaskBlock | undefined {
    const row = this.blocks.has(key) ? undefined : this.readRow(prefixes.block + key);
    if (row) this.provideBlock(key, asBuffer(row));
    return this.blocks.get(key);
  }

  /** Adds a block that was read from the store; `row` is undefined if the store has none. */
  provideBlock(key: string, row: Buffer | undefined): void {
    if (this.blocks.has(key)) return;
    if (row === undefined) this.absent.add(key);
    else this.addBlock(decodeBlock(key, row, (id) => this.queues.get(id), this.columns));
  }

  addBlock(block: TaskBlock): void {
    const { size } = this.blocks;
    this.blocks.set(block.key, block);
    assert(this.blocks.size > size, "one block per key", block.count);
    block.epoch = this.blockEpoch | 0;
    this.blockBytes += block.memoryBytes;
  }

  touch(block: TaskBlock): void {
    if (block.dirty) return;
    block.dirty = true;
    this.dirtyBlocks.push(block);
    this.dirtyTasks += block.count;
    const keyBytes = block.nameBytes + block.fairnessKeyBytes;
    this.dirtyBytes += 96 + (block.ids?.length ?? 0) + keyBytes + block.columns.byteLength / 16;
  }

  touchQueue(queue: Queue): void {
    if (queue.dirty) return;
    queue.dirty = true;
    this.dirtyQueues.add(queue);
  }

  touchTenant(tenant: Tenant): void {
    if (tenant.dirty) return;
    tenant.dirty = true;
    this.dirtyTenants.add(tenant);
  }

  /** Returns for each owner whether it uses a queue in this shard that is not one of `allowed`. */
  areHidden(tenant: string, owners: readonly TaskOwner[], allowed: readonly string[]): boolean[] {
    return owners.map(
      ({ kind, id }) => this.owners.get(kind)?.isHidden?.(tenant, id, allowed) ?? false,
    );
  }

  /** Returns the hooks of the block's owner, if it has one. */
  ownersOf({ rules }: TaskBlock): Owners | undefined {
    return rules?.owner ? this.owners.get(rules.owner.kind) : undefined;
  }

  /** Returns the hooks of the task's attachment, if it has one. */
  attachmentsOf(block: TaskBlock, offset: number): Attachments | null {
    return hasAttachment(block, offset) ? this.attachments : null;
  }

  /** Drops a block whose last task was removed, together with its rows. */
  dropBlock(block: TaskBlock): void {
    this.ownersOf(block)?.blockDropped?.(block);
    this.blocks.delete(block.key);
    this.blockBytes -= block.memoryBytes;
    // A block that was never saved has no row. The next checkpoint skips it because it has no
    // tasks.
    if (block.saved) this.overlay.remove(prefixes.block + block.key);
    const { payloadKey } = block;
    this.overlay.remove(payloadKey);
    this.stored.chargeQueue(block.queue, -payloadKey.length - block.recordBytes);
  }

  findQueue(tenant: string, name: string): Queue | undefined {
    return this.tenants.get(tenant)?.queues.get(name);
  }

  tenant(name: string): Tenant {
    let tenant = this.tenants.get(name);
    if (!tenant) {
      tenant = new Tenant(name);
      this.tenants.set(name, tenant);
      this.memory.charge(queuePool, name, tenantBytes);
    }
    return tenant;
  }

  addQueue(tenant: string, name: string): Queue {
    const queue = new Queue(this.counters.nextQueueId++, this.tenant(tenant), name);
    this.queues.set(queue.id, queue);
    queue.tenant.queues.set(name, queue);
    this.chargeQueue(queue, 1);
    this.touchQueue(queue);
    queue.tenant.names.queueChanged(name, 1);
    return queue;
  }

  /** Gives a queue the index and the observers that its settings ask for. */
  attachHooks(queue: Queue): void {
    if (queue.settings === null && queue.index === null) {
      queue.observers = 0;
      return;
    }
    if (this.index && needsTaskIndex(queue.settings)) queue.index ??= this.index.open(queue, null);
    const chosen = this.observers.filter((observer) => observer.observes(queue));
    queue.observers = chosen.reduce((bits, one) => bits | (1 << this.observers.indexOf(one)), 0);
    this.observerSets[queue.observers] ??= chosen;
  }

  observersOf({ observers }: Queue): readonly TaskObserver[] {
    return this.observerSets[observers] as readonly TaskObserver[];
  }

  /** Returns the hooks of the queue's index, if it has one. */
  indexOf({ index }: Queue): TaskIndex | null {
    return index && this.index;
  }

  /** Reports that a finished task no longer has to be kept (`TaskObserver.taskReleased`). */
  releaseTask(block: TaskBlock, offset: number): void {
    for (const observer of this.observersOf(block.queue)) observer.taskReleased?.(block, offset);
  }

  /** Charges (1) or releases (-1) the memory of a queue with its current settings. */
  chargeQueue({ tenant, name, settings }: Queue, sign: 1 | -1): void {
    this.memory.charge(queuePool, tenant.name, sign * queueBytes(name, settings));
  }

  /** Drops an empty queue and its row. */
  dropQueue(queue: Queue): void {
    this.queues.delete(queue.id);
    this.chargeQueue(queue, -1);
    this.activities.forget(queue);
    queue.tenant.queues.delete(queue.name);
    while (queue.lists !== null) this.windows.drop(queue.lists);
    this.dirtyQueues.delete(queue);
    this.overlay.remove(prefixes.queue + u32String(queue.id));
    queue.tenant.names.queueChanged(queue.name, -1);
    if (queue.tenant.queues.size === 0) this.dropTenant(queue.tenant);
  }

  /** Its cursors no longer matter, because any new queue gets a higher id. */
  private dropTenant(tenant: Tenant): void {
    this.tenants.delete(tenant.name);
    this.dirtyTenants.delete(tenant);
    this.memory.charge(queuePool, tenant.name, -tenantBytes);
    this.overlay.remove(prefixes.tenant + tenant.name);
  }

  /** Records since when a queue is empty. Call it periodically for queues that have changed. */
  trackEmpty(queue: Queue): void {
    // Reinsert at the end, so that the first queue is the one that has been empty longest.
    this.emptySince.delete(queue);
    if (!queue.isEmpty) return;
    this.emptySince.set(queue, this.counters.timeMs);
    this.wake(this.emptySince);
  }

  /** Adds a queue that was read from the store at startup. */
  provideQueue(queue: Queue): void {
    if (this.queues.has(queue.id)) throw new DecodeError(`queue ${queue.id} twice`);
    this.queues.set(queue.id, queue);
    queue.tenant.queues.set(queue.name, queue);
    this.chargeQueue(queue, 1);
    this.trackEmpty(queue);
    this.attachHooks(queue);
    for (let p = 0; p < 10; p++) {
      if (!queue.paused && (queue.ready[p] as number) > 0) setClaimable(queue, p);
    }
    if (queue.settings !== null) this.limiters.settingsChanged(queue);
  }

  list(queue: Queue, priority: number): ReadyList {
    let list = queue.listOf(priority);
    if (!list) {
      // A list with tasks was evicted or never loaded, and is read from the store and the overlay.
      const empty = queue.ready[priority] === 0;
      const packed = queue.takePacked(priority);
      list = new ReadyList(queue, priority, this.windows, empty);
      queue.addList(list);
      if (packed !== "") list.unpack(packed);
    }
    list.isUsed = true;
    return list;
  }

  /**
   * Returns the fencing token for the command at this log position. Tokens increase with every
   * command, across leaders and restarts, and stay below 2^53.
   */
  tokenAt(index: number, position: number): number {
    const token = (index + this.counters.tokenOffset) * constants.entryCommands + position;
    assert(Number.isSafeInteger(token), "lease token", token);
    return token;
  }

  /** Returns the next sequence number. These order ready rows and identify result rows. */
  nextSeq(): number {
    return this.counters.nextSeq++;
  }

  /** Returns the sequence number of a ready row at the end of its list. */
  nextRegularSeq(): number {
    return firstRegularSeq + this.nextSeq();
  }

  /**
   * Returns the sequence number for a task that gets a ready row of its own.
   * @param isFront - see `MoveOptions.front`
   */
  nextReadySeq(block: TaskBlock, offset: number, isFront: boolean): number {
    if (block.isResumed(offset)) return this.nextSeq();
    const index = block.queue.index?.isEnabled ? this.index : null;
    return index?.nextReadySeq(block, offset, isFront) ?? this.nextRegularSeq();
  }

  /**
   * Returns a number that is higher than all earlier ones. Like a lease token, it is also higher than
   * those of a lost history, because the token offset then rises by more than that history used.
   */
  nextRevision(): number {
    return this.counters.tokenOffset * constants.entryCommands + this.nextSeq();
  }

  /**
   * Appends `count` tasks of a block to their queue, among them the one at `offset`. Their STATE and
   * SEQ columns must already be set.
   */
  addReady(block: TaskBlock, offset: number, count: number): void {
    if (!block.hasOptionalColumns && block.fairnessKeys === null)
      this.enterReady(block, offset, count);
    else enterLists(this, block, block.get(col.SEQ, offset), count);
  }

  /** Like `addReady`, for tasks that all have the same priority and fairness key. */
  enterReady(block: TaskBlock, offset: number, count: number): void {
    const { queue } = block;
    const priority = block.priorityOf(offset);
    const key = block.fairnessKeyOf(offset);
    const seq = block.get(col.SEQ, offset);
    if (key !== "") this.limiters.openKeyQueue(queue, priority, key);
    const open = this.openBlocks.of(queue, priority);
    // Tasks that join an open block also join its row, as long as that is the list's last one.
    if (open?.lastSeq !== seq) {
      this.listOf(queue, priority, key).insert(this.overlay, seq, block.key, this.counters.timeMs);
      if (open && !isResumedSeq(seq)) open.lastSeq = open.key === block.key ? seq : 0;
    }
    this.countReady(block, priority, key, count);
  }

  /**
   * Like `addReady`, for one task that returns to the row that it has left.
   * @param hasRow - whether other tasks are still in that row
   */
  reenterReady(block: TaskBlock, offset: number, hasRow: boolean): void {
    const { queue, priority } = block;
    const key = block.fairnessKeyOf(offset);
    const seq = block.get(col.SEQ, offset);
    if (key !== "") this.limiters.openKeyQueue(queue, priority, key);
    const list = this.listOf(queue, priority, key);
    if (hasRow) list.rewind(seq);
    else list.insert(this.overlay, seq, block.key, block.prefetchedReadyAt);
    this.countReady(block, priority, key, 1);
  }

  private countReady(block: TaskBlock, priority: number, key: string, count: number): void {
    const { queue } = block;
    const before = queue.setReady(priority, (queue.ready[priority] as number) + count);
    if (queue.limiter !== null) this.limiters.readyChanged(block, priority, key, count);
    else if (before === 0 && !queue.paused) setClaimable(queue, priority);
    this.touchQueue(queue);
    this.events.readyAdded(queue);
  }

  /**
   * Records that `count` tasks have left the ready row `seq`. Their columns must already be
   * updated.
   * @param priority - that of the list that has the row, like `key`
   */
  leaveReady(block: TaskBlock, priority: number, key: string, seq: number, count: number): void {
    const { queue } = block;
    const left = (queue.ready[priority] as number) - count;
    assert(left >= 0, "ready count", queue.name, left);
    queue.setReady(priority, left);
    if (queue.limiter !== null) this.limiters.readyChanged(block, priority, key, -count);
    else if (left === 0 && !queue.paused) clearClaimable(queue, priority);
    if (block.findReady(seq, 0) < 0) {
      this.listOf(queue, priority, key).remove(this.overlay, seq);
      const open = this.openBlocks.of(queue, priority);
      if (open?.lastSeq === seq) open.lastSeq = 0;
    }
    this.touchQueue(queue);
  }

  /**
   * Moves a task that is alone in its ready row to the place that another task has left.
   * @param readyAt - the queue time from which its waiting time counts
   */
  takePlace({ block, offset }: TaskPlace, seq: number, readyAt: number): void {
    const list = this.listOf(block.queue, block.priorityOf(offset), block.fairnessKeyOf(offset));
    const index = block.getOptional(col.INDEX_POSITION, offset) > 0 ? this.index : null;
    index?.leave(block, offset);
    list.insert(this.overlay, seq, block.key, readyAt);
    list.remove(this.overlay, block.get(col.SEQ, offset));
    block.set(col.SEQ, offset, seq);
    index?.enter(block, offset, null);
  }

  /** Returns the list that holds a queue's ready tasks of a priority and fairness key. */
  private listOf(queue: Queue, priority: number, key: string): ReadyList {
    return (
      (queue.limiter && this.limiters.listOf(queue, priority, key)) ?? this.list(queue, priority)
    );
  }

  /** Records that leases began (count > 0) or ended (count < 0). */
  addLeased(block: TaskBlock, key: string, count: number): void {
    block.queue.leased += count;
    if (block.queue.limiter !== null) this.limiters.leasedChanged(block, key, count);
  }

  /** Sets an optional column, adding the optional columns to the block if needed. */
  setOptional(block: TaskBlock, column: number, offset: number, value: number): void {
    if (column >= block.width) {
      if (value === 0) return;
      this.resize(block, block.capacity, columnCountMax);
    }
    block.set(column, offset, value);
  }

  /** Gives a block room for more tasks or more columns. */
  resize(block: TaskBlock, capacity: number, width = block.width): void {
    const { count, ids, memoryBytes } = block;
    const columns = this.columns.allocate(capacity, width);
    for (let c = block.width - 1; c >= 0; c--)
      for (let i = 0; i < count; i++) columns[c * capacity + i] = block.get(c, i);
    if (ids !== null && capacity > block.capacity) {
      block.ids = this.kept.allocate(capacity * keyedItemBytes);
      block.ids.set(ids);
    }
    block.columns = columns;
    block.capacity = capacity;
    if (this.blocks.has(block.key)) this.blockBytes += block.memoryBytes - memoryBytes;
  }

  /** Writes a result row for tasks of a block, and returns its size for `setResult`. */
  putResults(block: TaskBlock, number: number, row: Uint8Array): number {
    const key = resultKey(number);
    const bytes = sizeOfRow(key, row);
    this.overlay.put(key, row);
    this.stored.chargeQueue(block.queue, bytes);
    return bytes;
  }

  /**
   * Sets a task's RESULT, and removes the result row that it referred to unless another task still
   * does. The following tasks are checked first, since the next one usually shares the row.
   * @param rowBytes - the size of the row to which `reference` refers, if any
   */
  setResult(block: TaskBlock, offset: number, reference: number, rowBytes = 0): void {
    const before = block.get(col.RESULT, offset);
    const bytesBefore = block.get(col.RESULT_BYTES, offset);
    block.set(col.RESULT_BYTES, offset, rowBytes);
    block.set(col.RESULT, offset, reference);
    if (before < 256) return;
    const row = Math.floor(before / 256);
    for (let i = 1; i <= block.count; i++) {
      if (Math.floor(block.get(col.RESULT, (offset + i) % block.count) / 256) === row) return;
    }
    this.overlay.remove(resultKey(row));
    this.stored.chargeQueue(block.queue, -bytesBefore);
  }

  /**
   * Returns the end of retention for a task that finishes in this state. It is rounded up, so
   * that tasks share retention rows.
   * @param retentionMs - replaces the retention that the task's settings give it
   * @param fromMs - the queue time from which the retention counts
   */
  retentionEnd(
    block: TaskBlock,
    offset: number,
    state: number,
    retentionMs?: number,
    fromMs = this.counters.timeMs,
  ): number {
    assert(isFinished(state), "retention of a finished task", state);
    if (this.ownersOf(block)?.retains?.(block)) return never;
    const attachments = block.hasOptionalColumns ? this.attachmentsOf(block, offset) : null;
    const minMs = attachments?.retainedUntil(block, offset) ?? 0;
    if (minMs === never) return never;
    const { failedRetentionMs, doneRetentionMs } = effectiveSettings(this.settings, block);
    const length =
      retentionMs ?? (state === taskState.failed ? failedRetentionMs : doneRetentionMs);
    const step = length >= 3_600_000 ? 60_000 : 1_000;
    return Math.ceil(Math.max(fromMs + length, minMs, this.counters.timeMs) / step) * step;
  }
}

export function resultKey(row: number): string {
  return prefixes.result + u64String(row);
}
