import type { Client, HandlerContext } from "../client.ts";
import { FailTask } from "../errors.ts";
import type { TaskDefinition } from "../tasks/definition.ts";
import type { TaskContext, TaskOutcome, WorkerTask } from "./worker-task.ts";

/** A context before its `results` are final. */
export type OpenContext = {
  -readonly [Name in keyof HandlerContext]: HandlerContext<Readonly<Record<string, unknown>>>[Name];
};

const noResults = Object.freeze({});

/** Extends the worker's context in place, because a copy would evaluate its getters. */
export function extendContext(base: TaskContext, task: WorkerTask, client: Client): OpenContext {
  const context = base as OpenContext;
  context.task = task;
  context.progress = task.progress;
  context.log = task.log;
  context.results = noResults;
  context.client = client;
  return context;
}

/**
 * Returns the stored results of a definition's dependencies.
 * @throws FailTask if one is missing
 */
export async function readResults(
  { after }: TaskDefinition,
  { task, client }: OpenContext,
): Promise<Record<string, unknown>> {
  const entries = Object.keys(after).map(async (name) => {
    const outcome = outcomeOf(task, name);
    if (outcome === undefined) {
      throw new FailTask(`results.${name}: missing; the task must follow ${name} in a workflow`);
    }
    if (outcome.state !== "completed") {
      throw new FailTask(`results.${name}: that task is ${outcome.state}`);
    }
    return [name, await resultOf(client, name, outcome)] as const;
  });
  return Object.fromEntries(await Promise.all(entries));
}

function outcomeOf({ results }: WorkerTask, name: string): TaskOutcome | undefined {
  return Object.hasOwn(results, name) ? results[name] : undefined;
}

/** Fetches a result that was too large to be delivered with the task. */
async function resultOf(client: Client, name: string, outcome: TaskOutcome): Promise<unknown> {
  const { taskId, omitted, error, result } = outcome;
  if (!omitted) return result;
  if (taskId === undefined || error === "PURGED") {
    throw new FailTask(`results.${name}: that task was purged`);
  }
  return client.tasks.handle(name, taskId).result();
}
