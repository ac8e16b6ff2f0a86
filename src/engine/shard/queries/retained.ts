/** Finds a tenant's finished tasks whose retention ends before a given time, earliest first. */

import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { col, isFinished } from "../../queue/state/block.ts";
import { keyBytes, prefixes, readU48, u48String } from "../../queue/state/keys.ts";
import type { ShardData } from "./query.ts";
import { findBlock } from "./task-reads.ts";

/** The number of index rows read at a time. Each refers to a block. */
const rowsPerRead = 256;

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

/** Reads the first keys of a range, as a consistent view of the store and the overlay. */
export async function readKeys(
  shard: ShardData,
  gte: string,
  lt: string,
): Promise<{ readonly keys: Set<string>; readonly isAll: boolean; readonly end: string }> {
  const range = { gte: keyBytes(gte), lt: keyBytes(lt), limit: rowsPerRead };
  for (let i = 0; i < constants.retainedReadRetries; i++) {
    const { overlay } = shard.state;
    const thaws = overlay.thaws;
    const found = await shard.kv.range(range);
    // A checkpoint saved meanwhile moved rows from the overlay to the store.
    if (overlay.thaws !== thaws) continue;
    const keys = new Set(found.map((row) => row.key.toString("latin1")));
    const isAll = found.length < rowsPerRead;
    const end = isAll ? lt : `${[...keys].at(-1) ?? lt}\0`;
    overlay.forRange(gte, end, (key, value) => {
      if (value === null) keys.delete(key);
      else keys.add(key);
    });
    return { keys, isAll, end };
  }
  throw new QueueError("overloaded", "the shard is changing too fast for a consistent read", {
    retryAfterSeconds: 1,
  });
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
