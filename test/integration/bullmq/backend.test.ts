/**
 * BullMQ's own classes on one server. The expected values are those that BullMQ 6.9 gives on Redis.
 * The tests run concurrently, each on its own queue.
 */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { type EventEmitter, on } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import {
  FlowProducer,
  type Job,
  type JobsOptions,
  type Processor,
  Queue,
  QueueEvents,
  setDefaultBackendFactory,
  Worker,
  type WorkerOptions,
} from "bullmq";
import type { Connection } from "../../../src/clients/bullmq/connection.ts";
import { createBackendFactory, type GroupRules } from "../../../src/clients/bullmq/index.ts";
import type { Transaction } from "../../../src/clients/typescript/http/types/transactions.ts";
import { type Client, createClient } from "../../../src/clients/typescript/index.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";

const directory = makeDirectory();
const connection = {};
let server: Server;
let client: Client;
let queues = 0;

before(async () => {
  server = await startServer(join(directory.path, "data"), { QUORUMQ_STORAGE_NUM_SHARDS: "2" });
  client = createClient(server.url, { transport: "http" });
  setDefaultBackendFactory(createBackendFactory(server.url));
});

after(async () => {
  await client.close();
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

/** Creates a queue, and functions for its other objects. All are closed after the test. */
function open(t: TestContext, name = `jobs-${++queues}`, prefix = "bull") {
  const closing = <Closable extends { close(force?: boolean): Promise<void> }>(one: Closable) => {
    t.after(() => one.close(true));
    return one;
  };
  const queue = closing(new Queue(name, { connection, prefix }));
  const work = (processor: Processor | string | null, options: Partial<WorkerOptions> = {}) =>
    closing(new Worker(name, processor, { connection, prefix, ...options }));
  const manual = work(null);
  const next = (token = "token") => manual.getNextJob(token, { block: false });
  return {
    name,
    queue,
    work,
    next,
    add: (job: string, options: JobsOptions = {}) => queue.add(job, {}, options),
    /** Claims all waiting jobs, and returns their names. */
    async claimAll() {
      const names: string[] = [];
      for (let job = await next(); job; job = await next()) names.push(job.name);
      return names;
    },
    /** Claims the next job, and lets its lock expire as if its worker had died. */
    async stall() {
      const job = await eventually(next);
      await job.extendLock("token", 1);
      await eventually(async () => !(await job.isActive()));
      return job;
    },
    /** Returns the queue's events from the start of its log up to now, as "event jobId". */
    async history() {
      const events = closing(new QueueEvents(name, { connection, prefix, lastEventId: "0" }));
      const seen: string[] = [];
      for (const event of eventNames) {
        events.on(event, ({ jobId }: { jobId: string }) => seen.push(`${event} ${jobId}`));
      }
      const end = collect(events, "end", 1);
      await queue.getBackend().publishEvent({ event: "end" }, 1000);
      await end;
      return seen;
    },
  };
}

const eventNames = [
  "added",
  "waiting",
  "delayed",
  "active",
  "completed",
  "failed",
  "stalled",
  "removed",
  "duplicated",
  "deduplicated",
] as const;

async function eventually<Value>(read: () => Promise<Value | undefined | false>): Promise<Value> {
  for (;;) {
    const value = await read();
    if (value) return value;
    await sleep(10);
  }
}

/** Resolves to the first arguments of the next `count` events. */
async function collect<Value = Job>(emitter: EventEmitter, event: string, count: number) {
  const values: Value[] = [];
  for await (const [value] of on(emitter, event)) if (values.push(value) === count) break;
  return values;
}

const range = (length: number) => Array.from({ length }, (_, i) => i);
const bulk = (length: number) => range(length).map((n) => ({ name: `${n}`, data: { n } }));
const namesOf = (jobs: readonly Job[]) => jobs.map(({ name }) => name);
const concurrently = { concurrency: 4, timeout: 120_000 };

describe("adding jobs", concurrently, () => {
  test("no priority comes first, and lifo does nothing beside a priority", async (t) => {
    const { add, claimAll } = open(t);
    await add("last", { priority: 2_097_151 });
    await add("one", { priority: 1 });
    await add("one with lifo", { priority: 1, lifo: true });
    await add("none");
    await add("lifo", { lifo: true });
    await assert.rejects(add("beyond", { priority: 2_097_152 }), /Priority should be between/);
    assert.deepEqual(await claimAll(), ["lifo", "none", "one", "one with lifo", "last"]);
  });

  test("lifo does nothing beside a priority that a job got while it was active", async (t) => {
    const { add, work, claimAll } = open(t);
    await add("retried", { lifo: true, attempts: 2 });
    const job = (await work(null).getNextJob("token")) as Job;
    await job.changePriority({ priority: 1 });
    await add("one", { priority: 1 });
    await job.moveToFailed(new Error("no"), "token");
    assert.deepEqual(await claimAll(), ["one", "retried"]);
  });

  test("the custom ids that BullMQ accepts are kept", async (t) => {
    const { queue, add } = open(t);
    for (const jobId of ["42", "a:b", "a:b:c:d"])
      await assert.rejects(add("", { jobId }), /Custom/);
    for (const jobId of ["042", "a:b:c", "ü 100%41"]) {
      await add("job", { jobId });
      assert.equal((await queue.getJob(jobId))?.id, jobId);
    }
    assert.equal((await add("numbered")).id, "4");
  });

  test("a second add with the same id changes nothing, and is reported", async (t) => {
    const { queue, history } = open(t);
    await queue.add("job", { n: 1 }, { jobId: "a" });
    assert.deepEqual((await queue.add("job", { n: 2 }, { jobId: "a" })).data, { n: 2 });
    assert.deepEqual((await queue.getJob("a"))?.data, { n: 1 });
    assert.deepEqual(await history(), ["added a", "waiting a", "duplicated a"]);
  });

  test("fractional delays, null and the order of keys are kept", async (t) => {
    const { queue } = open(t);
    await queue.add("job", null, { delay: 3_600_000.5 });
    await queue.add("job", { z: 1, a: 2 });
    const [first, second] = [await queue.getJob("1"), await queue.getJob("2")];
    assert.deepEqual([first?.data, first?.opts.delay], [null, 3_600_000.5]);
    assert.equal(JSON.stringify(second?.data), '{"z":1,"a":2}');
  });

  test("a member named payload stays as it is in progress and results", async (t) => {
    const { name, queue, add, next } = open(t);
    const events = new QueueEvents(name, { connection, lastEventId: "0" });
    t.after(() => events.close());
    const completed = collect<{ returnvalue: unknown }>(events, "completed", 1);
    const value = { payload: 1 };
    await (await add("job")).updateProgress(value);
    await (await next())?.moveToCompleted(value, "token", false);
    const [job, [event]] = [await queue.getJob("1"), await completed];
    assert.deepEqual([job?.progress, job?.returnvalue, event?.returnvalue], [value, value, value]);
  });

  test("any JSON is stored as data, progress and result", async (t) => {
    const { queue, next } = open(t);
    const json = String.raw`{"__proto__":{"a":1e+300},"constructor":{"prototype":"\ud800"}}`;
    const added = await queue.add("\ud800", JSON.parse(json), { deduplication: { id: "\ud800" } });
    await added.updateProgress(JSON.parse(json));
    await (await next())?.moveToCompleted(JSON.parse(json), "token", false);
    const { data, progress, returnvalue } = (await queue.getJob("1")) as Job;
    for (const value of [data, progress, returnvalue]) assert.equal(JSON.stringify(value), json);
  });

  test("clearLogs removes every line for 0, and none for the string 0", async (t) => {
    const { queue, add } = open(t);
    const job = await add("logged");
    await job.log("one");
    await job.clearLogs("0" as unknown as number);
    assert.deepEqual((await queue.getJobLogs(job.id as string)).logs, ["one"]);
    await job.clearLogs(0);
    assert.deepEqual((await queue.getJobLogs(job.id as string)).logs, []);
  });

  test("an addBulk with a rejected job reports which were added", async (t) => {
    const jobs = ["", "x".repeat(2 ** 20), ""].map((data) => ({ name: "job", data }));
    await assert.rejects(open(t).queue.addBulk(jobs), {
      message: /^addBulk added 2 of 3 jobs. The job at index 1 failed: data/,
      jobIds: ["1", undefined, "3"],
    });
  });

  test("concurrent adds keep their order", async (t) => {
    const { queue, add } = open(t);
    const names = range(200).map(String);
    await Promise.all(names.map((name, i) => add(name, i % 3 ? {} : { jobId: `id-${i}` })));
    assert.deepEqual(namesOf(await queue.getWaiting()), names);
  });

  test("a prefix keeps queues of one name apart", async (t) => {
    const [staging, production] = [open(t, "mail", "{staging}"), open(t, "mail")];
    await staging.add("job");
    assert.deepEqual([await production.claimAll(), await staging.claimAll()], [[], ["job"]]);
  });

  test("replace and extend leave one job, and its end frees the id", async (t) => {
    const { queue, next, history } = open(t);
    const deduplication = { id: "d", ttl: 3_600_000, replace: true, extend: true };
    const add = (n: number) => queue.add("job", { n }, { deduplication, delay: 3_600_000 });
    const ids = (await Promise.all([add(1), add(2), add(3)])).map(({ id }) => id);
    assert.deepEqual(ids, ["1", "2", "3"]);
    assert.deepEqual(
      (await queue.getDelayed()).map(({ data }) => data),
      [{ n: 3 }],
    );
    const removed = (await history()).filter((event) => event.startsWith("removed"));
    assert.deepEqual(removed, ["removed 1", "removed 2"]);
    const ends = [
      () => queue.drain(true),
      () => queue.clean(-3_600_000, 0, "wait"),
      async () => (await next())?.moveToFailed(new Error("no"), "token"),
    ];
    for (const end of ends) {
      assert.notEqual(await queue.getDeduplicationJobId("d"), null);
      await end();
      assert.equal(await queue.getDeduplicationJobId("d"), null);
      await queue.add("job", {}, { deduplication: { id: "d" } });
    }
  });

  test("a flow is refused", async (t) => {
    const { name } = open(t);
    const flows = new FlowProducer({ connection });
    t.after(() => flows.close());
    const flow = { name: "parent", queueName: name, children: [{ name: "c", queueName: name }] };
    await assert.rejects(flows.add(flow), /does not support BullMQ's flows/);
  });
});

describe("locks and retries", concurrently, () => {
  test("a job runs again after one stall, and fails after two", async (t) => {
    const { add, stall, work } = open(t);
    await add("job", { attempts: 1 });
    await stall();
    const second = await stall();
    assert.deepEqual([second.attemptsMade, second.attemptsStarted], [0, 2]);
    const worker = work(async () => assert.fail("the handler must not run"));
    const [[job], stalled] = await Promise.all([
      collect(worker, "failed", 1),
      collect<string>(worker, "stalled", 2),
    ]);
    assert.deepEqual(
      [job?.failedReason, job?.attemptsMade, job?.attemptsStarted, stalled],
      ["job stalled more than allowable limit", 1, 3, ["1", "1"]],
    );
  });

  test("a job whose return value is rejected fails without a retry", async (t) => {
    const { queue, add, work } = open(t);
    const results = ["x".repeat(2 ** 20), JSON.parse("[".repeat(65) + "]".repeat(65))];
    for (const i of results.keys()) await add(`${i}`, { attempts: 3 });
    work(async ({ name }) => results[Number(name)]).on("error", () => undefined);
    await eventually(async () => (await queue.getFailedCount()) === 2);
    const failed = await queue.getFailed();
    assert.deepEqual(
      failed.map(({ attemptsStarted }) => attemptsStarted),
      [1, 1],
    );
    for (const job of failed) assert.match(job.failedReason, /return value was rejected/);
  });

  test("maxStalledCount does not apply to a scheduler's job", async (t) => {
    const { queue, stall, work } = open(t);
    await queue.upsertJobScheduler("hourly", { every: 3_600_000 });
    for (let i = 0; i < 3; i++) await stall();
    const [job] = await collect(
      work(async () => undefined),
      "completed",
      1,
    );
    assert.deepEqual([job?.attemptsStarted, job?.stalledCounter], [4, 3]);
  });

  test("due and retried jobs go behind the waiting ones, and a stalled one in front", async (t) => {
    const { add, next, stall, claimAll } = open(t);
    await add("retried", { attempts: 2 });
    await add("stalled");
    await add("waiting");
    const due = await add("due", { delay: 3_600_000 });
    await due.changeDelay(20);
    await eventually(() => due.isWaiting());
    await (await next())?.moveToFailed(new Error("again"), "token");
    await stall();
    assert.deepEqual(await claimAll(), ["stalled", "waiting", "due", "retried"]);
  });

  test("an expired lock can neither be extended nor complete the job", async (t) => {
    const { add, stall } = open(t);
    await add("job");
    const job = await stall();
    assert.equal(await job.extendLock("token", 30_000), 0);
    const missing = { code: -2, message: "Missing lock for job 1. moveToFinished" };
    await assert.rejects(job.moveToCompleted("late", "token", false), missing);
  });

  test("another instance settles a job by its id and token", async (t) => {
    const { name, add, next } = open(t);
    await add("job");
    await next("secret");
    const job = (await open(t, name).queue.getJob("1")) as Job;
    await assert.rejects(job.moveToCompleted(1, "other", false), { code: -6 });
    await job.moveToCompleted(1, "secret", false);
    assert.equal(await job.getState(), "completed");
  });

  test("a backoff counts from the failure, and the job keeps its errors", async (t) => {
    const { queue, next } = open(t);
    const [timestamp, delay] = [Date.now() - 7_200_000, 3_600_000];
    await queue.add("job", {}, { attempts: 2, backoff: delay, timestamp });
    await (await next())?.moveToFailed(new Error("first"), "token");
    const job = (await queue.getJob("1")) as Job;
    assert.deepEqual(
      [await job.getState(), job.timestamp, job.delay, job.attemptsMade, job.failedReason],
      ["delayed", timestamp, delay, 1, "first"],
    );
    assert.match(job.stacktrace?.[0] ?? "", /^Error: first/);
  });

  test("retention by age and count waits for a job with the option, and spares none", async (t) => {
    const { queue, add, next } = open(t);
    const complete = async (name: string, options: JobsOptions) => {
      await add(name, options);
      await (await next())?.moveToCompleted(null, "token", false);
      return namesOf(await queue.getCompleted());
    };
    await complete("kept", { removeOnComplete: false });
    await sleep(50);
    assert.deepEqual(await complete("plain", {}), ["plain", "kept"]);
    assert.ok(!(await complete("aged", { removeOnComplete: { age: 0.01 } })).includes("kept"));
    await complete("kept", { removeOnComplete: false });
    assert.deepEqual(await complete("counted", { removeOnComplete: 1 }), ["counted"]);
    assert.deepEqual(await complete("gone", { removeOnComplete: true }), ["counted"]);
  });
});

describe("workers", concurrently, () => {
  test("a worker that is resumed before its pause is complete waits for jobs again", async (t) => {
    const { add, work } = open(t);
    const worker = work(() => new Promise(() => undefined), { concurrency: 2 });
    const active = collect(worker, "active", 1);
    await add("first");
    await active;
    void worker.pause();
    await worker.resume();
    const again = collect(worker, "active", 1);
    await (await add("second", { delay: 3_600_000 })).changeDelay(200);
    assert.deepEqual(namesOf(await again), ["second"]);
  });

  test("the job that keepLastIfActive has deferred is added even if the queue was closed since", async (t) => {
    const { name, queue, add, work } = open(t);
    const deduplication = { id: "d", keepLastIfActive: true };
    await add("first", { deduplication });
    const errors: Error[] = [];
    const worker = work(null).on("error", (error) => errors.push(error));
    const job = (await worker.getNextJob("token", { block: false })) as Job;
    await add("deferred", { deduplication });
    await client.queues.close(name);
    await job.moveToCompleted(null, "token", false);
    assert.deepEqual([errors, await queue.getWaitingCount()], [[], 1]);
    assert.equal(await job.getState(), "completed");
  });

  test("an interval starts at once, and missed runs are not made up", async (t) => {
    const { queue, next } = open(t);
    const first = await queue.upsertJobScheduler("slow", { every: 10_000_000 });
    assert.equal((await next())?.id, first.id);
    const startMs = Number(first.id?.split(":")[2]);
    assert.equal((await queue.getJobScheduler("slow"))?.next, startMs + 10_000_000);
    await queue.upsertJobScheduler("fast", { every: 10 });
    await sleep(100);
    assert.equal(await queue.getWaitingCount(), 1);
    const beforeMs = Date.now();
    await next();
    assert.ok(((await queue.getJobScheduler("fast"))?.next ?? 0) >= beforeMs);
  });

  test("an unchanged upsert ends even if a worker always takes the pending job first", async (t) => {
    const { queue, next } = open(t);
    await queue.upsertJobScheduler("fast", { every: 1 });
    const link = Reflect.get(queue.getBackend(), "connection") as unknown as Connection;
    const attempt = link.attempt.bind(link);
    const { mock } = t.mock.method(link, "attempt", async (transaction: Transaction) => {
      if (mock.callCount() < 3) await eventually(next);
      return attempt(transaction);
    });
    const { id } = await queue.upsertJobScheduler("fast", { every: 1 });
    assert.equal(mock.callCount(), 1);
    assert.equal((await eventually(next)).id, id);
  });

  test("a paused queue counts its jobs as waiting", async (t) => {
    const { name, queue, add, claimAll } = open(t);
    await queue.pause();
    await add("job");
    assert.deepEqual([await queue.getWaitingCount(), await claimAll()], [1, []]);
    assert.ok((await queue.isPaused()) && (await client.queues.get(name)).paused);
    await queue.resume();
    assert.deepEqual(await claimAll(), ["job"]);
  });

  test("the limiter is a fixed window from the first start", async (t) => {
    const { queue, work } = open(t);
    await queue.addBulk(bulk(8));
    const limiter = { max: 5, duration: 3_600_000 };
    // A worker that closes from within an event first sleeps for up to `maximumRateLimitDelay`.
    const options = { limiter, concurrency: 3, maximumRateLimitDelay: 50 };
    const worker = work(async () => undefined, options);
    await collect(worker, "completed", 5);
    await worker.close();
    assert.ok((await queue.getRateLimitTtl(5)) > 3_000_000);
    assert.equal(await queue.getWaitingCount(), 3);
    // When the window ends, all of its starts are available again.
    await queue.rateLimit(1);
    await collect(
      work(async () => undefined, { limiter }),
      "completed",
      3,
    );
  });

  test("QueueEvents gets every completion", async (t) => {
    const { name, queue, work } = open(t);
    const events = new QueueEvents(name, { connection });
    t.after(() => events.close());
    await events.waitUntilReady();
    const completed = collect<{ jobId: string }>(events, "completed", 2000);
    work(async () => undefined, { concurrency: 100, removeOnComplete: { count: 0 } });
    await queue.addBulk(bulk(2000));
    assert.equal(new Set((await completed).map(({ jobId }) => jobId)).size, 2000);
  });

  test("one claim fills all slots, and what the worker does not take is released", async (t) => {
    const { queue, work } = open(t);
    await queue.addBulk(bulk(30));
    const worker = work(() => new Promise(() => undefined), { concurrency: 20, autorun: false });
    worker.concurrency = 12;
    const active = collect(worker, "active", 12);
    void worker.run();
    assert.equal(new Set((await active).map(({ processedOn }) => processedOn)).size, 1);
    await eventually(async () => (await queue.getActiveCount()) === 12);
    const waiting = await queue.getWaiting();
    assert.deepEqual(namesOf(waiting), range(30).slice(12).map(String));
    assert.ok(waiting.every(({ attemptsStarted }) => attemptsStarted === 0));
    assert.equal(await queue.getWorkersCount(), 1 + 1);
  });

  test("a sandboxed processor reports progress, logs and a result", async (t) => {
    const { queue, work } = open(t);
    await queue.add("job", { n: 21 });
    // The child must not inherit the options of the test runner.
    const options = { workerForkOptions: { execArgv: [] } };
    const worker = work(fileURLToPath(new URL("sandboxed-child.mjs", import.meta.url)), options);
    await collect(worker, "completed", 1);
    const job = (await queue.getJob("1")) as Job;
    assert.deepEqual([job.returnvalue.doubled, job.progress], [42, 50]);
    assert.notEqual(job.returnvalue.pid, process.pid);
    assert.deepEqual(await queue.getJobLogs("1"), { logs: ["in a child"], count: 1 });
  });
});

describe("beyond BullMQ", concurrently, () => {
  test("groups take turns, each within its concurrency", async (t) => {
    const { add, work } = open(t);
    for (const name of ["a1", "a2", "a3", "a4", "b1", "b2", "b3"]) {
      await add(name, { group: { id: name.slice(0, 1) } });
    }
    const options = { concurrency: 10, group: { concurrency: 2 } };
    const worker = work(() => new Promise(() => undefined), options);
    const active = namesOf(await collect(worker, "active", 4));
    assert.deepEqual(active.sort(), ["a1", "a2", "b1", "b2"]);
    assert.equal(await work(null).getNextJob("token", { block: false }), undefined);
  });

  test("an ordered group keeps its order through retries and failures", async (t) => {
    const { add, work } = open(t);
    const started: string[] = [];
    const worker = work(
      async ({ name }) => {
        started.push(name);
        if (name === "fails") throw new Error("no");
      },
      { concurrency: 10, group: { ordered: true } },
    );
    await worker.waitUntilReady();
    const completed = collect(worker, "completed", 2);
    const options = { group: { id: 7 }, attempts: 2, backoff: 20 };
    await Promise.all(["fails", "second", "third"].map((name) => add(name, options)));
    await completed;
    assert.deepEqual(started, ["fails", "fails", "second", "third"]);
  });

  test("any token can pass the rules of groups that an admin has stored", async (t) => {
    const file = join(directory.path, "tokens.json");
    const [admin, producer] = ["a".repeat(32), "p".repeat(32)];
    const entries = [
      { token: admin, subject: "a", tenantId: "t", roles: ["admin"] },
      { token: producer, subject: "p", tenantId: "t", roles: ["producer"], queues: ["q"] },
    ];
    writeFileSync(file, JSON.stringify(entries), { mode: 0o600 });
    const guarded = await startServer(join(directory.path, "guarded"), {
      QUORUMQ_STORAGE_NUM_SHARDS: "1",
      QUORUMQ_AUTH_TOKENS_FILE: file,
    });
    t.after(async () => {
      guarded.signal("SIGTERM");
      await guarded.ended;
    });
    const connect = (token: string, group: GroupRules) => {
      const backend = createBackendFactory(guarded.url, { token })("q", { connection, group }, {});
      return backend.waitUntilReady().finally(() => backend.close());
    };
    const [rules, denied] = [{ concurrency: 2, ordered: true }, { code: "permission_denied" }];
    await assert.rejects(connect(producer, rules), denied);
    await connect(admin, rules);
    await connect(producer, rules);
    await assert.rejects(connect(producer, { concurrency: 3 }), denied);
    await assert.rejects(connect(producer, { ordered: false }), denied);
  });

  test("native workers and producers share the queue", async (t) => {
    const { name, queue, next, history } = open(t);
    await queue.add("job", { n: 1 }, { deduplication: { id: "d" } });
    const task = await client.workers.claim({ queues: [name] });
    assert.deepEqual(task?.payload, { n: 1 });
    await client.workers.complete(task.id, { leaseToken: task.leaseToken, result: "native" });
    assert.equal((await queue.getJob("1"))?.returnvalue, "native");
    assert.equal(await queue.getDeduplicationJobId("d"), null);
    assert.deepEqual(await history(), ["added 1", "waiting 1", "active 1", "completed 1"]);

    const { id } = await client.tasks.enqueue(name, { n: 2 });
    const job = (await next()) as Job;
    assert.deepEqual([job.id, job.data], [`task:${id}`, { n: 2 }]);
    await job.moveToCompleted("bull", "token", false);
    assert.equal((await client.tasks.get(id))?.state, "completed");
  });

  test("sandboxes inherit the default backend, or refuse to use another", async (t) => {
    const chunks = makeDirectory();
    t.after(() => chunks.remove());
    const program = fileURLToPath(new URL("sandboxes-child.mjs", import.meta.url));
    const { stdout } = await promisify(execFile)(process.execPath, [
      program,
      server.url,
      chunks.path,
    ]);
    const { process: forked, thread, tokenFunction, notDefault, ...bundles } = JSON.parse(stdout);
    assert.deepEqual(
      [forked, thread],
      [
        ["waiting", "own"],
        ["waiting", "own"],
      ],
    );
    assert.match(tokenFunction, /Call setDefaultBackendFactory in the processor's file/);
    assert.equal(notDefault, "Redis");
    for (const name of [
      "bundled",
      "bundledOnRedis",
      "bundledProcessor",
      "staticChunk",
      "computedChunk",
    ])
      assert.match(bundles[name], /^BullMQ is bundled/, name);
  });

  test("the package loads with import and require, and lets the process end", async () => {
    const program = `
      import { createRequire } from "node:module";
      import { Queue, QueueEvents, setDefaultBackendFactory, Worker } from "bullmq";
      import { createBackendFactory } from "quorumq/bullmq";
      const required = createRequire(process.cwd() + "/")("quorumq/bullmq");
      if (required.createBackendFactory !== createBackendFactory) throw new Error("two copies");
      setDefaultBackendFactory(createBackendFactory(process.argv[1]));
      const options = { connection: {} };
      const [queue, events] = [new Queue("exit", options), new QueueEvents("exit", options)];
      const worker = new Worker("exit", async (job) => job.data + 1, options);
      console.log(await (await queue.add("job", 1)).waitUntilFinished(events));
      await Promise.all([queue.close(), events.close(), worker.close()]);`;
    const args = ["--input-type=module", "--eval", program, server.url];
    const cwd = fileURLToPath(new URL("../../..", import.meta.url));
    const { stdout } = await promisify(execFile)(process.execPath, args, { cwd });
    assert.equal(stdout, "2\n");
  });
});
