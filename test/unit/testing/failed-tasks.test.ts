/** The state `failed` with its three reasons, through a whole node on virtual time. */
import { deepEqual, equal, match, rejects } from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { type FailureReason, failureReasons } from "../../../src/common/base/task/state.ts";
import { createTestServer, type TestServerOptions } from "../../../src/testing/index.ts";

const queue = "q";

async function start(t: TestContext, options: TestServerOptions = {}) {
  const server = await createTestServer(options);
  t.after(server.close);
  const { tasks, workers } = server.client;

  /** Creates a task whose payload is the reason, and makes it fail for that reason. */
  async function fail(reason: FailureReason): Promise<string> {
    const limits = reason === "out_of_attempts" ? { maxAttempts: 1 } : { maxCrashes: 1 };
    const { id } = await tasks.enqueue(queue, reason, limits);
    const claimed = await workers.claim({ queues: [queue], leaseSeconds: 1 });
    equal(claimed?.id, id);
    const settle = { leaseToken: claimed.leaseToken, error: "broken" };
    if (reason === "permanent") await workers.fail(id, settle);
    if (reason === "out_of_attempts") equal((await workers.nack(id, settle)).state, "failed");
    await server.advance("5s");
    return id;
  }

  async function failForEachReason(): Promise<void> {
    for (const reason of failureReasons) await fail(reason);
  }

  async function payloadsIn(state: "failed" | "ready", name = queue): Promise<unknown[]> {
    const { items } = await tasks.list({ queue: name, state });
    return items.map(({ payload }) => payload).sort();
  }

  return { ...server, fail, failForEachReason, payloadsIn };
}

for (const failureReason of failureReasons) {
  const others = failureReasons.filter((one) => one !== failureReason).sort();

  test(`${failureReason} is reported, and selects its tasks in lists and counts`, async (t) => {
    const { client, failForEachReason } = await start(t);
    await failForEachReason();
    await client.tasks.enqueue(queue, "ready");
    for (const order of ["oldest", "newest"] as const) {
      const { items } = await client.tasks.list({ failureReason, order });
      deepEqual(
        items.map((task) => [task.payload, task.state, task.failureReason]),
        [[failureReason, "failed", failureReason]],
      );
    }
    equal((await client.tasks.count({ failureReason })).count, 1);
    equal((await client.tasks.count({ failureReason, state: "ready" })).count, 0);
  });

  test(`${failureReason} selects its tasks in a retry, which clears the reason`, async (t) => {
    const { client, failForEachReason, payloadsIn } = await start(t);
    await failForEachReason();
    await client.queues.retry(queue, { failureReason });
    deepEqual(await payloadsIn("failed"), others);
    const { items } = await client.tasks.list({ state: "ready" });
    deepEqual(
      items.map((task) => [task.payload, task.attempts, task.failureReason]),
      [[failureReason, 0, undefined]],
    );
  });

  test(`${failureReason} selects its tasks in a purge and in a bulk action`, async (t) => {
    const { client, fail, failForEachReason, payloadsIn } = await start(t);
    await failForEachReason();
    await client.queues.purge(queue, { failureReason });
    deepEqual(await payloadsIn("failed"), others);
    await fail(failureReason);
    await client.tasks.change({ action: "retry", failureReason });
    deepEqual(await payloadsIn("ready"), [failureReason]);
  });

  test(`a task that failed as ${failureReason} has the retention of failed tasks`, async (t) => {
    const retention = { doneSeconds: "1d", failedSeconds: "14d" };
    const { client, advance, fail } = await start(t, { settings: { retention } });
    const id = await fail(failureReason);
    await advance("13d");
    await rejects(client.tasks.handle(queue, id).result(), { state: "failed", failureReason });
    await advance("2d");
    await rejects(client.tasks.get(id), { code: "not_found" });
  });
}

test("a retry without a filter selects every failed task, and no canceled one", async (t) => {
  const { client, failForEachReason, payloadsIn } = await start(t);
  await failForEachReason();
  await (await client.tasks.enqueue(queue, "canceled")).cancel();
  await client.queues.retry(queue);
  deepEqual(await payloadsIn("ready"), failureReasons.toSorted());
});

test("a dead-letter queue receives a copy of every failed task", async (t) => {
  const { client, failForEachReason, payloadsIn } = await start(t);
  await client.queues.set(queue, { deadLetterQueue: "letters" });
  await failForEachReason();
  deepEqual(await payloadsIn("ready", "letters"), failureReasons.toSorted());
});

test("every failed task counts against the quota", async (t) => {
  const { url, failForEachReason } = await start(t, { settings: { tenants: { tasks: 3 } } });
  await failForEachReason();
  const response = await fetch(`${url}/v1/tasks`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ queue, payload: 1 }),
  });
  match(await response.text(), /rate_limited/u);
});

test("a bulk retry by filter leaves canceled tasks, like the retry of a queue", async (t) => {
  const { client, fail, payloadsIn } = await start(t);
  await fail("permanent");
  await (await client.tasks.enqueue(queue, "canceled")).cancel();
  await client.tasks.change({ action: "retry", queue });
  deepEqual(await payloadsIn("ready"), ["permanent"]);
});

test("a bulk delete leaves a task that is no longer in the selected state", async (t) => {
  const { client, fail, payloadsIn } = await start(t);
  const ids = [await fail("permanent"), await fail("crashed")];
  await client.queues.retry(queue, { failureReason: "crashed" });
  deepEqual(await client.tasks.change({ action: "delete", ids, state: "failed" }), { changed: 1 });
  deepEqual(await payloadsIn("ready"), ["crashed"]);
});

test("a retry logs nothing for tasks that finished outside its range", async (t) => {
  const { client, failForEachReason } = await start(t);
  await failForEachReason();
  const applied = async () => (await client.cluster.getRaftStatus()).groups[0]?.appliedIndex;
  const before = await applied();
  equal((await client.queues.retry(queue, { to: "2001-01-01T00:00:00Z", limit: 1 })).retried, 0);
  equal(await applied(), before);
});
