/**
 * `npm -C bench run placement`: what each node has to do for the same load in clusters of different
 * sizes, with fsync. The clusters take turns, and each turn starts with empty directories.
 *
 * Every client enqueues 1 KB tasks at a fixed rate and runs a worker. In a large cluster, the clients
 * of one process follow consecutive shards, so they are spread evenly only if there is one per shard.
 */
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { ClusterProcess } from "./cluster-process.ts";
import { importSdk } from "./load/sdk.ts";
import { cpuMs } from "./measure/process-usage.ts";
import { sleep } from "./measure/sleep.ts";
import type { NodeProcess } from "./node-process.ts";

const { values } = parseArgs({
  options: {
    nodes: { type: "string", default: "3,9" },
    shards: { type: "string", default: "18" },
    replicas: { type: "string", default: "3" },
    clients: { type: "string", default: "18" },
    /**
     * The loads, which run in this order on the same cluster: tasks per second of all clients
     * together, tasks per call, and whether tasks have idempotency keys. A rate of 0 is no load.
     */
    loads: { type: "string", default: "3600/40,900/10,0,900/10/keys" },
    /**
     * Seconds of warm-up for each load, in the same order. Each node compiles the same code, and one
     * with a third of the work takes three times as long to finish that.
     */
    warmups: { type: "string", default: "80,8,2,20" },
    seconds: { type: "string", default: "10" },
    rounds: { type: "string", default: "2" },
    dir: { type: "string", default: "/var/tmp" },
  },
});
const sdk = await importSdk();
const task = sdk.defineTask({ name: "row", handler: (text: string) => text.length });
type Client = ReturnType<typeof sdk.createClient>;

interface Load {
  readonly name: string;
  readonly rate: number;
  readonly size: number;
  readonly hasKeys: boolean;
  readonly warmupSeconds: number;
}

const loads = values.loads.split(",").map((name, i): Load => {
  const [rate, size = "1", keys] = name.split("/");
  const warmupSeconds = Number(values.warmups.split(",")[i]);
  if (!(warmupSeconds >= 0)) throw new Error(`--warmups needs a number for the load ${name}`);
  return { name, rate: Number(rate), size: Number(size), hasKeys: keys === "keys", warmupSeconds };
});

/** Figures by their description. */
type Costs = Record<string, number>;

const sum = (numbers: readonly number[]) => numbers.reduce((a, b) => a + b, 0);

function loopbackBytes(): number {
  return Number(/lo:\s*(\d+)/u.exec(readFileSync("/proc/net/dev", "latin1"))?.[1]);
}

/** Excludes the threads that compile, collect garbage and write to the disk. */
function mainThreadMs(pid: number): number {
  return Number.parseInt(readFileSync(`/proc/${pid}/task/${pid}/schedstat`, "latin1"), 10) / 1e6;
}

/** Waits until every shard has a leader, and the nodes lead the same number within one. */
async function evenLeaders([first]: readonly NodeProcess[]): Promise<void> {
  for (const untilMs = performance.now() + 120_000; performance.now() < untilMs; await sleep(250)) {
    const text = await (first as NodeProcess).get("/v1/cluster/nodes");
    const { nodes } = JSON.parse(text) as { nodes: { shardsLed: number[] }[] };
    const led = nodes.map((node) => node.shardsLed.length);
    if (sum(led) === Number(values.shards) && Math.max(...led) - Math.min(...led) <= 1) return;
  }
  throw new Error("the leaders are not spread evenly");
}

/** Enqueues at the fixed rate, and returns the number of tasks once all are acknowledged. */
async function produce(clients: readonly Client[], load: Load, seconds: number): Promise<number> {
  const { rate, size, hasKeys } = load;
  if (rate === 0) return sleep(1000 * seconds).then(() => 0);
  const gapMs = (1000 * size) / rate;
  const one = () => {
    const text = randomBytes(768).toString("base64");
    return task.with(text, hasKeys ? { idempotencyKey: text.slice(0, 24) } : undefined);
  };
  const calls = [];
  const fromMs = performance.now();
  for (let i = 0; i * gapMs < 1000 * seconds; i++) {
    const waitMs = fromMs + i * gapMs - performance.now();
    if (waitMs > 0) await sleep(waitMs);
    const client = clients[i % clients.length] as Client;
    calls.push(client.tasks.enqueueMany(Array.from({ length: size }, one)));
  }
  const outcomes = (await Promise.all(calls)).flat();
  for (const outcome of outcomes) if (outcome.kind === "rejected") throw outcome.error;
  return outcomes.length;
}

/** Returns the costs of `run`, which returns its number of tasks. Without any, they are per second. */
async function costsOf(nodes: readonly NodeProcess[], run: () => Promise<number>): Promise<Costs> {
  const cpuSince = (read: (pid: number) => number) => {
    const before = nodes.map(({ pid }) => read(pid));
    return () => nodes.map(({ pid }, i) => read(pid) - (before[i] ?? 0));
  };
  const [allMs, mainMs, bytesBefore] = [cpuSince(cpuMs), cpuSince(mainThreadMs), loopbackBytes()];
  const tasks = await run();
  const [units, unit] = tasks > 0 ? [tasks, "task"] : [Number(values.seconds), "second"];
  const toUs = (ms: number) => (1000 * ms) / units;
  const [all, main] = [allMs().map(toUs), mainMs().map(toUs)];
  console.log(`  CPU µs per ${unit} by node: ${all.map(Math.round).join(" ")}`);
  return {
    [`CPU µs per ${unit} on the busiest node`]: Math.max(...all),
    [`CPU µs per ${unit} on all nodes`]: sum(all),
    [`CPU µs per ${unit} on all main threads`]: sum(main),
    // Includes the clients' traffic, and that of other programs on the machine.
    [`loopback bytes per ${unit}`]: (loopbackBytes() - bytesBefore) / units,
  };
}

async function measure(count: number): Promise<Costs> {
  const env = { QUORUMQ_STORAGE_NUM_SHARDS: values.shards, QUORUMQ_REPLICAS: values.replicas };
  const cluster = await ClusterProcess.start({ folder: values.dir, env, execArgv: [] }, count);
  const { nodes } = cluster;
  const clients: Client[] = [];
  let [created, completed] = [0, 0];
  const runLoad = async (load: Load, seconds: number) => {
    const tasks = await produce(clients, load, seconds);
    created += tasks;
    for (const untilMs = performance.now() + 60_000; completed < created; await sleep(10)) {
      if (performance.now() > untilMs) throw new Error(`${created - completed} tasks are left`);
    }
    return tasks;
  };
  try {
    await evenLeaders(nodes);
    for (let i = 0; i < Number(values.clients); i++) {
      const { http, token, grpc } = (nodes[i % count] as NodeProcess).target;
      // Clients spread themselves only over a cluster of more than five nodes.
      const client = sdk.createClient(http, {
        token,
        transport: "grpc",
        ...(count <= 5 && { grpc }),
      });
      clients.push(client);
      const worker = client.createWorker({ tasks: [task], concurrency: 100 });
      worker.on("completed", () => completed++);
      await worker.start();
    }
    const costs: Costs = {};
    for (const load of loads) {
      // At the full rate, nine nodes that are still compiling overload two cores.
      for (const share of [0.25, 0.5, 0.75, 1]) {
        await runLoad({ ...load, rate: share * load.rate }, load.warmupSeconds / 4);
      }
      // A node that was short of CPU while it compiled may have given up its shards.
      await evenLeaders(nodes);
      const own = await costsOf(nodes, () => runLoad(load, Number(values.seconds)));
      for (const [name, value] of Object.entries(own)) costs[`${load.name}: ${name}`] = value;
    }
    const disk = nodes.map((node) => node.diskBytes() / created);
    return {
      ...costs,
      "disk bytes per task and node": sum(disk) / count,
      "disk bytes per task on the fullest node": Math.max(...disk),
    };
  } finally {
    await Promise.all(clients.map((client) => client.close()));
    await cluster.stop();
  }
}

for (let round = 1; round <= Number(values.rounds); round++) {
  let first: Costs | undefined;
  for (const count of values.nodes.split(",")) {
    console.log(`round ${round}, ${count} nodes`);
    const costs = await measure(Number(count));
    for (const [name, value] of Object.entries(costs)) {
      const ratio = first ? ` (ratio ${(value / (first[name] ?? 0)).toFixed(2)})` : "";
      console.log(`  ${name}: ${value.toFixed(0)}${ratio}`);
    }
    first ??= costs;
  }
}
