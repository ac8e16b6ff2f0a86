import assert from "node:assert/strict";
import { test } from "node:test";
import {
  createClient,
  FailTask,
  QuorumQError,
  RetryTask,
} from "../../../../src/clients/typescript/index.ts";
import {
  effects,
  errors,
  manualHandler,
  nextIteration,
  results,
  server,
  start,
} from "./worker-harness.ts";

test("stop before the first connection causes no unhandled rejection if start is not awaited", async () => {
  const nowhere = "127.0.0.1:1";
  const clusters = [
    { name: "east", url: `http://${nowhere}`, grpc: nowhere },
    { name: "west", url: `http://${nowhere}`, grpc: nowhere },
  ];
  for (const client of [createClient({ grpc: nowhere }), createClient({ clusters })]) {
    const worker = client.createWorker({ queues: ["mail"], handler: () => undefined });
    // The runner fails a test that leaves an unhandled rejection.
    void worker.start();
    await worker.stop();
    await nextIteration();
  }
});

test("an invalid grace period falls back to the default of 20 s", async () => {
  const { aborted, handler, open } = manualHandler();
  const worker = await start(handler, { manual: true });
  server.addTask("mail", "1");
  await server.until(() => server.readys.length === 2);
  const stopped = worker.stop({ graceSeconds: -1 });
  effects.advance(19_999);
  assert.equal(aborted.length, 0);
  effects.advance(1);
  assert.equal(aborted.length, 1);
  open();
  await stopped;
});

test("hello asks that leases outlive the connection, and that the client can follow the leader", async () => {
  await start(() => undefined, { workerId: "w1" });
  const { worker_id, release_on_close, follow_leader } = server.hellos[0];
  assert.deepEqual([worker_id, release_on_close, follow_leader], ["w1", false, true]);
});

test("the return value of a handler is the result, sent with the lease token of its claim", async () => {
  await start((task) => ({ got: task.json(), attempt: task.attempt }));
  const task = server.addTask("mail", '{"a":1}');
  await server.until(() => results().length === 1);
  const [result] = results();
  assert.equal(result.task_id, task.id);
  assert.equal(result.lease_token, task.lease_token);
  assert.equal(result.status, "COMPLETED");
  assert.equal(result.result_json.toString(), '{"got":{"a":1},"attempt":1}');
});

test("a handler without a return value completes without a result", async () => {
  await start(() => undefined);
  server.addTask("mail", "1");
  await server.until(() => results().length === 1);
  assert.equal(results()[0].result_json.length, 0);
});

test("the first Ready requests all free slots, and the next one the slots that were freed", async () => {
  const work = manualHandler();
  await start(work.handler, { concurrency: 5, leaseSeconds: 20 });
  await server.until(() => server.readys.length === 1);
  const [first] = server.readys;
  assert.deepEqual([first.commands, first.lease_seconds, first.count], [["mail"], 20, 5]);
  server.addTask("mail", "1");
  await server.until(() => server.readys.length === 2);
  assert.equal(server.readys[1].count, 4);
});

test("a full worker requests nothing until a slot is freed", async () => {
  const work = manualHandler();
  await start(work.handler, { concurrency: 2 });
  server.addTask("mail", "1");
  await server.until(() => server.readys.length === 2);
  server.addTask("mail", "2");
  while (work.running < 2) await nextIteration();
  work.open();
  await server.until(() => server.readys.length === 3);
  assert.equal(server.readys[2].count, 2);
});

test("prefetched tasks wait for a handler, in order", async () => {
  const seen: string[] = [];
  const work = manualHandler();
  await start(
    (task, context) => {
      seen.push(task.payload.toString());
      return work.handler(task, context);
    },
    { concurrency: 1, prefetch: 2 },
  );
  await server.until(() => server.readys.length === 1);
  for (const payload of ["1", "2", "3"]) server.addTask("mail", payload);
  await server.until(() => server.readys.length >= 2);
  while (seen.length < 3) {
    assert.ok(work.running <= 1);
    work.open();
    await nextIteration();
  }
  assert.deepEqual(seen, ["1", "2", "3"]);
  work.open();
});

test("no Ready is sent while one is outstanding, even if slots are freed", async () => {
  const work = manualHandler();
  await start(work.handler, { concurrency: 3 });
  for (let i = 1; i <= 3; i++) {
    await server.until(() => server.readys.length >= i);
    server.addTask("mail", "1");
    while (work.running < 1) await nextIteration();
    await server.until(() => server.readys.length >= i + 1);
    work.open();
    await server.until(() => results().length === i);
  }
  assert.equal(server.readysAtOnce, 1);
});

test("results in one event-loop iteration share a frame", async () => {
  const work = manualHandler();
  await start(work.handler, { concurrency: 3 });
  await server.until(() => server.readys.length === 1);
  for (let i = 0; i < 3; i++) server.addTask("mail", String(i));
  while (work.running < 3) await nextIteration();
  work.open();
  await server.until(() => results().length === 3);
  assert.equal(server.settlesOf("result_batch").length, 1);
});

test("a thrown error becomes a nack with its message, delayed by the backoff policy", async () => {
  await start(() => {
    throw new Error("smtp down");
  });
  const task = server.addTask("mail", "1");
  await server.until(() => server.settlesOf("nack").length === 1);
  const [nack] = server.settlesOf("nack");
  assert.deepEqual(
    [nack.task_id, nack.reason, nack.delay_seconds, nack.immediate, nack.lease_token],
    [task.id, "smtp down", 0, false, task.lease_token],
  );
});

test("RetryTask sets the delay; 0 means at once", async () => {
  await start((task) => {
    throw new RetryTask("later", { delaySeconds: Number(task.json()) });
  });
  server.addTask("mail", "2.5");
  await server.until(() => server.settlesOf("nack").length === 1);
  server.addTask("mail", "0");
  await server.until(() => server.settlesOf("nack").length === 2);
  const [parts, now] = server.settlesOf("nack");
  assert.deepEqual([parts.delay_seconds, parts.immediate], [3, false]);
  assert.deepEqual([now.delay_seconds, now.immediate], [0, true]);
});

test("FailTask fails the task permanently, with a result if given", async () => {
  await start(() => {
    throw new FailTask("no such account", { result: { account: 7 } });
  });
  server.addTask("mail", "1");
  await server.until(() => results().length === 1);
  const [result] = results();
  assert.deepEqual([result.status, result.error], ["FAILED", "no such account"]);
  assert.equal(result.result_json.toString(), '{"account":7}');
});

const circular: Record<string, unknown> = {};
circular["self"] = circular;
const unstorable: readonly (readonly [string, unknown, RegExp])[] = [
  ["an instance of a class", { paid: new WeakMap() }, /cannot be stored: result\.paid/u],
  ["an object that contains itself", circular, /cannot be stored: .*circular/u],
  ["more than a message holds", "x".repeat(9_000_000), /cannot be stored: .*9000002 bytes/u],
  ["a function", () => 1, /cannot be stored: .*a function/u],
  [
    "an object whose getter throws",
    {
      get total() {
        throw new Error("detached");
      },
    },
    /cannot be stored: .*detached/u,
  ],
];

for (const [what, value, reason] of unstorable) {
  test(`a handler that returns ${what} fails its task, which is not retried`, async () => {
    const reported: unknown[] = [];
    const worker = await start(() => value);
    worker.on("failed", ({ error }) => reported.push(error));
    const task = server.addTask("mail", "1");
    await server.until(() => results().length === 1);
    const [result] = results();
    assert.deepEqual([result.task_id, result.status], [task.id, "FAILED"]);
    assert.match(result.error, reason);
    while (reported.length === 0) await nextIteration();
    assert.ok(reported[0] instanceof QuorumQError);
    assert.equal(errors[0]?.taskId, task.id);
    assert.equal(server.settlesOf("nack").length, 0);
  });
}

test("a handler's context keeps its properties when it is copied or extended", async () => {
  await start((_task, context) => {
    const copies: (typeof context)[] = [
      { ...context },
      Object.create(context),
      new Proxy(context, {}),
    ];
    return copies.map(
      ({ abortSignal: signal, logger }) =>
        signal === context.abortSignal && logger === context.logger,
    );
  });
  server.addTask("mail", "1");
  await server.until(() => results().length === 1);
  assert.equal(results()[0].result_json.toString(), "[true,true,true]");
});

test("a worker lets other work run between large tasks, and starts them all in order", async () => {
  const started: string[] = [];
  for (const letter of "abcd") server.addTask("mail", letter.repeat(600_000));
  let startedAtOnce = 0;
  const handler = ({ payload }: { payload: Buffer }) => {
    if (started.push(payload.toString("latin1", 0, 1)) > 1) return;
    process.nextTick(() => {
      startedAtOnce = started.length;
    });
  };
  await start(handler, { concurrency: 4 });
  await server.until(() => results().length === 4);
  assert.deepEqual([started.join(""), startedAtOnce], ["abcd", 2]);
});
