/** Rows that store the allocations of limits (state.ts) and of single keys (key-state.ts). */
import type { Overlay } from "../../../../engine/queue/state/overlay.ts";
import { type KeyQueue, type Limit, limitKey } from "../limiter.ts";
import type { Counting } from "./key-state.ts";
import type { Allocation, LedgerEntry } from "./state.ts";

/** Followed by tenant, 0, name. */
export const allocationPrefix = "o";

/** An entry of `Limit.keyRecounts`. */
export type KeyRecount = readonly [key: string, version: number];

/** A shard's allocation of a limit and, in the home shard, the ledger. Stored as JSON. */
export interface AllocationRow {
  readonly allocation: Allocation;
  readonly entries: readonly (readonly [number, LedgerEntry])[];
  /** See `Limit.recount`. Absent if it is 0. */
  readonly recount?: number;
  /** See `Limit.keyRecounts`. Absent if there are none. */
  readonly keyRecounts?: readonly KeyRecount[];
}

/** Writes or removes the limit's row. Call it after the allocation or the ledger has changed. */
export function saveAllocation(
  overlay: Overlay,
  { tenant, name, allocation, ledger, recount, keyRecounts }: Limit,
): void {
  const key = allocationPrefix + limitKey(tenant, name);
  const row: AllocationRow | null = allocation && {
    allocation,
    entries: [...ledger.entries],
    ...(recount > 0 && { recount }),
    ...(keyRecounts.size > 0 && { keyRecounts: [...keyRecounts] }),
  };
  if (row) overlay.replace(key, Buffer.from(JSON.stringify(row)));
  else overlay.remove(key);
}

/**
 * Followed by tenant, 0, name, 0, task key. The empty task key holds the limit's version floors.
 */
export const keyAllocationPrefix = "q";

/**
 * Stored as JSON. `part` is this shard's allocation for a remote key,
 * and `entries` is the ledger in the key's home shard.
 */
export type KeyAllocationRow =
  | {
      readonly part: { readonly version: number; readonly tasks: number; readonly permits: number };
    }
  | {
      readonly entries: readonly (readonly [number, LedgerEntry])[];
      readonly rule: string;
    }
  | { readonly floors: readonly number[]; readonly counting: Counting | null };

/** @param key - "" for the version floors */
export function keyAllocationRowKey({ tenant, name }: Limit, key: string): string {
  return `${keyAllocationPrefix}${tenant}\0${name}\0${key}`;
}

/** Returns the row to store for a key; null if there is nothing to store. */
export function keyAllocationRow({ keyAllocations }: Limit, key: string): KeyAllocationRow | null {
  const { floors, counting, parts, ledgers } = keyAllocations;
  if (key === "") return floors.length > 0 || counting ? { floors, counting } : null;
  const part = parts.get(key);
  if (part) return { part };
  const ledger = ledgers.get(key);
  return ledger ? { entries: [...ledger.entries], rule: ledger.rule } : null;
}

/** Writes or removes the key's row. Call it after the key's allocation or ledger has changed. */
export function saveKey(overlay: Overlay, limit: Limit, key: string): void {
  const row = keyAllocationRow(limit, key);
  const rowKey = keyAllocationRowKey(limit, key);
  if (row) overlay.replace(rowKey, Buffer.from(JSON.stringify(row)));
  else overlay.remove(rowKey);
}

/**
 * Records the running tasks of a key queue that has just become subject to its limits, so that the
 * key's home shard learns of them.
 */
export function recordRunningTasks(overlay: Overlay, { key, leased, pools }: KeyQueue): void {
  if (leased === 0) return;
  for (const { limit } of pools) {
    // A row saved for a deleted limit would never be removed.
    if (limit.settings === null) continue;
    if (!limit.keyAllocations.isRemote(key) || limit.keyAllocations.parts.has(key)) continue;
    limit.keyAllocations.recordRunning(key);
    saveKey(overlay, limit, key);
  }
}

/** Removes all per-key allocations of a deleted limit. */
export function dropKeys(overlay: Overlay, limit: Limit): void {
  const { keyAllocations } = limit;
  const keys = ["", ...keyAllocations.parts.keys(), ...keyAllocations.ledgers.keys()];
  keyAllocations.clear();
  for (const key of keys) saveKey(overlay, limit, key);
}
