/** Code that is evaluated again in the same process, as by a development server. */
import { deepEqual, equal } from "node:assert/strict";
import { mkdtempSync, rmSync, utimesSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { pathToFileURL } from "node:url";
import { runInThisContext } from "node:vm";
import { defineTask, type Worker } from "../../../../../src/clients/typescript/index.ts";
import {
  type CodeOrigin,
  currentOrigin,
  wasReloaded,
} from "../../../../../src/clients/typescript/tasks/reloads.ts";
import { createTestServer } from "../../../../../src/testing/index.ts";

async function start(t: TestContext) {
  const server = await createTestServer();
  t.after(server.close);
  const { client } = server;
  const kept: { worker?: Worker; gate?: Promise<void> } = {};
  return {
    server,
    kept,
    /** Evaluates a version of the application's module. */
    async load(source: string): Promise<void> {
      const text = `async (client, defineTask, kept) => { ${source} }`;
      await runInThisContext(text, { filename: "jobs.js" })(client, defineTask, kept);
      await server.drain();
    },
    /** Returns the distinct results of some tasks that run at once. */
    async results(): Promise<unknown[]> {
      const handles = await Promise.all([1, 2, 3, 4].map((n) => client.tasks.enqueue("job", n)));
      return [...new Set(await Promise.all(handles.map((one) => one.result())))].sort();
    },
  };
}

const job = (result: string) => `defineTask({ name: "job", handler: () => ${result} })`;
const started = (options: string) =>
  `await client.createWorker({ ${options}, concurrency: 1 }).start();`;
const inGlobal = (definition: string) => `
  const tasks = [${definition}];
  await (kept.worker ??= client.createWorker({ tasks })).start();`;

for (const [name, moduleOf] of Object.entries({
  "starts a worker again": (n: string) => started(`tasks: [${job(n)}]`),
  "starts an untyped worker again": (n: string) => started(`queues: ["job"], handler: () => ${n}`),
  "keeps its worker in a global": (n: string) => inGlobal(job(n)),
})) {
  test(`only the newest handler runs if the module ${name}`, async (t) => {
    const { load, results } = await start(t);
    for (const version of [1, 2, 1]) {
      await load(moduleOf(String(version)));
      deepEqual(await results(), [version]);
    }
  });
}

test("workers that unchanged code creates for one queue all keep their handlers", async (t) => {
  const { load, results } = await start(t);
  const moduleOf = (devices: string) =>
    `for (const device of [${devices}]) ${started(`tasks: [${job("device")}]`)}`;
  await load(moduleOf("1, 2"));
  deepEqual(await results(), [1, 2]);
  await load(moduleOf("3, 4"));
  deepEqual(await results(), [3, 4]);
  await load(`for (const device of [5, 6]) ${job("device")};`);
  deepEqual(await results(), [3, 4]);
});

test("a kept worker finishes its handlers, keeps its listeners and publishes the new options", async (t) => {
  const { server, kept, load } = await start(t);
  await load(inGlobal(job("kept.gate.then(() => 'old')")));
  const worker = kept.worker as Worker;
  const events: unknown[] = [];
  worker.on("completed", ({ result }) => events.push(result));
  worker.on("stopped", () => events.push("stopped"));
  let open = (): void => undefined;
  kept.gate = new Promise((resolve) => {
    open = resolve;
  });
  const isRunning = new Promise((resolve) => worker.once("started", resolve));
  await server.client.tasks.enqueue("job", 1);
  await isRunning;
  worker.once("connected", () => open());
  await load(`defineTask({ name: "job", options: { maxAttempts: 9 }, handler: () => "new" });`);
  const handle = await server.client.tasks.enqueue("job", 2);
  await server.drain();
  equal((await handle.get()).maxAttempts, 9);
  await worker.stop();
  deepEqual(events, ["old", "new", "stopped"]);
});

test("another copy of the SDK or a rewritten file means a reload only in development", (t) => {
  const { env } = process;
  const directory = mkdtempSync(join(tmpdir(), "reloads-"));
  t.after(() => {
    process.env = env;
    rmSync(directory, { recursive: true });
  });
  const chunk = join(directory, "[chunk].js");
  const originIn = (filename: string): CodeOrigin =>
    runInThisContext("(origin) => origin()", { filename })(currentOrigin);
  for (const NODE_ENV of ["development", "production"]) {
    process.env = { ...env, NODE_ENV };
    writeFileSync(chunk, "");
    const earlier = originIn(chunk);
    const isReloaded = () => wasReloaded(earlier, originIn(`${pathToFileURL(chunk)}?id=jobs`));
    equal(isReloaded(), false);
    equal(wasReloaded(earlier, { ...earlier, sdk: {} }), NODE_ENV === "development");
    utimesSync(chunk, 1, 1);
    equal(isReloaded(), NODE_ENV === "development");
  }
});
