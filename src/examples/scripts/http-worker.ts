/**
 * A worker over plain HTTP, for a program that runs only briefly. It claims tasks,
 * renews their leases with heartbeats and settles them in one batch. It exits when the queue is
 * empty.
 *
 *   node dist/client/examples/http-worker.js [queue]
 */
import { type ClaimedTaskRecord, createClient, type ResultItemRequest } from "quorumq";

const queue = process.argv[2] ?? "numbers";
const client = createClient();
await client.tasks.enqueueMany([1, 2, 3, 4, 5].map((payload) => ({ queue, payload })));

async function square(task: ClaimedTaskRecord): Promise<ResultItemRequest> {
  const { id: taskId, leaseToken, payload } = task;
  // A long task would do this after every third of its lease.
  await client.workers.heartbeat(taskId, { leaseToken, extendSeconds: 60 });
  if (typeof payload !== "number") {
    return { taskId, leaseToken, state: "failed", error: "not a number" };
  }
  return { taskId, leaseToken, state: "completed", result: payload ** 2 };
}

for (;;) {
  const tasks = await client.workers.claimMany({ queues: [queue], count: 100, leaseSeconds: 60 });
  if (tasks.length === 0) break;
  const outcomes = await client.workers.settleMany(await Promise.all(tasks.map(square)));
  for (const outcome of outcomes) {
    if (outcome.kind === "settled") console.log(`result ${outcome.result.result}`);
    else console.log(`${outcome.taskId}: ${outcome.error.code}`);
  }
}
console.log("nothing left");
