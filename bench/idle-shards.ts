/**
 * `npm -C bench run idle`: measures what the number of shards costs a node, with fsync.
 *
 * - `idle`: CPU and memory of a node without load: when it is new, after every shard has been used,
 *   and with a worker that waits for tasks.
 * - `load`: CPU time and synced writes per task, summed over the nodes, while one client adds tasks
 *   singly or in batches, with or without idempotency keys, and a worker completes them.
 *
 * CPU time comes from the scheduler's statistics, so other load on the machine hardly affects it.
 */
import { readdirSync, readFileSync } from "node:fs";
import { parseArgs } from "node:util";
import type * as Sdk from "../src/clients/typescript/index.ts";
import { parseProcStatus } from "../src/common/platform/process-metrics.ts";
import { ClusterProcess } from "./cluster-process.ts";
import { freePort } from "./free-port.ts";
import { importSdk } from "./load/sdk.ts";
import { metricSum } from "./measure/exposition.ts";
import { sleep } from "./measure/sleep.ts";
import { NodeProcess } from "./node-process.ts";

const { values } = parseArgs({
  options: {
    scenario: { type: "string", default: "idle" },
    nodes: { type: "string", default: "1,3" },
    shards: { type: "string", default: "1,64" },
    /** The length of a measurement without load, and of the pause before it. */
    seconds: { type: "string", default: "20" },
    settle: { type: "string", default: "80" },
    /** The tasks per measurement that are added singly. Batches add ten times as many. */
    tasks: { type: "string", default: "2000" },
    dir: { type: "string", default: "/var/tmp" },
    /** A folder for the nodes' CPU profiles. */
    profile: { type: "string" },
  },
});
const sdk = await importSdk();
const task = sdk.defineTask({ name: "row", handler: (n: number) => n });
const batchTasks = 100;
/** The calls that the client has in flight. */
const callers = 8;
let nextKey = 0;

interface Setup {
  readonly name: string;
  readonly nodes: readonly NodeProcess[];
  readonly metricsUrls: readonly string[];
  readonly client: Sdk.Client;
}

const sum = (numbers: readonly number[]) => numbers.reduce((a, b) => a + b, 0);
const mebibytes = (bytes: number) => `${(bytes / 2 ** 20).toFixed(0)} MiB`;

/** Returns the CPU time of all threads of the nodes. */
function cpuMs(nodes: readonly NodeProcess[]): number {
  const threads = nodes.flatMap(({ pid }) =>
    readdirSync(`/proc/${pid}/task`).map((id) => `/proc/${pid}/task/${id}/schedstat`),
  );
  return sum(threads.map((path) => Number.parseInt(readFileSync(path, "latin1"), 10))) / 1e6;
}

function residentBytes({ pid }: NodeProcess): number {
  const memory = parseProcStatus(readFileSync(`/proc/${pid}/status`, "latin1"));
  return memory.anonymous + memory.shared + memory.mappedFiles;
}

async function syncs({ metricsUrls }: Setup): Promise<number> {
  const texts = await Promise.all(metricsUrls.map(async (url) => (await fetch(url)).text()));
  return sum(texts.map((text) => metricSum(text, "quorumq_commit_sync_seconds_count")));
}

async function measureIdle({ name, nodes }: Setup, phase: string): Promise<void> {
  await sleep(1000 * Number(values.settle));
  const [fromMs, usedMs] = [performance.now(), cpuMs(nodes)];
  await sleep(1000 * Number(values.seconds));
  const perSecond = (1000 * (cpuMs(nodes) - usedMs)) / (performance.now() - fromMs);
  const mean = (of: (node: NodeProcess) => number) => sum(nodes.map(of)) / nodes.length;
  const parts = [
    `CPU ${(perSecond / nodes.length).toFixed(1)} ms/s`,
    `RSS ${mebibytes(mean(residentBytes))}`,
    `disk ${mebibytes(mean((node) => node.diskBytes()))}`,
    `${mean(({ pid }) => readdirSync(`/proc/${pid}/fd`).length).toFixed(0)} descriptors`,
  ];
  console.log(`${name}, ${phase}: ${parts.join(", ")}`);
}

async function startWorker({ client }: Setup): Promise<Sdk.Worker> {
  const worker = client.createWorker({ tasks: [task], concurrency: 200 });
  await worker.start();
  return worker;
}

async function enqueue({ client }: Setup, size: number, hasKeys = false): Promise<void> {
  const one = () => task.with(1, hasKeys ? { idempotencyKey: `row-${nextKey++}` } : undefined);
  for (const outcome of await client.tasks.enqueueMany(Array.from({ length: size }, one)))
    if (outcome.kind === "rejected") throw outcome.error;
}

/** Adds a task whose id, and so its shard, the server chooses. */
async function post({ nodes }: Setup): Promise<void> {
  const { http, token } = (nodes[0] as NodeProcess).target;
  const headers = { authorization: `Bearer ${token}`, "content-type": "application/json" };
  const body = JSON.stringify({ queue: "row", payload: 1 });
  const response = await fetch(`${http}/v1/tasks`, { method: "POST", headers, body });
  const text = await response.text();
  if (!response.ok) throw new Error(text);
}

interface Shape {
  /** The tasks per call. */
  readonly size: number;
  readonly add: (setup: Setup, size: number) => Promise<void>;
}

const withKeys: Shape["add"] = (setup, size) => enqueue(setup, size, true);
const shapes = {
  single: { size: 1, add: enqueue },
  "single over HTTP": { size: 1, add: post },
  "single with keys": { size: 1, add: withKeys },
  batched: { size: batchTasks, add: enqueue },
  "batched with keys": { size: batchTasks, add: withKeys },
} satisfies Record<string, Shape>;

/** Adds tasks, and resolves when the worker has completed them. */
async function runTasks(
  setup: Setup,
  worker: Sdk.Worker,
  count: number,
  { size, add }: Shape,
): Promise<void> {
  const completed = new Promise<void>((resolve) => {
    let left = count;
    worker.on("completed", function listener() {
      if (--left > 0) return;
      worker.off("completed", listener);
      resolve();
    });
  });
  let calls = count / size;
  const caller = async () => {
    while (calls-- > 0) await add(setup, size);
  };
  await Promise.all([completed, ...Array.from({ length: callers }, caller)]);
}

async function idle(setup: Setup): Promise<void> {
  await measureIdle(setup, "new");
  const first = await startWorker(setup);
  await runTasks(setup, first, 4 * batchTasks, shapes["batched with keys"]);
  await first.stop();
  await measureIdle(setup, "used");
  const second = await startWorker(setup);
  await measureIdle(setup, "worker waits");
  await second.stop();
}

async function load(setup: Setup): Promise<void> {
  const worker = await startWorker(setup);
  for (const [kind, shape] of Object.entries(shapes)) {
    const count = Number(values.tasks) * (shape.size === 1 ? 1 : 10);
    // The first round warms up the compiler.
    if (shape.add === enqueue) await runTasks(setup, worker, count, shape);
    const [syncsBefore, usedMs] = [await syncs(setup), cpuMs(setup.nodes)];
    await runTasks(setup, worker, count, shape);
    const micros = (1000 * (cpuMs(setup.nodes) - usedMs)) / count;
    const perTask = ((await syncs(setup)) - syncsBefore) / count;
    console.log(`${setup.name}, ${kind}: ${micros.toFixed(0)} µs, ${perTask.toFixed(3)} syncs`);
  }
  await worker.stop();
}

/** Waits until the nodes lead the same number of shards, within one. */
async function evenLeaders(cluster: ClusterProcess): Promise<void> {
  for (;;) {
    const groups = await Promise.all(cluster.nodes.map((node) => cluster.groups(node)));
    const led = groups.map((some) => some.filter(({ isLeader }) => isLeader).length);
    if (Math.max(...led) - Math.min(...led) <= 1 && sum(led) === groups[0]?.length) return;
    await sleep(1000);
  }
}

async function run(count: number, shards: string): Promise<void> {
  const ports: number[] = [];
  for (let i = 0; i < count; i++) ports.push(await freePort());
  const envOf = (i: number) => ({ METRICS_ADDR: `127.0.0.1:${ports[i]}` });
  const execArgv = values.profile ? ["--cpu-prof", `--cpu-prof-dir=${values.profile}`] : [];
  // A busy machine must not cause elections. The heartbeat interval keeps its default.
  const env = { QUORUMQ_STORAGE_NUM_SHARDS: shards, RAFT_ELECTION_MS: "2000", ...envOf(0) };
  const options = { folder: values.dir, env, execArgv };
  const fromMs = performance.now();
  const cluster = count > 1 ? await ClusterProcess.start({ ...options, envOf }, count) : null;
  const nodes = cluster?.nodes ?? [await NodeProcess.start(options)];
  const name = `${count} nodes, ${shards} shards`;
  console.log(`${name}: ready after ${(performance.now() - fromMs).toFixed(0)} ms`);
  const { http, token } = (nodes[0] as NodeProcess).target;
  const client = sdk.createClient(http, { token, transport: "grpc" });
  const metricsUrls = ports.map((port) => `http://127.0.0.1:${port}/metrics`);
  try {
    if (cluster) await evenLeaders(cluster);
    await (values.scenario === "load" ? load : idle)({ name, nodes, metricsUrls, client });
  } finally {
    await client.close();
    await Promise.all(nodes.map((node) => node.stop()));
  }
}

for (const count of values.nodes.split(",")) {
  for (const shards of values.shards.split(",")) await run(Number(count), shards);
}
