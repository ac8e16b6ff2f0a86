/**
 * The hooks through which a feature follows the tasks that its objects own (common/base/task/owner.ts). A
 * module provides them as `QueueModule.createOwners`. A task without an owner reaches none of them.
 */
import type { OwnerKind } from "../../common/base/task/owner.ts";
import type { CreateGroup, CreateOutcomes } from "./command.ts";
import type { StoreReader } from "./guard.ts";
import type { TaskBlock } from "./state/block.ts";
import type { QueueNames } from "./state/queue-names.ts";

/** Consecutive, equal moves of tasks of one block. */
export interface MoveSeries {
  /** Values of `taskState`. */
  readonly from: number;
  readonly to: number;
  readonly count: number;
  /** Whether the tasks finished, or were removed in a way that counts as that. */
  readonly isFinish: boolean;
}

/** The owners of one kind in one shard. Only `createTasks` may move tasks; a `FollowUp` does that for the other hooks. */
export interface Owners {
  readonly kind: OwnerKind;
  /** Whether a queue's `copyTo` applies to their tasks. */
  readonly allowsCopies?: boolean;
  /** Whether a first attempt is recorded in the history even if it succeeds. */
  readonly recordsEveryAttempt?: boolean;
  /** Whether they rerun the tasks that they have canceled, unless a client cancels those too. */
  readonly revivesCanceled?: boolean;
  /** Whether they decide the order of their tasks, which therefore cannot have that of an ordered key. */
  readonly ordersTasks?: boolean;
  /** Whether their finished tasks are exempt from retention by count. */
  readonly needsFinishedTasks?: boolean;
  /** By tenant, the queues of tasks that they will create. These count against `tenants.queues`. */
  readonly heldQueues?: ReadonlyMap<string, QueueNames>;
  /** Returns 0 if a client may add tasks to the owner, and otherwise the number of an error code. */
  checkOpen?(tenant: string, id: string): number;
  /**
   * Applies a group with `ownerIds`, and fills `outcomes.decisions`. It adds tasks with `addOwnedTask`.
   * @param code - the reason to reject new tasks, or 0
   */
  createTasks?(group: CreateGroup, code: number, outcomes: CreateOutcomes): void;
  /** Returns how many tasks `createTasks` would add, and how many it would put in the place of others. */
  predictTasks?(group: CreateGroup, store: StoreReader): { added: number; replaced: number };
  /** Returns whether the owner uses a queue in this shard that is not one of `allowed`. */
  isHidden?(tenant: string, id: string, allowed: readonly string[]): boolean;
  /** Called before the tasks of a new block make their first move. */
  blockAdded?(block: TaskBlock): void;
  /** Called when a block has lost its last task. */
  blockDropped?(block: TaskBlock): void;
  /** Called before the columns of a task change, unless it repeats a create, claim or complete. */
  beforeMove?(block: TaskBlock, offset: number, from: number, to: number): void;
  /** Called after the columns of the tasks have changed. */
  tasksMoved?(block: TaskBlock, series: MoveSeries): void;
  /** Returns whether the owner is canceling all its tasks, over several commands. */
  isCanceling?(block: TaskBlock): boolean;
  /** Returns whether tasks of the block that finish now are retained until the owner releases them. */
  retains?(block: TaskBlock): boolean;
}

/** Returns the id of the block's owner if it is of this kind, and otherwise null. */
export function ownerIdOf({ rules }: TaskBlock, kind: OwnerKind): string | null {
  return rules?.owner?.kind === kind ? rules.owner.id : null;
}
