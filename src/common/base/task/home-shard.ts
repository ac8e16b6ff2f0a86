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

/** Returns the shard that must store all tasks of a queue with these settings; null = any. */
export function requiredShardOf(
  tenant: string,
  queue: string,
  settings: QueueSettings | null | undefined,
  shards: number,
): number | null {
  return settings?.[homeShardSetting] ? homeShardOfQueue(tenant, queue, shards) : null;
}
