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
/** The dead tasks of a queue that are examined per shard. */
const deadExamined = 1000;

/**
 * Returns what mostly fails in a queue, or null:
 * - `attempts`: those of about the last ten minutes.
 * - `tasks`: the retained ones, unless the latest attempts have mostly succeeded.
 * @param dead - the dead tasks that count as failed
 */
export function failureKind(outcomes: QueueOutcomes, dead: number): "attempts" | "tasks" | null {
  const { failures, successes, completed } = outcomes;
  const failed = outcomes.failed + dead;
  if (failed >= failuresMin && failed > completed && failures >= successes) return "tasks";
  return failures >= failuresMin && failures > failuresPerSuccess * successes ? "attempts" : null;
}

/** Returns a rank above 0 if a shard's part of a queue could make the whole queue mostly fail. */
export function failingRank(outcomes: QueueOutcomes, dead: number): number {
  const { failures, successes, failed, completed } = outcomes;
  const rank = Math.max(failed - completed, Math.round(failures - failuresPerSuccess * successes));
  const excess = failed + dead - completed;
  // Dead tasks may be old, so alone they rank below 1.
  return rank > 0 || excess <= 0 ? rank : excess / (excess + 1);
}

/**
 * Counts the dead tasks that would still be retained if they had completed, so that the two counts
 * cover the same period. If all the examined tasks are that recent, it counts all.
 */
export const recentDeadQuery: Query<QueueCountsArgs, number> = {
  name: "recentDead",
  run: countRecentDead,
};

async function countRecentDead(shard: ShardData, args: QueueCountsArgs): Promise<number> {
  const wanted = blockFilterOf(shard.state, { ...args, states: 1 << taskState.dead, tag: null });
  const queue = wanted?.queue;
  if (!wanted || !queue) return 0;
  const { doneRetentionMs } = effectiveSettings(shard.state.settings, { rules: null, queue });
  const fromMs = shard.now() - doneRetentionMs;
  const walk = new NewestWalk(shard, wanted, {
    after: "",
    limit: deadExamined,
    rows: deadExamined,
  });
  let count = 0;
  for (let tasks = await walk.next(); tasks !== null; tasks = await walk.next()) {
    for (const { position } of tasks) {
      if (readU48(position, 0) < fromMs) return count;
      if (++count === deadExamined) return queue.dead;
    }
  }
  return count;
}
