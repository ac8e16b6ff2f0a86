/** `quorumq task update`. */

import { cliExitCodes, usageError } from "../exit-codes.ts";
import { jsonBytes, readInput } from "../inputs.ts";
import type { CliSession } from "../session.ts";
import { taskFieldsOf } from "../task-options.ts";
import { resolveTaskId } from "./task-id.ts";

export interface UpdateFlags {
  readonly file?: string;
  readonly attributes?: string;
}

export async function runTaskUpdate(
  session: CliSession,
  [id = "", text]: readonly string[],
  flags: UpdateFlags,
): Promise<number> {
  const { file } = flags;
  if (text !== undefined && file !== undefined) {
    throw usageError("payload: give it once, as an argument or by --file");
  }
  const given = file === undefined ? text : await readInput(session.terminal, file);
  const payload = given === undefined ? undefined : jsonBytes(Buffer.from(given), "payload", false);
  const { attributes } = taskFieldsOf({ attributes: flags.attributes });
  if (payload === undefined && attributes === undefined) {
    throw usageError("specify a payload or --attributes");
  }
  const client = await session.client();
  const task = await client.tasks.update(await resolveTaskId(client, id), { payload, attributes });
  session.output.print(task, () => [`${task.id} updated`]);
  return cliExitCodes.ok;
}
