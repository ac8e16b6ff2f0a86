/**
 * Models an application that awaits each call: loops of `add`, then one worker with a handler. One
 * process runs all phases against one server, so the worker consumes the tasks of the earlier
 * phases and every task is accounted for.
 */
import { fork } from "node:child_process";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import type { Worker as BullmqWorker, Queue } from "bullmq";
import { metricSum } from "../measure/exposition.ts";
import type { Target } from "./protocol.ts";
import { connectSdk } from "./sdk.ts";

export interface PlainPlan {
  /** A QuorumQ node, or the Redis port for BullMQ. */
  readonly target: Target | number;
  /** For each `add` phase, the calls in flight and the number of tasks to create. */
  readonly adds: readonly { readonly inFlight: number; readonly tasks: number }[];
  /** Tasks per bulk call, and the number of bulk calls. */
  readonly bulk: { readonly size: number; readonly calls: number };
  /** Number of concurrent handlers. */
  readonly concurrency: number;
  /** Additional `work` phases: the worker process count of each, and the tasks per phase. */
  readonly crews: { readonly processes: readonly number[]; readonly tasks: number };
  /** Unmeasured tasks before each phase. */
  readonly warmup: number;
  /** Duration of the phase with delayed tasks. */
  readonly lateSeconds: number;
}

/** Creates tasks and leaves them waiting, so that the server's memory can be measured. */
export interface FillPlan extends Pick<PlainPlan, "target"> {
  readonly waiting: number;
}

/**
 * Tasks per second by phase (`add 1`, `bulk 100`, `work 50`), unless the key ends in a unit (`late
 * p50 ms`).
 */
export type PlainRates = Readonly<Record<string, number>>;

/** Common interface of the two clients, each used as its documentation recommends. */
interface System {
  add(number: number): Promise<unknown>;
  addBulk(numbers: readonly number[]): Promise<unknown>;
  addDelayed(number: number, seconds: number): Promise<unknown>;
  /** Starts a worker. The returned function stops it once its results are acknowledged. */
  work(concurrency: number, handler: (number: number) => void): Promise<() => Promise<unknown>>;
  close(): Promise<unknown>;
}

interface Payload {
  readonly number: number;
  readonly text: string;
}

const queue = "bench";
const payloadOf = (number: number): Payload => ({ number, text: "hello" });

async function quorumq(target: Target): Promise<System> {
  const sdk = await connectSdk<Payload>(target);
  return {
    add: (number) => sdk.enqueue(queue, payloadOf(number)),
    addBulk: (numbers) => sdk.enqueueMany(queue, numbers.map(payloadOf)),
    addDelayed: (number, delaySeconds) => sdk.enqueue(queue, payloadOf(number), { delaySeconds }),
    work: (concurrency, handler) =>
      sdk.work([queue], concurrency, async ({ number }) => handler(number)),
    close: () => sdk.close(),
  };
}

async function bullmq(port: number): Promise<System> {
  const library = await import("bullmq");
  const connection = { host: "127.0.0.1", port, maxRetriesPerRequest: null };
  const options = { connection, defaultJobOptions: { removeOnComplete: true } };
  const jobs: Queue = new library.Queue(queue, options);
  return {
    add: (number) => jobs.add("task", payloadOf(number)),
    addBulk: (numbers) =>
      jobs.addBulk(numbers.map((number) => ({ name: "task", data: payloadOf(number) }))),
    addDelayed: (number, seconds) => jobs.add("task", payloadOf(number), { delay: seconds * 1000 }),
    async work(concurrency, handler) {
      const worker: BullmqWorker = new library.Worker(
        queue,
        async (job) => handler((job.data as Payload).number),
        { connection, concurrency },
      );
      await worker.waitUntilReady();
      return () => worker.close();
    },
    close: () => jobs.close(),
  };
}

function connect(target: PlainPlan["target"]): Promise<System> {
  return typeof target === "number" ? bullmq(target) : quorumq(target);
}

/** Returns the node's metrics, or "" for BullMQ. */
async function metricsOf(target: PlainPlan["target"]): Promise<string> {
  if (typeof target === "number") return "";
  const headers = { authorization: `Bearer ${target.token}` };
  return (await fetch(`${target.http}/metrics`, { headers })).text();
}

/**
 * Breaks down the mean latency of a call, in ms, using the node's histograms: the synced write; the
 * remaining time in the router and Raft; and the time outside the router (client, network and
 * edge).
 */
function stagesOf(callMs: number, before: string, after: string): PlainRates {
  const meanMs = (name: string, labels = {}) => {
    const delta = (part: string) =>
      metricSum(after, name + part, labels) - metricSum(before, name + part, labels);
    return (1000 * delta("_sum")) / delta("_count");
  };
  const write = meanMs("quorumq_commit_sync_seconds");
  const inRouter = meanMs("quorumq_operation_seconds", { op: "create" });
  return { write, shard: inRouter - write, outside: callMs - inRouter };
}

/** Forks worker processes and waits until all are connected, so that they start together. */
async function startWorkerPool(
  target: PlainPlan["target"],
  processes: number,
): Promise<Pick<System, "work">> {
  const start = () => fork(fileURLToPath(import.meta.url), [JSON.stringify(target)]);
  const children = Array.from({ length: processes }, start);
  await Promise.all(children.map((child) => once(child, "message")));
  return {
    async work(concurrency, handler) {
      for (const child of children) {
        child.on("message", (numbers: readonly number[]) => numbers.forEach(handler));
        child.send(concurrency);
      }
      return () => {
        for (const child of children) child.send("stop");
        return Promise.all(children.map((child) => once(child, "exit")));
      };
    },
  };
}

/** Runs one process of a worker pool. Reports the numbers of its tasks every 20 ms. */
async function runPoolWorker(target: PlainPlan["target"]): Promise<void> {
  const system = await connect(target);
  process.send?.("connected");
  const [concurrency] = (await once(process, "message")) as [number];
  const stopped = once(process, "message");
  const numbers: number[] = [];
  const stop = await system.work(concurrency, (number) => void numbers.push(number));
  setInterval(() => process.send?.(numbers.splice(0)), 20);
  await stopped;
  await stop();
  process.send?.(numbers, () => process.exit(0));
}

/** Runs all phases. If a task is lost, the worker waits forever and the parent times out. */
async function run(plan: PlainPlan): Promise<PlainRates> {
  const { target, adds, bulk, concurrency, warmup } = plan;
  const system = await connect(target);
  const rates: Record<string, number> = {};
  let created = 0;
  /** @param size - tasks per call */
  const create = async (calls: number, inFlight: number, size: number) => {
    let left = calls;
    const loop = async () => {
      while (left-- > 0) {
        const first = created;
        created += size;
        if (size === 1) await system.add(first);
        else await system.addBulk(Array.from({ length: size }, (_, i) => first + i));
      }
    };
    const fromMs = performance.now();
    await Promise.all(Array.from({ length: inFlight }, loop));
    return (calls * size * 1000) / (performance.now() - fromMs);
  };
  for (const { inFlight, tasks } of adds) {
    await create(Math.min(warmup, tasks), inFlight, 1);
    const before = await metricsOf(target);
    const rate = await create(tasks, inFlight, 1);
    rates[`add ${inFlight}`] = rate;
    if (before === "") continue;
    const stages = stagesOf((1000 * inFlight) / rate, before, await metricsOf(target));
    for (const [stage, ms] of Object.entries(stages)) rates[`add ${inFlight} ${stage} ms`] = ms;
  }
  rates[`bulk ${bulk.size}`] = await create(bulk.calls, 1, bulk.size);
  rates[`work ${concurrency}`] = await work(system, { concurrency, warmup, created });
  for (const processes of plan.crews.processes) {
    created = 0;
    await create(plan.crews.tasks / bulk.size, 4, bulk.size);
    const pool = await startWorkerPool(target, processes);
    rates[`work ${processes} × ${concurrency}`] = await work(pool, {
      concurrency,
      warmup,
      created,
    });
  }
  Object.assign(rates, await lateness(system, concurrency, plan.lateSeconds));
  await system.close();
  return rates;
}

/**
 * Creates the tasks with single calls, 64 in flight. A rejected call throws, so all tasks exist
 * afterwards.
 */
async function fill({ target, waiting }: FillPlan): Promise<PlainRates> {
  const system = await connect(target);
  let created = 0;
  const loop = async () => {
    while (created < waiting) await system.add(created++);
  };
  await Promise.all(Array.from({ length: 64 }, loop));
  await system.close();
  return {};
}

/** Creates 1,000 tasks per second with a one-second delay, and measures how late each starts. */
async function lateness(system: System, concurrency: number, seconds: number): Promise<PlainRates> {
  const delaySeconds = 1;
  const everyMs = 5;
  const dueMs: number[] = [];
  const lateMs: number[] = [];
  const count = seconds * 1000;
  let finish: () => void = () => undefined;
  const finished = new Promise<void>((resolve) => {
    finish = resolve;
  });
  const stop = await system.work(concurrency, (number) => {
    lateMs.push(performance.now() - (dueMs[number] as number));
    if (lateMs.length === count) finish();
  });
  const fromMs = performance.now();
  while (dueMs.length < count) {
    const wanted = Math.min(count, performance.now() - fromMs);
    while (dueMs.length < wanted) {
      const number = dueMs.push(performance.now() + delaySeconds * 1000) - 1;
      void system.addDelayed(number, delaySeconds);
    }
    await new Promise((resolve) => setTimeout(resolve, everyMs));
  }
  await finished;
  await stop();
  lateMs.sort((a, b) => a - b);
  const at = (q: number) => lateMs[Math.floor(q * (count - 1))] as number;
  return { "late p50 ms": at(0.5), "late p99 ms": at(0.99) };
}

/**
 * Processes all created tasks and returns the rate.
 * @throws Error if a task is delivered twice
 */
async function work(
  system: Pick<System, "work">,
  { concurrency, warmup, created }: { concurrency: number; warmup: number; created: number },
): Promise<number> {
  const seen = new Uint8Array(created);
  let done = 0;
  let fromMs = 0;
  let toMs = 0;
  let finish: () => void = () => undefined;
  const finished = new Promise<void>((resolve) => {
    finish = resolve;
  });
  const stop = await system.work(concurrency, (number) => {
    if (seen[number] !== 0) throw new Error(`task ${number} is a duplicate or unknown`);
    seen[number] = 1;
    done++;
    if (done === warmup) fromMs = performance.now();
    if (done < created) return;
    toMs = performance.now();
    finish();
  });
  await finished;
  await stop();
  return ((created - warmup) * 1000) / (toMs - fromMs);
}

process.on("disconnect", () => process.exit(1));
const [poolTarget] = process.argv.slice(2);
if (poolTarget !== undefined) await runPoolWorker(JSON.parse(poolTarget));
else {
  const [plan] = (await once(process, "message")) as [PlainPlan | FillPlan];
  const rates = await ("waiting" in plan ? fill(plan) : run(plan));
  process.send?.(rates, () => process.exit(0));
}
