/**
 * A shard's per-key allocations, usage and demand, for key-allocator.ts. Sent between nodes as
 * JSON, so property names are wire names.
 */
import { constants } from "../../../../common/base/constants/index.ts";
import type { LimitRule } from "../../../../common/base/limit-rules.ts";
import type { State } from "../../../../engine/queue/state/state.ts";
import type { Limit, PermitPool } from "../limiter.ts";
import type { KeyBacklog } from "./key-planner.ts";
import { type Counting, type KeyAllocation, noPermits } from "./key-state.ts";
import type { LedgerEntry, ShardDemand } from "./state.ts";

/** The usage and demand of a key in one shard. */
export interface KeyView extends ShardDemand {
  readonly key: string;
  /** The key's rule, if it has an override. */
  readonly override?: LimitRule | undefined;
  /** Whether ready tasks are waiting for the key's permits. */
  readonly isShort: boolean;
  readonly backlogs: readonly KeyBacklog[];
}

/** The state of a key in a shard other than its home shard. */
export interface KeyPartView extends KeyView, KeyAllocation {}

/** The state of a key in its home shard. */
export interface KeyLedgerView extends KeyView {
  readonly entries: readonly (readonly [number, LedgerEntry])[];
  /** See `KeyLedger.rule`. */
  readonly rule: string;
}

export interface KeyAllocationsView {
  /** See `KeyAllocations`. */
  readonly queueHome: number;
  readonly counting: Counting | null;
  /** The allocation versions of the keys that are not in `parts`, by home shard. */
  readonly floors: readonly number[];
  /** Every key that has an allocation, and some that wait for one. */
  readonly parts: readonly KeyPartView[];
  readonly ledgers: readonly KeyLedgerView[];
  /** The queues with ready tasks of these keys, each with its other limits. */
  readonly queues: readonly { readonly name: string; readonly limits: readonly string[] }[];
}

export function viewKeys(state: State, limit: Limit): KeyAllocationsView {
  const { keyAllocations, keys, remotePools } = limit;
  const { queueHome, counting, floors } = keyAllocations;
  const waiting = keysThatWait(remotePools, state.counters.timeMs);
  const parts = [...new Set([...keyAllocations.parts.keys(), ...waiting])].map((key) => {
    const none = { version: keyAllocations.floorOf(key), ...noPermits };
    return { ...viewKey(state, key, keys.get(key)), ...(keyAllocations.parts.get(key) ?? none) };
  });
  const ledgers = [...keyAllocations.ledgers].map(([key, { entries, rule }]) => {
    return { ...viewKey(state, key, keys.get(key)), entries: [...entries], rule };
  });
  const keyQueues = [...parts, ...ledgers].flatMap(({ key }) => keys.get(key)?.keyQueues ?? []);
  const queues = [...new Set(keyQueues.map(({ limiter }) => limiter))].map(({ queue, limits }) => {
    const others = limits.filter((other) => other !== limit);
    return { name: queue.name, limits: others.map(({ name }) => name) };
  });
  return { queueHome, counting, floors: [...floors], parts, ledgers, queues };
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

function viewKey(state: State, key: string, pool: PermitPool | undefined): KeyView {
  return {
    key,
    override: pool?.override ? pool.rule : undefined,
    used: { tasks: pool?.leased ?? 0, permits: pool?.window.usedAt(state.counters.timeMs) ?? 0 },
    waiting: pool?.waiting ?? 0,
    need: pool?.need ?? 1,
    isShort: isShort(pool),
    backlogs: pool ? backlogsOf(state, pool) : [],
  };
}

/** Returns a key's ready tasks, except those that something within this shard holds back. */
function backlogsOf({ wall }: State, pool: PermitPool): KeyBacklog[] {
  return pool.keyQueues.flatMap((keyQueue) => {
    const { limiter, priority, ready, weight, breaker, lock, pools } = keyQueue;
    const isOpen = breaker?.isBlocked || limiter.breakers.get("")?.isBlocked;
    const isHeld = lock?.isBlocked || pools.some((other) => other.isBlocked && !other.isShared);
    if (ready === 0 || weight === 0 || limiter.queue.paused || isOpen || isHeld) return [];
    const need = Math.max(keyQueue.need, pool.need);
    // The queue times of two shards may differ.
    const sinceMs = keyQueue.sinceMs + wall.offsetMs;
    const isFull = limiter.pools.some((one) => one.limit.isOfQueue && one.leased >= one.tasks);
    return [{ queue: limiter.queue.name, priority, ready, need, sinceMs, isFull }];
  });
}
