/** A key's tasks are preferably stored in one shard, where per-key limits are exact and fast. */

import { fnvModOfString } from "../fnv1a64.ts";
import type { QueueSettings } from "./queue-settings.ts";

/**
 * Returns the home shard of a task's `key`, which is the same for all tenants and queues. The key's
 * permits are initially allocated there.
 * @param key - visible ASCII
 */
export function homeShardOfKey(key: string, shards: number): number {
  return shards === 1 ? 0 : fnvModOfString(key, shards);
}

/** Returns the shard that stores the tasks of a single-shard queue, like any other named object. */
export function homeShardOfQueue(tenant: string, queue: string, shards: number): number {
  return shards === 1 ? 0 : fnvModOfString(`${tenant}\0${queue}`, shards);
}

/** The setting with which a queue requires its home shard. */
export const homeShardSetting = "singleShard";

/**
 * A queue whose name begins with this requires its home shard, whatever its settings. Every shard knows
 * that without having been told, so an unavailable one cannot have tasks of the queue.
 */
export const homeShardPrefix = "single:";

export function requiresHomeShard(queue: string, settings?: QueueSettings | null): boolean {
  return settings?.[homeShardSetting] === true || queue.startsWith(homeShardPrefix);
}

/** Returns the shard that must store all tasks of a queue with these settings; null = any. */
export function requiredShardOf(
  tenant: string,
  queue: string,
  settings: QueueSettings | null | undefined,
  shards: number,
): number | null {
  return requiresHomeShard(queue, settings) ? homeShardOfQueue(tenant, queue, shards) : null;
}

const shardKeyPrefix = "quorumq-shard-";

/**
 * Returns an idempotency key whose task belongs to a given shard. With it, a client that generates its
 * keys avoids the shards that have no leader.
 */
export function keyInShard(shard: number, key: string): string {
  return `${shardKeyPrefix}${shard}:${key}`;
}

/** Returns the shard of a key from `keyInShard`, or null for any other key. */
export function shardNamedBy(key: string): number | null {
  if (!key.startsWith(shardKeyPrefix)) return null;
  const digits = /^\d{1,3}(?=:)/u.exec(key.slice(shardKeyPrefix.length));
  return digits && Number(digits[0]);
}
