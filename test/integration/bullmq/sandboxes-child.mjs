/**
 * An application on the built package, whose sandboxes add a job. It is also their processor, and prints
 * what became of each job.
 */
import { isMainThread } from "node:worker_threads";
import * as bullmq from "bullmq";

const { Queue, Worker, createRedisBackend, getDefaultBackendFactory } = bullmq;
const connection = {};

// biome-ignore lint/style/noDefaultExport: BullMQ calls the module's default export
export default async function processor() {
  if (getDefaultBackendFactory() === createRedisBackend) return "Redis";
  const queue = new Queue("follow-ups", { connection });
  const state = await (await queue.add("job", {})).getState();
  await queue.close();
  return [state, process.env.SETTING];
}

async function runSandbox(name, options, factory) {
  const worker = new Worker(name, new URL(import.meta.url), { connection, ...options }, factory);
  const outcome = new Promise((resolve) => {
    worker.on("completed", (_, result) => resolve(result));
    worker.on("failed", (_, error) => resolve(error.message));
  });
  const queue = new Queue(name, { connection }, factory);
  await queue.add("job", {});
  const entry = [name, await outcome];
  await Promise.all([queue.close(), worker.close()]);
  return entry;
}

if (isMainThread && !process.send) {
  const { createBackendFactory } = await import("quorumq/bullmq");
  const url = process.argv[2];
  const own = { env: { SETTING: "own" }, execArgv: [] };
  const runs = [runSandbox("notDefault", { useWorkerThreads: true }, createBackendFactory(url))];
  bullmq.setDefaultBackendFactory(createBackendFactory(url, { token: () => "" }));
  runs.push(runSandbox("tokenFunction", {}));
  bullmq.setDefaultBackendFactory(createBackendFactory(url));
  runs.push(runSandbox("process", { workerForkOptions: own }));
  runs.push(runSandbox("thread", { useWorkerThreads: true, workerThreadsOptions: own }));
  console.log(JSON.stringify(Object.fromEntries(await Promise.all(runs))));
}
