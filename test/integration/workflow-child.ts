/**
 * A worker as a process: `workflow-child.ts <endpoints> <queue>`. Each task returns the largest
 * result of its dependencies plus one. Prints `ran <name> <lease token> <dependencies> <completed
 * dependencies>`.
 */
import { createClient } from "../../src/clients/typescript/index.ts";

const [, , endpoints = "", queue = ""] = process.argv;
const worker = createClient({ grpc: endpoints }).createWorker({
  queues: [queue],
  concurrency: 10,
  leaseSeconds: 2,
  handler: ({ workflowTask, leaseToken, results }) => {
    const before = Object.values(results);
    const completed = before.filter(({ state }) => state === "completed");
    console.log(`ran ${workflowTask} ${leaseToken} ${before.length} ${completed.length}`);
    return Math.max(0, ...before.map(({ result }) => Number(result))) + 1;
  },
});
await worker.start();
console.log("started");
