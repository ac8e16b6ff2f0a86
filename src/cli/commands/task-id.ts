/** Resolves the short ids that the dashboard shows, wherever a command takes a task id. */
import type { Client } from "../../clients/typescript/client.ts";
import { CliError, cliExitCodes, dataError, usageError } from "../exit-codes.ts";

const shortIdPattern = /^[0-9a-f]{8,12}$/iu;
/** Maximum candidates that the error for an ambiguous id lists. */
const candidatesMax = 10;

/**
 * Returns the full id for a short one, and any other text unchanged.
 * @param queue - restricts the search, if the command names a queue
 * @throws CliError notFound, or data if several tasks have the short id
 */
export async function resolveTaskId(
  { tasks }: Pick<Client, "tasks">,
  text: string,
  queue?: string,
): Promise<string> {
  if (!shortIdPattern.test(text)) return text;
  const found: { readonly id: string; readonly queue: string; readonly state: string }[] = [];
  for await (const task of tasks.list({ shortId: text.toLowerCase(), queue })) {
    if (found.push(task) > candidatesMax) break;
  }
  const [first] = found;
  if (first === undefined) {
    const where = queue === undefined ? "" : ` in queue ${queue}`;
    const message = `no task${where} has the short id ${text}`;
    throw new CliError(cliExitCodes.notFound, "not_found", message);
  }
  if (found.length === 1) return first.id;
  const listed = found
    .slice(0, candidatesMax)
    .map((one) => `${one.id} (${one.queue}, ${one.state})`);
  const more = found.length > candidatesMax ? ", and more" : "";
  throw dataError(`the short id ${text} is ambiguous; use one of ${listed.join(", ")}${more}`);
}

export const byKey = ["--idempotency-key <text>", "find the task by its idempotency key"] as const;
export const inQueue = [
  "--queue <name>",
  "find the key or short id in this queue; needed for a key if the queue has keysAreExternalIds",
] as const;

interface KeyFlags {
  readonly idempotencyKey?: string | undefined;
  readonly queue?: string | undefined;
}

/**
 * Returns the id of the task that a command names by an id or by `--idempotency-key`.
 * @throws CliError usage unless exactly one is given
 */
export async function findTaskId(
  client: Pick<Client, "tasks">,
  id: string | undefined,
  { idempotencyKey, queue }: KeyFlags,
): Promise<string> {
  if (id !== undefined && idempotencyKey === undefined) return resolveTaskId(client, id, queue);
  if (id !== undefined || idempotencyKey === undefined) {
    throw usageError("specify either a task id or --idempotency-key");
  }
  return (await client.tasks.getByIdempotencyKey(idempotencyKey, { queue })).id;
}
