/**
 * Feature levels. New formats of commands, rows and fields are written only when every cluster
 * member can read them. A cluster can thus be upgraded node by node, and any node can be rolled
 * back to the previous release until the level is raised.
 *
 * Every build reads all levels up to its newest. The level at which a shard writes is part of its
 * replicated state (shard/feature-level-manager.ts) and only increases.
 */
import { QueueError } from "./errors.ts";

/**
 * Levels by name. Append-only, because the numbers are stored in logs and stores.
 * - first: the formats of the first release, which announces no level.
 * - versioned: rows and entries that carry a version and can be extended.
 * - second: all commands, rows and fields added by the second release.
 * - journal: a store's newest entries may exist only in its journal, which earlier builds would
 *   ignore.
 * - rules: ordered queues, and the corrected interactions of workflows, limits, schedules and unique
 *   tasks. Below this level, commands keep the effect that they have on earlier builds.
 * - admission: rights that are checked while a command is applied, memory pools instead of totals per
 *   shard, and waiting keys that are stored only on disk.
 * - layout: cheaper commands and rows for tasks that do not share a block.
 * - sequential: payload rows at the end of the key space, and copies of blocks in retention rows.
 * - diagnostics: the exceptions of attempts, counts of completed and failed tasks in queue rows, and
 *   the indexes of failures and of keyed tasks by time.
 * - steps: durable steps, signals, child tasks and batches.
 * - placement: the placement table, and nodes that hold only some of the shards.
 * - transactions: single-shard queues with their transactions, values and event logs, retention by
 *   count, attributes, and updates of tasks.
 */
export const featureLevels = {
  first: 1,
  versioned: 2,
  second: 3,
  journal: 4,
  rules: 5,
  admission: 6,
  layout: 7,
  sequential: 8,
  diagnostics: 9,
  steps: 10,
  placement: 11,
  transactions: 12,
} as const;

/** Returns the error for a field of a request that needs the level `transactions`. */
export function upgradingError(field: string): QueueError {
  const text = `${field} needs feature level ${featureLevels.transactions}: upgrade every node first`;
  return new QueueError("upgrading", text, { field });
}

/** The newest level that this build reads and writes. */
export const newestFeatureLevel = 12;

/** Returns whether a node's release supports the placement table and the frames that came with it. */
export function readsPlacement({ reads }: NodeLevels): boolean {
  return reads >= featureLevels.placement;
}

/** Returns whether a shard's state has reached a level. */
export function hasLevel(
  { counters }: { readonly counters: { readonly featureLevel: number } },
  level: keyof typeof featureLevels,
): boolean {
  return counters.featureLevel >= featureLevels[level];
}

/** What a node announces to the others. */
export interface NodeLevels {
  /** The newest level that its build can read. */
  readonly reads: number;
  /**
   * The highest level that it accepts; below `reads` while the operator wants to be able to roll
   * back.
   */
  readonly allows: number;
}

/** The levels assumed for a node that predates feature levels. */
export const firstLevels: NodeLevels = { reads: featureLevels.first, allows: featureLevels.first };

/** Returns the levels that this build announces. @param max - the configured maximum */
export function localLevels(max: number): NodeLevels {
  return { reads: newestFeatureLevel, allows: Math.min(max, newestFeatureLevel) };
}
