/** Waits for a task to finish, for `enqueue --wait` and `task result`. */

import type { Client } from "../../clients/typescript/client.ts";
import { compactJson } from "../../clients/typescript/http/json-source.ts";
import type { ResultRecord, TaskRecord } from "../../common/api/generated/types.ts";
import { stateSummary } from "../../common/base/task/state-summary.ts";
import { cliExitCodes } from "../exit-codes.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";

/** Maximum duration of one long poll. Proxies may close connections that are idle for longer. */
const pollSecondsMax = 30;
/** How long to wait silently before explaining what the command is waiting for. */
const silenceSeconds = 5;

/**
 * Long-polls until the task has finished or the time is up, and prints the result.
 * @returns 0 if completed, 1 if failed, 75 if not finished
 */
export async function waitForResult(
  session: CliSession,
  wait: { readonly id: string; readonly duplicate?: boolean; readonly waitSeconds: number },
): Promise<number> {
  const { output, effects } = session;
  const { id, duplicate } = wait;
  const client = await session.client();
  const endMs = effects.clock.monotonicMs() + wait.waitSeconds * 1000;
  let lastReason = "";
  for (;;) {
    const leftMs = Math.max(0, endMs - effects.clock.monotonicMs());
    const pollSeconds = lastReason === "" ? silenceSeconds : pollSecondsMax;
    const waitSeconds = Math.min(pollSeconds, Math.ceil(leftMs / 1000));
    const { task, result } = await client.tasks.getResult(id, { waitSeconds });
    if (result === null && leftMs > 0) {
      const text = await waitReason(client, task);
      if (text !== lastReason) session.terminal.note(`quorumq: waiting: ${text}`);
      lastReason = text;
      continue;
    }
    output.print({ id, duplicate, task, result }, () =>
      result === null ? [`${id} is ${task.state}`] : [lineOf(result)],
    );
    if (result === null) return cliExitCodes.tempFail;
    return result.state === "completed" ? cliExitCodes.ok : cliExitCodes.failed;
  }
}

/** Explains why a task has no result yet. */
async function waitReason(client: Client, task: TaskRecord): Promise<string> {
  const { id, queue, state } = task;
  const text = `${id} is ${printable(stateSummary(task))}`;
  if (state !== "ready" && state !== "delayed") return text;
  const isPaused = (await client.queues.get(queue).catch(() => null))?.paused === true;
  return isPaused ? `${text}, and queue ${queue} is paused` : `${text} in queue ${queue}`;
}

function lineOf({ state, resultText, error }: ResultRecord): string {
  if (state !== "completed") return `failed: ${printable(error ?? "")}`;
  return compactJson(resultText ?? "null");
}
