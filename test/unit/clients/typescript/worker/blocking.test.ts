/** Handlers that block the event loop. Moving `effects.nowMs` passes time without any timer. */
import assert from "node:assert/strict";
import { test } from "node:test";
import {
  code,
  effects,
  manualHandler,
  nextIteration,
  results,
  server,
  start,
} from "../worker-harness.ts";

function beatsOf(task: { readonly id: string } | undefined) {
  return server.settlesOf("heartbeat").filter((beat) => beat.task_id === task?.id);
}

/** Sends the tasks in one frame, as the response to the first Ready. */
async function deliver(tasks: readonly object[], frame: object = {}): Promise<{ id: string }[]> {
  await server.until(() => server.readys.length === 1);
  const all = tasks.map((more, i) => {
    const id = `01890a5d-ac96-774b-bcce-f0000000000${i}`;
    return { id, command: "mail", attempts: 1, lease_token: 7, ...more };
  });
  server.sendToWorkers({ task_batch: { tasks: all, ...frame } });
  return all;
}

test("a handler that blocks for longer than the initial lease keeps its task", async () => {
  const work = manualHandler();
  await start(work.handler, { leaseSeconds: 300, manual: true });
  const task = server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  effects.nowMs += 290_000;
  effects.advance(0);
  await server.until(() => beatsOf(task).length === 1);
  assert.deepEqual(work.aborted, []);
  work.open();
  await server.until(() => results().length === 1);
});

test("a handler that blocks for longer than its lease loses the task, and the error says why", async () => {
  const work = manualHandler();
  await start(work.handler, { leaseSeconds: 300, manual: true });
  server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  effects.nowMs += 301_000;
  effects.advance(0);
  assert.match(String(work.aborted[0]), /this process was blocked for 300 s/u);
});

test("a worker that is not blocked gives up an initial lease that it cannot extend", async () => {
  const work = manualHandler();
  server.holdAcks = true;
  await start(work.handler, { leaseSeconds: 300, manual: true });
  server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  effects.advance(30_000);
  assert.equal(code(work.aborted[0]), "lease_lost");
});

for (const [kind, options] of Object.entries({
  sibling: { concurrency: 2 },
  prefetched: { concurrency: 1, prefetch: 1 },
})) {
  test(`after a handler has blocked, a ${kind} task starts only with a renewed lease`, async () => {
    const renewalsAtStart: number[] = [];
    const handler = () => {
      renewalsAtStart.push(server.settlesOf("heartbeat").length);
      effects.nowMs += 200_000;
    };
    await start(handler, { ...options, leaseSeconds: 300, manual: true });
    await deliver([{}, {}]);
    await server.until(() => results().length === 2);
    assert.equal(renewalsAtStart[0], 0);
    assert.ok((renewalsAtStart[1] ?? 0) > 0);
  });
}

test("the result of a handler that has blocked is sent before the next one can block", async () => {
  const handler = () => {
    effects.nowMs += 200_000;
  };
  await start(handler, { concurrency: 2, leaseSeconds: 300, manual: true });
  await deliver([{}, {}]);
  await server.until(() => results().length === 2);
  assert.deepEqual(
    server.settles.map(({ kind }) => kind),
    ["result_batch", "heartbeat", "result_batch"],
  );
});

test("a task that arrived while the worker was blocked does not start if its lease is gone", async () => {
  let starts = 0;
  const worker = await start(() => void starts++, { manual: true });
  const lost = new Promise((resolve) => worker.once("lost", resolve));
  await server.until(() => server.readys.length === 1);
  server.rejectSettles.set("heartbeat", "lease_lost");
  effects.nowMs += 35_000;
  server.addTask("mail", "1");
  await lost;
  assert.equal(starts, 0);
});

test("a frame that asks for a receipt gets one", async () => {
  await start(() => undefined);
  await deliver([{}], { needs_receipt: true });
  await server.until(() => results().length === 1);
  assert.equal(server.settles[0]?.kind, "receipt");
});

test("without leaseSeconds, each lease is renewed to the length that the server states", async () => {
  const work = manualHandler();
  await start(work.handler, { manual: true });
  const [long, short] = await deliver([{ full_lease_ms: 3_600_000 }, { full_lease_ms: 3_000 }]);
  while (work.running < 2) await nextIteration();
  effects.advance(1_000);
  await server.until(() => server.settlesOf("heartbeat").length === 2);
  assert.equal(server.readys[0].lease_seconds, 0);
  assert.deepEqual([beatsOf(long)[0].extend_seconds, beatsOf(short)[0].extend_seconds], [3600, 3]);
});

test("a progress report does not shorten the lease that the handler asked for", async () => {
  const work = manualHandler();
  await start(
    async (task, context) => {
      await context.heartbeat("1h");
      task.progress(0.5);
      await work.handler(task, context);
    },
    { leaseSeconds: 60, manual: true },
  );
  const task = server.addTask("mail", "1");
  while (work.running < 1) await nextIteration();
  effects.advance(2_000);
  await server.until(() => beatsOf(task).length === 2);
  assert.ok(beatsOf(task)[1].extend_seconds >= 3598);
});
