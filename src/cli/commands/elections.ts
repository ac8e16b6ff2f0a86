/** `quorumq election`: lists elections, deposes holders and retries notifications. */

import type { ElectionRecord } from "../../common/api/generated/types.ts";
import { cliExitCodes } from "../exit-codes.ts";
import { parseQueue } from "../flags.ts";
import type { Cell } from "../output.ts";
import type { CliSession } from "../session.ts";

const columns = [
  "ELECTION",
  "HOLDER",
  "TOKEN",
  "SINCE",
  "VALUE",
  "CANDIDATES",
  "NOTIFICATIONS",
  "FAILED",
];

function rowOf(one: ElectionRecord): readonly Cell[] {
  const {
    election,
    holder = "-",
    since = "",
    value,
    candidates,
    notifications,
    failedNotifications,
  } = one;
  const shown = one.isDeposed ? `${holder} (deposed)` : holder;
  const token = one.token === 0 ? "" : String(one.token);
  return [
    election,
    shown,
    token,
    since,
    value,
    candidates.length,
    notifications,
    failedNotifications,
  ];
}

export async function runElections(session: CliSession): Promise<number> {
  const client = await session.client();
  return session.output.list("elections", client.elections.list(), columns, rowOf);
}

export async function runElection(
  session: CliSession,
  verb: "get" | "depose" | "retry",
  name: string,
): Promise<number> {
  const election = parseQueue(name);
  const { output } = session;
  const client = await session.client();
  if (verb === "get") {
    const record = await client.elections.get(election);
    output.print(record, () => [
      output.table(columns, [rowOf(record)]),
      ...record.candidates.map(({ candidate }) => `candidate ${candidate}`),
    ]);
  } else if (verb === "depose") {
    await client.elections.depose(election);
    output.print({ election, deposed: true }, () => [`the term of ${election} ends`]);
  } else {
    const retried = await client.elections.retryNotifications(election);
    output.print({ election, retried }, () => [`${retried} notifications retried`]);
  }
  return cliExitCodes.ok;
}
