/** A definition holds for every producer, through a whole node on virtual time. */
import { deepEqual, equal, rejects, throws } from "node:assert/strict";
import { once } from "node:events";
import { type TestContext, test } from "node:test";
import { z } from "zod";
import { defineTask } from "../../../src/clients/typescript/index.ts";
import { createTestServer, type TestServerOptions } from "../../../src/testing/index.ts";

async function start(t: TestContext, options: TestServerOptions = {}) {
  const server = await createTestServer(options);
  t.after(server.close);
  return server;
}

function fail(): never {
  throw new Error("no response");
}

test("the options hold for a task that was created by name before the first worker", async (t) => {
  const { client, advance } = await start(t);
  const handle = await client.tasks.enqueue("payouts", {});
  const contract = defineTask({ name: "payouts", options: { maxAttempts: 1 } });
  await client.createWorker({ tasks: [contract.implement({ handler: fail })] }).start();
  await advance("1h");
  const { state, attempts } = await handle.get();
  deepEqual([state, attempts], ["failed", 1]);
});

test("the constants of an options function hold for every producer", async (t) => {
  const { client, advance } = await start(t);
  const payouts = defineTask({
    name: "payouts",
    payload: z.object({ user: z.object({ id: z.string(), tier: z.string() }) }),
    options: ({ user }) => ({
      idempotencyKey: `pay:${user.id.toLowerCase()}`,
      maxAttempts: user.tier === "gold" ? 3 : 1,
    }),
    handler: fail,
  });
  const handles = [
    await client.tasks.enqueue("payouts", { user: { id: "a", tier: "none" } }),
    await client.tasks.enqueue(payouts, { user: { id: "b", tier: "none" } }),
    await client.tasks.enqueue(payouts, { user: { id: "c", tier: "gold" } }),
  ];
  await client.createWorker({ tasks: [payouts] }).start();
  await advance("1h");
  const tasks = await Promise.all(handles.map((handle) => handle.get()));
  deepEqual(
    tasks.map(({ attempts }) => attempts),
    [1, 1, 3],
  );
});

test("the time limit reaches the worker, whatever an old producer sends", async (t) => {
  const slow = defineTask({
    name: "slow",
    options: { maxAttempts: 1, timeLimitSeconds: 5 },
    async handler(_, { abortSignal }) {
      await once(abortSignal, "abort");
      return String(abortSignal.reason.message);
    },
  });
  const { client, advance } = await start(t, { tasks: [slow], idleSeconds: 0.01 });
  const old = defineTask({ name: "slow", options: { timeLimitSeconds: 900 } });
  const handles = [
    await client.tasks.enqueue("slow", {}),
    await client.tasks.enqueue(old, {}),
    await client.tasks.enqueue(old, {}, { timeLimitSeconds: 7 }),
  ];
  await advance("10s");
  const results = await Promise.all(handles.map((handle) => handle.result()));
  deepEqual(
    results.map((text) => /\d+/u.exec(String(text))?.[0]),
    ["5", "5", "7"],
  );
});

test("a call beats an override, which beats the producer's copy of the definition", async (t) => {
  const { client, advance } = await start(t);
  const options = { maxAttempts: 2, backoffPolicy: "fixed", backoffSeconds: "1h" } as const;
  const job = defineTask({ name: "job", options });
  await client.createWorker({ queues: ["job"], handler: fail }).start();
  const attemptsAfter = async (time: string, own = {}) => {
    const handle = await client.tasks.enqueue(job, {}, own);
    await advance(time as "1m");
    return (await handle.get()).attempts;
  };
  deepEqual([await attemptsAfter("59m"), await attemptsAfter("1d")], [1, 2]);
  await client.queues.set("job", { maxAttempts: 4, backoffSeconds: 1 });
  equal(await attemptsAfter("1m"), 4);
  equal(await attemptsAfter("1m", { backoffSeconds: "1h" }), 1);
  equal(await attemptsAfter("1m", { maxAttempts: 3 }), 3);
});

test("a queue is ordered before the first task of an ordered definition", async (t) => {
  const { client } = await start(t);
  const post = defineTask({
    name: "ledger",
    payload: z.object({ account: z.string() }),
    options: { fairnessKey: ({ account }) => account },
    queue: { ordered: true },
  });
  await Promise.all([1, 2].map(() => client.tasks.enqueue(post, { account: "a" })));
  equal((await client.queues.getSettings("ledger")).ordered, true);
  await rejects(client.tasks.enqueue("ledger", { account: "a" }), { field: "fairnessKey" });
});

test("what would not hold for every producer or worker is refused", async (t) => {
  const { client } = await start(t);
  const payload = z.object({ vip: z.boolean() });
  const derived = [
    defineTask({ name: "a", payload, options: ({ vip }) => ({ maxAttempts: vip ? 9 : 1 }) }),
    defineTask({ name: "a", payload, options: async () => ({ maxAttempts: 1 }) }),
  ];
  for (const task of derived)
    await rejects(client.tasks.enqueue(task, { vip: true }), /maxAttempts: must be a constant/u);
  throws(() => defineTask({ name: "a", queue: { order: true } as never }), /queue.order: unknown/u);
});

test("a schedule whose payload has a computed default is refused", async (t) => {
  const { client } = await start(t);
  const timing = { everySeconds: 60 };
  const publish = (compute: () => number) => {
    const payload = z.object({ n: z.number().default(compute) });
    const task = defineTask({ name: "report", payload, schedules: { often: timing } });
    return [client.definitions.publish([task]), client.schedules.set("own", task.with({}), timing)];
  };
  const refusal = { field: "payload.n", message: /has a computed default/u };
  const calls = [...publish(Math.random), ...publish(Date.now)];
  await Promise.all(calls.map((call) => rejects(call, refusal)));
  await Promise.all(publish(() => 7));
});
