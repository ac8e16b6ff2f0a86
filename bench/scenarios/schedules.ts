/** Measures bursts of many schedules that are due at the same time. */
import type { createClient } from "../../src/clients/typescript/index.ts";
import { sleep } from "../measure/sleep.ts";
import { type Measurement, median } from "../measurement.ts";
import type { NodeProcess } from "../node-process.ts";
import { distFolder } from "../paths.ts";
import { type BenchContext, durabilityText, withNode } from "./scenario.ts";

interface Client {
  readonly createClient: typeof createClient;
}

/** Number of schedules per burst. */
const schedules = 10_000;
const setters = 32;
/** Time from creating the first schedule to the first burst. */
const leadMs = 20_000;
const everyMs = 5_000;
/**
 * Number of measured bursts, once all schedules exist. With fewer, two garbage collections dominate
 * the p99.
 */
const bursts = 10;
const cooldownMs = 3_000;
/** Number of other clients that create tasks sequentially, and their pause between creates. */
const others = 4;
const pauseMs = 4;

export async function* schedulesDue(context: BenchContext): AsyncGenerator<Measurement> {
  const client = (await import(new URL("client/index.js", distFolder).href)) as Client;
  yield await withNode(context, {}, (node) => dueAtOnce(context, node, client));
}

interface Create {
  readonly atMs: number;
  readonly tookMs: number;
}

/** Fires 10,000 schedules at once, repeatedly, while other clients create tasks. */
async function dueAtOnce(
  context: BenchContext,
  node: NodeProcess,
  client: Client,
): Promise<Measurement> {
  const startMs = Date.now() + leadMs;
  await setSchedules(node, startMs);
  const missed = Math.ceil((Date.now() + cooldownMs - startMs) / everyMs);
  const firstMs = startMs + everyMs * Math.max(0, missed);
  const endMs = firstMs + (bursts - 1) * everyMs + cooldownMs;
  const creating = Array.from({ length: others }, () => createUntil(endMs, node, client));
  const creates = (await Promise.all(creating)).flat();
  const lastMs = await lastCreated(node, firstMs);
  const isDuring = ({ atMs }: Create) => {
    const last = lastMs.get(firstMs + Math.floor((atMs - firstMs) / everyMs) * everyMs);
    return last !== undefined && atMs <= last;
  };
  const during = creates.filter(isDuring).map(({ tookMs }) => tookMs);
  const rest = creates.filter((create) => !isDuring(create)).map(({ tookMs }) => tookMs);
  const first = creates.filter((create) => isDuring(create) && create.atMs < firstMs + everyMs);
  const took = [...lastMs].map(([dueMs, last]) => last - dueMs);
  const ratio = percentile(during, 0.99) / percentile(rest, 0.99);
  return {
    scenario: "schedules",
    label: `${schedules} schedules due at once`,
    durability: durabilityText(context),
    figures: {
      lastTaskMs: median(took),
      lastTaskMsMax: Math.max(...took),
      createP50OtherwiseMs: median(rest),
      createP50DuringMs: median(during),
      createP99OtherwiseMs: percentile(rest, 0.99),
      createP99DuringMs: percentile(during, 0.99),
      // The first burst includes JIT compilation of the schedule code.
      createP99FirstMomentMs: percentile(
        first.map(({ tookMs }) => tookMs),
        0.99,
      ),
      createsDuring: during.length,
    },
    bars: [
      { what: "last task", value: median(took), limit: 1000, direction: "at most", unit: "ms" },
      { what: "p99 of other clients", value: ratio, limit: 2, direction: "at most", unit: "times" },
    ],
    problems: [],
    configuration: { schedules, moments: bursts, others },
  };
}

async function setSchedules(node: NodeProcess, startMs: number): Promise<void> {
  const rule = `"everySeconds":${everyMs / 1000},"startAt":"${new Date(startMs).toISOString()}"`;
  const body = `{"queue":"due","payload":{},${rule}}`;
  let next = 0;
  const setSome = async (): Promise<void> => {
    while (next < schedules) await node.put(`/v1/schedules/s${next++}`, body);
  };
  await Promise.all(Array.from({ length: setters }, setSome));
}

async function createUntil(endMs: number, node: NodeProcess, client: Client): Promise<Create[]> {
  const { grpc: endpoints, token } = node.target;
  const producer = client.createClient({ grpc: endpoints, token });
  const creates: Create[] = [];
  for (let atMs = Date.now(); atMs < endMs; atMs = Date.now()) {
    const from = performance.now();
    await producer.tasks.enqueue("bystander", {});
    creates.push({ atMs, tookMs: performance.now() - from });
    await sleep(pauseMs);
  }
  await producer.close();
  return creates;
}

/**
 * Returns the creation time of the last task of each burst from `firstMs` on, keyed by due time.
 * All times are Unix ms.
 */
async function lastCreated(node: NodeProcess, firstMs: number): Promise<Map<number, number>> {
  const last = new Map<number, number>();
  let found = 0;
  for (let cursor = ""; ;) {
    const page = JSON.parse(await node.get(`/v1/tasks?queue=due&limit=1000${cursor}`)) as {
      readonly tasks: readonly { readonly createdAt: string; readonly scheduledAt: string }[];
      readonly cursor?: string;
    };
    for (const { createdAt, scheduledAt } of page.tasks) {
      const dueMs = Date.parse(scheduledAt);
      // Later bursts may fire while the pages are being read.
      if (dueMs < firstMs || dueMs >= firstMs + bursts * everyMs) continue;
      found++;
      last.set(dueMs, Math.max(last.get(dueMs) ?? 0, Date.parse(createdAt)));
    }
    if (page.cursor === undefined) break;
    cursor = `&cursor=${page.cursor}`;
  }
  if (found !== schedules * bursts) throw new Error(`${found} tasks for ${bursts} bursts`);
  return last;
}

function percentile(values: readonly number[], q: number): number {
  const sorted = [...values].sort((a, b) => a - b);
  return sorted[Math.floor(sorted.length * q)] ?? Number.NaN;
}
