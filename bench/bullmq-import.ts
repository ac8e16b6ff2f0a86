/**
 * `npm -C bench run bullmq-import`: moves a backlog from BullMQ while producers and workers run on both
 * sides, and kills the importer twice. The exit code is 1 unless every job ran exactly once, delayed
 * jobs started within a second of their due time, and the importer's memory stayed level.
 */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { tmpdir } from "node:os";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import * as six from "bullmq";
import * as five from "bullmq5";
import { Redis } from "ioredis";
import type * as Backend from "../src/clients/bullmq/index.ts";
import { cpuMs, UsageSampler } from "./measure/process-usage.ts";
import { sleep } from "./measure/sleep.ts";
import { NodeProcess } from "./node-process.ts";
import { distFolder } from "./paths.ts";
import { RedisServer } from "./peers/redis-server.ts";

const MiB = 1024 * 1024;
const lateMsMax = 1000;
/** An importer that had this much CPU time has warmed up, and its peak memory may grow by `growthMax`. */
const warmCpuMs = 4000;
const growthMax = 1.25;
/** The run fails if no job runs for this long after the last due time. */
const stallMs = 60_000;
/** The delayed jobs of the backlog are due at this interval, from the start of the import. */
const dueEveryMs = 1;
const clonesPerCall = 5000;

const { values } = parseArgs({
  options: {
    jobs: { type: "string", default: "1000000" },
    dir: { type: "string", default: tmpdir() },
  },
});
const jobs = Number(values.jobs);
const share = (percent: number) => Math.ceil((jobs * percent) / 100);

interface Data {
  /** Identifies the job, whatever its id becomes. */
  readonly n: number;
  readonly dueAt?: number;
}

/** Copies the job ARGV[2], with new ids and data. That takes a tenth of the time of adding jobs. */
const cloneScript = `
local base, section, first, count, dueAt = ARGV[1], ARGV[3], tonumber(ARGV[4]), tonumber(ARGV[5]), tonumber(ARGV[6])
local fields, last = redis.call('HGETALL', base .. ARGV[2]), redis.call('INCRBY', base .. 'id', count)
local padding = string.rep('x', 100)
for i = 0, count - 1 do
  local id, n = string.format(ARGV[7], last - count + 1 + i), first + i
  local due = dueAt + i * ${dueEveryMs}
  local time = section == 'delayed' and string.format(',"dueAt":%d', due) or ''
  redis.call('HSET', base .. id, 'data', string.format('{"n":%d%s,"text":"%s"}', n, time, padding), unpack(fields))
  if section == 'wait' or section == 'paused' then
    redis.call('LPUSH', base .. section, id)
  elseif section == 'prioritized' then
    redis.call('HSET', base .. id, 'priority', 1 + n % 1000)
    redis.call('ZADD', base .. section, string.format('%d', (1 + n % 1000) * 2 ^ 32 + n), id)
  else
    redis.call('ZADD', base .. section, string.format('%d', section == 'delayed' and due * 4096 or n), id)
  end
end`;

const { createBackendFactory } = (await import(
  new URL("client/bullmq.js", distFolder).href
)) as typeof Backend;
const server = await RedisServer.start(values.dir, "everysec");
const connection = { host: "127.0.0.1", port: server.port };
const redis = new Redis(connection);
await redis.config("SET", "appendonly", "no");
const token = "a-token-that-only-this-benchmark-uses";
const node = await NodeProcess.start({ folder: values.dir, env: {}, execArgv: [], token });
const backend = createBackendFactory(node.target.http, { token }) as never;
const resources: { close(): Promise<void> }[] = [];
const old = {
  five: five as unknown as typeof six,
  timers: six,
  six,
  paused: five as unknown as typeof six,
};
type QueueName = keyof typeof old;
const names = Object.keys(old) as QueueName[];

function kept<T extends { close(): Promise<void> }>(resource: T): T {
  resources.push(resource);
  return resource;
}

const oldQueues = new Map(names.map((n) => [n, kept(new old[n].Queue(n, { connection }))]));
const oldQueue = (name: QueueName) => oldQueues.get(name) as six.Queue;
const newQueue = (name: QueueName) => kept(new six.Queue(name, { connection: {} }, backend));

/** How often each job has run to its end. Producers add at most as many jobs as the backlog has. */
const runs = new Uint8Array(2 * jobs + 100_000);
const ran = { redis: 0, quorumq: 0 };
const lateness = { redis: 0, quorumq: 0, early: 0, late: 0, all: 0 };
const retryOptions = { attempts: 2, backoff: 200, removeOnComplete: true };
let added = 0;
let lastDueAt = 0;

/** Lets BullMQ store a job in a section, and copies it. */
async function fill(name: QueueName, section: string, count: number, dueAt = 0): Promise<void> {
  const queue = oldQueue(name);
  const options = { prioritized: { priority: 1 }, delayed: { delay: 3_600_000 } }[section];
  const isFailed = section === "failed";
  const model = await queue.add("job", {}, isFailed ? {} : { ...retryOptions, ...options });
  if (isFailed) {
    const worker = new old[name].Worker(name, null, { connection });
    await (await worker.getNextJob("token"))?.moveToFailed(new Error("failed"), "token", false);
    await worker.close();
  }
  const base = `bull:${name}:`;
  await redis.hdel(`${base}${model.id}`, "data");
  for (let done = 0; done < count; done += clonesPerCall) {
    const size = Math.min(clonesPerCall, count - done);
    const args = [section, added, size, dueAt + done * dueEveryMs, name === "six" ? "c-%d" : "%d"];
    await redis.eval(cloneScript, 0, base, model.id ?? "", ...args);
    if (!isFailed) added += size;
  }
  await model.remove();
}

function record(side: keyof typeof ran, { data, attemptsMade }: six.Job<Data>): void {
  if (data.dueAt !== undefined && attemptsMade === 0) {
    const lateMs = Date.now() - data.dueAt;
    lateness[side] = Math.max(lateness[side], lateMs);
    lateness.all++;
    if (lateMs < 0) lateness.early++;
    if (lateMs > lateMsMax) lateness.late++;
  }
  // Failures in Redis make retries that the importer must pick up.
  if (attemptsMade === 0 && data.n % (side === "redis" ? 10 : 1000) === 0) throw new Error("retry");
  runs[data.n] = (runs[data.n] ?? 0) + 1;
  ran[side]++;
}

function startWorkers(name: QueueName): six.Worker {
  const work = async (job: six.Job<Data>) => record("quorumq", job);
  kept(new six.Worker(name, work, { connection: {}, concurrency: 250 }, backend));
  // Slow, so that some jobs are always active in Redis, and most are left to the importer.
  const slowly = async (job: six.Job<Data>) => {
    record("redis", job);
    await sleep(50);
  };
  const concurrency = name === "timers" ? 250 : 5;
  return kept(new old[name].Worker(name, slowly, { connection, concurrency }));
}

/** Adds 250 jobs a second to Redis, and 50 with numeric ids to the same queue in QuorumQ. */
async function produce(signal: AbortSignal): Promise<void> {
  const switched = newQueue("five");
  const batch = (count: number, delay = 0) =>
    Array.from({ length: count }, () => {
      const timestamp = Date.now();
      const data = { n: added++, ...(delay > 0 && { dueAt: timestamp + delay }) };
      lastDueAt = Math.max(lastDueAt, timestamp + delay);
      return { name: "job", data, opts: { ...retryOptions, timestamp, delay } };
    });
  while (!signal.aborted && added + 60 <= runs.length) {
    await switched.addBulk(batch(10));
    await oldQueue("five").addBulk(batch(40));
    await oldQueue("timers").addBulk(batch(10, 3000));
    await sleep(200);
  }
}

let importer: ChildProcess | undefined;
process.once("exit", () => importer?.kill("SIGKILL"));

/** Runs an importer until `isOver`, and then sends it a signal, or waits for its end. */
async function runImporter(isOver: () => Promise<boolean>, kills: boolean): Promise<boolean> {
  const entry = fileURLToPath(new URL("main.cjs", distFolder));
  const args = ["import", "bullmq", `redis://127.0.0.1:${server.port}`, "--move"];
  const child = spawn(process.execPath, [entry, ...args, "--until-idle", "1s"], {
    env: { QUORUMQ_URL: node.target.http, QUORUMQ_TOKEN: token },
    stdio: ["ignore", "inherit", "inherit"],
  });
  importer = child;
  const exited = once(child, "exit");
  const [pid, startMs] = [child.pid ?? 0, performance.now()];
  const sampler = new UsageSampler(pid);
  const peaks: number[] = [];
  while (!(await isOver())) {
    if (child.exitCode !== null) throw new Error(`the importer has exited with ${child.exitCode}`);
    peaks.push(sampler.rssMax);
    await sleep(50);
  }
  const { rssMax, cpuMs } = sampler.stop();
  const ms = performance.now() - startMs;
  if (kills) child.kill("SIGKILL");
  const [code, signal] = await exited;
  const half = peaks[peaks.length >> 1] ?? rssMax;
  const memory = `peak RSS ${Math.round(half / MiB)} MiB at half time, ${Math.round(rssMax / MiB)} at the end`;
  console.log(`importer: ${seconds(ms)}, CPU ${seconds(cpuMs)}, ${memory}, exit ${code ?? signal}`);
  return (kills || code === 0) && (cpuMs < warmCpuMs || rssMax <= growthMax * half);
}

const seconds = (ms: number) => `${(ms / 1000).toFixed(1)} s`;

async function main(): Promise<boolean> {
  const startMs = performance.now();
  await fill("five", "failed", share(5));
  await oldQueue("paused").pause();
  await fill("paused", "paused", share(10));
  for (const name of ["five", "six"] as const) {
    await fill(name, "wait", share(27.5));
    await fill(name, "prioritized", share(10));
  }
  // Filling is faster than one job in `dueEveryMs`, so that none is overdue from the start.
  const firstDueAt = Date.now() + 3000 + share(10) / 20;
  await fill("timers", "delayed", share(10), firstDueAt);
  lastDueAt = firstDueAt + share(10) * dueEveryMs;
  const backlog = await redis.dbsize();
  console.log(
    `filled Redis with ${added + share(5)} jobs in ${seconds(performance.now() - startMs)}`,
  );

  const producing = new AbortController();
  const produced = produce(producing.signal);
  await newQueue("paused").pause();
  const oldWorkers = names.map(startWorkers);
  const importMs = performance.now();
  const isBelow = async (fraction: number) => (await redis.dbsize()) < backlog * fraction + 1000;
  const results = [
    await runImporter(() => isBelow(2 / 3), true),
    await runImporter(() => isBelow(1 / 3), true),
    await runImporter(async () => {
      if (!(await isBelow(0))) return false;
      console.log(`moved the backlog in ${seconds(performance.now() - importMs)}`);
      producing.abort();
      await produced;
      await Promise.all(oldWorkers.map((worker) => worker.close()));
      return true;
    }, false),
  ];

  await newQueue("paused").resume();
  for (let [count, sinceMs] = [0, Date.now()]; ran.redis + ran.quorumq < added; await sleep(100)) {
    if (ran.quorumq !== count) [count, sinceMs] = [ran.quorumq, Date.now()];
    if (Date.now() > Math.max(sinceMs, lastDueAt) + stallMs) break;
  }
  await sleep(1000);
  let unfinished = 0;
  for (const name of names) unfinished += await newQueue(name).count();
  const failed = await newQueue("five").getFailedCount();
  const counted = runs.subarray(0, added);
  const lost = counted.filter((count) => count === 0).length;
  const repeated = counted.filter((count) => count > 1).length;
  const { user, system } = process.cpuUsage();
  console.log(`${added} jobs: ${ran.redis} ran on Redis, ${ran.quorumq} on QuorumQ
lost ${lost}, repeated ${repeated}, unfinished ${unfinished}; failed jobs ${failed} of ${share(5)}
${lateness.all} delays: ${lateness.early} early, ${lateness.late} over a second late; at most ${lateness.redis} ms on Redis, ${lateness.quorumq} ms on QuorumQ
total ${seconds(performance.now() - startMs)}; CPU of Redis ${seconds(cpuMs(server.pid))}, the node ${seconds(cpuMs(node.pid))}, producers and workers ${seconds((user + system) / 1000)}`);
  const faults = lost + repeated + unfinished + lateness.early + lateness.late;
  return results.every(Boolean) && faults === 0 && failed === share(5);
}

try {
  process.exitCode = (await main()) ? 0 : 1;
} finally {
  importer?.kill("SIGKILL");
  await Promise.allSettled(resources.map((resource) => resource.close()));
  redis.disconnect();
  await Promise.all([node.stop(), server.stop()]);
}
