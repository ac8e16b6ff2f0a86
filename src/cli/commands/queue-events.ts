/** `quorumq queue events`: prints the event log of a single-shard queue. */
import type { QueueLogEvent } from "../../client/http/types/transactions.ts";
import type { QueueCalls } from "../../client/namespaces/queues.ts";
import { cliExitCodes } from "../exit-codes.ts";
import { parseQueue } from "../flags.ts";
import { valueCell } from "../output.ts";
import type { CliSession } from "../session.ts";
import { printable } from "../terminal.ts";

export interface QueueEventsFlags {
  readonly after?: string;
  readonly operation?: string;
  readonly follow?: boolean;
}

const columns = ["CURSOR", "TIME", "OPERATION", "TASK", "STATE", "DETAIL"];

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
  if (!follow) return output.list("events", eventsUntilNow(queues, queue, options), columns, rowOf);
  for await (const event of queues.followEventLog(queue, options)) {
    output.print(event, () => [printable(rowOf(event).join("  ").trimEnd())]);
  }
  return cliExitCodes.ok;
}

/** Yields the events up to the end that the log has now, so that a busy queue cannot prolong it. */
async function* eventsUntilNow(
  queues: QueueCalls,
  queue: string,
  options: { after: string; operation: string | undefined; onTruncated(): void },
): AsyncGenerator<QueueLogEvent> {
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

function rowOf(event: QueueLogEvent): string[] {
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
