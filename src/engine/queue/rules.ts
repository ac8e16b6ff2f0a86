/**
 * Rules are the settings that a task or its queue can override. A task's value takes precedence
 * over its queue's, unless it is one of the task's `defaults`, and both over the server's. All tasks of a block have the same rules. A block
 * or a queue without any costs one comparison with null.
 */

import { resolveMaxAttempts } from "../../common/base/task/queue-settings.ts";
import type { Settings } from "./command.ts";
import { col, type TaskBlock } from "./state/block.ts";

type RuleName = "timeLimitSeconds" | "leaseSeconds" | "startWithinSeconds" | "maxCrashes";

/** Returns the value of a rule for the block's tasks; 0 if it is not set. */
export function effectiveRule({ rules, queue }: TaskBlock, name: RuleName): number {
  return rules?.explicit[name] ?? queue.settings?.[name] ?? rules?.fields[name] ?? 0;
}

/** A task that sets none follows its queue until it is first claimed. */
export function maxAttemptsAt(block: TaskBlock, offset: number): number {
  return resolveMaxAttempts(block.get(col.MAX_ATTEMPTS, offset), block.queue.settings);
}

/** Rounds up, so that nothing happens early. */
export function secondsToMs(seconds: number): number {
  return Math.ceil(seconds * 1000);
}

/** Returns the backoff and retention settings for the block's tasks. */
export function effectiveSettings(
  settings: Settings,
  { rules, queue }: Pick<TaskBlock, "rules" | "queue">,
): Settings {
  const queues = queue.settings;
  if (rules === null && queues === null) return settings;
  // This runs for every finished task. Merging the two objects took 10% of the apply time.
  const tasks = rules?.explicit;
  const defaults = rules?.fields;
  const backoffSeconds =
    tasks?.backoffSeconds ?? queues?.backoffSeconds ?? defaults?.backoffSeconds;
  const backoffBaseMs = ms(backoffSeconds, settings.backoffBaseMs);
  // An explicit base delay above the server's maximum raises that maximum.
  const minMaxMs = backoffSeconds === undefined ? 0 : backoffBaseMs;
  const maxSeconds =
    tasks?.backoffMaxSeconds ?? queues?.backoffMaxSeconds ?? defaults?.backoffMaxSeconds;
  const doneSeconds =
    tasks?.doneRetentionSeconds ?? queues?.doneRetentionSeconds ?? defaults?.doneRetentionSeconds;
  const failedSeconds =
    tasks?.failedRetentionSeconds ??
    queues?.failedRetentionSeconds ??
    defaults?.failedRetentionSeconds;
  return {
    backoffPolicy:
      tasks?.backoffPolicy ??
      queues?.backoffPolicy ??
      defaults?.backoffPolicy ??
      settings.backoffPolicy,
    backoffBaseMs,
    backoffMaxMs: ms(maxSeconds, Math.max(settings.backoffMaxMs, minMaxMs)),
    doneRetentionMs: ms(doneSeconds, settings.doneRetentionMs),
    failedRetentionMs: ms(failedSeconds, settings.failedRetentionMs),
  };
}

function ms(seconds: number | undefined, otherwise: number): number {
  return seconds === undefined ? otherwise : secondsToMs(seconds);
}
