/**
 * A worker for production use: typed tasks, error handling, logging and graceful shutdown.
 *
 *   node dist/client/examples/work.js        stop it with SIGTERM or Ctrl-C
 */
import { createClient } from "quorumq";
import { sendMail, thumbnail } from "./tasks.ts";

const worker = createClient().createWorker({ tasks: [sendMail, thumbnail], concurrency: 20 });

worker.on("completed", ({ task, result }) => {
  console.log(`${task.queue} ${task.id} completed ${JSON.stringify(result)}`);
});
worker.on("failed", ({ task, error }) => console.log(`${task.queue} ${task.id} failed: ${error}`));
worker.on("retried", ({ task, delayMs }) => console.log(`${task.id} again in ${delayMs} ms`));
worker.on("error", ({ error }) => console.log(`worker error: ${error.code} ${error.message}`));

async function stop(): Promise<void> {
  // Running handlers get 20 s. Unfinished tasks are returned without using an attempt. Under
  // `docker stop`, which kills after 10 s, pass { graceSeconds: 5 }.
  await worker.stop();
  console.log("stopped");
}

// With `once`, a repeated signal would end the process. npm and init programs forward theirs.
process.on("SIGTERM", stop);
process.on("SIGINT", stop);

await worker.start();
console.log("working");
