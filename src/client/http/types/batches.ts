/** The records of batches. */

import type { TaskState } from "../../../base/task/state.ts";

export interface BatchRecord {
  readonly id: string;
  /**
   * An `open` batch accepts tasks, and a `closed` one waits for them. It then is `completed` if all
   * have completed, and otherwise `failed`.
   */
  readonly state: "open" | "closed" | "completed" | "failed" | "canceled";
  /** The action that has not yet reached all tasks, such as a retry that waits for a quota. */
  readonly pending: "cancel" | "retry" | undefined;
  /** The number of tasks that have been added. */
  readonly total: number;
  /** The tasks by state. `purged` counts those that were purged without having completed. */
  readonly counts: Readonly<Record<TaskState | "purged", number>>;
  /** When the batch was created. All times are in RFC 3339 format. */
  readonly createdAt: string;
  /** When it was closed or canceled. */
  readonly closedAt: string | undefined;
  /** When it finished; undefined while it is open or has unfinished tasks. */
  readonly finishedAt: string | undefined;
  /** The ids of the follow-up tasks, once they have been created. */
  readonly onSuccessTaskId: string | undefined;
  readonly onFinishTaskId: string | undefined;
}

/** The state and the outcome of one task of a batch. */
export interface BatchResultRecord {
  readonly taskId: string;
  readonly queue: string;
  readonly state: TaskState;
  /** The result as the worker sent it; undefined if there is none, or it is omitted. */
  readonly result: unknown;
  /** The result's JSON exactly as it was sent. See `TaskRecord.payloadText`. */
  readonly resultText: string | undefined;
  /** The most recent error. */
  readonly error: string | undefined;
  /** True if the result exceeds 256 KiB or is not JSON. `tasks.getResult` returns it. */
  readonly omitted: boolean;
}
