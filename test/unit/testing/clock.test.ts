/** What a test and its handlers see while time advances. */
import { deepEqual, equal, rejects } from "node:assert/strict";
import { test } from "node:test";
import { defineTask } from "../../../src/clients/typescript/index.ts";
import { createTestServer, runHandler } from "../../../src/testing/index.ts";
import { sandboxedClock } from "./sandboxed-clock.ts";

const startAt = "2030-01-01T00:00:00.000Z";

const trial = defineTask({
  name: "trial",
  async handler(_, { step, now }) {
    const begun = await step.run("begin", () => now().toISOString());
    await step.sleep("wait", "14d");
    return [begun, now().toISOString()];
  },
});
const times = [startAt, "2030-01-15T00:00:00.000Z"];

test("a handler's clock moves with the server, and its result outlasts a year", async (t) => {
  const { client, advance, close } = await createTestServer({ tasks: [trial], startAt });
  t.after(close);
  const handle = await client.tasks.enqueue(trial, {});
  await advance("365d");
  deepEqual(await handle.result(), times);
});

test("without a server, the clock moves with the handler's sleeps", async () => {
  deepEqual(await runHandler(trial, {}, { startAt }), times);
  await rejects(runHandler(trial, {}, { startAt: "soon" }), { field: "startAt" });
});

test("a retention that the test has set still ends", async (t) => {
  const job = defineTask({
    name: "job",
    options: { maxAttempts: 1 },
    handler: (fails) => (fails ? Promise.reject(new Error("no")) : 1),
  });
  const settings = { retention: { doneSeconds: "1d" } };
  const { client, advance, enqueued, close } = await createTestServer({ tasks: [job], settings });
  t.after(close);
  await client.tasks.enqueue(job, false);
  await client.tasks.enqueue(job, true, { failedRetentionSeconds: "1d" });
  const kept = await client.tasks.enqueue(job, true);
  await advance("30d");
  equal((await enqueued(job)).map(({ id }) => id).join(), kept.id);
});

test("a sandbox has the server's clock too", async (t) => {
  const { client, advance, close } = await createTestServer({ startAt });
  t.after(close);
  await client.createWorker({ tasks: [sandboxedClock] }).start();
  const handle = await client.tasks.enqueue(sandboxedClock, {}, { delaySeconds: "14d" });
  await advance("30d");
  equal(await handle.result(), times[1]);
});
