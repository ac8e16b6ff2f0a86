/** BullMQ's rules hold for native workers: a `Queue` adds the jobs, and the SDK claims them. */
import { deepEqual, equal, rejects } from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { Queue } from "bullmq";
import { createBackendFactory } from "../../../../../src/clients/bullmq/index.ts";
import { createTestServer } from "../../../../../src/testing/index.ts";

async function start(t: TestContext) {
  const server = await createTestServer();
  const queue = new Queue("q", { connection: {} }, createBackendFactory(server.url));
  t.after(async () => {
    await queue.close();
    await server.close();
  });
  await queue.waitUntilReady();
  const { client, advance } = server;
  const claim = () => client.workers.claim({ queues: ["q"], leaseSeconds: 3600 });
  type Claimed = Awaited<ReturnType<typeof claim>>;
  const complete = async (task: Claimed) => {
    if (task) await client.workers.complete(task.id, { leaseToken: task.leaseToken });
    return task?.externalId;
  };
  /** Claims and completes a job, and returns its id. */
  const work = async () => complete(await claim());
  const idsOf = async (state: "completed" | "failed" | "delayed" | "waiting") =>
    (await queue.getJobs(state, 0, -1, true)).map(({ id }) => id);
  const cancel = async (externalId: string) => {
    const [task] = (await client.queues.openSession("q").read({ tasks: [{ externalId }] })).tasks;
    return client.tasks.cancel(task?.id ?? "");
  };
  return { queue, client, advance, claim, complete, work, idsOf, cancel };
}

test("removeOnComplete and removeOnFail free a job's id, whoever ends it", async (t) => {
  const { queue, client, claim, work, cancel } = await start(t);
  const add = () => queue.add("job", {}, { jobId: "a", removeOnComplete: true, removeOnFail: 0 });
  await add();
  equal(await work(), "a");
  await add();
  const task = await claim();
  await client.workers.fail(task?.id ?? "", { leaseToken: task?.leaseToken ?? "", error: "no" });
  await add();
  equal((await cancel("a")).state, "canceled");
  await add();
  equal(await work(), "a");
});

test("a count and an age bound the finished jobs", async (t) => {
  const { queue, advance, work, idsOf } = await start(t);
  for (const removeOnComplete of [2, { count: 2 }, { age: 10 }, { count: 2 }, false]) {
    await queue.add("job", {}, { removeOnComplete });
    await work();
  }
  deepEqual(await idsOf("completed"), ["3", "4", "5"]);
  await advance(12);
  deepEqual(await idsOf("completed"), ["4", "5"]);
});

test("the global concurrency and rate limit hold until they are removed", async (t) => {
  const { queue, client, advance, claim, complete, work } = await start(t);
  await queue.addBulk([..."abcdefg"].map((jobId) => ({ name: "job", data: {}, opts: { jobId } })));
  await queue.setGlobalConcurrency(1);
  const first = await claim();
  equal(await work(), undefined);
  await queue.removeGlobalConcurrency();
  deepEqual([await work(), await complete(first)], ["b", "a"]);

  await queue.setGlobalRateLimit(1, 10_000);
  deepEqual([await work(), await work()], ["c", undefined]);
  await advance(11);
  deepEqual([await work(), await work()], ["d", undefined]);
  await queue.removeRateLimitKey();
  deepEqual([await work(), await work()], ["e", undefined]);
  deepEqual((await client.limits.list()).items, []);
  await queue.obliterate();
  equal((await client.queues.getSettings("q")).maxStarts, undefined);
  await rejects(client.queues.set("spread", { maxLeased: 1 }), { field: "maxLeased" });
});
