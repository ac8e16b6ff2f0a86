/** `quorumq drain`: closes queues to new tasks and shows the remaining work. */
import type { HttpClient } from "../../client/deprecated/http-client.ts";
import { cliExitCodes, usageError } from "../exit-codes.ts";
import { parseQueue, parseSeconds } from "../flags.ts";
import type { QueueRecord } from "../old-records.ts";
import { createProgress } from "../progress.ts";
import type { CliSession } from "../session.ts";
import { queueColumns, queueRow } from "./queue.ts";

export interface DrainFlags {
  readonly all?: boolean;
  readonly undo?: boolean;
  readonly wait?: string;
}

const pollMs = 500;

/** @returns 0; with --wait, 75 if tasks remain after the timeout */
export async function runDrain(
  session: CliSession,
  args: readonly string[],
  flags: DrainFlags,
): Promise<number> {
  const queue = args[0] === undefined ? null : parseQueue(args[0]);
  if ((queue === null) !== (flags.all === true)) throw usageError("drain: name a queue, or --all");
  const bounds = { min: 0, max: 31_536_000 };
  const waitSeconds = flags.wait === undefined ? 0 : parseSeconds("--wait", flags.wait, bounds);
  const { output } = session;
  const http = await session.http();
  const what = queue ?? "all queues";
  if (flags.undo === true) {
    await http.openQueue(queue);
    output.print({ queue, closed: false }, () => [`${what}: open for new tasks`]);
    return cliExitCodes.ok;
  }
  await http.closeQueue(queue);
  const left = await waitUntilEmpty(session, http, queue, waitSeconds);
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
 * Waits until no task is unfinished or the time is up. Returns the queues with tasks left or dead.
 */
async function waitUntilEmpty(
  session: CliSession,
  http: HttpClient,
  queue: string | null,
  waitSeconds: number,
): Promise<readonly QueueRecord[]> {
  const { clock, timers } = session.effects;
  const endMs = clock.monotonicMs() + waitSeconds * 1000;
  const progress = createProgress(session, { label: "left", total: 0 });
  try {
    for (;;) {
      const left: QueueRecord[] = [];
      if (queue !== null) left.push(await http.queue(queue));
      else for await (const one of http.allQueues()) left.push(one);
      const tasks = left.reduce((sum, one) => sum + unfinished(one), 0);
      progress.update(0, { tasks });
      if (tasks === 0 || clock.monotonicMs() >= endMs) {
        return left.filter((one) => unfinished(one) + one.dead > 0);
      }
      await new Promise<void>((resolve) => timers.after(pollMs, resolve));
    }
  } finally {
    progress.stop();
  }
}

function unfinished({ ready, delayed, leased }: QueueRecord): number {
  return ready + delayed + leased;
}
