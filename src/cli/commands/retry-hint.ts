/**
 * Hints on how to retry a finished task. A repeated idempotency key returns the old task, and without
 * a hint users assume that it will run.
 */

import type { Client } from "../../clients/typescript/client.ts";
import { QuorumQError } from "../../clients/typescript/errors.ts";
import type { TaskRecord } from "../../common/api/generated/types.ts";
import type { TaskState } from "../../common/base/task/state.ts";

/**
 * Timeout for reading a duplicate's state. It is short because the create has already succeeded.
 */
const stateMs = 2000;

/** Returns the command that retries a task; undefined if it is unfinished or completed. */
export function retryCommand({ id, state }: TaskRecord): string | undefined {
  if (state !== "failed" && state !== "canceled" && state !== "expired") return undefined;
  return `quorumq task retry ${id}`;
}

/** Describes the existing task that a repeated idempotency key returned. */
export async function describeDuplicate(
  client: Client,
  id: string,
): Promise<{ readonly state: TaskState | undefined; readonly text: string }> {
  let task: TaskRecord;
  try {
    task = await client.tasks.get(id, { timeoutMs: stateMs });
  } catch (error) {
    if (!(error instanceof QuorumQError)) throw error;
    return { state: undefined, text: "already exists" };
  }
  const again = retryCommand(task);
  const tail = again === undefined ? "" : `; to retry it: ${again}`;
  return { state: task.state, text: `already exists (${task.state})${tail}` };
}

/** Explains the `rejected` count of a retry; undefined if no task was rejected. */
export function explainRejected(rejected: number | undefined): string | undefined {
  if (rejected === undefined) return undefined;
  return `${rejected} rejected; quorumq task retry <id> gives the reason, or finishes a failed cleanup. After a compensation, each task must start over on its own, with --from-step and --compensated`;
}

/** Explains why a retry matched no task. */
export async function explainEmptyRetry(
  client: Client,
  queue: string,
  filter: { readonly ids: readonly string[]; readonly states: readonly TaskState[] },
): Promise<string> {
  const [id] = filter.ids;
  if (id !== undefined) return describeOne(client, queue, id);
  return `${queue} has no matching ${filter.states.join(" or ") || "failed"} tasks`;
}

async function describeOne(client: Client, queue: string, id: string): Promise<string> {
  try {
    const task = await client.tasks.get(id);
    if (task.queue !== queue) return `${id} is in queue ${task.queue}`;
    const again = retryCommand(task);
    return `${id} is ${task.state}${again === undefined ? "" : `; to retry it: ${again}`}`;
  } catch (error) {
    if (!(error instanceof QuorumQError) || error.code !== "not_found") throw error;
    return `there is no task ${id}`;
  }
}
