/** Finds a tenant's finished tasks whose retention ends before a given time, earliest first. */

import { col, isFinished } from "../../queue/state/block.ts";
import { prefixes, readU48, u48String } from "../../queue/state/keys.ts";
import { readKeys } from "./listing.ts";
import type { ShardData } from "./query.ts";
import { findBlock } from "./task-reads.ts";

export interface RetainedArgs {
  readonly tenant: string;
  /** "" to start, or the `next` of the previous result. */
  readonly from: string;
  /** In ms since the epoch. */
  readonly beforeMs: number;
  readonly limit: number;
}

/** The 16-byte ids of the tasks found, by queue. */
export interface Retained {
  readonly byQueue: ReadonlyMap<string, readonly Buffer[]>;
  readonly count: number;
  /** The key to continue from after removing these tasks, or null if none are left. */
  readonly next: string | null;
}

export async function findRetained(
  shard: ShardData,
  { tenant, from, ...bounds }: RetainedArgs,
): Promise<Retained> {
  const gte = from === "" ? prefixes.retention : from;
  const beforeMs = bounds.beforeMs - shard.state.wall.offsetMs;
  const lt = prefixes.retention + u48String(Math.max(0, Math.min(beforeMs, 2 ** 48 - 1)));
  const byQueue = new Map<string, Buffer[]>();
  if (gte >= lt) return { byQueue, count: 0, next: null };
  const { keys, isAll, end } = await readKeys(shard, gte, lt);
  let count = 0;
  for (const key of [...keys].sort()) {
    count += collect(shard, tenant, key, bounds.limit - count, byQueue);
    // Continue at the same key: its block may hold more tasks, and those found will be gone.
    if (count >= bounds.limit) return { byQueue, count, next: key };
  }
  return { byQueue, count, next: isAll ? null : end };
}

function collect(
  shard: ShardData,
  tenant: string,
  key: string,
  limit: number,
  byQueue: Map<string, Buffer[]>,
): number {
  const due = readU48(key, 1);
  const block = findBlock(shard, key.slice(7));
  if (block?.queue.tenant.name !== tenant) return 0;
  const ids = byQueue.get(block.queue.name) ?? [];
  byQueue.set(block.queue.name, ids);
  let count = 0;
  for (let i = 0; i < block.count && count < limit; i++) {
    if (block.get(col.DUE, i) !== due || !isFinished(block.get(col.STATE, i))) continue;
    ids.push(block.idOf(i, shard.state.home));
    count++;
  }
  return count;
}
