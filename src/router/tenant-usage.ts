/**
 * Counts each tenant's tasks and queues for its quotas: those in the local replicas, plus those of
 * the commands that this node has admitted and not yet applied.
 */
import type { Footprint } from "../queue/footprint.ts";
import type { State } from "../queue/state/state.ts";
import type { Shard } from "../shard/shard-port.ts";

/** The part of a quota that a command holds while it is in flight. */
export interface Reservation {
  /** Call it exactly once, when the command has been applied or has failed. */
  release(): void;
}

/** What a tenant's commands in flight will add. */
interface Reserved {
  tasks: number;
  /** The number of reservations for each queue that did not exist. */
  readonly queues: Map<string, number>;
}

export class TenantUsage {
  /** By shard number, with null where this node has no replica. */
  private readonly shards: readonly (Shard | null)[];
  private readonly reserved = new Map<string, Reserved>();
  /** The states whose queues are observed, by shard number. A snapshot replaces a state. */
  private readonly observed: (State | undefined)[] = [];
  /** The number of distinct queue names, for the tenants that have come near their quota. */
  private readonly distinct = new Map<string, number>();

  constructor(shards: readonly (Shard | null)[]) {
    this.shards = shards;
  }

  /** Returns the tenant's unfinished tasks and dead letters. */
  tasks(tenant: string): number {
    let tasks = this.reserved.get(tenant)?.tasks ?? 0;
    for (const shard of this.shards) tasks += shard?.state.tenants.get(tenant)?.tasks ?? 0;
    return tasks;
  }

  /** Returns the names of the tenants that have queues on this node. */
  tenants(): Set<string> {
    return new Set(this.shards.flatMap((shard) => [...(shard?.state.tenants.keys() ?? [])]));
  }

  /** Returns whether any shard has the queue. */
  hasQueue(tenant: string, queue: string): boolean {
    for (const shard of this.shards) if (shard?.state.findQueue(tenant, queue)) return true;
    return false;
  }

  /** Returns whether the tenant would have more than `max` queue names with these new ones. */
  exceedsQueues(tenant: string, names: readonly string[], max: number): boolean {
    const reserved = this.reserved.get(tenant)?.queues;
    const added = new Set(names.filter((name) => !reserved?.has(name))).size;
    if (added === 0) return false;
    const free = max - added - (reserved?.size ?? 0);
    // A queue may be in several shards, so the sum is an upper bound.
    let sum = 0;
    for (const shard of this.shards) sum += shard?.state.tenants.get(tenant)?.queues.size ?? 0;
    return sum > free && this.distinctQueues(tenant) > free;
  }

  /** Counts the names once, and then follows the queues that the shards add and drop. */
  private distinctQueues(tenant: string): number {
    this.observeStates();
    const known = this.distinct.get(tenant);
    if (known !== undefined) return known;
    const maps = this.shards.flatMap((shard) => shard?.state.tenants.get(tenant)?.queues ?? []);
    maps.sort((a, b) => b.size - a.size);
    let count = maps[0]?.size ?? 0;
    for (let i = 1; i < maps.length; i++) {
      const earlier = maps.slice(0, i);
      for (const name of maps[i]?.keys() ?? []) if (!earlier.some((map) => map.has(name))) count++;
    }
    if (count > 0) this.distinct.set(tenant, count);
    return count;
  }

  private observeStates(): void {
    for (const [id, shard] of this.shards.entries()) {
      const state = shard?.state;
      if (!state || this.observed[id] === state) continue;
      this.observed[id] = state;
      this.distinct.clear();
      state.onQueueCount = ({ tenant: { name: tenant }, name }, change) => {
        const count = this.distinct.get(tenant);
        if (count === undefined) return;
        if (this.observed.some((other) => other !== state && other?.findQueue(tenant, name)))
          return;
        if (count + change > 0) this.distinct.set(tenant, count + change);
        else this.distinct.delete(tenant);
      };
    }
  }

  /** @param queues - only those that do not exist */
  reserve(tenant: string, { tasks, queues }: Pick<Footprint, "tasks" | "queues">): Reservation {
    const own = this.reserved.get(tenant) ?? { tasks: 0, queues: new Map<string, number>() };
    this.reserved.set(tenant, own);
    const add = (sign: number) => {
      own.tasks += sign * tasks;
      for (const name of queues) {
        const count = (own.queues.get(name) ?? 0) + sign;
        if (count > 0) own.queues.set(name, count);
        else own.queues.delete(name);
      }
      if (own.tasks === 0 && own.queues.size === 0) this.reserved.delete(tenant);
    };
    add(1);
    return { release: () => add(-1) };
  }
}
