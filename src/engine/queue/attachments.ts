/**
 * The hooks through which a module keeps rows for single tasks, and suspends those tasks. It provides
 * them as `QueueModule.createAttachments`. A task whose ATTACHMENT is 0 reaches none of them.
 */
import type { taskEndings } from "../../common/base/task/state.ts";
import type { FailedStep } from "../../common/base/task/steps.ts";
import { col, isFinished, type TaskBlock, taskState } from "./state/block.ts";

export interface Attachments {
  /**
   * Called before the task's columns change. It must move no task.
   * @param isRescheduled - whether an operator has chosen when the task runs
   */
  beforeMove(
    block: TaskBlock,
    offset: number,
    from: number,
    to: number,
    isRescheduled: boolean,
  ): void;
  /**
   * Returns whether a task that is about to be canceled or to fail (`to`) must first run its cleanup,
   * or is doing so. A running child without steps has none, but finishes its attempt in the same way.
   * @param endsAttempt - whether the worker or the lease's expiry ends the task's attempt with this move
   */
  cleanupOf(
    block: TaskBlock,
    offset: number,
    to: number,
    endsAttempt?: boolean,
  ): "none" | "due" | "running";
  /** Returns the RESULT with which such a child is canceled unless its attempt succeeds; null for other tasks. */
  pendingCancelOf(block: TaskBlock, offset: number): number | null;
  /**
   * Records how the task ends after its cleanup. It must move no task.
   * @param reason - the FAILURE_REASON that it then gets, or the RESULT if it is canceled
   */
  beginCleanup(block: TaskBlock, offset: number, to: number, reason: number): void;
  /** Makes a task in its cleanup end as if a client had canceled it, unless it is about to fail. */
  dropCancelReason(block: TaskBlock, offset: number): void;
  /** Returns whether a finished task has acted on its end, so that a retry could only repeat that. */
  isDecided(block: TaskBlock, offset: number): boolean;
  /** Returns whether an ancestor with the same queue and fairness key may wait for the task. */
  sharesKeyWithAncestor(block: TaskBlock, offset: number): boolean;
  /** Returns whether a step of the task waits for a batch. It may read the store. */
  awaitsBatch(block: TaskBlock, offset: number): boolean;
  /** Returns the step with whose error a leased task's attempt ends; null if there is none. */
  causeOf(block: TaskBlock, offset: number): FailedStep | null;
  /** Returns the queue time until which a finished task must be kept: `never`, a time, or 0. */
  retainedUntil(block: TaskBlock, offset: number): number;
  /** Returns whether the task is a child that was retried, and waits until its parent has accepted that. */
  waitsForParent(block: TaskBlock, offset: number): boolean;
  /** Returns what clients see of the task's rows; null if it has none. It may read the store. */
  describe(block: TaskBlock, offset: number): AttachmentView | null;
  /** Ends a waiting task's wait for a time. Returns false if it waits for none. */
  wake(block: TaskBlock, offset: number): boolean;
  /** Returns the task's rows; null if it has none. */
  rowsOf(block: TaskBlock, offset: number): AttachedRows | null;
}

export interface AttachmentView {
  /** What a suspended task waits for: `sleep`, `signal`, `child` or `batch`. */
  readonly waitsFor: string | null;
  /** The step that a waiting task waits for, that a delayed task retries, or with which a task failed. */
  readonly step: string | null;
  /** The attempts of that step so far. */
  readonly stepAttempts: number;
  readonly unreadSignals: number;
  /** The state in which an unfinished task ends once its cleanup has run. */
  readonly ending: (typeof taskEndings)[number] | null;
  /** The wall time at which a sleep, timeout or retry ends. It is the `runAt` of a waiting task. */
  readonly runAtMs: number | null;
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

/** The part of the state that leads to the hooks. */
export interface AttachmentSource {
  attachmentsOf(block: TaskBlock, offset: number): Attachments | null;
}

/** Returns whether a task was canceled or has failed, but is unfinished until its cleanup has run. */
export function isInCleanup(state: AttachmentSource, block: TaskBlock, offset: number): boolean {
  const cleanup = state.attachmentsOf(block, offset)?.cleanupOf(block, offset, taskState.canceled);
  return cleanup === "running" && !isFinished(block.get(col.STATE, offset));
}
