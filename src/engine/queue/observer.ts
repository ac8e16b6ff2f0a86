/**
 * The hooks through which a module follows the tasks of the queues whose settings ask for it. It
 * provides them as `QueueModule.createObserver`. The tasks of other queues reach none of them.
 */
import type { TaskBlock } from "./state/block.ts";
import type { Queue } from "./state/queue.ts";

export interface TaskMove {
  /** `Operation.logName` (transition.ts). */
  readonly name: string | null;
  /** Values of `taskState`. */
  readonly from: number;
  readonly to: number;
  /** The task's next DUE. */
  readonly dueMs: number;
  /** `MoveOptions.eventData`. */
  readonly data: Uint8Array | undefined;
}

/** No hook may move a task: a `FollowUp` does that. */
export interface TaskObserver {
  /** Called when a queue is loaded, and when its settings change. */
  observes(queue: Queue): boolean;
  /** Called before the task's columns change. The result of a task that finishes is already stored. */
  beforeMove?(block: TaskBlock, offset: number, move: TaskMove): void;
  /**
   * Called after the columns of a task that finishes have changed.
   * @param usesOwnCount - whether the task's own retention by count applies
   */
  taskFinished?(block: TaskBlock, offset: number, usesOwnCount: boolean): void;
  /** Called when a finished task no longer has to be kept for its owner, its key or its copy. */
  taskReleased?(block: TaskBlock, offset: number): void;
  /** Called after `updateTask` has changed a task's payload or attributes. */
  taskUpdated?(block: TaskBlock, offset: number): void;
}
