/** `quorumq queue`: inspects and manages queues. */
import { formatAge } from "../../base/age.ts";
import { constants } from "../../base/constants/index.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { parseCount, parseQueue, parseSeconds } from "../flags.ts";
import type { QueueRecord, RerunResult } from "../old-records.ts";
import type { Cell } from "../output.ts";
import { createProgress } from "../progress.ts";
import type { CliSession } from "../session.ts";
import { explainEmptyRedrive, explainRefused } from "./redrive-hint.ts";
import { parseState } from "./task.ts";

export type QueueVerb = "show" | "pause" | "resume" | "redrive" | "purge";

export interface QueueFlags {
  readonly id?: readonly string[];
  readonly state?: readonly string[];
  readonly limit?: string;
  readonly yes?: boolean;
  readonly for?: string;
}

export async function runQueueList(session: CliSession): Promise<number> {
  const http = await session.http();
  return session.output.list("queues", http.allQueues(), queueColumns, queueRow);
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
    case "show": {
      const record = await (await session.http()).queue(queue);
      output.print(record, () => [output.table(queueColumns, [queueRow(record)])]);
      return cliExitCodes.ok;
    }
    case "pause":
    case "resume": {
      const http = await session.http();
      const bounds = { min: 0.001, max: constants.delaySecondsMax };
      const end = flags.for !== undefined && { seconds: parseSeconds("--for", flags.for, bounds) };
      const { paused } = await (verb === "pause"
        ? http.pause(queue, end || {})
        : http.resume(queue));
      output.print({ queue, paused }, () => [`${queue} is ${paused ? "paused" : "not paused"}`]);
      return cliExitCodes.ok;
    }
    case "redrive":
    case "purge":
      return runBulkAction(session, verb, queue, flags);
  }
}

/** Maximum tasks per request. */
const stepTasks = 100_000;

/** Repeats a redrive or purge until no matching task is left, with a progress bar. */
async function runBulkAction(
  session: CliSession,
  verb: "redrive" | "purge",
  queue: string,
  flags: QueueFlags,
): Promise<number> {
  const states = (flags.state ?? []).map(parseState);
  const ids = flags.id ?? [];
  const limit =
    flags.limit === undefined
      ? Number.POSITIVE_INFINITY
      : parseCount("--limit", flags.limit, { min: 1, max: 1e12 });
  if (verb === "purge") {
    if (states.length === 0 && ids.length === 0)
      throw usageError("purge: select tasks with --state or --id");
    if (flags.yes !== true) throw usageError("purge removes tasks permanently; confirm with --yes");
  }
  const http = await session.http();
  const progress = createProgress(session, { label: verb, total: 0 });
  let count = 0;
  let refused: number | undefined;
  try {
    for (let more = true; more && count < limit; ) {
      const step = Math.min(stepTasks, limit - count);
      const filter = {
        ...(ids.length > 0 && { ids }),
        ...(states.length > 0 && { states }),
        limit: step,
      };
      const done: RerunResult = await http[verb](queue, filter);
      // Refused tasks are selected again by each step.
      refused = done.refused;
      count += done.count;
      more = ids.length === 0 && (done.more || done.count === step);
      progress.update(0, { tasks: count });
    }
  } finally {
    progress.stop();
  }
  const name = verb === "purge" ? "purged" : "redriven";
  const reason =
    explainRefused(refused) ??
    (verb === "redrive" && count === 0
      ? await explainEmptyRedrive(http, queue, { ids, states })
      : undefined);
  session.output.print({ queue, [name]: count, refused, reason }, () => [
    `${count} ${name}${reason === undefined ? "" : `: ${reason}`}`,
  ]);
  return cliExitCodes.ok;
}

export const queueColumns = [
  "QUEUE",
  "READY",
  "DELAYED",
  "LEASED",
  "DEAD",
  "OLDEST",
  "CREATED/S",
  "SETTLED/S",
  "",
];

export function queueRow(queue: QueueRecord): readonly Cell[] {
  return [
    queue.queue,
    queue.ready,
    queue.delayed,
    queue.leased,
    queue.dead,
    formatAge(queue.oldestReadyAgeMs),
    rate(queue.createdPerSecond),
    rate(queue.settledPerSecond),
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
  const { paused, pausedUntil, restsUntil, restingKeys } = queue;
  if (paused) return pausedUntil === undefined ? "paused" : `paused until ${pausedUntil}`;
  if (restsUntil !== undefined) return `breaker open until ${restsUntil}`;
  return restingKeys.length > 0 ? `breaker open for ${restingKeys.join()}` : "";
}

function rate(perSecond: number): string {
  return perSecond >= 10 || perSecond === 0 ? String(Math.round(perSecond)) : perSecond.toFixed(1);
}
