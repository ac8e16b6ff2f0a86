/**
 * The sources of work for claims on this node: local replicas, and the reports of the leaders of
 * the other shards (work-subscriber.ts).
 */
import type { ShardId } from "../../../common/base/brand.ts";
import type { Rivalry } from "../../../engine/queue/state/queue.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";

/** The part of a queue's state that a waiting claim needs. */
export interface WorkQueue {
  readonly name: string;
  readonly tenant: { readonly name: string };
  readonly paused: boolean;
  /** The number of ready tasks per priority that no limit or key holds back. */
  readonly open: readonly number[];
  readonly openTotal: number;
  /** The number of keys in the round robin: 0 if no task has a key, absent if unknown. */
  readonly keyCount?: number;
  /** Absent if the queue is known from reports, whose sender has already taken turns. */
  readonly limiter?: {
    readonly lastToken: number;
    readonly lastSharedToken: number;
    /** See `QueueLimiter.share` (engine/queue/state/queue.ts). */
    share(rivalry: Rivalry<WorkQueue>, skippedKeys?: string[]): number;
  } | null;
  /** Whether its tasks must not be prefetched. For `anyQueue`, whether that holds for some. */
  readonly isLimited?: boolean;
  /**
   * Whether the queue is known from another node's reports. Claims for any queue then use
   * `anyQueue`.
   */
  readonly isReported?: boolean;
}

/** Denotes all of a tenant's queues in reports between nodes. No queue has this name. */
export const anyQueue = "";

export type WorkSource = Shard | ReportedShard;

/** Finds work in the shards that have no local replica. */
export interface RemoteWork {
  /** Registers a waiting claim for these queues, or for any. Must be paired with `unwatch`. */
  watch(tenant: string, queues: readonly string[] | null): void;
  unwatch(tenant: string, queues: readonly string[] | null): void;
  /** Keeps the watches of these queues alive, and returns false if one is not watched. */
  keepWatching(tenant: string, queues: readonly string[] | null): boolean;
  /**
   * Requests fresh reports, and calls back asynchronously once the sources are up to date.
   * @param shard - a shard whose leader must be among those that are asked
   */
  poll(tenant: string, queues: readonly string[] | null, done: () => void, shard?: number): void;
}

export interface WatchedQueue {
  readonly tenant: string;
  /** A name, or `anyQueue`. */
  readonly queue: string;
}

export function watchKey({ tenant, queue }: WatchedQueue): string {
  return `${tenant}\0${queue}`;
}

/** A queue's surplus in one shard. */
export interface ShardWork extends Required<Pick<WorkQueue, "keyCount" | "isLimited">> {
  readonly shard: number;
  /** The number of ready tasks at each of the ten priorities. */
  readonly ready: readonly number[];
}

class ReportedQueue implements WorkQueue {
  readonly isReported = true;
  readonly paused = false;
  readonly name: string;
  readonly tenant: ReportedTenant;
  open: readonly number[] = [];
  openTotal = 0;
  keyCount = 0;
  isLimited = false;

  constructor(tenant: ReportedTenant, name: string) {
    this.tenant = tenant;
    this.name = name;
  }
}

class ReportedTenant {
  readonly name: string;
  readonly queues = new Map<string, ReportedQueue>();
  /** For each priority, the `anyQueue` entry if it has work. */
  readonly claimable: ReportedQueue[][] = Array.from({ length: 10 }, () => []);

  constructor(name: string) {
    this.name = name;
  }
}

/** A shard as one node has reported it. It has only the queues with work. */
export class ReportedShard {
  readonly id: ShardId;
  readonly leads = false;
  private readonly tenants = new Map<string, ReportedTenant>();
  private readonly waiting: (() => void)[] = [];

  constructor(id: ShardId) {
    this.id = id;
  }

  tenant(name: string): ReportedTenant | undefined {
    return this.tenants.get(name);
  }

  *queues(): Iterable<WorkQueue> {
    for (const { queues } of this.tenants.values()) yield* queues.values();
  }

  /** Replaces a queue's work, and returns the queue if it has any. */
  set({ tenant: tenantName, queue: name }: WatchedQueue, work?: ShardWork): WorkQueue | null {
    const { tenants } = this;
    if (!work && !tenants.get(tenantName)?.queues.has(name)) return null;
    const tenant = tenants.get(tenantName) ?? new ReportedTenant(tenantName);
    const queue = tenant.queues.get(name) ?? new ReportedQueue(tenant, name);
    // Claims in flight may still refer to a queue that is dropped.
    queue.open = work?.ready ?? [];
    queue.keyCount = work?.keyCount ?? 0;
    queue.isLimited = work?.isLimited ?? false;
    queue.openTotal = queue.open.reduce((sum, count) => sum + count, 0);
    for (const [priority, list] of name === anyQueue ? tenant.claimable.entries() : []) {
      list.length = 0;
      if (queue.open[priority]) list.push(queue);
    }
    if (work) tenant.queues.set(name, queue);
    else tenant.queues.delete(name);
    if (tenant.queues.size > 0) tenants.set(tenantName, tenant);
    else tenants.delete(tenantName);
    return work ? queue : null;
  }

  /** Calls back at the node's next report, which follows the response to each claim. */
  whenApplied(_index: number, callback: () => void): void {
    if (this.tenants.size === 0) callback();
    else this.waiting.push(callback);
  }

  /** Ends the waits for a report, because it has arrived or may never arrive. */
  release(): void {
    for (const callback of this.waiting.splice(0)) callback();
  }
}

/** The shards that may have work, by tenant, so that a claim does not visit every shard. */
export class WorkIndex {
  private readonly shards = new Map<string, Set<number>>();
  private readonly sourceOf: (shard: number) => WorkSource | null;
  /** The number of tenants at which those without work are forgotten. */
  private sweepAt = 0;

  constructor(sourceOf: (shard: number) => WorkSource | null) {
    this.sourceOf = sourceOf;
  }

  add({ id }: WorkSource, { tenant: { name } }: WorkQueue): void {
    if (this.shards.get(name)?.add(id)) return;
    if (this.shards.size >= this.sweepAt) {
      for (const tenant of this.shards.keys())
        if (this.of(tenant).length === 0) this.shards.delete(tenant);
      this.sweepAt = 2 * this.shards.size;
    }
    this.shards.set(name, new Set([id]));
  }

  /** Returns the shards with work, and forgets the others. */
  of(tenant: string): WorkSource[] {
    const found: WorkSource[] = [];
    const known = this.shards.get(tenant);
    for (const id of known ?? []) {
      const source = this.sourceOf(id);
      const queues = source?.tenant(tenant);
      const hasWork = queues instanceof ReportedTenant || queues?.claimable.some(isFilled);
      if (source && hasWork) found.push(source);
      else known?.delete(id);
    }
    return found;
  }
}

function isFilled(list: readonly unknown[]): boolean {
  return list.length > 0;
}

/** Returns the highest priority of which a task could start; 0 if there is none. */
export function headPriority(queue: WorkQueue): number {
  let priority = 9;
  while (priority > 0 && queue.open[priority] === 0) priority--;
  return priority;
}
