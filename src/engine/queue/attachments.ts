/**
 * The hooks through which a module keeps rows for single tasks, and suspends those tasks. It provides
 * them as `QueueModule.createAttachments`. A task whose ATTACHMENT is 0 reaches none of them.
 */
import { col, type TaskBlock } from "./state/block.ts";

export interface Attachments {
  /** Called before the task's columns change. It must move no task. */
  beforeMove(block: TaskBlock, offset: number, from: number, to: number): void;
  /** Returns what a suspended task waits for, as clients see it; null for any other task. */
  waitsFor(block: TaskBlock, offset: number): string | null;
  /** Ends a suspended task's wait for a time. Returns false if it waits for none. */
  wake(block: TaskBlock, offset: number): boolean;
  /** Returns the task's rows; null if it has none. */
  rowsOf(block: TaskBlock, offset: number): AttachedRows | null;
}

export interface AttachedRows {
  /** The key of the first row, with which the keys of all others start. An empty first row is valid. */
  readonly key: string;
  /** The result of `State.nextSeq` from which the key is derived. */
  readonly seq: number;
}

export function hasAttachment(block: TaskBlock, offset: number): boolean {
  return block.getOptional(col.ATTACHMENT, offset) > 0;
}
