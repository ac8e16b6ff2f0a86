/** `quorumq elections`: lists elections, deposes holders and redrives notifications. */

import { cliExitCodes } from "../exit-codes.ts";
import { parseQueue } from "../flags.ts";
import type { ElectionRecord } from "../old-records.ts";
import { iteratePages } from "../old-records.ts";
import type { Cell } from "../output.ts";
import type { CliSession } from "../session.ts";

const columns = [
  "election",
  "holder",
  "token",
  "since",
  "value",
  "candidates",
  "notices",
  "failed",
];

function rowOf(one: ElectionRecord): readonly Cell[] {
  const { election, holder = "-", since = "", value, candidates, notices, deadNotices } = one;
  const shown = one.isDeposed ? `${holder} (deposed)` : holder;
  const token = one.token === 0 ? "" : String(one.token);
  return [election, shown, token, since, value, candidates.length, notices, deadNotices];
}

export async function runElections(session: CliSession): Promise<number> {
  const http = await session.http();
  const pages = iteratePages("elections", http.listElections);
  return session.output.list("elections", pages, columns, rowOf);
}

export async function runElection(
  session: CliSession,
  verb: "show" | "depose" | "redrive",
  name: string,
): Promise<number> {
  const election = parseQueue(name);
  const { output } = session;
  const http = await session.http();
  if (verb === "show") {
    const record = await http.election(election);
    output.print(record, () => [
      output.table(columns, [rowOf(record)]),
      ...record.candidates.map(({ candidate }) => `candidate ${candidate}`),
    ]);
  } else if (verb === "depose") {
    await http.depose(election);
    output.print({ election, deposed: true }, () => [`the term of ${election} ends`]);
  } else {
    const redriven = await http.redriveNotices(election);
    output.print({ election, redriven }, () => [`${redriven} notifications redriven`]);
  }
  return cliExitCodes.ok;
}
