/**
 * The hooks through which a module keeps all tasks of a queue in an order of its own. It provides them
 * as `QueueModule.createTaskIndex`. Each ready task of such a queue has a ready row of its own, whose
 * sequence number the index chooses, so claims follow that order without knowing it.
 *
 * An indexed task has an INDEX_POSITION. The tasks of a queue without `Queue.index` reach no hook.
 */
import type { QueueEvent } from "./state/activity.ts";
import type { TaskBlock } from "./state/block.ts";
import type { Queue, QueueIndex } from "./state/queue.ts";

/** The indexes of all queues in one shard. Their rows have the prefix `prefixes.index`. */
export interface TaskIndex {
  /** @param stored - the result of `QueueIndex.encode`; null for an empty one @throws DecodeError */
  open(queue: Queue, stored: Buffer | null): QueueIndex;
  /** Returns the sequence number for a task that becomes ready, unless it is resumed. */
  nextReadySeq(block: TaskBlock, offset: number, isFront: boolean): number;
  /** Removes a task, if it is indexed. Call it before the task's columns change. */
  leave(block: TaskBlock, offset: number): void;
  /** Adds a task, whose columns are set. @param event - that of the operation that moved it */
  enter(block: TaskBlock, offset: number, event: QueueEvent | null): void;
  /** Returns a task's row; null if it has none. */
  rowOf(block: TaskBlock, offset: number): readonly [key: string, row: Buffer] | null;
  /** Returns the task that a row points to. */
  taskOf(row: Buffer): { readonly blockKey: string; readonly offset: number };
  /** Returns the start of the keys of the tasks that are delayed until `dueMs`, in their order. */
  delayedPrefix(queue: Queue, dueMs: number): string;
  /** Adds an indexed task to the counters of its queue, for `quorumq recover`. */
  recount(block: TaskBlock, offset: number): void;
  /** Returns the value of `State.nextSeq` from which it derived a SEQ, or 0. Returns any other SEQ as it is. */
  shardSeqOf(seq: number): number;
}
