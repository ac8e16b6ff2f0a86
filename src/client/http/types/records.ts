/** Tasks and results as the HTTP client returns them. */

import type { TaskFields } from "../../../base/task/fields.ts";
import type { TaskState } from "../../../base/task/state.ts";
import type { UniqueOutcome } from "../../../base/task/unique.ts";
import type { DeprecatedTaskFields } from "../../deprecated-fields.ts";
import type { TaskOutcomes } from "../../worker/worker-task.ts";

export type { TaskState };

/**
 * The current state of a task. Unset fields are undefined, and all times are in RFC 3339 format.
 */
export interface TaskRecord extends TaskFields, DeprecatedTaskFields {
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
  /** The name of the limit that holds back a ready task. */
  readonly waitsFor: string | undefined;
  /**
   * The completed fraction, 0..1, as reported by the worker. Like `attemptList`, it is set only
   * when a single task is fetched.
   */
  readonly progress: number | undefined;
  readonly progressText: string | undefined;
  /** The outcomes of the last 20 attempts. Empty if the first attempt completed the task. */
  readonly attemptList: readonly AttemptRecord[];
  /** The name of the cluster that holds the task, if the client uses several. */
  readonly cluster?: string | undefined;
}

/** The outcome of one attempt of a task. */
export interface AttemptRecord {
  readonly number: number;
  readonly workerId: string | undefined;
  readonly startedAt: string;
  readonly endedAt: string;
  readonly outcome: "completed" | "failed" | "nacked" | "lease_expired" | "canceled";
  readonly error: string | undefined;
}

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
  /** The outcomes of the task's predecessors in its workflow, by step name. */
  readonly results: TaskOutcomes;
}

/** The result of a finished task. */
export interface ResultRecord {
  readonly status: "COMPLETED" | "FAILED";
  /** The result as a JSON value, or undefined if there is none or it is not JSON. */
  readonly result: unknown;
  /** The result's JSON exactly as the worker sent it. See `TaskRecord.payloadText`. */
  readonly resultText: string | undefined;
  readonly resultBase64: string | undefined;
  readonly error: string | undefined;
  readonly completedAt: string;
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
