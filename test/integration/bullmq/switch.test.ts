/** An application on BullMQ 5 moves to QuorumQ: by both routes of the guide, and under load and faults. */
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import * as six from "bullmq";
import * as five from "bullmq5";
import { createBackendFactory } from "../../../src/clients/bullmq/index.ts";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { initialLeaseMs } from "../../../src/common/base/task/provisional-lease.ts";
import { redisServer, requires } from "../../prerequisites.ts";
import { type RunningCli, startCli } from "../cli/run.ts";
import { Cluster } from "../cluster/cluster.ts";
import { installPackages } from "../installed-packages.ts";
import { makeDirectory, startServer } from "../process.ts";
import { startRedis } from "./redis.ts";

const root = fileURLToPath(new URL("../../..", import.meta.url));
const handedOver = "no job is active in Redis";

async function until(check: () => unknown): Promise<void> {
  const signal = AbortSignal.timeout(45_000);
  while (!(await check())) {
    assert.ok(!signal.aborted, `never true: ${check}`);
    await sleep(20);
  }
}

function startImport(t: TestContext, redisUrl: string, url: string, flags: string): RunningCli {
  const args = ["import", "bullmq", redisUrl, ...flags.split(" ")];
  const cli = startCli(args, { env: { QUORUMQ_URL: url } });
  t.after(() => cli.child.kill("SIGKILL"));
  return cli;
}

async function assertSucceeds(cli: RunningCli): Promise<void> {
  const { code, stdout, stderr } = await cli.ended;
  assert.equal(code, 0, stdout + stderr);
}

/** Creates a project with the guide's files, in which `bullmq` is the given package. */
function createProject(
  path: string,
  bullmq: string,
  urls: Readonly<Record<string, string>>,
): string {
  mkdirSync(path);
  installPackages(path);
  symlinkSync(join(root, "node_modules", bullmq), join(path, "node_modules/bullmq"));
  symlinkSync(join(root, "node_modules/tsx"), join(path, "node_modules/tsx"));
  writeFileSync(join(path, "package.json"), '{"type":"module"}');
  let guide = readFileSync(join(root, "src/docs/guide/bullmq-import.md"), "utf8");
  for (const [shown, actual] of Object.entries(urls)) guide = guide.replaceAll(shown, actual);
  for (const [, name = "", text = ""] of guide.matchAll(
    /^```ts\n\/\/ (\S+)\n([^`]*(?:`(?!``)[^`]*)*)^```$/gmu,
  ))
    writeFileSync(join(path, name), text);
  return path;
}

describe("the guide", { ...requires(redisServer()), timeout: 300_000 }, () => {
  const withBackend = ["--import", "./backend.ts"];
  const routes = {
    "BullMQ 6 with the backend": {
      bullmq: "bullmq",
      worker: [...withBackend, "worker.ts"],
      producer: [...withBackend, "producer.ts"],
    },
    "native workers": {
      bullmq: "bullmq5",
      worker: ["native-worker.ts"],
      producer: ["native-producer.ts"],
    },
  };

  for (const [name, route] of Object.entries(routes)) {
    test(`each mail is sent once on the route to ${name}`, async (t) => {
      const directory = makeDirectory();
      const redis = await startRedis();
      const server = await startServer(join(directory.path, "data"));
      t.after(async () => {
        server.signal("SIGKILL");
        await Promise.all([server.ended, redis.stop()]);
        directory.remove();
      });
      const redisUrl = `redis://127.0.0.1:${redis.port}`;
      const urls = { "redis://localhost": redisUrl, "http://localhost:8080": server.url };
      const old = createProject(join(directory.path, "old"), "bullmq5", urls);
      const next = createProject(join(directory.path, "new"), route.bullmq, urls);
      const env = { PATH: process.env["PATH"] ?? "", QUORUMQ_URL: server.url };
      const sent: string[] = [];
      const work = (cwd: string, args: readonly string[]) => {
        const child = spawn(process.execPath, ["--import", "tsx", ...args], {
          cwd,
          env,
          stdio: ["ignore", "pipe", "inherit"],
        });
        t.after(() => child.kill("SIGKILL"));
        createInterface({ input: child.stdout }).on("line", (line) => {
          if (line.startsWith("sent to "))
            sent.push(`${cwd === old ? "old" : "new"} ${line.slice(8)}`);
        });
        return child;
      };
      const produce = (cwd: string, args: readonly string[], to: string) =>
        promisify(execFile)(process.execPath, ["--import", "tsx", ...args, to], { cwd, env });

      const oldWorker = work(old, ["worker.ts"]);
      await produce(old, ["producer.ts"], "ada");
      await until(() => sent.length === 1);
      await assertSucceeds(startImport(t, redisUrl, server.url, "--dry-run --move"));
      work(next, route.worker);
      const move = startImport(t, redisUrl, server.url, "--move");
      await move.until(handedOver);
      for (const to of ["ada", "bob"]) await produce(old, ["producer.ts"], to);
      await until(() => sent.length >= 2);
      oldWorker.kill("SIGKILL");
      for (const to of ["ada", "bob", "cy"]) await produce(next, route.producer, to);
      move.child.kill("SIGINT");
      await assertSucceeds(move);
      await redis.stop();
      await produce(next, route.producer, "dan");
      await until(() => sent.includes("new dan"));
      assert.deepEqual(sent, ["old ada", "new bob", "new cy", "new dan"]);
    });
  }
});

const concurrency = 3;
const rate = { max: 10, duration: 1000 };
const everyMs = 2000;
const debounceMs = 600;
const queueNames = ["orders", "exports", "api", "index", "sync", "ticks"] as const;
type QueueName = (typeof queueNames)[number];
type Queues = Record<QueueName, Pick<six.Queue, "add">>;

interface Data {
  readonly n: number;
  /** Of a debounced job: the document, whose versions `n` counts. */
  readonly document?: number;
}

interface Run extends Data {
  readonly side: "redis" | "quorumq";
}

interface Edit {
  readonly sentMs: number;
  readonly acknowledgedMs: number;
  /** Whether the move may have had to carry it, which delays it by an unknown time. */
  readonly isMoved: boolean;
}

/** The producers and handlers of the application, with a record of what they have done. */
class Application {
  readonly runs = Object.fromEntries(queueNames.map((name) => [name, [] as Run[]])) as Record<
    QueueName,
    Run[]
  >;
  readonly added = { orders: 0, exports: 0, api: 0, sync: 0 };
  /** The last version of each document. */
  readonly versions = new Map<number, number>();
  /** The times for which the scheduler's jobs were due. */
  readonly ticks: number[] = [];
  readonly edits: Edit[] = [];
  /** The versions whose first delivery was lost with the leader. */
  readonly redelivered = new Set<number>();
  /** Whether a move has begun, and the producers still use Redis. */
  isMoving = false;
  mostExports = 0;
  private exports = 0;
  private round = 0;

  async handle(side: Run["side"], queue: QueueName, data: Data, dueAt: number): Promise<void> {
    this.runs[queue].push({ ...data, side });
    if (queue === "ticks") this.ticks.push(dueAt);
    if (queue === "orders") await sleep(10);
    if (queue !== "exports") return;
    this.mostExports = Math.max(this.mostExports, ++this.exports);
    await sleep(200);
    this.exports--;
  }

  /** Adds a tenth of a second's jobs. Each order is also delivered again, soon and much later. */
  async produce(queues: Queues): Promise<void> {
    const { added } = this;
    const round = this.round++;
    const orders = Array.from({ length: 5 }, () => added.orders++);
    const repeated = orders.flatMap((n) => [n - 5, n >> 1]).filter((n) => n >= 0);
    const adds: Promise<unknown>[] = [...orders, ...repeated].map((n) =>
      queues.orders.add("order", { n }, { jobId: `order-${n}` }),
    );
    adds.push(queues.exports.add("export", { n: added.exports++ }, { removeOnComplete: true }));
    adds.push(queues.api.add("call", { n: added.api++ }));
    // A burst of edits lasts a second.
    adds.push(this.edit(queues, Math.floor(round / 10)));
    await Promise.all(adds);
  }

  private async edit(queues: Queues, document: number): Promise<void> {
    const [n, sentMs, wasMoving] = [this.edits.length, Date.now(), this.isMoving];
    const deduplication = { id: `${document}`, ttl: debounceMs, extend: true, replace: true };
    this.versions.set(document, n);
    await queues.index.add("index", { document, n }, { delay: debounceMs, deduplication });
    this.edits.push({ sentMs, acknowledgedMs: Date.now(), isMoved: wasMoving || this.isMoving });
  }

  /** Adds the one job with a fixed id that is removed when it completes, and waits until it has run. */
  async sync(queues: Queues, isGone: () => Promise<boolean>): Promise<void> {
    const n = this.added.sync++;
    await queues.sync.add("sync", { n }, { jobId: "the-sync", removeOnComplete: true });
    await until(async () => this.runs.sync.length > n && (await isGone()));
  }

  get isDone(): boolean {
    const hasAll = Object.entries(this.added).every(
      ([queue, count]) => new Set(this.runs[queue as QueueName].map(({ n }) => n)).size === count,
    );
    const indexed = new Set(this.runs.index.map(({ n }) => n));
    return hasAll && [...this.versions.values()].every((n) => indexed.has(n));
  }
}

function assertRanOnce(app: Application): void {
  for (const [queue, count] of Object.entries(app.added)) {
    const numbers = app.runs[queue as QueueName].map(({ n }) => n).sort((a, b) => a - b);
    assert.deepEqual(numbers, [...Array(count).keys()], queue);
  }
  for (const queue of queueNames) {
    assert.equal(
      new Set(app.runs[queue].map(({ side }) => side)).size,
      2,
      `${queue} ran on both sides`,
    );
  }
}

function assertDebounced(
  t: TestContext,
  { runs, versions, edits, redelivered }: Application,
): void {
  const indexed = runs.index.map(({ n }) => n);
  assert.equal(new Set(indexed).size, indexed.length, "no version is indexed twice");
  for (const [document, n] of versions) {
    // Like a stalled job on Redis, a version whose lease has expired runs behind later ones.
    const last = runs.index.findLast(
      (run) => run.document === document && (run.n === n || !redelivered.has(run.n)),
    );
    assert.ok(indexed.includes(n), `the last version of document ${document} is indexed`);
    assert.equal(last?.n, n, `the last version of document ${document} is indexed last`);
  }
  // As on Redis alone, a version also runs if the next one is added after it has become due.
  const early = runs.index.filter(({ document = 0, n }) => {
    const gapMs = (edits[n + 1]?.acknowledgedMs ?? 0) - (edits[n]?.sentMs ?? 0);
    return n !== versions.get(document) && gapMs < debounceMs;
  });
  const direct = early.filter(({ n }) => !edits[n]?.isMoved && !edits[n + 1]?.isMoved);
  assert.deepEqual(direct, [], "only a version that is late because of the move fails to replace");
  const moved = edits.filter(({ isMoved }) => isMoved).length;
  t.diagnostic(`${early.length} of ${moved} moved versions ran before the next one had arrived`);
  assert.ok(early.length < moved / 2, "moved versions replace each other");
}

/** When the server has started a job. Its handler sees that later, by an unknown time. */
interface Start {
  readonly side: Run["side"];
  readonly earliestMs: number;
  readonly latestMs: number;
}

function assertWithinRate(starts: readonly Start[]): void {
  // Each leader converts the queue's time to its own wall time.
  const slackMs = 50;
  for (const [i, { side, earliestMs }] of starts.entries()) {
    for (let j = i + rate.max; j < starts.length; j += rate.max) {
      // Redis has fixed windows, of which two can be used up in quick succession.
      const windows = (j - i) / rate.max - (side === "redis" ? 1 : 0);
      const spanMs = (starts[j]?.latestMs ?? 0) - earliestMs;
      assert.ok(spanMs >= windows * rate.duration - slackMs, `calls ${i} to ${j} in ${spanMs} ms`);
    }
  }
}

test("an application moves to native workers under load, although the importer and a leader are killed", {
  ...requires(redisServer()),
  timeout: 300_000,
}, async (t) => {
  const [redis, cluster] = await Promise.all([startRedis(), Cluster.start()]);
  const closing: { close(force?: boolean): Promise<unknown> }[] = [];
  t.after(async () => {
    await Promise.all(closing.map((one) => one.close(true)));
    await Promise.all([cluster.stop(), redis.stop()]);
  });
  const app = new Application();
  const connection = { host: "127.0.0.1", port: redis.port };
  const urls = cluster.nodes.map(({ url }) => url);
  const byName = <T extends (typeof closing)[number]>(create: (name: QueueName) => T) => {
    const entries = queueNames.map((name) => [name, create(name)] as const);
    closing.push(...entries.map(([, one]) => one));
    return Object.fromEntries(entries) as Record<QueueName, T>;
  };
  const moveQueues = () => startImport(t, `redis://127.0.0.1:${redis.port}`, urls.join(), "--move");

  const oldQueues = byName((name) => new five.Queue(name, { connection }));
  await oldQueues.exports.setGlobalConcurrency(concurrency);
  await oldQueues.api.setGlobalRateLimit(rate.max, rate.duration);
  await oldQueues.ticks.upsertJobScheduler("tick", { every: everyMs }, { data: { n: 0 } });
  const oldWorkers = byName((name) => {
    const handle = ({ data, id = "" }: five.Job<Data>) =>
      app.handle("redis", name, data, Number(id.split(":")[2]));
    return new five.Worker(name, handle, { connection, concurrency: 10 });
  });
  const starts: Start[] = [];
  oldWorkers.api.on("active", ({ processedOn = 0 }) => {
    starts.push({ side: "redis", earliestMs: processedOn, latestMs: Date.now() });
  });
  // The backlogs keep both limits exhausted during the move.
  for (let n = 0; n < 60; n++) {
    await oldQueues.exports.add("export", { n: app.added.exports++ });
    await oldQueues.api.add("call", { n: app.added.api++ });
  }

  const client = createClient(urls);
  closing.push({ close: () => client.close() });
  const native = client.createWorker({
    queues: [...queueNames],
    concurrency: 40,
    handler: ({ queue, payload, scheduledAt, externalId = "" }) => {
      const dueAt = scheduledAt
        ? new Date(scheduledAt).getTime()
        : Number(externalId.split(":")[2]);
      return app.handle("quorumq", queue as QueueName, JSON.parse(`${payload}`), dueAt);
    },
  });
  await native.start();

  let queues = oldQueues as unknown as Queues;
  let isProducing = true;
  const repeat = async (action: () => Promise<void>) => {
    while (isProducing) await Promise.all([action(), sleep(100)]);
  };
  const isSyncGone = async () => {
    const read = await client.queues
      .read("sync", { tasks: [{ externalId: "the-sync" }] })
      .catch(() => null);
    const isOnRedis = app.runs.sync.at(-1)?.side === "redis";
    return isOnRedis ? !(await oldQueues.sync.getJob("the-sync")) : read?.tasks[0] === null;
  };
  const producers = Promise.all([
    repeat(() => app.produce(queues)),
    repeat(() => app.sync(queues, isSyncGone)),
  ]);
  t.after(() => {
    isProducing = false;
  });
  const afterOrders = (count: number) => {
    const wanted = app.runs.orders.length + count;
    return until(() => app.runs.orders.length >= wanted);
  };

  await until(() => app.ticks.length >= 2);
  app.isMoving = true;
  const first = moveQueues();
  await until(() => app.runs.orders.some(({ side }) => side === "quorumq"));
  first.child.kill("SIGKILL");
  const second = moveQueues();
  await second.until(handedOver);
  await afterOrders(100);
  const leader = await cluster.leader();
  await leader.kill();
  await afterOrders(100);
  second.child.kill("SIGKILL");
  const third = moveQueues();
  await third.until(handedOver);
  await Promise.all(Object.values(oldWorkers).map((worker) => worker.close()));
  const backend = createBackendFactory(urls) as never;
  queues = byName((name) => new six.Queue(name, { connection: {} }, backend));
  app.isMoving = false;
  await afterOrders(150);
  third.child.kill("SIGINT");
  await assertSucceeds(third);
  isProducing = false;
  await producers;
  const ticks = app.ticks.length;
  // A delivery that was lost with the leader is repeated when its initial lease has expired.
  const hasAllTicks = () =>
    app.ticks.length > Math.max(ticks, (Math.max(...app.ticks) - Math.min(...app.ticks)) / everyMs);
  await cluster
    .until("all jobs", async () => (app.isDone && hasAllTicks()) || null, 2 * initialLeaseMs)
    .catch(() => undefined);
  await native.stop();
  const startTimes: number[] = [];
  for await (const { startedAt } of client.queues.listTasks("api", { section: "completed" }))
    startTimes.push(new Date(startedAt ?? 0).getTime());
  for (const ms of startTimes.sort((a, b) => a - b))
    starts.push({ side: "quorumq", earliestMs: ms, latestMs: ms });
  assert.equal(starts.length, app.runs.api.length);
  for await (const { id } of client.queues.listTasks("index", { section: "completed" })) {
    const { expiredLeases, payload } = await client.tasks.get(id);
    if (expiredLeases) app.redelivered.add((payload as Data).n);
  }

  t.diagnostic(
    JSON.stringify({
      ...app.added,
      edits: app.edits.length,
      indexed: app.runs.index.length,
      redelivered: [...app.redelivered],
      ticks,
    }),
  );
  await t.test("each job runs once", () => assertRanOnce(app));
  await t.test("edits are debounced", (t) => assertDebounced(t, app));
  await t.test("no scheduled time is missed", () => {
    const times = app.ticks.toSorted((a, b) => a - b);
    assert.ok(times.length > ticks, "the scheduler goes on");
    assert.deepEqual(
      times,
      times.map((_, i) => (times[0] ?? 0) + i * everyMs),
    );
  });
  await t.test("the concurrency holds", () => assert.equal(app.mostExports, concurrency));
  await t.test("the rate limit holds", () => assertWithinRate(starts));
});
