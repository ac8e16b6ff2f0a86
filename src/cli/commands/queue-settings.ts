/** `quorumq queue settings` and `queue set`. */

import type { QueueSettingsRecord } from "../../common/api/generated/types.ts";
import { cliExitCodes } from "../exit-codes.ts";
import { parseQueue } from "../flags.ts";
import { type ChangeFlags, requestFlags } from "../request-flags.ts";
import type { CliSession } from "../session.ts";

export const queueSettingFlags = requestFlags("setQueue", "warnings");

export async function runQueueSettings(
  session: CliSession,
  args: readonly string[],
): Promise<number> {
  const queue = parseQueue(args[0] ?? "");
  show(session, await (await session.client()).queues.getSettings(queue));
  return cliExitCodes.ok;
}

/** Settings without a flag are kept. @returns the exit code */
export async function runQueueSet(
  session: CliSession,
  args: readonly string[],
  flags: ChangeFlags & { readonly replace?: boolean },
): Promise<number> {
  const queue = parseQueue(args[0] ?? "");
  const change = queueSettingFlags.readChange(flags);
  const client = await session.client();
  const saved =
    flags.replace === true
      ? client.queues.set(queue, change(null))
      : client.queues.update(queue, change);
  show(session, await saved);
  return cliExitCodes.ok;
}

function show({ output, terminal }: CliSession, record: QueueSettingsRecord): void {
  const { queue, warnings = [], ...settings } = record;
  for (const text of warnings) terminal.note(`warning: ${text}`);
  output.print(record, () => {
    const rows = Object.entries(settings).map(([name, value]) => `${name}: ${String(value)}`);
    return rows.length === 0 ? [`${queue} has no settings of its own`] : rows;
  });
}
