/**
 * Hints on how to run a finished task again. A redrive skips failed tasks by default, and a
 * repeated idempotency key returns the old task. Without a hint, users assume in both cases that
 * the task will run.
 */
import type { TaskState } from "../../base/task/state.ts";
import type { Client } from "../../client/client.ts";
import { QuorumQError } from "../../client/errors.ts";
import type { TaskRecord } from "../../client/http/types/records.ts";

/** States from which `redrive` makes a task ready again. */
const redrivable = ["dead", "failed", "canceled"] as const;
/** Tasks counted per state; a larger number is printed as "over N". */
const countMax = 1000;
/** Maximum pages to read. Pages can be empty if the store has many other tasks. */
const pagesMax = 5;
/**
 * Timeout for reading a duplicate's state. It is short because the create has already succeeded.
 */
const stateMs = 2000;

/** Returns the command that redrives a task; undefined if it is unfinished or completed. */
export function redriveCommand({ id, queue, state }: TaskRecord): string | undefined {
  if (!redrivable.some((one) => one === state)) return undefined;
  const which = state === "dead" ? "" : ` --state ${state}`;
  return `quorumq queue redrive ${queue} --id ${id}${which}`;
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
  const again = redriveCommand(task);
  const tail = again === undefined ? "" : `; to run it again: ${again}`;
  return { state: task.state, text: `already exists (${task.state})${tail}` };
}

/** Explains the `rejected` count of a redrive or replay; undefined if no task was rejected. */
export function explainRejected(rejected: number | undefined): string | undefined {
  if (rejected === undefined) return undefined;
  const why = "the workflow was canceled or has expired, or a task that they depend on has failed";
  return `${rejected} rejected because ${why} (see quorumq workflow redrive), or a newer unique task has superseded them, or the queue is ordered and they are outside their key's home shard`;
}

/** Explains why a redrive matched no task. */
export async function explainEmptyRedrive(
  client: Client,
  queue: string,
  filter: { readonly ids: readonly string[]; readonly states: readonly TaskState[] },
): Promise<string> {
  const [id] = filter.ids;
  if (id !== undefined) return describeOne(client, queue, id);
  const taken = filter.states.length === 0 ? ["dead"] : filter.states;
  const others: string[] = [];
  for (const state of redrivable) {
    if (taken.includes(state)) continue;
    const count = await countOf(client, queue, state);
    if (count !== "0") others.push(`${count} ${state} (--state ${state})`);
  }
  const none = `${queue} has no ${taken.join(" or ")} tasks`;
  return others.length === 0 ? none : `${none}, but ${others.join(" and ")}`;
}

async function describeOne(client: Client, queue: string, id: string): Promise<string> {
  try {
    const task = await client.tasks.get(id);
    if (task.queue !== queue) return `${id} is in queue ${task.queue}`;
    const again = redriveCommand(task);
    return `${id} is ${task.state}${again === undefined ? "" : `; to run it again: ${again}`}`;
  } catch (error) {
    if (!(error instanceof QuorumQError) || error.code !== "not_found") throw error;
    return `there is no task ${id}`;
  }
}

async function countOf(client: Client, queue: string, state: TaskState): Promise<string> {
  let count = 0;
  let cursor: string | undefined;
  for (let page = 0; page < pagesMax && count < countMax; page++) {
    const from = cursor === undefined ? {} : { cursor };
    const found = await client.tasks.list({ queue, state, limit: countMax, ...from });
    count += found.items.length;
    cursor = found.cursor;
    if (cursor === undefined) return String(count);
  }
  return count === 0 ? "0" : `over ${count}`;
}
