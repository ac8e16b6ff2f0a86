/** How the commands show waiting tasks. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { makeDirectory, startServer } from "../process.ts";
import { runInProcess } from "./in-process.ts";
import { reaching } from "./run.ts";

test("a waiting task is listed with its step, and keeps a drain from finishing", async (t) => {
  const directory = makeDirectory();
  const server = await startServer(join(directory.path, "data"));
  const client = createClient(server.url);
  t.after(async () => {
    await client.close();
    server.signal("SIGTERM");
    await server.ended;
    directory.remove();
  });
  const run = (line: string) => runInProcess(line, { env: reaching(server) });
  const worker = client.createWorker({
    queues: ["orders"],
    handler: (_, { step }) => step.waitFor("approved", { timeout: "13d" }),
  });
  const handle = await client.tasks.enqueue("orders", 1);
  await worker.start();
  while ((await handle.get()).state !== "waiting");

  const listed = await run("task list --step approved");
  assert.match(listed.stdout, /orders +waiting · signal "approved" +0 +20/u);
  assert.equal((await run("task list --step other")).stdout, "");
  const metrics = await (await fetch(`http://127.0.0.1:${server.ports.metrics}/metrics`)).text();
  assert.match(metrics, /^quorumq_queue_tasks\{.*queue="orders",state="waiting"\} 1$/mu);
  const closed = await run("queue close orders --wait 0");
  assert.equal(closed.code, 75);
  assert.match(closed.stdout, /1 left for workers/u);

  await run(`task signal ${handle.id} approved`);
  assert.equal((await run("queue close orders --wait 60")).code, 0);
});
