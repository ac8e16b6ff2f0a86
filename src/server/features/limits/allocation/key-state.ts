/**
 * Per-key permits across shards. A key's permits belong to its home shard, which stores most of its
 * tasks (common/base/task/home-shard.ts). A task whose id, schedule or workflow put it in another shard
 * needs an allocation from there. The home shard keeps a ledger (state.ts) only for such keys,
 * until all permits are returned.
 *
 * The home shard decides the allocations itself, in the command that records the other shards'
 * usage and demand. key-allocator.ts only relays messages, so it may be late, wrong or duplicated.
 *
 * The shards apply a change of the key's rule at different times, so an allocation holds only under the
 * rule under which it was made. A shard gives up its allocation when its rule changes, and accepts none
 * from another rule. The home shard revokes all allocations before it makes one under a new rule.
 */
import { homeShardOfKey } from "../../../../common/base/task/home-shard.ts";
import { divideKey, type KeyTurns } from "./key-planner.ts";
import {
  equalPermits,
  Ledger,
  type LedgerEntry,
  minPermits,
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

/** The usage and ready tasks of a key in a shard other than its home. Serialized as JSON. */
export interface KeyUsageReport extends UsageReport {
  readonly waiting: number;
}

/** What a key's home shard needs to divide its permits again. Serialized as JSON. */
export interface KeyReallocation extends KeyTurns {
  readonly key: string;
  readonly reports: readonly KeyUsageReport[];
}

export const noPermits: Permits = { tasks: 0, permits: 0 };

/** Identifies a key's rule, given the permits that it allows. */
export function ruleTagOf({ tasks, permits }: Permits): string {
  return `${tasks}/${permits}`;
}

export class KeyLedger extends Ledger {
  /** The `ruleTagOf` the rule under which the targets were set. */
  rule: string;

  constructor(entries: Iterable<readonly [number, LedgerEntry]>, rule: string) {
    super(entries);
    this.rule = rule;
  }

  /** Revokes the targets that were set under another rule. Their permits stay reserved. */
  adoptRule(rule: string, version: number): void {
    if (rule === this.rule) return;
    this.rule = rule;
    for (const [shard, { target, reserved }] of this.entries) {
      if (equalPermits(target, noPermits)) continue;
      this.entries.set(shard, { version, target: noPermits, reserved });
    }
  }
}

/** Returns the shard that has a key's permits. @param queueHome - see `KeyAllocations` */
export function homeOfKey(key: string, queueHome: number, shards: number): number {
  return queueHome >= 0 ? queueHome : homeShardOfKey(key, shards);
}

/**
 * The shards whose usage a home shard must learn before its keys get permits:
 * - `allShards` after `queueHome` has changed;
 * - `survivingShards` after it has lost history. Other shards may be lost too, and must not stop it.
 */
export type Counting = "allShards" | "survivingShards";

/** The per-key allocations of one limit in one shard. */
export class KeyAllocations {
  readonly home: ShardPosition;
  /** Remote keys that have an allocation, or whose revoked permits are still in use here. */
  readonly parts = new Map<string, KeyAllocation>();
  /** Local keys for which other shards hold permits or wait for them. */
  readonly ledgers = new Map<string, KeyLedger>();
  /** By home shard: allocations up to this version are obsolete, unless they are in `parts`. */
  readonly floors: number[] = [];
  /**
   * If the limit applies only to single-shard queues with the same home: that shard, which is then the
   * home of all keys. Otherwise -1. Derived from the queues' settings.
   */
  queueHome = -1;
  /** Set while the ledgers may lack the usage of other shards. */
  counting: Counting | null = null;

  constructor(home: ShardPosition) {
    this.home = home;
  }

  private homeOf(key: string): number {
    return homeOfKey(key, this.queueHome, this.home.shards);
  }

  isRemote(key: string): boolean {
    return this.home.shards > 1 && this.homeOf(key) !== this.home.shard;
  }

  floorOf(key: string): number {
    return this.floors[this.homeOf(key)] ?? 0;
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
    if (this.counting) return noPermits;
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
    { key, reports, ...turns }: KeyReallocation,
    own: ShardDemand,
    version: number,
    total: Permits,
  ): void {
    const { shard: home, shards } = this.home;
    const known = this.ledgers.get(key);
    const ledger = known ?? new KeyLedger(initialEntries(this.home, total), ruleTagOf(total));
    this.ledgers.set(key, ledger);
    for (const report of reports) ledger.record(report);
    if (this.counting) return;
    ledger.adoptRule(ruleTagOf(total), version);
    const used = Array.from({ length: shards }, (_, shard) => {
      const report = shard === home ? own : reports.find((item) => item.shard === shard);
      return report?.used ?? (ledger.entries.get(shard) as LedgerEntry).reserved;
    });
    // The allocator sees the home shard's demand only once the key has a ledger.
    const others = turns.demands.filter(({ shard }) => shard !== home);
    const homeFirst = { demands: [{ ...own, shard: home }, ...others], spareTo: home };
    const parts = divideKey(total, used, known || own.waiting === 0 ? turns : homeFirst);
    // Two passes, because permits that the home shard gives up are free immediately.
    for (let pass = 0; pass < 2; pass++) {
      const { version: before, target } = ledger.entries.get(home) as LedgerEntry;
      ledger.record({ shard: home, version: before, target, used: own.used });
      for (const item of new Ledger(ledger.entries).plan(parts, total)) {
        ledger.allocate(item, version, total, shards);
      }
    }
    const isAllReturned = [...ledger.entries].every(
      ([shard, { reserved }]) => shard === home || equalPermits(reserved, noPermits),
    );
    if (isAllReturned && reports.every(({ waiting }) => waiting === 0)) this.ledgers.delete(key);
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
      const home = this.homeOf(key);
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
    this.floors.length = 0;
    this.counting = null;
  }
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
