/**
 * What steps keep in a task's ATTACHMENT column.
 *
 * The column is the number of the task's rows times 64, plus `stepFlags`. The number is never reused,
 * unlike a block key, so the rows of a removed task can be deleted later.
 */
import { col, type TaskBlock } from "../../../engine/queue/state/block.ts";
import { u48String } from "../../../engine/queue/state/keys.ts";

export const stepFlags = {
  /** The kinds of steps for which a suspended task waits. Every move clears them. */
  awaitsSleep: 1,
  awaitsSignal: 2,
  awaitsChild: 4,
  /** It has invoked a child. */
  hasChildren: 8,
  /** It has stored a value in a row of its own. */
  hasValueRows: 16,
  /** It was retried, and its directory still has the failed steps, which no longer count. */
  isRetried: 32,
} as const;

export const suspendedFlags =
  stepFlags.awaitsSleep | stepFlags.awaitsSignal | stepFlags.awaitsChild;

export const stepNumberUnit = 64;

export const stepRowsPrefix = "a";

/** Returns the key of a task's directory. The keys of its values start with it. */
export function stepDirectoryKey(number: number): string {
  return stepRowsPrefix + u48String(number);
}

/** Returns the number of the task's rows; 0 if it has none. */
export function stepNumberOf(block: TaskBlock, offset: number): number {
  return Math.floor(block.getOptional(col.ATTACHMENT, offset) / stepNumberUnit);
}

export function stepFlagsOf(block: TaskBlock, offset: number): number {
  return block.getOptional(col.ATTACHMENT, offset) % stepNumberUnit;
}

/** Returns what a suspended task waits for; null for any other task. */
export function awaitedStepOf(block: TaskBlock, offset: number) {
  const flags = stepFlagsOf(block, offset);
  if (flags & stepFlags.awaitsChild) return "child";
  if (flags & stepFlags.awaitsSignal) return "signal";
  return flags & stepFlags.awaitsSleep ? "sleep" : null;
}
