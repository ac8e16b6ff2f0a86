/**
 * The load generator for test-kubernetes.sh. Runs in a pod and creates ten tasks per second until
 * /tmp/end exists. It then processes them, and prints how many acknowledged tasks are missing.
 */
import { existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { createClient } from "quorumq";

const client = createClient({ grpc: process.env.GRPC_ADDRESS, token: process.env.QUORUMQ_TOKEN });
const print = (line) => process.stdout.write(`${line}\n`);
const missing = new Set();
while (!existsSync("/tmp/end")) {
  const fromMs = Date.now();
  await client.tasks.enqueue("trial", {}).then(
    ({ id }) => {
      missing.add(id);
      print(`${Date.now() - fromMs} ms acknowledged`);
    },
    (error) => print(`${Date.now() - fromMs} ms failed: ${error.message}`),
  );
  await sleep(100);
}

const acknowledged = missing.size;
const handler = (task) => missing.delete(task.id);
const worker = client.createWorker({ queues: ["trial"], concurrency: 100, handler });
await worker.start();
for (let seconds = 0; seconds < 60 && missing.size > 0; seconds++) await sleep(1000);
await client.close();
print(`${acknowledged} tasks, ${missing.size} lost`);
