/**
 * The hooks through which batches account for their tasks. features/batches implements them. A block
 * without the rule `batchId` reaches none of them.
 */
import type { TaskBlock } from "./state/block.ts";
import type { QueueNames } from "./state/queue-names.ts";

/** The members of all batches in one shard. */
export interface BatchMembers {
  /** By tenant, the queues of future follow-up tasks. They count against `tenants.queues`. */
  readonly heldQueues: ReadonlyMap<string, QueueNames>;
  /** Returns 0 if new tasks may join the batch, and otherwise the number of an error code. */
  checkOpen(tenant: string, id: string): number;
  /** Records that a block was created (1), or has lost its last task (-1). */
  countBlock(block: TaskBlock, change: 1 | -1): void;
  /** Records a series of moves between two values of `taskState`. */
  countMoves(block: TaskBlock, from: number, to: number, count: number): void;
  /** Returns whether the block's finished tasks are retained until their batch is deleted. */
  retains(block: TaskBlock): boolean;
  /** Returns whether the batch uses a queue in this shard that is not one of `allowed`. */
  isHidden(tenant: string, id: string, allowed: readonly string[]): boolean;
}

/** Stands in if no module provides batches. */
export const noBatchMembers: BatchMembers = {
  heldQueues: new Map(),
  checkOpen: () => 0,
  countBlock: () => undefined,
  countMoves: () => undefined,
  retains: () => false,
  isHidden: () => false,
};
