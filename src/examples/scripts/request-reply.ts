/**
 * Creates a task and waits for its result, as an HTTP handler would before it responds.
 *
 *   node dist/client/examples/request-reply.js
 */
import { createClient, defineTask, QuorumQError } from "quorumq";

const add = defineTask({
  name: "sum",
  handler: (numbers: readonly number[]) => numbers.reduce((total, number) => total + number, 0),
});

const client = createClient();
await client.createWorker({ tasks: [add] }).start();

/**
 * The key makes every retry safe. Without one, an unknown outcome must be reported to the caller.
 */
async function sum(numbers: readonly number[], idempotencyKey: string): Promise<number> {
  const handle = await client.tasks.enqueue(add, numbers, { idempotencyKey });
  return handle.result({ timeoutMs: 30_000 });
}

console.log(`sum ${await sum([1, 2, 3, 36], "sum-of-four")}`);

try {
  await sum([1, 2], "sum-of-four");
} catch (error) {
  // Match on the code, never on the message.
  if (!(error instanceof QuorumQError)) throw error;
  console.log(`another request under the same key: ${error.code}`);
}

await client.close();
