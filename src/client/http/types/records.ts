/** Tasks and results as the HTTP client returns them. */

import type { TaskException } from "../../../base/task/exception.ts";
import type { TaskFieldValues } from "../../../base/task/fields.ts";
import type { FailureReason, TaskState } from "../../../base/task/state.ts";
import type { UniqueOutcome } from "../../../base/task/unique.ts";
import type { TaskOutcomes } from "../../worker/worker-task.ts";

export type { FailureReason, TaskState };

/**
 * The current state of a task. Unset fields are undefined, and all times are in RFC 3339 format.
 */
export interface TaskRecord extends TaskFieldValues {
  readonly id: string;
  readonly queue: string;
  /** The payload as a JSON value, or undefined if it is not JSON (see `payloadBase64`). */
  readonly payload: unknown;
  /** The payload's JSON exactly as it was sent. In `payload`, numbers beyond 2^53 are rounded. */
  readonly payloadText: string | undefined;
  readonly payloadBase64: string | undefined;
  readonly priority: number;
  readonly state: TaskState;
  /** The number of attempts so far. */
  readonly attempts: number;
  readonly maxAttempts: number;
  readonly tenant: string;
  /** The worker that last claimed the task. */
  readonly workerId: string | undefined;
  /** When the current lease expires. */
  readonly leaseUntil: string | undefined;
  readonly runAt: string | undefined;
  readonly createdAt: string;
  readonly updatedAt: string;
  /** The most recent error. */
  readonly error: string | undefined;
  /** The error of the last failed attempt in detail. It is set only when a single task is fetched. */
  readonly exception?: TaskException;
  /**
   * The name of the limit that holds back a ready task, or what a suspended task waits for: `sleep`,
   * `signal` or `child`.
   */
  readonly waitsFor: string | undefined;
  /** True if the task has steps or signals. */
  readonly hasSteps?: boolean;
  /** Why the task is `failed`. Absent in any other state. */
  readonly failureReason?: FailureReason;
  /** Within a priority, smaller ranks are claimed first. Absent if 0. */
  readonly rank?: number;
  /** In a single-shard queue: when the task was last claimed. Absent after a retry. */
  readonly startedAt?: string;
  /** In a single-shard queue: the leases that have expired since the last retry. Absent if 0. */
  readonly expiredLeases?: number;
  /**
   * The completed fraction, 0..1, as reported by the worker. Like `attemptHistory`, it is set only
   * when a single task is fetched.
   */
  readonly progress: number | undefined;
  readonly progressText: string | undefined;
  /** The outcomes of the last 20 attempts. Empty if the first attempt completed the task. */
  readonly attemptHistory: readonly AttemptRecord[];
  /** The name of the cluster that holds the task, if the client uses several. */
  readonly cluster?: string | undefined;
}

/** The outcome of one attempt of a task. */
export interface AttemptRecord {
  readonly number: number;
  readonly workerId: string | undefined;
  readonly startedAt: string;
  readonly finishedAt: string;
  readonly outcome: "completed" | "failed" | "nacked" | "lease_expired" | "canceled";
  readonly error: string | undefined;
  /** The error's class, message, stack and causes, if the worker sent them. */
  readonly exception?: TaskException;
}

/** The state and progress of a task, as its event stream reports them. */
export interface TaskUpdate
  extends Pick<
    TaskRecord,
    | "id"
    | "queue"
    | "state"
    | "attempts"
    | "maxAttempts"
    | "progress"
    | "progressText"
    | "error"
    | "updatedAt"
  > {}

/** The log lines that workers wrote for a task. */
export interface TaskLog {
  /** The lines, oldest first. */
  readonly lines: readonly { readonly at: string; readonly text: string }[];
  /** The number of older lines that were discarded. */
  readonly dropped: number;
}

/** The response to a create. */
export interface CreatedRecord extends TaskRecord {
  /**
   * True if the same request, possibly a retry of this call, had already used the idempotency key,
   * or if the task already held the unique key.
   */
  readonly duplicate: boolean;
  /** What the create did, if it had a `uniqueKey`. */
  readonly outcome?: UniqueOutcome;
}

/** A claimed task. */
export interface ClaimedRecord extends TaskRecord {
  /**
   * A decimal number that increases with every claim. Pass it to every settle and heartbeat to
   * prove that this claim is the latest.
   */
  readonly leaseToken: string;
  readonly leaseUntil: string;
  /** The outcomes of the task's predecessors in its workflow, by name. */
  readonly results: TaskOutcomes;
}

/** The result of a finished task. */
export interface ResultRecord {
  readonly state: "completed" | "failed" | "canceled" | "expired";
  /** The result as a JSON value, or undefined if there is none or it is not JSON. */
  readonly result: unknown;
  /** The result's JSON exactly as the worker sent it. See `TaskRecord.payloadText`. */
  readonly resultText: string | undefined;
  readonly resultBase64: string | undefined;
  readonly error: string | undefined;
  readonly finishedAt: string;
}

/** The worker that holds a task, as seen by the node that it is connected to. */
export interface TaskWorker {
  /** The source IP address of its connection, which may be a proxy's. */
  readonly address: string;
  /** Its User-Agent (library and version), or "" if it sends none. */
  readonly client: string;
  /** The id of the node that it is connected to. */
  readonly node: string;
}
