/** `quorumq member`, `leader` and `clock`: the operator's changes to a cluster. */
import type { Client } from "../../client/client.ts";
import type { Membership } from "../../client/http/types/cluster.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { parseCount } from "../flags.ts";
import type { CliSession } from "../session.ts";

export interface MemberFlags {
  readonly raft?: string;
  readonly publicHttp?: string;
  readonly publicGrpc?: string;
  readonly yes?: boolean;
  readonly shard?: string;
  readonly to?: string;
}

/** The time after which a membership change says what it is waiting for. */
const noteMs = 3_000;

export async function runMember(
  session: CliSession,
  verb: "list" | "add" | "update" | "remove",
  args: readonly string[],
  flags: MemberFlags,
): Promise<number> {
  const [id = ""] = args;
  const { raft = "", publicHttp, publicGrpc } = flags;
  if (verb === "remove" && flags.yes !== true) {
    throw usageError("remove takes the node out of the cluster; confirm with --yes");
  }
  const client = await session.client();
  switch (verb) {
    case "list": {
      const { groups } = await client.cluster.getRaftStatus();
      const names = (field: "voters" | "learners") =>
        [...new Set(groups.flatMap((group) => group[field]))].sort();
      return printMembers(session, { voters: names("voters"), learners: names("learners") });
    }
    case "add": {
      const member = {
        id,
        raft,
        ...(publicHttp !== undefined && { http: publicHttp }),
        ...(publicGrpc !== undefined && { grpc: publicGrpc }),
      };
      return change(session, client, `${id} at ${raft}`, () => client.cluster.addMember(member));
    }
    case "update":
      return change(session, client, `${id} at ${raft}`, () =>
        client.cluster.updateMember(id, { raft }),
      );
    case "remove":
      return change(session, client, `the removal of ${id}`, () => client.cluster.removeMember(id));
  }
}

/** Runs a membership change, which may take longer than `--timeout`. */
async function change(
  session: CliSession,
  client: Client,
  awaited: string,
  send: () => Promise<Membership>,
): Promise<number> {
  // An endpoint that does not respond fails here, within the timeout.
  const { leader } = await client.cluster.getNodes();
  const reason = leader === "" ? "; the cluster has no leader (quorumq status)" : "";
  const timer = session.effects.timers.after(noteMs, () =>
    session.terminal.note(`quorumq: waiting for ${awaited}${reason}`),
  );
  try {
    return printMembers(session, await send());
  } finally {
    timer.cancel();
  }
}

export async function runLeaderTransfer(session: CliSession, flags: MemberFlags): Promise<number> {
  const { shard, to } = flags;
  const client = await session.client();
  const members = await client.cluster.transferLeader({
    ...(shard !== undefined && { shard: parseCount("--shard", shard, { min: 0, max: 255 }) }),
    ...(to !== undefined && { to }),
  });
  return printMembers(session, members);
}

export async function runClockRepair(session: CliSession): Promise<number> {
  const { rescheduled } = await (await session.client()).cluster.repairClock();
  session.output.print({ rescheduled }, () =>
    session.output.fields([
      ["schedules", "continue from the current time"],
      ["tasks rescheduled", String(rescheduled)],
    ]),
  );
  return cliExitCodes.ok;
}

function printMembers(session: CliSession, members: Membership): number {
  const { voters, learners } = members;
  session.output.print({ voters, learners }, () =>
    session.output.fields([
      ["voters", voters.join(" ")],
      ["learners", learners.join(" ")],
    ]),
  );
  return cliExitCodes.ok;
}
