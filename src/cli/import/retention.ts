/**
 * Decides on an unfinished job from Redis whose id belongs to a finished job in QuorumQ. Whether Redis
 * would have accepted it depends on the old Worker's `removeOnComplete` or `removeOnFail`, which Redis
 * does not store.
 */
import { attributesOf, queueDeclaration, workerIdPrefix } from "../../clients/bullmq/job-codec.ts";
import type { QueueTaskRecord } from "../../common/api/generated/types.ts";
import type { QueueSettings } from "../../common/base/task/queue-settings.ts";
import type { FinishedState, NamedJob, RedisEntry, RedisPast } from "./source.ts";

/** By state, how many finished jobs the operator says that the old workers keep. */
export type KeptCounts = Readonly<Record<FinishedState, number | "all" | undefined>>;

export interface Retention {
  readonly given: KeptCounts;
  readonly settings: QueueSettings;
}

const names = {
  completed: { option: "removeOnComplete", count: "maxCompleted", age: "doneRetentionSeconds" },
  failed: { option: "removeOnFail", count: "maxFailed", age: "failedRetentionSeconds" },
} as const;

const undecided = "its id is that of a finished job in QuorumQ";

/** Whether the queue's retention stands for that of the old workers. */
function isStated({ given, settings }: Retention, state: FinishedState): boolean {
  const { count, age } = names[state];
  return (given[state] ?? settings[count]) !== undefined || settings[age] !== queueDeclaration[age];
}

/** @returns undefined if it is not known whether Redis would have kept the finished job */
export function isIdFree(
  entry: RedisEntry,
  finished: QueueTaskRecord,
  retention: Retention,
  past: RedisPast,
): boolean | undefined {
  const state = stateOf(finished);
  const { opts, finishedOn } = attributesOf(finished);
  // Bull's workers have no such option, and the job's own takes precedence.
  if (entry.isBull || opts?.[names[state].option] !== undefined) return false;
  if ((retention.given[state] ?? retention.settings[names[state].count]) === 0) return true;
  if (isStated(retention, state)) return false;
  // A job that was canceled or has expired has no counterpart in Redis.
  if (finished.state !== state) return undefined;
  // A Worker on the backend has applied its own option.
  if (finished.workerId?.startsWith(workerIdPrefix)) return false;
  const { keepsJobs, hasAllEvents, hasRemovedJobs, freedIds } = past[state];
  if (Object.hasOwn(freedIds, entry.id)) return true;
  const wasKeptInRedis = finished.startedAt === undefined && finishedOn !== undefined;
  return (keepsJobs || wasKeptInRedis) && hasAllEvents && !hasRemovedJobs ? false : undefined;
}

function stateOf({ state }: QueueTaskRecord): FinishedState {
  return state === "completed" ? state : "failed";
}

function remedyOf(state: FinishedState): string {
  return `pass --keep-${state} with the count of the old Worker's ${names[state].option}, or with "all" if it has none`;
}

export function undecidedReasonOf(finished: QueueTaskRecord): string {
  return `${undecided}: ${remedyOf(stateOf(finished))}`;
}

export function isUndecided({ reason }: NamedJob): boolean {
  return reason.startsWith(undecided);
}

export function retentionWarningsOf(retention: Retention, past: RedisPast): string[] {
  return (["completed", "failed"] as const)
    .filter((state) => past[state].hasRemovedJobs && !isStated(retention, state))
    .map(
      (state) =>
        `Redis has removed ${state} jobs, but native workers keep those without an option of their own, and their ids: ${remedyOf(state)}`,
    );
}
