/**
 * What steps keep in a task's columns. ATTACHMENT has the `stepFlags`, and ATTACHED_ROWS the number of the
 * task's rows. That number is never reused, unlike a block key, so the rows of a removed task can be
 * deleted later.
 */
import { ownerIdOf } from "../../../engine/queue/owners.ts";
import { col, type TaskBlock, waitsForOwner } from "../../../engine/queue/state/block.ts";
import { u48String } from "../../../engine/queue/state/keys.ts";
import type { State } from "../../../engine/queue/state/state.ts";

export const stepFlags = {
  /** Set for every task with a directory. */
  hasDirectory: 1,
  /** What a suspended task waits for. */
  awaitsSleep: 1 << 1,
  awaitsSignal: 1 << 2,
  awaitsChild: 1 << 3,
  awaitsRetry: 1 << 4,
  /** It has a step that waits or has waited for a child or a batch. */
  hasChildren: 1 << 5,
  /** It has stored a value or a signal in a row of its own. */
  hasParts: 1 << 6,
  /** It was retried, and its directory still has the provisional failures, which no longer count. */
  isRetried: 1 << 7,
  /** A worker has opened its steps, so it gets a cleanup unless its handler has seen the end. */
  isOpened: 1 << 8,
  /** It gets a cleanup after every kind of failure. */
  hasFailureHook: 1 << 9,
  /** Its handler has thrown under the current lease, or in the attempt that has begun its cleanup. */
  isUnwound: 1 << 10,
  /** It is in its cleanup, and then becomes canceled or failed. */
  endsCanceled: 1 << 11,
  endsFailed: 1 << 12,
  /** Its cleanup has had effects, so a retry continues that instead of the work. */
  isEndConfirmed: 1 << 13,
  /** It has acted on its failure, so a retry could only repeat that failure. */
  isDecided: 1 << 14,
  /** An operator has rescheduled it, which ends the backoff of the steps that it waited for. */
  skipsBackoff: 1 << 15,
  /** It has been delivered for its cleanup, which can therefore fail. */
  isCleaningUp: 1 << 16,
  /** A worker has opened its steps under the current lease, so one of them may be running. */
  isWorking: 1 << 17,
  /** Such a lease has ended, so a step may have had effects that are not stored. */
  isInterrupted: 1 << 18,
  /** A step of a parent refers to it. */
  isWatched: 1 << 19,
  /** Its parent has acted on its failure, has entered its cleanup, or no longer wants it. */
  isAbandoned: 1 << 20,
  /** It is in the index of audit.ts. */
  hasRemoteLinks: 1 << 21,
  /** A child has changed its steps under the current lease, so its handler must start again. */
  isOutdated: 1 << 22,
  /** Its handler has called a step, which may have had effects without being stored. */
  hasSteps: 1 << 23,
} as const;

/** A task with one of these runs again only by `force` or from a step. */
export const unretriableFlags = stepFlags.isDecided | stepFlags.isAbandoned;

/** With one of these, a cancel must not refuse a step that may have begun. */
export const unsettledFlags = stepFlags.isWorking | stepFlags.isInterrupted;

/** The flags also hold, times this, the FAILURE_REASON with `endsFailed`, and the RESULT with `endsCanceled`. */
export const reasonUnit = 1 << 24;

export const suspendedFlags =
  stepFlags.awaitsSleep | stepFlags.awaitsSignal | stepFlags.awaitsChild | stepFlags.awaitsRetry;

export const endingFlags = stepFlags.endsCanceled | stepFlags.endsFailed;

/** Returns the flags of a task that is not in its cleanup. */
export function withoutEnding(flags: number): number {
  const { isEndConfirmed, isUnwound, isCleaningUp } = stepFlags;
  const cleared = endingFlags | unsettledFlags | isEndConfirmed | isUnwound | isCleaningUp;
  return (flags % reasonUnit) & ~cleared;
}

export function endingOf(flags: number): "canceled" | "failed" | null {
  if (flags & stepFlags.endsCanceled) return "canceled";
  return flags & stepFlags.endsFailed ? "failed" : null;
}

export const stepRowsPrefix = "a";

/** The rows of work in progress, which are counted at startup. `recover` drops them. */
export const stepWorkPrefixes = {
  /** Also the prefix of follow-ups. */
  all: "i",
  audit: "ia",
  backlog: "ib",
  outbox: "io",
  received: "ir",
  batchWaits: "iw",
} as const;

/** Returns the key of a task's directory. The keys of its other rows start with it. */
export function stepDirectoryKey(number: number): string {
  return stepRowsPrefix + u48String(number);
}

/** Returns the number of the task's rows; 0 if it has none. */
export function stepNumberOf(block: TaskBlock, offset: number): number {
  return block.getOptional(col.ATTACHED_ROWS, offset);
}

export function stepFlagsOf(block: TaskBlock, offset: number): number {
  return block.getOptional(col.ATTACHMENT, offset);
}

export function setStepColumns(
  state: State,
  block: TaskBlock,
  offset: number,
  flags: number,
  number = stepNumberOf(block, offset),
): void {
  if (stepFlagsOf(block, offset) === flags && stepNumberOf(block, offset) === number) return;
  state.setOptional(block, col.ATTACHMENT, offset, flags);
  state.setOptional(block, col.ATTACHED_ROWS, offset, number);
  state.touch(block);
}

/** Returns whether the task is a child that was retried, and waits until its parent has accepted that. */
export function waitsForParent(block: TaskBlock, offset: number): boolean {
  return waitsForOwner(block, offset) && ownerIdOf(block, "workflow") === null;
}
