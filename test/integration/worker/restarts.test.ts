/** The tasks of a worker whose process ends. Their leases would last for five minutes. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { after, before, describe, type TestContext, test } from "node:test";
import { fileURLToPath } from "node:url";
import { type Client, createClient } from "../../../src/clients/typescript/index.ts";
import { freePorts, makeDirectory, type Server, startServer } from "../process.ts";

const directory = makeDirectory();
const program = fileURLToPath(new URL("restart-child.mjs", import.meta.url));
let server: Server;
let client: Client;

before(async () => {
  server = await startServer(directory.path, {}, await freePorts());
  client = createClient(server.url);
});

after(async () => {
  await client.close();
  server.signal("SIGKILL");
  await server.ended;
  directory.remove();
});

/** Starts a worker process, and waits until it runs a task. */
async function begin(t: TestContext, queue: string, reaction: string, maxAttempts = 5) {
  const options = { maxAttempts, backoffPolicy: "fixed", backoffSeconds: 0.1 } as const;
  const handle = await client.tasks.enqueue(queue, {}, options);
  const child = spawn(process.execPath, [program, server.url, queue, reaction]);
  t.after(() => child.kill("SIGKILL"));
  const exited = once(child, "exit");
  await once(child.stdout, "data");
  return { handle, child, exited };
}

/** Starts a worker whose result is the number of the attempt. */
function succeed(queue: string, options: { readonly workerId?: string } = {}) {
  return client
    .createWorker({ queues: [queue], handler: (task) => task.attempt, ...options })
    .start();
}

describe("a restarted worker", { timeout: 25_000, concurrency: true }, () => {
  for (const signal of ["SIGTERM", "SIGINT"] as const) {
    test(`hands its task to any worker on ${signal} without a listener, and dies of it`, async (t) => {
      const { handle, child, exited } = await begin(t, signal, "none");
      child.kill(signal);
      assert.deepEqual(await exited, [null, signal]);
      await succeed(signal, { workerId: "on another machine" });
      assert.equal(await handle.result(), 1);
    });
  }

  for (const reaction of ["close", "exit", "last"]) {
    test(`uses no attempt if the listener "${reaction}" has not let the handler finish`, async (t) => {
      const { handle, child, exited } = await begin(t, reaction, reaction);
      child.kill("SIGTERM");
      if (reaction === "close") await once(child.stdout, "data").then(() => child.kill("SIGKILL"));
      await exited;
      await succeed(reaction);
      assert.equal(await handle.result(), 1);
    });
  }

  test("leaves a living worker its task, and counts the attempt once that has crashed", async (t) => {
    const { handle, child } = await begin(t, "crash", "none");
    child.kill("SIGSTOP");
    await succeed("crash");
    await assert.rejects(handle.result({ timeoutMs: 1000 }), { code: "timeout" });
    child.kill("SIGKILL");
    assert.equal(await handle.result(), 2);
  });

  test("does not start a task with a single attempt again", async (t) => {
    const { handle, child, exited } = await begin(t, "single", "none", 1);
    child.kill("SIGTERM");
    assert.deepEqual(await exited, [null, "SIGTERM"]);
    await succeed("single");
    await assert.rejects(handle.result(), { state: "failed" });
  });
});
