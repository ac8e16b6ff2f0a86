/** The parts of a handler's context and of a worker's options that do not refer to the client. */

import type { WithDurations } from "../tasks/definition.ts";
import type { WorkerOptions } from "./options.ts";
import type { TaskContext, TaskOf } from "./worker-task.ts";

/** What a handler receives about its task, and the functions with which it reports on it. */
export interface HandlerTools
  extends TaskContext,
    Pick<TaskOf<string, unknown>, "progress" | "log"> {
  /** The task that is being processed. */
  readonly task: TaskOf<string, unknown>;
}

/** The options of a worker besides its tasks. */
export interface WorkerSettings extends WithDurations<Omit<WorkerOptions, "queues" | "handler">> {}
