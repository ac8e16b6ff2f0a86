/** Commands about nodes and the cluster. */
import { type BackupFlags, runBackup } from "../commands/backup.ts";
import { runCompact } from "../commands/compact.ts";
import {
  type MemberFlags,
  runClockRepair,
  runLeaderTransfer,
  runMember,
  runMemberDrain,
  transferFlags,
} from "../commands/member.ts";
import * as placement from "../commands/placement.ts";
import { runStatus } from "../commands/status.ts";
import type { TopFlags } from "../commands/top.ts";
import type { Registry } from "../registry.ts";

export function registerCluster({ program, act }: Registry): void {
  program
    .command("status")
    .description("print nodes, shards, lag and task counts; exit code 1 if something is wrong")
    .action(act((session) => runStatus(session)));
  program
    .command("top")
    .description("watch queues, rates, latencies and nodes")
    .option("-i, --interval <duration>", "refresh interval, 200ms..1m (default: 1s)")
    .option("-n, --count <n>", "exit after this many refreshes")
    .option("--rows <n>", "queues to show, 1..1000 (default: 20)")
    .addHelpText(
      "after",
      "\nOn a terminal, shows a live view; q or Ctrl-C exits. With --json, prints one sample per line.",
    )
    .action(
      act<TopFlags>(async (session, _args, flags) => {
        const { runTop } = await import("../commands/top.ts");
        return runTop(session, flags);
      }),
    );
  program
    .command("backup <to>")
    .description("back up a running node or cluster (admin)")
    .option("--keep <n>", "keep only the newest n backups in the folder")
    .option("--every <duration>", "write a backup to the folder at this interval until stopped")
    .option("--local", "back up only the shards that the responding node holds")
    .addHelpText("after", backupExamples)
    .action(act<BackupFlags>((session, args, flags) => runBackup(session, args, flags)));
  program
    .command("compact")
    .description("free the disk space of deleted data on every node, one by one (operator)")
    .action(act((session) => runCompact(session)));
  registerMembers({ program, act });
  registerPlacement({ program, act });
  const leader = program.command("leader").description("manage shard leaders (admin)");
  transferFlags
    .addTo(leader.command("transfer"))
    .description("transfer leadership to another node without downtime")
    .action(act<MemberFlags>((session, _args, flags) => runLeaderTransfer(session, flags)));
  program
    .command("clock")
    .description("recover from a wrong clock (operator)")
    .command("repair")
    .description("confirm that the clock is right now, and repair what the wrong one left behind")
    .action(act((session) => runClockRepair(session)));
}

const dryRun = ["--dry-run", "print the moves that this would cause, and change nothing"] as const;
const wait = ["--wait <duration>", "time after which to exit with 75 (default: 1h)"] as const;
const noWait = ["--no-wait", "exit while the shards are still moving"] as const;

function registerMembers({ program, act }: Registry): void {
  const member = program.command("member").description("manage cluster members (admin)");
  member
    .command("list")
    .description("print the members with their zones, states and replicas")
    .action(act<MemberFlags>((session, args, flags) => runMember(session, "list", args, flags)));
  member
    .command("add <id>")
    .description("add a node, which then takes its share of the shards")
    .requiredOption("--raft <address>", "host:port of its node-to-node listener")
    .option("--public-http <url>", "URL advertised to HTTP clients")
    .option("--public-grpc <address>", "address advertised to gRPC clients")
    .option(...dryRun)
    .option("--zone <zone>", "zone of the node, for --dry-run")
    .action(act<MemberFlags>((session, args, flags) => runMember(session, "add", args, flags)));
  member
    .command("update <id>")
    .description("change the address of a member that is running at a new one")
    .requiredOption("--raft <address>", "new host:port of its node-to-node listener")
    .action(act<MemberFlags>((session, args, flags) => runMember(session, "update", args, flags)));
  member
    .command("drain <id>")
    .description("move the replicas off a node, which stays a member")
    .option("--cancel", "let the node take replicas again; also cancels an unfinished removal")
    .option(...dryRun)
    .option(...wait)
    .option(...noWait)
    .action(act<MemberFlags>((session, [id = ""], flags) => runMemberDrain(session, id, flags)));
  member
    .command("remove <id>")
    .description("move the replicas off a node, and remove it from the cluster")
    .option("-y, --yes", "confirm the removal")
    .option(...dryRun)
    .option(...wait)
    .option(...noWait)
    .action(act<MemberFlags>((session, args, flags) => runMember(session, "remove", args, flags)));
}

function registerPlacement({ program, act }: Registry): void {
  const group = program
    .command("placement")
    .description("manage the placement of shards on nodes (operator)");
  group
    .command("status", { isDefault: true })
    .description("print the nodes, the moves in progress, the plan, and what blocks it")
    .option("--shards", "also print the nodes of each shard")
    .action(
      act<MemberFlags>((session, _args, flags) => placement.runPlacementStatus(session, flags)),
    );
  group
    .command("wait")
    .description("wait until no move is running or planned")
    .option(...wait)
    .action(
      act<MemberFlags>((session, _args, flags) => placement.runPlacementWait(session, flags)),
    );
  group
    .command("set")
    .description("change the number of replicas per shard while the cluster serves")
    .requiredOption("--replicas <n>", "1, 3, 5, or all: every node holds every shard")
    .option("-y, --yes", "confirm a change that lowers the fault tolerance")
    .option(...dryRun)
    .action(act<MemberFlags>((session, _args, flags) => placement.runPlacementSet(session, flags)));
  group
    .command("pause")
    .description("start no further moves, except to add or remove a node")
    .action(act((session) => placement.runPlacementUpdate(session, { paused: true })));
  group
    .command("resume")
    .description("resume paused moves")
    .action(act((session) => placement.runPlacementUpdate(session, { paused: false })));
}

const backupExamples = `
<to> is a file, a folder, - for standard output, or s3://bucket/folder/ in an S3-compatible store, which is
configured by AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL.
quorumq restore creates a data directory from a backup; quorumq backup verify <backup> checks one.

Examples:
  quorumq backup tasks.tar.gz
  quorumq backup /backups --every 1h --keep 24
  quorumq backup s3://my-bucket/queue/ --every 1d --keep 30
  quorumq backup verify s3://my-bucket/queue/quorumq-20260102T030405Z.tar.gz`;
