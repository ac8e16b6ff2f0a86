/** Decides whether a queue's tasks mostly fail, which is a problem in the overview. */

import { effectiveSettings } from "../../queue/rules.ts";
import { taskState } from "../../queue/state/block.ts";
import { readU48 } from "../../queue/state/keys.ts";
import { blockFilterOf } from "./listing.ts";
import { NewestWalk } from "./newest.ts";
import type { Query, ShardData } from "./query.ts";
import type { QueueCountsArgs, QueueOutcomes } from "./queue-counts.ts";

/**
 * Five failures make a problem, so a task that succeeds after a few retries does not. Recent
 * failures fade, and count as five until they have lost a tenth of their weight.
 */
const failuresMin = 4.5;
/** Tasks that succeed within five attempts are slow, but not failing. */
const failuresPerSuccess = 4;
/** The failed tasks of a queue that are examined per shard. */
const failuresExamined = 1000;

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
export function failingRank(outcomes: QueueOutcomes): number {
  const { failures, successes, failed, completed } = outcomes;
  const rank = Math.round(failures - failuresPerSuccess * successes);
  const excess = failed - completed;
  // Failed tasks may be old, so alone they rank below 1.
  return rank > 0 || excess <= 0 ? rank : excess / (excess + 1);
}

/**
 * Counts the failed tasks that would still be retained if they had completed, so that the two counts
 * cover the same period. If all the examined tasks are that recent, it counts all.
 */
export const recentFailuresQuery: Query<QueueCountsArgs, number> = {
  name: "recentFailures",
  run: countRecentFailures,
};

async function countRecentFailures(shard: ShardData, args: QueueCountsArgs): Promise<number> {
  const wanted = blockFilterOf(shard.state, { ...args, states: 1 << taskState.failed, tag: null });
  const queue = wanted?.queue;
  if (!wanted || !queue) return 0;
  const { doneRetentionMs } = effectiveSettings(shard.state.settings, { rules: null, queue });
  const fromMs = shard.now() - doneRetentionMs;
  const walk = new NewestWalk(shard, wanted, {
    after: "",
    limit: failuresExamined,
    rows: failuresExamined,
  });
  let count = 0;
  for (let tasks = await walk.next(); tasks !== null; tasks = await walk.next()) {
    for (const { position } of tasks) {
      if (readU48(position, 0) < fromMs) return count;
      if (++count === failuresExamined) return queue.failed;
    }
  }
  return count;
}
