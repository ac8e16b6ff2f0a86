/** `quorumq queue`: inspects and manages queues. */

import type { QueueCalls } from "../../clients/typescript/namespaces/queues.ts";
import type {
  PurgeQueueRequest,
  QueueEventRecord,
  QueueRecord,
  RetryTasksRequest,
} from "../../common/api/generated/types.ts";
import { formatAge } from "../../common/base/age.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { parseCount, parseQueue } from "../flags.ts";
import { type Cell, valueCell } from "../output.ts";
import { createProgress } from "../progress.ts";
import { requestFlags } from "../request-flags.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";
import { explainEmptyRetry, explainRejected } from "./retry-hint.ts";
import { resolveTaskId } from "./task-id.ts";

export type QueueVerb = "get" | "pause" | "resume" | "retry" | "purge";

/** A command may change more tasks than one request, and accepts short ids. */
export const queueFlags = {
  pause: requestFlags("pauseQueue"),
  retry: requestFlags("retryTasks", "ids", "limit"),
  purge: requestFlags("purgeQueue", "ids", "limit"),
  events: requestFlags("readEventLog", "after", "limit", "waitSeconds"),
};

export interface QueueFlags {
  readonly id?: readonly string[];
  readonly limit?: string;
  readonly yes?: boolean;
  readonly errorFingerprint?: string;
}

export async function runQueueList(session: CliSession): Promise<number> {
  const client = await session.client();
  return session.output.list("queues", client.queues.list(), queueColumns, queueRow);
}

export async function runQueue(
  session: CliSession,
  verb: QueueVerb,
  args: readonly string[],
  flags: QueueFlags,
): Promise<number> {
  const queue = parseQueue(args[0] ?? "");
  const { output } = session;
  switch (verb) {
    case "get": {
      const record = await (await session.client()).queues.get(queue);
      output.print(record, () => [output.table(queueColumns, [queueRow(record)])]);
      return cliExitCodes.ok;
    }
    case "pause":
    case "resume": {
      const client = await session.client();
      const { paused } = await (verb === "pause"
        ? client.queues.pause(queue, queueFlags.pause.read(flags))
        : client.queues.resume(queue));
      output.print({ queue, paused }, () => [`${queue} is ${paused ? "paused" : "not paused"}`]);
      return cliExitCodes.ok;
    }
    case "retry":
    case "purge":
      if (flags.errorFingerprint !== undefined) return retryErrorGroup(session, queue, flags);
      return runBulkAction(session, verb, queue, flags);
  }
}

/** Maximum tasks per request. */
const sliceTasks = 100_000;

/** Repeats a retry or purge until no matching task is left, with a progress bar. */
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
    if (flags.yes !== true) throw usageError("purge removes tasks permanently; confirm with --yes");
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
    for (let more = true; more && count < limit; ) {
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
    `${count} ${name}${reason === undefined ? "" : `: ${reason}`}`,
  ]);
  return cliExitCodes.ok;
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
  for (const state of states) {
    retried += (await tasks.change({ action: "retry", ...filter, state })).changed;
  }
  const reason =
    retried === 0
      ? `${queue} has no such tasks that can run again; see quorumq task errors`
      : undefined;
  session.output.print({ queue, retried, reason }, () => [
    `${retried} retried${reason === undefined ? "" : `: ${reason}`}`,
  ]);
  return cliExitCodes.ok;
}

export const queueColumns = [
  "QUEUE",
  "READY",
  "DELAYED",
  "LEASED",
  "COMPLETED",
  "FAILED",
  "OLDEST",
  "CREATED/S",
  "COMPLETED/S",
  "FAILED/S",
  "",
];

export function queueRow(queue: QueueRecord): readonly Cell[] {
  return [
    queue.queue,
    queue.ready,
    queue.delayed,
    queue.leased,
    queue.completed,
    queue.failed,
    formatAge(queue.oldestReadyAgeMs),
    rate(queue.createdPerSecond),
    rate(queue.completedPerSecond),
    rate(queue.failedPerSecond),
    statusText(queue),
  ];
}

function statusText({ closed, ...queue }: QueueRecord): string {
  const keys = queue.blockedKeys.length > 0 ? `blocked keys: ${queue.blockedKeys.join()}` : "";
  return [closed ? "closed" : "", blockedText(queue), keys]
    .filter((text) => text !== "")
    .join(", ");
}

function blockedText(queue: Omit<QueueRecord, "closed">): string {
  const { paused, pausedUntil, breakerOpenUntil, openKeyBreakers } = queue;
  if (paused) return pausedUntil === undefined ? "paused" : `paused until ${pausedUntil}`;
  if (breakerOpenUntil !== undefined) return `breaker open until ${breakerOpenUntil}`;
  return openKeyBreakers.length > 0 ? `breaker open for ${openKeyBreakers.join()}` : "";
}

function rate(perSecond: number): string {
  return perSecond >= 10 || perSecond === 0 ? String(Math.round(perSecond)) : perSecond.toFixed(1);
}

export interface QueueEventsFlags {
  readonly after?: string;
  readonly operation?: string;
  readonly follow?: boolean;
}

const eventColumns = ["CURSOR", "TIME", "OPERATION", "TASK", "STATE", "DETAIL"];

/** Prints the event log of a single-shard queue. */
export async function runQueueEvents(
  session: CliSession,
  args: readonly string[],
  { after = "0", operation, follow }: QueueEventsFlags,
): Promise<number> {
  const queue = parseQueue(args[0] ?? "");
  const { queues } = await session.client();
  const { output, terminal } = session;
  const onTruncated = () => terminal.note("some events were dropped before they were read");
  const options = { after, operation, onTruncated };
  if (!follow)
    return output.list("events", eventsUntilNow(queues, queue, options), eventColumns, eventRow);
  for await (const event of queues.followEventLog(queue, options)) {
    output.print(event, () => [printable(eventRow(event).join("  ").trimEnd())]);
  }
  return cliExitCodes.ok;
}

/** Yields the events up to the end that the log has now, so that a busy queue cannot prolong it. */
async function* eventsUntilNow(
  queues: QueueCalls,
  queue: string,
  options: { after: string; operation: string | undefined; onTruncated(): void },
): AsyncGenerator<QueueEventRecord> {
  const numberOf = (cursor: string) => Number(cursor.split("-")[1]);
  const end = numberOf((await queues.readEventLog(queue)).cursor);
  for (let { after } = options; ; ) {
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
