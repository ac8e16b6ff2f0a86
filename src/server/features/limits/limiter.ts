/**
 * The in-memory objects that hold back ready tasks. state.ts owns them and keeps them current.
 *
 *   Limit       a named rate or concurrency limit of a tenant
 *   PermitPool  the permits of a limit, for all tasks or for one key; `fits` enforces the limit
 *   Limiter     what applies to one queue: its limits, key queues and circuit breakers
 *   KeyQueue    the tasks of one key, in one queue and priority
 *
 * A queue without limits, keys or breakers has no `Limiter`.
 */

import { fnvModOfString } from "../../../common/base/fnv1a64.ts";
import {
  type LimitRule,
  type LimitSettings,
  permitsOf,
  slackMsOf,
  windowMsOf,
} from "../../../common/base/limit-rules.ts";
import { requiredShardOf } from "../../../common/base/task/home-shard.ts";
import type { QueueSettings } from "../../../common/base/task/queue-settings.ts";
import {
  type Pool,
  type PoolLedger,
  stringBytes,
  valueBytes,
} from "../../../engine/queue/pools.ts";
import type { TaskBlock } from "../../../engine/queue/state/block.ts";
import type { DueItem } from "../../../engine/queue/state/due-heap.ts";
import { u32String } from "../../../engine/queue/state/keys.ts";
import type { Queue, QueueLimiter, Rivalry } from "../../../engine/queue/state/queue.ts";
import {
  packedOldest,
  ReadyList,
  type ReadyWindows,
} from "../../../engine/queue/state/ready-list.ts";
import { fairnessKeysIn } from "../../../engine/queue/state/task-record.ts";
import type { Breaker, BreakerRule } from "../breakers/breaker.ts";
import { KeyAllocations, type ShardPosition } from "./allocation/key-state.ts";
import { type Allocation, Ledger, type Permits } from "./allocation/state.ts";
import type { KeyLock } from "./key-lock.ts";
import { type KeyOverride, keyRuleOf } from "./key-override.ts";
import type { ParkedKeys } from "./parking/parked-keys.ts";
import type { RoundRobin } from "./round-robin.ts";
import { type Rate, SlidingWindow, windowEnd } from "./sliding-window.ts";

export const limitPool: Pool = { name: "limits", remedy: "delete limits or their key overrides" };

/** The memory of a `Limit` with its shared pool and its allocation, but without its settings. */
export const limitBytes = 2_300;
/** The memory of a `Limiter` without its keys and weights. */
export const limiterBytes = 1_000;
/** The memory of a key outside its home shard: its pool, key queue, allocation and ledger. */
export const remoteKeyBytes = 2_000;

/** Returns the memory of a key's override with its pool; 0 for none. */
export function overrideBytes(key: string, override: KeyOverride | null): number {
  return override === null ? 0 : 500 + stringBytes(key) + valueBytes(override);
}

/**
 * Row prefixes, and what follows them in the row's key:
 * - keyQueue: queue id u32, priority u8, task key
 * - limit: tenant, 0, name
 * - pool: tenant, 0, name, and for the pool of one key: 0, task key
 */
export const limiterPrefixes = { keyQueue: "K", limit: "l", pool: "h" } as const;

/** Idle pools are dropped at multiples of this many ms, so that many are dropped at once. */
const dropStepMs = 1000;

/** The ready task for which a pool saves up rate permits. Serialized as JSON. */
export interface CostlyTask {
  readonly queueId: number;
  readonly priority: number;
  readonly key: string;
  readonly blockKey: string;
  readonly offset: number;
  /** The sequence number of its ready row, which changes whenever the task moves. */
  readonly seq: number;
}

/** Starts the name of the limit that a queue's settings define. No other name can have a `$`. */
export const queueLimitPrefix = "$queue:";

/** Returns the rule of a queue's own limit, or null. One shard has the queue, and so all its permits. */
export function queueLimitOf(settings: QueueSettings | null): LimitRule | null {
  const { maxLeased, maxStarts, startsPeriodSeconds = 1 } = settings ?? {};
  if (maxLeased === undefined && maxStarts === undefined) return null;
  return {
    ...(maxLeased !== undefined && { concurrency: maxLeased }),
    ...(maxStarts !== undefined && { rate: maxStarts, periodSeconds: startsPeriodSeconds }),
  };
}

/** A named limit of a tenant, or a queue's own limit. */
export class Limit {
  readonly tenant: string;
  readonly name: string;
  /** null if queues refer to the limit but it is not defined. It then has no effect. */
  settings: LimitSettings | null = null;
  /** The permits shared by all tasks. */
  readonly all: PermitPool;
  /** The pools of keys that have tasks, used permits or an override. */
  readonly keys = new Map<string, PermitPool>();
  /** The limiters of the queues that are subject to this limit. */
  readonly limiters = new Set<Limiter>();
  /** This shard's allocation; null if it has the whole limit, in a cluster with one shard. */
  allocation: Allocation | null = null;
  /** The allocations of all shards. Only the limit's home shard maintains it. */
  ledger = new Ledger();
  /** Not 0 while its concurrencies let no task start (recount.ts). Each change gets a higher number. */
  recount = 0;
  /** The keys that are recounted alone, each with a settings version that implies its override. */
  readonly keyRecounts = new Map<string, number>();
  /** The allocations and ledgers of single keys. */
  readonly keyAllocations: KeyAllocations;
  /** The pools in `keys` whose home is another shard. */
  readonly remotePools = new Set<PermitPool>();
  /** The number of keys with an override. */
  overrides = 0;
  readonly memory: PoolLedger;

  constructor(tenant: string, name: string, home: ShardPosition, memory: PoolLedger) {
    this.memory = memory;
    this.tenant = tenant;
    this.name = name;
    this.keyAllocations = new KeyAllocations(home);
    this.all = new PermitPool(this, null);
  }

  /** Whether it is a queue's own limit, which only the queue's settings change. */
  get isOfQueue(): boolean {
    return this.name.startsWith(queueLimitPrefix);
  }

  /** The permits of all shards together; Infinity = unlimited. */
  get total(): Permits {
    return totalPermitsOf(this.settings ?? {});
  }

  /** Whether its tasks may run in several shards. With a `queueHome`, one shard has them all. */
  get spansShards(): boolean {
    const { allocation, limiters, keyAllocations } = this;
    return (allocation?.shards ?? 1) > 1 && limiters.size > 0 && keyAllocations.queueHome < 0;
  }

  /** Returns the effective rule for a key. */
  keyRule(key: string): LimitRule {
    return this.keys.get(key)?.rule ?? this.settings?.perKey ?? {};
  }
}

/** Returns what `KeyAllocations.queueHome` must be for a limit of these queues. */
export function queueHomeOf(
  tenant: string,
  queues: readonly Pick<Queue, "name" | "settings">[],
  shards: number,
): number {
  let home = -1;
  for (const queue of shards === 1 ? [] : queues) {
    const own = requiredShardOf(tenant, queue.name, queue.settings, shards);
    if (own === null || (home >= 0 && home !== own)) return -1;
    home = own;
  }
  return home;
}

/** Returns the permits that a rule allows; Infinity = unlimited. */
export function totalPermitsOf(rule: LimitRule): Permits {
  return { tasks: rule.concurrency ?? Number.POSITIVE_INFINITY, permits: permitsOf(rule) };
}

/** A pool or a circuit breaker. A task can be claimed only if each of its sources has a permit. */
export interface PermitSource {
  /** Whether no task may start. */
  readonly isBlocked: boolean;
  /** See `PermitPool.fits`. */
  fits(plan: number, cost: number, nowMs: number): boolean;
  reserve(cost: number): void;
}

/**
 * Permits to start tasks. A concurrency permit is held for as long as the handler may run. A rate
 * permit stays in the sliding window after it is used. The pool is blocked while it has too few
 * permits for the next task, and claims skip the tasks that wait for a blocked pool.
 */
export class PermitPool implements DueItem, PermitSource {
  readonly limit: Limit;
  /** null for the pool that all tasks share. */
  readonly key: string | null;
  /** The last claim that has used it; see `Limiter.lastToken`. */
  lastToken = 0;
  lastQueue: Queue | null = null;
  /** The concurrency limit and the rate permits. For a shared limit, this shard's allocation. */
  tasks = Number.POSITIVE_INFINITY;
  permits = Number.POSITIVE_INFINITY;
  /** The rate over all shards. */
  rate: Rate = { permits: Number.POSITIVE_INFINITY, windowMs: 0, graceMs: 0 };
  /** The number of current leases, and of revoked ones whose handlers may still be running. */
  leased = 0;
  readonly window = new SlidingWindow();
  /** The rate permits that the next task needs. */
  need = 1;
  /** That task, if it needs more than one. */
  savesFor: CostlyTask | null = null;
  isBlocked = false;
  /** The key queues of this pool's key; empty for the pool that all tasks share. */
  keyQueues: KeyQueue[] = [];
  /** Whether the store has a row for this pool. */
  isSaved = false;
  /** The queue time at which the pool is unblocked or can be dropped, in ms. */
  dueMs = 0;
  heapAt = -1;
  private ownRule: KeyOverride | null = null;
  /** The id of the claim that is being planned, and the permits that it has not reserved yet. */
  private plan = 0;
  private tasksLeft = 0;
  private permitsLeft = 0;
  /** The cost of the first task that the planned claim could not take; 0 = none. */
  private shortfall = 0;

  constructor(limit: Limit, key: string | null) {
    this.limit = limit;
    this.key = key;
    if (key !== null && limit.keyAllocations.isRemote(key)) limit.remotePools.add(this);
  }

  get rowKey(): string {
    const { tenant, name } = this.limit;
    const key = this.key === null ? "" : `\0${this.key}`;
    return `${limiterPrefixes.pool + tenant}\0${name}${key}`;
  }

  get override(): KeyOverride | null {
    return this.ownRule;
  }

  set override(override: KeyOverride | null) {
    const { limit, ownRule } = this;
    const key = this.key ?? "";
    const bytes = overrideBytes(key, override) - overrideBytes(key, ownRule);
    limit.memory.charge(limitPool, limit.tenant, bytes);
    limit.overrides += (override ? 1 : 0) - (ownRule ? 1 : 0);
    this.ownRule = override;
    this.applyRule();
  }

  /** The effective rule. */
  get rule(): LimitRule {
    const { settings } = this.limit;
    return this.key === null ? (settings ?? {}) : keyRuleOf(this.override, settings?.perKey);
  }

  applyRule(): void {
    const { rule, key, limit } = this;
    const allocation =
      key === null
        ? limit.allocation
        : limit.keyAllocations.localPermits(key, totalPermitsOf(rule));
    this.rate = { permits: permitsOf(rule), windowMs: windowMsOf(rule), graceMs: slackMsOf(rule) };
    const isRateLimited = this.rate.permits < Number.POSITIVE_INFINITY;
    this.permits = isRateLimited
      ? (allocation?.permits ?? this.rate.permits)
      : Number.POSITIVE_INFINITY;
    this.tasks = Number.POSITIVE_INFINITY;
    if (rule.concurrency !== undefined) this.tasks = allocation?.tasks ?? rule.concurrency;
    const isRecounted = limit.recount > 0 || (key !== null && limit.keyRecounts.has(key));
    if (rule.concurrency !== undefined && isRecounted) this.tasks = 0;
    this.need = Math.min(this.need, this.rate.permits);
  }

  get isBounded(): boolean {
    return Math.min(this.tasks, this.permits) < Number.POSITIVE_INFINITY;
  }

  /** Whether the allocator moves the key's permits between shards, for which it must be in memory. */
  get isShared(): boolean {
    const { key, limit } = this;
    return limit.remotePools.has(this) || (key !== null && limit.keyAllocations.ledgers.has(key));
  }

  /** Whether the pool only remembers the used rate permits of a key. */
  get isEvictable(): boolean {
    return this.key !== null && this.keyQueues.length === 0 && !this.override && !this.isShared;
  }

  /** The number of ready tasks with this key, except those whose queue or key is paused. */
  get waiting(): number {
    let waiting = 0;
    for (const { ready, weight, limiter } of this.keyQueues) {
      if (weight > 0 && !limiter.queue.paused) waiting += ready;
    }
    return waiting;
  }

  /** The number of tasks of cost 1 that may start now. */
  get free(): number {
    return Math.max(0, Math.min(this.tasks - this.leased, this.permits - this.window.total));
  }

  /**
   * Returns when the pool returns a permit, is unblocked or can be dropped; Infinity if time alone
   * changes nothing.
   * @param isSpent - whether the pool has too few rate permits for the next task
   */
  nextDueMs(isSpent: boolean): number {
    const { window, override } = this;
    let dueMs = Number.POSITIVE_INFINITY;
    // Other shards get the permits beyond this shard's allocation as soon as they expire.
    if (window.total > this.permits) dueMs = window.whenBelow(window.total - 1);
    else if (isSpent && this.need <= this.permits)
      dueMs = window.whenBelow(this.permits - this.need);
    else if (!window.isEmpty) {
      const lastMs = window.lastMs + this.rate.graceMs;
      dueMs = (Math.ceil(lastMs / dropStepMs) + 1) * dropStepMs;
    }
    return override && override.untilMs > 0 ? Math.min(dueMs, override.untilMs) : dueMs;
  }

  /** Frees the rate permits whose window has ended. */
  expire(nowMs: number): void {
    this.window.expire(nowMs, this.rate.graceMs, this.permits);
  }

  /** Consumes rate permits. Returns false if the pool has no rate limit. */
  use(count: number, nowMs: number): boolean {
    if (this.permits === Number.POSITIVE_INFINITY) return false;
    this.expire(nowMs);
    this.window.use(count, this.rate, nowMs);
    return true;
  }

  /**
   * Refunds rate permits that were consumed at `sinceMs`. Returns false if there is no rate limit.
   */
  refund(count: number, sinceMs: number, nowMs: number): boolean {
    if (this.permits === Number.POSITIVE_INFINITY) return false;
    this.expire(nowMs);
    this.window.refund(count, windowEnd(sinceMs, this.rate.windowMs));
    return true;
  }

  /**
   * Returns whether the planned claim may take a task of this cost. This check enforces both the
   * concurrency limit and the rate limit.
   *
   * Once a task is rejected, all later ones are too. Otherwise cheap tasks would keep taking the
   * permits that an expensive one waits for.
   */
  fits(plan: number, cost: number, nowMs: number): boolean {
    if (this.plan !== plan) {
      this.plan = plan;
      this.tasksLeft = this.tasks - this.leased;
      this.permitsLeft = this.permits - this.window.usedAt(nowMs);
      this.shortfall = 0;
    }
    if (this.shortfall > 0) return false;
    // A task that costs more than the whole rate takes all permits. The excess is charged to later
    // periods.
    const need = Math.min(cost, this.rate.permits);
    if (this.tasksLeft >= 1 && this.permitsLeft >= need) return true;
    this.shortfall = this.permitsLeft < need ? need : 1;
    return false;
  }

  /** Reserves the permits of a task that fits. */
  reserve(cost: number): void {
    this.tasksLeft--;
    this.permitsLeft -= cost;
  }

  /** Returns the cost of the task that the planned claim could not take; 0 = none. */
  shortfallOf(plan: number): number {
    return this.plan === plan ? this.shortfall : 0;
  }

  recordClaim(queue: Queue, leaseToken: number): void {
    this.lastToken = leaseToken;
    this.lastQueue = queue;
  }
}

/**
 * The tasks of one key, in one queue and priority. A key queue takes part in its queue's round
 * robin while it has ready tasks that nothing blocks. The key "" stands for the tasks without a
 * key, which stay in the queue's own ready list.
 */
export class KeyQueue {
  /** Replaces the queue id in the keys of this key queue's ready rows. */
  readonly id: number;
  readonly limiter: Limiter;
  readonly priority: number;
  readonly key: string;
  ready = 0;
  /** Includes revoked leases, like `PermitPool.leased`. */
  leased = 0;
  /** The position in the round robin, lowest first; 0 = not in it, or parked. */
  turn = 0;
  /** Whether it is in a list on disk (parking/parked-keys.ts). */
  isParked = false;
  /** Whether every replica has its whole ready list in memory. Set only during a command. */
  isListKnown = false;
  /** The number of tasks taken in the current turn. */
  taken = 0;
  /** The number of ready tasks for which there are permits. */
  available = 0;
  /** The per-key pools of the limits that apply. */
  pools: readonly PermitPool[] = [];
  /** null unless the queue is ordered. */
  lock: KeyLock<KeyQueue> | null = null;
  /** See `Limiter.lastToken`. */
  lastToken = 0;
  /** For `KeyBacklog`, as queue time. Like `lastToken`, they are not stored. */
  sinceMs = 0;
  need = 1;
  packed = "";
  isSaved = false;
  private loaded: ReadyList | null = null;

  constructor(limiter: Limiter, priority: number, key: string, id: number) {
    this.limiter = limiter;
    this.priority = priority;
    this.key = key;
    this.id = id;
  }

  /** The number of tasks per turn; 0 = the key is paused. */
  get weight(): number {
    return this.limiter.weights?.get(this.key) ?? 1;
  }

  /** Whether claims skip this key even if it has ready tasks. */
  get isBlocked(): boolean {
    if (this.lock?.isBlocked) return true;
    return this.weight === 0 || this.sources.some(({ isBlocked }) => isBlocked);
  }

  /** The key's circuit breaker; undefined if there are no recent failures. */
  get breaker(): Breaker | undefined {
    return this.key === "" ? undefined : this.limiter.breakers.get(this.key);
  }

  private get sources(): readonly PermitSource[] {
    const { pools, breaker } = this;
    return breaker ? [...pools, breaker] : pools;
  }

  /** Whether the key queue belongs in the round robin. */
  get isActive(): boolean {
    return this.ready > 0 && !this.isBlocked;
  }

  get hasTurn(): boolean {
    return this.turn > 0 || this.isParked;
  }

  /** Whether it may leave memory while it is parked. */
  get isEvictable(): boolean {
    return this.key !== "" && this.leased === 0 && !this.pools.some((pool) => pool.isShared);
  }

  /** Returns the key queue's ready list, and creates it if it is not in memory. */
  list(windows: ReadyWindows): ReadyList {
    let { loaded } = this;
    if (loaded === null) {
      loaded = new ReadyList(this, this.priority, windows, this.ready === 0);
      if (this.packed !== "") loaded.unpack(this.packed);
      this.packed = "";
      this.loaded = loaded;
    }
    loaded.isUsed = true;
    return loaded;
  }

  get listInMemory(): ReadyList | null {
    return this.loaded;
  }

  forgetList(): void {
    this.loaded = null;
    this.limiter.evictedWithList.delete(this.id);
  }

  get rowKey(): string {
    return (
      limiterPrefixes.keyQueue +
      u32String(this.limiter.queue.id) +
      keyQueueName(this.priority, this.key)
    );
  }
}

/** Implements `Limiter.share` (sharing.ts). */
type ShareOf = (limiter: Limiter, rivalry: Rivalry, skippedKeys?: string[]) => number;

/** The maximum number of key queues examined to find a queue's oldest ready task. */
const keyQueuesExaminedMax = 100;

const zeros: readonly number[] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

export class Limiter implements QueueLimiter {
  readonly queue: Queue;
  limits: readonly Limit[] = [];
  /** The pools from which every task of the queue needs a permit. */
  pools: readonly PermitPool[] = [];
  /** The key queues in memory, by `keyQueueName`. */
  readonly keyQueues = new Map<string, KeyQueue>();
  /** By priority; null where no task has a key. */
  readonly roundRobins: (RoundRobin<KeyQueue> | null)[] = zeros.map(() => null);
  /** By priority; null where no key is parked. */
  readonly parked: (ParkedKeys | null)[] = zeros.map(() => null);
  /** A cache, by id: evicted key queues, for as long as `ReadyWindows` keeps their ready lists. */
  readonly evictedWithList = new Map<number, KeyQueue>();
  /** The round-robin weights of the keys for which one is set. */
  weights: ReadonlyMap<string, number> | null = null;
  breakerRule: BreakerRule | null = null;
  /** By key; "" is the breaker of the whole queue. */
  readonly breakers = new Map<string, Breaker>();
  /** By key, if the queue is ordered. */
  locks: Map<string, KeyLock<KeyQueue>> | null = null;
  /** By priority, the number of ready tasks that no per-key limit or breaker is known to block. */
  readonly available: number[] = [...zeros];
  /** Bit p is set while tasks of priority p can be claimed. */
  claimable = 0;
  /** Describe the last claim, to share permits fairly. Not stored, so `apply` must not read them. */
  lastToken = 0;
  lastStartMs = 0;
  lastCost = 1;
  /** Item k counts the ready tasks that cost more than 2^(k-1) and at most 2^k. Not stored either. */
  private readonly costCounts: number[] = [];
  /** Caches the last lookup, since a claim makes four per block. Always an item of `keyQueues`. */
  private lastKeyQueue: KeyQueue | undefined;
  private readonly shareOf: ShareOf;

  constructor(queue: Queue, shareOf: ShareOf) {
    this.shareOf = shareOf;
    this.queue = queue;
    for (const [priority, count] of queue.ready.entries()) {
      this.available[priority] = count;
      if (count > 0 && !queue.paused) this.claimable |= 1 << priority;
    }
  }

  /** @param count - the number of tasks with that cost that have become ready; negative if they have left */
  countCost(cost: number, count: number): void {
    const k = Math.ceil(Math.log2(cost));
    // A task that was ready before this limiter existed is not counted.
    this.costCounts[k] = Math.max(0, (this.costCounts[k] ?? 0) + count);
  }

  /** An upper bound of the costs that `countCost` knows. */
  get peakCost(): number {
    return (
      2 **
      Math.max(
        0,
        this.costCounts.findLastIndex((count) => count > 0),
      )
    );
  }

  keyQueueOf(priority: number, key: string): KeyQueue | undefined {
    const isLast = this.lastKeyQueue?.key === key && this.lastKeyQueue.priority === priority;
    if (!isLast) this.lastKeyQueue = this.keyQueues.get(keyQueueName(priority, key));
    return this.lastKeyQueue;
  }

  deleteKeyQueue({ priority, key }: KeyQueue): void {
    this.keyQueues.delete(keyQueueName(priority, key));
    this.lastKeyQueue = undefined;
  }

  /** Returns the key queues of a key, at most one per priority. */
  keyQueuesOf(key: string): readonly KeyQueue[] {
    const all = key === "" ? [] : zeros.map((_, p) => this.keyQueues.get(keyQueueName(p, key)));
    return all.filter((keyQueue) => keyQueue !== undefined);
  }

  get isBlocked(): boolean {
    // An idle limiter is dropped, and could not unblock its queue afterwards.
    if (this.queue.awaitsPositions && !this.isIdle) return true;
    return this.breakers.get("")?.isBlocked === true || this.pools.some((pool) => pool.isBlocked);
  }

  /** Returns the sources from which a task needs a permit. @param keyQueue - null = no key */
  permitSourcesOf(keyQueue: KeyQueue | null): readonly PermitSource[] {
    if (this.breakers.size === 0 && !keyQueue?.pools.length) {
      return keyQueue?.lock ? [...this.pools, keyQueue.lock] : this.pools;
    }
    const own = [this.breakers.get(""), keyQueue?.breaker, keyQueue?.lock ?? undefined];
    return [...this.pools, ...(keyQueue?.pools ?? []), ...own.filter((one) => one !== undefined)];
  }

  remoteKeyGrowth(records: Buffer | undefined): number {
    let bytes = 0;
    for (const { settings, keys, keyAllocations } of this.limits) {
      if (settings?.perKey === undefined) continue;
      if (records === undefined) bytes += remoteKeyBytes;
      for (const key of records ? fairnessKeysIn(records) : [])
        if (keyAllocations.isRemote(key) && !keys.has(key)) bytes += remoteKeyBytes;
    }
    return bytes;
  }

  get open(): readonly number[] {
    return this.isBlocked ? zeros : this.available;
  }

  get openTotal(): number {
    if (this.isBlocked) return 0;
    let total = 0;
    for (const count of this.available) total += count;
    for (const pool of this.pools) total = Math.min(total, pool.free);
    return Math.min(total, this.breakers.get("")?.free ?? total);
  }

  get keyCount(): number {
    let count = 0;
    for (let p = 0; p < 10; p++) {
      count += (this.roundRobins[p]?.size ?? 0) + (this.parked[p]?.waiting.size ?? 0);
    }
    return count;
  }

  get isLimited(): boolean {
    const own = this.breakers.get("");
    // Any key's breaker counts, because finding one that is not closed would take a scan.
    if (this.breakers.size > (own?.untilMs === 0 ? 1 : 0)) return true;
    return this.limits.some(({ settings }) => settings !== null);
  }

  get lastSharedToken(): number {
    return this.limits.reduce((last, { all }) => Math.max(last, all.lastToken), 0);
  }

  share(rivalry: Rivalry, skippedKeys?: string[]): number {
    return this.shareOf(this, rivalry, skippedKeys);
  }

  heldBy(priority: number, key: string): string {
    const own = this.keyQueues.get(keyQueueName(priority, key))?.pools ?? [];
    const pool = [...this.pools, ...own].find(({ isBlocked }) => isBlocked);
    return pool?.limit.name ?? this.parked[priority]?.limitOf(key) ?? "";
  }

  get heldByBreakers(): number {
    if (this.breakers.get("")?.isBlocked) return this.queue.readyTotal;
    let count = 0;
    for (const { key, isBlocked } of this.breakers.values()) {
      if (isBlocked) for (const { ready } of this.keyQueuesOf(key)) count += ready;
    }
    return count;
  }

  trippedBreakers(): readonly Breaker[] {
    return [...this.breakers.values()].filter(({ untilMs }) => untilMs > 0);
  }

  listIds(priority: number): readonly number[] {
    const ids = [this.queue.id];
    for (const { id } of this.firstKeyQueues(priority)) if (id !== this.queue.id) ids.push(id);
    const next = this.nextParked(priority);
    return next === 0 || next === this.queue.id ? ids : [...ids, next];
  }

  oldestReady(priority: number): number | undefined {
    if (this.nextParked(priority) !== 0) return undefined;
    let oldest: number | undefined;
    for (const keyQueue of this.firstKeyQueues(priority)) {
      const { queue } = this;
      const list = keyQueue.key === "" ? queue.listOf(priority) : keyQueue.listInMemory;
      const since = keyQueue.packed === "" ? list?.oldestReadyAt : packedOldest(keyQueue.packed);
      if (since === undefined) return undefined;
      oldest = Math.min(oldest ?? since, since);
    }
    return oldest;
  }

  /** Returns the id of the first parked key if it is among the next keys; otherwise 0. */
  private nextParked(priority: number): number {
    const isNear = (this.roundRobins[priority]?.size ?? 0) < keyQueuesExaminedMax;
    return isNear ? (this.parked[priority]?.waiting.head ?? 0) : 0;
  }

  *firstKeyQueues(priority: number): Iterable<KeyQueue> {
    let left = keyQueuesExaminedMax;
    for (const keyQueue of this.roundRobins[priority]?.values() ?? []) {
      if (left-- === 0) return;
      yield keyQueue;
    }
  }

  get isIdle(): boolean {
    const { limits, keyQueues, weights, breakerRule } = this;
    return limits.length === 0 && keyQueues.size === 0 && weights === null && breakerRule === null;
  }
}

export function keyQueueName(priority: number, key: string): string {
  return String.fromCharCode(priority) + key;
}

export function limitKey(tenant: string, name: string): string {
  return `${tenant}\0${name}`;
}

/** Returns the shard that keeps the ledger of a limit. */
export function homeOfLimit(tenant: string, name: string, shards: number): number {
  return fnvModOfString(limitKey(tenant, name), shards);
}

/** Returns the rate permits that each task of the block consumes. */
export function costOf({ rules }: TaskBlock): number {
  return rules === null ? 1 : (rules.fields.cost ?? 1);
}

/** Returns the rate permits that a task's claim consumes. Those of a resumed task were charged before. */
export function chargeOf(block: TaskBlock, offset: number): number {
  return block.isResumed(offset) ? 0 : costOf(block);
}

/** Orders the key queues that join a round robin at the same time. */
export function compareKeyQueues(a: KeyQueue, b: KeyQueue): number {
  const order = a.limiter.queue.id - b.limiter.queue.id || a.priority - b.priority;
  return order || (a.key < b.key ? -1 : 1);
}
