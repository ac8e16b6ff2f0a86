/**
 * What the commands of workflows add. All tasks count from the start, including those that wait for
 * others, so a workflow that was accepted needs no further admission to finish.
 */
import {
  type Footprint,
  noFootprint,
  type StoreReader,
  storedBytesOfTasks,
} from "../../../engine/queue/footprint.ts";
import { taskState } from "../../../engine/queue/state/block.ts";
import type { NewWorkflowTask } from "./new-tasks.ts";
import { definitionPrefix, isFailure } from "./state.ts";
import { readWorkflow } from "./store.ts";

/** About what a workflow's rows store per task besides its name, and per dependency. */
const memberBytes = 16;
const edgeBytes = 2;

/** A repeated request adds nothing. */
export function footprintOfCreation(id: string, tasks: readonly NewWorkflowTask[]): Footprint {
  const footprint = footprintOfMembers(tasks);
  const refine = (store: StoreReader) =>
    store.row(definitionPrefix + id) ? noFootprint : footprint;
  return { ...footprint, refine };
}

/** Only the tasks whose names the workflow lacks are added. */
export function footprintOfExtension(id: string, tasks: readonly NewWorkflowTask[]): Footprint {
  return {
    ...footprintOfMembers(tasks),
    refine(store) {
      const flow = readWorkflow(store, id);
      return footprintOfMembers(flow ? tasks.filter(({ name }) => !flow.byName.has(name)) : []);
    },
  };
}

/** A retry reruns the tasks that did not complete. The failed ones already count. */
export function footprintOfRetry(id: string): Footprint {
  return {
    tasks: Number.POSITIVE_INFINITY,
    queues: [],
    bytes: 1,
    refine(store) {
      const failed = readWorkflow(store, id)?.members.filter(({ outcome }) => isFailure(outcome));
      const tasks = failed?.filter(({ outcome }) => outcome !== taskState.failed).length ?? 0;
      return { tasks, queues: [], bytes: failed?.length ?? 0 };
    },
  };
}

/** The tasks of a workflow are not copied. */
function footprintOfMembers(tasks: readonly NewWorkflowTask[]): Footprint {
  let bytes = 0;
  for (const { name, record, after } of tasks)
    bytes += record.length + name.length + memberBytes + after.length * edgeBytes;
  return {
    tasks: tasks.length,
    queues: [...new Set(tasks.map(({ queue }) => queue))],
    bytes: storedBytesOfTasks(tasks.length, bytes, 1),
    items: tasks.length,
  };
}
