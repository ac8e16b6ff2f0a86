/** Commands about nodes and the cluster. */
import { runBackup } from "../commands/backup.ts";
import { runCompact } from "../commands/compact.ts";
import { runStatus } from "../commands/status.ts";
import type { TopFlags } from "../commands/top.ts";
import type { Registry } from "../registry.ts";

export function registerCluster({ program, act }: Registry): void {
  program
    .command("status")
    .description("print nodes, shards, lag and task counts; exit code 1 if something is wrong")
    .action(act(runStatus));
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
    .action(act(runBackup));
  program
    .command("compact")
    .description("free the disk space of deleted data on every node, one by one (operator)")
    .action(act(runCompact));
  program
    .command("clock")
    .description("recover from a wrong clock (operator)")
    .command("repair")
    .description("confirm that the clock is right now, and repair what the wrong one left behind")
    .action(
      act(async (session) => {
        await (await session.client()).cluster.repairClock();
        const lines = session.output.fields([["schedules", "continue from the current time"]]);
        session.output.print({ repaired: true }, () => lines);
      }),
    );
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
