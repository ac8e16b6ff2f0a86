/** The tasks submitted to a workflow: their log format and their validation. */

import { type Codec, enumOf, field, listOf, recordOf } from "../../../common/base/codec.ts";
import { workflowConstants } from "./constants.ts";
import { type Edge, type FailureRule, failureRules } from "./state.ts";

export interface NewEdge {
  readonly name: string;
  readonly onFailure: FailureRule;
}

export interface NewWorkflowTask {
  /** The task's name, unique within the workflow. */
  readonly name: string;
  readonly queue: string;
  readonly priority: number;
  /** The delay after all predecessors have finished. */
  readonly delayMs: number;
  readonly after: readonly NewEdge[];
  /** A task record whose run time is `never` (engine/queue/state/block.ts). */
  readonly record: Buffer;
}

const ruleCodec = enumOf(failureRules);

/** Written out, because a command can have 20,000 edges and `recordOf` is several times slower. */
const edgeCodec: Codec<NewEdge> = {
  write(out, { name, onFailure }) {
    out.latin1(name);
    ruleCodec.write(out, onFailure);
  },
  read: (input) => ({ name: input.latin1(), onFailure: ruleCodec.read(input) }),
};

const tasksCodec = listOf(
  recordOf<NewWorkflowTask>({
    name: field.latin1,
    queue: field.latin1,
    priority: field.u8,
    delayMs: field.varint,
    after: listOf(edgeCodec),
    record: field.sized,
  }),
);

export const newTasksCodec: Codec<readonly NewWorkflowTask[]> = {
  write(out, tasks) {
    // A buffer that grows step by step would copy the records twice more.
    out.reserve(encodedTaskBytes(tasks));
    tasksCodec.write(out, tasks);
  },
  read: tasksCodec.read,
};

/** Estimates the size of the tasks in a command. */
export function encodedTaskBytes(tasks: readonly NewWorkflowTask[]): number {
  let bytes = 0;
  for (const { name, queue, record, after } of tasks) {
    bytes += name.length + queue.length + record.length + 16;
    for (let n = 0; n < after.length; n++) bytes += (after[n] as NewEdge).name.length + 3;
  }
  return bytes;
}

export const tooManyEdges = `tasks: a workflow has at most ${workflowConstants.workflowEdges} dependencies`;

/** The edges of each new task. New tasks are numbered after the workflow's existing ones. */
export type ResolvedEdges = readonly (readonly Edge[])[];

/**
 * Validates the size, names and dependencies of tasks to be added to a workflow.
 * @param existing - the indexes of the workflow's existing tasks by name, and its number of edges
 * @returns the tasks' edges, or the validation error with the task's index
 */
export function resolveGraph(
  existing: { readonly names: ReadonlyMap<string, number>; readonly edges: number },
  tasks: readonly NewWorkflowTask[],
): ResolvedEdges | string {
  const first = existing.names.size;
  if (first + tasks.length > workflowConstants.workflowTasks)
    return `tasks: a workflow has at most ${workflowConstants.workflowTasks} tasks`;
  const indexes = new Map<string, number>();
  for (let i = 0; i < tasks.length; i++) {
    const { name } = tasks[i] as NewWorkflowTask;
    if (indexes.has(name)) return `tasks[${i}].name: another task is named ${name}`;
    indexes.set(name, first + i);
  }
  const resolved: Edge[][] = [];
  /** By task, the last new task that named it. */
  const namedBy = new Int32Array(first + tasks.length).fill(-1);
  let edgeCount = existing.edges;
  let isSorted = true;
  for (let i = 0; i < tasks.length; i++) {
    const { after } = tasks[i] as NewWorkflowTask;
    const edges = new Array<Edge>(after.length);
    for (let n = 0; n < after.length; n++) {
      const { name, onFailure } = after[n] as NewEdge;
      const before = indexes.get(name) ?? existing.names.get(name);
      if (before === undefined) return `tasks[${i}].after[${n}]: no task is named ${name}`;
      if (namedBy[before] === i) return `tasks[${i}].after[${n}]: ${name} is named twice`;
      namedBy[before] = i;
      if (before >= first + i) isSorted = false;
      edges[n] = { before, onFailure };
    }
    resolved.push(edges);
    edgeCount += after.length;
  }
  if (edgeCount > workflowConstants.workflowEdges) return tooManyEdges;
  const stuck = isSorted ? -1 : findCycle(resolved, first);
  if (stuck < 0) return resolved;
  return `tasks[${stuck}].after: ${tasks[stuck]?.name} waits for itself through a dependency cycle`;
}

/**
 * Detects a dependency cycle with Kahn's algorithm.
 * @param first - the index of the first new task in the workflow
 * @returns the first new task that can never start, or -1
 */
function findCycle(resolved: ResolvedEdges, first: number): number {
  const inDegrees = new Int32Array(resolved.length);
  const next = resolved.map((): number[] => []);
  const free: number[] = [];
  resolved.forEach((edges, i) => {
    for (let n = 0; n < edges.length; n++) {
      const before = (edges[n] as Edge).before - first;
      if (before < 0) continue;
      next[before]?.push(i);
      (inDegrees[i] as number)++;
    }
    if (inDegrees[i] === 0) free.push(i);
  });
  for (let at = free.pop(); at !== undefined; at = free.pop()) {
    for (const i of next[at] ?? []) if (--(inDegrees[i] as number) === 0) free.push(i);
  }
  return inDegrees.findIndex((count) => count > 0);
}
