/**
 * The hooks through which a module keeps tasks from becoming ready until it is their turn. It provides
 * them as `QueueModule.createHolds`. A task reaches them only if it has a POSITION, or its queue's
 * settings ask for them (`holdsTasks`).
 */
import type { TaskBlock } from "./state/block.ts";
import type { Queue } from "./state/queue.ts";

export interface TaskHolds {
  /** The number of task keys that it always keeps in memory. */
  readonly residentCount: number;
  /**
   * The prefix of its position rows, or null. A queue id u32 follows it, and the rows of one key sort by
   * position. The value is a block key.
   */
  readonly positionPrefix: string | null;
  /** Returns the offsets of the block's tasks that have the position of a row, in their order. */
  offsetsAt(rowKey: string, block: TaskBlock): number[];
  /**
   * Assigns or clears the POSITION of a task that is about to move to the state `to`.
   * @returns whether the task is held instead of becoming ready
   */
  beforeMove(block: TaskBlock, offset: number, to: number): boolean;
  /** Returns the queue's keys whose tasks stay held until an operator acts; of thousands, only some. */
  blockedKeys(queue: Queue): readonly string[];
}

/** Stands in if no module holds tasks. */
export const noHolds: TaskHolds = {
  residentCount: 0,
  positionPrefix: null,
  offsetsAt: () => [],
  beforeMove: () => false,
  blockedKeys: () => [],
};
