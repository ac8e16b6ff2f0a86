/** Types of the HTTP client's calls for queue administration. */

import type { QueueSettings } from "../../../base/task/queue-settings.ts";
import type { CallOptions, TimeInput } from "./common.ts";
import type { FailureReason, TaskState } from "./records.ts";

/** The current state and task counts of a queue. */
export interface QueueRecord {
  readonly queue: string;
  readonly ready: number;
  readonly delayed: number;
  readonly leased: number;
  /** The numbers of completed and of failed tasks that are still retained. */
  readonly completed: number;
  readonly failed: number;
  /** True if no tasks can be claimed from the queue. */
  readonly paused: boolean;
  /** True if the queue rejects new tasks. */
  readonly closed: boolean;
  /** How long the oldest ready task has been waiting, in ms, or 0 if no task is ready. */
  readonly oldestReadyAgeMs: number;
  /** Tasks created per second, averaged by the leader over about 10 s. */
  readonly createdPerSecond: number;
  readonly settledPerSecond: number;
  readonly completedPerSecond: number;
  /** Failed attempts per second, including those that are retried. */
  readonly failedPerSecond: number;
  /** When the queue resumes automatically, in RFC 3339 format. */
  readonly pausedUntil: string | undefined;
  /** When the queue's open circuit breaker admits a probe task, in RFC 3339 format. */
  readonly breakerOpenUntil: string | undefined;
  /** Up to 100 keys whose circuit breaker is open. */
  readonly openKeyBreakers: readonly string[];
  /** Up to 100 keys of an ordered queue that a failed task blocks. */
  readonly blockedKeys: readonly string[];
}

/** A key of an ordered queue whose first task is failed. */
export interface BlockedKeyRecord {
  readonly fairnessKey: string;
  /** The task that blocks the key. */
  readonly taskId: string;
  readonly failureReason: FailureReason;
  /** When that task finished, in RFC 3339 format. */
  readonly since: string;
  /** The number of tasks behind it. */
  readonly waiting: number;
}

/** Selects the tasks for a bulk action. */
export interface ActionOptions extends CallOptions {
  /** Restricts the action to tasks in these states. */
  readonly states?: readonly TaskState[] | undefined;
  /** Restricts the action to failed tasks with this reason. */
  readonly failureReason?: FailureReason | undefined;
  /** Restricts the action to these 1..1000 task ids. */
  readonly ids?: readonly string[] | undefined;
  /** The maximum number of tasks to change. */
  readonly limit?: number | undefined;
}

export interface RetryOptions extends ActionOptions {
  readonly from?: TimeInput | undefined;
  readonly to?: TimeInput | undefined;
}

export interface ActionResult {
  /** The number of tasks that were changed. */
  readonly count: number;
  /** True if the action stopped at its time limit. Call it again to continue. */
  readonly more: boolean;
}

export interface RetryResult extends ActionResult {
  /**
   * The number of selected tasks that were left unchanged, because their workflow was canceled or
   * has expired, because a task that they depend on has failed, because a newer unique task has
   * superseded them, or because they are outside the home shard of their ordered key. Undefined
   * if there are none.
   */
  readonly rejected?: number;
}

/** A queue's settings as the server returns them. */
export interface QueueSettingsRecord extends QueueSettings {
  /** Problems with the settings, such as a limit that does not exist. Absent if there are none. */
  readonly warnings?: readonly string[];
}
