/** What a worker does about texts, queues and requests that the server rejects. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { errorOfAttempt } from "../../../../../src/clients/typescript/http/request.ts";
import { createClient, defineTask, FailTask } from "../../../../../src/clients/typescript/index.ts";
import { createTestServer } from "../../../../../src/testing/index.ts";
import { closeServers, json, listen, taskBody, taskId } from "../http-server.ts";

afterEach(closeServers);

test("errors, progress and log lines with unpaired surrogates are stored", async (t) => {
  const texts = ["hi 😀".slice(0, 4), `a${"😀".repeat(600)}`];
  const job = defineTask({
    name: "job",
    options: { maxAttempts: 1 },
    handler: ({ i, isFinal }: { i: number; isFinal: boolean }, { log, progress }) => {
      const text = texts[i] as string;
      log(text);
      progress(0.5, text);
      throw isFinal ? new FailTask(text) : new Error(text);
    },
  });
  const server = await createTestServer({ tasks: [job] });
  t.after(server.close);
  for (const [i, expected] of ["hi \ufffd", `a${"😀".repeat(511)}`].entries()) {
    for (const isFinal of [false, true]) {
      const handle = await server.client.tasks.enqueue(job, { i, isFinal });
      await server.drain();
      const { failureReason, error, exception } = await handle.get();
      assert.deepEqual(
        [failureReason, error],
        [isFinal ? "permanent" : "out_of_attempts", expected],
      );
      assert.ok(exception?.stack);
      const log = JSON.stringify(await server.client.tasks.getLog(handle.id));
      assert.ok(log.includes(expected.slice(0, 999)));
    }
  }
});

test("a result that the server rejects does not fail the others in its batch", async (t) => {
  const job = defineTask({ name: "job", handler: (text: string) => JSON.parse(text) as unknown });
  const server = await createTestServer({ tasks: [job] });
  t.after(server.close);
  const results = ["1", '{"__proto__":1}', '"\\ud83d"', "2"];
  await server.client.tasks.enqueueMany(results.map((text) => job.with(text)));
  await server.drain();
  const states = new Map((await server.enqueued(job)).map((task) => [task.payload, task.state]));
  assert.deepEqual(
    ["1", '{"__proto__":1}', "2"].map((text) => states.get(text)),
    ["completed", "failed", "completed"],
  );
});

test("a nack whose content is rejected is replaced by a plain one, once", async () => {
  const tasks = [{ ...taskBody, leaseToken: "1", leaseUntil: "2026-01-02T04:04:05.006Z" }];
  const node = await listen(({ url = "" }, response) => {
    if (url === "/v1/identity") json(response, 200, { roles: ["worker"] });
    else if (url.endsWith("/nack")) json(response, 400, { code: "invalid_argument", error: "no" });
    else if (url.endsWith("/heartbeat")) json(response, 200, {});
    else if (tasks.length > 0) json(response, 200, { tasks: tasks.splice(0) });
  });
  // The scripted server has no list of nodes of its own.
  node.server.prependListener("request", (request) => {
    if (request.url === "/v1/cluster/nodes") request.url = "/heartbeat";
  });
  const client = createClient(node.url, { transport: "http", discover: false });
  const worker = client.createWorker({ handler: () => Promise.reject(new Error("é!")) });
  const lost = new Promise((resolve) => worker.once("lost", resolve));
  await worker.start();
  await lost;
  await client.close();
  const nacks = node.seen.filter(({ path }) => path === `/v1/tasks/${taskId}/nack`);
  assert.deepEqual(
    nacks.slice(1).map(({ body }) => body),
    [{ leaseToken: "1", error: "?!" }],
  );
});

test("a worker does not start if its token forbids one of its queues", async () => {
  const identity = { roles: ["worker"], queues: ["mail"] };
  const { url } = await listen((_, response) => json(response, 200, identity));
  for (const options of [{ transport: "http" }, { grpc: "127.0.0.1:1" }] as const) {
    const client = createClient(url, { token: "a", ...options });
    const worker = client.createWorker({ queues: ["mail", "other"], handler: () => 1 });
    const message = "the token does not allow queue other";
    await assert.rejects(worker.start(), { code: "permission_denied", message });
    await client.close();
  }
});

test("the rejection of a TLS port says what to do", () => {
  const response = { status: 400, body: null, base: "http://a:1", etag: null, retryAfterMs: 0 };
  assert.match(errorOfAttempt({ kind: "responded", ...response }).message, /https:\/\//u);
});
