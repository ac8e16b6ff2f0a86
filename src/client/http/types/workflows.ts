/** Types of the HTTP client's calls for workflows, in which tasks depend on other tasks. */

import type { TaskState } from "../../../base/task/state.ts";

/** A dependency: the name of a task, optionally with the action to take if that task fails. */
export type TaskBefore<Name extends string = string> =
  | Name
  | {
      readonly name: Name;
      /** `cancel` the dependent task (the default), `run` it anyway, or `fail` the workflow. */
      readonly onFailure: "cancel" | "run" | "fail";
    };

export interface WorkflowSummary {
  readonly id: string;
  /**
   * `completed` means that its final tasks completed, and `expired` that it missed its deadline.
   */
  readonly state: "active" | "completed" | "failed" | "canceled" | "expired";
  /** When the workflow was created. All times are in RFC 3339 format. */
  readonly createdAt: string;
  readonly finishedAt: string | undefined;
  readonly deadline: string | undefined;
  /** The name and error of its first task that is failed, if any. */
  readonly error: string | undefined;
  /** `failed` counts the tasks that finished without completing. */
  readonly counts: { readonly tasks: number; readonly completed: number; readonly failed: number };
}

export interface WorkflowTaskRecord {
  readonly name: string;
  readonly taskId: string;
  readonly queue: string;
  /** `waiting` means waiting for dependencies, and `removed` that the task was purged. */
  readonly state: TaskState | "waiting" | "removed";
  /** The number of attempts so far. */
  readonly attempts: number;
  /** When its current or last attempt started, and when it finished, in RFC 3339 format. */
  readonly startedAt: string | undefined;
  readonly finishedAt: string | undefined;
  /** The start of its last error, or why it was canceled. */
  readonly error: string | undefined;
  /** The names of its dependencies, with the suffix `=run` or `=fail` if `onFailure` is set so. */
  readonly after: readonly string[];
}

export interface WorkflowRecord extends WorkflowSummary {
  readonly tasks: readonly WorkflowTaskRecord[];
  /** True if a workflow with this id already existed. */
  readonly duplicate: boolean;
}
