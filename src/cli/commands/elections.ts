/** `quorumq elect` and `quorumq election`. The former is loaded on demand. */

import type { ElectionRecord } from "../../common/api/generated/types.ts";
import { parseQueue } from "../flags.ts";
import type { Cell } from "../output.ts";
import type { Registry } from "../registry.ts";
import type { CliSession } from "../session.ts";
import type { ElectFlags } from "./elect.ts";

export function registerElections({ program, act }: Registry): void {
  program
    .command("elect")
    .description("run a command only while this process is the elected leader")
    .argument("<name>", "election name: 1 to 128 letters, digits and ._:-")
    .option("-e, --exec <command>", "command to run with /bin/sh")
    .option("--ttl <duration>", "lease duration, and so the failover time, 1s..1h (default: 5s)")
    .option("--value <text>", "value to publish while elected, such as an address")
    .option("--grace <duration>", "time between SIGTERM and SIGKILL (default: 5s)")
    .option("--keep-secrets", "pass QUORUMQ_TOKEN and other secrets to the command")
    .addHelpText("after", electExamples)
    .action(
      act<ElectFlags>(async (session, [name = ""], flags) => {
        const { runElect } = await import("./elect.ts");
        return runElect(session, name, flags);
      }),
    );
  const elections = program
    .command("election")
    .description("inspect elections and depose leaders")
    .addHelpText("after", listExamples);
  elections
    .command("list", { isDefault: true })
    .description("print all elections with holder, fencing token and candidates")
    .action(
      act(async (session) => {
        const found = (await session.viewClient()).elections.list();
        await session.output.list("elections", found, columns, rowOf);
      }),
    );
  for (const [verb, description] of [
    ["get", "print one election"],
    ["depose", "end the holder's term; another candidate is elected (admin)"],
    ["retry", "deliver failed notifications to the holder again (admin)"],
  ] as const) {
    elections
      .command(`${verb} <name>`)
      .description(description)
      .action(act((session, [name = ""]) => runElection(session, verb, name)));
  }
}

const electExamples = `
Waits until it is elected, then runs the command. When the command exits, so does quorumq, with its code,
and another candidate is elected at once. A command whose term ends is stopped before another candidate can
be elected: SIGTERM first, then SIGKILL, also if this process is killed or suspended. The command has
QUORUMQ_ELECTION and QUORUMQ_FENCING_TOKEN in its environment.

Examples:
  quorumq elect reports --exec './make-reports.sh'
  quorumq elect gateway --value "$(hostname):8000" --exec 'exec ./gateway'`;

const listExamples = `
Examples:
  quorumq election list
  quorumq election get reports
  quorumq election depose reports`;

async function runElection(
  session: CliSession,
  verb: "get" | "depose" | "retry",
  name: string,
): Promise<void> {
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
}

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
