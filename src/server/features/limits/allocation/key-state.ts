/**
 * Per-key permits across shards. A key's permits belong to its home shard, which stores most of its
 * tasks (common/base/task/home-shard.ts). A task whose id, schedule or workflow put it in another shard
 * needs an allocation from there. The home shard keeps a ledger (state.ts) only for such keys,
 * until all permits are returned.
 *
 * The home shard decides the allocations itself, in the command that records the other shards'
 * usage and demand. key-allocator.ts only relays messages, so it may be late, wrong or duplicated.
 */
import { homeShardOfKey } from "../../../../common/base/task/home-shard.ts";
import {
  equalPermits,
  fairShares,
  Ledger,
  type LedgerEntry,
  type Permits,
  type ShardDemand,
  type UsageReport,
} from "./state.ts";

/** This shard's number, and the number of shards. */
export interface ShardPosition {
  readonly shard: number;
  readonly shards: number;
}

/** A shard's allocation for a key whose home is another shard. Serialized as JSON. */
export interface KeyAllocation extends Permits {
  /** Later allocations have higher versions. */
  readonly version: number;
}

/** A key's ready tasks in one queue and priority. Serialized as JSON. */
export interface KeyBacklog {
  readonly queue: string;
  readonly priority: number;
  readonly ready: number;
}

/** The queues that were claimed lately, each with the number of tasks that claims wait for. */
export type QueueClaims = readonly (readonly [queue: string, waiting: number])[];

interface KeyDemand extends ShardDemand {
  readonly backlogs?: readonly KeyBacklog[];
}

/** The usage and demand of a key in a shard other than its home. Serialized as JSON. */
export interface KeyUsageReport extends UsageReport, KeyDemand {}

/** The permits of a key that are to be divided. */
export interface KeyRule {
  /** From the key's rule; Infinity = unlimited. */
  readonly total: Permits;
  readonly windowMs: number;
  /** See `QueueClaims`. */
  readonly claims: ReadonlyMap<string, number>;
}

export const noPermits: Permits = { tasks: 0, permits: 0 };

/** How long a shard keeps a permit that others wait for, in ms from when it receives it. */
const turnMs = 500;

/** The shard that is served when there are too few permits for all. Serialized as JSON. */
export interface KeyTurn {
  readonly shard: number;
  /** When the shard received the permits for its next task; 0 = not yet. */
  readonly sinceMs: number;
}

/** The per-key allocations of one limit in one shard. */
export class KeyAllocations {
  readonly home: ShardPosition;
  /** Remote keys that have an allocation, or whose revoked permits are still in use here. */
  readonly parts = new Map<string, KeyAllocation>();
  /** Local keys for which other shards hold permits or wait for them. */
  readonly ledgers = new Map<string, Ledger>();
  /** For the keys in `ledgers` that have waiting tasks. */
  readonly turns = new Map<string, KeyTurn>();
  /** By home shard: allocations up to this version are obsolete, unless they are in `parts`. */
  readonly floors: number[] = [];
  /**
   * Whether the limit applies only to single-shard queues with the same home. That shard then has the
   * permits of all keys, and nothing is allocated. Derived from the queues' settings.
   */
  isColocated = false;

  constructor(home: ShardPosition) {
    this.home = home;
  }

  isRemote(key: string): boolean {
    const { shard, shards } = this.home;
    return shards > 1 && !this.isColocated && homeShardOfKey(key, shards) !== shard;
  }

  floorOf(key: string): number {
    return this.floors[homeShardOfKey(key, this.home.shards)] ?? 0;
  }

  /** Returns this shard's permits for a key; null if it has all of them. */
  localPermits(key: string, total: Permits): Permits | null {
    if (this.home.shards === 1) return null;
    const has = this.isRemote(key)
      ? (this.parts.get(key) ?? noPermits)
      : this.homePermits(key, total);
    // The rule may have been lowered since the allocation.
    return has && minPermits(has, total);
  }

  private homePermits(key: string, total: Permits): Permits | null {
    const ledger = this.ledgers.get(key);
    if (!ledger) return null;
    let { tasks, permits } = total;
    for (const [shard, { reserved }] of ledger.entries) {
      if (shard === this.home.shard) continue;
      tasks -= reserved.tasks;
      permits -= reserved.permits;
    }
    const own = ledger.entries.get(this.home.shard)?.target ?? noPermits;
    return minPermits(own, { tasks: Math.max(0, tasks), permits: Math.max(0, permits) });
  }

  /**
   * Records the usage and demand of the other shards and divides the key's permits again. Runs in
   * the key's home shard.
   * @param own - the usage and demand of the home shard
   * @param version - for the new allocations; higher than all earlier ones
   */
  allocate(
    key: string,
    reports: readonly KeyUsageReport[],
    own: KeyDemand,
    version: number,
    { total, windowMs, nowMs, claims }: KeyRule & { readonly nowMs: number },
  ): void {
    const { shard: home, shards } = this.home;
    const ledger = this.ledgers.get(key) ?? new Ledger(initialEntries(this.home, total));
    for (const report of reports) ledger.record(report);
    const demands = Array.from({ length: shards }, (_, shard): KeyDemand => {
      if (shard === home) return own;
      const { reserved } = ledger.entries.get(shard) as LedgerEntry;
      const report = reports.find((item) => item.shard === shard);
      return report ?? { used: reserved, waiting: 0, need: 1 };
    });
    this.ledgers.set(key, ledger);
    const claimed = mostUrgent(demands, claims);
    const turn = this.turnOf(key, claimed, nowMs, (shard) => {
      const report = reports.find((item) => item.shard === shard);
      return (shard === home ? this.homePermits(key, total) : report?.target) ?? noPermits;
    });
    // Spare permits must not go to a shard that has just been passed over.
    const spareTo = claimed[home] === passedOver ? (turn ?? home) : home;
    const parts = fairShares(total, claimed, { windowMs, nowMs, spareTo, turn });
    // Two passes, because permits that the home shard gives up are free immediately.
    for (let pass = 0; pass < 2; pass++) {
      const { version: before, target } = ledger.entries.get(home) as LedgerEntry;
      ledger.record({ shard: home, version: before, target, used: own.used });
      for (const item of new Ledger(ledger.entries).plan(parts, total)) {
        ledger.allocate(item, version, total, shards);
      }
    }
    const isAllReturned = [...ledger.entries].every(([shard, { target, reserved }]) => {
      const isFree = equalPermits(target, noPermits) && equalPermits(reserved, noPermits);
      return shard === home || (isFree && demands[shard]?.waiting === 0);
    });
    if (!isAllReturned) return;
    this.ledgers.delete(key);
    this.turns.delete(key);
  }

  /**
   * Returns the shard whose turn it is. A turn starts when the shard has received the permit. If
   * turns followed the clock alone, every permit could arrive too late, and no task would start.
   */
  private turnOf(
    key: string,
    demands: readonly ShardDemand[],
    nowMs: number,
    has: (shard: number) => Permits,
  ): number | undefined {
    const waiting = demands.flatMap((use, shard) => (use.waiting > 0 ? [shard] : []));
    const before = this.turns.get(key);
    const isCurrent = before !== undefined && waiting.includes(before.shard);
    if (isCurrent) {
      const { tasks, permits } = has(before.shard);
      const sinceMs = before.sinceMs || (tasks + permits > 0 ? nowMs : 0);
      this.turns.set(key, { shard: before.shard, sinceMs });
      if (sinceMs === 0 || nowMs < sinceMs + turnMs) return before.shard;
    }
    const next = waiting.find((shard) => shard > (before?.shard ?? -1)) ?? waiting[0];
    if (next === undefined) this.turns.delete(key);
    else this.turns.set(key, { shard: next, sinceMs: 0 });
    return next;
  }

  /**
   * Sets this shard's allocation for a remote key. A late or repeated allocation has no effect.
   * @param isUsed - whether permits of the key are in use here
   */
  accept(key: string, part: KeyAllocation, isUsed: boolean): void {
    const known = this.parts.get(key);
    const isReturned = equalPermits(part, noPermits);
    if (known ? part.version < known.version : part.version <= this.floorOf(key)) return;
    if (known?.version === part.version && !isReturned) return;
    if (isReturned && !isUsed) {
      this.parts.delete(key);
      const home = homeShardOfKey(key, this.home.shards);
      while (this.floors.length <= home) this.floors.push(0);
      this.floors[home] = Math.max(this.floorOf(key), part.version);
    } else this.parts.set(key, part);
  }

  /** Records that tasks of a remote key were already running when the limit began to apply. */
  recordRunning(key: string): void {
    if (!this.parts.has(key)) this.parts.set(key, { version: this.floorOf(key), ...noPermits });
  }

  /** Zeroes the allocation of a key. Its home shard notices that, and allocates again. */
  invalidate(key: string): void {
    const part = this.parts.get(key);
    if (part) this.parts.set(key, { version: part.version, ...noPermits });
  }

  clear(): void {
    this.parts.clear();
    this.ledgers.clear();
    this.turns.clear();
    this.floors.length = 0;
  }
}

const passedOver: ShardDemand = { used: noPermits, waiting: 0, need: 1 };

/**
 * Keeps the demand of the shards whose tasks should start first: those for which claims wait, by
 * priority; otherwise those in queues that were claimed lately; otherwise any.
 */
function mostUrgent(
  demands: readonly KeyDemand[],
  claims: ReadonlyMap<string, number>,
): readonly ShardDemand[] {
  const rankOf = ({ queue, priority }: KeyBacklog) =>
    claims.get(queue) ? 2 + priority : Number(claims.has(queue));
  const top = Math.max(-1, ...demands.flatMap(({ backlogs = [] }) => backlogs.map(rankOf)));
  return demands.map(({ used, need, backlogs = [] }) => {
    let waiting = 0;
    for (const backlog of backlogs.filter((one) => rankOf(one) === top))
      waiting += Math.min(backlog.ready, claims.get(backlog.queue) || backlog.ready);
    return waiting === 0 && top >= 2 ? passedOver : { used, need, waiting };
  });
}

/**
 * Yields a ledger in which the home shard has all permits. Infinity becomes 0, so that it can be
 * stored.
 */
function* initialEntries(
  { shard, shards }: ShardPosition,
  total: Permits,
): Iterable<[number, LedgerEntry]> {
  const finite = (count: number) => (count === Number.POSITIVE_INFINITY ? 0 : count);
  const all = { tasks: finite(total.tasks), permits: finite(total.permits) };
  for (let i = 0; i < shards; i++) {
    const target = i === shard ? all : noPermits;
    yield [i, { version: 0, target, reserved: target }];
  }
}

function minPermits(a: Permits, b: Permits): Permits {
  return { tasks: Math.min(a.tasks, b.tasks), permits: Math.min(a.permits, b.permits) };
}
