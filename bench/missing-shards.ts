/**
 * `npm -C bench run missing-shards`: the p99 of creates for healthy shards while a third of the shards
 * are down, as a ratio to its usual value. It exits with 1 if a ratio is over 2.
 *
 * Three nodes hold one replica of each of six shards. One client creates tasks at a fixed rate, in all
 * shards, before and after a node is killed. A call with a key counts if its shard survives.
 */
import { parseArgs } from "node:util";
import { shardOfTaskId } from "../src/common/base/task/id.ts";
import { keyedTaskId } from "../src/server/router/keyed-ids.ts";
import { ClusterProcess } from "./cluster-process.ts";
import { importSdk } from "./load/sdk.ts";
import { sleep } from "./measure/sleep.ts";
import type { NodeProcess } from "./node-process.ts";

const { values } = parseArgs({
  options: {
    /** Calls per second, of which every second one has an idempotency key. */
    rate: { type: "string", default: "300" },
    /** For each transport: the warm-up, and each of the two measurements. */
    seconds: { type: "string", default: "8" },
    dir: { type: "string", default: "/var/tmp" },
  },
});
const shards = 6;
const ratioMax = 2;
const tickMs = 10;
const transports = ["grpc", "http"] as const;
const sdk = await importSdk();

const env = { QUORUMQ_STORAGE_NUM_SHARDS: `${shards}`, QUORUMQ_REPLICAS: "1" };
const cluster = await ClusterProcess.start({ folder: values.dir, env, execArgv: [] }, 3);
const [first, , victim] = cluster.nodes as [NodeProcess, NodeProcess, NodeProcess];
const { http, token } = first.target;
const admin = sdk.createClient(http, { token, transport: "http" });
let sequence = 0;

/** Returns the shards of the victim, once every node leads a third. */
async function doomedShards(): Promise<readonly number[]> {
  for (;;) {
    const { nodes } = await admin.cluster.getNodes();
    const isEven = nodes.every(({ shardsLed }) => shardsLed.length === shards / 3);
    if (isEven && (await admin.cluster.getPlacement()).isSettled) return nodes[2]?.shardsLed ?? [];
    await sleep(200);
  }
}

/** Returns the p99 in ms of the calls that need none of the doomed shards. */
async function measure(transport: (typeof transports)[number], doomed: readonly number[]) {
  const { tenant } = JSON.parse(await first.get("/v1/identity")) as { tenant: string };
  const client = sdk.createClient(http, { token, transport, timeoutMs: 5_000 });
  await client.tasks.enqueue("load", {});
  const latencies = { "without a key": [] as number[], "with a key": [] as number[] };
  const call = async (idempotencyKey: string | undefined) => {
    const startMs = performance.now();
    const created = client.tasks.enqueue("load", {}, { idempotencyKey });
    const id = idempotencyKey === undefined ? null : keyedTaskId(tenant, idempotencyKey);
    if (id && doomed.includes(shardOfTaskId(id, 0, shards))) return void created.catch(() => null);
    await created;
    latencies[id ? "with a key" : "without a key"].push(performance.now() - startMs);
  };
  const calls: Promise<void>[] = [];
  const startMs = performance.now();
  for (let ms = 0; ms < Number(values.seconds) * 1000; ms = performance.now() - startMs) {
    while (calls.length < (ms / 1000) * Number(values.rate)) {
      calls.push(call(++sequence % 2 === 0 ? `key-${sequence}` : undefined));
    }
    await sleep(tickMs);
  }
  await Promise.all(calls);
  await client.close();
  return Object.entries(latencies).map(([kind, all]) => {
    const p99 = all.sort((a, b) => a - b)[Math.floor(all.length * 0.99)] ?? 0;
    return { name: `${transport}, ${kind}`, p99 };
  });
}

async function measureAll(doomed: readonly number[]) {
  const results = [];
  for (const transport of transports) results.push(...(await measure(transport, doomed)));
  return results;
}

try {
  const doomed = await doomedShards();
  await measureAll(doomed);
  const usual = await measureAll(doomed);
  await victim.kill();
  await sleep(1_000);
  for (const [i, { name, p99 }] of (await measureAll(doomed)).entries()) {
    const usualMs = usual[i]?.p99 ?? 0;
    const ratio = p99 / usualMs;
    console.log(
      `${name}: p99 ${p99.toFixed(1)} ms, usually ${usualMs.toFixed(1)} ms, ratio ${ratio.toFixed(2)}`,
    );
    if (ratio > ratioMax) process.exitCode = 1;
  }
} finally {
  await cluster.stop();
}
