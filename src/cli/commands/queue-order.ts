/** `quorumq queue blocked` and `queue skip`, for ordered queues. */
import { cliExitCodes } from "../exit-codes.ts";
import { parseQueue } from "../flags.ts";
import type { CliSession } from "../session.ts";

export async function runQueueBlocked(
  session: CliSession,
  args: readonly string[],
): Promise<number> {
  const queue = parseQueue(args[0] ?? "");
  const keys = (await session.client()).queues.listBlockedKeys(queue);
  const columns = ["FAIRNESS KEY", "TASK", "REASON", "SINCE", "WAITING"];
  return session.output.list(
    "keys",
    keys,
    columns,
    ({ fairnessKey, taskId, failureReason, since, waiting }) => [
      fairnessKey,
      taskId,
      failureReason,
      since,
      waiting,
    ],
  );
}

export async function runQueueSkip(session: CliSession, args: readonly string[]): Promise<number> {
  const [queue, fairnessKey = ""] = [parseQueue(args[0] ?? ""), args[1]];
  const { taskId } = await (await session.client()).queues.skip(queue, fairnessKey);
  session.output.print({ queue, fairnessKey, taskId }, () => [
    `skipped ${taskId}; ${fairnessKey} continues`,
  ]);
  return cliExitCodes.ok;
}
