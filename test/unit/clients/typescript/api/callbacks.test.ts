/** The functions that an application passes for settings and options may be asynchronous. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { defineTask } from "../../../../../src/clients/typescript/index.ts";
import { createTestServer } from "../../../../../src/testing/index.ts";

test("update awaits its function, and changes nothing unless that returns settings", async (t) => {
  const server = await createTestServer();
  t.after(server.close);
  const { queues, limits } = server.client;
  await queues.set("a", { ordered: true });
  await limits.set("a", { concurrency: 1 });
  await queues.update("a", async (current) => ({ ...current, maxAttempts: 2 }));
  await limits.update("a", async (current) => ({ ...current, keyConcurrency: 1 }));
  for (const change of [() => undefined, async () => null, { maxAttempts: 3 }] as never[]) {
    const error = { code: "invalid_argument", message: /^change: must /u };
    await assert.rejects(queues.update("a", change), error);
    await assert.rejects(limits.update("a", change), error);
  }
  const [queue, limit] = [await queues.getSettings("a"), await limits.get("a")];
  assert.deepEqual([queue.ordered, queue.maxAttempts], [true, 2]);
  assert.deepEqual([limit.concurrency, limit.keyConcurrency], [1, 1]);
});

test("the options of a definition may come from an asynchronous function", async (t) => {
  const server = await createTestServer();
  t.after(server.close);
  const { tasks, workflows } = server.client;
  const job = defineTask({ name: "job", options: async () => ({ cost: 7 }) });
  await tasks.enqueue(job, 1);
  await tasks.enqueue(job, 2, { priority: 1 });
  await tasks.enqueueMany([job.with(3)]);
  await workflows.create({ tasks: { a: job.with(4) } });
  const costs = (await server.enqueued(job)).map(({ cost }) => cost);
  assert.deepEqual(costs, [7, 7, 7, 7]);
});
