/** `quorumq queue close` and `queue open`. Closing shows the remaining work. */

import type { Client } from "../../clients/typescript/client.ts";
import type { QueueRecord } from "../../common/api/generated/types.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { parseQueue, parseSeconds } from "../flags.ts";
import { createProgress } from "../progress.ts";
import type { Registry } from "../registry.ts";
import type { CliSession } from "../session.ts";
import { queueColumns, queueRow } from "./queue-view.ts";

interface CloseFlags {
  readonly all?: boolean;
  readonly wait?: string;
}

const pollMs = 500;

export function registerClosing(queue: Registry["program"], act: Registry["act"]): void {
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

const closeNote = `
New tasks are rejected with queue_closed. Schedules still create tasks: pause them separately.

Examples:
  quorumq queue close mail --wait 10m
  quorumq queue close --all
  quorumq queue open --all`;

/** Returns the named queue, or null for all. */
function queueOf([name]: readonly string[], { all }: CloseFlags): string | null {
  if ((name === undefined) !== (all === true)) throw usageError("name a queue, or use --all");
  return parseQueue(name) ?? null;
}

async function runQueueOpen(
  session: CliSession,
  args: readonly string[],
  flags: CloseFlags,
): Promise<void> {
  const queue = queueOf(args, flags);
  const { queues } = await session.client();
  await (queue === null ? queues.openAll() : queues.open(queue));
  const line = `${queue ?? "all queues"}: open for new tasks`;
  session.output.print({ queue, closed: false }, () => [line]);
}

/** @returns 0; with --wait, 75 if tasks remain after the timeout */
async function runQueueClose(
  session: CliSession,
  args: readonly string[],
  flags: CloseFlags,
): Promise<number> {
  const queue = queueOf(args, flags);
  const bounds = { min: 0, max: 31_536_000 };
  const waitSeconds = parseSeconds("--wait", flags.wait, bounds) ?? 0;
  const { output } = session;
  const client = await session.client();
  const what = queue ?? "all queues";
  await (queue === null ? client.queues.closeAll() : client.queues.close(queue));
  const left = await waitUntilEmpty(session, client, queue, waitSeconds);
  const tasks = left.reduce((sum, one) => sum + unfinished(one), 0);
  output.print({ queue, closed: true, tasks, queues: left }, () => [
    ...(left.length === 0 ? [] : [output.table(queueColumns, left.map(queueRow))]),
    tasks === 0
      ? `${what}: closed for new tasks, and empty`
      : `${what}: closed for new tasks, ${tasks} left for workers`,
  ]);
  return tasks > 0 && flags.wait !== undefined ? cliExitCodes.tempFail : cliExitCodes.ok;
}

/**
 * Waits until no task is unfinished or the time is up. Returns the queues with tasks left or failed.
 */
async function waitUntilEmpty(
  session: CliSession,
  client: Client,
  queue: string | null,
  waitSeconds: number,
): Promise<readonly QueueRecord[]> {
  const { clock } = session.effects;
  const endMs = clock.monotonicMs() + waitSeconds * 1000;
  const progress = createProgress(session, { label: "left", total: 0 });
  try {
    for (;;) {
      const left: QueueRecord[] = [];
      if (queue !== null) left.push(await client.queues.get(queue));
      else for await (const one of client.queues.list()) left.push(one);
      const tasks = left.reduce((sum, one) => sum + unfinished(one), 0);
      progress.update(0, { tasks });
      if (tasks === 0 || clock.monotonicMs() >= endMs) {
        return left.filter((one) => unfinished(one) + one.failed > 0);
      }
      await session.sleep(pollMs);
    }
  } finally {
    progress.stop();
  }
}

function unfinished({ ready, delayed, waiting, leased }: QueueRecord): number {
  return ready + delayed + waiting + leased;
}
