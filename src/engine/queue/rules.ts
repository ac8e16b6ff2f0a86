/**
 * Rules are the settings that a task or its queue can override. A task's value takes precedence
 * over its queue's, and that over the server's. All tasks of a block have the same rules. A block
 * or a queue without any costs one comparison with null.
 */
import type { Settings } from "./command.ts";
import type { TaskBlock } from "./state/block.ts";

type RuleName = "leaseSeconds" | "startWithinSeconds" | "maxCrashes";

/** Returns the value of a rule for the block's tasks; 0 if it is not set. */
export function effectiveRule({ rules, queue }: TaskBlock, name: RuleName): number {
  return rules?.fields[name] ?? queue.settings?.[name] ?? 0;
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
  const tasks = rules?.fields;
  const backoffSeconds = tasks?.backoffSeconds ?? queues?.backoffSeconds;
  const backoffBaseMs = ms(backoffSeconds, settings.backoffBaseMs);
  // An explicit base delay above the server's maximum raises that maximum.
  const minMaxMs = backoffSeconds === undefined ? 0 : backoffBaseMs;
  const maxSeconds = tasks?.backoffMaxSeconds ?? queues?.backoffMaxSeconds;
  const doneSeconds = tasks?.doneRetentionSeconds ?? queues?.doneRetentionSeconds;
  const failedSeconds = tasks?.failedRetentionSeconds ?? queues?.failedRetentionSeconds;
  return {
    backoffPolicy: tasks?.backoffPolicy ?? queues?.backoffPolicy ?? settings.backoffPolicy,
    backoffBaseMs,
    backoffMaxMs: ms(maxSeconds, Math.max(settings.backoffMaxMs, minMaxMs)),
    doneRetentionMs: ms(doneSeconds, settings.doneRetentionMs),
    failedRetentionMs: ms(failedSeconds, settings.failedRetentionMs),
  };
}

function ms(seconds: number | undefined, otherwise: number): number {
  return seconds === undefined ? otherwise : secondsToMs(seconds);
}
