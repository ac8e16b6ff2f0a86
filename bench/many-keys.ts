/**
 * `npm -C bench run keys`: fills a queue with tasks that each have a key of their own, kills and restarts
 * the node, and works the tasks off. The node runs under a memory limit throughout. The exit code is
 * 1 unless every task ran exactly once.
 */
import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { parseArgs } from "node:util";
import type * as Sdk from "../src/clients/typescript/index.ts";
import { freePort } from "./free-port.ts";
import { UsageSampler } from "./measure/process-usage.ts";
import { sleep } from "./measure/sleep.ts";
import { NodeProcess } from "./node-process.ts";
import { distFolder } from "./paths.ts";

const MiB = 1024 * 1024;
const queue = "mail";
const batch = 1000;
const batchesInFlight = 2;
/** The run fails if no task is worked off for this long. */
const stallMs = 120_000;

/** For each `--queue`: the queue's settings, and those of its limit. */
const kinds: Record<string, { readonly settings: object; readonly limit?: object }> = {
  plain: { settings: {} },
  ordered: { settings: { ordered: true } },
  concurrency: { settings: { limits: ["customers"] }, limit: { keyConcurrency: 1 } },
  rate: { settings: { limits: ["customers"] }, limit: { keyRate: 1, keyPeriodSeconds: 3600 } },
};

const { values } = parseArgs({
  options: {
    tasks: { type: "string", default: "5000000" },
    memory: { type: "string", default: "512" },
    shards: { type: "string", default: "1" },
    queue: { type: "string", default: "plain" },
    dir: { type: "string", default: tmpdir() },
  },
});
const tasks = Number(values.tasks);
const memoryMiB = Number(values.memory);
const sdk = (await import(new URL("client/index.js", distFolder).href)) as typeof Sdk;

/** Creates a child of this process's memory cgroup (v1 or v2); null if that is not permitted. */
function createCgroup(): string | null {
  try {
    const own = readFileSync("/proc/self/cgroup", "utf8");
    const v1 = /^\d+:memory:(.*)$/m.exec(own)?.[1];
    const parent = v1 === undefined ? (/^0::(.*)$/m.exec(own)?.[1] ?? "") : `/memory${v1}`;
    const path = `/sys/fs/cgroup${parent}/quorumq-${process.pid}`;
    mkdirSync(path);
    const file = `${path}/${v1 === undefined ? "memory.max" : "memory.limit_in_bytes"}`;
    if (!existsSync(file)) rmdirSync(path);
    writeFileSync(file, String(memoryMiB * MiB));
    return path;
  } catch {
    return null;
  }
}

/** Runs a phase, and prints its progress, its rate and the node's peak memory. */
async function measure(
  name: string,
  node: NodeProcess,
  metricsUrl: string,
  run: (count: (tasks: number) => void) => Promise<void>,
): Promise<void> {
  const usage = new UsageSampler(node.pid);
  const fromMs = performance.now();
  let [done, heapMax, printed] = [0, 0, 0];
  const rate = () => Math.round((done * 1000) / (performance.now() - fromMs));
  const timer = setInterval(async () => {
    const text = await fetch(metricsUrl)
      .then((response) => response.text())
      .catch(() => "");
    const heap = Math.round(
      Number(/^quorumq_process_heap_bytes\S* (\S+)/m.exec(text)?.[1] ?? 0) / MiB,
    );
    heapMax = Math.max(heapMax, heap);
    if (done < printed + tasks / 10) return;
    printed = done;
    console.log(`  ${done} tasks, ${rate()}/s, heap ${heap} MiB`);
  }, 500);
  try {
    await run((count) => {
      done += count;
    });
  } finally {
    clearInterval(timer);
    const rss = Math.round(usage.stop().rssMax / MiB);
    console.log(
      `${name}: ${done} tasks, ${rate()}/s, peak heap ${heapMax} MiB, peak RSS ${rss} MiB`,
    );
  }
}

/** Scatters the keys over the key space, as customer ids would be. */
const keyOf = (n: number) => `customer-${(Math.imul(n, 0x9e37_79b1) >>> 0).toString(16)}-${n}`;

async function fill({ target }: NodeProcess, count: (tasks: number) => void): Promise<void> {
  const producer = sdk.createClient({ grpc: target.grpc, token: target.token });
  let next = 0;
  const send = async () => {
    while (next < tasks) {
      const length = Math.min(batch, tasks - next);
      const from = next;
      next += length;
      const some = Array.from({ length }, (_, i) => ({
        queue,
        payload: from + i,
        fairnessKey: keyOf(from + i),
      }));
      const failed = (await producer.tasks.enqueueMany(some)).find((outcome) => "error" in outcome);
      if (failed) throw new Error("a task was not created", { cause: failed });
      count(length);
    }
  };
  try {
    await Promise.all(Array.from({ length: batchesInFlight }, send));
  } finally {
    await producer.close();
  }
}

async function drain(node: NodeProcess, count: (tasks: number) => void): Promise<void> {
  const runs = new Uint8Array(tasks);
  let [distinct, repeated, lastMs] = [0, 0, performance.now()];
  const handler = ({ payload }: { readonly payload: unknown }): void => {
    if (runs[payload as number] === 0) distinct++;
    else repeated++;
    runs[payload as number] = 1;
    lastMs = performance.now();
    count(1);
  };
  const { grpc: endpoints, token } = node.target;
  const options = { queues: [queue], concurrency: 512, claimSize: 128, handler };
  const worker = sdk.createClient({ grpc: endpoints, token }).createWorker(options);
  await worker.start();
  while (distinct < tasks && node.exitError === null && performance.now() - lastMs < stallMs)
    await sleep(100);
  await worker.stop();
  const { ready, delayed, leased, failed } = JSON.parse(
    await node.get(`/v1/queues/${queue}/stats`),
  );
  const left = ready + delayed + leased + failed;
  if (distinct === tasks && repeated + left === 0) return;
  throw new Error(`${tasks - distinct} tasks never ran, ${repeated} ran again, ${left} are left`);
}

async function main(): Promise<void> {
  const kind = kinds[values.queue];
  if (!kind) throw new Error(`--queue must be one of ${Object.keys(kinds).join(", ")}`);
  const cgroup = createCgroup();
  // In a container, Node.js bounds the heap at about half of the memory limit.
  const execArgv = cgroup ? [] : [`--max-old-space-size=${memoryMiB / 2}`];
  console.log(cgroup ? `a cgroup of ${memoryMiB} MiB` : `no cgroup: ${execArgv[0]}`);
  const metrics = `127.0.0.1:${await freePort()}`;
  const env = { METRICS_ADDR: metrics, QUORUMQ_STORAGE_NUM_SHARDS: values.shards };
  const node = await NodeProcess.prepare({
    folder: values.dir,
    env,
    execArgv,
    ...(cgroup && { cgroup }),
  });
  try {
    await node.launch();
    if (kind.limit) await node.put("/v1/limits/customers", JSON.stringify(kind.limit));
    if (values.queue !== "plain")
      await node.put(`/v1/queues/${queue}`, JSON.stringify(kind.settings));
    await measure("created", node, `http://${metrics}/metrics`, (count) => fill(node, count));
    await node.kill();
    const restartMs = Math.round(await node.launch());
    console.log(
      `restart after kill -9: ${restartMs} ms, ${Math.round(node.diskBytes() / MiB)} MiB on disk`,
    );
    await measure("worked off", node, `http://${metrics}/metrics`, (count) => drain(node, count));
    console.log("every task ran exactly once");
  } finally {
    if (node.exitError !== null) console.error(node.exitError);
    await node.stop();
    if (cgroup) rmdirSync(cgroup);
  }
}

await main();
