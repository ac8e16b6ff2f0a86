/** Commands about queues. */
import type { Command } from "commander";
import { queueSettingFields } from "../../base/task/queue-settings.ts";
import {
  type QueueEventsFlags,
  type QueueFlags,
  type QueueVerb,
  runQueue,
  runQueueEvents,
  runQueueList,
} from "../commands/queue.ts";
import { type CloseFlags, runQueueClose, runQueueOpen } from "../commands/queue-close.ts";
import { runQueueBlocked, runQueueSkip } from "../commands/queue-order.ts";
import { type QueueSetFlags, runQueueSet, runQueueSettings } from "../commands/queue-settings.ts";
import type { Registry } from "../registry.ts";
import { addTaskOptions } from "../task-options.ts";

export function registerQueues({ program, act }: Registry): void {
  const queue = program
    .command("queue")
    .description("inspect and manage queues (admin)")
    .addHelpText("after", examples);
  queue
    .command("list")
    .description("print all queues with their task counts and rates")
    .action(act<QueueFlags>((session) => runQueueList(session)));
  for (const [verb, description] of [
    ["get", "print a queue's task counts and rates"],
    ["resume", "resume a paused queue"],
  ] as const) {
    queue
      .command(`${verb} <name>`)
      .description(description)
      .action(act<QueueFlags>((session, args, flags) => runQueue(session, verb, args, flags)));
  }
  queue
    .command("pause <name>")
    .description("stop delivering a queue's tasks to workers")
    .option("--duration <duration>", "resume automatically after this time")
    .action(act<QueueFlags>((session, args, flags) => runQueue(session, "pause", args, flags)));
  queue
    .command("settings <name>")
    .description("print a queue's settings and default task options")
    .action(act((session, args) => runQueueSettings(session, args)));
  registerClosing(queue, act);
  registerSettings(queue, act);
  registerOrdering(queue, act);
  registerEvents(queue, act);
  const withFilter = (verb: QueueVerb, description: string) =>
    queue
      .command(`${verb} <name>`)
      .description(description)
      .option("--id <id...>", "only these tasks, by id or short id")
      .option(
        "--failure-reason <reason>",
        "only failed tasks: out_of_attempts, permanent or crashed",
      )
      .option("-n, --limit <n>", "maximum number of tasks")
      .action(act<QueueFlags>((session, args, flags) => runQueue(session, verb, args, flags)));
  withFilter("retry", "make finished tasks ready again, and reset their attempts")
    .option(
      "-s, --state <state...>",
      "only tasks in these states: failed (default), canceled, expired, completed",
    )
    .option("--from <time>", "only tasks that finished at or after this time, RFC 3339")
    .option("--to <time>", "only tasks that finished at or before this time, RFC 3339")
    .option("--error-fingerprint <text>", "only tasks in this group of task errors");
  withFilter("purge", "remove tasks and their results")
    .option("-s, --state <state...>", "only tasks in these states")
    .option("-y, --yes", "confirm the permanent removal");
}

function registerClosing(queue: Command, act: Registry["act"]): void {
  queue
    .command("close [name]")
    .description("reject new tasks while workers empty a queue, and print the remainder")
    .option("-a, --all", "all queues of the tenant, including future ones")
    .option("-w, --wait <duration>", "wait up to this long for the queue to become empty")
    .addHelpText("after", closeNote)
    .action(act<CloseFlags>(runQueueClose));
  queue
    .command("open [name]")
    .description("accept new tasks again")
    .option("-a, --all", "undo queue close --all")
    .action(act<CloseFlags>(runQueueOpen));
}

function registerOrdering(queue: Command, act: Registry["act"]): void {
  queue
    .command("blocked <name>")
    .description("print the fairness keys of an ordered queue that a failed task blocks")
    .action(act((session, args) => runQueueBlocked(session, args)));
  queue
    .command("skip <name> <fairness-key>")
    .description("let a blocked key continue without its failed task")
    .action(act((session, args) => runQueueSkip(session, args)));
}

function registerEvents(queue: Command, act: Registry["act"]): void {
  queue
    .command("events <name>")
    .description("print the event log of a queue with eventLogSize, oldest first (experimental)")
    .option("--after <cursor>", "only events after this one")
    .option("--operation <name>", "only events of this operation, such as complete")
    .option("-f, --follow", "keep printing new events")
    .action(act<QueueEventsFlags>(runQueueEvents));
}

function registerSettings(queue: Command, act: Registry["act"]): void {
  const set = queue
    .command("set <name>")
    .description("change a queue's settings; omitted settings are kept")
    .option("--max-attempts <n>", "Maximum attempts before a task fails")
    .option("--limits <name...>", "Limits that apply to the queue")
    .option(
      "--key-weights <key=n...>",
      "Round-robin weight of a fairness key (default: 1); 0 pauses it",
    )
    .option("--breaker-failures <n>", "Consecutive failures that open the queue's circuit breaker")
    .option(
      "--key-breaker-failures <n>",
      "Consecutive failures that open a fairness key's circuit breaker",
    )
    .option(
      "--breaker-seconds <duration>",
      "Time until an open breaker tries one task (default: 1m)",
    )
    .option("--webhook <url>", "Default URL to call when a task finishes")
    .option(
      "--webhook-states <state...>",
      "Final states that trigger the webhook: completed, failed, canceled, expired",
    )
    .option("--priorities <n...>", "Priorities allowed for new tasks")
    .option("--dead-letter-queue <queue>", "Queue that receives a copy of each failed task")
    .option(
      "--copy-to <queue...>",
      "Queues that receive a copy of each new task; queue=tag filters by tag",
    )
    .option("--ordered", "Run the tasks of each fairness key one at a time, in order of creation")
    .option("--no-ordered", "Stop ordering the tasks of each fairness key")
    .option(
      "--on-failure <rule>",
      "What a failed task does to its ordered key: block (default) or skip",
    )
    .option("--single-shard", "Store all tasks in one shard; the queue must have none")
    .option("--no-single-shard", "Spread tasks over the shards, and delete the queue's values")
    .option("--event-log-size <n>", "Events that the log keeps; requires --single-shard")
    .option("--max-completed <n>", "Completed tasks to retain; above 0 requires --single-shard")
    .option("--max-failed <n>", "Other finished tasks to retain; above 0 requires --single-shard")
    .option(
      "--requeue-expired-leases",
      "An expired lease requeues its task without using an attempt",
    )
    .option("--no-requeue-expired-leases", "An expired lease counts as a failed attempt")
    .option("--replace", "Reset omitted settings to the server's defaults");
  addTaskOptions(set, queueSettingFields).action(
    act<QueueSetFlags>((session, args, flags) => runQueueSet(session, args, flags)),
  );
}

const closeNote = `
New tasks are rejected with queue_closed. Schedules still create tasks: pause them separately.

Examples:
  quorumq queue close mail --wait 10m
  quorumq queue close --all
  quorumq queue open --all`;

const examples = `
Examples:
  quorumq queue list
  quorumq queue set mail --max-attempts 8 --backoff-policy fixed --backoff-seconds 30
  quorumq queue retry mail --limit 100
  quorumq queue retry mail --failure-reason crashed
  quorumq queue retry mail --state completed --from 2026-12-01T00:00:00Z --to 2026-12-01T06:00:00Z
  quorumq queue purge mail --state failed canceled --yes`;
