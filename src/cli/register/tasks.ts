/**
 * Commands about tasks: enqueue, work, worker, task and bench. Those that use gRPC import it lazily, which
 * saves the other commands 0.1 s at startup.
 */

import type { BenchFlags } from "../commands/bench.ts";
import type { EnqueueFlags } from "../commands/enqueue.ts";
import { registerTask } from "../commands/task.ts";
import { taskFlags } from "../commands/task-flags.ts";
import type { WorkFlags } from "../commands/work.ts";
import { runWorkerList } from "../commands/workers.ts";
import type { Registry } from "../registry.ts";

export function registerTasks(registry: Registry): void {
  registerEnqueue(registry);
  registerWork(registry);
  registerTask(registry);
  registerBench(registry);
}

function registerEnqueue({ program, act }: Registry): void {
  const enqueue = program
    .command("enqueue")
    .description("create a task, or one for each line of a file")
    .argument("<queue>", "queue name")
    .argument("[payload]", "JSON (default: read --file or standard input)")
    .option("-f, --file <path>", "read the payload from a file, - for standard input")
    .option("-l, --lines", "one task per line")
    .option("-r, --raw", "send the bytes unchanged instead of requiring JSON")
    .option("--idempotency-key-prefix <text>", "with --lines: makes a rerun safe")
    .option("--ids", "with --lines: print the ids")
    .option("-w, --wait <duration>", "wait for the result and print it");
  taskFlags.create
    .addTo(enqueue)
    .addHelpText("after", enqueueExamples)
    .action(
      act<EnqueueFlags>(async (session, [queue = "", payload], flags) => {
        const { runEnqueue } = await import("../commands/enqueue.ts");
        return runEnqueue(session, { queue, payload }, flags);
      }),
    );
}

const enqueueExamples = `
Prints the task id. With --wait, prints the result: exit code 1 if it failed, 75 if it has not finished.

Examples:
  quorumq enqueue mail '{"to": "a@b.c"}'
  quorumq enqueue mail --delay 1m --idempotency-key order-7 --file mail.json
  quorumq enqueue charges '{"amount": 7}' --fairness-key customer-12
  quorumq enqueue reindex '{"user": 7}' --unique-key user-7
  jq -c '.[]' all.json | quorumq enqueue mail --lines
  quorumq enqueue resize --wait 30s '{"image": 7}'`;

function registerWork({ program, act }: Registry): void {
  program
    .command("work")
    .description("run a command for each task")
    .argument("[queues...]", "queues to claim from (default: all that the token allows)")
    .option("-e, --exec <command>", "command to run with /bin/sh, with the payload as its input")
    .option("-c, --concurrency <n>", "maximum concurrent commands, 1..2000 (default: 1)")
    .option("--lease <duration>", "renewed lease; overrides the task's and queue's (default: 1m)")
    .option(
      "--time-limit <duration>",
      "time limit for tasks without their own; the command is killed and the task retried",
    )
    .option("--grace <duration>", "time that commands get to finish after SIGTERM (default: 20s)")
    .option("-n, --tasks <n>", "exit after this many tasks")
    .option("--idle <duration>", "exit after this long without a task")
    .option("--worker-id <text>", "name under which the server lists this worker")
    .option("--fail-code <n>", "exit code that fails the task permanently (default: 100)")
    .option("--no-result", "do not store standard output as the result")
    .option("--keep-secrets", "pass QUORUMQ_TOKEN and other secrets to the command")
    .addHelpText("after", workExamples)
    .action(
      act<WorkFlags>(async (session, args, flags) => {
        const { runWork } = await import("../commands/work.ts");
        return runWork(session, args, flags);
      }),
    );
  program
    .command("worker")
    .description("inspect workers (admin)")
    .command("list")
    .description("print busy and idle workers with their queues and tasks")
    .action(act(runWorkerList));
}

const workExamples = `
The command's exit code determines the outcome:
  0      completes the task; standard output is the result
  100    fails the task permanently
  75     postpones the task without counting the attempt, by the number of seconds on the last
         line of standard output (default: 60)
  other  retries the task; the last line of standard error is the error

Standard error is appended to the task's log. The exit code and the last lines of standard error
are kept for each failed attempt; see quorumq task get.

The environment contains QUORUMQ_TASK_ID, _QUEUE,
_ATTEMPT, _MAX_ATTEMPTS, _LEASE_TOKEN and TRACEPARENT. Ctrl-C kills the commands and releases
their tasks.

Examples:
  quorumq work mail --exec './send-mail.sh' --concurrency 4
  quorumq work mail --exec './send-mail.sh || { echo 30; exit 75; }'
  quorumq work --exec 'jq .image | xargs convert' --time-limit 1m resize`;

function registerBench({ program, act }: Registry): void {
  program
    .command("bench")
    .description("measure full cycles: create, claim, complete, each acknowledged")
    .option("--duration <duration>", "duration of the measurement (default: 10s)")
    .option("--warm-up <duration>", "warm-up before the measurement (default: 3s)")
    .option("--tasks-per-message <n>", "tasks per message, 1..256 (default: 128)")
    .option("-s, --size <bytes>", "payload size, 2..1048576 (default: 14)")
    .option("--producers <n>", "producer streams, 1..64 (default: 2)")
    .option("--workers <n>", "worker streams, 1..64 (default: 2)")
    .addHelpText("after", benchNote)
    .action(
      act<BenchFlags>(async (session, _args, flags) => {
        const { runBench } = await import("../commands/bench.ts");
        return runBench(session, flags);
      }),
    );
}

const benchNote = `
Uses a temporary queue. With an admin token its tasks are purged afterwards; otherwise they are
kept until their retention expires. The load is real: do not run it against a production server.`;
