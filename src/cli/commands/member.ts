/** `quorumq member` and `quorumq leader`: the operator's changes to a cluster. */

import type { ClusterCalls } from "../../clients/typescript/namespaces/cluster.ts";
import type { MembershipRecord, PlacementRecord } from "../../common/api/generated/types.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import type { Registry } from "../registry.ts";
import { requestFlags } from "../request-flags.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";
import {
  dryRunOption,
  type PlacementFlags,
  placedNodesTable,
  poll,
  printPlacement,
  runPlacementPlan,
  runPlacementUpdate,
  updateAndWait,
  wait,
  waitLimitMsOf,
} from "./placement.ts";

interface MemberFlags extends PlacementFlags {
  readonly zone?: string;
  readonly force?: boolean;
  readonly cancel?: boolean;
  readonly release?: boolean;
  readonly raft?: string;
  readonly publicHttp?: string;
  readonly publicGrpc?: string;
}

/** The time after which a membership change says what it is waiting for. */
const noteMs = 3_000;

const noWait = ["--no-wait", "exit while the shards are still moving"] as const;

const reserveFlags = requestFlags("reserveStop");

export function registerMembers({ program, act }: Registry): void {
  const member = program.command("member").description("manage cluster members (admin)");
  member
    .command("list")
    .description("print the members with their zones, states and replicas")
    .action(act(runMemberList));
  member
    .command("add <id>")
    .description("add a node, which then takes its share of the shards")
    .requiredOption("--raft <address>", "host:port of its node-to-node listener")
    .option("--public-http <url>", "URL advertised to HTTP clients")
    .option("--public-grpc <address>", "address advertised to gRPC clients")
    .option(...dryRunOption)
    .option("--zone <zone>", "zone of the node, for --dry-run")
    .action(act(runMemberAdd));
  member
    .command("update <id>")
    .description("change the address of a member that is running at a new one")
    .requiredOption("--raft <address>", "new host:port of its node-to-node listener")
    .action(act(runMemberUpdate));
  member
    .command("drain <id>")
    .description("move the replicas off a node, which stays a member")
    .option("--cancel", "let the node take replicas again; also cancels an unfinished removal")
    .option(...dryRunOption)
    .option(...wait)
    .option(...noWait)
    .action(act(runMemberDrain));
  member
    .command("remove <id>")
    .description("move the replicas off a node, and remove it from the cluster")
    .option("-y, --yes", "confirm the removal")
    .option("--force", "remove it even if shards then survive fewer failures than intended")
    .option(...dryRunOption)
    .option(...wait)
    .option(...noWait)
    .action(act(runMemberRemove));
  reserveFlags
    .addTo(member.command("may-stop <id>"))
    .description(
      "reserve a node's stop if every shard stays available without it; else exit with 1",
    )
    .option("--dry-run", "only check: this reserves nothing, and is no permission to stop the node")
    .option("--release", "end its reservation instead; requires --holder or --force")
    .option("--force", "with --release: end the reservation whoever holds it")
    .option("--wait <duration>", "wait until it may stop, and exit with 75 after this time")
    .action(act(runMemberMayStop));
  const leader = program.command("leader").description("manage shard leaders (admin)");
  const transferFlags = requestFlags("transferLeader");
  transferFlags
    .addTo(leader.command("transfer"))
    .description("transfer leadership to another node without downtime")
    .action(
      act(async (session, _, flags) => {
        const options = transferFlags.read(flags);
        printMembers(session, await (await session.client()).cluster.transferLeader(options));
      }),
    );
}

type Args = readonly string[];

async function runMemberList(session: CliSession) {
  const { cluster } = await session.client();
  const { groups } = await cluster.getRaftStatus();
  const names = (field: "voters" | "learners") =>
    [...new Set(groups.flatMap((group) => group[field]))].sort();
  const members = { voters: names("voters"), learners: names("learners") };
  printMembers(session, members, await cluster.getPlacement());
}

async function runMemberAdd(session: CliSession, [id = ""]: Args, flags: MemberFlags) {
  const { raft = "", publicHttp: http, publicGrpc: grpc, zone } = flags;
  if (flags.dryRun) return runPlacementPlan(session, { add: id, zone });
  if (zone !== undefined) {
    throw usageError("--zone: only with --dry-run; otherwise set zone in the node's configuration");
  }
  await change(session, `${id} at ${raft}`, (calls) => calls.addMember({ id, raft, http, grpc }));
}

function runMemberUpdate(session: CliSession, [id = ""]: Args, { raft = "" }: MemberFlags) {
  return change(session, `${id} at ${raft}`, (calls) => calls.updateMember(id, { raft }));
}

async function runMemberRemove(session: CliSession, [id = ""]: Args, flags: MemberFlags) {
  if (flags.dryRun) return runPlacementPlan(session, { remove: id });
  if (!flags.yes) throw usageError("remove takes the node out of the cluster; confirm with --yes");
  const { force } = flags;
  if (!(await (await session.client()).cluster.getPlacement()).version) {
    return change(session, `the removal of ${id}`, (calls) => calls.removeMember(id, { force }));
  }
  const isGone = ({ nodes }: PlacementRecord) =>
    nodes.every((node) => node.id !== id || node.awaitedBy);
  const placement = await updateAndWait(session, flags, { remove: id, force }, isGone);
  const awaitedBy = placement.nodes.find((node) => node.id === id)?.awaitedBy;
  if (awaitedBy) {
    session.terminal.note(
      `quorumq: ${id} stays listed until these shards have a majority again or are recovered: ${awaitedBy.join(", ")}`,
    );
  }
  printMembers(session, membersOf(placement), placement);
}

async function runMemberMayStop(session: CliSession, [id = ""]: Args, flags: MemberFlags) {
  const { dryRun, release, force } = flags;
  const options = reserveFlags.read(flags);
  if (options.ttlSeconds !== undefined && (dryRun || release))
    throw usageError("--ttl: cannot be used with --dry-run or --release");
  if (release && (dryRun || flags.wait))
    throw usageError("--release: cannot be used with --dry-run or --wait");
  if (options.holder !== undefined && dryRun)
    throw usageError("--holder: cannot be used with --dry-run");
  if (force && !release) throw usageError("--force: only with --release");
  const { cluster } = await session.client();
  if (release) {
    await cluster.releaseStop(id, { holder: options.holder, force });
    session.output.print({ released: id }, () => [`${id} has no reservation`]);
    return cliExitCodes.ok;
  }
  // With a holder, a request whose response was lost can be repeated.
  const { holder = randomHolder(session) } = options;
  const request = () =>
    dryRun ? cluster.checkStop(id) : cluster.reserveStop(id, { ...options, holder });
  const check = await (flags.wait
    ? poll(session, waitLimitMsOf(flags), request, ({ reasons }) => reasons)
    : request());
  const approval = dryRun
    ? `a stop of ${id} could be reserved now: repeat this without --dry-run before you stop it`
    : `${id} may stop, and counts as stopped until it has restarted`;
  const isHeld = check.mayStop && !dryRun;
  const details = isHeld
    ? [`any restart ends this permission; to renew or release it, pass --holder ${holder}`]
    : check.reasons;
  const verdict = check.mayStop ? approval : `${id} must not stop now`;
  session.output.print({ ...check, ...(isHeld && { holder }) }, () => [
    verdict,
    ...details.map((text) => printable(text)),
  ]);
  return check.mayStop ? cliExitCodes.ok : cliExitCodes.failed;
}

function randomHolder(session: CliSession): string {
  const bytes = Buffer.alloc(8);
  session.effects.random.fill(bytes);
  return bytes.toString("hex");
}

async function runMemberDrain(session: CliSession, [id = ""]: Args, flags: MemberFlags) {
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

/** Runs a membership change, which may take longer than `--timeout`, and prints the members. */
async function change(
  session: CliSession,
  awaited: string,
  send: (calls: ClusterCalls) => Promise<MembershipRecord>,
): Promise<void> {
  const { cluster } = await session.client();
  // An endpoint that does not respond fails here, within the timeout.
  const { leader } = await cluster.getNodes();
  const reason = leader === "" ? "; the cluster has no leader (quorumq status)" : "";
  const timer = session.effects.timers.after(noteMs, () =>
    session.terminal.note(`quorumq: waiting for ${awaited}${reason}`),
  );
  try {
    printMembers(session, await send(cluster));
  } finally {
    timer.cancel();
  }
}

function printMembers(
  session: CliSession,
  members: MembershipRecord,
  placement?: PlacementRecord,
): void {
  const { voters, learners } = members;
  session.output.print({ voters, learners, nodes: placement?.nodes }, () => [
    ...session.output.fields([
      ["voters", voters.join(" ")],
      ["learners", learners.join(" ")],
    ]),
    ...(placement ? ["", placedNodesTable(session, placement)] : []),
  ]);
}
