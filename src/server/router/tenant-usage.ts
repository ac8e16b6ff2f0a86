/**
 * Counts each tenant's tasks, stored bytes and queue names for its quotas: those in the local replicas, those of
 * the commands that this node has admitted and not yet applied, and those that the leaders of other
 * shards have reported (usage-exchange.ts). A shard counts once: by its replica if there is one.
 */
import type { StoreId } from "../../common/base/brand.ts";
import { systemTenant } from "../../common/base/webhooks.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";

/** The part of a quota that a command holds while it is in flight. */
export interface Reservation {
  /** Call it exactly once, when the command has been applied or has failed. */
  release(): void;
}

/** Returns a reservation that releases both. */
export function combined(a: Reservation | null, b: Reservation | null): Reservation | null {
  if (!a || !b) return a ?? b;
  return {
    release() {
      a.release();
      b.release();
    },
  };
}

/** What a tenant's commands in flight will add. */
interface Reserved {
  commands: number;
  tasks: number;
  /** The tasks of commands that were forwarded, which their leader counts too. */
  forwardedTasks: number;
  bytes: number;
  forwardedBytes: number;
  /** The number of reservations for each name that is not in use. */
  readonly queues: Map<string, number>;
}

/** The queue names in one shard. See `QueueNames`. */
interface ShardNames {
  readonly size: number;
  has(name: string): boolean;
  forEach(visit: (name: string) => void): void;
  observer?: ((name: string, change: 1 | -1) => void) | null;
}

/** The number of distinct names in some shards. */
interface NameCount {
  readonly parts: readonly ShardNames[];
  count: number;
}

interface ReportedUsage {
  readonly tasks: number;
  readonly bytes: number;
  readonly queues: ReadonlySet<string> | undefined;
}

/** What a shard's leader has reported. */
interface ReportedShard {
  readonly from: StoreId;
  readonly tenants: Map<string, ReportedUsage>;
  /** The monotonic time at which the shard was last known to have a remote leader, in ms. */
  seenMs: number;
}

const noReports: readonly ReportedShard[] = [];

/** Returns the tenant's unfinished and failed tasks in a shard, including its webhook calls. */
export function tasksIn({ state }: Pick<Shard, "state">, tenant: string): number {
  const calls = state.findQueue(systemTenant, tenant)?.storedTasks ?? 0;
  return (state.tenants.get(tenant)?.tasks ?? 0) + calls + state.heldTasks.of(tenant);
}

/** Returns the sets of queue names that the tenant uses in a shard. */
export function queueNamesIn({ state }: Shard, tenant: string) {
  const parts = [state.tenants.get(tenant)?.names, ...state.heldQueues.map((of) => of.get(tenant))];
  return parts.filter((names) => names !== undefined);
}

/** Returns the tenants that have queues or store anything in a shard, possibly with repeats. */
export function tenantsIn({ state: { tenants, heldQueues, stored } }: Shard): string[] {
  const names = [
    ...tenants.keys(),
    ...heldQueues.flatMap((of) => [...of.keys()]),
    ...stored.tenants(),
  ];
  return names.filter((name) => name !== systemTenant);
}

export class TenantUsage {
  /** By shard number. It includes shards with a local replica, which may be dropped at any time. */
  readonly reported = new Map<number, ReportedShard>();
  readonly reserved = new Map<string, Reserved>();
  /** Called after a command has reserved or released tasks or bytes, and perhaps queue names. */
  onReserved: ((tenant: string, hasQueues: boolean) => void) | null = null;
  /** By shard number, with null where this node has no replica. */
  private readonly shards: readonly (Shard | null)[];
  /** The counts of the tenants that have come near their quota, by their first part. */
  private readonly nameCounts = new WeakMap<ShardNames, NameCount>();

  constructor(shards: readonly (Shard | null)[]) {
    this.shards = shards;
  }

  /** Returns the tenant's unfinished and failed tasks, including its webhook calls. */
  tasks(tenant: string): number {
    const reserved = this.reserved.get(tenant);
    let tasks = (reserved?.tasks ?? 0) + (reserved?.forwardedTasks ?? 0);
    for (const shard of this.shards) if (shard) tasks += tasksIn(shard, tenant);
    for (const { tenants } of this.remoteShards()) tasks += tenants.get(tenant)?.tasks ?? 0;
    return tasks;
  }

  /** Returns the bytes that the tenant stores. */
  bytes(tenant: string): number {
    const reserved = this.reserved.get(tenant);
    let bytes = (reserved?.bytes ?? 0) + (reserved?.forwardedBytes ?? 0);
    for (const shard of this.shards) if (shard) bytes += shard.state.stored.of(tenant);
    for (const { tenants } of this.remoteShards()) bytes += tenants.get(tenant)?.bytes ?? 0;
    return bytes;
  }

  /** Returns the reports that count. Only a leader gets any, so those of other nodes are outdated. */
  private remoteShards(): readonly ReportedShard[] {
    const { shards, reported } = this;
    if (reported.size === 0 || !shards.some((shard) => shard?.leads)) return noReports;
    const remote: ReportedShard[] = [];
    for (const [shard, report] of reported) if (!shards[shard]) remote.push(report);
    return remote;
  }

  /** Returns the tenants that have queues or store anything. */
  tenants(): Set<string> {
    return new Set([
      ...this.reserved.keys(),
      ...this.remoteShards().flatMap(({ tenants }) => [...tenants.keys()]),
      ...this.shards.flatMap((shard) => (shard ? tenantsIn(shard) : [])),
    ]);
  }

  /** Returns whether the tenant uses the name in any shard. */
  hasQueue(tenant: string, name: string): boolean {
    for (const shard of this.shards) {
      if (shard?.state.tenants.get(tenant)?.names.has(name)) return true;
      if (shard?.state.heldQueues.some((of) => of.get(tenant)?.has(name))) return true;
    }
    return this.remoteShards().some(({ tenants }) => tenants.get(tenant)?.queues?.has(name));
  }

  /** Returns whether the tenant would use more than `max` names with these new ones. */
  exceedsQueues(tenant: string, names: readonly string[], max: number): boolean {
    const reserved = this.reserved.get(tenant)?.queues;
    const added = new Set(names.filter((name) => !reserved?.has(name))).size;
    if (added === 0) return false;
    const parts = this.namesOf(tenant);
    const exceeds = (used: number) => used + (reserved?.size ?? 0) + added > max;
    // A name may be in several shards, so the sum is an upper bound.
    const sum = parts.reduce((total, { size }) => total + size, 0);
    return exceeds(sum) && exceeds(this.distinctNames(tenant, parts));
  }

  /** Returns the number of names that the tenant uses or has reserved. */
  queues(tenant: string): number {
    const used = this.distinctNames(tenant, this.namesOf(tenant));
    return used + (this.reserved.get(tenant)?.queues.size ?? 0);
  }

  private namesOf(tenant: string): ShardNames[] {
    return [
      ...this.shards.flatMap((shard) => (shard ? queueNamesIn(shard, tenant) : [])),
      ...this.remoteShards().flatMap(({ tenants }) => tenants.get(tenant)?.queues ?? []),
    ];
  }

  /** Counts the names once, and then follows their changes until one of the parts is replaced. */
  private distinctNames(tenant: string, parts: readonly ShardNames[]): number {
    const [first] = parts;
    if (!first) return 0;
    const known = this.nameCounts.get(first);
    const isCurrent = known?.parts.length === parts.length;
    if (isCurrent && parts.every((part, i) => part === known.parts[i])) return known.count;
    const counted = { parts, count: 0 };
    const count = (name: string, change: number, others: readonly ShardNames[]) => {
      for (const other of others) if (other.has(name)) return;
      counted.count += change;
      // A name that is in use no longer needs its reservations.
      if (change > 0) this.reserved.get(tenant)?.queues.delete(name);
    };
    for (const [i, part] of parts.entries()) {
      // An earlier count that began with this part loses its observers.
      this.nameCounts.delete(part);
      const earlier = parts.slice(0, i);
      part.forEach((name) => void count(name, 1, earlier));
      const others = parts.filter((other) => other !== part);
      if ("observer" in part) part.observer = (name, change) => count(name, change, others);
    }
    this.nameCounts.set(first, counted);
    return counted.count;
  }

  /** @param queues - names that are not in use */
  reserve(
    tenant: string,
    tasks: number,
    queues: readonly string[],
    isForwarded: boolean,
    bytes = 0,
  ): Reservation {
    const own = this.reserved.get(tenant) ?? {
      commands: 0,
      tasks: 0,
      forwardedTasks: 0,
      bytes: 0,
      forwardedBytes: 0,
      queues: new Map(),
    };
    this.reserved.set(tenant, own);
    const add = (sign: number) => {
      own.commands += sign;
      own[isForwarded ? "forwardedTasks" : "tasks"] += sign * tasks;
      own[isForwarded ? "forwardedBytes" : "bytes"] += sign * bytes;
      for (const name of queues) {
        const count = (own.queues.get(name) ?? 0) + sign;
        if (count > 0) own.queues.set(name, count);
        else own.queues.delete(name);
      }
      if (own.commands === 0) this.reserved.delete(tenant);
      if (!isForwarded) this.onReserved?.(tenant, queues.length > 0);
    };
    add(1);
    return { release: () => add(-1) };
  }
}
