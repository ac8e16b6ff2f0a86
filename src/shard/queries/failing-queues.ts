/** Decides whether a queue's tasks mostly fail, which is a problem in the overview. */

import type { QueueOutcomes } from "./queue-counts.ts";

/**
 * Five failures make a problem, so a task that succeeds after a few retries does not. Recent
 * failures fade, and count as five until they have lost a tenth of their weight.
 */
const failuresMin = 4.5;
/** Tasks that succeed within five attempts are slow, but not failing. */
const failuresPerSuccess = 4;

/**
 * Returns what mostly fails in a queue, or null:
 * - `attempts`: those of about the last ten minutes.
 * - `tasks`: the retained ones, unless the latest attempts have mostly succeeded.
 */
export function failureKind(outcomes: QueueOutcomes): "attempts" | "tasks" | null {
  const { failures, successes, failed, completed } = outcomes;
  if (failed >= failuresMin && failed > completed && failures >= successes) return "tasks";
  return failures >= failuresMin && failures > failuresPerSuccess * successes ? "attempts" : null;
}

/** Returns a rank above 0 if a shard's part of a queue could make the whole queue mostly fail. */
export function failingRank({ failures, successes, failed, completed }: QueueOutcomes): number {
  return Math.max(failed - completed, Math.round(failures - failuresPerSuccess * successes));
}
