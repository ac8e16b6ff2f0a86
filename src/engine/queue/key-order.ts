/**
 * The hooks through which ordered queues keep the tasks of a key in order. features/ordering
 * implements them. A task that has no key, or whose queue was never ordered, reaches none of them.
 */
import type { TaskBlock } from "./state/block.ts";
import type { Queue } from "./state/queue.ts";

/** The ordered keys of all queues in one shard. */
export interface KeyOrder {
  /** The number of keys whose tasks have positions. */
  readonly keyCount: number;
  /** The number of those that are always in memory. */
  readonly residentCount: number;
  /**
   * Assigns or clears the POSITION of a task that is about to move to the state `to`.
   * @returns whether an earlier task of its key holds it back
   */
  beforeMove(block: TaskBlock, offset: number, to: number): boolean;
  /** Applies `ordered` and `onFailure` to the tasks that already have positions. */
  settingsChanged(queue: Queue): void;
  /** Returns the queue's keys that a failed task blocks; of thousands, only some. */
  blockedKeys(queue: Queue): readonly string[];
  /**
   * Records that a key of an ordered queue begins (1) or ceases (-1) to be in use in this shard. Its
   * positions count as one use, and its lock as another, which covers tasks without a position.
   */
  countKey(queueId: number, key: string, change: 1 | -1): void;
  /** Returns the queues that have blocked keys. */
  blockedQueues(): Iterable<BlockedQueue>;
  /** Returns the queues with a key that is in use in this shard, but has its home in another. */
  misplacedQueues(): readonly Queue[];
}

export interface BlockedQueue {
  readonly queue: Queue;
  /** The number of blocked keys; at least 1. */
  readonly blocked: number;
}

/** Stands in if no module provides ordered keys. */
export const noKeyOrder: KeyOrder = {
  keyCount: 0,
  residentCount: 0,
  beforeMove: () => false,
  settingsChanged: () => undefined,
  blockedKeys: () => [],
  countKey: () => undefined,
  blockedQueues: () => [],
  misplacedQueues: () => [],
};
