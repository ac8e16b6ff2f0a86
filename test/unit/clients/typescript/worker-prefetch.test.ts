/** What a worker does with the tasks that it has prefetched by itself. */
import assert from "node:assert/strict";
import { test } from "node:test";
import type { Worker, WorkerOptions } from "../../../../src/clients/typescript/index.ts";
import {
  effects,
  errors,
  manualHandler,
  nextIteration,
  results,
  server,
  start,
} from "./worker-harness.ts";

const released = () => server.settlesOf("release").map((one) => one.task_id);
const reported = () => server.settlesOf("start").map((one) => one.count);

/** Answers the outstanding Ready in full, 10 ms after it was sent. */
async function answer(readys: number, payload = Buffer.from("1")) {
  await server.until(() => server.readys.length === readys);
  effects.advance(10);
  const tasks = Array.from({ length: server.readys.at(-1).count }, (_, i) => {
    const id = `01890a5d-ac96-774b-bcce-${String(readys * 100 + i).padStart(12, "0")}`;
    return { id, command: "mail", payload, attempts: 1, lease_token: 4096 };
  });
  server.sendToWorkers({ task_batch: { tasks } });
  return tasks;
}

/** Resolves once the worker has read everything that the server has sent. */
function ackedSoFar(worker: Worker): Promise<unknown> {
  server.sendNodes([]);
  return new Promise((resolve) => worker.once("cluster", resolve));
}

/** Returns a worker whose ninth Ready is outstanding. Its handlers stall once `stall` is called. */
async function warmUp(options: Partial<WorkerOptions> = {}, payloadBytes = 1) {
  const manual = manualHandler();
  let stalls = false;
  const worker = await start(
    (task, context) => (stalls ? manual.handler(task, context) : undefined),
    {
      concurrency: 2,
      manual: true,
      ...options,
    },
  );
  for (let readys = 1; readys <= 8; readys++) await answer(readys, Buffer.alloc(payloadBytes, "1"));
  await server.until(() => server.readys.length === 9);
  const claimed: string[] = [];
  worker.on("claimed", ({ task }) => claimed.push(task.id));
  /** Delivers two tasks that stall, and returns the two in the buffer. */
  const stall = async () => {
    stalls = true;
    const started = new Promise((resolve) => worker.once("started", resolve));
    const tasks = await answer(9);
    await started;
    return tasks.slice(2);
  };
  return { worker, manual, claimed, stall };
}

test("short handlers double the claim, whose results are sent together", async () => {
  await warmUp();
  const { count, free_slots, reports_starts } = server.readys[8];
  assert.deepEqual([count, free_slots, reports_starts], [4, 2, true]);
  const tasks = await answer(9);
  await server.until(() => server.readys.length === 10);
  const [report, batch] = server.settles.slice(-2);
  assert.deepEqual([report?.kind, report?.message.count], ["start", 4]);
  assert.equal(batch?.message.results.length, 4);
  assert.deepEqual(
    results()
      .slice(-4)
      .map((one) => one.task_id),
    tasks.map(({ id }) => id),
  );
  assert.equal(server.readys[9].count, 4);
});

test("a refused start releases the buffer at once", async () => {
  const { claimed, stall } = await warmUp();
  const buffered = (await stall()).map(({ id }) => id);
  server.sendToWorkers({ start_ack: { count: 0 } });
  await server.until(() => released().length === 2);
  assert.deepEqual([released(), claimed.filter((id) => buffered.includes(id))], [buffered, []]);
});

for (const options of [{ prefetch: 0 }, { concurrency: 1 }]) {
  test(`nothing is prefetched with ${JSON.stringify(options)}`, async () => {
    await warmUp(options);
    assert.ok(server.readys.every(({ prefetches }) => !prefetches));
  });
}

for (const [payloadBytes, count] of [
  [32 * 1024, 4],
  [32 * 1024 + 1, 2],
]) {
  test(`after payloads of ${payloadBytes} bytes, two slots claim ${count} tasks`, async () => {
    await warmUp({}, payloadBytes);
    assert.equal(server.readys[8].count, count);
  });
}

for (const cause of ["an election", "a lost stream"]) {
  test(`a release is repeated after ${cause}`, async () => {
    const { worker, stall } = await warmUp();
    const ids = (await stall()).map(({ id }) => id);
    if (cause === "an election") server.rejectSettles.set("release", "no_leader");
    else server.holdAcks = true;
    effects.advance(200);
    await server.until(() => released().length === 2);
    server.rejectSettles.clear();
    server.holdAcks = false;
    if (cause === "an election") await ackedSoFar(worker);
    else {
      server.reset();
      await new Promise((resolve) => worker.once("disconnected", resolve));
    }
    await nextIteration();
    effects.advance(500);
    await server.until(() => released().length === 4);
    assert.deepEqual(released(), [...ids, ...ids]);
  });
}

test("a release that the node has anticipated is no error", async () => {
  const { worker, stall } = await warmUp();
  await stall();
  server.rejectSettles.set("release", "lease_lost");
  effects.advance(200);
  await server.until(() => released().length === 2);
  await ackedSoFar(worker);
  assert.deepEqual(errors, []);
});

test("behind stalled handlers, tasks are released after 200 ms, and the prefetch ends", async () => {
  const { manual, claimed, stall } = await warmUp();
  const buffered = await stall();
  effects.advance(200);
  await server.until(() => released().length === 2);
  assert.deepEqual(
    released(),
    buffered.map(({ id }) => id),
  );
  manual.open();
  await server.until(() => server.readys.length === 10);
  assert.equal(server.readys[9].prefetches, false);
  assert.deepEqual([claimed.length, reported()], [2, []]);
});

for (const cause of ["a blocked event loop", "a cancellation", "a stop", "a new stream"]) {
  test(`after ${cause}, buffered tasks are released and never start`, async () => {
    const { worker, manual, claimed, stall } = await warmUp();
    const buffered = await stall();
    if (cause === "a blocked event loop") {
      effects.nowMs += 200;
      manual.open();
    } else if (cause === "a cancellation") server.cancel(buffered[1] as (typeof buffered)[number]);
    else if (cause === "a stop") void worker.stop();
    else {
      worker.once("disconnected", () => setImmediate(() => effects.advance(150)));
      server.reset();
    }
    await server.until(() => released().length === 2);
    assert.deepEqual(
      released(),
      buffered.map(({ id }) => id),
    );
    assert.deepEqual([claimed.length, reported()], [2, []]);
  });
}

for (const cause of ["200 ms", "a blocked event loop", "a stop"]) {
  test(`without a confirmation, no buffered task starts, and results leave after ${cause}`, async () => {
    const { worker, claimed } = await warmUp();
    server.confirmsStarts = false;
    const ids = (await answer(9)).map(({ id }) => id);
    await server.until(() => reported().length === 1);
    if (cause === "200 ms") effects.advance(200);
    else if (cause === "a stop") void worker.stop();
    else {
      effects.nowMs += 200;
      server.sendToWorkers({ start_ack: { count: 4 } });
    }
    await server.until(() => results().at(-1).task_id === ids[1]);
    assert.deepEqual([claimed, released()], [ids.slice(0, 2), ids.slice(2)]);
  });
}
