/** The worker's part in limits: it confirms revoked leases, and keeps slots for limited tasks. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { effects, manualHandler, nextIteration, results, server, start } from "./worker-harness.ts";

const abandoned = () => server.settlesOf("abandon").map((one) => [one.task_id, one.lease_token]);
const asked = () => server.readys.map(({ count, free_slots }) => [count, free_slots]);

function wireTask(n: number, more: object = {}) {
  const id = `01890a5d-ac96-774b-bcce-${String(n).padStart(12, "0")}`;
  return { id, command: "mail", attempts: 1, max_attempts: 5, lease_token: 4096, ...more };
}

test("a revoked lease is confirmed when its handler ends, or at once if none started", async () => {
  const manual = manualHandler();
  const [running, buffered] = [server.addTask("mail", "1"), server.addTask("mail", "2")];
  const worker = await start(manual.handler, { concurrency: 1, prefetch: 1 });
  await new Promise((resolve) => worker.once("started", resolve));
  server.cancel(running);
  server.cancel(buffered);
  await server.until(() => abandoned().length > 0);
  assert.deepEqual(abandoned(), [[buffered.id, buffered.lease_token]]);
  manual.open();
  await server.until(() => abandoned().length > 1);
  assert.deepEqual(abandoned()[1], [running.id, running.lease_token]);
  assert.deepEqual(results(), []);
});

test("a canceled child is released if it has not started", async () => {
  const manual = manualHandler();
  const [, waiting] = [server.addTask("mail", "1"), server.addTask("mail", "2")];
  const worker = await start(manual.handler, { concurrency: 1, prefetch: 1 });
  await new Promise((resolve) => worker.once("started", resolve));
  server.cancel(waiting, true);
  await server.until(() => server.settlesOf("release").length > 0);
  manual.open();
  await server.until(() => results().length > 0);
  assert.equal(results().length, 1);
});

test("a lease whose heartbeat was rejected is confirmed too", async () => {
  server.rejectSettles.set("heartbeat", "lease_lost");
  const task = server.addTask("mail", "1");
  await start((_, context) => context.heartbeat());
  await server.until(() => abandoned().length > 0);
  assert.deepEqual(abandoned(), [[task.id, task.lease_token]]);
});

test("while limited tasks wait, the worker claims only into free slots", async () => {
  const manual = manualHandler();
  await start(manual.handler, { concurrency: 1, prefetch: 3 });
  await server.until(() => server.readys.length === 1);
  server.sendToWorkers({ task_batch: { tasks: [wireTask(1)] } });
  await server.until(() => server.readys.length === 2);
  server.sendToWorkers({ task_batch: { tasks: [], needs_slots: true } });
  manual.open();
  await server.until(() => server.readys.length === 3);
  server.sendToWorkers({ task_batch: { tasks: [wireTask(2)] } });
  await server.until(() => server.readys.length === 4);
  assert.deepEqual(asked(), [
    [4, 1],
    [3, 0],
    [1, 1],
    [3, 0],
  ]);
});

test("a first task that awaits its confirmation keeps its slot from buffered tasks", async () => {
  const started: string[] = [];
  await start(({ id }) => void started.push(id), { concurrency: 1, prefetch: 3 });
  await server.until(() => server.readys.length === 1);
  const tasks = [wireTask(1, { max_attempts: 1 }), wireTask(2)];
  server.sendToWorkers({ task_batch: { tasks } });
  await server.until(() => results().length === 2);
  assert.deepEqual(
    started,
    tasks.map(({ id }) => id),
  );
});

const released = () => server.settlesOf("release").map((one) => one.task_id);

/** Returns a worker that runs the first of these tasks, and has the others in its buffer. */
async function buffer(tasks: readonly object[]) {
  const manual = manualHandler();
  const worker = await start(
    (task, context) => (task.id === wireTask(1).id ? manual.handler(task, context) : undefined),
    { concurrency: 1, prefetch: tasks.length - 1 },
  );
  await server.until(() => server.readys.length === 1);
  const started = new Promise((resolve) => worker.once("started", resolve));
  server.sendToWorkers({ task_batch: { tasks } });
  await started;
  return { manual, worker };
}

test("a recall releases the unstarted tasks of its queues, and the buffer is not refilled at once", async () => {
  const tasks = [1, 2, 3].map((n) => wireTask(n, n === 2 ? { max_attempts: 1 } : {}));
  const other = wireTask(4, { command: "other" });
  const { manual, worker } = await buffer([...tasks, other]);
  const events: string[] = [];
  worker.on("abandoned", ({ task }) => events.push(task.id));
  server.sendToWorkers({ recall: { queues: ["mail"] } });
  await server.until(() => released().length === 2);
  manual.open();
  await server.until(() => results().length === 2 && server.readys.length === 2);
  const unstarted = [wireTask(2).id, wireTask(3).id];
  assert.deepEqual([released().sort(), events.sort()], [unstarted, unstarted]);
  assert.deepEqual(
    results().map((one) => one.task_id),
    [wireTask(1).id, other.id],
  );
  assert.deepEqual(asked()[1], [1, 1]);
});

test("a new stream releases the fixed buffer, which it could not recall", async () => {
  const { manual } = await buffer([wireTask(1), wireTask(2)]);
  server.reset();
  await server.until(() => released().length === 1);
  assert.deepEqual(released(), [wireTask(2).id]);
  manual.open();
});

test("a lost suspect that ignores its signal runs alone, but only for the grace period", async () => {
  const manual = manualHandler();
  await start(manual.handler, { manual: true });
  await server.until(() => server.readys.length === 1);
  server.sendToWorkers({ task_batch: { tasks: [wireTask(1)], is_suspect: true } });
  while (manual.running < 1) await nextIteration();
  server.sendToWorkers({ cancel: { task_id: wireTask(1).id, lease_token: 4096 } });
  while (manual.aborted.length < 1) await nextIteration();
  // A Ready would arrive before another worker has connected.
  const other = await start(manual.handler, { concurrency: 1 });
  await server.until(() => server.readys.length >= 2);
  await other.stop();
  assert.equal(server.readys[1].count, 1);
  effects.advance(10_000);
  await server.until(() => server.readys.length === 3);
  assert.deepEqual(
    server.readys.map(({ count }) => count),
    [10, 1, 9],
  );
});
