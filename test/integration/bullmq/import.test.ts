/** `quorumq import bullmq` with a real Redis that BullMQ 5 and 6 and Bull 4 have filled. */

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { text as textOf } from "node:stream/consumers";
import { after, afterEach, before, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import * as six from "bullmq";
import * as five from "bullmq5";
import { Redis } from "ioredis";
import type { ImportReport, QueueReport } from "../../../src/cli/import/report.ts";
import { fenceScript } from "../../../src/cli/import/scripts.ts";
import { createBackendFactory } from "../../../src/clients/bullmq/index.ts";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { constants } from "../../../src/common/base/constants/index.ts";
import { redisServer, requires, variants } from "../../prerequisites.ts";
import { assertHas, runInProcess } from "../cli/in-process.ts";
import { startCli } from "../cli/run.ts";
import { canary, type Env, freePort, makeDirectory, type Server, startServer } from "../process.ts";
import { bullPackage, openBull } from "./bull.ts";
import { startRedis, type TestRedis } from "./redis.ts";

type Library = Pick<typeof six, "Queue" | "Worker" | "FlowProducer">;
const libraries = { 5: five as unknown as Library, 6: six } as const;
const hourMs = 3_600_000;
const directory = makeDirectory();
const cleanups: (() => unknown)[] = [];
let server: Server;
let redisUrl: string;
let connection: { readonly host: string; readonly port: number };
let redis: Redis;

function closing<T extends { close(): Promise<unknown> }>(resource: T): T {
  cleanups.push(() => resource.close());
  return resource;
}

async function ownRedis(...settings: Parameters<typeof startRedis>): Promise<TestRedis> {
  const started = await startRedis(...settings);
  cleanups.push(() => started.stop());
  return started;
}

const oldQueue = (name: string, version: 5 | 6 = 6, options: object = {}) =>
  closing(new libraries[version].Queue(name, { connection, ...options }));

/** A worker that only takes the jobs that a test asks for. */
const oldWorker = (name: string, version: 5 | 6 = 6) =>
  closing(new libraries[version].Worker(name, null, { connection, lockDuration: hourMs }));

const backend = () => createBackendFactory(server.url) as never;
const newQueue = (name: string, options: object = {}) =>
  closing(new six.Queue(name, { connection: {}, ...options }, backend()));
const newWorker = (name: string) =>
  closing(new six.Worker(name, null, { connection: {} }, backend()));

async function take(worker: six.Worker): Promise<six.Job> {
  const job = await worker.getNextJob("token", { block: false });
  assert.ok(job, "a job is waiting");
  return job;
}

/** Completes a queue's waiting jobs in QuorumQ, and returns their names in order. */
async function workOff(name: string): Promise<string[]> {
  const worker = newWorker(name);
  const names: string[] = [];
  for (;;) {
    const job = await worker.getNextJob("token", { block: false });
    if (!job) return names;
    names.push(job.name);
    await job.moveToCompleted(null, "token", false);
  }
}

/** Like `workOff`, with a native worker. Returns the jobs' data. */
async function workOffNatively(name: string): Promise<unknown[]> {
  const { workers } = closing(createClient(server.url));
  const payloads: unknown[] = [];
  for (;;) {
    const task = await workers.claim({ queues: [name], waitSeconds: 0 });
    if (!task) return payloads;
    payloads.push(task.payload);
    await workers.complete(task.id, { leaseToken: task.leaseToken });
  }
}

async function runImport(args: string, url = redisUrl, env: Env = {}) {
  const end = await runInProcess(`import bullmq ${url} --json ${args}`.trim(), {
    env: { QUORUMQ_URL: server.url, ...env },
  });
  assert.ok(!`${end.stdout}${end.stderr}`.includes(canary), "no password is printed");
  const printed = JSON.parse(end.stdout) as Partial<ImportReport> & { error?: string };
  const { queues = [], otherQueues = [], error = "" } = printed;
  return { code: end.code, queues, otherQueues, report: queues[0] as QueueReport, error };
}

async function imported(args: string, url = redisUrl, env: Env = {}): Promise<QueueReport> {
  const { code, report, error } = await runImport(args, url, env);
  assert.equal(code, 0, error || JSON.stringify(report));
  return report;
}

/** Starts a move as a process. `stop` expects it to leave nothing. */
function startMove(name: string) {
  const cli = startCli(["import", "bullmq", redisUrl, "-q", name, "--move"], {
    env: { QUORUMQ_URL: server.url },
  });
  cleanups.push(() => cli.child.kill("SIGKILL"));
  const stop = async () => {
    cli.child.kill("SIGINT");
    const { code, stdout, stderr } = await cli.ended;
    assert.equal(code, 0, stdout + stderr);
    return stdout;
  };
  return { ...cli, stop };
}

const move = "--move --until-idle 0";
const idsOf = (jobs: readonly { readonly id?: string | undefined }[]) => jobs.map(({ id }) => id);
const bulk = (count: number, opts: six.JobsOptions = {}) =>
  Array.from({ length: count }, (_, n) => ({ name: `${n}`, data: { n }, opts }));

async function until(check: () => Promise<unknown>): Promise<void> {
  while (!(await check())) await sleep(10);
}

/** Returns all keys that start with a text, with their contents. */
async function dump(start: string): Promise<unknown[]> {
  const keys = (await redis.keys(`${start}*`)).sort();
  return Promise.all(keys.map(async (key) => [key, await redis.dumpBuffer(key)]));
}

/** Returns what an application can see of a queue's jobs. */
async function jobsOf(queue: six.Queue): Promise<Record<string, unknown[]>> {
  const states = ["waiting", "prioritized", "delayed", "failed", "completed"] as const;
  const jobs: Record<string, unknown[]> = {};
  for (const state of states) {
    jobs[state] = (await queue.getJobs(state, 0, -1, true)).map((job) => {
      const { id, name, data, opts, timestamp, priority, progress, failedReason } = job;
      const { attemptsMade, attemptsStarted, stacktrace, returnvalue, finishedOn } = job;
      const history = { attemptsMade, attemptsStarted, stacktrace, returnvalue, finishedOn };
      return { id, name, data, opts, timestamp, priority, progress, failedReason, ...history };
    });
  }
  return jobs;
}

/** Adds jobs in every state, and returns their counts. */
async function fill(name: string, version: 5 | 6) {
  const queue = oldQueue(name, version);
  const worker = oldWorker(name, version);
  await queue.add("completed", { a: 1 });
  await (await take(worker)).moveToCompleted({ sent: true }, "token", false);
  await queue.add("failed", null, { keepLogs: 5 });
  const failing = await take(worker);
  await failing.log("first line");
  await failing.updateProgress({ step: 2 });
  await failing.moveToFailed(new Error("boom"), "token", false);
  await queue.add("first", { z: "é\u{1f600}", a: "a/b" }, { jobId: "order 1" });
  await queue.add("low", {}, { priority: 2_097_151 });
  await queue.add("high", {}, { priority: 1, attempts: 3, backoff: 1000 });
  await queue.add("high again", {}, { priority: 1 });
  await queue.add("second", [], { deduplication: { id: "only" }, removeOnComplete: true });
  await queue.add("front", 7, { lifo: true });
  await queue.add("later", {}, { delay: 2 * hourMs });
  await queue.add("sooner", {}, { delay: hourMs });
  return { waiting: 3, prioritized: 3, delayed: 2, failed: 1, completed: 1 };
}

describe("import bullmq", { ...requires(redisServer()), timeout: 180_000 }, () => {
  before(async () => {
    const [started, own] = await Promise.all([
      startServer(join(directory.path, "data")),
      ownRedis(),
    ]);
    server = started;
    connection = { host: "127.0.0.1", port: own.port };
    redisUrl = `redis://127.0.0.1:${own.port}`;
    redis = new Redis(connection);
    cleanups.push(() => redis.disconnect());
  });

  afterEach(() => redis.flushall());

  after(async () => {
    for (const cleanup of cleanups.reverse()) await cleanup();
    server.signal("SIGKILL");
    await server.ended;
    directory.remove();
  });

  for (const [version, flags] of [
    [5, ""],
    [6, ` ${move}`],
  ] as const) {
    test(`jobs of BullMQ ${version} keep their fields and their order${flags}`, async () => {
      const name = `mixed-${version}`;
      const counts = await fill(name, version);
      const [expected, keys] = [await jobsOf(oldQueue(name)), await dump(`bull:${name}:`)];
      const dry = await imported(`-q ${name} --completed --dry-run${flags}`);
      assert.deepEqual(await dump(`bull:${name}:`), keys);
      assert.doesNotMatch(
        await (await fetch(`${server.url}/v1/queues`)).text(),
        new RegExp(name, "u"),
      );
      assertHas(dry.imported, counts);
      const report = await imported(`-q ${name} --completed${flags}`);
      assertHas(report.imported, counts);
      assertHas(report.quorumq, counts);
      if (flags === "") assert.deepEqual(await dump(`bull:${name}:`), keys);
      else {
        const kinds = (await redis.keys(`bull:${name}:*`)).map((key) => key.split(":")[2] ?? "");
        const others = kinds.filter((kind) => !/^(meta|id|events|marker|pc)$/u.test(kind));
        assert.deepEqual(others, []);
      }
      const queue = newQueue(name);
      assert.deepEqual(await jobsOf(queue), expected);
      assert.deepEqual((await queue.getJobLogs("2")).logs, ["first line"]);
      assert.equal((await queue.add("again", {}, { deduplication: { id: "only" } })).id, "7");
      const order = ["front", "first", "second", "high", "high again", "low"];
      assert.deepEqual(await workOff(name), order);
    });
  }

  test("the guide's commands count, copy and move a queue", async () => {
    const own = await ownRedis();
    const old = oldQueue("guide", 6, { connection: { host: "127.0.0.1", port: own.port } });
    await old.addBulk(bulk(3));
    const guide = new URL("../../../src/docs/guide/bullmq-import.md", import.meta.url);
    const commands = readFileSync(guide, "utf8").matchAll(/^quorumq import bullmq \S+(.*)#/gmu);
    const counts: number[][] = [];
    for (const [, flags = ""] of commands) {
      // The guide's move runs until Ctrl-C.
      await imported(flags.trim().replace("--move", move), `redis://127.0.0.1:${own.port}`);
      counts.push([await old.count(), await newQueue("guide").count()]);
    }
    assert.deepEqual(counts, [
      [3, 0],
      [3, 3],
      [0, 3],
    ]);
  });

  test("a queue that version 5 paused arrives with its jobs, paused and with its limits", async () => {
    const old = oldQueue("paused", 5);
    await old.addBulk(bulk(5));
    await old.pause();
    await old.setGlobalConcurrency(3);
    await old.setGlobalRateLimit(100, 1000);
    assert.equal((await imported("-q paused")).imported.waiting, 5);
    const queue = newQueue("paused");
    assert.equal(await queue.isPaused(), true);
    assert.equal(await queue.getGlobalConcurrency(), 3);
    assert.deepEqual(await queue.getGlobalRateLimit(), { max: 100, duration: 1000 });
    assert.deepEqual(await workOff("paused"), []);
    await queue.resume();
    await old.setGlobalConcurrency(4);
    await imported("-q paused");
    assert.equal(await queue.getGlobalConcurrency(), 4);
    assert.deepEqual(await workOff("paused"), ["0", "1", "2", "3", "4"]);
  });

  test("a job in backoff is due when Redis says, not at its timestamp plus its delay", async () => {
    const timestamp = Date.now() - 5 * hourMs;
    await oldQueue("backoff").add("old", {}, { attempts: 2, backoff: hourMs, timestamp });
    await (await take(oldWorker("backoff"))).moveToFailed(new Error("once"), "token", false);
    const dueAt = Math.floor(Number(await redis.zscore("bull:backoff:delayed", "1")) / 4096);
    await imported("-q backoff");
    const page = await fetch(`${server.url}/v1/queues/backoff/tasks?section=delayed`);
    const { tasks } = (await page.json()) as { tasks: { runAt: string }[] };
    assert.ok(Math.abs(Date.parse(tasks[0]?.runAt ?? "") - dueAt) <= 1000);
    await newQueue("backoff").promoteJobs();
    const job = await take(newWorker("backoff"));
    await job.moveToFailed(new Error("twice"), "token", false);
    assert.equal(await job.getState(), "failed");
  });

  test("neither a second copy nor a move runs a job again that was completed and removed", async () => {
    const old = oldQueue("repeat");
    await old.addBulk(bulk(3, { removeOnComplete: true }));
    await old.add("custom", {}, { jobId: "x", removeOnComplete: true, timestamp: 1 });
    await imported("-q repeat");
    assert.equal((await workOff("repeat")).length, 4);
    await old.remove("x");
    await old.add("same id", {}, { jobId: "x", removeOnComplete: true });
    assert.equal((await imported("-q repeat")).importedEarlier, 3);
    assert.deepEqual(await workOff("repeat"), ["same id"]);
    await old.add("new", {});
    assert.equal((await imported(`-q repeat ${move}`)).redis.waiting, 0);
    assert.deepEqual(await workOff("repeat"), ["new"]);
  });

  test("a queue whose keys would not match job ids is refused before Redis changes", async () => {
    await oldQueue("unmatched").add("job", {}, { jobId: "x" });
    await closing(createClient(server.url)).queues.declare("unmatched", {});
    const stored = await dump("bull:unmatched:");
    const { code, error } = await runImport(`-q unmatched ${move}`);
    assert.equal(code, 5);
    assert.match(error, /--keys-are-external-ids/u);
    assert.deepEqual(await dump("bull:unmatched:"), stored);
  });

  test("a batch with more operations than a transaction holds is split", async () => {
    const jobs = await oldQueue("logged").addBulk(bulk(constants.importBatchJobs));
    await Promise.all(jobs.map((job) => job.log(job.name)));
    assert.equal((await imported("-q logged")).quorumq?.waiting, jobs.length);
    const last = jobs.at(-1);
    assert.deepEqual((await newQueue("logged").getJobLogs(last?.id ?? "")).logs, [last?.name]);
  });

  test("a numeric id that both sides have given out drops no job", async () => {
    const [old, queue] = [oldQueue("ids"), newQueue("ids")];
    await queue.add("new 1", {});
    await queue.add("new x", {}, { jobId: "x" });
    const used = Number((await queue.add("new 2", {})).id);
    await old.add("old 1", {});
    await old.add("old x", {}, { jobId: "x" });
    await redis.set("bull:ids:id", used + 100_000);
    const kept = await old.add("old 2", {});
    const report = await imported(`-q ids ${move}`);
    assert.deepEqual([idsOf(report.renamed.jobs), idsOf(report.duplicates.jobs)], [["1"], ["x"]]);
    assert.equal((await queue.getJob(kept.id ?? ""))?.name, "old 2");
    const { id } = await newQueue("ids").add("new 3", {});
    assert.ok(Number(id) > constants.importIdGap);
    await redis.set("bull:ids:id", Number(id) - 1);
    await old.add("old 3", {});
    await imported(`-q ids ${move}`);
    const names = ["new 1", "new x", "new 2", "old 1", "old 2", "new 3", "old 3"];
    assert.deepEqual(await workOff("ids"), names);
  });

  test("job schedulers and both forms of repeatable jobs go on as job schedulers", async () => {
    const old = oldQueue("cron", 5);
    const oldest = "oldest::::0 0 1 1 *";
    await redis.zadd("bull:cron:repeat", 1, oldest);
    const add = (name: string, repeat: object) => old.add(name, { name }, { repeat } as never);
    await add("oldest", { pattern: "0 0 1 1 *" });
    await redis.del(`bull:cron:repeat:${oldest}`);
    const { repeatJobKey: hashed = "" } = await add("hashed", { every: 1000 * hourMs, limit: 9 });
    const template = { name: "modern", data: { name: "modern" }, opts: { attempts: 2 } };
    await old.upsertJobScheduler("modern", { pattern: "0 0 2 1 *", tz: "Asia/Tokyo" }, template);
    await old.upsertJobScheduler("both", { pattern: "0 0 3 1 *" });
    const queue = newQueue("cron");
    await queue.upsertJobScheduler("both", { pattern: "0 0 4 1 *" });
    const modern = await oldQueue("cron").getJobScheduler("modern");
    assert.equal((await imported("-q cron --dry-run")).imported.schedulers, 3);
    const report = await imported(`-q cron ${move}`);
    assertHas(report.redis, { delayed: 0, schedulers: 0 });
    assertHas(report.quorumq, { delayed: 4, schedulers: 4 });
    assert.deepEqual(await queue.getJobScheduler("modern"), modern);
    assert.equal((await queue.getJobScheduler("both"))?.pattern, "0 0 4 1 *");
    await queue.promoteJobs();
    assert.deepEqual((await workOff("cron")).sort(), ["both", "hashed", "modern", "oldest"]);
    const ids = {
      modern: "modern",
      hashed,
      oldest: createHash("md5").update(oldest).digest("hex"),
    };
    for (const [name, id] of Object.entries(ids)) {
      const scheduler = await queue.getJobScheduler(id);
      assert.equal(scheduler?.iterationCount, 2, name);
      assert.deepEqual((await queue.getJob(`repeat:${id}:${scheduler?.next}`))?.data, { name });
    }
  });

  test("a pattern is rewritten, unless BullMQ 6 has stored it", async () => {
    const rewrites = async (version: 5 | 6) => {
      await oldQueue(`days${version}`, version).upsertJobScheduler("s", { pattern: "0 9 1 1 1-7" });
      const { rewritten } = await imported(`-q days${version} ${move}`);
      return rewritten.jobs.map(({ reason }) => reason);
    };
    assert.deepEqual(await rewrites(5), ["0 9 1 1 1-7 is now 0 9 1 1 *"]);
    assert.equal((await newQueue("days5").getJobScheduler("s"))?.pattern, "0 9 1 1 *");
    assert.deepEqual(await rewrites(6), []);
  });

  test("a copy ends after an old producer has upserted a copied scheduler again", async () => {
    const upsert = (pattern: string) => oldQueue("upsert").upsertJobScheduler("s", { pattern });
    await upsert("0 0 1 1 *");
    await imported("-q upsert");
    await upsert("0 0 2 1 *");
    assert.equal((await imported("-q upsert")).imported.schedulers, 1);
    assert.equal((await newQueue("upsert").getJobScheduler("s"))?.pattern, "0 0 2 1 *");
    assertHas((await imported("-q upsert")).quorumq, { delayed: 1, schedulers: 1 });
  });

  test("a move carries over an old producer's upserts and removals of schedulers", async () => {
    const [old, queue] = [oldQueue("changes", 5), newQueue("changes")];
    const [yearly, every] = [{ pattern: "0 0 1 1 *" }, { every: 1000 * hourMs }];
    for (const id of ["pattern", "gone", "same"]) await old.upsertJobScheduler(id, yearly);
    const first = await old.upsertJobScheduler("data", every, { data: { v: 1 } });
    await old.add("legacy", {}, { repeat: yearly } as never);
    const moving = startMove("changes");
    await moving.until("switch the producers");
    await old.upsertJobScheduler("same", yearly);
    const changed = await old.upsertJobScheduler("pattern", { pattern: "0 0 2 1 *" });
    await old.upsertJobScheduler("data", every, { data: { v: 2 } });
    assert.equal(await old.removeJobScheduler("gone"), true);
    assert.equal(await (old as unknown as five.Queue).removeRepeatable("legacy", yearly), true);
    await until(async () => (await queue.getJobSchedulersCount()) === 3);
    assert.match(await moving.stop(), /2 job schedulers removed/u);
    assert.equal((await queue.getJobScheduler("pattern"))?.pattern, "0 0 2 1 *");
    assert.equal(await queue.getJobState(changed.id ?? ""), "delayed");
    assert.deepEqual((await queue.getJob(first.id ?? ""))?.data, { v: 2 });
    assert.equal(await queue.count(), 3);
    assert.deepEqual(await redis.keys("bull:changes:[rq]*"), []);
    await queue.promoteJobs();
    await workOffNatively("changes");
    await until(async () => (await queue.getDelayedCount()) === 3);
  });

  test("a removal of a scheduler while a move is interrupted is applied by the next", async () => {
    const old = oldQueue("interrupted", 5);
    await old.upsertJobScheduler("s", { pattern: "0 0 1 1 *" });
    const moving = startMove("interrupted");
    await moving.until("switch the producers");
    moving.child.kill("SIGKILL");
    await moving.ended;
    await old.removeJobScheduler("s");
    assertHas((await imported(`-q interrupted ${move}`)).quorumq, { delayed: 0, schedulers: 0 });
  });

  /** Runs a fixed id in Redis if a Worker is given, then natively, and then adds it to Redis again. */
  async function reuseId(name: string, workerOptions?: object, earlier = ["sync"]) {
    const old = oldQueue(name, 5);
    if (workerOptions) {
      const worker = closing(new libraries[5].Worker(name, null, { connection, ...workerOptions }));
      for (const jobId of earlier) {
        await old.add("earlier", 0, { jobId });
        await (await take(worker)).moveToCompleted(null, "token", false);
      }
    }
    await old.add("first", 1, { jobId: "sync" });
    if (name === "recent") {
      // The events begin after the oldest finished job.
      await redis.xadd(
        "bull:recent:events",
        "MAXLEN",
        1,
        `${Date.now() + 1}-0`,
        "event",
        "drained",
      );
    }
    await imported(`-q ${name} ${move}`);
    assert.deepEqual(await workOffNatively(name), [1]);
    await old.add("second", 2, { jobId: "sync" });
    return old;
  }

  test("the id of a finished job is free or taken as Redis shows of the old Worker", async () => {
    await reuseId("freed", { removeOnComplete: { count: 0 } });
    assert.match(`${(await imported(`-q freed ${move}`)).warnings}`, /--keep-completed/u);
    assert.deepEqual(await workOffNatively("freed"), [2]);
    await reuseId("kept", {}, ["other"]);
    assertHas(await imported(`-q kept ${move}`), { warnings: [] });
    assert.deepEqual(await workOffNatively("kept"), []);
  });

  test("a job stays in Redis until it is known whether a finished job keeps its id", async () => {
    for (const [name, options, kept, runs] of [
      ["unknown", undefined, "0", [2]],
      ["trimmed", { removeOnComplete: { count: 1 } }, "all", []],
      ["recent", {}, "all", []],
    ] as const) {
      const old = await reuseId(name, options, ["a", "b"]);
      for (const flags of ["--dry-run", "", move]) {
        const { code, report } = await runImport(`-q ${name} ${flags}`);
        assert.deepEqual([code, report.duplicates.count, report.redis.waiting], [1, 0, 1]);
        assert.match(`${report.left.jobs[0]?.reason}`, /--keep-completed/u);
      }
      assert.equal(await old.isPaused(), true);
      await imported(`-q ${name} ${move} --keep-completed ${kept}`);
      assert.deepEqual([await workOffNatively(name), await old.isPaused()], [runs, false]);
    }
    assert.equal(await newQueue("unknown").getCompletedCount(), 0);
  });

  test("the report names the options that native workers cannot follow exactly", async () => {
    const options = {
      exact: { attempts: 3, backoff: { type: "exponential", delay: 1000, jitter: 0.5 } },
      once: { backoff: { type: "custom" } },
      custom: { attempts: 3, backoff: { type: "custom" } },
      long: { attempts: 2, backoff: 720 * hourMs },
      jitter: { attempts: 2, backoff: { type: "fixed", delay: 1000, jitter: 0.2 } },
      many: { attempts: 5000 },
    };
    const jobs = Object.entries(options).map(([name, opts]) => ({ name, data: {}, opts }));
    await oldQueue("options", 5).addBulk(jobs);
    const { approximated } = await imported("-q options --dry-run");
    const names = approximated.jobs.map(({ name }) => name);
    assert.deepEqual(names, ["custom", "long", "jitter", "many"]);
    for (const flags of ["--dry-run", move]) {
      const { code, report } = await runImport(`-q options --exact-retries ${flags}`);
      assert.deepEqual([code, report.left.jobs.map(({ name }) => name)], [1, names]);
    }
  });

  test("an id runs once, whether a native producer uses it before or after the move", async () => {
    const { tasks } = closing(createClient(server.url));
    const old = oldQueue("keyed", 5);
    await old.add("job", 1, { jobId: "old" });
    await imported(`-q keyed ${move}`);
    await tasks.enqueue("keyed", 1, { idempotencyKey: "old" });
    await tasks.enqueue("keyed", 2, { idempotencyKey: "new" });
    await old.add("job", 2, { jobId: "new" });
    assert.deepEqual(idsOf((await imported(`-q keyed ${move}`)).duplicates.jobs), ["new"]);
    assert.deepEqual(await workOffNatively("keyed"), [1, 2]);
  });

  test("a copy warns that Redis keeps the ids of the copied jobs", async () => {
    await oldQueue("held").add("fixed", {}, { jobId: "x", removeOnComplete: true });
    assert.match(`${(await imported("-q held")).warnings}`, /stop the old producers/u);
    assert.deepEqual((await imported(`-q held ${move}`)).warnings, []);
  });

  test("Bull's limiter is named until it is passed", requires(bullPackage), async () => {
    const old = closing(openBull("limiter", connection));
    for (const n of [1, 2]) await old.add("job", n);
    assert.match(`${(await imported("--dry-run")).warnings}`, /--limiter/u);
    assert.equal((await runImport("--limiter 5")).code, 64);
    assert.deepEqual((await imported(`${move} --limiter 1/${hourMs}`)).warnings, []);
    assert.deepEqual(await workOffNatively("limiter"), [1]);
  });

  test("the job that keepLastIfActive has deferred follows its holder, also back to Redis", async () => {
    const [old, worker] = [oldQueue("deferred"), oldWorker("deferred")];
    for (const [id, data] of [
      ["moved", ""],
      ["rejected", "x".repeat(constants.payloadBytes)],
    ] as const) {
      const opts = { attempts: 2, lifo: true, deduplication: { id, keepLastIfActive: true } };
      await old.add(id, data, opts);
      const job = await take(worker);
      await old.add(`after ${id}`, {}, opts);
      await job.moveToFailed(new Error("again"), "token", false);
    }
    assert.equal((await runImport(`-q deferred ${move}`)).report.left.count, 1);
    assert.deepEqual(await workOff("deferred"), ["moved", "after moved"]);
    assert.deepEqual(await redis.keys("bull:deferred:dn:*"), ["bull:deferred:dn:rejected"]);
  });

  test("flows and jobs that the server rejects are named, and stay usable in Redis", async () => {
    const old = oldQueue("left");
    await old.add("before", JSON.parse('{"__proto__":1}'));
    const children = bulk(constants.importBatchJobs + 1).map((job) => ({
      ...job,
      queueName: "left",
    }));
    const flow = closing(new six.FlowProducer({ connection }));
    await flow.add({ name: "parent", queueName: "left", children: children as never });
    const large = await old.add("large", "x".repeat(constants.payloadBytes));
    await large.log("kept");
    const hostile = await old.add("hostile", JSON.parse("[".repeat(65) + "]".repeat(65)));
    await old.add("after", {});
    const waiting = idsOf(await old.getJobs("waiting", 0, -1, true)).slice(1, -3);
    for (const flags of ["--dry-run", move]) {
      const { code, report } = await runImport(`-q left ${flags}`);
      assert.deepEqual([code, report.left.count], [1, children.length + 3]);
      const reasons = new Map(report.left.jobs.map(({ name, reason }) => [name, reason]));
      assert.match(
        `${reasons.get("0")}, ${reasons.get("parent")}`,
        /^flow: child.*, flow: parent$/u,
      );
      assert.ok(reasons.has("large") && reasons.has("hostile"));
    }
    assert.deepEqual(await workOff("left"), ["before", "after"]);
    const stayed = idsOf(await old.getJobs("waiting", 0, -1, true));
    assert.deepEqual(stayed, [large.id, hostile.id, ...waiting]);
    assert.equal((await take(oldWorker("left"))).data, large.data);
    assert.deepEqual((await old.getJobLogs(large.id ?? "")).logs, ["kept"]);
  });

  test("a move follows producers, retries and stalled jobs, and leaves active jobs alone", async () => {
    const [old, worker, queue] = [oldQueue("live", 5), oldWorker("live", 5), newQueue("live")];
    await old.addBulk(bulk(3, { attempts: 2 }));
    const [finishing, failing, stalling] = [
      await take(worker),
      await take(worker),
      await take(worker),
    ];
    const cli = startMove("live");
    await cli.until("following new jobs");
    assert.equal(await queue.count(), 0);
    const id = /^id=(\d+) .*name=quorumq-import /mu.exec(`${await redis.client("LIST")}`)?.[1];
    assert.equal(await redis.client("KILL", "ID", id ?? ""), 1);
    await old.add("added", {});
    await finishing.moveToCompleted(null, "token", false);
    await failing.moveToFailed(new Error("again"), "token", false);
    await redis.del(`bull:live:${stalling.id}:lock`);
    await until(async () => (await queue.count()) === 3);
    assert.match(await cli.stop(), /live +moved +3 .*\n +in Redis +0 .*\n +in QuorumQ +3 /u);
    assert.equal((await queue.getJob(failing.id ?? ""))?.attemptsMade, 1);
    assert.deepEqual((await workOff("live")).sort(), ["1", "2", "added"]);
  });

  for (const moment of ["before", "after"] as const) {
    test(`a move that is killed ${moment} a commit loses and repeats no job`, async () => {
      const name = `killed-${moment}`;
      await oldQueue(name).addBulk(bulk(4, { removeOnComplete: true }));
      const proxy = createServer(async (request, response) => {
        const body = await textOf(request);
        const isCreate = body.includes('"op":"create","externalId":"1"');
        if (isCreate && moment === "before") return void cli.child.kill("SIGKILL");
        const { method = "GET", url } = request;
        const headers = { "content-type": "application/json" };
        const reply = await fetch(`${server.url}${url}`, { method, headers, body: body || null });
        if (isCreate) cli.child.kill("SIGKILL");
        else response.writeHead(reply.status, headers).end(await reply.text());
      }).listen(0, "127.0.0.1");
      cleanups.push(() => proxy.close());
      await once(proxy, "listening");
      const cli = startCli(["import", "bullmq", redisUrl, "-q", name, "--move"], {
        env: { QUORUMQ_URL: `http://127.0.0.1:${(proxy.address() as AddressInfo).port}` },
      });
      assert.equal((await cli.ended).code, "SIGKILL");
      assert.equal(await oldQueue(name).isPaused(), true);
      assert.equal(await oldWorker(name).getNextJob("token", { block: false }), undefined);
      const first = await workOff(name);
      assert.equal(first.length, moment === "before" ? 0 : 4);
      assert.match((await runImport(`-q ${name}`)).error, /finish it with --move/u);
      const target = (await redis.hget(`bull:${name}:quorumq:batch`, "target")) ?? "";
      await redis.hset(`bull:${name}:quorumq:batch`, "target", "elsewhere");
      assert.match((await runImport(`-q ${name} ${move}`)).error, /another cluster/u);
      await redis.hset(`bull:${name}:quorumq:batch`, "target", target);
      await imported(`-q ${name} ${move}`);
      assert.deepEqual([...first, ...(await workOff(name))], ["0", "1", "2", "3"]);
    });
  }

  for (const [, version] of variants({ old: 5, new: 6 } as const)) {
    test(`a custom id of BullMQ ${version} runs once, on whichever side it is added again`, async () => {
      const name = `once-${version}`;
      const [old, worker, queue] = [
        oldQueue(name, version),
        oldWorker(name, version),
        newQueue(name),
      ];
      const ids = ["completed", "active", "waiting"];
      const addAll = (to: six.Queue) =>
        to.addBulk(ids.map((jobId) => ({ name: jobId, data: {}, opts: { jobId: `is-${jobId}` } })));
      await addAll(old);
      await (await take(worker)).moveToCompleted(null, "token", false);
      const active = await take(worker);
      const moving = startMove(name);
      await moving.until("following new jobs");
      assert.deepEqual(await workOff(name), ["waiting"]);
      await addAll(old);
      assert.equal(await worker.getNextJob("token", { block: false }), undefined);
      assert.doesNotMatch(moving.output.stderr, /switch the producers/u);
      await active.moveToCompleted(null, "token", false);
      await moving.until("switch the producers");
      await addAll(queue);
      await addAll(old);
      await until(async () => (await redis.exists(`bull:${name}:is-waiting`)) === 0);
      await moving.stop();
      assert.deepEqual(await workOff(name), []);
      await old.add("afterward", {});
      assert.equal((await take(worker)).name, "afterward");
    });
  }

  for (const [, version] of variants({ old: 5, new: 6 } as const)) {
    test(`a resume of BullMQ ${version} during a move lets no job start in Redis`, async () => {
      for (const concurrency of [null, 2]) {
        const name = `resumed-${version}-${concurrency}`;
        const [old, worker] = [oldQueue(name, version), oldWorker(name, version)];
        if (concurrency !== null) await old.setGlobalConcurrency(concurrency);
        await old.add("moved", {}, { jobId: "x" });
        const moving = startMove(name);
        await moving.until("switch the producers");
        moving.child.kill("SIGKILL");
        await moving.ended;
        await old.resume();
        await old.add("again", {}, { jobId: "x" });
        assert.equal(await worker.getNextJob("token", { block: false }), undefined);
        await imported(`-q ${name} ${move}`);
        assert.deepEqual(await workOff(name), ["moved"]);
        for (const queue of [old, newQueue(name)])
          assert.equal(await queue.getGlobalConcurrency(), concurrency);
      }
    });
  }

  test("deduplication spans both sides, and a debounced job keeps the last value", async () => {
    const [old, queue] = [oldQueue("spans", 5), newQueue("spans")];
    const options = {
      simple: { deduplication: { id: "simple" } },
      throttle: { deduplication: { id: "throttle", ttl: hourMs } },
      debounce: {
        delay: hourMs,
        deduplication: { id: "d", ttl: hourMs, extend: true, replace: true },
      },
    };
    const addAll = async (to: six.Queue, round: number) => {
      for (const [name, opts] of Object.entries(options))
        await to.add(`${name} ${round}`, {}, opts);
    };
    await addAll(queue, 1);
    await addAll(old, 2);
    assert.equal((await imported("-q spans --dry-run")).duplicates.count, 2);
    assert.equal((await imported(`-q spans ${move}`)).duplicates.count, 2);
    await addAll(old, 3);
    await imported(`-q spans ${move}`);
    assert.equal((await queue.getDelayed())[0]?.name, "debounce 3");
    await old.add("overtaken", {}, { ...options.debounce, timestamp: Date.now() - 1000 });
    await queue.add("debounce 4", {}, options.debounce);
    await imported(`-q spans ${move}`);
    await old.add("too late to replace", {}, options.debounce);
    await queue.promoteJobs();
    assert.deepEqual(await workOff("spans"), ["simple 1", "throttle 1", "debounce 4"]);
    await old.add("simple 5", {}, options.simple);
    await imported(`-q spans ${move}`);
    await queue.promoteJobs();
    assert.deepEqual(await workOff("spans"), ["simple 5", "too late to replace"]);
  });

  test("a debounced value that arrives late does not run after a newer one", async () => {
    const options = { deduplication: { id: "d", ttl: 1, extend: true, replace: true } };
    const [old, queue] = [oldQueue("stale", 5), newQueue("stale")];
    await old.add("older", {}, { ...options, timestamp: Date.now() - 1000 });
    await queue.add("newer", {}, options);
    await until(async () => !(await queue.getDeduplicationJobId("d")));
    assert.equal((await imported(`-q stale ${move}`)).duplicates.count, 1);
    assert.deepEqual(await workOff("stale"), ["newer"]);
  });

  test("a queue with a global concurrency is moved only when its active jobs have finished", async () => {
    const old = oldQueue("limited", 5);
    await old.setGlobalConcurrency(1);
    await old.addBulk(bulk(2));
    const active = await take(oldWorker("limited", 5));
    const moving = startMove("limited");
    await moving.until("waiting for its 1 active jobs");
    assert.deepEqual(await workOff("limited"), []);
    await active.moveToCompleted(null, "token", false);
    await moving.until("switch the producers");
    await moving.stop();
    assert.deepEqual(await workOff("limited"), ["1"]);
  });

  test("jobs beyond what is left of a long window of the rate limit are delayed until its end", async () => {
    const old = oldQueue("window", 5);
    await old.setGlobalRateLimit(2, hourMs);
    await old.addBulk(bulk(4));
    await (await take(oldWorker("window", 5))).moveToCompleted(null, "token", false);
    assertHas((await imported(`-q window ${move}`)).quorumq, { waiting: 1, delayed: 2 });
  });

  test("the last priority of BullMQ up to 5.80 is imported", async () => {
    const old = oldQueue("lowest", 5);
    const { id } = await old.add("lowest", {}, { priority: 1 });
    await redis.hset(`bull:lowest:${id}`, "priority", 2 ** 21);
    await old.add("low", {}, { priority: 2 ** 21 - 1 });
    for (const flags of ["--dry-run", move]) await imported(`-q lowest ${flags}`);
    assert.equal((await newQueue("lowest").getJob(id ?? ""))?.priority, 2 ** 21);
    assert.deepEqual(await workOff("lowest"), ["low", "lowest"]);
  });

  test("a dry run finds the same jobs and queues unacceptable as the move", async () => {
    await oldQueue("checked").add("long key", {}, { deduplication: { id: "x".repeat(2000) } });
    await oldQueue("checked").add("long name".repeat(40_000), {});
    await oldQueue("checked").add("taken", {}, { jobId: "x" });
    await newQueue("checked").add("first", {}, { jobId: "x" });
    await oldQueue("native").add("one", {});
    await runInProcess("enqueue native {}", { env: { QUORUMQ_URL: server.url } });
    const outcomes = [];
    for (const flags of ["--dry-run", move]) {
      const { report } = await runImport(`-q checked ${flags}`);
      const { code, error } = await runImport(`-q native ${flags}`);
      outcomes.push([idsOf(report.left.jobs), idsOf(report.duplicates.jobs), code, error]);
    }
    assert.deepEqual(outcomes[0], outcomes[1]);
    assert.deepEqual(outcomes[0]?.slice(0, 3), [["1", "2"], ["x"], 65]);
  });

  test("a dry run fails at each quota that the queues would exceed together", async (t) => {
    const limited = await startServer(join(directory.path, "limited"), {
      QUORUMQ_TENANTS_QUEUES: "2",
      QUORUMQ_TENANTS_TASKS: "5",
      QUORUMQ_TENANTS_STORED_BYTES: `${2 ** 20}`,
    });
    t.after(async () => {
      limited.signal("SIGKILL");
      await limited.ended;
    });
    const errorOf = async (args: string) =>
      (await runImport(args, redisUrl, { QUORUMQ_URL: limited.url })).error;
    for (const n of [1, 2, 3]) await oldQueue(`queues-${n}`).add("one", {});
    for (const n of [1, 2]) {
      await oldQueue(`tasks-${n}`).addBulk(bulk(3));
      await oldQueue(`storedBytes-${n}`).add("large", "x".repeat(600_000));
    }
    for (const quota of ["queues", "tasks", "storedBytes"]) {
      assert.equal(await errorOf(`-q ${quota}-1 --dry-run --move`), "");
      const error = await errorOf(`-q ${quota}-* --dry-run --move`);
      assert.match(error, new RegExp(`tenants.${quota}$`, "u"));
    }
    assert.equal(await errorOf(`-q queues-1 -q queues-2 ${move}`), "");
    assert.match(await errorOf(`-q queues-3 ${move}`), /tenants.queues/u);
    assert.equal(await oldQueue("queues-3").isPaused(), false);
    assert.equal(await errorOf("-q queues-1 --dry-run"), "");
  });

  test("the exit code is 0 only if no other queue of any prefix or database has jobs", async () => {
    await oldQueue("chosen").add("one", {});
    await oldQueue("empty").waitUntilReady();
    await oldQueue("a", 5, { prefix: "bull:other" }).add("one", {});
    await oldQueue("b", 6, { connection: { ...connection, db: 2 } }).add("one", {});
    await redis.set("user:7:id", 7);
    for (const flags of ["--dry-run", move]) {
      const { code, otherQueues } = await runImport(flags);
      assert.equal(code, 1);
      assert.deepEqual(otherQueues, [
        { prefix: "bull:other", name: "a", jobs: 1 },
        { prefix: "bull", name: "b", database: 2, jobs: 1 },
      ]);
    }
    await runImport(move, `${redisUrl}/2`);
    await imported(`--prefix * ${move}`);
    await redis.zadd("bull:chosen:groups", 1, "tenant");
    assert.match(`${(await runImport(move)).report.left.jobs[0]?.reason}`, /BullMQ Pro/u);
  });

  test("jobs of Bull 4 arrive in every state, in Bull's order", requires(bullPackage), async () => {
    const old = closing(openBull("four", connection));
    await old.add("completed", {});
    await (await old.getNextJob()).moveToCompleted({ sent: true }, false, true);
    await (await old.add("failed", { a: 1 })).log("line");
    await (await old.getNextJob()).moveToFailed(new Error("boom"));
    await old.add("backoff", {}, { attempts: 2, backoff: hourMs });
    await (await old.getNextJob()).moveToFailed(new Error("once"));
    await old.add("stalled", {});
    await (await old.getNextJob()).releaseLock();
    await old.add("plain", {}, { jobId: 77, timeout: 1500, debounce: { id: "only" } });
    await old.add("low", {}, { priority: 2 ** 31 });
    await old.add("high", {}, { priority: 1 });
    await old.add("later", {}, { delay: 2 * hourMs });
    await old.add("large", "x".repeat(constants.payloadBytes), { priority: 5 });
    for (const flags of ["--dry-run", move]) {
      const { code, report } = await runImport(`--completed ${flags}`);
      assertHas(report.imported, { waiting: 4, delayed: 2, failed: 1, completed: 1 });
      assert.deepEqual([code, report.left.jobs.map(({ name }) => name)], [1, ["large"]]);
    }
    assert.deepEqual(await redis.zrange("bull:four:priority", 0, "-1"), ["9"]);
    assert.equal((await old.getNextJob()).name, "large");
    await redis.del("bull:four:active", "bull:four:9");
    const queue = newQueue("four");
    assertHas(await queue.getJob("1"), { returnvalue: { sent: true } });
    assertHas(await queue.getJob("2"), { data: { a: 1 }, failedReason: "boom", attemptsMade: 1 });
    assert.deepEqual((await queue.getJobLogs("2")).logs, ["line"]);
    const page = await fetch(`${server.url}/v1/queues/four/tasks?section=ready`);
    assert.match(await page.text(), /"timeLimitSeconds":1\.5/u);
    await old.add("same id", {}, { jobId: 77 });
    await old.add("debounced", {}, { debounce: { id: "only" } });
    assert.equal((await imported(move)).duplicates.count, 2);
    await queue.promoteJobs();
    assert.deepEqual(await workOff("four"), [
      "high",
      "low",
      "stalled",
      "plain",
      "backoff",
      "later",
    ]);
  });

  test("repeatable jobs and the pause of Bull 4 are imported", requires(bullPackage), async () => {
    const old = closing(openBull("four:cron", connection));
    await old.add("cron", { a: 1 }, { repeat: { cron: "0 0 1 1 *", tz: "Asia/Tokyo" } });
    await old.add("every", {}, { jobId: "x", repeat: { every: 1000 * hourMs } });
    await old.add("waiting", {});
    await old.pause();
    const report = await imported(move);
    assertHas(report.redis, { waiting: 0, delayed: 0, schedulers: 0 });
    assertHas(report.quorumq, { waiting: 1, schedulers: 2 });
    const isPaused = async () => {
      const read = await fetch(`${server.url}/v1/queues/${report.queue}/read`, {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: "{}",
      });
      return ((await read.json()) as { paused: boolean }).paused;
    };
    assert.deepEqual([await old.isPaused(), await isPaused()], [true, true]);
    await old.resume();
    await imported(`-q four:cron ${move}`);
    assert.deepEqual([await old.isPaused(), await isPaused()], [false, false]);
    const own = closing(openBull("repeats", connection));
    await own.add("cron", { a: 1 }, { repeat: { cron: "0 0 1 1 *", tz: "Asia/Tokyo" } });
    await own.add("every", {}, { repeat: { every: 1000 * hourMs } });
    await imported(move);
    const schedulers = await newQueue("repeats").getJobSchedulers();
    const named = (wanted: string) => schedulers.find(({ name }) => name === wanted);
    assertHas(named("cron"), { pattern: "0 0 1 1 *", tz: "Asia/Tokyo" });
    assert.deepEqual(named("cron")?.template?.data, { a: 1 });
    assertHas(named("every"), { every: 1000 * hourMs });
  });

  test("a repeatable job of Bull is imported or fails the run", requires(bullPackage), async () => {
    const old = closing(openBull("early", connection));
    const repeat = { cron: "0 0 1 1 *", tz: "Asia/Tokyo" };
    // Early versions do not store the key with the job.
    for (const name of ["a", "b"]) {
      const key = `bull:early:${(await old.add(name, {}, { repeat })).id}`;
      const opts = JSON.parse((await redis.hget(key, "opts")) ?? "");
      const early = { ...opts, repeat: { ...opts.repeat, key: undefined } };
      await redis.hset(key, "opts", JSON.stringify(early));
    }
    const lost = await old.add("lost", {}, { repeat });
    await redis.zrem("bull:early:delayed", lost.id);
    await old.add("large", "x".repeat(constants.payloadBytes), { repeat });
    for (const flags of ["--dry-run", "", move]) {
      const { code, report } = await runImport(flags);
      assert.equal(code, 1, flags);
      assert.match(idsOf(report.left.jobs).join(), /repeat:lost:/u);
      assert.ok(report.left.jobs.some(({ name }) => name === "large"));
    }
    const schedulers = await newQueue("early").getJobSchedulers();
    assert.deepEqual(schedulers.map(({ name }) => name).sort(), ["a", "b"]);
    assert.equal(await redis.zcard("bull:early:repeat"), 2);
  });

  test("workers of Bull 4 get no job during a move", requires(bullPackage), async () => {
    const old = closing(openBull("fenced", connection));
    const ran: string[] = [];
    await old.add("before", {}, { jobId: "x" });
    void old.process("*", async ({ name }) => ran.push(name));
    await until(async () => ran.length > 0);
    const moving = startMove("fenced");
    await moving.until("switch the producers");
    await old.add("again", {}, { jobId: "x" });
    await old.add("during", {});
    await until(() => newQueue("fenced").count());
    await moving.stop();
    await old.add("after", {});
    await until(async () => ran.length > 1);
    assert.deepEqual([ran, await workOff("fenced")], [["before", "after"], ["during"]]);
  });

  test("a move warns if the application has lifted its fence", async () => {
    await oldQueue("lifted", 5).add("job", {});
    const source = { base: "bull:lifted:", meta: "bull:lifted:meta" };
    const fence = () => redis.eval(fenceScript, 1, source.meta, source.base);
    const isWarned = async () =>
      /has resumed/u.test(`${(await imported(`-q lifted ${move}`)).warnings}`);
    await fence();
    await oldQueue("lifted", 5).resume();
    assert.equal(await isWarned(), false);
    await fence();
    // This is what Bull's resume does, on a queue without BullMQ's version.
    await redis.hdel(source.meta, "version", "paused");
    await redis.del(`${source.base}meta-paused`);
    assert.deepEqual([await isWarned(), await isWarned()], [true, false]);
  });

  test("a scheduler makes up its runs since the fence, also if the move begins later", async () => {
    const old = oldQueue("since", 5);
    const every = 10_000;
    await old.upsertJobScheduler("s", { every });
    const next = Number(await redis.zscore("bull:since:repeat", "s"));
    // The move was killed after it had fenced the queue, and the scheduler's job has waited since.
    const earlier = next - 3 * every;
    await redis.eval(fenceScript, 1, "bull:since:meta", "bull:since:");
    await redis.hset("bull:since:quorumq:fence", "sinceMs", earlier);
    await redis.del("bull:since:wait", "bull:since:paused", "bull:since:delayed");
    await redis.del(`bull:since:repeat:s:${next}`);
    await redis.zadd("bull:since:repeat", earlier, "s");
    await imported(`-q since ${move}`);
    const { workers } = closing(createClient(server.url));
    const task = await workers.claim({ queues: ["since"], waitSeconds: 20 });
    assert.equal(task?.externalId, `repeat:s:${earlier + every}`);
  });

  test("two importers at once create each job once, in order", async () => {
    const count = 3 * constants.importBatchJobs;
    const jobs = await oldQueue("twice").addBulk(bulk(count));
    const reports = await Promise.all([1, 2].map(() => imported(`-q twice ${move}`)));
    assert.equal((reports[0]?.imported.waiting ?? 0) + (reports[1]?.imported.waiting ?? 0), count);
    assert.deepEqual(idsOf(await newQueue("twice").getJobs("waiting", 0, -1, true)), idsOf(jobs));
  });

  test("a move takes no job if the queue does not accept tasks", async () => {
    await oldQueue("closed").add("stays", {});
    assert.ok((await fetch(`${server.url}/v1/queues/closed/close`, { method: "POST" })).ok);
    for (const flags of ["--dry-run", move])
      assert.match((await runImport(`-q closed ${flags}`)).error, /closed/u);
    assert.equal(await oldQueue("closed").isPaused(), false);
    assert.equal(await oldQueue("closed").getWaitingCount(), 1);
  });

  test("a Redis that is out of memory can be emptied", async (t) => {
    await oldQueue("full").addBulk(bulk(2));
    await redis.config("SET", "maxmemory", 1);
    t.after(() => redis.config("SET", "maxmemory", 0));
    assert.equal((await imported(`-q full ${move}`)).imported.waiting, 2);
  });

  test("queues are found by prefix and name, with the throttles of finished jobs", async () => {
    const throttled = { deduplication: { id: "a:de:b", ttl: hourMs } };
    await oldQueue("mail", 5, { prefix: "app:test" }).add("gone", {}, throttled);
    await redis.del("app:test:mail:wait", "app:test:mail:1");
    await oldQueue("video", 6, { prefix: "app:test" }).add("one", {});
    await oldQueue("mail", 6, { prefix: "app:live" }).add("one", {});
    await redis.hset("app:test:foreign:meta", "a", "b");
    await redis.sadd("app:test:foreign:active", "a");
    const namesOf = async (args: string) =>
      (await runImport(args)).queues.map(({ queue }) => queue);
    assert.deepEqual(await namesOf("--prefix app:test"), ["app:test:mail", "app:test:video"]);
    const both = await namesOf("--prefix app:* -q m* --dry-run");
    assert.deepEqual(both, ["app:live:mail", "app:test:mail"]);
    assert.equal(
      (await newQueue("mail", { prefix: "app:test" }).add("two", {}, throttled)).id,
      "1",
    );
    assertHas(await runImport("--prefix app:test -q mail -q nothing"), { code: 4 });
  });

  test("TLS, passwords and databases are used, and errors do not show the password", async () => {
    const certs = join(directory.path, "certs");
    await runInProcess(`certs 127.0.0.1 --out ${certs}`, {});
    const [ca, cert, key] = ["ca", "127.0.0.1", "127.0.0.1-key"].map((n) =>
      join(certs, `${n}.pem`),
    );
    const password = `${canary}@/`;
    const { port } = await ownRedis((port) => ({
      port: 0,
      "tls-port": port,
      "tls-ca-cert-file": `${ca}`,
      "tls-cert-file": `${cert}`,
      "tls-key-file": `${key}`,
      requirepass: password,
    }));
    const [caPem, certPem, keyPem] = [ca, cert, key].map((path) => readFileSync(`${path}`));
    const tls = { ca: caPem, cert: certPem, key: keyPem };
    const secure = { host: "127.0.0.1", port, password, db: 3, tls };
    await oldQueue("secure", 5, { connection: secure }).add("one", {});
    const files = `--redis-tls-ca ${ca} --redis-tls-cert ${cert} --redis-tls-key ${key}`;
    const urlOf = (secret: string, db = 3) =>
      `rediss://:${encodeURIComponent(secret)}@127.0.0.1:${port}/${db}`;
    assert.equal((await imported(files, urlOf(password))).imported.waiting, 1);
    await imported(files, urlOf(""), { QUORUMQ_REDIS_PASSWORD: password });
    const failures = [
      [files, urlOf(`${canary}-wrong`), 77],
      [files, urlOf(""), 77],
      [files, urlOf(password, 0), 4],
      [files, urlOf(password, 99), 78],
      ["--dry-run", urlOf(password), 78],
      ["--dry-run", `redis://:${canary}@127.0.0.1:${await freePort()}`, 69],
      ["--dry-run", `http://:${canary}@127.0.0.1`, 64],
    ] as const;
    for (const [args, url, expected] of failures) {
      const { code, error } = await runImport(args, url);
      assert.equal(code, expected, error);
    }
    assert.ok(!(await runInProcess(`import ${urlOf(password)}`, {})).stderr.includes(canary));
  });

  test("the queues of all nodes of a Redis Cluster are moved, by their hash tags", async () => {
    const nodes = [];
    // The slot of {b} is in the first half, and that of {a} in the second.
    for (const [name, prefix, first] of [
      ["{b}", "bull", 0],
      ["jobs", "{a}", 8192],
    ] as const) {
      const bus = await freePort();
      const { port } = await ownRedis(() => ({ "cluster-enabled": "yes", "cluster-port": bus }));
      const client = new Redis({ host: "127.0.0.1", port });
      cleanups.push(() => client.disconnect());
      await client.call("CLUSTER", "ADDSLOTSRANGE", first, first + 8191);
      if (nodes[0]) await client.call("CLUSTER", "MEET", "127.0.0.1", nodes[0].port, nodes[0].bus);
      nodes.push({ name, prefix, port, bus, client });
    }
    for (const { name, prefix, port, client } of nodes) {
      await until(async () => `${await client.call("CLUSTER", "INFO")}`.includes("state:ok"));
      await oldQueue(name, 6, { prefix, connection: { host: "127.0.0.1", port } }).addBulk(bulk(2));
    }
    const { code, error } = await runImport(
      `--prefix * ${move}`,
      `redis://127.0.0.1:${nodes[0]?.port}`,
    );
    assert.equal(code, 0, error);
    for (const { name, prefix } of nodes) assert.equal(await newQueue(name, { prefix }).count(), 2);
  });
});
