/** What BullMQ's classes pass to the backend, and the errors and outcomes that they get back. */
import { deepEqual, equal, rejects, throws } from "node:assert/strict";
import { after, before, type TestContext, test } from "node:test";
import {
  type BackendFactory,
  type Job,
  type JobsOptions,
  Queue,
  QueueEvents,
  Worker,
} from "bullmq";
import { convertOptions } from "../../../../../src/clients/bullmq/arguments.ts";
import { type BullOptions, QueueBackend } from "../../../../../src/clients/bullmq/backend.ts";
import {
  createClientEffects,
  testServerEffects,
} from "../../../../../src/clients/typescript/system.ts";
import { createTestServer, type TestServer } from "../../../../../src/testing/index.ts";

let server: TestServer;
let queues = 0;
before(async () => {
  server = await createTestServer();
});
after(() => server.close());

function open(t: TestContext) {
  const { testServer } = testServerEffects().get(server.url) ?? {};
  const link = { endpoints: server.url, effects: { ...createClientEffects(), testServer } };
  const factory: BackendFactory = (name, owner, use) =>
    new QueueBackend(link, name, owner as BullOptions, use?.withBlockingConnection === true);
  const [name, connection] = [`q${++queues}`, {}];
  const queue = new Queue(name, { connection }, factory);
  const worker = new Worker(name, null, { connection }, factory);
  // It never reports an event, like one whose events are late or have passed.
  const events = new QueueEvents(name, { connection, autorun: false }, factory);
  t.after(() => Promise.all([queue.close(), worker.close(), events.close()]));
  const next = async () => (await worker.getNextJob("token", { block: false })) as Job;
  return { name, queue, events, next };
}

test("a refusal names BullMQ's option, and the setting that raises its bound", async (t) => {
  const { queue, next } = open(t);
  const [long, large] = ["é".repeat(600), "x".repeat(2 ** 20)];
  const add = (options: JobsOptions) => queue.add("job", {}, options);
  await add({});
  const job = await next();
  const deep = JSON.parse("[".repeat(70) + "]".repeat(70));
  await queue.add("job", deep, { delay: 3_600_000 });
  const raised = String.raw`.* limits\.payloadBytes raises`;
  const refusals: [() => Promise<unknown>, string][] = [
    [() => add({ jobId: long }), "jobId must .* counts as three"],
    [() => add({ group: { id: long } }), "group.id must "],
    [() => add({ deduplication: { id: long } }), "deduplication.id must "],
    [() => add({ deduplication: { id: "d", ttl: 1e15 } }), "deduplication.ttl "],
    [() => add({ telemetry: { metadata: large } }), "the total of the job's name, opts"],
    [() => queue.add("x".repeat(70_000), {}), "name is larger"],
    [() => queue.add("job", large), `data is larger${raised}`],
    [() => queue.add("job", large.repeat(20)), `data is larger${raised}`],
    [() => job.moveToCompleted(deep, "token"), ".*the return value.* nested"],
    [() => queue.addBulk([{ name: "job", data: large }]), `addBulk .*: data is larger${raised}`],
    [() => queue.upsertJobScheduler(long, { every: 1000 }), "jobSchedulerId must "],
    [() => queue.upsertJobScheduler("s", { every: 1000 }, { data: large }), `data is${raised}`],
    [() => queue.rateLimit(-1), "expireTimeMs "],
    [() => job.updateData(large), `data is larger${raised}`],
    [() => job.updateProgress("x".repeat(70_000)), "progress is larger"],
    [() => job.changePriority({ priority: 2 ** 21 + 1 }), "priority must "],
    [() => job.moveToCompleted(large, "token"), `.*: the return value is larger${raised}`],
  ];
  for (const [call, start] of refusals) {
    await rejects(call(), { message: new RegExp(`^${start}`, "u") });
  }
});

test("what is not a number is refused under its own name", async (t) => {
  const { queue } = open(t);
  const job = await queue.add("job", {}, { delay: 3_600_000 });
  const refusals = {
    "opts.delay": () => queue.add("job", {}, { delay: Number.NaN }),
    "opts.removeOnFail.age": () => queue.add("job", {}, { removeOnFail: { age: Number.NaN } }),
    "repeat.limit": () => queue.upsertJobScheduler("s", { every: 1000, limit: Number.NaN }),
    delay: () => job.changeDelay(Number.NaN),
    priority: () => job.changePriority({ priority: Number.NaN }),
    concurrency: () => queue.setGlobalConcurrency(Number.NaN),
    expireTimeMs: () => queue.rateLimit(Number.NaN),
    grace: () => queue.clean(Number.NaN, 0),
    end: () => queue.getJobs("waiting", 0, Number.NaN),
  };
  for (const [name, call] of Object.entries(refusals)) {
    await rejects(call(), { message: new RegExp(`^${name}: must be a.* not NaN$`, "u") });
  }
  throws(() => convertOptions({ limiter: { max: Number.NaN } }), /limiter\.max: must be a number/u);
  deepEqual(convertOptions({ name: 7, lockDuration: "500" }), { name: "7", lockDuration: 500 });
});

test("waitUntilFinished gets the outcome of a job that was removed when it finished", async (t) => {
  const { queue, events, next } = open(t);
  const options = { removeOnComplete: true, removeOnFail: true };
  const completed = await queue.add("job", {}, options);
  await (await next()).moveToCompleted({ n: 1 }, "token", false);
  const failed = await queue.add("job", {}, options);
  await (await next()).moveToFailed(new Error("boom"), "token");
  // Their events fill several chunks of the log, and their ids contain the earlier ones.
  const [removed] = await queue.addBulk(new Array(300).fill({ name: "job", data: {} }));
  await removed?.remove();
  deepEqual(await completed.waitUntilFinished(events), { n: 1 });
  await rejects(failed.waitUntilFinished(events), { message: "boom" });
  await rejects((removed as Job).waitUntilFinished(events), /Missing key for job/u);
  await queue.trimEvents(302);
  await rejects(completed.waitUntilFinished(events), /Missing key for job/u);
});

test("a job that was reported as missing stays so until it is added again", async (t) => {
  const { queue, events, next } = open(t);
  const run = async (result: number) => {
    const job = await queue.add("job", {}, { jobId: "a", removeOnComplete: true });
    await (await next()).moveToCompleted(result, "token", false);
    return job;
  };
  const first = await run(1);
  equal(await queue.getJob("a"), undefined);
  await rejects(first.waitUntilFinished(events), /Missing key for job/u);
  await server.advance(1);
  equal(await (await run(2)).waitUntilFinished(events), 2);
});
