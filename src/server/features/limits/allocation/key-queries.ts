/**
 * A shard's per-key allocations, usage and demand, for key-allocator.ts. Sent between nodes as
 * JSON, so property names are wire names.
 */
import { constants } from "../../../../common/base/constants/index.ts";
import type { Limit, PermitPool } from "../limiter.ts";
import { type KeyAllocation, type KeyBacklog, noPermits } from "./key-state.ts";
import type { LedgerEntry, ShardDemand } from "./state.ts";

/** The state of a key in a shard other than its home shard. */
export interface KeyPartView extends KeyAllocation, ShardDemand {
  readonly key: string;
  /** Whether ready tasks are waiting for the key's permits. */
  readonly isShort: boolean;
  readonly backlogs?: readonly KeyBacklog[];
}

/** The state of a key in its home shard. */
export interface KeyLedgerView {
  readonly key: string;
  readonly isShort: boolean;
  readonly entries: readonly (readonly [number, LedgerEntry])[];
}

export interface KeyAllocationsView {
  /** The allocation versions of the keys that are not in `parts`, by home shard. */
  readonly floors: readonly number[];
  /** Every key that has an allocation, and some that wait for one. */
  readonly parts: readonly KeyPartView[];
  readonly ledgers: readonly KeyLedgerView[];
  /** The queues with ready tasks of these keys, each with its other limits. */
  readonly queues: readonly { readonly name: string; readonly limits: readonly string[] }[];
}

const noKeys: KeyAllocationsView = { floors: [], parts: [], ledgers: [], queues: [] };

export function viewKeys(limit: Limit, timeMs: number): KeyAllocationsView {
  const { keyAllocations, keys, remotePools } = limit;
  if (remotePools.size + keyAllocations.parts.size + keyAllocations.ledgers.size === 0) {
    return keyAllocations.floors.length === 0
      ? noKeys
      : { ...noKeys, floors: [...keyAllocations.floors] };
  }
  const views = [...keyAllocations.parts.keys()].map((key) => partView(limit, key, timeMs));
  for (const key of keysThatWait(remotePools, timeMs)) {
    if (!keyAllocations.parts.has(key)) views.push(partView(limit, key, timeMs));
  }
  const ledgers = [...keyAllocations.ledgers].map(([key, { entries }]) => {
    return { key, isShort: isShort(keys.get(key)), entries: [...entries] };
  });
  const keyQueues = [...views, ...ledgers].flatMap(({ key }) => keys.get(key)?.keyQueues ?? []);
  const queues = [...new Set(keyQueues.map(({ limiter }) => limiter))].map(({ queue, limits }) => {
    const others = limits.filter((other) => other !== limit);
    return { name: queue.name, limits: others.map(({ name }) => name) };
  });
  return { floors: [...keyAllocations.floors], parts: views, ledgers, queues };
}

/**
 * Yields waiting keys. With very many, each round takes a different range, so that none starves.
 */
function* keysThatWait(remotePools: ReadonlySet<PermitPool>, timeMs: number): Iterable<string> {
  const max = constants.allocationKeys;
  const round = Math.floor(timeMs / constants.allocationIdleMs);
  const from = remotePools.size <= max ? 0 : (round * max) % remotePools.size;
  let at = 0;
  for (const pool of remotePools) {
    if (at >= from + max) return;
    if (at++ >= from && pool.key !== null && isShort(pool)) yield pool.key;
  }
}

function isShort(pool: PermitPool | undefined): boolean {
  return pool?.isBlocked === true && pool.waiting > 0;
}

function partView({ keys, keyAllocations }: Limit, key: string, timeMs: number): KeyPartView {
  const pool = keys.get(key);
  const part = keyAllocations.parts.get(key) ?? {
    version: keyAllocations.floorOf(key),
    ...noPermits,
  };
  const used = { tasks: pool?.leased ?? 0, permits: pool?.window.usedAt(timeMs) ?? 0 };
  const use = { used, waiting: pool?.waiting ?? 0, need: pool?.need ?? 1 };
  return { key, ...part, ...use, isShort: isShort(pool), backlogs: keyBacklogsOf(pool) };
}

/** Returns a key's ready tasks that no pause, breaker or earlier task holds back. */
export function keyBacklogsOf(pool: PermitPool | undefined): KeyBacklog[] {
  return (pool?.keyQueues ?? []).flatMap(({ limiter, priority, ready, weight, breaker, lock }) => {
    const isOpen = breaker?.isBlocked || limiter.breakers.get("")?.isBlocked;
    const isBlocked =
      ready === 0 || weight === 0 || limiter.queue.paused || isOpen || lock?.isBlocked;
    return isBlocked ? [] : [{ queue: limiter.queue.name, priority, ready }];
  });
}
