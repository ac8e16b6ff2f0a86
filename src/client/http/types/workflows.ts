/** Types of the HTTP client's calls for workflows, in which tasks depend on other tasks. */

import type { TaskFields } from "../../../base/task/fields.ts";
import type { TaskState } from "../../../base/task/state.ts";
import type { AnyTasks, QueueOf } from "../../task-map.ts";
import type { TaskOutcomes } from "../../worker/worker-task.ts";
import type { CallOptions, PageOptions } from "./common.ts";

/** A dependency: the name of a task, optionally with the action to take if that task fails. */
export type TaskBefore =
  | string
  | {
      readonly name: string;
      /** `cancel` the dependent task (the default), `run` it anyway, or `fail` the workflow. */
      readonly onFailure: "cancel" | "run" | "fail";
    };

/** One task of a workflow: a union with one member per queue of the task map. */
export type WorkflowItem<Tasks extends object = AnyTasks> = {
  readonly [Queue in QueueOf<Tasks>]: WorkflowItemOf<Queue, Tasks[Queue]>;
}[QueueOf<Tasks>];

export interface WorkflowItemOf<Queue extends string, Payload>
  extends Omit<TaskFields, "schedule" | "scheduledAt" | "workflowId" | "workflowTask"> {
  /** The task's name within its workflow: 1..128 characters of A-Z a-z 0-9 . _ : - */
  readonly name: string;
  readonly queue: Queue;
  /** Any JSON value except null. A Uint8Array must hold JSON and is stored verbatim. */
  readonly payload: Payload;
  /** The tasks that must finish first. They may appear anywhere in the workflow's list. */
  readonly after?: readonly TaskBefore[] | undefined;
  /** The priority, 0..9. Higher priorities are claimed first. Defaults to 0. */
  readonly priority?: number | undefined;
  /** The number of attempts before the task is dead, 1..1000. Defaults to the queue's setting. */
  readonly maxAttempts?: number | undefined;
  /** A delay in seconds, counted from when all dependencies have finished. */
  readonly delaySeconds?: number | undefined;
}

export interface WorkflowOptions extends CallOptions {
  /**
   * The workflow's key: 1..128 characters of A-Z a-z 0-9 . _ : -. Creating a workflow with an
   * existing key returns that workflow. Defaults to a random key.
   */
  readonly key?: string | undefined;
  /** Tasks that are unfinished after this many seconds are canceled. */
  readonly deadlineSeconds?: number | undefined;
  /**
   * How long records and results are retained after the workflow finishes, in seconds. Defaults to
   * the retention of single tasks.
   */
  readonly keepSeconds?: number | undefined;
}

export interface WorkflowSummary {
  readonly key: string;
  /**
   * `completed` means that its final tasks completed, and `expired` that it missed its deadline.
   */
  readonly state: "active" | "completed" | "failed" | "canceled" | "expired";
  /** When the workflow was created. All times are in RFC 3339 format. */
  readonly createdAt: string;
  readonly endedAt: string | undefined;
  readonly deadline: string | undefined;
  /** `failed` counts the tasks that finished without completing. */
  readonly counts: { readonly tasks: number; readonly completed: number; readonly failed: number };
}

export interface WorkflowTaskRecord {
  readonly name: string;
  readonly taskId: string;
  readonly queue: string;
  /** `waiting` means waiting for dependencies, and `removed` that the task was purged. */
  readonly state: TaskState | "waiting" | "removed";
  /** The names of its dependencies, with the suffix `=run` or `=fail` if `onFailure` is set so. */
  readonly after: readonly string[];
}

export interface WorkflowRecord extends WorkflowSummary {
  readonly tasks: readonly WorkflowTaskRecord[];
  /** True if a workflow with this key already existed. */
  readonly duplicate: boolean;
}

export interface WorkflowPage {
  /** The workflows, ordered by key. */
  readonly workflows: readonly WorkflowSummary[];
  /** The cursor of the next page, or undefined on the last page. */
  readonly cursor: string | undefined;
}

/**
 * Calls for workflows. Any token may read; changes require the role `producer`, but a worker may
 * add tasks.
 */
export interface HttpWorkflows {
  /**
   * Atomically creates 1..1000 tasks on any queues. Each task waits until its dependencies have
   * finished, and receives their outcomes in `results` when it is claimed.
   *
   * @throws QuorumQError invalid_argument if a name is unknown or duplicated, or the dependencies
   *   form a cycle
   * @example
   * await http.createWorkflow(
   *   [
   *     { name: "cut", queue: "cut", payload: { video: 7 } },
   *     { name: "sound", queue: "sound", payload: { video: 7 } },
   *     { name: "join", queue: "join", payload: { video: 7 }, after: ["cut", "sound"] },
   *   ],
   *   { key: "video-7" },
   * );
   */
  createWorkflow<Tasks extends object = AnyTasks>(
    tasks: readonly WorkflowItem<Tasks>[],
    options?: WorkflowOptions,
  ): Promise<WorkflowRecord>;
  /** Returns one workflow with its tasks. @throws QuorumQError not_found */
  workflow(key: string, options?: CallOptions): Promise<WorkflowRecord>;
  /**
   * Returns one page of the tenant's workflows.
   * @param options.limit - the page size, 1..1000; defaults to 100
   */
  listWorkflows(options?: PageOptions): Promise<WorkflowPage>;
  /** Iterates over all workflows, fetching pages as needed. */
  allWorkflows(options?: { readonly limit?: number } & CallOptions): AsyncIterable<WorkflowSummary>;
  /**
   * Adds tasks to an active workflow. Names that already exist are ignored, so the call is
   * idempotent.
   * @throws QuorumQError already_settled if the workflow has finished
   */
  addWorkflowTasks<Tasks extends object = AnyTasks>(
    key: string,
    tasks: readonly WorkflowItem<Tasks>[],
    options?: CallOptions,
  ): Promise<void>;
  /**
   * Adds tasks from within the handler of a workflow task, and waits for them without occupying a
   * handler slot. The first call throws `TaskWaits`, which the handler must not catch. When the new
   * tasks have finished, the task is delivered again and the same call returns their outcomes. The
   * code before the call therefore runs again.
   *
   * @throws TaskWaits, or QuorumQError invalid_argument or lease_lost
   * @example
   * const parts = await http.waitForTasks(task, [
   *   { name: "page-1", queue: "render", payload: { page: 1 } },
   *   { name: "page-2", queue: "render", payload: { page: 2 } },
   * ]);
   * return { pages: Object.values(parts).map(({ result }) => result) };
   */
  waitForTasks<Tasks extends object = AnyTasks>(
    task: WaitingTask,
    tasks: readonly WorkflowItem<Tasks>[],
    options?: CallOptions,
  ): Promise<TaskOutcomes>;
  /** Cancels all unfinished tasks. @throws QuorumQError not_found or already_settled */
  cancelWorkflow(key: string, options?: CallOptions): Promise<WorkflowRecord>;
  /** Reruns all tasks that did not complete. @throws QuorumQError not_found */
  redriveWorkflow(key: string, options?: CallOptions): Promise<WorkflowRecord>;
}

/** A task as passed to a handler or returned by `claim`. */
export interface WaitingTask {
  readonly id: string;
  readonly workflow?: string | undefined;
  readonly leaseToken: number | string;
  readonly results: TaskOutcomes;
}
