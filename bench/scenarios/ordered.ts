/**
 * Measures the cost of strict order per key. The same queue is alternately ordered and unordered. In
 * each slice it is filled with tasks of 1,000 keys, and then drained by an SDK worker.
 */
import type { createClient } from "../../src/clients/typescript/index.ts";
import { type Measurement, median } from "../measurement.ts";
import type { NodeProcess } from "../node-process.ts";
import { distFolder } from "../paths.ts";
import { type BenchContext, durabilityText, withNode } from "./scenario.ts";

interface Client {
  readonly createClient: typeof createClient;
}

const queue = "ledger";
const keys = 1000;
const batch = 128;

export async function* ordered(context: BenchContext): AsyncGenerator<Measurement> {
  const client = (await import(new URL("client/index.js", distFolder).href)) as Client;
  const env = { QUORUMQ_STORAGE_NUM_SHARDS: "4" };
  yield await withNode(context, env, (node) => measure(context, node, client));
}

async function measure(
  context: BenchContext,
  node: NodeProcess,
  client: Client,
): Promise<Measurement> {
  const [slices, tasksPerKey] = context.options.isQuick ? [2, 4] : [7, 20];
  const tasks = keys * tasksPerKey;
  const slice = async (isOrdered: boolean) => {
    await node.put(`/v1/queues/${queue}`, `{"ordered":${isOrdered}}`);
    const fillMs = await timed(() => fill(node, client, tasksPerKey));
    const drainMs = await drain(node, client, tasks);
    return { drain: (1000 * tasks) / drainMs, cycle: (1000 * tasks) / (fillMs + drainMs) };
  };
  const rounds: Record<"on" | "off", Awaited<ReturnType<typeof slice>>>[] = [];
  for (let i = 0; i < slices; i++) rounds.push({ off: await slice(false), on: await slice(true) });
  const bar = (what: string, rate: "drain" | "cycle") => {
    const value = median(rounds.map(({ on, off }) => (100 * on[rate]) / off[rate]));
    return { what, value, limit: 50, direction: "at least", unit: "%" } as const;
  };
  return {
    scenario: "ordered",
    label: `${tasks} tasks of ${keys} keys per slice, 4 shards`,
    durability: durabilityText(context),
    figures: {
      orderedPerSecond: median(rounds.map(({ on }) => on.drain)),
      unorderedPerSecond: median(rounds.map(({ off }) => off.drain)),
    },
    bars: [
      bar("ordered vs. unordered, draining", "drain"),
      bar("ordered vs. unordered, filling and draining", "cycle"),
    ],
    problems: [],
    configuration: { keys, tasksPerKey, batch, slices },
  };
}

async function timed(work: () => Promise<void>): Promise<number> {
  const fromMs = performance.now();
  await work();
  return performance.now() - fromMs;
}

/** Creates one task per key at a time, as independent customers would. */
async function fill(node: NodeProcess, client: Client, tasksPerKey: number): Promise<void> {
  const { grpc: endpoints, token } = node.target;
  const producer = client.createClient({ grpc: endpoints, token, timeoutMs: 120_000 });
  for (let payload = 0; payload < tasksPerKey; payload++) {
    const items = Array.from({ length: keys }, (_, i) => ({
      queue,
      payload,
      fairnessKey: `k${i}`,
    }));
    const outcomes = await producer.tasks.enqueueMany(items);
    if (outcomes.some(({ kind }) => kind !== "created")) throw new Error("tasks were rejected");
  }
  await producer.close();
}

/** Returns the ms from the worker's first task to its last. */
function drain(node: NodeProcess, client: Client, tasks: number): Promise<number> {
  const { grpc: endpoints, token } = node.target;
  let done = 0;
  let fromMs = 0;
  return new Promise((resolve, reject) => {
    const handler = (): void => {
      if (done === 0) fromMs = performance.now();
      if (++done !== tasks) return;
      const ms = performance.now() - fromMs;
      worker.stop().then(() => resolve(ms), reject);
    };
    const worker = client
      .createClient({ grpc: endpoints, token })
      .createWorker({ queues: [queue], concurrency: 2 * batch, claimSize: batch, handler });
    worker.start().catch(reject);
  });
}
