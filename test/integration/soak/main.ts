/**
 * `npm run test:soak` runs a mixed load on three nodes with four shards, with one fault per minute.
 * It fails if a call fails, a task is not run, a node exits or stays unready, or a resource keeps
 * growing. The node n1 is never restarted, so that a leak has the whole run to show. It needs a
 * build, Linux, `cc` and a free core.
 *
 *   --minutes 120   duration; a run of less than half an hour ends before anything levels off
 *   --rate 100      plain tasks per second
 *   --seed 4711     selects the faults; default: random
 */
import { randomInt } from "node:crypto";
import { mkdtempSync, readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Dice } from "../chaos/plan.ts";
import { Cluster, type ClusterNode } from "../cluster/cluster.ts";
import { healAll, part } from "../cluster/network.ts";
import { SlowDisks } from "../cluster/slow-disk.ts";
import { Load } from "./load.ts";

const { values } = parseArgs({
  options: {
    minutes: { type: "string", default: "120" },
    rate: { type: "string", default: "100" },
    seed: { type: "string", default: String(randomInt(1e9)) },
  },
});
const [minutes, rate, seed] = [Number(values.minutes), Number(values.rate), Number(values.seed)];
if (!(minutes >= 4 && rate > 0 && seed >= 0))
  throw new Error("invalid --minutes, --rate or --seed");

const faultMs = 10_000;
const slowSyncMs = 300;
/** The end of each minute, in which the latency is measured. */
const calmMs = 15_000;
const recoveryMs = 120_000;
/** By how much the median of the last quarter may exceed that of the second. */
const growthMax = { resource: 1.15, latency: 2 };

const dice = new Dice(seed);
const disks = SlowDisks.build();
const env = {
  QUORUMQ_RETENTION_DONE_SECONDS: "300",
  QUORUMQ_RETENTION_FAILED_SECONDS: "300",
};
const cluster = await Cluster.start({
  shards: 4,
  proxies: true,
  env,
  envOf: (id) => disks.env(id),
});
const load = new Load(cluster.nodes.map(({ url }) => url));
const failures: string[] = [];
const series = new Map<string, number[]>();

/** Each begins a fault on a node, and returns how to end it. */
type Fault = (node: ClusterNode) => Promise<() => unknown>;

const interruptions: Readonly<Record<string, Fault>> = {
  async pause({ server }) {
    server?.signal("SIGSTOP");
    return () => server?.signal("SIGCONT");
  },
  async partition(node) {
    for (const other of cluster.nodes) if (other !== node) part(cluster, node, other);
    return () => healAll(cluster);
  },
  async "slow disk"(node) {
    disks.slow(node, slowSyncMs);
    return () => disks.slow(node, 0);
  },
};

const restarts: Readonly<Record<string, Fault>> = {
  async kill(node) {
    await node.kill();
    return () => node.launch();
  },
  async restart(node) {
    const code = await node.end("SIGTERM");
    if (code !== 0) failures.push(`${node.id} exited with ${code} after SIGTERM`);
    return () => node.launch();
  },
  async "lost disk"(node) {
    await node.kill();
    node.wipe();
    return () => node.launch({ QUORUMQ_REJOIN: "true" });
  },
};

async function isReady({ url }: ClusterNode): Promise<boolean> {
  const response = await fetch(`${url}/readyz`).catch(() => null);
  await response?.text();
  return response?.ok === true;
}

/** Injects a fault, and waits until all nodes are ready again. @returns a description */
async function inject(): Promise<string> {
  const isRestart = dice.chance(0.5);
  const node = dice.pick(cluster.nodes.slice(isRestart ? 1 : 0));
  const [name, begin] = dice.pick(Object.entries(isRestart ? restarts : interruptions));
  const end = await begin(node);
  await sleep(faultMs);
  await end();
  const startMs = performance.now();
  const allReady = async () => (await Promise.all(cluster.nodes.map(isReady))).every(Boolean);
  await cluster.until(`ready after ${name}`, async () => (await allReady()) || null, recoveryMs);
  return `${name} ${node.id}, ready in ${((performance.now() - startMs) / 1000).toFixed(1)} s`;
}

function quantile(numbers: readonly number[], q: number): number {
  return numbers.toSorted((a, b) => a - b)[Math.floor(q * (numbers.length - 1))] ?? Number.NaN;
}

/** LevelDB deletes files at any time, also between the listing and the `stat`. */
function diskBytes(path: string): number {
  return readdirSync(path, { recursive: true, encoding: "utf8" })
    .map((name) => statSync(join(path, name), { throwIfNoEntry: false })?.size ?? 0)
    .reduce((sum, size) => sum + size, 0);
}

function sample(): Record<string, number> {
  const figures: Record<string, number> = {
    "latency p50 ms": quantile(load.latenciesMs, 0.5),
    "latency p99 ms": quantile(load.latenciesMs, 0.99),
  };
  for (const { id, path, server } of cluster.nodes) {
    const status = readFileSync(`/proc/${server?.pid}/status`, "utf8");
    figures[`${id} memory MiB`] = Number(/VmRSS:\s*(\d+)/.exec(status)?.[1]) / 1024;
    figures[`${id} disk MiB`] = diskBytes(path) / 2 ** 20;
    figures[`${id} descriptors`] = readdirSync(`/proc/${server?.pid}/fd`).length;
  }
  return figures;
}

async function run(): Promise<void> {
  await load.start(rate);
  const sampled = new Set<unknown>();
  for (let minute = 1; minute <= minutes; minute++) {
    const earliestCalm = sleep(60_000 - calmMs);
    const fault = await inject();
    await earliestCalm;
    load.latenciesMs.length = 0;
    await sleep(calmMs);
    const figures = Object.entries(sample());
    // The memory of a new process rises for ten minutes, so a node that restarts is compared at equal ages.
    const older = cluster.nodes
      .filter(({ id, server }) => id !== "n1" && sampled.has(server))
      .map(({ id }) => `${id} memory MiB`);
    for (const { server } of cluster.nodes) sampled.add(server);
    for (const [name, value] of figures)
      if (!older.includes(name)) series.set(name, [...(series.get(name) ?? []), value]);
    if (minute === 1) console.log(`seed ${seed}; ${figures.map(([name]) => name).join(", ")}`);
    const row = figures.map(([, value]) => value.toFixed(0)).join(" ");
    console.log(`minute ${minute}: ${row}; ${load.pending.size} pending; ${fault}`);
    if (failures.length + load.errors.length > 0) throw new Error(`stopped in minute ${minute}`);
  }
  await load.stopProducing();
  await cluster.until("all tasks run", async () => load.pending.size === 0 || null, recoveryMs);
}

function checkGrowth(name: string, numbers: readonly number[]): void {
  if (numbers.length < 4) {
    console.log(`${name}: not judged, because the run is too short`);
    return;
  }
  const quarter = numbers.length / 4;
  const medians = [0, 1, 2, 3].map((n) =>
    quantile(numbers.slice(n * quarter, (n + 1) * quarter), 0.5),
  );
  const text = `${name} by quarter: ${medians.map((median) => median.toFixed(0)).join(", ")}`;
  console.log(text);
  const max = name.startsWith("latency") ? growthMax.latency : growthMax.resource;
  if (!((medians[3] ?? 0) <= max * (medians[1] ?? 0))) failures.push(`grows: ${text}`);
}

try {
  await run();
  for (const [name, numbers] of series) checkGrowth(name, numbers);
} catch (error) {
  failures.push(`${error}; ${load.pending.size} tasks have not run`);
}
failures.push(...new Set(load.errors));
if (failures.length > 0) {
  const folder = mkdtempSync("/var/tmp/quorumq-soak-");
  for (const { id, log } of cluster.nodes) writeFileSync(join(folder, `${id}.log`), log);
  writeFileSync(join(folder, "cluster.txt"), await cluster.describe());
  console.log(`the logs: ${folder}`);
}
await Promise.all([load.close(), cluster.stop()]);
disks.remove();
console.log(`${load.created} tasks`);
for (const failure of failures) console.log(`failed: ${failure}`);
console.log(`${Number(failures.length === 0)} passed, ${failures.length} failed, 0 skipped`);
process.exitCode = failures.length > 0 ? 1 : 0;
