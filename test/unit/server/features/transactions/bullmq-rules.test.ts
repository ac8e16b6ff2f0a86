/** BullMQ's rules hold for native workers: a `Queue` adds the jobs, and the SDK claims them. */
import { deepEqual, equal, match, ok, rejects } from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { Queue, Worker } from "bullmq";
import { schedulerOperationsOf } from "../../../../../src/cli/import/convert.ts";
import { createBackendFactory } from "../../../../../src/clients/bullmq/index.ts";
import { aesGcmCodec, createClient } from "../../../../../src/clients/typescript/index.ts";
import { createTestServer } from "../../../../../src/testing/index.ts";
import { StepNode } from "../steps/harness.ts";

async function start(t: TestContext) {
  const server = await createTestServer();
  const queue = new Queue("q", { connection: {} }, createBackendFactory(server.url));
  const workers: { close(force: boolean): Promise<void> }[] = [];
  t.after(async () => {
    for (const worker of workers) await worker.close(true);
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
  /** A Worker that only takes the jobs that a test asks for. */
  const openWorker = (options: object) => {
    const all = { connection: {}, ...options };
    const worker = new Worker("q", null, all, createBackendFactory(server.url));
    workers.push(worker);
    return worker;
  };
  return {
    url: server.url,
    queue,
    openWorker,
    client,
    advance,
    claim,
    complete,
    work,
    idsOf,
    cancel,
  };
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

test("a job's id and an idempotency key name one task, in each queue separately", async (t) => {
  const { queue, client, work } = await start(t);
  const enqueue = (idempotencyKey: string, name = "q") =>
    client.tasks.enqueue(name, { n: 1 }, { idempotencyKey });
  for (const jobId of ["order-1", "é 100%"]) {
    await queue.add("job", { n: 1 }, { jobId });
    const { id } = await enqueue(jobId);
    equal((await client.tasks.getByIdempotencyKey(jobId, { queue: "q" })).id, id);
    ok(await work());
    await enqueue(jobId);
  }
  equal(await queue.count(), 0);
  await enqueue("native-first");
  await queue.add("job", { n: 1 }, { jobId: "native-first" });
  equal(await queue.count(), 1);
  await rejects(enqueue("1"), { code: "invalid_argument", field: "idempotencyKey" });
});

for (const shards of [1, 4]) {
  test(`a key is found and signaled in the given queue, with ${shards} shards`, async () => {
    const node = await StepNode.start(shards);
    const key = { idempotencyKey: "order-1" };
    const find = (query: object) => node.get("GET /tasks/by-idempotency-key", { ...key, ...query });
    const signal = (body: object) => node.send("POST /signals", "", { ...key, name: "s", ...body });
    const ids = new Map<string, string>();
    for (const queue of ["a", "b", "plain"]) {
      if (queue !== "plain")
        await node.must("POST /queues/:queue/declare", queue, { keysAreExternalIds: true });
      match(JSON.stringify(await find({})), /specify the queue/u);
      ids.set(queue, (await node.create({ queue, ...key })).id);
    }
    for (const [queue, id] of ids) {
      equal((await find({ queue })).id, id);
      equal((await signal({ queue }))["taskId"], id);
    }
    equal((await signal({}))["taskId"], ids.get("plain"));
    equal((await signal({ queue: "other" })).code, "not_found");
  });
}

test("the SDK names the queue of a key, for a repeat with other bytes and for a signal", async (t) => {
  const { url, client } = await start(t);
  const [old, next] = [new Uint8Array(32).fill(1), new Uint8Array(32).fill(2)];
  const before = createClient(url, { codec: aesGcmCodec({ keys: [old] }) });
  const rotated = createClient(url, { codec: aesGcmCodec({ keys: [next, old] }) });
  const key = { idempotencyKey: "k" };
  try {
    await client.tasks.enqueue("plain", 0, key);
    const { id } = await before.tasks.enqueue("q", 1, key);
    equal((await rotated.tasks.enqueue("q", 1, key)).id, id);
    equal((await rotated.tasks.signal({ ...key, queue: "q" }, "s", 1)).taskId, id);
  } finally {
    await Promise.all([before.close(), rotated.close()]);
  }
});

test("keysAreExternalIds must be given, and changes only without tasks", async (t) => {
  const { client } = await start(t);
  const set = (queue: string, keysAreExternalIds: boolean) =>
    client.queues.set(queue, { singleShard: true, keysAreExternalIds });
  const field = "keysAreExternalIds";
  await rejects(client.queues.set("q", { singleShard: true }), { field, message: /be given/u });
  await set("off", true);
  await set("off", false);
  for (const queue of ["q", "off"]) await client.tasks.enqueue(queue, {});
  await rejects(set("q", false), { field, message: /turned off only/u });
  await rejects(set("off", true), { field, message: /turned on only/u });
  await set("q", true);
  await client.queues.set("new", { keysAreExternalIds: false });
  await client.queues.declare("new", { keysAreExternalIds: true });
  await rejects(client.queues.set("new", { singleShard: true }), { field });
});

test("a cancel frees the id of a job that has only removeOnComplete", async (t) => {
  const { queue, work, cancel } = await start(t);
  const add = () => queue.add("job", {}, { jobId: "a", removeOnComplete: true });
  await add();
  await cancel("a");
  await add();
  equal(await work(), "a");
});

test("an age of 0 frees a job's id at once, as an option of the Worker or of the job", async (t) => {
  const { queue, openWorker, work } = await start(t);
  const worker = openWorker({ removeOnComplete: { age: 0, count: 9 }, removeOnFail: { age: 0 } });
  for (const fails of [false, true, false]) {
    await queue.add("job", {}, { jobId: "a" });
    const job = await worker.getNextJob("token", { block: false });
    ok(job);
    if (fails) await job.moveToFailed(new Error("no"), "token", false);
    else await job.moveToCompleted(null, "token", false);
    equal(await queue.getJobState("a"), "unknown");
  }
  await queue.add("job", {}, { jobId: "a", removeOnComplete: { age: 0 } });
  await work();
  equal(await queue.getJobState("a"), "unknown");
});

test("a job fails at its second crash of a native worker, and a Worker's stalls do not count", async (t) => {
  const { queue, openWorker, advance, claim } = await start(t);
  await queue.add("job", {}, { jobId: "a" });
  const worker = openWorker({ maxStalledCount: 5 });
  for (let stalls = 0; stalls < 4; stalls++) {
    const job = await worker.getNextJob(`token-${stalls}`, { block: false });
    deepEqual([job?.stalledCounter, job?.deferredFailure], [stalls, undefined]);
    await advance(40);
  }
  for (const state of ["waiting", "failed"]) {
    ok(await claim());
    await advance(3610);
    equal(await queue.getJobState("a"), state);
  }
});

test("a custom backoff and one given as text keep their delay under a native worker", async (t) => {
  const { queue, client, claim } = await start(t);
  for (const backoff of [{ type: "custom", delay: hourMs }, `${hourMs}`]) {
    await queue.add("job", {}, { attempts: 2, backoff: backoff as never });
    const { id = "", leaseToken = "" } = (await claim()) ?? {};
    await client.workers.nack(id, { leaseToken });
    const { runAt, updatedAt } = await client.tasks.get(id);
    equal(Number(new Date(runAt ?? 0)) - Number(new Date(updatedAt)), hourMs);
  }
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

test("rateLimit stops native workers under a global rate limit, until it ends or is removed", async (t) => {
  const { queue, client, advance, work } = await start(t);
  await queue.addBulk([..."abc"].map((jobId) => ({ name: "job", data: {}, opts: { jobId } })));
  await queue.setGlobalRateLimit(100, 1000);
  await queue.rateLimit(hourMs);
  await queue.rateLimit(10_000);
  await client.queues.set("q", { ...(await client.queues.getSettings("q")), maxStarts: 1000 });
  await advance(9);
  equal(await work(), undefined);
  await advance(2);
  equal(await work(), "a");
  await queue.rateLimit(hourMs);
  equal(await work(), undefined);
  await queue.removeRateLimitKey();
  equal(await work(), "b");
});

test("a Queue reports the global limits that an operator has changed", async (t) => {
  const { queue, client } = await start(t);
  await queue.setGlobalConcurrency(2);
  await queue.setGlobalRateLimit(1, 5);
  const limits = async () => [await queue.getGlobalConcurrency(), await queue.getGlobalRateLimit()];
  deepEqual(await limits(), [2, { max: 1, duration: 5 }]);
  const { maxLeased: _, ...settings } = await client.queues.getSettings("q");
  await client.queues.set("q", { ...settings, maxStarts: 7, startsPeriodSeconds: 3 });
  deepEqual(await limits(), [null, { max: 7, duration: 3000 }]);
});

test("a native worker's retries have the job's backoff and jitter", async (t) => {
  const { queue, client, claim } = await start(t);
  const backoff = { type: "fixed", delay: hourMs, jitter: 0.5 };
  const delays = new Set<number>();
  for (let i = 0; i < 5; i++) {
    await queue.add("job", {}, { attempts: 2, backoff });
    const { id = "", leaseToken = "" } = (await claim()) ?? {};
    await client.workers.nack(id, { leaseToken });
    const { runAt, updatedAt } = await client.tasks.get(id);
    delays.add(Number(new Date(runAt ?? 0)) - Number(new Date(updatedAt)));
  }
  ok(delays.size > 1 && [...delays].every((ms) => ms >= hourMs / 2 && ms <= hourMs));
});

test("a native worker frees a deduplication id, and is followed by the deferred job", async (t) => {
  const { queue, client, claim, complete, work } = await start(t);
  const deduplication = { id: "d", keepLastIfActive: true };
  const add = (jobId: string) => queue.add("job", {}, { jobId, deduplication });
  await add("a");
  const active = await claim();
  await add("b");
  await add("c");
  equal(await work(), undefined);
  await complete(active);
  equal(await queue.getDeduplicationJobId("d"), "c");
  deepEqual([await work(), await work()], ["c", undefined]);
  deepEqual((await client.queues.listValues("q", { prefix: "de:" })).items, []);
});

const hourMs = 3_600_000;
const timeOf = (jobId: string | undefined) => Number(jobId?.split(":").at(-1));

test("a scheduler continues with a native worker up to its limit, and skips what no worker took", async (t) => {
  const { queue, advance, work, idsOf } = await start(t);
  const template = { data: { n: 1 }, opts: { attempts: 2 } };
  const first = await queue.upsertJobScheduler("é", { every: hourMs, limit: 3 }, template);
  const hours = (jobId: string | undefined) => (timeOf(jobId) - timeOf(first.id)) / hourMs;
  equal(hours(await work()), 0);
  await advance(1);
  const [job] = await queue.getDelayed();
  const { data, opts, repeatJobKey } = job ?? first;
  deepEqual([data, opts.attempts, opts.prevMillis, repeatJobKey], [{ n: 1 }, 2, undefined, "é"]);
  const scheduler = await queue.getJobScheduler("é");
  deepEqual([scheduler?.iterationCount, scheduler?.next], [2, timeOf(job?.id)]);
  await advance(3.5 * 3600);
  equal(hours(await work()), 1);
  await advance(3600);
  equal(hours(await work()), 4);
  await advance(2 * 3600);
  deepEqual([await work(), await idsOf("delayed")], [undefined, []]);
});

test("the later jobs of a repeatable job from Bull keep its timeout", async (t) => {
  const { client, advance, claim } = await start(t);
  const record = { next: Date.now(), fields: { name: "job", every: "10000", ic: "1" } };
  const taskFields = { timeLimitSeconds: 1.5 };
  const entry = { section: "delayed", id: "1", fields: {}, taskFields } as const;
  const operations = schedulerOperationsOf({ entry, scheduler: { id: "s", record } });
  await client.queues.openSession("q").transactJson(`{"operations":[${operations.join()}]}`, 1);
  await advance(30);
  equal((await claim())?.timeLimitSeconds, 1.5);
});

test("an overdue scheduler that is imported does not make up its missed runs", async (t) => {
  const { client, advance, work } = await start(t);
  const session = client.queues.openSession("q");
  for (const hasJob of [true, false]) {
    const id = `s${hasJob}`;
    const next = (await session.read({ keys: [] })).nowMs - 35_000;
    const record = { next, fields: { name: "job", every: "10000", ic: "1", limit: "2" } };
    const entry = { section: "delayed", id: "1", fields: {} } as const;
    const job = { op: "create", externalId: `repeat:${id}:${next}`, payload: {} };
    const repeat = schedulerOperationsOf({ entry, scheduler: { id, record } });
    const operations = [...(hasJob ? [JSON.stringify(job)] : []), ...repeat];
    await session.transactJson(`{"operations":[${operations.join()}]}`, 1);
    if (hasJob) equal(timeOf(await work()), next);
    await advance(6);
    equal(timeOf(await work()), next + 40_000);
  }
});

test("a scheduler that is moved makes up the runs since the move began", async (t) => {
  const { client, advance, work } = await start(t);
  const session = client.queues.openSession("q");
  const next = (await session.read({ keys: [] })).nowMs - 35_000;
  const record = { next, fields: { name: "job", every: "10000", ic: "1" } };
  const entry = { section: "delayed", id: "1", fields: {} } as const;
  const repeat = schedulerOperationsOf({ entry, scheduler: { id: "s", record } }, next + 15_000);
  await session.transactJson(`{"operations":[${repeat.join()}]}`, 1);
  for (const afterMs of [20_000, 30_000]) {
    await advance(1);
    equal(timeOf(await work()), next + afterMs);
  }
});

test("a debounced job that is stored after its due time does not swallow the next value", async (t) => {
  const { queue, work } = await start(t);
  for (const removeOnComplete of [false, true]) {
    const id = `${removeOnComplete}`;
    const deduplication = { id, ttl: hourMs, extend: true, replace: true };
    const options = { delay: hourMs, deduplication, removeOnComplete };
    const timestamp = Date.now() - 2 * hourMs;
    await queue.add("job", 1, { ...options, jobId: `late-${id}`, timestamp });
    equal(await work(), `late-${id}`);
    equal((await queue.add("job", 2, { ...options, jobId: id })).id, id);
  }
});

test("an upsert whose times the server cannot compute is rejected", async (t) => {
  const { queue } = await start(t);
  await rejects(queue.upsertJobScheduler("s", { pattern: "0 0 * * *", tz: "UTC+1:23" }), {
    message: /^QuorumQ cannot run the job scheduler s: timeZone must be/u,
  });
  deepEqual([await queue.getJobSchedulersCount(), await queue.getDelayedCount()], [0, 0]);
});

test("a scheduler survives a cancel, a purge and a closed queue, but not its removal", async (t) => {
  const { queue, client, advance, idsOf, cancel } = await start(t);
  const first = await queue.upsertJobScheduler("s", { pattern: "0 0 3 ? * *", tz: "Asia/Tokyo" });
  const days = async () => {
    await advance(2);
    return (await idsOf("delayed")).map((id) => (timeOf(id) - timeOf(first.id)) / (24 * hourMs));
  };
  await cancel(first.id ?? "");
  deepEqual(await days(), [1]);
  await client.queues.close("q");
  await client.queues.purge("q", { states: ["delayed"] });
  deepEqual(await days(), []);
  await client.queues.open("q");
  deepEqual(await days(), [2]);
  await queue.removeJobScheduler("s");
  deepEqual([await days(), await queue.getJobSchedulersCount()], [[], 0]);
});

test("a job that is due is replaced, removed and delayed like a delayed one", async (t) => {
  const { queue, advance, idsOf } = await start(t);
  await queue.pause();
  const debounce = (jobId: string) =>
    queue.add("job", {}, { jobId, delay: hourMs, deduplication: { id: "d", replace: true } });
  await debounce("old");
  const late = await queue.add("job", {}, { jobId: "late", delay: hourMs });
  await queue.upsertJobScheduler("removed", { pattern: "0 * * * *" });
  await queue.upsertJobScheduler("kept", { every: hourMs });
  await advance(3601);
  await debounce("new");
  await late.changeDelay(hourMs);
  await queue.removeJobScheduler("removed");
  const { id } = await queue.upsertJobScheduler("kept", { every: hourMs });
  const pending = [...(await idsOf("waiting")), ...(await idsOf("delayed"))];
  deepEqual(pending.sort(), ["late", "new", id]);
});

test("the server pages and counts schedulers", async (t) => {
  const { queue } = await start(t);
  const startMs = Date.now() + hourMs;
  for (const [i, id] of [..."dbca"].entries())
    await queue.upsertJobScheduler(id, { every: hourMs, startDate: startMs + i });
  const keys = async (...range: [number, number, boolean?]) =>
    (await queue.getJobSchedulers(...range)).map(({ key }) => key).join("");
  deepEqual(
    [await keys(0, -1), await keys(1, 2, true), await keys(-1, -1, true), await keys(4, 9)],
    ["acbd", "bc", "a", ""],
  );
  equal(await queue.getJobSchedulersCount(), 4);
  await queue.obliterate();
  deepEqual([await queue.getJobSchedulersCount(), await queue.getDelayedCount()], [0, 0]);
});
