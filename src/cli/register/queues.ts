/** Commands about queues. */
import type { Command } from "commander";
import {
  type QueueEventsFlags,
  type QueueFlags,
  queueFlags,
  runQueue,
  runQueueEvents,
  runQueueList,
} from "../commands/queue.ts";
import { type CloseFlags, runQueueClose, runQueueOpen } from "../commands/queue-close.ts";
import { runQueueBlocked, runQueueSkip } from "../commands/queue-order.ts";
import { queueSettingFlags, runQueueSet, runQueueSettings } from "../commands/queue-settings.ts";
import { appendList } from "../flags.ts";
import type { Registry } from "../registry.ts";
import { unsetOption } from "../request-flags.ts";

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
  queueFlags.pause
    .addTo(queue.command("pause <name>"))
    .description("stop delivering a queue's tasks to workers")
    .action(act<QueueFlags>((session, args, flags) => runQueue(session, "pause", args, flags)));
  queue
    .command("settings <name>")
    .description("print a queue's settings and default task options")
    .action(act((session, args) => runQueueSettings(session, args)));
  registerClosing(queue, act);
  registerSettings(queue, act);
  registerOrdering(queue, act);
  registerEvents(queue, act);
  const withFilter = (verb: "retry" | "purge", description: string) =>
    queueFlags[verb]
      .addTo(queue.command(`${verb} <name>`))
      .description(description)
      .option(
        "--id <list>",
        "only these tasks, by id or short id; comma-separated or repeated",
        appendList,
      )
      .option("-n, --limit <n>", "maximum number of tasks")
      .action(act<QueueFlags>((session, args, flags) => runQueue(session, verb, args, flags)));
  withFilter("retry", "make finished tasks ready again, and reset their attempts").option(
    "--error-fingerprint <text>",
    "only tasks in this group of task errors",
  );
  withFilter("purge", "remove tasks and their results").option(
    "-y, --yes",
    "confirm the permanent removal",
  );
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
  queueFlags.events
    .addTo(queue.command("events <name>"))
    .description("print the event log of a queue with eventLogSize, oldest first (experimental)")
    .option("--after <cursor>", "only events after this one")
    .option("-f, --follow", "keep printing new events")
    .action(act<QueueEventsFlags>(runQueueEvents));
}

function registerSettings(queue: Command, act: Registry["act"]): void {
  queueSettingFlags
    .addTo(queue.command("set <name>"))
    .description("change a queue's settings; omitted settings are kept")
    .addOption(unsetOption())
    .option("--replace", "Reset omitted settings to the server's defaults")
    .action(act(runQueueSet));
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
  quorumq queue set mail --unset max-attempts
  quorumq queue retry mail --limit 100
  quorumq queue retry mail --failure-reason crashed
  quorumq queue retry mail --state completed --from 2026-12-01T00:00:00Z --to 2026-12-01T06:00:00Z
  quorumq queue purge mail --state failed,canceled --yes`;
