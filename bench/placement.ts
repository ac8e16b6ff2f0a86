/**
 * `npm run bench:placement`: what each node has to do for the same load in clusters of different
 * sizes, with fsync. The clusters take turns, and each turn starts with empty directories.
 *
 * Every client enqueues 1 KB tasks at a fixed rate and runs a worker. The clients are spread evenly
 * over the nodes, so that the small cluster is at its best.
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
    clients: { type: "string", default: "9" },
    /** Tasks per second of all clients together, and tasks per call. */
    rate: { type: "string", default: "900" },
    batch: { type: "string", default: "10" },
    /** The length of a measurement. A warm-up of the same length precedes it. */
    seconds: { type: "string", default: "20" },
    rounds: { type: "string", default: "2" },
    /** Whether tasks have idempotency keys, which decide their shards: "no", "yes" or "no,yes". */
    ids: { type: "string", default: "no,yes" },
    dir: { type: "string", default: "/var/tmp" },
  },
});
const sdk = await importSdk();
const task = sdk.defineTask({ name: "row", handler: (text: string) => text.length });
type Client = ReturnType<typeof sdk.createClient>;

/** Costs per task. */
interface Costs {
  readonly "disk bytes per node": number;
  readonly "disk bytes on the fullest node": number;
  readonly "CPU µs on the busiest node": number;
  readonly "CPU µs on all nodes": number;
  /** Includes the clients' traffic, and that of other programs on the machine. */
  readonly "loopback bytes": number;
}

const sum = (numbers: readonly number[]) => numbers.reduce((a, b) => a + b, 0);

function loopbackBytes(): number {
  return Number(/lo:\s*(\d+)/u.exec(readFileSync("/proc/net/dev", "latin1"))?.[1]);
}

/** Waits until every shard has a leader, and the nodes lead the same number within one. */
async function evenLeaders([first]: readonly NodeProcess[]): Promise<void> {
  for (const untilMs = performance.now() + 120_000; performance.now() < untilMs; await sleep(250)) {
    const text = await (first as NodeProcess).get("/v1/cluster/nodes");
    const { nodes } = JSON.parse(text) as { nodes: { shards_led: number[] }[] };
    const led = nodes.map((node) => node.shards_led.length);
    if (sum(led) === Number(values.shards) && Math.max(...led) - Math.min(...led) <= 1) return;
  }
  throw new Error("the leaders are not spread evenly");
}

/** Enqueues at the fixed rate, and returns the number of tasks once all are acknowledged. */
async function produce(clients: readonly Client[], hasIds: boolean): Promise<number> {
  const size = Number(values.batch);
  const gapMs = (1000 * size) / Number(values.rate);
  const one = () => {
    const text = randomBytes(768).toString("base64");
    return task.with(text, hasIds ? { idempotencyKey: text.slice(0, 24) } : undefined);
  };
  const calls = [];
  const fromMs = performance.now();
  for (let i = 0; i * gapMs < 1000 * Number(values.seconds); i++) {
    const waitMs = fromMs + i * gapMs - performance.now();
    if (waitMs > 0) await sleep(waitMs);
    const client = clients[i % clients.length] as Client;
    calls.push(client.tasks.enqueueMany(Array.from({ length: size }, one)));
  }
  const outcomes = (await Promise.all(calls)).flat();
  for (const outcome of outcomes) if (outcome.kind === "rejected") throw outcome.error;
  return outcomes.length;
}

async function measure(count: number, hasIds: boolean): Promise<Costs> {
  const env = { QUORUMQ_STORAGE_NUM_SHARDS: values.shards, QUORUMQ_REPLICAS: values.replicas };
  const cluster = await ClusterProcess.start({ folder: values.dir, env, execArgv: [] }, count);
  const { nodes } = cluster;
  const clients: Client[] = [];
  let [created, completed] = [0, 0];
  const runLoad = async () => {
    const tasks = await produce(clients, hasIds);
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
    await runLoad();
    const [cpuBefore, bytesBefore] = [nodes.map(({ pid }) => cpuMs(pid)), loopbackBytes()];
    const tasks = await runLoad();
    const cpu = nodes.map(({ pid }, i) => (1000 * (cpuMs(pid) - (cpuBefore[i] ?? 0))) / tasks);
    const traffic = (loopbackBytes() - bytesBefore) / tasks;
    const disk = nodes.map((node) => node.diskBytes() / created);
    console.log(`  CPU µs per task by node: ${cpu.map(Math.round).join(" ")}`);
    return {
      "disk bytes per node": sum(disk) / count,
      "disk bytes on the fullest node": Math.max(...disk),
      "CPU µs on the busiest node": Math.max(...cpu),
      "CPU µs on all nodes": sum(cpu),
      "loopback bytes": traffic,
    };
  } finally {
    await Promise.all(clients.map((client) => client.close()));
    await cluster.stop();
  }
}

for (let round = 1; round <= Number(values.rounds); round++) {
  for (const ids of values.ids.split(",")) {
    let first: Costs | undefined;
    for (const count of values.nodes.split(",")) {
      console.log(`round ${round}, ${count} nodes, ids: ${ids}`);
      const costs = await measure(Number(count), ids === "yes");
      for (const [name, value] of Object.entries(costs) as [keyof Costs, number][]) {
        const ratio = first ? ` (ratio ${(value / first[name]).toFixed(2)})` : "";
        console.log(`  ${name}: ${value.toFixed(0)} per task${ratio}`);
      }
      first ??= costs;
    }
  }
}
