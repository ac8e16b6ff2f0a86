/**
 * Named limits across shards. The limit's home shard keeps a ledger of the permits allocated to
 * each shard, and a shard starts tasks only with its own permits. ../jobs.ts proposes the
 * amounts. The rules here ensure that no permit is counted twice, even if commands are lost, late
 * or repeated.
 *
 * An allocation is first written to the ledger under a new version, and then sent to its shard,
 * which accepts only increasing versions. A shard whose target is lowered lets its tasks finish and
 * starts none until its usage is below the target. Within one version, usage above the target
 * therefore only falls. Any report of that version is a safe upper bound, and the ledger may
 * allocate the rest to other shards.
 *
 * Lowering a target does not free permits by itself:
 * 1. Shard A has all 10 permits. The ledger lowers A's target to 4, to give 6 to shard B.
 * 2. A is partitioned before the new version arrives, and keeps running 10 tasks.
 * 3. If B got its 6 permits now, 16 tasks would run.
 * So `Ledger.allocate` keeps counting 10 for A. Only a report at the new version lowers that count,
 * to the larger of A's target and A's usage. `Ledger.record` ignores reports of older versions.
 *
 * The interfaces in this file are serialized as JSON, so their field names are wire names.
 */

/** Concurrency permits (`tasks`) and rate permits. A count is ignored if that kind is unlimited. */
export interface Permits {
  readonly tasks: number;
  readonly permits: number;
}

/** One shard's part of a limit. */
export interface Allocation extends Permits {
  /** Identifies the limit's settings. Later settings have higher ids. */
  readonly id: number;
  /** The version of the latest allocation; initially `id`. */
  readonly version: number;
  /** The number of shards in the cluster. */
  readonly shards: number;
}

/** The ledger's record of one shard. */
export interface LedgerEntry {
  readonly version: number;
  /** The permits that the shard should have. */
  readonly target: Permits;
  /** An upper bound on the permits that the shard holds or uses. */
  readonly reserved: Permits;
}

/** A shard's allocation and usage, as the allocator read them. */
export interface UsageReport {
  readonly shard: number;
  readonly version: number;
  readonly target: Permits;
  readonly used: Permits;
}

export interface AllocationTarget {
  readonly shard: number;
  readonly target: Permits;
}

export const permitKinds = ["tasks", "permits"] as const;

export function maxPermits(a: Permits, b: Permits): Permits {
  return { tasks: Math.max(a.tasks, b.tasks), permits: Math.max(a.permits, b.permits) };
}

export function minPermits(a: Permits, b: Permits): Permits {
  return { tasks: Math.min(a.tasks, b.tasks), permits: Math.min(a.permits, b.permits) };
}

export function equalPermits(a: Permits, b: Permits): boolean {
  return a.tasks === b.tasks && a.permits === b.permits;
}

export class Ledger {
  /** By shard. A shard without an entry may hold any number of permits. */
  readonly entries: Map<number, LedgerEntry>;

  constructor(entries: Iterable<readonly [number, LedgerEntry]> = []) {
    this.entries = new Map(entries);
  }

  record({ shard, version, target, used }: UsageReport): void {
    const known = this.entries.get(shard);
    if (known && version < known.version) return;
    // A shard may give up its target within a version, and an older report must not restore it.
    const kept = version === known?.version ? minPermits(known.target, target) : target;
    this.entries.set(shard, { version, target: kept, reserved: maxPermits(target, used) });
  }

  /**
   * Sets a shard's target. Returns false if too few permits are free.
   * @param total - the permits of the whole limit
   */
  allocate(
    { shard, target }: AllocationTarget,
    version: number,
    total: Permits,
    shards: number,
  ): boolean {
    const known = this.entries.get(shard);
    if (!known) return false;
    const free = this.freeFor(shard, total, shards);
    const isMore = (kind: keyof Permits) => target[kind] > known.target[kind];
    if (permitKinds.some((kind) => isMore(kind) && target[kind] > free[kind])) return false;
    this.entries.set(shard, { version, target, reserved: maxPermits(known.reserved, target) });
    return true;
  }

  /** Returns the permits that no other shard can be holding. */
  private freeFor(shard: number, total: Permits, shards: number): Permits {
    if (this.entries.size < shards) return { tasks: 0, permits: 0 };
    let { tasks, permits } = total;
    for (const [other, { reserved }] of this.entries) {
      if (other === shard) continue;
      tasks -= reserved.tasks;
      permits -= reserved.permits;
    }
    return { tasks, permits };
  }

  /**
   * Moves the targets as close to `parts` as is safe now, and returns those that changed. The
   * remainder follows once other shards have returned their permits.
   */
  plan(parts: readonly Permits[], total: Permits): AllocationTarget[] {
    const targets: AllocationTarget[] = [];
    for (const [shard, part] of parts.entries()) {
      const known = this.entries.get(shard);
      if (!known) continue;
      const free = this.freeFor(shard, total, parts.length);
      const safeTarget = (kind: keyof Permits) =>
        Math.min(part[kind], Math.max(known.target[kind], free[kind]));
      const target = { tasks: safeTarget("tasks"), permits: safeTarget("permits") };
      if (equalPermits(target, known.target)) continue;
      targets.push({ shard, target });
      this.allocate({ shard, target }, known.version, total, parts.length);
    }
    return targets;
  }
}

/**
 * Divides permits by max-min fairness: each shard gets its demand, or an equal share if there are
 * too few. Spare permits are distributed too, so that a new task need not wait for an allocation.
 * @param wants - the demand of each shard; the first are served if there are fewer permits than shards
 * @param spareTo - the shard that gets all spare permits; by default they are spread evenly
 */
export function dividePermits(total: number, wants: readonly number[], spareTo?: number): number[] {
  const parts = wants.map(() => 0);
  let left = total;
  const give = (shards: readonly number[], safeTarget: (shard: number) => number) => {
    const part = Math.max(1, Math.floor(left / shards.length));
    for (const shard of shards) {
      const more = Math.min(part, left, safeTarget(shard));
      parts[shard] = (parts[shard] as number) + more;
      left -= more;
    }
  };
  const order = [...wants.keys()];
  const unmet = (shard: number) => (wants[shard] as number) - (parts[shard] as number);
  for (let open = order; left > 0;) {
    open = open.filter((shard) => unmet(shard) > 0);
    if (open.length === 0) break;
    give(open, unmet);
  }
  const others = spareTo === undefined ? order : [spareTo];
  while (left > 0) give(others, () => Number.POSITIVE_INFINITY);
  return parts;
}

/** A shard's usage and demand. */
export interface ShardDemand {
  readonly used: Permits;
  /** The number of ready tasks that are subject to the limit. */
  readonly waiting: number;
  /** The rate permits that the next task needs. */
  readonly need: number;
}
