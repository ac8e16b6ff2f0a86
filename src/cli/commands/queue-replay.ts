/** `quorumq queue replay`: runs tasks again that finished in a time range. */

import { cliExitCodes } from "../exit-codes.ts";
import { parseQueue, parseTimeFlag } from "../flags.ts";
import type { CliSession } from "../session.ts";
import { explainRejected } from "./redrive-hint.ts";
import { parseState } from "./task.ts";

export interface ReplayFlags {
  readonly from: string;
  readonly to: string;
  readonly state?: readonly string[];
}

export async function runQueueReplay(
  session: CliSession,
  [name = ""]: readonly string[],
  flags: ReplayFlags,
): Promise<number> {
  const queue = parseQueue(name);
  const range = { from: parseTimeFlag("--from", flags.from), to: parseTimeFlag("--to", flags.to) };
  const states = flags.state?.map(parseState);
  const client = await session.client();
  let replayed = 0;
  let rejected: number | undefined;
  for (let more = true; more; ) {
    const done = await client.queues.replay(queue, { ...range, states });
    replayed += done.count;
    rejected = done.rejected;
    more = done.more;
  }
  const reason = explainRejected(rejected);
  session.output.print({ queue, replayed, rejected, reason }, () => [
    `${replayed} are ready again${reason === undefined ? "" : `; ${reason}`}`,
  ]);
  return cliExitCodes.ok;
}
