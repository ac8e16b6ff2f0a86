/**
 * Keeps a caller that adds tasks to a workflow from reaching tasks that its token does not allow.
 * The edge checks the workflow that it has read. The command checks again,
 * because the workflow may have grown or been replaced in between.
 */

import { field, listOf, nullable, recordOf } from "../../../common/base/codec.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { NewWorkflowTask } from "./new-tasks.ts";

/** The rights of a caller. In both lists, null means every queue. */
export interface WorkflowAccess {
  /** The queues whose tasks it may name. */
  readonly queues: readonly string[] | null;
  /** The queues whose tasks it may cancel. */
  readonly cancelQueues: readonly string[] | null;
}

const queueList = nullable(listOf(field.latin1));
export const accessCodec = recordOf<WorkflowAccess>({ queues: queueList, cancelQueues: queueList });

export interface Extension {
  /** The queue of each existing task, by name. */
  readonly existing: ReadonlyMap<string, string>;
  readonly tasks: readonly Pick<NewWorkflowTask, "name" | "queue" | "after">[];
}

/** Returns the error for the first thing that the caller may not do, or null. */
export function findDenial(
  access: WorkflowAccess,
  { existing, tasks }: Extension,
): QueueError | null {
  const [mayUse, mayCancel] = [allows(access.queues), allows(access.cancelQueues)];
  const queues = [...existing.values()];
  // Access to one of the workflow's queues suffices: a worker may be restricted to its own.
  if (!queues.some(mayUse)) return new QueueError("not_found", "no such workflow");
  const isForeign = (queue: string | undefined) => queue !== undefined && !mayUse(queue);
  const mayFail = queues.every(mayCancel) && tasks.every(({ queue }) => mayCancel(queue));
  for (const [i, { name, after }] of tasks.entries()) {
    if (isForeign(existing.get(name))) return denial(`tasks[${i}].name`, foreignTask);
    // An existing task is left unchanged, so its dependencies in the request have no effect.
    if (existing.has(name)) continue;
    for (const [n, edge] of after.entries()) {
      if (isForeign(existing.get(edge.name))) return denial(`tasks[${i}].after[${n}]`, foreignTask);
      if (edge.onFailure === "fail" && !mayFail) return denial(`tasks[${i}].after[${n}]`, failRule);
    }
  }
  return null;
}

const foreignTask = "names a task in a queue that the token does not allow";
const failRule = "has =fail, which needs the role producer for all queues of the workflow";

function denial(path: string, rule: string): QueueError {
  return new QueueError("permission_denied", `${path} ${rule}`, { field: path });
}

function allows(queues: readonly string[] | null): (queue: string) => boolean {
  const allowed = new Set(queues);
  return (queue) => queues === null || allowed.has(queue);
}
