/** `quorumq worker list`. */
import type { CliSession } from "../session.ts";

const columns = [
  "WORKER",
  "QUEUES",
  "TASKS",
  "BUSY SINCE",
  "LAST SEEN",
  "NODE",
  "ADDRESS",
  "CLIENT",
];

export async function runWorkerList(session: CliSession): Promise<void> {
  const { workers } = await session.viewClient();
  await session.output.list("workers", workers.list(), columns, (worker) => {
    const { workerId, queues, tasks, oldest, node = "", address = "", client = "" } = worker;
    const since = oldest[0]?.since ?? "idle";
    const seen = worker.lastSeenAt ?? "-";
    return [workerId, queues?.join(" ") ?? "(all)", tasks, since, seen, node, address, client];
  });
}
