/** `quorumq queue`: inspects and manages queues. */

import type { QueueCalls } from "../../clients/typescript/namespaces/queues.ts";
import type {
  PurgeQueueRequest,
  QueueEventRecord,
  QueueSettingsRecord,
  RetryTasksRequest,
} from "../../common/api/generated/types.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { appendList, parseCount, parseQueue } from "../flags.ts";
import { valueCell } from "../output.ts";
import { createProgress } from "../progress.ts";
import type { Registry } from "../registry.ts";
import {
  type ChangeFlags,
  type RequestFlags,
  requestFlags,
  unsetOption,
} from "../request-flags.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";
import { registerClosing } from "./queue-close.ts";
import { queueColumns, queueRow } from "./queue-view.ts";
import { explainEmptyRetry, explainRejected } from "./retry-hint.ts";
import { resolveTaskId } from "./task-id.ts";

/** A command may change more tasks than one request, and accepts short ids. */
const queueFlags = {
  set: requestFlags("setQueue", "warnings"),
  pause: requestFlags("pauseQueue"),
  retry: requestFlags("retryTasks", "ids", "limit"),
  purge: requestFlags("purgeQueue", "ids", "limit"),
  events: requestFlags("readEventLog", "after", "lastOf", "limit", "waitSeconds"),
};

interface QueueFlags {
  readonly id?: readonly string[];
  readonly limit?: string;
  readonly yes?: boolean;
  readonly errorFingerprint?: string;
}

export function registerQueues({ program, act }: Registry): void {
  const queue = program
    .command("queue")
    .description("inspect and manage queues (admin)")
    .addHelpText("after", examples);
  queue
    .command("list")
    .description("print all queues with their task counts and rates")
    .action(
      act(async (session) => {
        const { queues } = await session.viewClient();
        await session.output.list("queues", queues.list(), queueColumns, queueRow);
      }),
    );
  const add = <Flags extends object>(
    usage: string,
    description: string,
    action: QueueAction<Flags>,
    fields?: RequestFlags<unknown>,
  ) => {
    const command = queue
      .command(usage)
      .description(description)
      .action(
        act<Flags>((session, [name = "", key = ""], flags) =>
          action(session, parseQueue(name), flags, key),
        ),
      );
    return fields?.addTo(command) ?? command;
  };
  add("get <name>", "print a queue's task counts and rates", printQueue);
  add("resume <name>", "resume a paused queue", resume);
  add("pause <name>", "stop delivering a queue's tasks to workers", pause, queueFlags.pause);
  add("settings <name>", "print a queue's settings and default task options", printSettings);
  registerClosing(queue, act);
  add("set <name>", "change a queue's settings; omitted settings are kept", set, queueFlags.set)
    .addOption(unsetOption())
    .option("--replace", "Reset omitted settings to the server's defaults");
  add(
    "blocked <name>",
    "print the fairness keys of an ordered queue that a failed task blocks",
    printBlockedKeys,
  );
  add("skip <name> <fairness-key>", "let a blocked key continue without its failed task", skip);
  add(
    "events <name>",
    "print the event log of a queue with eventLogSize, oldest first (experimental)",
    runQueueEvents,
    queueFlags.events,
  )
    .option("--after <cursor>", "only events after this one")
    .option("-f, --follow", "keep printing new events");
  const withFilter = (verb: "retry" | "purge", description: string) => {
    const action: QueueAction<QueueFlags> = (session, name, flags) =>
      flags.errorFingerprint === undefined
        ? runBulkAction(session, verb, name, flags)
        : retryErrorGroup(session, name, flags);
    return add(`${verb} <name>`, description, action, queueFlags[verb])
      .option(
        "--id <list>",
        "only these tasks, by id or short id; comma-separated or repeated",
        appendList,
      )
      .option("-n, --limit <n>", "maximum number of tasks");
  };
  withFilter("retry", "make finished tasks ready again, and reset their attempts").option(
    "--error-fingerprint <text>",
    "only tasks in this group of task errors",
  );
  withFilter("purge", "remove tasks and their results").option(
    "-y, --yes",
    "confirm the permanent removal",
  );
}

const examples = `
Examples:
  quorumq queue list
  quorumq queue set mail --max-attempts 8 --backoff-policy fixed --backoff-seconds 30
  quorumq queue set mail --unset max-attempts
  quorumq queue retry mail --limit 100
  quorumq queue retry mail --failure-reason crashed
  quorumq queue retry mail --state completed --from 2026-12-01T00:00:00Z --to 2026-12-01T06:00:00Z
  quorumq queue purge mail --state failed,canceled --yes`;

type QueueAction<Flags> = (
  session: CliSession,
  queue: string,
  flags: Flags,
  fairnessKey: string,
) => Promise<void> | Promise<number>;

async function printQueue(session: CliSession, queue: string): Promise<void> {
  const record = await (await session.viewClient()).queues.get(queue);
  session.output.print(record, () => [session.output.table(queueColumns, [queueRow(record)])]);
}

async function pause(session: CliSession, queue: string, flags: object): Promise<void> {
  const { queues } = await session.client();
  showPaused(session, queue, (await queues.pause(queue, queueFlags.pause.read(flags))).paused);
}

async function resume(session: CliSession, queue: string): Promise<void> {
  showPaused(session, queue, (await (await session.client()).queues.resume(queue)).paused);
}

function showPaused({ output }: CliSession, queue: string, paused: boolean): void {
  output.print({ queue, paused }, () => [`${queue} is ${paused ? "paused" : "not paused"}`]);
}

async function printSettings(session: CliSession, queue: string): Promise<void> {
  showSettings(session, await (await session.client()).queues.getSettings(queue));
}

/** Settings without a flag are kept. */
async function set(session: CliSession, queue: string, flags: ChangeFlags): Promise<void> {
  const change = queueFlags.set.readChange(flags);
  const { queues } = await session.client();
  const saved = flags.replace ? queues.set(queue, change(null)) : queues.update(queue, change);
  showSettings(session, await saved);
}

function showSettings({ output, terminal }: CliSession, record: QueueSettingsRecord): void {
  const { queue, warnings = [], ...settings } = record;
  for (const text of warnings) terminal.note(`warning: ${text}`);
  output.print(record, () => {
    const rows = Object.entries(settings).map(([name, value]) => `${name}: ${String(value)}`);
    return rows.length === 0 ? [`${queue} has no settings of its own`] : rows;
  });
}

async function printBlockedKeys(session: CliSession, queue: string): Promise<void> {
  const keys = (await session.viewClient()).queues.listBlockedKeys(queue);
  const columns = ["FAIRNESS KEY", "TASK", "REASON", "SINCE", "WAITING"];
  await session.output.list("keys", keys, columns, (key) => {
    return [key.fairnessKey, key.taskId, key.failureReason, key.since, key.waiting];
  });
}

async function skip(session: CliSession, queue: string, _: object, fairnessKey: string) {
  const { taskId } = await (await session.client()).queues.skip(queue, fairnessKey);
  session.output.print({ queue, fairnessKey, taskId }, () => [
    `skipped ${taskId}; ${fairnessKey} continues`,
  ]);
}

/** Maximum tasks per request. */
const sliceTasks = 100_000;

/**
 * Repeats a retry or purge until no matching task is left, with a progress bar.
 * @returns 0, or 5 if all selected tasks were rejected
 */
async function runBulkAction(
  session: CliSession,
  verb: "retry" | "purge",
  queue: string,
  flags: QueueFlags,
): Promise<number> {
  const selection: PurgeQueueRequest & Pick<RetryTasksRequest, "to"> = queueFlags[verb].read(flags);
  const { states = [], failureReason, to } = selection;
  const limit =
    parseCount("--limit", flags.limit, { min: 1, max: 1e12 }) ?? Number.POSITIVE_INFINITY;
  if (verb === "purge") {
    if (states.length === 0 && (flags.id ?? failureReason) === undefined)
      throw usageError("purge: select tasks with --state, --failure-reason or --id");
    if (flags.yes !== true)
      throw usageError(
        "purge removes tasks permanently, with any refund or other cleanup that they still owe; confirm with --yes",
      );
  } else if (states.includes("completed") && (flags.id ?? to) === undefined) {
    // Later requests would otherwise select the tasks that have completed again.
    throw usageError("--state completed: requires --to or --id");
  }
  const client = await session.client();
  const ids: string[] = [];
  for (const id of flags.id ?? []) ids.push(await resolveTaskId(client, id, queue));
  const progress = createProgress(session, { label: verb, total: 0 });
  let count = 0;
  let rejected: number | undefined;
  try {
    for (let more = true; more && count < limit;) {
      const step = Math.min(sliceTasks, limit - count);
      const filter = { ...(ids.length > 0 && { ids }), limit: step };
      const done = await (verb === "retry"
        ? client.queues.retry(queue, { ...queueFlags.retry.read(flags), ...filter })
        : client.queues.purge(queue, { ...selection, ...filter }));
      const changed = "retried" in done ? done.retried : done.purged;
      // Rejected tasks are selected again by each step.
      rejected = "retried" in done ? done.rejected : undefined;
      count += changed;
      more = ids.length === 0 && (done.more || changed === step);
      progress.update(0, { tasks: count });
    }
  } finally {
    progress.stop();
  }
  const name = verb === "purge" ? "purged" : "retried";
  const reason =
    explainRejected(rejected) ??
    (verb === "retry" && count === 0
      ? await explainEmptyRetry(client, queue, { ids, states })
      : undefined);
  session.output.print({ queue, [name]: count, rejected, reason }, () => [
    `${count} ${name}${reason === undefined ? "" : `${rejected ? "," : ":"} ${reason}`}`,
  ]);
  return rejected ? cliExitCodes.conflict : cliExitCodes.ok;
}

/** Retries the tasks of one group of `task errors`. */
async function retryErrorGroup(
  session: CliSession,
  queue: string,
  flags: QueueFlags,
): Promise<number> {
  const { states = ["failed"], from, to, ...selection } = queueFlags.retry.read(flags);
  if ((flags.id ?? flags.limit ?? from ?? to) !== undefined) {
    throw usageError("--id, --limit, --from, --to: cannot be used with --error-fingerprint");
  }
  const filter = { queue, ...selection, errorFingerprint: flags.errorFingerprint };
  const { tasks } = await session.client();
  let retried = 0;
  let rejected = 0;
  for (const state of states) {
    const done = await tasks.change({ action: "retry", ...filter, state });
    retried += done.changed;
    rejected += done.rejected ?? 0;
  }
  const reason =
    explainRejected(rejected || undefined) ??
    (retried === 0
      ? `${queue} has no such tasks that can run again; see quorumq task errors`
      : undefined);
  session.output.print({ queue, retried, reason }, () => [
    `${retried} retried${reason === undefined ? "" : `: ${reason}`}`,
  ]);
  return rejected > 0 ? cliExitCodes.conflict : cliExitCodes.ok;
}

interface QueueEventsFlags {
  readonly after?: string;
  readonly operation?: string;
  readonly follow?: boolean;
}

const eventColumns = ["CURSOR", "TIME", "OPERATION", "TASK", "STATE", "DETAIL"];

/** Prints the event log of a single-shard queue. */
async function runQueueEvents(
  session: CliSession,
  queue: string,
  { after = "0", operation, follow }: QueueEventsFlags,
): Promise<void> {
  const { queues } = await session.client();
  const { output, terminal } = session;
  const onTruncated = () => terminal.note("some events were dropped before they were read");
  const options = { after, operation, onTruncated };
  if (!follow)
    return output.list("events", eventsUntilNow(queues, queue, options), eventColumns, eventRow);
  for await (const event of queues.followEventLog(queue, options)) {
    output.print(event, () => [printable(eventRow(event).join("  ").trimEnd())]);
  }
}

/** Yields the events up to the end that the log has now, so that a busy queue cannot prolong it. */
async function* eventsUntilNow(
  queues: QueueCalls,
  queue: string,
  options: { after: string; operation: string | undefined; onTruncated(): void },
): AsyncGenerator<QueueEventRecord> {
  const numberOf = (cursor: string) => Number(cursor.split("-")[1]);
  const end = numberOf((await queues.readEventLog(queue)).cursor);
  for (let { after } = options; ;) {
    const page = await queues.readEventLog(queue, { after, operation: options.operation });
    if (page.isTruncated) options.onTruncated();
    yield* page.events;
    if (page.cursor === after || numberOf(page.cursor) >= end) return;
    after = page.cursor;
  }
}

function eventRow(event: QueueEventRecord): string[] {
  const { cursor, atMs, operation, from, to, runAtMs, error } = event;
  const detail = error ?? JSON.stringify(event.result ?? event.data);
  return [
    cursor,
    new Date(atMs).toISOString(),
    operation,
    event.externalId ?? event.taskId ?? "",
    to ?? (from === undefined ? "" : "removed"),
    runAtMs === undefined ? valueCell(detail) : `until ${new Date(runAtMs).toISOString()}`,
  ];
}
