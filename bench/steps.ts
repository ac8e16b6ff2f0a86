/**
 * `npm -C bench run steps`: measures steps on one node with fsync.
 *
 * - `rate`: steps per second, against plain tasks that the same worker processes. The two alternate in
 *   short slices, so that a change in the machine's speed affects both. Tasks are enqueued beforehand.
 * - `memory`: how much memory the node needs for sleeping tasks.
 * - `entity`: time and storage per signal of one task that serves signals in a loop.
 * - `children`: how often a parent runs while its children finish one by one.
 * - `dbos`: steps per second of DBOS on PostgreSQL. It needs `npm -C bench run setup`.
 */
import { readFileSync } from "node:fs";
import { parseArgs } from "node:util";
import type * as Sdk from "../src/clients/typescript/index.ts";
import { freePort } from "./free-port.ts";
import { cpuMs } from "./measure/process-usage.ts";
import { sleep } from "./measure/sleep.ts";
import { NodeProcess } from "./node-process.ts";
import { distFolder } from "./paths.ts";

const { values } = parseArgs({
  options: {
    scenario: { type: "string", default: "rate,memory,entity,children,dbos" },
    /** Plain tasks, or steps, in each slice. */
    slice: { type: "string", default: "40000" },
    slices: { type: "string", default: "15" },
    steps: { type: "string", default: "20" },
    concurrency: { type: "string", default: "500" },
    sleepers: { type: "string", default: "1000000" },
    signals: { type: "string", default: "100000" },
    children: { type: "string", default: "900" },
    dir: { type: "string", default: "/var/tmp" },
    /** A folder for the node's CPU profile. */
    profile: { type: "string" },
  },
});
const [steps, concurrency] = [Number(values.steps), Number(values.concurrency)];
const sdk = (await import(new URL("client/index.js", distFolder).href)) as typeof Sdk;

const plain = sdk.defineTask({ name: "plain", handler: (n: number) => n });
const stepped = sdk.defineTask({
  name: "stepped",
  async handler(n: number, { step }) {
    let sum = n;
    for (let i = 0; i < steps; i++) sum += await step.run(`step ${i}`, () => i);
    return sum;
  },
});
const sleeper = sdk.defineTask({
  name: "sleeper",
  handler: (_: number, { step }) => step.sleep("sleep", "30d"),
});

const median = (numbers: readonly number[]) =>
  [...numbers].sort((a, b) => a - b)[numbers.length >> 1] ?? 0;

async function withNode<Result>(
  run: (client: Sdk.Client, node: NodeProcess, metricsUrl: string) => Promise<Result>,
): Promise<Result> {
  const metrics = `127.0.0.1:${await freePort()}`;
  const execArgv = values.profile ? ["--cpu-prof", `--cpu-prof-dir=${values.profile}`] : [];
  const env = { METRICS_ADDR: metrics };
  const node = await NodeProcess.start({ folder: values.dir, env, execArgv });
  const client = sdk.createClient(node.target.http, { token: node.target.token });
  try {
    return await run(client, node, `http://${metrics}/metrics`);
  } finally {
    await client.close();
    await node.stop();
  }
}

async function enqueue(client: Sdk.Client, task: Sdk.TaskDefinition, count: number): Promise<void> {
  for (let from = 0; from < count; from += 10_000) {
    const some = Array.from({ length: Math.min(10_000, count - from) }, (_, n) => task.with(n));
    for (const outcome of await client.tasks.enqueueMany(some))
      if (outcome.kind === "rejected") throw outcome.error;
  }
}

/** Resolves when the worker has emitted an event so many times. */
function counted(worker: Sdk.Worker, event: "completed" | "suspended", count: number) {
  return new Promise<void>((resolve) => {
    let left = count;
    const listener = () => {
      if (--left > 0) return;
      worker.off(event, listener);
      resolve();
    };
    worker.on(event, listener);
  });
}

async function measureRate(client: Sdk.Client, node: NodeProcess): Promise<number> {
  const worker = client.createWorker({ tasks: [plain, stepped], concurrency, claimSize: 250 });
  await worker.start();
  const slice = async (task: Sdk.TaskDefinition, unitsPerTask: number) => {
    const count = Math.ceil(Number(values.slice) / unitsPerTask);
    await client.queues.pause(task.name);
    await enqueue(client, task, count);
    const [fromMs, nodeMs, ownMs] = [performance.now(), cpuMs(node.pid), cpuMs(process.pid)];
    await Promise.all([counted(worker, "completed", count), client.queues.resume(task.name)]);
    const micros = (ms: number) => (ms * 1000) / (count * unitsPerTask);
    const rate = 1e6 / micros(performance.now() - fromMs);
    return {
      rate,
      node: micros(cpuMs(node.pid) - nodeMs),
      own: micros(cpuMs(process.pid) - ownMs),
    };
  };
  const pair = async () => ({ tasks: await slice(plain, 1), steps: await slice(stepped, steps) });
  await pair();
  const pairs: Awaited<ReturnType<typeof pair>>[] = [];
  while (pairs.length < Number(values.slices)) pairs.push(await pair());
  const of = (kind: "tasks" | "steps", name: "rate" | "node" | "own") =>
    median(pairs.map((one) => one[kind][name]));
  for (const kind of ["tasks", "steps"] as const) {
    const cpu = `${of(kind, "node").toFixed(1)} µs in the node, ${of(kind, "own").toFixed(1)} µs in the worker`;
    console.log(`${Math.round(of(kind, "rate"))} ${kind}/s; each takes ${cpu}`);
  }
  const ratios = pairs.map((one) => one.steps.rate / one.tasks.rate);
  const range = `${Math.min(...ratios).toFixed(2)} to ${Math.max(...ratios).toFixed(2)}`;
  console.log(`steps per plain task: median ${median(ratios).toFixed(2)}, ${range}`);
  return of("steps", "rate");
}

/** Returns the node's lowest heap and anonymous memory within some idle seconds, in MB. */
async function memoryOf(node: NodeProcess, metricsUrl: string, seconds: number) {
  const lowest = { heap: Number.POSITIVE_INFINITY, resident: Number.POSITIVE_INFINITY };
  for (let i = 0; i < seconds; i++) {
    await sleep(1000);
    const metrics = await (await fetch(metricsUrl)).text();
    const status = readFileSync(`/proc/${node.pid}/status`, "latin1");
    const heap = Number(/^quorumq_process_heap_bytes\S* (\S+)/m.exec(metrics)?.[1]) / 1e6;
    lowest.heap = Math.min(lowest.heap, heap);
    lowest.resident = Math.min(
      lowest.resident,
      Number(/^RssAnon:\s*(\d+)/m.exec(status)?.[1]) / 977,
    );
  }
  return lowest;
}

/** The baseline follows a load of plain tasks, which fills the node's caches and buffers. */
async function measureMemory(client: Sdk.Client, node: NodeProcess, metricsUrl: string) {
  const count = Number(values.sleepers);
  const idleSeconds = Math.ceil(Math.min(count / 25_000, 40));
  const worker = client.createWorker({ tasks: [plain, sleeper], concurrency, claimSize: 250 });
  await worker.start();
  const report = async (label: string) => {
    const { heap, resident } = await memoryOf(node, metricsUrl, idleSeconds);
    console.log(`${label}: ${heap.toFixed(0)} MB of heap, ${resident.toFixed(0)} MB resident`);
  };
  await report("empty");
  await Promise.all([counted(worker, "completed", count), enqueue(client, plain, count)]);
  await report(`after ${count} plain tasks`);
  const fromMs = performance.now();
  await Promise.all([counted(worker, "suspended", count), enqueue(client, sleeper, count)]);
  const rate = Math.round((count * 1000) / (performance.now() - fromMs));
  await report(`with ${count} sleeping tasks, suspended at ${rate}/s`);
  await worker.stop();
  await node.shutDown();
  await node.launch();
  await report("after a restart");
}

/** Sends signals in ten parts, and reports after each. A part of them arrives before it can be read. */
async function measureEntity(client: Sdk.Client, node: NodeProcess) {
  const part = Math.ceil(Number(values.signals) / 10);
  let onPart = (): void => undefined;
  const account = sdk.defineTask({
    name: "account",
    handler: (_: object, { step }) =>
      step.loop("serve", 0, async (balance, { step, round }) => {
        if (round % part === 0) onPart();
        return balance + (await step.waitFor<number>("deposit"));
      }),
  });
  const started = new Promise<void>((resolve) => {
    onPart = resolve;
  });
  await client.createWorker({ tasks: [account] }).start();
  const handle = await client.tasks.enqueue(account, {});
  await started;
  for (let sent = 0; sent < 10 * part;) {
    const [fromMs, nodeMs, end] = [performance.now(), cpuMs(node.pid), sent + part];
    const served = new Promise<void>((resolve) => {
      onPart = resolve;
    });
    const send = async () => {
      while (sent < end) await handle.signal("deposit", 1, { signalId: String(sent++) });
    };
    await Promise.all([served, ...Array.from({ length: 16 }, send)]);
    const times = [performance.now() - fromMs, cpuMs(node.pid) - nodeMs].map((ms) =>
      (ms / part).toFixed(2),
    );
    const { steps, signals } = await client.tasks.steps(handle.id);
    const stored = `${steps.length} steps, ${signals.length} signals, ${(node.diskBytes() / 1e6).toFixed(0)} MB on disk`;
    console.log(`${end} signals: ${times[0]} ms each, ${times[1]} ms in the node; ${stored}`);
  }
}

async function measureChildren(client: Sdk.Client) {
  const count = Number(values.children);
  let runs = 0;
  const child = sdk.defineTask({ name: "child", handler: () => sleep(10) });
  const parent = sdk.defineTask({
    name: "parent",
    async handler(_: object, { step }) {
      runs++;
      await Promise.all(
        Array.from({ length: count }, (_, i) => step.invoke(child, {}, { name: `${i}` })),
      );
    },
  });
  await client.createWorker({ tasks: [child], concurrency: 1 }).start();
  await client.createWorker({ tasks: [parent], parkedExecutions: 0 }).start();
  const fromMs = performance.now();
  await (await client.tasks.enqueue(parent, {})).result();
  const seconds = ((performance.now() - fromMs) / 1000).toFixed(1);
  console.log(`a parent of ${count} children ran ${runs} times in ${seconds} s`);
}

const scenarios = values.scenario.split(",");
const known = ["rate", "memory", "entity", "children", "dbos"];
if (!scenarios.every((name) => known.includes(name)))
  throw new Error(`--scenario must list some of ${known.join(", ")}`);
const ownRate = scenarios.includes("rate") ? await withNode(measureRate) : null;
if (scenarios.includes("dbos")) {
  const { measureDbos } = await import("./steps-dbos.ts");
  const run = { folder: values.dir, steps, concurrency: 64, seconds: 10 };
  const { version, stepsPerSecond } = await measureDbos(run);
  const factor = ownRate ? `; QuorumQ has ${(ownRate / stepsPerSecond).toFixed(0)} times that` : "";
  console.log(`${version}: ${Math.round(stepsPerSecond)} steps/s${factor}`);
}
if (scenarios.includes("memory")) await withNode(measureMemory);
if (scenarios.includes("entity")) await withNode(measureEntity);
if (scenarios.includes("children")) await withNode(measureChildren);
