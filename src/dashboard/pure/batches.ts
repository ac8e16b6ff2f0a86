/** Derives a batch's progress and its possible actions from its record. */
import type { BatchJson } from "./types.ts";

export type OfferedBatchAction = "delete" | "cancel" | "close" | "retry";

/** `failed` counts the tasks that have finished without completing. */
export function batchCompletion({ total, counts }: BatchJson) {
  const failed = counts.failed + counts.canceled + counts.expired + counts.purged;
  return { tasks: total, completed: counts.completed, failed };
}

/** Returns the number of tasks that a retry runs again. A purged task cannot run again. */
export function retriableTasks(batch: BatchJson): number {
  return batchCompletion(batch).failed - batch.counts.purged;
}

/** Returns the actions that would change the batch, in display order. */
export function batchActions(batch: BatchJson): readonly OfferedBatchAction[] {
  const { state, finishedAt } = batch;
  const actions: OfferedBatchAction[] = [];
  if (finishedAt !== undefined) actions.push("delete");
  if (state === "open" || state === "closed") actions.push("cancel");
  if (state === "open") actions.push("close");
  if (retriableTasks(batch) > 0) actions.push("retry");
  return actions;
}
