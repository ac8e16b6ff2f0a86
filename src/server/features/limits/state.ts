/**
 * The limits, limiters and breakers of one shard: the implementation of engine/queue/limiters.ts. Claims
 * are checked against them in claim-planner.ts.
 *
 * Commands only mark what they changed. After each command, `refresh` recomputes what can be
 * claimed: first pools, then the key queues that use them, then queues. The result therefore
 * depends on the state alone, not on the order of events.
 */

import type { LimitSettings } from "../../../common/base/limit-rules.ts";
import { type QueueSettings, weightsOf } from "../../../common/base/task/queue-settings.ts";
import type { ActiveState } from "../../../engine/queue/active-state.ts";
import type {
  KeyQueueRebuilder,
  LeaseOutcome,
  LimiterHost,
  Limiters,
  MissingLimit,
} from "../../../engine/queue/limiters.ts";
import { queuePool, remoteKeyPool, TenantCounts, valueBytes } from "../../../engine/queue/pools.ts";
import { col, type TaskBlock, taskState } from "../../../engine/queue/state/block.ts";
import { DueHeap } from "../../../engine/queue/state/due-heap.ts";
import { clearClaimable, type Queue, setClaimable } from "../../../engine/queue/state/queue.ts";
import type { ReadyList } from "../../../engine/queue/state/ready-list.ts";
import type { ClaimPlan, QueueWalker } from "../../../engine/queue/state/ready-walker.ts";
import { breakerRuleOf } from "../breakers/breaker.ts";
import { Breakers } from "../breakers/state.ts";
import { type Counting, noPermits } from "./allocation/key-state.ts";
import { dropKeys, recordRunningTasks, saveAllocation, saveKey } from "./allocation/rows.ts";
import { type Allocation, Ledger } from "./allocation/state.ts";
import { LimitedClaim } from "./claim-planner.ts";
import { KeyLock } from "./key-lock.ts";
import { type KeyOverride, withoutExpired } from "./key-override.ts";
import {
  type CostlyTask,
  chargeOf,
  compareKeyQueues,
  costOf,
  homeOfLimit,
  KeyQueue,
  keyQueueName,
  Limit,
  Limiter,
  limitBytes,
  limiterBytes,
  limitKey,
  limitPool,
  PermitPool,
  queueHomeOf,
  queueLimitOf,
  queueLimitPrefix,
  remoteKeyBytes,
} from "./limiter.ts";
import { EvictedPools } from "./parking/evicted-pools.ts";
import { firstKeyQueueId, parkedRowKey } from "./parking/parked-keys.ts";
import { Parking } from "./parking/parking.ts";
import { KeyTimers } from "./parking/timers.ts";
import { KeyQueueRebuild } from "./rebuild.ts";
import { RoundRobin } from "./round-robin.ts";
import { type KeyQueueRow, putRow } from "./rows.ts";
import { shareOf, topPriority } from "./sharing.ts";

export class ShardLimiters implements Limiters, ActiveState {
  dueMs = Number.POSITIVE_INFINITY;
  isChanged = false;
  unsavedRows = 0;
  /** By `limitKey`. */
  readonly limits = new Map<string, Limit>();
  /** The limits that have settings. */
  readonly defined = new TenantCounts();
  /** The pools that save up rate permits for a costly task. */
  readonly saving = new Set<PermitPool>();
  /** The id of the last planned claim. */
  private plans = 0;
  private readonly host: LimiterHost;
  private readonly byQueue = new Map<Queue, Limiter>();
  readonly keyQueueIds = new Set<number>();
  private readonly due = new DueHeap<PermitPool>();
  readonly breakers: Breakers;
  readonly timers: KeyTimers;
  readonly parking: Parking;
  readonly evictedPools: EvictedPools;
  /**
   * Changed since the last `refresh`. They are replaced, because `clear` would allocate in the old
   * generation after every command.
   */
  private pools = new Set<PermitPool>();
  private keyQueues = new Set<KeyQueue>();
  private limiters = new Set<Limiter>();
  /** Changed since the last checkpoint. */
  private readonly unsaved = new Set<KeyQueue | PermitPool>();

  constructor(host: LimiterHost) {
    this.host = host;
    this.breakers = new Breakers(host, this);
    this.timers = new KeyTimers(host);
    this.parking = new Parking(host, this, this.timers);
    this.evictedPools = new EvictedPools(host, this.timers);
  }

  get keyQueueCount(): number {
    return this.keyQueueIds.size;
  }

  /** The next queue time at which a pool or breaker is due, in ms; Infinity = none. */
  get nextMs(): number {
    return Math.min(this.due.first?.dueMs ?? Number.POSITIVE_INFINITY, this.breakers.nextMs);
  }

  /** Returns all limiters, in no particular order. */
  all(): Iterable<Limiter> {
    return this.byQueue.values();
  }

  limiterOf(queue: Queue): Limiter | undefined {
    return this.byQueue.get(queue);
  }

  private getOrCreate(queue: Queue): Limiter {
    let limiter = this.byQueue.get(queue);
    if (!limiter) {
      this.host.activate(this);
      limiter = new Limiter(queue, shareOf);
      this.byQueue.set(queue, limiter);
      queue.limiter = limiter;
      this.host.memory.charge(queuePool, queue.tenant.name, limiterBytes);
    }
    return limiter;
  }

  // Task events

  /** Returns a key queue, which may have been evicted; null if no task of that priority has a key. */
  private loadKeyQueue(queue: Queue, priority: number, key: string): KeyQueue | null {
    const limiter = this.byQueue.get(queue);
    if (!limiter) return null;
    return limiter.keyQueueOf(priority, key) ?? this.parking.load(limiter, priority, key) ?? null;
  }

  listOf(queue: Queue, priority: number, key: string): ReadyList | null {
    const keyQueue = this.loadKeyQueue(queue, priority, key);
    return keyQueue === null || keyQueue.key === "" ? null : keyQueue.list(this.host.windows);
  }

  listIdOf(queue: Queue, priority: number, key: string): number {
    const limiter = this.byQueue.get(queue);
    return (limiter?.keyQueueOf(priority, key) ?? limiter?.parked[priority]?.find(key) ?? queue).id;
  }

  createWalker(plan: ClaimPlan, queue: Queue, priority: number): QueueWalker {
    plan.limited ??= new LimitedClaim(this.host, this, ++this.plans);
    return (plan.limited as LimitedClaim).createWalker(this.getOrCreate(queue), priority);
  }

  openKeyQueue(queue: Queue, priority: number, key: string): void {
    if (key === "" || this.loadKeyQueue(queue, priority, key)) return;
    this.addKeyQueue(this.getOrCreate(queue), priority, key);
  }

  private addKeyQueue(limiter: Limiter, priority: number, key: string): KeyQueue {
    const { queue } = limiter;
    let roundRobin = limiter.roundRobins[priority] ?? null;
    if (roundRobin === null) {
      roundRobin = new RoundRobin();
      limiter.roundRobins[priority] = roundRobin;
      // Tasks without a key take part in the round robin too.
      const unkeyed = new KeyQueue(limiter, priority, "", queue.id);
      unkeyed.ready = queue.ready[priority] as number;
      limiter.keyQueues.set(keyQueueName(priority, ""), unkeyed);
      limiter.available[priority] = 0;
      this.markChanged(unkeyed);
    }
    const keyQueue = new KeyQueue(limiter, priority, key, this.nextKeyQueueId());
    keyQueue.sinceMs = this.host.counters.timeMs;
    roundRobin.users++;
    this.attach(keyQueue);
    this.parking.touch(keyQueue, true);
    return keyQueue;
  }

  /** Adds a key queue to memory. */
  attach(keyQueue: KeyQueue): void {
    keyQueue.limiter.keyQueues.set(keyQueueName(keyQueue.priority, keyQueue.key), keyQueue);
    this.keyQueueIds.add(keyQueue.id);
    this.join(keyQueue);
  }

  private nextKeyQueueId(): number {
    const { host } = this;
    const seq = host.nextSeq();
    // Only ids that have wrapped around can meet that of an evicted key queue.
    const isTaken = (id: number) =>
      this.keyQueueIds.has(id) || (seq >= firstKeyQueueId && host.readRow(parkedRowKey(id, 0)));
    let id = firstKeyQueueId + (seq % firstKeyQueueId);
    while (isTaken(id)) id = id + 1 === 2 * firstKeyQueueId ? firstKeyQueueId : id + 1;
    return id;
  }

  readyChanged(block: TaskBlock, priority: number, key: string, count: number): void {
    const limiter = this.byQueue.get(block.queue);
    if (!limiter) return;
    const keyQueue = this.loadKeyQueue(block.queue, priority, key);
    if (costOf(block) > 1) limiter.countCost(costOf(block), count);
    if (this.saving.size > 0) {
      for (const pool of [...limiter.pools, ...(keyQueue?.pools ?? [])]) {
        if (pool.savesFor && isDisplaced(pool.savesFor, block, priority, count))
          this.stopSaving(pool);
      }
    }
    if (keyQueue === null) {
      (limiter.available[priority] as number) += count;
      this.markLimiter(limiter);
      return;
    }
    keyQueue.ready += count;
    this.markChanged(keyQueue);
    this.parking.touch(keyQueue);
  }

  /** Leases always count toward the block's priority, even for a task whose priority was changed. */
  leasedChanged(of: Pick<TaskBlock, "queue" | "priority">, key: string, count: number): void {
    const limiter = this.byQueue.get(of.queue);
    if (!limiter) return;
    const keyQueue = limiter.keyQueueOf(of.priority, key);
    for (const pool of limiter.pools) this.lease(pool, count);
    if (!keyQueue || keyQueue.key === "") return;
    keyQueue.leased += count;
    if (count < 0) this.parking.touch(keyQueue);
    for (const other of keyQueue.lock?.keyQueues ?? []) this.markChanged(other);
    this.markChanged(keyQueue);
    for (const pool of keyQueue.pools) this.lease(pool, count);
  }

  private lease(pool: PermitPool, count: number): void {
    pool.leased += count;
    this.markPool(pool);
  }

  /** Returns the pools from which the block's tasks with this key take permits. */
  private poolsOf({ queue, priority }: TaskBlock, key: string): readonly PermitPool[] {
    const limiter = this.byQueue.get(queue);
    const ofQueue = limiter?.pools ?? [];
    const ofKey = limiter?.keyQueueOf(priority, key)?.pools ?? [];
    return ofKey.length === 0 ? ofQueue : [...ofQueue, ...ofKey];
  }

  tasksStarted(block: TaskBlock, key: string, count: number, offset: number): void {
    const { timeMs } = this.host.counters;
    const leaseToken = block.get(col.TOKEN, offset);
    const limiter = this.byQueue.get(block.queue);
    // The lease counts toward the block's priority, whose key queue may not exist if the task's
    // priority was changed.
    if (block.hasOptionalColumns) this.openKeyQueue(block.queue, block.priority, key);
    if (limiter && limiter.breakers.size > 0) this.breakers.started(limiter, key, leaseToken);
    if (limiter && limiter.limits.length > 0) {
      limiter.lastToken = leaseToken;
      for (const limit of limiter.limits) limit.all.recordClaim(block.queue, leaseToken);
      limiter.lastStartMs = timeMs;
      limiter.lastCost = costOf(block);
      const keyQueue = limiter.keyQueueOf(block.priority, key);
      if (keyQueue) {
        keyQueue.lastToken = leaseToken;
        for (const pool of keyQueue.pools) pool.recordClaim(block.queue, leaseToken);
        keyQueue.sinceMs = timeMs;
        keyQueue.need = 1;
      }
    }
    const charge = count * chargeOf(block, offset);
    if (charge === 0) return;
    for (const pool of this.poolsOf(block, key)) {
      if (pool.use(charge, timeMs)) this.markPool(pool);
    }
  }

  correctCost(block: TaskBlock, offset: number, cost: number): void {
    const { timeMs } = this.host.counters;
    const more = cost - costOf(block);
    // When a resumed task was charged is no longer known, so there is no window to refund to.
    if (more === 0 || (more < 0 && block.isResumed(offset))) return;
    const sinceMs = block.get(col.UPDATED, offset);
    for (const pool of this.poolsOf(block, block.fairnessKeyOf(offset))) {
      const isRateLimited = more > 0 ? pool.use(more, timeMs) : pool.refund(-more, sinceMs, timeMs);
      if (isRateLimited) this.markPool(pool);
    }
  }

  throttle({ tenant, name }: Queue, delayMs: number, resetsStarts: boolean): void {
    const pool = this.limits.get(limitKey(tenant.name, queueLimitPrefix + name))?.all;
    if (pool?.rule.rate === undefined) return;
    if (resetsStarts) pool.window.clear();
    pool.window.blockUntil(delayMs === 0 ? 0 : this.host.counters.timeMs + delayMs);
    this.markPool(pool);
  }

  leaseEnded(queue: Queue, key: string, leaseToken: number, attempt: LeaseOutcome): void {
    const limiter = this.byQueue.get(queue);
    if (limiter && limiter.breakerRule !== null)
      this.breakers.ended(limiter, key, leaseToken, attempt);
  }

  /** Records that a claim stopped because this pool had too few permits. */
  recordShortfall(pool: PermitPool, plan: number, task: CostlyTask): void {
    const need = pool.shortfallOf(plan);
    if (need === 0) return;
    pool.need = need;
    for (const limiter of need > 1 ? pool.limit.limiters : [])
      if (limiter.queue.id === task.queueId) limiter.lastCost = need;
    // The pool forgets its need once it has the permits, while the task may lack those of another.
    for (const keyQueue of pool.keyQueues) {
      if (keyQueue.limiter.queue.id === task.queueId && keyQueue.priority === task.priority)
        keyQueue.need = Math.max(keyQueue.need, need);
    }
    pool.savesFor = task;
    this.markPool(pool);
  }

  /** Forgets the pool's costly task. If that task is still first, the next claim finds it again. */
  stopSaving(pool: PermitPool): void {
    pool.need = 1;
    for (const keyQueue of pool.keyQueues) keyQueue.need = 1;
    pool.savesFor = null;
    this.markPool(pool);
  }

  private stopSavingFor({ id }: Queue): void {
    for (const pool of this.saving) if (pool.savesFor?.queueId === id) this.stopSaving(pool);
  }

  /** Forgets the limit's costly tasks of a lower priority, which are no longer next. */
  private stopSavingBelow(limit: Limit, priority: number): void {
    for (const pool of this.saving) {
      if (pool.limit === limit && pool.savesFor && pool.savesFor.priority < priority)
        this.stopSaving(pool);
    }
  }

  /** Moves a key queue that has completed its turn to the end of the round robin. */
  endTurn(keyQueue: KeyQueue): void {
    keyQueue.taken = 0;
    this.markChanged(keyQueue);
    if (keyQueue.ready > 0) this.parking.enqueue(keyQueue, false);
  }

  /** See `Parking.unpark`. */
  unpark(limiter: Limiter, priority: number, count: number): number {
    const moved = this.parking.unpark(limiter, priority, count);
    // If all of them are blocked, the claim gets nothing, and another one must continue.
    this.host.events.readyAdded(limiter.queue);
    return moved;
  }

  markChanged(keyQueue: KeyQueue): void {
    this.keyQueues.add(keyQueue);
    this.isChanged = true;
  }

  private markPool(pool: PermitPool): void {
    this.pools.add(pool);
    this.isChanged = true;
  }

  private markLimiter(limiter: Limiter): void {
    this.limiters.add(limiter);
    this.isChanged = true;
  }

  /** Records that a claim ended during a key queue's turn, after `taken` tasks. */
  suspendTurn(keyQueue: KeyQueue, taken: number): void {
    keyQueue.taken = taken;
    this.markChanged(keyQueue);
  }

  // Operator settings

  limit(tenant: string, name: string): Limit {
    const key = limitKey(tenant, name);
    const known = this.limits.get(key);
    if (known) return known;
    this.host.activate(this);
    const limit = new Limit(tenant, name, this.host.home, this.host.memory);
    this.limits.set(key, limit);
    this.host.memory.charge(limitPool, tenant, limitBytes);
    return limit;
  }

  /** @param settings - null deletes the limit */
  setLimit(limit: Limit, settings: LimitSettings | null): void {
    const { tenant, settings: before } = limit;
    this.host.memory.charge(limitPool, tenant, valueBytes(settings) - valueBytes(before));
    if (!limit.isOfQueue) this.defined.add(tenant, (settings ? 1 : 0) - (before ? 1 : 0));
    const isKeyRuleNew =
      JSON.stringify(limit.settings?.perKey) !== JSON.stringify(settings?.perKey);
    if (isKeyRuleNew) for (const limiter of limit.limiters) this.parking.unblockAll(limiter);
    limit.settings = settings;
    for (const pool of [limit.all, ...limit.keys.values()]) {
      // Overrides are deleted with their limit, because they could not be removed afterwards.
      this.setOverride(pool, settings && pool.override);
    }
    for (const { queue } of [...limit.limiters]) this.settingsChanged(queue);
    this.dropLimitIfUnused(limit);
  }

  /** Calls `change`, which changes this shard's allocation for the pool, and updates the pool. */
  reallocate(pool: PermitPool | undefined, change: () => void): void {
    // Expire permits under the old allocation.
    pool?.expire(this.host.counters.timeMs);
    change();
    pool?.applyRule();
    if (pool) this.markPool(pool);
  }

  /** Sets this shard's allocation of a limit. */
  setAllocation(limit: Limit, allocation: Allocation | null): void {
    this.reallocate(limit.all, () => {
      limit.allocation = allocation;
    });
  }

  /**
   * No task starts under a shared limit until its home shard has collected the usage of all shards
   * and allocated the permits again.
   */
  invalidateAllocations(): void {
    const { overlay } = this.host;
    for (const limit of this.limits.values()) {
      this.keyRulesChanged(limit);
      if (!limit.allocation) continue;
      limit.ledger = new Ledger();
      // This and `countAgain` take its place.
      if (limit.recount > 0) this.setRecount(limit, 0);
      for (const key of limit.keyRecounts.keys()) this.setKeyRecount(limit, key, 0);
      this.setAllocation(limit, { ...limit.allocation, tasks: 0, permits: 0 });
      saveAllocation(overlay, limit);
    }
  }

  /**
   * Gives up this shard's allocation for remote keys whose rule has changed. Together with what the
   * other shards have used, it may be more than the new rule allows.
   */
  keyRulesChanged(limit: Limit, keys: Iterable<string> = limit.keyAllocations.parts.keys()): void {
    for (const key of keys) {
      if (!limit.keyAllocations.parts.has(key)) continue;
      this.reallocate(limit.keys.get(key), () => limit.keyAllocations.invalidate(key));
      saveKey(this.host.overlay, limit, key);
    }
  }

  private dropLimitIfUnused(limit: Limit): void {
    const isUsed = limit.settings !== null || limit.limiters.size > 0 || limit.keys.size > 0;
    if (isUsed || !this.limits.delete(limitKey(limit.tenant, limit.name))) return;
    this.host.memory.charge(limitPool, limit.tenant, -limitBytes);
  }

  /** @param override - null removes the key's override */
  override(limit: Limit, key: string, override: KeyOverride | null): void {
    this.setOverride(this.poolOf(limit, key), override);
    // Set order depends on history, and the order of loading decides which keys are parked again.
    for (const limiter of [...limit.limiters].sort((a, b) => a.queue.id - b.queue.id)) {
      for (let priority = 0; priority < 10; priority++) this.parking.load(limiter, priority, key);
    }
    for (const limiter of [...limit.limiters]) {
      this.stopSavingFor(limiter.queue);
      this.relink(limiter.keyQueuesOf(key));
    }
  }

  /** Applies the override and the limit's current settings to the pool and its used permits. */
  private setOverride(pool: PermitPool, override: KeyOverride | null): void {
    const { timeMs } = this.host.counters;
    const before = pool.rate;
    pool.expire(timeMs);
    pool.override = override;
    pool.window.retime(before, pool.rate, timeMs);
    if (pool.savesFor) this.stopSaving(pool);
    this.markPool(pool);
  }

  private poolOf(limit: Limit, key: string): PermitPool {
    let pool = limit.keys.get(key);
    if (!pool) {
      pool = new PermitPool(limit, key);
      pool.applyRule();
      limit.keys.set(key, pool);
      if (limit.remotePools.has(pool))
        limit.memory.charge(remoteKeyPool, limit.tenant, remoteKeyBytes);
      if (this.evictedPools.take(pool)) this.markPool(pool);
    }
    return pool;
  }

  /** Returns a key's pool if it has one, and returns an evicted one to memory. */
  findPool(limit: Limit, key: string): PermitPool | undefined {
    const exists = limit.keys.has(key) || this.evictedPools.has(limit, key);
    return exists ? this.poolOf(limit, key) : undefined;
  }

  /** Like `findPool`, for queries: it returns a copy of an evicted pool. */
  peekPool(limit: Limit, key: string): PermitPool | null {
    if (limit.keys.has(key) || !this.evictedPools.has(limit, key))
      return limit.keys.get(key) ?? null;
    const pool = new PermitPool(limit, key);
    pool.applyRule();
    this.evictedPools.read(pool);
    pool.isBlocked = pool.free < 1;
    return pool;
  }

  /** Moves an evictable pool to disk. */
  evictPool(pool: PermitPool): void {
    pool.expire(this.host.counters.timeMs);
    if (!pool.window.isEmpty) this.evictedPools.store(pool);
    if (pool.isSaved) this.host.overlay.remove(pool.rowKey);
    this.unsaved.delete(pool);
    this.due.remove(pool);
    this.dropPool(pool);
  }

  *missingLimits(): Iterable<MissingLimit> {
    for (const { name, settings, limiters } of this.limits.values()) {
      if (settings === null) for (const { queue } of limiters) yield { queue, limit: name };
    }
  }

  settingsGrowth(tenant: string, queue: Queue | undefined, settings: QueueSettings): number {
    const unknown = settings.limits?.filter((name) => !this.limits.has(limitKey(tenant, name)));
    const isOwnNew = queueLimitOf(settings) !== null && !queueLimitOf(queue?.settings ?? null);
    const isNew = !queue?.limiter && needsLimiter(settings);
    return (isNew ? limiterBytes : 0) + ((unknown?.length ?? 0) + Number(isOwnNew)) * limitBytes;
  }

  settingsChanged(queue: Queue): void {
    if (!needsLimiter(queue.settings) && !this.byQueue.has(queue)) return;
    const [ownName, ownRule] = [queueLimitPrefix + queue.name, queueLimitOf(queue.settings)];
    const names = [...(queue.settings?.limits ?? []), ...(ownRule ? [ownName] : [])];
    const weights = weightsOf(queue.settings);
    const rule = breakerRuleOf(queue.settings);
    const limiter = this.getOrCreate(queue);
    this.stopSavingFor(queue);
    limiter.weights = weights;
    const attached = limiter.limits.map(({ name }) => name);
    const isSame =
      JSON.stringify([attached, limiter.breakerRule]) ===
      JSON.stringify([[...new Set(names)], rule]);
    if (!isSame) this.parking.unblockAll(limiter);
    this.breakers.setRule(limiter, rule);
    this.markLimiter(limiter);
    const before = limiter.limits;
    for (const pool of limiter.pools) this.lease(pool, -queue.occupied);
    for (const limit of before) limit.limiters.delete(limiter);
    limiter.limits = [...new Set(names)].map((name) => this.limit(queue.tenant.name, name));
    for (const limit of limiter.limits) limit.limiters.add(limiter);
    limiter.pools = limiter.limits.map(({ all }) => all).filter((pool) => pool.isBounded);
    for (const pool of limiter.pools) this.lease(pool, queue.occupied);
    for (const limit of [...before, ...limiter.limits]) {
      const stays = before.includes(limit) && limit.limiters.has(limiter);
      this.updateQueueHome(
        limit,
        stays || limit.limiters.size > Number(limit.limiters.has(limiter)),
      );
    }
    this.relink(limiter.keyQueues.values());
    for (const limit of limiter.limits) {
      if (before.includes(limit)) continue;
      this.beginRecount(limit);
      this.stopSavingBelow(limit, topPriority(queue.ready));
    }
    for (const limit of before) this.dropLimitIfUnused(limit);
    const own = this.limits.get(limitKey(queue.tenant.name, ownName));
    if (own && JSON.stringify(own.settings) !== JSON.stringify(ownRule))
      this.setLimit(own, ownRule);
  }

  /**
   * Moves the permits of a limit's keys between their home shards and that of its queues.
   * @param keepsQueue - whether some queue was under the limit before, and still is
   */
  private updateQueueHome(limit: Limit, keepsQueue: boolean): void {
    const { keyAllocations, remotePools, memory, tenant } = limit;
    const queues = [...limit.limiters].map(({ queue }) => queue);
    const queueHome = queueHomeOf(tenant, queues, keyAllocations.home.shards);
    if (keyAllocations.queueHome === queueHome) return;
    const { overlay, counters } = this.host;
    for (const pool of limit.keys.values()) pool.expire(counters.timeMs);
    keyAllocations.queueHome = queueHome;
    // At startup the queues are loaded first, and must not change the rows that follow them.
    if (limit.settings) dropKeys(overlay, limit);
    if (limit.allocation && keepsQueue) {
      keyAllocations.counting = "allShards";
      saveKey(overlay, limit, "");
    }
    memory.charge(remoteKeyPool, tenant, -remoteKeyBytes * remotePools.size);
    remotePools.clear();
    for (const [key, pool] of limit.keys) {
      if (keyAllocations.isRemote(key)) remotePools.add(pool);
      if (remotePools.has(pool) && limit.settings && (pool.leased > 0 || !pool.window.isEmpty)) {
        keyAllocations.recordRunning(key);
        saveKey(overlay, limit, key);
      }
    }
    memory.charge(remoteKeyPool, tenant, remoteKeyBytes * remotePools.size);
    this.keyPermitsChanged(limit);
  }

  /** Withholds the permits of this shard's keys, because its lost history may have allocated them. */
  countAgain(): void {
    for (const limit of this.host.home.shards > 1 ? this.limits.values() : []) {
      if (limit.allocation) this.setCounting(limit, "survivingShards");
    }
  }

  /**
   * Lets the keys of this shard use their permits again; see `KeyAllocations.counting`.
   * @param lost - the shards that were not counted
   */
  endCounting(limit: Limit, lost: readonly number[]): void {
    const { counting, home } = limit.keyAllocations;
    if (counting === null || (counting === "allShards" && lost.length > 0)) return;
    this.setCounting(limit, null);
    if (homeOfLimit(limit.tenant, limit.name, home.shards) !== home.shard) return;
    // The ledger of the overall permits is lost too, and allocates none until it has every shard.
    for (const shard of lost)
      limit.ledger.record({ shard, version: 0, target: noPermits, used: noPermits });
    saveAllocation(this.host.overlay, limit);
  }

  private setCounting(limit: Limit, counting: Counting | null): void {
    for (const pool of limit.keys.values()) pool.expire(this.host.counters.timeMs);
    limit.keyAllocations.counting = counting;
    saveKey(this.host.overlay, limit, "");
    this.keyPermitsChanged(limit);
  }

  /** Starts no task under the limit's concurrencies until the running ones are counted (recount.ts). */
  beginRecount(limit: Limit): void {
    const { settings, overrides } = limit;
    const mayHaveConcurrency = settings?.concurrency || settings?.perKey?.concurrency || overrides;
    if (limit.spansShards && mayHaveConcurrency) this.setRecount(limit, this.host.nextSeq());
  }

  /** Like `beginRecount`, for one key. @param version - see `Limit.keyRecounts` */
  beginKeyRecount(limit: Limit, key: string, version: number): void {
    if (!limit.spansShards) return;
    this.setKeyRecount(limit, key, version);
    saveAllocation(this.host.overlay, limit);
  }

  /** The caller saves the allocation. @param version - 0 ends the recount */
  setKeyRecount(limit: Limit, key: string, version: number): void {
    this.reallocate(limit.keys.get(key), () => {
      if (version > 0) limit.keyRecounts.set(key, version);
      else limit.keyRecounts.delete(key);
    });
  }

  setRecount(limit: Limit, recount: number): void {
    this.reallocate(limit.all, () => {
      limit.recount = recount;
    });
    saveAllocation(this.host.overlay, limit);
    this.keyPermitsChanged(limit);
  }

  private keyPermitsChanged(limit: Limit): void {
    for (const pool of limit.keys.values()) {
      pool.applyRule();
      this.markPool(pool);
    }
    const limiters = [...limit.limiters].sort((a, b) => a.queue.id - b.queue.id);
    if (limit.settings) for (const limiter of limiters) this.parking.unblockAll(limiter);
  }

  private relink(keyQueues: Iterable<KeyQueue>): void {
    for (const keyQueue of keyQueues) {
      this.leave(keyQueue);
      this.join(keyQueue);
      recordRunningTasks(this.host.overlay, keyQueue);
    }
  }

  /** Attaches a key queue to the pools of its key. */
  private join(keyQueue: KeyQueue): void {
    this.markChanged(keyQueue);
    if (keyQueue.key === "") return;
    if (keyQueue.limiter.queue.settings?.ordered === true) attachLock(keyQueue);
    const limits = keyQueue.limiter.limits.filter(
      ({ settings, keys }) => settings?.perKey !== undefined || keys.has(keyQueue.key),
    );
    keyQueue.pools = limits.map((limit) => this.poolOf(limit, keyQueue.key));
    for (const pool of keyQueue.pools) {
      pool.keyQueues.push(keyQueue);
      this.lease(pool, keyQueue.leased);
    }
  }

  private leave(keyQueue: KeyQueue): void {
    detachLock(keyQueue);
    for (const pool of keyQueue.pools) {
      pool.keyQueues = pool.keyQueues.filter((other) => other !== keyQueue);
      this.lease(pool, -keyQueue.leased);
    }
    keyQueue.pools = [];
  }

  pauseChanged(queue: Queue): void {
    const limiter = this.byQueue.get(queue);
    if (limiter) this.markLimiter(limiter);
    this.stopSavingFor(queue);
  }

  // Derived state

  /** Frees the permits that are due. */
  beginEntry(): void {
    const { timeMs } = this.host.counters;
    for (let pool = this.due.first; pool && pool.dueMs <= timeMs; pool = this.due.first) {
      this.due.remove(pool);
      this.markPool(pool);
    }
    this.breakers.advanceTime(({ queue }) => this.byQueue.get(queue));
    this.endCommand();
  }

  endCommand(): void {
    this.host.wake(this);
    this.refresh();
    this.isChanged = this.needsRefresh;
    this.dueMs = this.nextMs;
    this.unsavedRows = this.unsaved.size + this.breakers.unsavedRows + this.parking.unsavedRows;
  }

  private get needsRefresh(): boolean {
    const changed = this.pools.size + this.keyQueues.size + this.limiters.size;
    return changed > 0 || this.breakers.hasChanged;
  }

  /** Recomputes which tasks can be claimed. */
  refresh(): void {
    if (this.needsRefresh) this.refreshAll();
  }

  /** Returns the key queues that joined or left their round robin. */
  private refreshAll(): readonly KeyQueue[] {
    // A claim unparks keys before it is applied, and may then wait for rows.
    this.host.wake(this);
    for (const [{ key }, limiter] of this.breakers.refresh()) {
      this.markLimiter(limiter);
      for (const keyQueue of limiter.keyQueuesOf(key)) this.markChanged(keyQueue);
    }
    for (const pool of this.pools) this.refreshPool(pool);
    if (this.pools.size > 0) this.pools = new Set();
    const moved: KeyQueue[] = [];
    for (const keyQueue of this.keyQueues) {
      const hadTurn = keyQueue.hasTurn;
      if (this.refreshKeyQueue(keyQueue) !== hadTurn) moved.push(keyQueue);
      if (keyQueue.isParked && keyQueue.isEvictable) this.parking.evict(keyQueue);
    }
    this.keyQueues = new Set();
    // Set order depends on history, which differs on a replica that has restarted.
    if (moved.length > 1) moved.sort(compareKeyQueues);
    for (const keyQueue of moved) {
      if (keyQueue.isActive && keyQueue.limiter.roundRobins[keyQueue.priority])
        this.parking.enqueue(keyQueue, true);
    }
    this.parking.parkBlocked();
    for (const limiter of this.limiters) this.refreshLimiter(limiter);
    this.limiters = new Set();
    return moved;
  }

  /** @param expireMs - the queue time up to which permits are freed */
  private refreshPool(pool: PermitPool, expireMs = this.host.counters.timeMs): void {
    const { timeMs } = this.host.counters;
    const { window, override, key, limit } = pool;
    pool.expire(expireMs);
    if (override && override.untilMs > 0 && override.untilMs <= timeMs) {
      this.setOverride(pool, withoutExpired(override, timeMs));
      if (key !== null) this.keyRulesChanged(limit, [key]);
    }
    const wasBlocked = pool.isBlocked;
    const isSpent = pool.permits - window.total < pool.need;
    pool.isBlocked = isSpent || pool.leased >= pool.tasks;
    if (!pool.isBlocked) pool.need = 1;
    if (pool.need > 1) this.saving.add(pool);
    else {
      pool.savesFor = null;
      this.saving.delete(pool);
    }
    for (const keyQueue of pool.keyQueues) this.markChanged(keyQueue);
    if (key === null && wasBlocked !== pool.isBlocked) {
      for (const limiter of limit.limiters) this.markLimiter(limiter);
    }
    const dueMs = pool.nextDueMs(isSpent);
    if (dueMs === Number.POSITIVE_INFINITY) this.due.remove(pool);
    else this.due.set(pool, dueMs);
    this.unsaved.add(pool);
    this.dropPoolIfIdle(pool);
  }

  /** Drops the pool of a key that has no tasks, no used permits and no override. */
  private dropPoolIfIdle(pool: PermitPool): void {
    const { key, keyQueues, window, override } = pool;
    if (key === null) return;
    if (keyQueues.length === 0 && window.isEmpty && !override) this.dropPool(pool);
    else if (pool.isEvictable) this.evictedPools.idle.add(pool);
    else this.evictedPools.idle.delete(pool);
  }

  private dropPool(pool: PermitPool): void {
    const { key, limit } = pool;
    this.evictedPools.idle.delete(pool);
    limit.keys.delete(key ?? "");
    if (limit.remotePools.delete(pool))
      limit.memory.charge(remoteKeyPool, limit.tenant, -remoteKeyBytes);
    this.saving.delete(pool);
    this.dropLimitIfUnused(limit);
  }

  /** Returns whether the key queue belongs in the round robin. */
  private refreshKeyQueue(keyQueue: KeyQueue): boolean {
    const { limiter, priority, key, isActive } = keyQueue;
    const roundRobin = limiter.roundRobins[priority] ?? null;
    // The key queue was dropped together with its round robin.
    if (roundRobin === null) return keyQueue.hasTurn;
    this.markLimiter(limiter);
    this.unsaved.add(keyQueue);
    let open = isActive ? keyQueue.ready : 0;
    for (const pool of keyQueue.pools) open = Math.min(open, pool.free);
    open = Math.min(open, keyQueue.breaker?.free ?? open, keyQueue.lock ? 1 : open);
    (limiter.available[priority] as number) += open - keyQueue.available;
    keyQueue.available = open;
    if (!isActive) this.parking.dequeue(keyQueue);
    keyQueue.taken = isActive ? keyQueue.taken : 0;
    if (key !== "" && keyQueue.ready + keyQueue.leased === 0)
      this.dropKeyQueue(keyQueue, roundRobin);
    return isActive;
  }

  private dropKeyQueue(keyQueue: KeyQueue, roundRobin: RoundRobin<KeyQueue>): void {
    const { limiter, priority } = keyQueue;
    if (keyQueue.listInMemory) this.host.windows.forget(keyQueue.listInMemory);
    this.detach(keyQueue);
    if (--roundRobin.users > 0) return;
    const unkeyed = limiter.keyQueues.get(keyQueueName(priority, "")) as KeyQueue;
    this.parking.dequeue(unkeyed);
    this.detach(unkeyed);
    limiter.roundRobins[priority] = null;
    limiter.available[priority] = limiter.queue.ready[priority] as number;
  }

  /** Removes a key queue without leases from memory, and its row from the store. */
  detach(keyQueue: KeyQueue): void {
    keyQueue.limiter.deleteKeyQueue(keyQueue);
    if (keyQueue.isSaved) this.host.overlay.remove(keyQueue.rowKey);
    keyQueue.isSaved = false;
    this.unsaved.delete(keyQueue);
    detachLock(keyQueue);
    for (const pool of keyQueue.pools) {
      pool.keyQueues = pool.keyQueues.filter((other) => other !== keyQueue);
      this.dropPoolIfIdle(pool);
    }
    keyQueue.pools = [];
    this.keyQueueIds.delete(keyQueue.id);
  }

  private refreshLimiter(limiter: Limiter): void {
    const { queue, open } = limiter;
    this.parking.measure(limiter);
    let claimable = 0;
    if (!queue.paused) {
      for (let p = 0; p < 10; p++) if ((open[p] as number) > 0) claimable |= 1 << p;
    }
    const changed = claimable ^ limiter.claimable;
    for (let p = 0; p < 10; p++) {
      if ((changed & (1 << p)) === 0) continue;
      if (claimable & (1 << p)) setClaimable(queue, p);
      else clearClaimable(queue, p);
    }
    limiter.claimable = claimable;
    if ((changed & claimable) !== 0) this.host.events.readyAdded(queue);
    if (!limiter.isIdle) return;
    queue.limiter = null;
    this.host.memory.charge(queuePool, queue.tenant.name, -limiterBytes);
    this.byQueue.delete(queue);
  }

  // Persistence

  beforeCheckpoint(): void {
    for (const item of this.unsaved) putRow(this.host.overlay, item);
    this.unsaved.clear();
    this.breakers.save();
    this.parking.save();
    this.unsavedRows = 0;
  }

  /** Loads a key queue from its row. */
  provideKeyQueue(queue: Queue, priority: number, key: string, row: KeyQueueRow): void {
    const limiter = this.getOrCreate(queue);
    let roundRobin = limiter.roundRobins[priority] ?? null;
    if (roundRobin === null) {
      roundRobin = new RoundRobin();
      limiter.roundRobins[priority] = roundRobin;
      limiter.available[priority] = 0;
    }
    const keyQueue = new KeyQueue(limiter, priority, key, row.id);
    keyQueue.isSaved = true;
    keyQueue.ready = row.ready;
    keyQueue.leased = row.leased;
    keyQueue.taken = row.taken;
    keyQueue.turn = row.turn;
    keyQueue.isParked = row.isParked;
    if (row.turn > 0) roundRobin.restore(keyQueue);
    if (key !== "") {
      roundRobin.users++;
      this.attach(keyQueue);
      return;
    }
    limiter.keyQueues.set(keyQueueName(priority, ""), keyQueue);
    this.markChanged(keyQueue);
  }

  /** Loads a breaker from its row. */
  provideBreaker(queue: Queue, key: string, row: Buffer): void {
    this.breakers.provide(this.getOrCreate(queue), key, row);
  }

  providePool(limit: Limit, key: string | null): PermitPool {
    const pool = key === null ? limit.all : this.poolOf(limit, key);
    pool.isSaved = true;
    this.markPool(pool);
    return pool;
  }

  loaded(): void {
    // The other replicas keep a window's last permits until the pool is due. Freeing them here would
    // drop the pool early, and leave its row behind.
    for (const pool of this.pools) {
      const keptMs = pool.window.lastMs + pool.rate.graceMs - 1;
      this.refreshPool(pool, Math.min(this.host.counters.timeMs, keptMs));
    }
    this.pools = new Set();
    const moved = this.refreshAll();
    this.unsaved.clear();
    this.breakers.loaded();
    // After `recover`, a key queue's position may differ from the one in its row.
    for (const keyQueue of moved) {
      if (keyQueue.limiter.keyQueueOf(keyQueue.priority, keyQueue.key)) this.unsaved.add(keyQueue);
    }
  }

  createRebuilder(): KeyQueueRebuilder {
    return new KeyQueueRebuild();
  }
}

function needsLimiter(settings: QueueSettings | null): boolean {
  const hasLimits = (settings?.limits?.length ?? 0) > 0 || queueLimitOf(settings) !== null;
  return hasLimits || weightsOf(settings) !== null || breakerRuleOf(settings) !== null;
}

/** Returns whether a change of a block's ready tasks removes the task or puts others before it. */
function isDisplaced(task: CostlyTask, block: TaskBlock, priority: number, count: number): boolean {
  if (count > 0)
    return priority > task.priority || (priority === task.priority && overtakes(block, task));
  return block.key === task.blockKey && block.get(col.SEQ, task.offset) !== task.seq;
}

/** Returns whether a resumption, a rank or `front` has put a task of the block before this one in its list. */
function overtakes(block: TaskBlock, task: CostlyTask): boolean {
  // The tasks of an index and the resumed ones have optional columns.
  if (!block.hasOptionalColumns || block.queue.id !== task.queueId) return false;
  for (let i = 0; i < block.count; i++) {
    const isReady = block.get(col.STATE, i) === taskState.ready;
    if (isReady && block.get(col.SEQ, i) < task.seq && block.fairnessKeyOf(i) === task.key)
      return true;
  }
  return false;
}

function attachLock(keyQueue: KeyQueue): void {
  const { limiter, key } = keyQueue;
  limiter.locks ??= new Map();
  const lock = limiter.locks.get(key) ?? new KeyLock();
  limiter.locks.set(key, lock);
  lock.keyQueues = [...lock.keyQueues, keyQueue];
  keyQueue.lock = lock;
}

function detachLock(keyQueue: KeyQueue): void {
  const { limiter, key, lock } = keyQueue;
  if (lock === null) return;
  keyQueue.lock = null;
  lock.keyQueues = lock.keyQueues.filter((other) => other !== keyQueue);
  if (lock.keyQueues.length === 0) limiter.locks?.delete(key);
}

/** Returns the limiters of a shard's state, with the members that only features use. */
export function limitersOf(state: { readonly limiters: Limiters }): ShardLimiters {
  return state.limiters as ShardLimiters;
}
