/** Handlers in threads and processes, with the built SDK and a real server. */
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath, pathToFileURL } from "node:url";
import { promisify } from "node:util";
import {
  type Client,
  type ClientLogger,
  createClient,
  type TaskDefinition,
  type Worker,
} from "../../../src/clients/typescript/index.ts";
import { DocumentBlocks } from "../document-blocks.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";

const root = fileURLToPath(new URL("../../..", import.meta.url));
const module = new URL("sandbox-child.mjs", import.meta.url);
const definitions: Record<"thread" | "process", TaskDefinition> = await import(module.href);
const directory = makeDirectory();
const app = join(directory.path, "app");
let server: Server;
let client: Client;
let onLine = (_text: string, _fields: object): void => undefined;

function loggerWith(bound: object): ClientLogger {
  const line = (fields: object, text: string) => onLine(text, { ...bound, ...fields });
  const child = (fields: object) => loggerWith({ ...bound, ...fields });
  return { debug: line, info: line, warn: line, error: line, child };
}

function logged(expected: string): Promise<object> {
  return new Promise((resolve) => {
    onLine = (text, fields) => (text === expected ? resolve(fields) : undefined);
  });
}

before(async () => {
  server = await startServer(join(directory.path, "data"));
  process.env["DATABASE_PASSWORD"] = "secret";
  client = createClient(server.url, { logger: loggerWith({}) });
  mkdirSync(join(app, "node_modules"), { recursive: true });
  symlinkSync(root, join(app, "node_modules/quorumq"));
  symlinkSync(join(root, "node_modules/tsx"), join(app, "node_modules/tsx"));
});

after(async () => {
  await client.close();
  server.signal("SIGKILL");
  await server.ended;
  directory.remove();
});

for (const kind of ["thread", "process"] as const) {
  describe(`a handler in a ${kind}`, { timeout: 300_000 }, () => {
    let worker: Worker;
    const enqueue = (action: string, options = {}) =>
      client.tasks.enqueue(`in-${kind}`, action, { maxAttempts: 1, ...options });
    const run = async (action: string, options = {}) => (await enqueue(action, options)).result();
    const exceptionOf = async (action: string, options = {}) => {
      const handle = await enqueue(action, options);
      await assert.rejects(handle.result());
      return (await handle.get()).exception;
    };
    const where = () => run("where") as Promise<{ place: string; env: NodeJS.ProcessEnv }>;
    before(() => {
      worker = client.createWorker({ tasks: [definitions[kind]], concurrency: 2 });
      return worker.start();
    });
    after(() => worker.stop({ graceSeconds: 0 }));

    test("runs elsewhere, without the worker's secrets, and its sandbox is reused", async () => {
      const { place, env } = await where();
      assert.notEqual(place, `${process.pid} 0`);
      assert.deepEqual([env["DATABASE_PASSWORD"], env["GIVEN"]], [undefined, "yes"]);
      assert.equal((await where()).place, place);
    });

    test("reports progress, log lines and heartbeats", async () => {
      const line = logged("from inside");
      const handle = await enqueue("report");
      assert.equal(await handle.result(), 1);
      const fields = { taskId: handle.id, queue: `in-${kind}`, attempt: 1, part: 1 };
      assert.deepEqual(await line, { ...fields, unclonable: undefined });
      assert.equal((await client.tasks.getLog(handle.id)).lines[0]?.text, "a line");
    });

    test("writes output, inside and outside steps, and fails beyond its bound", async () => {
      const texts: string[] = [];
      for await (const { text } of (await enqueue("write")).output()) texts.push(text);
      assert.deepEqual(texts, ["a", "b", "c", "d"]);
      await assert.rejects(run("flood", { maxAttempts: 5 }), /output of a task holds at most/u);
    });

    test("logs the failure of a step that the handler catches", async () => {
      const line = logged('attempt 1 of the step "parse" failed: no total: no lines');
      await run("recover");
      const { err } = (await line) as { err: Error };
      assert.match(err.stack ?? "", /parseInvoice/u);
    });

    test("its errors keep their class, stack, causes and effect", async () => {
      const { type, stack = "", causes } = (await exceptionOf("throw")) ?? {};
      assert.deepEqual([type, causes?.[0]?.type], ["TypeError", "RangeError"]);
      assert.match(stack, /parseInvoice .*sandbox-child\.mjs:\d+/u);
      await assert.rejects(run("fail", { maxAttempts: 5 }), { state: "failed" });
      assert.equal(await run("retry", { maxAttempts: 2, backoffSeconds: "1h" }), 2);
    });

    test("an exit, an uncaught error or the memory limit fails only that attempt", async () => {
      assert.equal((await exceptionOf("exit"))?.message, "the sandbox exited with code 3");
      assert.equal((await exceptionOf("uncaught"))?.message, "no total");
      for (const action of kind === "thread" ? ["heap"] : ["heap", "buffers"]) {
        assert.match((await exceptionOf(action))?.message ?? "", /out of memory .* is 64/u);
      }
      await where();
    });

    test("is killed at its time limit", async () => {
      assert.equal((await exceptionOf("spin", { timeLimitSeconds: 0.1 }))?.type, "TimeoutError");
    });

    test("does not hold up other tasks, and is killed on a cancel and after the grace period", async () => {
      const spin = async () => {
        const spinning = logged("spinning");
        const handle = await enqueue("spin");
        await spinning;
        return handle;
      };
      const [canceled, returned] = [await spin(), await spin()];
      await canceled.cancel();
      // This needs the slot of the canceled task.
      await where();
      await worker.stop({ graceSeconds: 0 });
      const plain = client.createWorker({
        queues: [`in-${kind}`],
        handler: (task) => task.attempt,
      });
      await plain.start();
      assert.equal(await returned.result(), 1);
      await plain.stop();
    });
  });
}

test("a sandbox and its programs end when the worker is killed", { timeout: 60_000 }, async () => {
  await client.tasks.enqueue("in-process", "spinWithChild");
  const args = [fileURLToPath(module), server.url];
  const worker = spawn(process.execPath, args, { stdio: ["ignore", "pipe", "inherit"] });
  const [line] = await once(worker.stdout, "data");
  worker.kill("SIGKILL");
  for (const pid of String(line).trim().split(" ")) while (isRunning(pid)) await setTimeout(20);
});

/** A zombie, which remains in a container without an init process, has ended too. */
function isRunning(pid: string): boolean {
  try {
    return !/\) Z /u.test(readFileSync(`/proc/${pid}/stat`, "utf8"));
  } catch {
    return false;
  }
}

/** Writes a module into a program that has the package installed, and imports it. */
function load(name: string, text: string): Promise<Record<string, TaskDefinition>> {
  writeFileSync(join(app, name), text);
  return import(pathToFileURL(join(app, name)).href);
}

test("the example in the reference counts primes", async () => {
  const example = new DocumentBlocks("src/docs/reference/workers.md").take("js", "countPrimes");
  const countPrimes = (await load("primes.mjs", example))["countPrimes"] as TaskDefinition;
  await client.createWorker({ tasks: [countPrimes] }).start();
  assert.equal(await (await client.tasks.enqueue(countPrimes, { below: 100 })).result(), 25);
});

test("a worker does not start if a sandbox cannot load its definition", async () => {
  const sandbox = { kind: "thread", module } as const;
  const worker = client.createWorker({
    tasks: [{ ...definitions.thread, name: "other", sandbox }],
  });
  await assert.rejects(worker.start(), /cannot load .* does not export the definition of other/u);
});

test("sandboxes load CommonJS, and TypeScript through the worker's loader", async () => {
  const define = (format: string, location: string) =>
    `["thread", "process"].map((kind) => defineTask({
      name: "${format}-" + kind, sandbox: { kind, module: ${location} }, handler: () => kind }))`;
  const files = {
    "tasks.cjs": `const { defineTask } = require("quorumq");
      exports.tasks = ${define("cjs", "__filename")};`,
    "tasks.mts": `import { defineTask } from "quorumq";
      export enum Unerasable { a }
      export const tasks = ${define("ts", "import.meta.url")};`,
    "main.mjs": `import { createClient } from "quorumq";
      import common from "./tasks.cjs";
      import * as typed from "./tasks.mts";
      const tasks = [...common.tasks, ...typed.tasks];
      const client = createClient(process.argv[2]);
      await client.createWorker({ tasks }).start();
      for (const task of tasks) console.log(await (await client.tasks.enqueue(task, 1)).result());
      await client.close();`,
  };
  for (const [name, text] of Object.entries(files)) writeFileSync(join(app, name), text);
  const args = ["--import", "tsx", "main.mjs", server.url];
  const options = { cwd: app, timeout: 100_000 };
  const { stdout } = await promisify(execFile)(process.execPath, args, options);
  assert.equal(stdout, "thread\nprocess\nthread\nprocess\n");
});
