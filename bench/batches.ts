/**
 * `npm -C bench run batches`: measures batches, with fsync.
 *
 * - `rate`: one node creates and completes the same tasks with and without a batch. The two alternate
 *   in slices, so that a change in the machine's speed affects both, and all slices with a batch fill
 *   the same one. The node's heap is reported as the batch grows.
 * - `failover`: three nodes run one batch, and the leader of its first shard is killed halfway. The exit
 *   code is 1 unless the batch completes and has one follow-up task of each kind.
 */
import assert from "node:assert/strict";
import { parseArgs } from "node:util";
import type * as Sdk from "../src/clients/typescript/index.ts";
import { ClusterProcess } from "./cluster-process.ts";
import { freePort } from "./free-port.ts";
import { cpuMs } from "./measure/process-usage.ts";
import { NodeProcess } from "./node-process.ts";
import { distFolder } from "./paths.ts";

const { values } = parseArgs({
  options: {
    scenario: { type: "string", default: "rate,failover" },
    tasks: { type: "string", default: "1000000" },
    slices: { type: "string", default: "10" },
    /** Default: 1 for `rate`, and 3 for `failover`. */
    shards: { type: "string" },
    /** Gives every task an idempotency key, and so a block of its own. */
    keys: { type: "boolean", default: false },
    dir: { type: "string", default: "/var/tmp" },
    /** A folder for the node's CPU profile. */
    profile: { type: "string" },
  },
});
const tasks = Number(values.tasks);
const sdk = (await import(new URL("client/index.js", distFolder).href)) as typeof Sdk;

const row = sdk.defineTask({ name: "row", handler: (n: number) => n });
const followUps = {
  onSuccess: { queue: "success", payload: {} },
  onFinish: { queue: "finish", payload: {} },
};
const workerOptions = { tasks: [row], concurrency: 500, claimSize: 250 };
const callTasks = 5_000;
let nextKey = 0;

const median = (numbers: readonly number[]) =>
  [...numbers].sort((a, b) => a - b)[numbers.length >> 1] ?? 0;

async function enqueue(client: Sdk.Client, batch: Sdk.BatchHandle | null, count: number) {
  const task = (_: unknown, n: number) =>
    row.with(n, values.keys ? { idempotencyKey: `row-${nextKey++}` } : undefined);
  for (let from = 0; from < count; from += callTasks) {
    const some = Array.from({ length: Math.min(callTasks, count - from) }, task);
    for (const outcome of await (batch ? batch.add(some) : client.tasks.enqueueMany(some)))
      if (outcome.kind === "rejected") throw outcome.error;
  }
}

/** Resolves when the worker has completed so many more tasks. */
function completed(worker: Sdk.Worker, count: number): Promise<void> {
  return new Promise((resolve) => {
    let left = count;
    const listener = () => {
      if (--left > 0) return;
      worker.off("completed", listener);
      resolve();
    };
    worker.on("completed", listener);
  });
}

/** Returns the ms that `work` takes. */
async function timed(work: () => Promise<unknown>): Promise<number> {
  const fromMs = performance.now();
  await work();
  return performance.now() - fromMs;
}

async function assertCompleted(client: Sdk.Client, batch: Sdk.BatchHandle, total: number) {
  const { state, counts } = await batch.wait();
  assert.deepEqual([state, counts.completed], ["completed", total]);
  for (const { queue } of Object.values(followUps)) {
    assert.equal((await client.tasks.list({ queue })).items.length, 1, `the tasks in ${queue}`);
  }
}

async function compareRates(client: Sdk.Client, node: NodeProcess, metricsUrl: string) {
  const count = Math.ceil(tasks / Number(values.slices));
  const worker = client.createWorker(workerOptions);
  await worker.start();
  const slice = async (batch: Sdk.BatchHandle | null) => {
    const [nodeMs, ownMs] = [cpuMs(node.pid), cpuMs(process.pid)];
    const ms = await timed(() =>
      Promise.all([completed(worker, count), enqueue(client, batch, count)]),
    );
    const micros = (used: number) => (used * 1000) / count;
    const cpu = { node: micros(cpuMs(node.pid) - nodeMs), own: micros(cpuMs(process.pid) - ownMs) };
    return { rate: (count * 1000) / ms, ...cpu };
  };
  await slice(null);
  await slice(await client.batches.create());
  const batch = await client.batches.create(followUps);
  const pairs: Record<"without" | "with", Awaited<ReturnType<typeof slice>>>[] = [];
  const heaps: number[] = [];
  while (pairs.length < Number(values.slices)) {
    pairs.push({ without: await slice(null), with: await slice(batch) });
    const metrics = await (await fetch(metricsUrl)).text();
    heaps.push(
      Math.round(Number(/^quorumq_process_heap_bytes\S* (\S+)/m.exec(metrics)?.[1]) / 1e6),
    );
  }
  for (const kind of ["without", "with"] as const) {
    const of = (name: "rate" | "node" | "own") => median(pairs.map((one) => one[kind][name]));
    const cpu = `${of("node").toFixed(1)} µs in the node, ${of("own").toFixed(1)} µs in the client`;
    console.log(`${kind} a batch: ${Math.round(of("rate"))} tasks/s; each takes ${cpu}`);
  }
  const ratios = pairs.map((one) => one.with.rate / one.without.rate);
  const range = `${Math.min(...ratios).toFixed(2)} to ${Math.max(...ratios).toFixed(2)}`;
  console.log(`ratio: median ${median(ratios).toFixed(2)}, ${range}`);
  console.log(`heap after each pair, MB: ${heaps.join(", ")}`);
  console.log(`close and finish: ${(await timed(batch.close)).toFixed(0)} ms`);
  await assertCompleted(client, batch, count * pairs.length);
  console.log(`delete: responds after ${(await timed(batch.delete)).toFixed(0)} ms`);
}

async function measureRate(): Promise<void> {
  const metrics = `127.0.0.1:${await freePort()}`;
  const execArgv = values.profile ? ["--cpu-prof", `--cpu-prof-dir=${values.profile}`] : [];
  const env = { METRICS_ADDR: metrics, QUORUMQ_STORAGE_NUM_SHARDS: values.shards ?? "1" };
  const node = await NodeProcess.start({ folder: values.dir, env, execArgv });
  const client = sdk.createClient(node.target.http, { token: node.target.token });
  try {
    await compareRates(client, node, `http://${metrics}/metrics`);
  } finally {
    await client.close();
    await node.stop();
  }
}

async function measureFailover(): Promise<void> {
  const env = { QUORUMQ_STORAGE_NUM_SHARDS: values.shards ?? "3" };
  const cluster = await ClusterProcess.start({ folder: values.dir, env, execArgv: [] }, 3);
  const urls = cluster.nodes.map(({ target }) => target.http);
  const client = sdk.createClient(urls, { token: cluster.target.token });
  try {
    await cluster.balanced();
    const batch = await client.batches.create(followUps);
    const worker = client.createWorker({ ...workerOptions, leaseSeconds: 5 });
    await worker.start();
    const killed = completed(worker, tasks / 2).then(async () => (await cluster.leader()).kill());
    const ms = await timed(async () => {
      await Promise.all([killed, enqueue(client, batch, tasks).then(() => batch.close())]);
      await assertCompleted(client, batch, tasks);
    });
    const rate = Math.round((tasks * 1000) / ms);
    console.log(`${tasks} tasks through a leader kill: ${rate}/s, one follow-up task of each kind`);
  } finally {
    await client.close();
    await cluster.stop();
  }
}

const scenarios: Record<string, () => Promise<void>> = {
  rate: measureRate,
  failover: measureFailover,
};
for (const name of values.scenario.split(",")) {
  const run = scenarios[name];
  if (!run) throw new Error("--scenario must list some of rate and failover");
  await run();
}
