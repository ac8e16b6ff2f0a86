/** The commands with which the leader maintains parked keys and evicted pools, and their rows. */

import { field, listOf, structCodec } from "../../../../common/base/codec.ts";
import { constants } from "../../../../common/base/constants/index.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
  type QueueModule,
} from "../../../../engine/queue/module.ts";
import type { DueNode } from "../../../../engine/queue/state/due-index.ts";
import { readU32, u48String } from "../../../../engine/queue/state/keys.ts";
import type { State } from "../../../../engine/queue/state/state.ts";
import { type Limiter, limitKey } from "../limiter.ts";
import { limitersOf } from "../state.ts";
import { decodeEvictedPool } from "./evicted-pools.ts";
import { checkParkedKeys } from "./invariants.ts";
import { decodeParkedKey, parkingPrefixes } from "./parked-keys.ts";

/** Examines the blocked keys and evicted pools whose timers are due. */
export interface WakeKeysCommand {
  readonly kind: "wakeKeys";
  /** The maximum number of timers. */
  readonly limit: number;
}

/** Moves the pools of keys without a key queue in memory to disk. */
export interface EvictPoolsCommand {
  readonly kind: "evictPools";
  readonly tenant: string;
  readonly name: string;
  readonly keys: readonly string[];
}

/** Parks the last keys of a queue's round robins, if `recover` has left them too long. */
export interface ParkKeysCommand {
  readonly kind: "parkKeys";
  readonly queueId: number;
  /** The maximum number of keys per priority. */
  readonly limit: number;
}

const byLeader = {
  admission: "leader",
  result: doneCodec,
} as const;

function limiterById(state: State, queueId: number): Limiter | undefined {
  const queue = state.queues.get(queueId);
  return queue && limitersOf(state).limiterOf(queue);
}

/** Returns the first timers that are due; null if more rows must be loaded to know them. */
function dueTimers(state: State, limit: number): DueNode[] | null {
  const { index } = limitersOf(state).timers;
  const { timeMs } = state.counters;
  const due: DueNode[] = [];
  while (due.length < limit) {
    const node = index.at(due.length);
    if (!node && index.mayHoldBefore(timeMs)) return null;
    if (!node || node.due > timeMs) break;
    due.push(node);
  }
  return due;
}

/** Loads the key or pool, which also removes the timer. The refresh then decides what follows. */
function wake(state: State, { due, blockKey: rowKey }: DueNode): void {
  const limiters = limitersOf(state);
  const row = state.readRow(rowKey);
  // Waking a key also loads its pools.
  if (!row) return;
  if (rowKey.startsWith(parkingPrefixes.key)) {
    const { queueId, priority, key } = decodeParkedKey(row);
    limiters.parking.load(limiterById(state, queueId) as Limiter, priority, key);
    return;
  }
  const [tenant = "", name = "", key = ""] = rowKey.slice(parkingPrefixes.pool.length).split("\0");
  const limit = limiters.limits.get(limitKey(tenant, name));
  if (limit) limiters.findPool(limit, key);
  else limiters.evictedPools.remove(due, rowKey);
}

const wakeKeys: CommandType<WakeKeysCommand, DoneResult> = {
  ...structCodec<WakeKeysCommand>("wakeKeys", { limit: field.varint }),
  ...byLeader,
  number: 35,
  prefetch: (state, { limit }) =>
    dueTimers(state, limit) ? null : [{ kind: "due", index: limitersOf(state).timers.index }],
  apply(state, { limit }) {
    for (const timer of dueTimers(state, limit) ?? []) wake(state, timer);
    return doneResult;
  },
};

const evictPools: CommandType<EvictPoolsCommand, DoneResult> = {
  ...structCodec<EvictPoolsCommand>("evictPools", {
    tenant: field.latin1,
    name: field.latin1,
    keys: listOf(field.latin1),
  }),
  ...byLeader,
  number: 36,
  apply(state, { tenant, name, keys }) {
    const limit = limitersOf(state).limits.get(limitKey(tenant, name));
    for (const key of keys) {
      const pool = limit?.keys.get(key);
      if (pool?.isEvictable) limitersOf(state).evictPool(pool);
    }
    return doneResult;
  },
};

const parkKeys: CommandType<ParkKeysCommand, DoneResult> = {
  ...structCodec<ParkKeysCommand>("parkKeys", { queueId: field.varint, limit: field.varint }),
  ...byLeader,
  number: 83,
  apply(state, { queueId, limit }) {
    const limiter = limiterById(state, queueId);
    if (limiter) limitersOf(state).parking.shorten(limiter, limit);
    return doneResult;
  },
};

/** Takes the oldest idle pool, and further ones of the same limit. */
function planEviction(state: State): EvictPoolsCommand | null {
  const { idle } = limitersOf(state).evictedPools;
  const [oldest] = idle;
  if (!oldest || idle.size <= constants.residentKeys) return null;
  const keys: string[] = [];
  let left = constants.residentKeys;
  for (const { limit, key } of idle) {
    if (limit === oldest.limit) keys.push(key ?? "");
    if (keys.length === constants.parkedKeysPerCommand || left-- === 0) break;
  }
  return { kind: "evictPools", tenant: oldest.limit.tenant, name: oldest.limit.name, keys };
}

const leaderJob: LeaderJob<WakeKeysCommand | EvictPoolsCommand | ParkKeysCommand> = {
  admission: "settle",
  watches: limitersOf,
  wait(state, { queueMs }) {
    const { evictedPools, parking, timers } = limitersOf(state);
    const hasExcess = evictedPools.idle.size > constants.residentKeys || parking.oversized.size > 0;
    return hasExcess ? 0 : timers.nextMs - queueMs;
  },
  command(state, { queueMs }) {
    const { evictedPools, parking, timers } = limitersOf(state);
    const limit = constants.parkedKeysPerCommand;
    // Due timers go first, unless that lets too many pools accumulate.
    const canWait = evictedPools.idle.size <= 2 * constants.residentKeys;
    if (canWait && timers.nextMs <= queueMs) return { kind: "wakeKeys", limit };
    const [limiter] = parking.oversized;
    return planEviction(state) ?? { kind: "parkKeys", queueId: limiter?.queue.id ?? 0, limit };
  },
};

const noValue = Buffer.alloc(0);

export const parkingModule = {
  commands: [wakeKeys, evictPools, parkKeys],
  leaderJob,
  // `recover` rebuilds the rows of parked keys from the blocks (../rebuild.ts).
  rows: [
    {
      prefix: parkingPrefixes.lists,
      memory: { boundedBy: "one per queue and priority" },
      load(state, rowKey, row) {
        const { parking, timers } = limitersOf(state);
        if (rowKey === parkingPrefixes.lists) timers.isUsed = true;
        else {
          const limiter = limiterById(state, readU32(rowKey, 1));
          if (limiter) parking.provide(limiter, rowKey.charCodeAt(5), row);
        }
      },
    },
    { prefix: parkingPrefixes.timer, storage: { boundedBy: "one per parked key or evicted pool" } },
    {
      storage: {
        boundedBy: "the keys of tasks, and the permits that they used in a rate's period",
      },
      prefix: parkingPrefixes.key.charAt(0),
      recover(rowKey, row, put) {
        if (!rowKey.startsWith(parkingPrefixes.pool)) return;
        put(parkingPrefixes.timer + u48String(decodeEvictedPool(row).dueMs) + rowKey, noValue);
        put(parkingPrefixes.lists, noValue);
        put(rowKey, row);
      },
    },
  ],
  check: checkParkedKeys,
} as const satisfies QueueModule;

declare module "../../../../engine/queue/registry.ts" {
  interface RegisteredModules {
    parking: typeof parkingModule;
  }
}
