/**
 * Reports the ready tasks of the shards that this node leads to nodes with waiting claims. A report
 * is sent when their claims start to wait, when tasks become ready that no local claim wants, and
 * after each remote claim. The changes of one event-loop iteration share one frame per node.
 */
import type { StoreId } from "../../../common/base/brand.ts";
import { decodeWith, encodeWith } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { oncePerIteration, type Timers } from "../../../common/base/effects.ts";
import type { ClaimCommand } from "../../../engine/queue/command.ts";
import type { TenantQueues } from "../../../engine/shard/queries/queue-counts.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";
import type { PeerFrames } from "../shard-routes.ts";
import { WorkDirectory } from "./work-directory.ts";
import { watchCodec, workCodec, workFrames } from "./work-frames.ts";
import { WorkOffers } from "./work-offers.ts";
import type { WorkRoutes } from "./work-routes.ts";
import { anyQueue, type ShardWork, type WatchedQueue, type WorkQueue } from "./work-source.ts";

export interface WorkPublisherDeps {
  readonly link: Pick<PeerFrames, "send">;
  readonly timers: Timers;
  readonly routes: WorkRoutes;
  /** Returns the number of a queue's ready tasks that no local claim has requested. */
  readonly available: (shard: Shard, queue: WorkQueue) => number;
}

interface Listener {
  readonly storeId: StoreId;
  /** Queue names by tenant. */
  readonly watched: Map<string, Set<string>>;
  count: number;
  /** The queues to report, by tenant. */
  readonly dirty: Map<string, Set<string>>;
  polls: number[];
  /** Whether a report is due even if nothing has changed. */
  isDue: boolean;
}

/** The maximum number of queues or tasks counted for "any queue", where an estimate is enough. */
const anyMax = constants.claimTasks;
const priorities = 10;

export class WorkPublisher {
  readonly offers: WorkOffers;
  readonly directory: WorkDirectory;
  private readonly deps: WorkPublisherDeps;
  private readonly listeners = new Map<StoreId, Listener>();
  /** The subscribers by tenant and queue. */
  private readonly watchers = new Map<string, Map<string, Set<Listener>>>();
  private readonly schedule: () => void;

  constructor(deps: WorkPublisherDeps) {
    this.deps = deps;
    this.schedule = oncePerIteration(deps.timers, () => this.flush());
    this.offers = new WorkOffers({ ...deps, workOf: (queue) => this.workOf(queue) });
    this.directory = new WorkDirectory({
      timers: deps.timers,
      subscribersOf: ({ tenant, queue }) =>
        [...(this.watchers.get(tenant)?.get(queue) ?? [])].map(({ storeId }) => storeId),
      changed: (subscriber, { tenant, queue }) => {
        markDirty(this.listenerOf(subscriber), tenant, queue);
        this.schedule();
      },
    });
  }

  /**
   * Handles a watch frame.
   * @throws DecodeError
   */
  handleWatch(from: StoreId, body: Buffer): void {
    const { poll, added, dropped } = decodeWith(watchCodec, body);
    const listener = this.listenerOf(from);
    for (const queue of added) this.add(listener, queue);
    for (const queue of dropped) this.remove(listener, queue);
    if (poll > 0) listener.polls.push(poll);
    this.schedule();
  }

  private listenerOf(storeId: StoreId): Listener {
    let listener = this.listeners.get(storeId);
    if (!listener) {
      const nothing = { watched: new Map(), count: 0, dirty: new Map(), polls: [] };
      listener = { storeId, ...nothing, isDue: false };
      this.listeners.set(storeId, listener);
    }
    return listener;
  }

  private add(listener: Listener, { tenant, queue }: WatchedQueue): void {
    const names = listener.watched.get(tenant) ?? new Set();
    if (!names.has(queue)) {
      if (listener.count >= constants.watchedQueues) return;
      listener.count++;
      listener.watched.set(tenant, names.add(queue));
      const queues = this.watchers.get(tenant) ?? new Map<string, Set<Listener>>();
      this.watchers.set(tenant, queues);
      queues.set(queue, (queues.get(queue) ?? new Set()).add(listener));
    }
    markDirty(listener, tenant, queue);
    this.directory.subscribed(listener.storeId, { tenant, queue });
  }

  private remove(listener: Listener, { tenant, queue }: WatchedQueue): void {
    const names = listener.watched.get(tenant);
    if (!names?.delete(queue)) return;
    listener.count--;
    forget(listener.dirty, tenant, queue);
    if (names.size === 0) listener.watched.delete(tenant);
    const queues = this.watchers.get(tenant);
    const watchers = queues?.get(queue);
    watchers?.delete(listener);
    if (watchers?.size === 0) queues?.delete(queue);
    if (queues?.size === 0) this.watchers.delete(tenant);
  }

  disconnected(storeId: StoreId): void {
    const listener = this.listenerOf(storeId);
    for (const [tenant, names] of [...listener.watched]) {
      for (const queue of [...names]) this.remove(listener, { tenant, queue });
    }
    this.listeners.delete(storeId);
    this.offers.disconnected(storeId);
    this.directory.disconnected(storeId);
  }

  /** Reports a queue with ready tasks that no local claim wants. */
  reportSurplus({ tenant: { name: tenant }, name }: WorkQueue): void {
    const queues = this.watchers.get(tenant);
    if (!queues && !this.offers.isActive) return;
    for (const queue of [name, anyQueue]) {
      for (const listener of queues?.get(queue) ?? []) markDirty(listener, tenant, queue);
      this.offers.check({ tenant, queue });
    }
    this.schedule();
  }

  /** Reports the remaining work after another node's claim. */
  claimed(from: StoreId, { tenant, queues }: ClaimCommand): void {
    const listener = this.listeners.get(from);
    if (!listener?.count) return;
    const names = listener.watched.get(tenant);
    for (const queue of queues ?? [anyQueue])
      if (names?.has(queue)) markDirty(listener, tenant, queue);
    listener.isDue = true;
    this.schedule();
  }

  private flush(): void {
    let isLeft = false;
    for (const listener of this.listeners.values()) if (!this.publish(listener)) isLeft = true;
    if (isLeft) this.deps.timers.after(constants.workRetryMs, this.schedule);
  }

  /** Sends the pending reports. Returns false if some must be retried. */
  private publish(listener: Listener): boolean {
    const { link, routes } = this.deps;
    const limit = Math.ceil(constants.watchFrameQueues / (routes.led.length || 1));
    while (listener.dirty.size > 0 || listener.polls.length > 0 || listener.isDue) {
      const some = [...queuesOf(listener.dirty, limit)];
      const reports = some.map((queue) => {
        const referrals = this.directory.referralsOf(listener.storeId, queue);
        this.offers.check(queue);
        return { ...queue, referrals, shards: this.workOf(queue) };
      });
      const isLast = reports.length < limit;
      const body = encodeWith(workCodec, { completedPolls: isLast ? listener.polls : [], reports });
      if (!link.send(listener.storeId, workFrames.shardWork, [body])) return false;
      for (const { tenant, queue } of some) forget(listener.dirty, tenant, queue);
      if (!isLast) continue;
      listener.polls = [];
      listener.isDue = false;
    }
    return true;
  }

  private workOf({ tenant: tenantName, queue }: WatchedQueue): ShardWork[] {
    const found: ShardWork[] = [];
    for (const shard of this.deps.routes.led) {
      const tenant = shard.tenant(tenantName);
      const named = tenant?.queues.get(queue);
      if (!tenant || (queue !== anyQueue && !named?.openTotal)) continue;
      const ready = new Array<number>(priorities).fill(0);
      if (named) this.addReady(ready, shard, named);
      const isLimited = named ? named.isLimited : this.addAny(ready, shard, tenant);
      const keyCount = named?.keyCount ?? 0;
      if (ready.some(Boolean)) found.push({ shard: shard.id, ready, keyCount, isLimited });
    }
    return found;
  }

  /** Returns whether any of the counted queues is limited. */
  private addAny(ready: number[], shard: Shard, tenant: TenantQueues): boolean {
    let isLimited = false;
    let left = anyMax;
    for (let priority = priorities - 1; priority >= 0; priority--) {
      for (const queue of tenant.claimable[priority] ?? []) {
        // A queue with several priorities is counted at each, which is accurate enough.
        const count = Math.min(this.deps.available(shard, queue), queue.open[priority] ?? 0);
        ready[priority] = (ready[priority] ?? 0) + Math.max(0, count);
        isLimited ||= queue.isLimited;
        if (--left === 0 || (ready[priority] ?? 0) > anyMax) return isLimited;
      }
    }
    return isLimited;
  }

  /** Counts the tasks left after local claims, which take the highest priorities first. */
  private addReady(ready: number[], shard: Shard, queue: WorkQueue): void {
    const available = this.deps.available(shard, queue);
    if (available <= 0) return;
    let taken = queue.openTotal - available;
    for (let priority = priorities - 1; priority >= 0; priority--) {
      const count = queue.open[priority] ?? 0;
      ready[priority] = Math.max(0, count - taken);
      taken = Math.max(0, taken - count);
    }
  }
}

function markDirty(listener: Listener, tenant: string, queue: string): void {
  const names = listener.dirty.get(tenant) ?? new Set();
  listener.dirty.set(tenant, names.add(queue));
}

function forget(queues: Map<string, Set<string>>, tenant: string, queue: string): void {
  const names = queues.get(tenant);
  if (names?.delete(queue) && names.size === 0) queues.delete(tenant);
}

function* queuesOf(
  queues: ReadonlyMap<string, ReadonlySet<string>>,
  limit: number,
): Iterable<WatchedQueue> {
  let left = limit;
  for (const [tenant, names] of queues) {
    for (const queue of names) {
      if (left-- === 0) return;
      yield { tenant, queue };
    }
  }
}
