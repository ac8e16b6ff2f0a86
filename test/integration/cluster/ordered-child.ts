/**
 * A worker as a process: `ordered-child.ts <endpoints> <log file>`. Appends `<key> <number> <lease
 * token> <ok | failed>` to the log for each attempt, before it settles. A tenth of the attempts fail.
 */
import { appendFileSync } from "node:fs";
import { createClient } from "../../../src/clients/typescript/index.ts";

const [, , endpoints = "", log = ""] = process.argv;
let attempts = 0;
const worker = createClient({ grpc: endpoints.split(",") }).createWorker({
  queues: ["ledger"],
  concurrency: 32,
  leaseSeconds: 3,
  handler: async (task) => {
    await new Promise((resolve) => setTimeout(resolve, attempts % 7));
    const fails = ++attempts % 10 === 0;
    const outcome = fails ? "failed" : "ok";
    appendFileSync(log, `${task.fairnessKey} ${task.json()} ${task.leaseToken} ${outcome}\n`);
    if (fails) throw new Error("a tenth of the attempts fail");
  },
});
for (const event of ["error", "failed"] as const) worker.on(event, () => undefined);
await worker.start();
