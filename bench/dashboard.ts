/**
 * Measures the overhead of open dashboard pages in Chromium.
 *
 *   npx tsx bench/dashboard.ts memory [minutes]   page and node memory under a steady load
 *   npx tsx bench/dashboard.ts rate [slices]      full load, with and without page requests
 *
 * Requires a build (`npm run build`), `npm -C bench run setup` and Chromium.
 */
import { readFileSync } from "node:fs";
import { Agent, get } from "node:http";
import type { Browser, Page } from "playwright-core";
import { type Client, createClient } from "../src/clients/typescript/index.ts";
import { parseProcStatus } from "../src/common/platform/process-metrics.ts";
import { openBrowser, openPages } from "./browser.ts";
import { buildLoad } from "./load-build.ts";
import { runLoad } from "./load-process.ts";
import { cpuMs } from "./measure/process-usage.ts";
import { sleep } from "./measure/sleep.ts";
import { mean, median } from "./measurement.ts";
import { NodeProcess } from "./node-process.ts";
import { batchPlan, queue } from "./plans.ts";

/** Batch size of the steady load and the pause after each batch: about 300 tasks per second. */
const steady = { tasks: 75, pauseMs: 250 };
/** Interval between progress reports of the long-running task. */
const progressMs = 1_000;
/** Duration of a `rate` slice, and the unmeasured time at its start. */
const sliceMs = 10_000;
const settleMs = 1_000;
/** How long the requests of the open pages are recorded. */
const recordMs = 8_000;
const megabyte = 1024 * 1024;

/** Returns a page's heap size after a full garbage collection, and its DOM node count. */
async function heapOf(page: Page): Promise<{ readonly bytes: number; readonly nodes: number }> {
  const session = await page.context().newCDPSession(page);
  await session.send("HeapProfiler.collectGarbage");
  const { usedSize } = await session.send("Runtime.getHeapUsage");
  const { nodes } = await session.send("Memory.getDOMCounters");
  await session.detach();
  return { bytes: usedSize, nodes };
}

function residentBytes(pid: number): number {
  const { anonymous, shared } = parseProcStatus(readFileSync(`/proc/${pid}/status`, "latin1"));
  return anonymous + shared;
}

/** Repeats a step until stopped. Failures, which a busy machine can cause, are only logged. */
async function repeat(stop: AbortSignal, step: (n: number) => Promise<unknown>): Promise<void> {
  for (let n = 0; !stop.aborted; n++) {
    await step(n).catch((error: Error) => {
      console.log(`load: ${error.message}`);
      return sleep(steady.pauseMs);
    });
  }
}

function produce(client: Client, stop: AbortSignal): Promise<void> {
  return repeat(stop, async (n) => {
    const tasks = Array.from({ length: steady.tasks }, (_, i) => ({
      queue: `load-${i % 5}`,
      payload: { order: n * steady.tasks + i, to: "ada@example.org" },
    }));
    await client.tasks.enqueueMany(tasks);
    await sleep(steady.pauseMs);
  });
}

function work(client: Client, stop: AbortSignal): Promise<void> {
  const queues = Array.from({ length: 5 }, (_, i) => `load-${i}`);
  return repeat(stop, async () => {
    const tasks = await client.workers.claimMany({ queues, count: 100, waitSeconds: 1 });
    if (tasks.length === 0) return;
    const results = tasks.map(({ id, leaseToken }, i) => {
      const failure = i % 50 === 0 ? { state: "failed" as const, error: "no such order" } : null;
      return {
        taskId: id,
        leaseToken,
        ...(failure ?? { state: "completed" as const, result: i }),
      };
    });
    await client.workers.settleMany(results);
  });
}

/** Starts a task that runs until stopped and reports progress. Returns its ID. */
async function runLong(client: Client, stop: AbortSignal): Promise<string> {
  const { id } = await client.tasks.enqueue("film", { source: "launch.mov" });
  const task = await client.workers.claim({ queues: ["film"], leaseSeconds: 600 });
  if (task === null) throw new Error("the long-running task could not be claimed");
  const { leaseToken } = task;
  void repeat(stop, async (n) => {
    const report = { progress: (n % 1000) / 1000, progressText: `frame ${n}`, log: [`frame ${n}`] };
    await client.workers.heartbeat(id, { leaseToken, extendSeconds: 600, ...report });
    await sleep(progressMs);
  });
  return id;
}

/** Returns the least-squares slope of the values, per step. */
function slopeOf(values: readonly number[]): number {
  const middle = (values.length - 1) / 2;
  const average = mean(values);
  let numerator = 0;
  let denominator = 0;
  for (const [i, value] of values.entries()) {
    numerator += (i - middle) * (value - average);
    denominator += (i - middle) ** 2;
  }
  return denominator === 0 ? 0 : numerator / denominator;
}

async function memory(node: NodeProcess, browser: Browser, minutes: number): Promise<void> {
  const client = createClient(node.target.http, { transport: "http", token: node.target.token });
  const stop = new AbortController();
  // Keep finished tasks for only a minute. With the default retention they would fill the node.
  for (let i = 0; i < 5; i++) {
    await client.queues.set(`load-${i}`, { doneRetentionSeconds: 60 });
  }
  const loads = [produce(client, stop.signal), work(client, stop.signal)];
  const id = await runLong(client, stop.signal);
  const paths = ["", "#/queues/load-1", `#/tasks/${id}`];
  const pages = await openPages(browser, node, paths);
  const rows: number[][] = [];
  console.log("minute, MB: node · overview · queue · task · DOM nodes per page");
  for (let minute = 0; minute <= minutes; minute++) {
    if (minute > 0) await sleep(60_000);
    const heaps = [];
    for (const page of pages) heaps.push(await heapOf(page));
    const row = [residentBytes(node.pid), ...heaps.map(({ bytes }) => bytes)];
    rows.push(row);
    const sizes = row.map((bytes) => (bytes / megabyte).toFixed(2)).join(" · ");
    console.log(`${minute}: ${sizes} · ${heaps.map(({ nodes }) => nodes).join(" ")}`);
  }
  stop.abort();
  await Promise.all(loads);
  // Skip the first quarter, while caches and compiled code are still growing.
  const settled = rows.slice(Math.floor(rows.length / 4));
  for (const [i, name] of ["node", "overview", "queue", "task"].entries()) {
    const values = settled.map((row) => row[i] as number);
    const perHour = (slopeOf(values) * 60) / megabyte;
    const level = median(values) / megabyte;
    console.log(`${name}: ${level.toFixed(1)} MB, ${perHour.toFixed(2)} MB per hour`);
  }
}

interface RecordedRequest {
  /** Time since the start of the recording. */
  readonly atMs: number;
  readonly url: string;
}

/** Records the requests that the overview page and a queue page send while open. */
async function recordRequests(
  browser: Browser,
  node: NodeProcess,
): Promise<readonly RecordedRequest[]> {
  const client = createClient(node.target.http, { transport: "http", token: node.target.token });
  await client.tasks.enqueue(queue, {});
  const pages = await openPages(browser, node, ["", `#/queues/${queue}`]);
  await sleep(settleMs);
  const fromMs = performance.now();
  const sent: RecordedRequest[] = [];
  for (const page of pages) {
    page.on("request", (request) => {
      sent.push({ atMs: performance.now() - fromMs, url: request.url() });
    });
  }
  await sleep(recordMs);
  await pages[0]?.context().close();
  return sent;
}

/** Replays the requests in a loop, with their recorded timing. */
async function replay(
  sent: readonly RecordedRequest[],
  token: string,
  untilMs: number,
): Promise<void> {
  const agent = new Agent({ keepAlive: true });
  const headers = {
    authorization: `Bearer ${token}`,
    "quorumq-forward": "yes",
    "accept-encoding": "gzip, deflate, br, zstd",
  };
  for (let fromMs = performance.now(); fromMs < untilMs; fromMs += recordMs) {
    for (const { atMs, url } of sent) {
      await sleep(Math.max(0, fromMs + atMs - performance.now()));
      if (performance.now() > untilMs) break;
      get(url, { agent, headers }, (response) => response.resume());
    }
  }
  agent.destroy();
}

/**
 * Measures throughput with and without page requests. The browser would compete with the node and
 * the load generator for CPU, so it is closed first and its requests are replayed.
 */
async function rate(node: NodeProcess, browser: Browser, slices: number): Promise<void> {
  buildLoad();
  const sent = await recordRequests(browser, node);
  await browser.close();
  console.log(`two open pages: ${((sent.length * 1000) / recordMs).toFixed(1)} requests/s`);
  const shape = { warmupMs: 15_000, measureMs: slices * sliceMs, payloadBytes: 14 };
  let begin = (): void => undefined;
  const measuring = new Promise<void>((resolve) => {
    begin = resolve;
  });
  const load = runLoad(batchPlan(node.target, shape), {
    serverPid: node.pid,
    execArgv: [],
    measuring: begin,
  });
  await measuring;
  const cpu: number[] = [];
  for (let slice = 0; slice < slices; slice++) {
    const endsMs = performance.now() + sliceMs;
    const isOpen = slice % 2 === 1;
    const replaying = isOpen ? replay(sent, node.target.token, endsMs) : sleep(sliceMs);
    await sleep(settleMs);
    const before = cpuMs(node.pid);
    const fromMs = performance.now();
    await sleep(endsMs - fromMs - 200);
    cpu.push((cpuMs(node.pid) - before) / (performance.now() - fromMs));
    await replaying;
  }
  const { cyclesPerSecond } = await load;
  const perSlice = cpu.map((_, i) => {
    const from = (i * sliceMs + settleMs) / 1000;
    return mean(cyclesPerSecond.slice(from, ((i + 1) * sliceMs) / 1000));
  });
  const costs = cpu.map((share, i) => (share * 1e6) / (perSlice[i] as number));
  console.log(`cycles/s by slice: ${perSlice.map(Math.round).join(" ")}`);
  console.log(`node CPU, µs per cycle: ${costs.map((cost) => cost.toFixed(2)).join(" ")}`);
  const share = (values: readonly number[]) => ratioToNeighbors(values).toFixed(3);
  console.log(`with pages / without: rate ${share(perSlice)}, node CPU per cycle ${share(costs)}`);
}

/**
 * Returns the median ratio of each slice with pages to the mean of its two neighbors, which cancels
 * out drift in machine speed.
 */
function ratioToNeighbors(values: readonly number[]): number {
  const ratios = values.flatMap((value, i) => {
    const [before, after] = [values[i - 1], values[i + 1]];
    if (i % 2 === 0 || before === undefined || after === undefined) return [];
    return [(2 * value) / (before + after)];
  });
  return median(ratios);
}

const [mode, argument] = process.argv.slice(2);
if (mode !== "memory" && mode !== "rate") {
  console.error("usage: npx tsx bench/dashboard.ts memory [minutes] | rate [slices]");
  process.exit(64);
}
const node = await NodeProcess.start({ folder: "/var/tmp", env: {}, execArgv: [] });
const browser = await openBrowser();
try {
  if (mode === "memory") await memory(node, browser, Number(argument ?? 60));
  else await rate(node, browser, Number(argument ?? 11));
} finally {
  await browser.close();
  await node.stop();
}
process.exit();
