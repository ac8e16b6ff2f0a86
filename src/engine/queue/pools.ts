/**
 * Accounts for the replicated state that every replica keeps in memory.
 *
 * 1. Rows that are loaded at startup (`RowType.load`) and a module's in-memory state
 *    (`State.moduleState`) must name their `MemoryUse`.
 * 2. A module charges what it keeps to a pool and a tenant, in bytes (`State.memory`).
 * 3. A command that can add to a pool declares how much (`CommandType.growth`), and the leader
 *    checks that against its node's budget before it logs the command (server/router/pool-guard.ts).
 *
 * `apply` never reads the charges. Budgets may therefore differ between replicas, the weights may
 * change between releases, and a store opens however much it holds.
 *
 * Some state arises while commands are applied, when it is too late to reject them. It uses
 * `TenantSlots`, whose bound is replicated.
 */

/** A kind of object that tenants create, and whose memory is charged to them. */
export interface Pool {
  /** The name in errors and metrics. */
  readonly name: string;
  /** What a tenant can do to free capacity, in the imperative. */
  readonly remedy: string;
}

/** Memory that needs no pool, because tenants cannot make it grow without bound. */
export interface BoundedMemory {
  /** What bounds it, such as a constant or the pool that pays for its owner. */
  readonly boundedBy: string;
}

export type MemoryUse = Pool | BoundedMemory;

/** One small value per shard. */
export const fixedSize: BoundedMemory = { boundedBy: "a fixed size per shard" };

/** Tenants and queues, with their settings, pauses and closures. */
export const queuePool: Pool = {
  name: "queues",
  remedy:
    "use fewer queue names, or reset, resume, reopen and empty unused queues, " +
    "which are dropped a minute later",
};

/** The permits of keys that have tasks outside their home shard. They cannot move to disk. */
export const remoteKeyPool: Pool = {
  name: "remote_keys",
  remedy:
    "wait until tasks under per-key limits have run and their rate periods have ended, or create " +
    "such tasks without an id, idempotency key or unique key",
};

export function isPool(use: MemoryUse): use is Pool {
  return "name" in use;
}

/** The most that a command adds to a pool. */
export interface Growth {
  readonly pool: Pool;
  /** 0 or less if it adds nothing. Such a command is always admitted. */
  readonly bytes: number;
  /** Whether every shard will store a copy, as with settings. */
  readonly isInEveryShard?: boolean;
}

/** Returns the message for a tenant that has no capacity in a pool. */
export function poolFullText({ name, remedy }: Pool): string {
  const settings = "tenants.poolBytes, or its share of limits.poolBytes";
  return `the tenant has no capacity in the memory pool "${name}" (${settings}): ${remedy}`;
}

/**
 * Returns how much of a capacity one of its users may hold: three quarters, and at most four fifths
 * of what the others leave. Some capacity therefore always remains for a further user.
 */
export function shareOfCapacity(capacity: number, usedByOthers: number): number {
  return Math.max(0, Math.floor(Math.min(0.75 * capacity, 0.8 * (capacity - usedByOthers))));
}

/** The part of a command that adds nothing to its pool, such as the renewals in a batch. */
export interface ReducedCommand<C, R> {
  readonly command: C;
  /** Returns the result of the whole command, in which the omitted items are rejected. */
  complete?(result: R): R;
}

/**
 * Omits the items of a batch that would grow a pool.
 * @returns the other items, and a function that inserts `rejected` into their outcomes for each
 *   omitted one; null if all would be omitted
 */
export function omitGrowing<Item, Outcome>(
  items: readonly Item[],
  growthOf: (item: Item) => number,
  rejected: Outcome,
) {
  const isKept = items.map((item) => growthOf(item) <= 0);
  if (!isKept.includes(true)) return null;
  return {
    kept: items.filter((_, i) => isKept[i]),
    complete(outcomes: readonly Outcome[]): Outcome[] {
      let next = 0;
      return isKept.map((kept) => (kept ? (outcomes[next++] ?? rejected) : rejected));
    },
  };
}

/** Adds up the growth of a batch. An item that shrinks does not pay for the others. */
export function sumGrowth<Item>(items: Iterable<Item>, growthOf: (item: Item) => number): number {
  let bytes = 0;
  for (const item of items) bytes += Math.max(0, growthOf(item));
  return bytes;
}

/** Returns the heap bytes of a string. V8 needs two per character unless all are Latin-1. */
export function stringBytes(text: string): number {
  if (text === "") return 0;
  return 20 + text.length * (/[\u0100-\uffff]/.test(text) ? 2 : 1);
}

/** Returns the heap bytes of a value that was parsed from JSON, such as settings. */
export function valueBytes(value: unknown): number {
  if (typeof value === "string") return stringBytes(value);
  if (typeof value !== "object" || value === null) return 0;
  let bytes = 64;
  for (const item of Object.values(value)) bytes += 16 + valueBytes(item);
  return bytes;
}

/** Bytes in total and by pool. */
export class PoolAccount {
  bytes = 0;
  readonly byPool = new Map<Pool, number>();

  of(pool: Pool): number {
    return this.byPool.get(pool) ?? 0;
  }

  add(pool: Pool, bytes: number): void {
    this.bytes += bytes;
    this.byPool.set(pool, this.of(pool) + bytes);
  }
}

/** The bytes that are charged to the pools, in total and by tenant. */
export class PoolLedger {
  readonly total = new PoolAccount();
  readonly tenants = new Map<string, PoolAccount>();

  /** @param bytes - a whole number, which is negative to release memory */
  charge(pool: Pool, tenant: string, bytes: number): void {
    if (bytes === 0) return;
    let account = this.tenants.get(tenant);
    if (!account) {
      account = new PoolAccount();
      this.tenants.set(tenant, account);
    }
    account.add(pool, bytes);
    this.total.add(pool, bytes);
    if (account.bytes === 0) this.tenants.delete(tenant);
  }

  /** Sets the charge of an object whose size changes; 0 when it is dropped. */
  recharge(pool: Pool, tenant: string, object: { chargedBytes: number }, bytes: number): void {
    this.charge(pool, tenant, bytes - object.chargedBytes);
    object.chargedBytes = bytes;
  }
}

/** Counts objects in total and by tenant. */
export class TenantCounts {
  total = 0;
  private readonly counts = new Map<string, number>();

  /** The number of tenants whose count is not 0. */
  get tenants(): number {
    return this.counts.size;
  }

  of(tenant: string): number {
    return this.counts.get(tenant) ?? 0;
  }

  add(tenant: string, change: number): void {
    const count = this.of(tenant) + change;
    this.total += change;
    if (count === 0) this.counts.delete(tenant);
    else this.counts.set(tenant, count);
  }
}

/** The average size of an object in `TenantSlots`. */
export const slotBytes = 400;

/**
 * Counts small objects that a shard can do without, such as the breakers of keys. Unlike the bytes
 * in a pool, the counts are equal on all replicas, so `apply` may read them.
 */
export class TenantSlots extends TenantCounts {
  private readonly pool: Pool;
  private readonly ledger: PoolLedger;

  constructor(pool: Pool, ledger: PoolLedger) {
    super();
    this.pool = pool;
    this.ledger = ledger;
  }

  /** @param max - the slots of all tenants together (`State.slotsMax`) */
  hasCapacity(tenant: string, max: number): boolean {
    const own = this.of(tenant);
    return own < shareOfCapacity(max, this.total - own);
  }

  override add(tenant: string, change: number): void {
    super.add(tenant, change);
    this.ledger.charge(this.pool, tenant, change * slotBytes);
  }
}

/**
 * Reorders items round robin by tenant, and keeps the order within each tenant. Any prefix of the
 * result gives each tenant an equal share of its places.
 * @param max - the maximum length of the result
 */
export function interleaveTenants<T>(
  items: Iterable<T>,
  tenantOf: (item: T) => string,
  max = Number.POSITIVE_INFINITY,
): T[] {
  const counts = new TenantCounts();
  const rounds: T[][] = [];
  for (const item of items) {
    const tenant = tenantOf(item);
    const count = counts.of(tenant);
    if (count >= max) continue;
    const round = rounds[count];
    if (round) round.push(item);
    else rounds.push([item]);
    counts.add(tenant, 1);
  }
  return rounds.flat().slice(0, max);
}

/** A module's in-memory state in one shard (`State.moduleState`). */
export interface ModuleState<T, Host = unknown> {
  readonly memory: MemoryUse;
  /** @param state - the `State`, which cannot be imported here */
  create(ledger: PoolLedger, state: Host): T;
}
