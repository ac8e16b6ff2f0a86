/**
 * The load generator for test-kubernetes.sh. Runs in a pod and creates ten tasks per second until
 * /tmp/end exists. It then processes them, and prints how many acknowledged tasks are missing.
 */
import { existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { createProducer, createWorker } from "quorumq/client";

const cluster = { endpoints: process.env.GRPC_ADDRESS, token: process.env.QUORUMQ_TOKEN };
const print = (line) => process.stdout.write(`${line}\n`);
const missing = new Set();
const producer = createProducer(cluster);
while (!existsSync("/tmp/end")) {
  const fromMs = Date.now();
  await producer.enqueue("trial", {}).then(
    ({ id }) => {
      missing.add(id);
      print(`${Date.now() - fromMs} ms acknowledged`);
    },
    (error) => print(`${Date.now() - fromMs} ms failed: ${error.message}`),
  );
  await sleep(100);
}
await producer.close();

const acknowledged = missing.size;
const handler = (task) => missing.delete(task.id);
const worker = createWorker(cluster, { queues: ["trial"], concurrency: 100, handler });
await worker.start();
for (let seconds = 0; seconds < 60 && missing.size > 0; seconds++) await sleep(1000);
await worker.stop();
print(`${acknowledged} tasks, ${missing.size} lost`);
