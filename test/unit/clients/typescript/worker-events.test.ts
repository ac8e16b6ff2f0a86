/** The events that a worker emits about its tasks and its connection. */
import assert from "node:assert/strict";
import { test } from "node:test";
import {
  type ClientLogger,
  FailTask,
  PostponeTask,
  type TaskContext,
  type Worker,
  type WorkerEvents,
} from "../../../../src/clients/typescript/index.ts";
import { code, effects, manualHandler, nextIteration, server, start } from "./worker-harness.ts";

type Reported = [event: keyof WorkerEvents, about: unknown];

const taskEvents = [
  "claimed",
  "started",
  "completed",
  "failed",
  "retried",
  "abandoned",
  "lost",
  "canceled",
] as const;

/** Collects every task event, in order, with the task's payload. */
function listenTo(worker: Worker): Reported[] {
  const reported: Reported[] = [];
  for (const name of taskEvents) {
    worker.on(name, ({ task }) => reported.push([name, task.json()]));
  }
  worker.on("stopped", () => reported.push(["stopped", null]));
  return reported;
}

async function until(condition: () => boolean): Promise<void> {
  while (!condition()) await nextIteration();
}

test("a task emits events when it arrives, starts and is acknowledged", async () => {
  server.holdAcks = true;
  const worker = await start(() => ({ ok: true }));
  const reported = listenTo(worker);
  const results: unknown[] = [];
  worker.on("completed", ({ result, durationMs }) => results.push(result, durationMs >= 0));
  server.addTask("mail", "1");
  await server.until(() => server.settlesOf("result_batch").length === 1);
  assert.deepEqual(reported, [
    ["claimed", 1],
    ["started", 1],
  ]);
  server.holdAcks = false;
  server.reset();
  await until(() => reported.length === 3);
  assert.deepEqual(reported[2], ["completed", 1]);
  assert.deepEqual(results, [{ ok: true }, true]);
});

test("each outcome has its event, with the error that the handler threw", async () => {
  const worker = await start(
    (task) => {
      const error = task.json() === 1 ? new FailTask("for good") : new Error("for now");
      throw error;
    },
    { concurrency: 1 },
  );
  const reported = listenTo(worker);
  const ends: unknown[] = [];
  worker.on("failed", ({ error, failureReason }) => ends.push(String(error), failureReason));
  worker.on("retried", ({ error, delayMs }) => ends.push(String(error), delayMs));
  server.addTask("mail", "1");
  await until(() => reported.some(([name]) => name === "failed"));
  server.nackAck = { applied_delay_ms: 2500 };
  server.addTask("mail", "2");
  await until(() => reported.some(([name]) => name === "retried"));
  server.nackAck = { dlq: true };
  server.addTask("mail", "3");
  await until(() => reported.filter(([name]) => name === "failed").length === 2);
  server.nackAck = { canceled: true };
  server.addTask("mail", "4");
  await until(() => reported.some(([name]) => name === "canceled"));
  assert.deepEqual(ends, [
    "FailTask: for good",
    "permanent",
    "Error: for now",
    2500,
    "Error: for now",
    "out_of_attempts",
  ]);
});

test("a lost, canceled or returned task has only that event", async () => {
  const work = manualHandler();
  const worker = await start(work.handler, { concurrency: 3 });
  server.rejectSettles.set("result_batch", "lease_lost");
  const reported = listenTo(worker);
  server.addTask("mail", "1");
  await until(() => work.running === 1);
  const canceled = server.addTask("mail", "2");
  await until(() => work.running === 2);
  server.cancel(canceled);
  await until(() => reported.some(([name]) => name === "canceled"));
  work.open();
  await until(() => reported.some(([name]) => name === "lost"));
  server.addTask("mail", "3");
  await until(() => work.running === 1);
  const stopped = worker.stop({ graceSeconds: 0 });
  await until(() => work.aborted.length === 2);
  work.open();
  await stopped;
  const ends = reported.filter(([name]) => name !== "claimed" && name !== "started");
  assert.deepEqual(ends, [
    ["canceled", 2],
    ["lost", 1],
    ["abandoned", 3],
    ["stopped", null],
  ]);
});

test("drained is emitted once when the worker is idle for a while", async () => {
  const work = manualHandler();
  const worker = await start(work.handler, { manual: true, concurrency: 2 });
  let drained = 0;
  worker.on("drained", () => drained++);
  await server.until(() => server.readys.length === 1);
  effects.advance(99);
  assert.equal(drained, 0);
  server.addTask("mail", "1");
  await until(() => work.running === 1);
  await server.until(() => server.readys.length === 2);
  effects.advance(1_000);
  assert.equal(drained, 0, "a task is held");
  work.open();
  await server.until(() => server.settlesOf("result_batch").length === 1);
  await nextIteration();
  await until(() => {
    effects.advance(100);
    return drained > 0;
  });
  effects.advance(10_000);
  assert.equal(drained, 1);
});

test("a postponed task is reported as postponed, and its nack does not count as an attempt", async () => {
  const worker = await start(() => {
    throw new PostponeTask("rate limit", { delaySeconds: 2.5 });
  });
  const reported: unknown[] = [];
  worker.on("postponed", ({ error, delayMs }) => reported.push(String(error), delayMs));
  server.nackAck = { applied_delay_ms: 3000 };
  server.addTask("mail", "1");
  await until(() => reported.length > 0);
  const [nack] = server.settlesOf("nack");
  assert.deepEqual([nack.delay_seconds, nack.immediate, nack.postpone], [3, false, true]);
  assert.deepEqual(reported, ["PostponeTask: rate limit", 3000]);
});

test("a handler that exceeds its time limit is reported and soon loses its slot", async () => {
  const work = manualHandler();
  const limit = { concurrency: 1, timeLimitSeconds: 5 };
  const worker = await start(work.handler, { manual: true, ...limit });
  const reported: unknown[] = [];
  worker.on("timedOut", ({ task, timeLimitSeconds }) =>
    reported.push(task.json(), timeLimitSeconds),
  );
  worker.on("retried", ({ error }) => reported.push(String(error)));
  server.addTask("mail", "1");
  await until(() => work.running === 1);
  server.addTask("mail", "2", { time_limit_seconds: 60 });
  effects.advance(4_999);
  assert.deepEqual([reported, work.aborted], [[], []]);
  effects.advance(1);
  assert.equal(code(work.aborted[0]), "timeout");
  assert.equal(server.settlesOf("nack").length, 0, "it may still end by itself");
  effects.advance(2_000);
  await server.until(() => server.settlesOf("nack").length === 1);
  assert.equal(server.settlesOf("nack")[0].reason, "exceeded its time limit of 5 s");
  await until(() => work.running === 2);
  effects.advance(20_000);
  assert.equal(work.aborted.length, 1, "the task's own limit counts first");
  work.open();
  await until(() => reported.length === 3);
  assert.deepEqual(reported, [1, 5, "QuorumQError: exceeded its time limit of 5 s"]);
  await server.until(() => server.settlesOf("result_batch").length === 1);
});

test("connections and nodes are reported", async () => {
  const worker = await start(() => 1);
  const reported: unknown[] = [];
  worker.on("connected", ({ nodeId }) => reported.push(nodeId));
  worker.on("disconnected", ({ error }) => reported.push(error.code));
  worker.on("error", ({ error, taskId }) => reported.push(`error ${error.code} ${taskId}`));
  worker.on("cluster", ({ nodes }) => reported.push(nodes.map(({ id }) => id).join()));
  server.sendNodes([{ id: "n1" }, { id: "n2" }]);
  await until(() => reported.length === 1);
  server.reset();
  await until(() => reported.length === 5);
  assert.deepEqual(reported, ["n1,n2", "draining", "error draining undefined", "n1", ""]);
});

test("a listener can be removed, and one that throws affects no other", async () => {
  const worker = await start(() => 1);
  const seen: string[] = [];
  const uncaught: unknown[] = [];
  const handlers = process.listeners("uncaughtException");
  process.removeAllListeners("uncaughtException");
  process.once("uncaughtException", (error) => uncaught.push(error));
  const gone = (): void => void seen.push("gone");
  worker.on("claimed", gone).off("claimed", gone);
  worker.once("claimed", () => {
    seen.push("once");
    throw new Error("a listener's own");
  });
  worker.on("completed", ({ task }) => seen.push(String(task.json())));
  server.addTask("mail", "1");
  await until(() => seen.length === 2);
  server.addTask("mail", "2");
  await until(() => seen.length === 3);
  for (const handler of handlers) process.on("uncaughtException", handler);
  assert.deepEqual(seen, ["once", "1", "2"]);
  assert.equal(String(uncaught[0]), "Error: a listener's own");
});

test("stop works inside a listener too", async () => {
  const worker = await start(() => 1);
  const stopped = new Promise<void>((resolve) => {
    worker.once("completed", () => resolve(worker.stop()));
  });
  server.addTask("mail", "1");
  await stopped;
  await assert.rejects(worker.start(), (error) => code(error) === "closed");
});

test("the logger gets the error of each failed attempt, and of no other", async () => {
  const lines: unknown[] = [];
  const at = (level: string) => (fields: object, text: string) => {
    if ("err" in fields) lines.push([level, text, fields]);
  };
  const [debug, info, warn, error] = [at("debug"), at("info"), at("warn"), at("error")];
  const logger: ClientLogger = { debug, info, warn, error, child: () => logger };
  const thrown = [
    new PostponeTask("later", { delaySeconds: 1 }),
    new TypeError("a"),
    new Error("b"),
    new FailTask("c"),
  ];
  let runs = 0;
  await start(() => Promise.reject(thrown[runs++]), { logger });
  const fields: object[] = [];
  for (const [i, err] of thrown.entries()) {
    const { id } = server.addTask("mail", "1", { max_attempts: i === 2 ? 1 : 5 });
    fields.push({ err, taskId: id, queue: "mail", attempt: 1 });
    await until(() => runs > i);
  }
  await until(() => lines.length >= 3);
  assert.deepEqual(lines, [
    ["warn", "attempt failed: a", fields[1]],
    ["error", "task failed: b", fields[2]],
    ["error", "task failed: c", fields[3]],
  ]);
});

test("a handler gets its task's logger and trace", async () => {
  const lines: object[] = [];
  const logger = (bound: object): ClientLogger => {
    const line = (fields: object, text: string) => void lines.push({ ...bound, ...fields, text });
    const child = (more: object) => logger({ ...bound, ...more });
    return { debug: line, info: line, warn: line, error: line, child };
  };
  const traces: TaskContext["trace"][] = [];
  await start(
    (_task, context) => {
      context.logger.info({ step: 1 }, "at work");
      traces.push(context.trace);
    },
    { logger: logger({ app: "a" }) },
  );
  const task = server.addTask("mail", "1", { trace_parent: "00-1-2-01", trace_state: "a=b" });
  await until(() => traces.length === 1);
  server.addTask("mail", "2");
  await until(() => traces.length === 2);
  assert.deepEqual(traces, [{ traceParent: "00-1-2-01", traceState: "a=b" }, {}]);
  assert.deepEqual(
    lines.find((line) => "step" in line),
    { app: "a", taskId: task.id, queue: "mail", attempt: 1, step: 1, text: "at work" },
  );
  assert.ok(
    lines.some((line) => "nodeId" in line),
    "the SDK's own lines go there, too",
  );
});
