/**
 * Decides whether a tenant may add to a memory pool (engine/queue/pools.ts), as part of admission.
 * It counts all replicas of this process, and the commands that it has admitted and that are not yet
 * applied. With a budget of 64 MiB:
 *
 * - The tenants share 56 MiB. One may hold `shareOfCapacity` of that, at most 42 MiB.
 * - A tenant's pools divide its share by the same rule, so that one of them (at most 31.5 MiB)
 *   leaves capacity for the others.
 * - The last 8 MiB are reserved for pools in which a tenant holds less than 128 KiB.
 */

import { QueueError } from "../../common/base/errors.ts";
import type { CommandType, Kinded } from "../../engine/queue/module.ts";
import {
  type Pool,
  PoolLedger,
  poolFullText,
  queuePool,
  remoteKeyPool,
  shareOfCapacity,
  sumGrowth,
} from "../../engine/queue/pools.ts";
import { queueBytes, tenantBytes } from "../../engine/queue/state/queue.ts";
import type { State } from "../../engine/queue/state/state.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import type { Reservation } from "./tenant-usage.ts";

/** The part of the budget that is shared by `shareOfCapacity`. */
const sharedPart = 7 / 8;
/** The part of the budget that a tenant may hold in each pool while any of the budget is free. */
const guaranteedPart = 1 / 512;
/** The part by which a tenant's existing queues may still grow once it has no capacity. */
const overdraftPart = 1 / 4;

export interface PoolGuardDeps {
  /** By shard number, with null where this node has no replica. */
  readonly shards: readonly (Pick<Shard, "state" | "leads"> | null)[];
  /** The budget of all pools and tenants together. */
  readonly totalBytes: number;
  /** `tenants.poolBytes`; 0 for none. */
  readonly quotaBytes: number;
}

/** What a command adds to a pool in all replicas of this process. */
export interface PoolRequest {
  readonly pool: Pool;
  readonly bytes: number;
  /** Whether it only keeps an existing queue working, for example in a further shard. */
  readonly isOverdraft?: boolean;
}

export class PoolGuard {
  readonly totalBytes: number;
  readonly quotaBytes: number;
  /** The rejections since the process started. */
  readonly rejections = new Map<Pool, number>();
  private readonly deps: PoolGuardDeps;
  private readonly reserved = new PoolLedger();
  /** For the tenants that use an overdraft, the bytes of their queues from which it counts. */
  private readonly overdrawnFrom = new Map<string, number>();

  constructor(deps: PoolGuardDeps) {
    this.deps = deps;
    this.totalBytes = deps.totalBytes;
    this.quotaBytes = deps.quotaBytes;
  }

  /** Returns why the request is rejected now, or null. */
  check(tenant: string, { pool, bytes, isOverdraft }: PoolRequest): QueueError | null {
    if (bytes <= 0) return null;
    if (bytes <= this.freeBytesOf(tenant)(pool)) {
      if (pool === queuePool) this.overdrawnFrom.delete(tenant);
      return null;
    }
    if (isOverdraft && bytes <= this.freeOverdraft(tenant)) return null;
    this.rejections.set(pool, (this.rejections.get(pool) ?? 0) + 1);
    const largest = this.largestPoolOf(tenant, pool);
    const other =
      largest === pool ? "" : `. Its largest pool is "${largest.name}": ${largest.remedy}`;
    return new QueueError("overloaded", poolFullText(pool) + other, { retryAfterSeconds: 5 });
  }

  /** Returns the pool in which a tenant holds the most; `first` if none holds more. */
  private largestPoolOf(tenant: string, first: Pool): Pool {
    const pools = this.ledgers().flatMap(({ tenants }) => [
      ...(tenants.get(tenant)?.byPool.keys() ?? []),
    ]);
    return [...new Set(pools)].reduce(
      (largest, pool) =>
        this.usedBy(tenant, pool) > this.usedBy(tenant, largest) ? pool : largest,
      first,
    );
  }

  /** Returns what a command adds in the replicas of this process, if it declares any growth. */
  requestOf(type: CommandType | undefined, state: State, command: Kinded): PoolRequest | null {
    const growth = type?.growth?.(state, command);
    if (!growth?.isInEveryShard) return growth ?? null;
    const parts = this.deps.shards.flatMap((shard) => {
      if (!shard) return [];
      const own = shard.state === state ? growth : type?.growth?.(shard.state, command);
      return own?.pool === growth.pool ? own.bytes : 0;
    });
    // Something that a shard already has, such as the queue to pause, is not new.
    const isOverdraft = growth.pool === queuePool && parts.some((bytes) => bytes <= 0);
    return { pool: growth.pool, bytes: sumGrowth(parts, (bytes) => bytes), isOverdraft };
  }

  /** Returns what it adds to a shard if tasks go to these queues; null if it has them all. */
  requestForQueues(state: State, tenant: string, queues: readonly string[]): PoolRequest | null {
    if (queues.every((name) => state.findQueue(tenant, name))) return null;
    const added = [...new Set(queues)].filter((name) => !state.findQueue(tenant, name));
    const isOverdraft = added.every((name) =>
      this.deps.shards.some((shard) => shard?.state.findQueue(tenant, name)),
    );
    const own = state.tenants.has(tenant) ? 0 : tenantBytes;
    return { pool: queuePool, bytes: own + sumGrowth(added, queueBytes), isOverdraft };
  }

  /**
   * Returns what it adds to a shard if tasks with fairness keys go to these queues; null if nothing.
   * @param records - the tasks' records, which hold their keys; undefined if they are unknown
   */
  requestForKey(
    state: State,
    tenant: string,
    queues: readonly string[],
    records?: Buffer | null,
  ): PoolRequest | null {
    if (state.home.shards === 1 || records === null) return null;
    let bytes = 0;
    for (const name of queues)
      bytes += state.findQueue(tenant, name)?.limiter?.remoteKeyGrowth(records) ?? 0;
    return bytes > 0 ? { pool: remoteKeyPool, bytes } : null;
  }

  /** Counts an admitted request until its command has ended. */
  reserve(tenant: string, { pool, bytes }: PoolRequest): Reservation {
    // The leaders on other nodes may be admitting as much at the same time.
    const replicas = this.deps.shards.filter((shard) => shard !== null);
    const led = replicas.filter(({ leads }) => leads).length;
    const held = Math.ceil((bytes * replicas.length) / Math.max(1, led));
    this.reserved.charge(pool, tenant, held);
    return { release: () => this.reserved.charge(pool, tenant, -held) };
  }

  /** Returns a function that gives the bytes that a tenant may still add to a pool. */
  freeBytesOf(tenant: string): (pool: Pool) => number {
    const { totalBytes, quotaBytes } = this;
    const own = this.usedBy(tenant);
    const others = this.usedByOthers(tenant, own);
    const share = shareOfCapacity(sharedPart * totalBytes, others);
    const quota = quotaBytes > 0 ? quotaBytes - own : Number.POSITIVE_INFINITY;
    return (pool) => {
      const inPool = this.usedBy(tenant, pool);
      const shared = shareOfCapacity(share, own - inPool) - inPool;
      const guaranteed = Math.min(guaranteedPart * totalBytes - inPool, totalBytes - others - own);
      return Math.max(0, Math.floor(Math.min(Math.max(shared, guaranteed), quota)));
    };
  }

  /** Returns the bytes that a tenant holds in one pool, or in all. */
  usedBy(tenant: string, pool?: Pool): number {
    let bytes = 0;
    for (const { tenants } of this.ledgers()) {
      const account = tenants.get(tenant);
      bytes += (pool ? account?.of(pool) : account?.bytes) ?? 0;
    }
    return bytes;
  }

  /** Returns the bytes that all tenants hold in one pool, or in all. */
  used(pool?: Pool): number {
    let bytes = 0;
    for (const { total } of this.ledgers()) bytes += pool ? total.of(pool) : total.bytes;
    return bytes;
  }

  /** Returns the tenants that hold more than `bytesMin`, with their bytes, the largest first. */
  largestTenants(bytesMin: number): (readonly [tenant: string, bytes: number])[] {
    const ledgers = this.ledgers();
    const names = new Set<string>();
    for (const { tenants } of ledgers) {
      for (const [name, { bytes }] of tenants)
        if (bytes * ledgers.length > bytesMin) names.add(name);
    }
    const all = [...names].map((name) => [name, this.usedBy(name)] as const);
    return all.filter(([, bytes]) => bytes > bytesMin).sort((a, b) => b[1] - a[1]);
  }

  /**
   * A tenant may hold more than the largest share, if it stored that on a larger machine.
   * The excess does not count against the others.
   */
  private usedByOthers(tenant: string, own: number): number {
    const shareMax = shareOfCapacity(sharedPart * this.totalBytes, 0);
    let others = this.used() - own;
    if (others <= shareMax) return others;
    for (const [name, bytes] of this.largestTenants(shareMax)) {
      if (name !== tenant) others -= bytes - shareMax;
    }
    return others;
  }

  /** Returns what is left of the overdraft, which begins when the tenant first needs it. */
  private freeOverdraft(tenant: string): number {
    const own = this.usedBy(tenant, queuePool);
    const from = Math.min(this.overdrawnFrom.get(tenant) ?? own, own);
    this.overdrawnFrom.set(tenant, from);
    return from + Math.max(overdraftPart * from, guaranteedPart * this.totalBytes) - own;
  }

  private ledgers(): PoolLedger[] {
    const ledgers = [this.reserved];
    for (const shard of this.deps.shards) if (shard) ledgers.push(shard.state.memory);
    return ledgers;
  }
}
