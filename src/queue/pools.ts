/**
 * Accounts for the replicated state that every replica keeps in memory.
 *
 * 1. Rows that are loaded at startup (`RowType.load`) and a module's in-memory state
 *    (`State.moduleState`) must name their `MemoryUse`.
 * 2. A module charges what it keeps to a pool and a tenant, in bytes (`State.memory`).
 * 3. A command that can add to a pool declares how much (`CommandType.growth`), and the leader
 *    checks that against its node's budget before it logs the command (router/pool-guard.ts).
 *
 * `apply` never reads the charges. Budgets may therefore differ between replicas, the weights may
 * change between releases, and a store opens however much it holds.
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

/** The part of a command that adds nothing to its pool, such as the renewals in a batch. */
export interface ReducedCommand<C, R> {
  readonly command: C;
  /** Returns the result of the whole command, in which the omitted items are rejected. */
  complete?(result: R): R;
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

/** A module's in-memory state in one shard (`State.moduleState`). */
export interface ModuleState<T> {
  readonly memory: MemoryUse;
  create(ledger: PoolLedger): T;
}
