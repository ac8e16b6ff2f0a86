/** A worker whose token lacks a scope reports that, and goes on with its other tasks. */
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { createClient, type Worker } from "../../../../src/clients/typescript/index.ts";
import { code, endpoint, errors, results, server, start, workers } from "./worker-harness.ts";

/** Turns a stall into a failure. */
const bounded = { timeout: 10_000 };

const nextLoss = (worker: Worker) =>
  new Promise((resolve) => worker.once("lost", ({ error }) => resolve(error.code)));

test("a denied nack is not repeated, and the worker keeps claiming", bounded, async () => {
  server.rejectSettles.set("nack", "permission_denied");
  const worker = await start((task) => assert.equal(task.json(), 2), { concurrency: 1 });
  server.addTask("mail", "1");
  assert.equal(await nextLoss(worker), "permission_denied");
  for (let i = 0; i < 3; i++) server.addTask("mail", "2");
  await server.until(() => results().length === 3);
  assert.equal(server.settlesOf("nack").length, 1);
});

test("a last attempt whose heartbeat is denied frees its slot unstarted", bounded, async () => {
  server.rejectSettles.set("heartbeat", "permission_denied");
  const started: unknown[] = [];
  const worker = await start((task) => started.push(task.json()), { concurrency: 1 });
  server.addTask("mail", "1", { attempts: 1, max_attempts: 1 });
  assert.equal(await nextLoss(worker), "permission_denied");
  server.addTask("mail", "2");
  await server.until(() => results().length === 1);
  assert.deepEqual(started, [2]);
});

test("a denied heartbeat rejects its caller, and is reported once", bounded, async () => {
  server.rejectSettles.set("heartbeat", "permission_denied");
  const codes: unknown[] = [];
  await start(async (_, { heartbeat }) => {
    for (let i = 0; i < 2; i++) codes.push(await heartbeat().catch(code));
  });
  server.addTask("mail", "1");
  await server.until(() => results().length === 1);
  assert.deepEqual(codes, ["permission_denied", "permission_denied"]);
  assert.deepEqual(errors, [{ code: "permission_denied", taskId: undefined }]);
});

function nextErrorLine(t: TestContext): Promise<unknown> {
  return new Promise((resolve) => t.mock.method(process.stderr, "write", resolve));
}

for (const kind of ["result_batch", "nack", "heartbeat"]) {
  test(`without a listener, a denied ${kind} is written to standard error`, bounded, async (t) => {
    server.rejectSettles.set(kind, "permission_denied");
    const worker = createClient({ grpc: endpoint }).createWorker({
      queues: ["mail"],
      handler(_, { log }) {
        log("sent with a heartbeat");
        assert.notEqual(kind, "nack");
      },
    });
    workers.push(worker);
    await worker.start();
    const line = nextErrorLine(t);
    server.addTask("mail", "1");
    assert.match(String(await line), /^quorumq: .*refused/u);
  });
}

test("an internal error does not turn a result into a failure", bounded, async () => {
  server.rejectSettles.set("result_batch", "internal");
  const worker = await start(() => 1);
  server.addTask("mail", "1");
  assert.equal(await nextLoss(worker), "internal");
  assert.deepEqual(
    results().map(({ status }) => status),
    ["COMPLETED", "COMPLETED"],
  );
});
