/**
 * Feature levels. New formats of commands, rows and fields are written only when every cluster
 * member can read them. A cluster can thus be upgraded node by node, and any node can be rolled
 * back to the previous release until the level is raised. A release adds at most one level.
 *
 * Every build reads all levels up to its newest. The level at which a shard writes is part of its
 * replicated state (engine/shard/feature-level-manager.ts) and only increases.
 */

/** The level of a new shard. */
export const firstFeatureLevel = 1;

/** The newest level that this build reads and writes. */
export const newestFeatureLevel = 1;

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

/** Returns the levels that this build announces. @param max - the configured maximum */
export function localLevels(max = newestFeatureLevel): NodeLevels {
  return { reads: newestFeatureLevel, allows: Math.min(max, newestFeatureLevel) };
}
