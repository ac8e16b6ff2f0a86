/** `quorumq member`, `leader` and `clock`: the operator's changes to a cluster. */

import type { Client } from "../../clients/typescript/client.ts";
import type { MembershipRecord, PlacementRecord } from "../../common/api/generated/types.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { requestFlags } from "../request-flags.ts";
import type { CliSession } from "../session.ts";
import {
  type PlacementFlags,
  placedNodesTable,
  printPlacement,
  runPlacementPlan,
  runPlacementUpdate,
  updateAndWait,
} from "./placement.ts";

export const transferFlags = requestFlags("transferLeader");

export interface MemberFlags extends PlacementFlags {
  readonly zone?: string;
  readonly cancel?: boolean;
  readonly raft?: string;
  readonly publicHttp?: string;
  readonly publicGrpc?: string;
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
  if (flags.zone !== undefined && !flags.dryRun) {
    throw usageError("--zone: only with --dry-run; otherwise set zone in the node's configuration");
  }
  if (flags.dryRun) return runPlacementPlan(session, { [verb]: id, zone: flags.zone });
  if (verb === "remove" && flags.yes !== true) {
    throw usageError("remove takes the node out of the cluster; confirm with --yes");
  }
  const client = await session.client();
  switch (verb) {
    case "list": {
      const { groups } = await client.cluster.getRaftStatus();
      const names = (field: "voters" | "learners") =>
        [...new Set(groups.flatMap((group) => group[field]))].sort();
      const members = { voters: names("voters"), learners: names("learners") };
      return printMembers(session, members, await client.cluster.getPlacement());
    }
    case "add": {
      const member = {
        id,
        raft,
        ...(publicHttp !== undefined && { http: publicHttp }),
        ...(publicGrpc !== undefined && { grpc: publicGrpc }),
      };
      const add = () => client.cluster.addMember(member);
      return printMembers(session, await change(session, client, `${id} at ${raft}`, add));
    }
    case "update": {
      const update = () => client.cluster.updateMember(id, { raft });
      return printMembers(session, await change(session, client, `${id} at ${raft}`, update));
    }
    case "remove": {
      if (!(await client.cluster.getPlacement()).version) {
        const remove = () => client.cluster.removeMember(id);
        return printMembers(session, await change(session, client, `the removal of ${id}`, remove));
      }
      const isGone = ({ nodes }: PlacementRecord) => nodes.every((node) => node.id !== id);
      const placement = await updateAndWait(session, flags, { remove: id }, isGone);
      return printMembers(session, membersOf(placement), placement);
    }
  }
}

export async function runMemberDrain(session: CliSession, id: string, flags: MemberFlags) {
  if (flags.cancel && flags.dryRun) throw usageError("--cancel: cannot be used with --dry-run");
  if (flags.cancel) return runPlacementUpdate(session, { undrain: id });
  if (flags.dryRun) return runPlacementPlan(session, { drain: id });
  const isEmpty = ({ nodes }: PlacementRecord) =>
    nodes.every((one) => one.id !== id || !one.replicas);
  return printPlacement(session, await updateAndWait(session, flags, { drain: id }, isEmpty));
}

function membersOf({ nodes, shards }: PlacementRecord): MembershipRecord {
  const ids = nodes.map(({ id }) => id);
  const isVoter = (id: string) => shards.some(({ voters }) => voters.includes(id));
  return { voters: ids.filter(isVoter), learners: ids.filter((id) => !isVoter(id)) };
}

/** Runs a membership change, which may take longer than `--timeout`. */
async function change(
  session: CliSession,
  client: Client,
  awaited: string,
  send: () => Promise<MembershipRecord>,
): Promise<MembershipRecord> {
  // An endpoint that does not respond fails here, within the timeout.
  const { leader } = await client.cluster.getNodes();
  const reason = leader === "" ? "; the cluster has no leader (quorumq status)" : "";
  const timer = session.effects.timers.after(noteMs, () =>
    session.terminal.note(`quorumq: waiting for ${awaited}${reason}`),
  );
  try {
    return await send();
  } finally {
    timer.cancel();
  }
}

export async function runLeaderTransfer(session: CliSession, flags: MemberFlags): Promise<number> {
  const options = transferFlags.read(flags);
  const client = await session.client();
  const members = await client.cluster.transferLeader(options);
  return printMembers(session, members);
}

export async function runClockRepair(session: CliSession): Promise<number> {
  await (await session.client()).cluster.repairClock();
  session.output.print({ repaired: true }, () =>
    session.output.fields([["schedules", "continue from the current time"]]),
  );
  return cliExitCodes.ok;
}

function printMembers(
  session: CliSession,
  members: MembershipRecord,
  placement?: PlacementRecord,
): number {
  const { voters, learners } = members;
  session.output.print({ voters, learners, nodes: placement?.nodes }, () => [
    ...session.output.fields([
      ["voters", voters.join(" ")],
      ["learners", learners.join(" ")],
    ]),
    ...(placement ? ["", placedNodesTable(session, placement)] : []),
  ]);
  return cliExitCodes.ok;
}
