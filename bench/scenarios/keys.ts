/**
 * Measures the overhead of keys and limits. Several queues are filled to the same length. An SDK
 * worker then drains them in interleaved slices, so that changes in machine speed affect all
 * equally.
 *
 * The tasks of a frame normally share a row in the store, but tasks with different keys cannot. The
 * queue with one key per task is therefore compared with two single-key queues: one filled a task
 * at a time, and one filled in batches.
 */

import type { createClient } from "../../src/clients/typescript/index.ts";
import type { createProducerStream } from "../../src/clients/typescript/producer/producer-stream.ts";
import { UsageSampler } from "../measure/process-usage.ts";
import { type Measurement, median } from "../measurement.ts";
import type { NodeProcess } from "../node-process.ts";
import { distFolder } from "../paths.ts";
import { type BenchContext, durabilityText, withNode } from "./scenario.ts";

interface Client {
  readonly createProducerStream: typeof createProducerStream;
  readonly createClient: typeof createClient;
}

interface FillPattern {
  /** Tasks per frame. */
  readonly size: number;
  /** Number of keys, assigned to the frames round robin. 0 means no key. */
  readonly keys: number;
}

const batch = 128;
const tasks = 800 * batch;
const slices = 12;
/** Claims per slice, for full batches and for single tasks. */
const claims = { batch: 50, single: 200 };
const framesInFlight = 64;
const MiB = 1024 * 1024;

const queues = {
  plain: { size: batch, keys: 0 },
  limited: { size: batch, keys: 100 },
  oneKeyInBatches: { size: batch, keys: 1 },
  oneKey: { size: 1, keys: 1 },
  manyKeys: { size: 1, keys: tasks },
} as const satisfies Record<string, FillPattern>;

export async function* keys(context: BenchContext): AsyncGenerator<Measurement> {
  const client = (await import(new URL("client/index.js", distFolder).href)) as Client;
  yield await withNode(context, {}, (node) => measure(context, node, client));
}

async function measure(
  context: BenchContext,
  node: NodeProcess,
  client: Client,
): Promise<Measurement> {
  await node.put("/v1/limits/wide", `{"concurrency":100000}`);
  await node.put("/v1/queues/limited", `{"limits":["wide"]}`);
  const usage = new UsageSampler(node.pid);
  for (const [queue, pattern] of Object.entries(queues)) await fill(node, client, queue, pattern);
  const rounds: Record<string, number>[] = [];
  for (let i = 0; i < slices; i++) {
    const rates: Record<string, number> = {};
    for (const queue of Object.keys(queues)) {
      rates[queue] = await work(node, client, { queue, size: batch, claims: claims.batch });
      rates[`${queue}Single`] = await work(node, client, { queue, size: 1, claims: claims.single });
    }
    rounds.push(rates);
  }
  const medians = Object.keys(rounds[0] ?? {}).map((name) => [
    name,
    median(rounds.map((rates) => rates[name] ?? 0)),
  ]);
  const bar = (what: string, name: string, base: string) => {
    const value = median(rounds.map((rates) => (100 * (rates[name] ?? 0)) / (rates[base] ?? 0)));
    return { what, value, limit: 50, direction: "at least", unit: "%" } as const;
  };
  return {
    scenario: "keys",
    label: `${tasks} tasks per queue`,
    durability: durabilityText(context),
    figures: { ...Object.fromEntries(medians), memoryMiB: usage.stop().rssMax / MiB },
    bars: [
      bar("unique keys vs. one key, claims of 1", "manyKeysSingle", "oneKeyInBatchesSingle"),
      bar("unique keys vs. one key, claims of 128, filled singly", "manyKeys", "oneKey"),
      bar("unique keys vs. one key filled in batches", "manyKeys", "oneKeyInBatches"),
      bar("a limit and 100 keys vs. neither, claims of 128", "limited", "plain"),
    ],
    problems: [],
    configuration: { tasks, batch, slices },
  };
}

async function fill(
  node: NodeProcess,
  client: Client,
  queue: string,
  { size, keys }: FillPattern,
): Promise<void> {
  const { grpc: endpoints, token } = node.target;
  const stream = client.createProducerStream({ endpoints, token, window: framesInFlight });
  const payloads = new Array<Buffer>(size).fill(Buffer.from("12345"));
  const send = (frame: number) =>
    new Promise<void>((resolve, reject) => {
      const options = stream.encodeOptions(
        queue,
        keys > 0 ? { fairnessKey: `k${frame % keys}` } : {},
      );
      stream.sendBatch(options, payloads, (outcome) => {
        if (outcome.kind === "acked" && outcome.acks.areAllOk) resolve();
        else reject(new Error(`tasks of ${queue} were rejected`));
      });
    });
  let next = 0;
  const sendSome = async (): Promise<void> => {
    while (next < tasks / size) await send(next++);
  };
  await Promise.all(Array.from({ length: framesInFlight }, sendSome));
  await stream.close();
}

/** Runs one worker and returns its tasks per second, timed from its first task. */
function work(
  node: NodeProcess,
  client: Client,
  {
    queue,
    size,
    claims,
  }: { readonly queue: string; readonly size: number; readonly claims: number },
): Promise<number> {
  const { grpc: endpoints, token } = node.target;
  let done = 0;
  let fromMs = 0;
  return new Promise((resolve, reject) => {
    const handler = (): void => {
      if (done === 0) fromMs = performance.now();
      if (done++ !== size * claims) return;
      const rate = (size * claims * 1000) / (performance.now() - fromMs);
      worker.stop().then(() => resolve(rate), reject);
    };
    const worker = client
      .createClient({ grpc: endpoints, token })
      .createWorker({ queues: [queue], concurrency: size, claimSize: size, handler });
    worker.start().catch(reject);
  });
}
