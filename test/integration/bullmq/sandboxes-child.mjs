/**
 * An application on the built package, whose sandboxes add a job. It is also their processor, and prints
 * what became of each job.
 */
import { readFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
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

async function runSandbox(name, options, factory, file = new URL(import.meta.url)) {
  const worker = new Worker(name, file, { connection, ...options }, factory);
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
  const [url, directory] = process.argv.slice(2);
  const own = { env: { SETTING: "own" }, execArgv: [] };
  const threads = { useWorkerThreads: true };
  const outcomes = [await runSandbox("notDefault", threads, createBackendFactory(url))];
  bullmq.setDefaultBackendFactory(createBackendFactory(url, { token: () => "" }));
  outcomes.push(await runSandbox("tokenFunction", threads));
  bullmq.setDefaultBackendFactory(createBackendFactory(url));
  // Like Redis, this factory leaves the options of its `Worker` alone.
  const otherFactory = (name, options, use) => createBackendFactory(url)(name, { ...options }, use);
  const require = createRequire(import.meta.url);
  const bundle = require.resolve("bullmq/dist/cjs/classes/queue-base.js");
  const files = {
    "static.mjs": 'import "./middle.mjs";',
    "middle.mjs": 'export*from"./chunk-1.js";',
    "computed.cjs": 'const load = (id) => require("./chunk-" + id);',
    "chunk-1.js": readFileSync(bundle),
  };
  for (const [name, text] of Object.entries(files)) writeFileSync(join(directory, name), text);
  const runs = [
    runSandbox("staticChunk", {}, undefined, join(directory, "static.mjs")),
    runSandbox("computedChunk", {}, undefined, join(directory, "computed.cjs")),
    runSandbox("process", { workerForkOptions: own }, otherFactory),
    runSandbox("thread", { ...threads, workerThreadsOptions: own }),
    runSandbox("bundledProcessor", {}, undefined, bundle),
  ];
  outcomes.push(...(await Promise.all(runs)));
  // A bundled BullMQ is not among the loaded modules.
  for (const file of Object.keys(require.cache)) delete require.cache[file];
  bullmq.setDefaultBackendFactory(createBackendFactory(url));
  for (const [name, factory] of [["bundled"], ["bundledOnRedis", createRedisBackend]])
    outcomes.push(await runSandbox(name, {}, factory).catch((error) => [name, error.message]));
  console.log(JSON.stringify(Object.fromEntries(outcomes)));
  // BullMQ does not close the backend of a `Worker` whose constructor has failed.
  process.exit();
}
