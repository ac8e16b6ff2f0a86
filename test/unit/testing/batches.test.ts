/** `client.batches`, against the test kit. */
import { deepEqual, equal, rejects } from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { z } from "zod";
import {
  type Client,
  createClient,
  defineTask,
  FailTask,
} from "../../../src/clients/typescript/index.ts";
import { createTestServer, type TestServerOptions } from "../../../src/testing/index.ts";

async function start(t: TestContext, options: TestServerOptions = {}) {
  const seen = { reports: [] as unknown[] };
  const double = defineTask({
    name: "double",
    payload: z.number(),
    handler(n) {
      return 2 * n;
    },
  });
  const report = defineTask({
    name: "report",
    handler: (payload, { task }) => void seen.reports.push([payload, task.followsBatch]),
  });
  const server = await createTestServer({ tasks: [double, report], ...options });
  t.after(server.close);
  return { ...server, double, report, seen };
}

test("a batch is filled from arrays and iterables, and `drain` runs its follow-up", async (t) => {
  const { client, drain, double, report, seen } = await start(t);
  const batch = await client.batches.create({ id: "b", onSuccess: report.with("done") });
  await batch.add([double.with(1), { queue: "double", payload: 2 }]);
  await batch.add(new Set([double.with(3)]));
  const source = (async function* () {
    yield double.with(4);
  })();
  for await (const outcome of batch.add(source)) equal(outcome.kind, "created");
  await batch.close();
  await drain();
  deepEqual(seen.reports, [["done", "b"]]);
  const results: unknown[] = [];
  for await (const { result } of batch.results({ limit: 3 })) results.push(result);
  deepEqual(results.sort(), [2, 4, 6, 8]);
  await rejects(batch.add([double.with(5)]), { code: "batch_closed" });
  equal((await client.batches.create({ id: "b" })).duplicate, true);
  await batch.delete();
  deepEqual((await client.batches.list()).items, []);
});

test("`wait` drains the server, and says why a batch cannot finish", async (t) => {
  const { client, double } = await start(t, { idleSeconds: 0.01 });
  const batch = await client.batches.create();
  await batch.add([double.with(1)]);
  await rejects(batch.wait(), { code: "timeout", message: /is open: call close\(\) first/u });
  await batch.add([double.with(2)]);
  await batch.close();
  equal((await batch.wait()).state, "completed");
});

/** Unlike failed tasks, canceled ones free their place in the quota. @returns their number */
async function cancelAll(client: Client, queue: string): Promise<number> {
  return (await client.tasks.change({ action: "cancel", queue })).changed;
}

test("a retry of more tasks than the quota allows proceeds as they finish", async (t) => {
  const { client, drain, advance, double, report, seen } = await start(t, {
    // The follow-up task counts too.
    settings: { tenants: { tasks: 3 } },
  });
  const batch = await client.batches.create({ onSuccess: report.with(1) });
  for (let n = 2; n < 7; n++) {
    await batch.add([double.with(n)]);
    await cancelAll(client, "double");
  }
  await batch.close();
  await client.queues.pause("double");
  await batch.retry();
  await drain();
  const { counts } = await batch.get();
  deepEqual([counts.ready, counts.canceled], [2, 3]);
  await client.queues.resume("double");
  await advance("10s");
  deepEqual([(await batch.get()).state, seen.reports.length], ["completed", 1]);
});

for (const [perCall, others] of [
  [8, 0],
  [12, 7],
  [12, 11],
  [6, 12],
] as const) {
  test(`a retry stays within the quota: blocks of ${perCall}, ${others} other tasks`, async (t) => {
    const { client, url, advance } = await start(t, {
      settings: { tenants: { tasks: 12 } },
    });
    const batch = await client.batches.create();
    for (let added = 0; added < 24; added += perCall) {
      // The kit's client gives each task an idempotency key, and so a block of its own.
      const tasks = Array(perCall).fill({ queue: "double", payload: 2, batchId: batch.id });
      const headers = { "content-type": "application/json" };
      const body = JSON.stringify({ tasks });
      await (await fetch(`${url}/v1/tasks/bulk`, { method: "POST", headers, body })).text();
      await cancelAll(client, "double");
    }
    await batch.close();
    for (let i = 0; i < others; i++) await client.tasks.enqueue("other", i);
    await client.queues.pause("double");
    equal((await batch.retry()).pending, "retry");
    await advance("2s");
    const { counts, pending } = await batch.get();
    deepEqual([counts.ready, pending], [12 - others, "retry"]);
    // The tasks are canceled again, and must not be retried twice when the retry continues in their block.
    if (others === 12) await client.queues.purge("other", { states: ["ready"] });
    let retried = 0;
    for (let round = 0; round < 30; round++) {
      retried += await cancelAll(client, "double");
      await advance("2s");
    }
    const after = await batch.get();
    deepEqual([after.state, after.pending, retried], ["failed", undefined, 24]);
  });
}

for (const failsAgain of [false, true]) {
  test(`a retry proceeds if its failed tasks fill the quota (one fails again: ${failsAgain})`, async (t) => {
    const runs: number[] = [];
    const job = defineTask({
      name: "job",
      payload: z.number(),
      options: { maxAttempts: 1 },
      handler(n) {
        const isFirst = !runs.includes(n);
        runs.push(n);
        if (isFirst && n === 2) throw new FailTask("failed");
        if ((isFirst && n > 2) || (failsAgain && n === 4)) throw new Error("failed");
      },
    });
    const settings = { tenants: { tasks: 3 } };
    const { client, drain, advance } = await start(t, { tasks: [job], settings });
    const batch = await client.batches.create();
    for (let n = 0; n < 5; n++) {
      await batch.add([job.with(n)]);
      await (n < 2 ? cancelAll(client, "job") : advance(1));
    }
    await batch.close();
    await drain();
    await client.queues.pause("job");
    await batch.retry();
    await advance("2s");
    const { counts } = await batch.get();
    deepEqual([counts.ready, counts.canceled], [3, 2]);
    await client.queues.resume("job");
    await advance("10s");
    const { state, pending } = await batch.get();
    deepEqual([state, pending, runs.length], [failsAgain ? "failed" : "completed", undefined, 8]);
  });
}

test("`add` rejects a task of another batch, and fields that only the server sets", async (t) => {
  const { client, double } = await start(t);
  const batch = await client.batches.create({ id: "b" });
  const other = { batchId: "other" };
  const bound = defineTask({ name: "bound", options: other });
  const expected = { code: "invalid_argument", message: /^batchId: must be "b" or unset/u };
  for (const task of [double.with(1, other), { queue: "q", payload: 1, ...other }, bound.with(1)]) {
    await rejects(batch.add([task]), expected);
    await rejects(batch.add(new Set([task])), expected);
  }
  for (const name of ["followsBatch", "parentId"]) {
    const message = `${name}: only the server sets it`;
    await rejects(batch.add([{ queue: "q", payload: 1, [name]: "b" }]), { message });
  }
  await batch.add([double.with(1, { batchId: "b" })]);
  equal((await batch.get()).total, 1);
});

test("a client for several clusters does not guess the cluster of a batch", async () => {
  const clusters = ["east", "west"].map((name) => ({ name, url: "http://127.0.0.1:9" }));
  const client = createClient({ clusters });
  const expected = { code: "invalid_argument", message: /client\.clusters/u };
  await rejects(client.tasks.enqueue("q", 1, { batchId: "b" }), expected);
  await client.close();
});
