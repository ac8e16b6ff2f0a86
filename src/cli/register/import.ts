/** Commands that import from other queue systems. */

import { appendList } from "../flags.ts";
import type { ImportFlags } from "../import/command.ts";
import type { Registry } from "../registry.ts";

const bullmqExamples = `
The URL is redis[s]://[[user]:password@]host[:port][/database], and may be that of any node of a Redis
Cluster. The password can also come from QUORUMQ_REDIS_PASSWORD. The command is safe to interrupt and
to repeat.

Examples:
  quorumq import bullmq redis://localhost --dry-run
  quorumq import bullmq redis://localhost -q mail -q 'video-*'
  quorumq import bullmq rediss://redis.example.com:6380 --prefix '{bull}' --move`;

export function registerImport({ program, act }: Registry): void {
  program
    .command("import")
    .description("import jobs from another queue system (admin)")
    .command("bullmq <redis-url>")
    .description("copy or move the queues of BullMQ 5 and 6, and of Bull 4, from Redis")
    .option(
      "--prefix <prefix>",
      "key prefix; comma-separated or repeated, * matches any text (default: bull)",
      appendList,
    )
    .option(
      "-q, --queue <name>",
      "queue; comma-separated or repeated, * matches any text (default: all)",
      appendList,
    )
    .option("--dry-run", "perform all checks, and change nothing")
    .option("--completed", "also import the completed jobs that have no custom id")
    .option("--move", "take the jobs from Redis and its workers, and follow new ones until Ctrl-C")
    .option("--until-idle <duration>", "end the move after this long without new or active jobs")
    .option("--keep-completed <count>", "the count of the old Worker's removeOnComplete, or all")
    .option("--keep-failed <count>", "the count of the old Worker's removeOnFail, or all")
    .option("--limiter <max/duration>", "the old workers' limiter, with the duration in ms")
    .option("--exact-retries", "leave the jobs that native workers would retry differently")
    .option("--redis-password-file <path>", "file with Redis' password, - for standard input")
    .option("--redis-tls-ca <path>", "PEM file with the CAs of Redis")
    .option("--redis-tls-cert <path>", "PEM file with a client certificate for Redis")
    .option("--redis-tls-key <path>", "PEM file with its private key")
    .addHelpText("after", bullmqExamples)
    .action(
      act<ImportFlags>(async (session, [url = ""], flags) => {
        // Loaded on demand, because of the Redis client.
        const { runImport } = await import("../import/command.ts");
        return runImport(session, url, flags);
      }),
    );
}
