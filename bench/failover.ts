/**
 * `npm -C bench run failover`: runs three nodes with a backlog under full load. The leader is killed,
 * paused, partitioned, asked to transfer leadership, or restarted, and clients that try every node
 * measure the interruption (failover/modes.ts). Every acknowledged task must exist at the end.
 */
import { ClusterProcess } from "./cluster-process.ts";
import { Clients } from "./failover/clients.ts";
import {
  backlogQueue,
  baselineKey,
  type ModeName,
  modes,
  type Stalls,
  type TrialContext,
} from "./failover/modes.ts";
import { type FailoverOptions, parseFailoverOptions, usage } from "./failover/options.ts";
import { buildLoad } from "./load-build.ts";
import { type LoadOutcome, runLoad } from "./load-process.ts";
import { describeMachine } from "./measure/machine.ts";
import { mean, median } from "./measurement.ts";
import { batchPlan } from "./plans.ts";
import { formatMachine, formatRate, writeResults } from "./report.ts";

const backlog = 10_000;
/** Longer than any run. The load generator is stopped explicitly. */
const forever = 24 * 3600 * 1000;
/** Lease duration, after which tasks lost in a failover are redelivered. */
const leaseSeconds = 5;

async function run(options: FailoverOptions): Promise<void> {
  const machine = describeMachine(options.folder);
  console.log(formatMachine(machine));
  if (options.hasLoad) buildLoad();
  const results: object[] = [];
  for (const name of options.modes) {
    const result = await runMode(options, name);
    results.push(result);
    if (result.problems.length > 0) process.exitCode = 1;
  }
  console.log(`saved to ${writeResults(options.name, machine, results)}`);
}

/** Runs one mode on its own cluster. */
async function runMode(options: FailoverOptions, name: ModeName) {
  const env: Record<string, string> =
    options.shards === 1 ? {} : { QUORUMQ_STORAGE_NUM_SHARDS: String(options.shards) };
  const node = { folder: options.folder, env, execArgv: [], hasProxies: name === "cut" };
  const cluster = await ClusterProcess.start(node, 3);
  try {
    const clients = new Clients(cluster);
    await clients.fill(backlogQueue, backlog);
    const load = options.hasLoad ? await startLoad(cluster) : null;
    const trials = Math.max(1, Math.round(options.trials * modes[name].times));
    const stalls: Stalls[] = [];
    for (let i = 0; i < trials; i++) {
      stalls.push(await modes[name].trial({ cluster, clients }, i));
      await cluster.settled();
    }
    const outcome = load === null ? null : await load.end();
    const problems = await problemsOf({ cluster, clients }, outcome);
    const result = { scenario: `failover: ${name}`, trials, backlog, ...summarize(outcome) };
    report(name, stalls, outcome, problems);
    return { ...result, stallsMs: stalls, problems };
  } finally {
    await cluster.stop();
  }
}

/** Starts the load generator and resolves after its warm-up. */
async function startLoad(cluster: ClusterProcess): Promise<{ end(): Promise<LoadOutcome> }> {
  const shape = { warmupMs: 5_000, measureMs: forever, payloadBytes: 14 };
  const plan = { ...batchPlan(cluster.target, shape), leaseSeconds };
  const stop = new AbortController();
  let outcome: Promise<LoadOutcome> | null = null;
  await new Promise<void>((resolve, reject) => {
    // The nodes are restarted, so the pause check watches this process instead.
    const options = { serverPid: process.pid, execArgv: [], stop: stop.signal };
    outcome = runLoad(plan, { ...options, measuring: resolve });
    outcome.catch(reject);
  });
  return {
    end: () => {
      stop.abort();
      return outcome as unknown as Promise<LoadOutcome>;
    },
  };
}

/** Returns a description of each problem, such as a missing or twice-completed task. */
async function problemsOf(context: TrialContext, outcome: LoadOutcome | null): Promise<string[]> {
  const { cluster, clients } = context;
  const problems: string[] = [];
  for (const id of clients.created) {
    const state = await clients.stateOf(id);
    if (state !== "ready") problems.push(`task ${id} was acknowledged but is ${state}`);
  }
  const leader = await cluster.leader();
  const queue = JSON.parse(await leader.get(`/v1/queues/${backlogQueue}/stats`));
  const remaining = queue.ready + queue.leased + queue.delayed;
  if (remaining !== backlog) problems.push(`${remaining} of ${backlog} backlog tasks remain`);
  if (outcome === null) return problems;
  const { sent, created, completedTwice, unknown } = outcome.counts;
  if (sent !== created) problems.push(`${sent - created} creates were never acknowledged`);
  if (completedTwice > 0) problems.push(`${completedTwice} tasks were completed twice`);
  if (unknown > 0) problems.push(`${unknown} deliveries of unknown tasks`);
  for (const { id } of outcome.samples) {
    const state = await clients.stateOf(id);
    if (state !== "completed") problems.push(`sampled task ${id} is ${state}`);
  }
  return problems;
}

function summarize(outcome: LoadOutcome | null): object {
  if (outcome === null) return { load: "none" };
  const { cyclesPerSecond, counts, refusals } = outcome;
  return { cyclesPerSecond: mean(cyclesPerSecond), perSecond: cyclesPerSecond, counts, refusals };
}

function report(
  name: ModeName,
  stalls: readonly Stalls[],
  outcome: LoadOutcome | null,
  problems: readonly string[],
): void {
  const { title, targets } = modes[name];
  const load = outcome === null ? "no load" : formatRate(mean(outcome.cyclesPerSecond));
  console.log(`${title}, ${stalls.length} trials, with ${load}`);
  for (const what of Object.keys(stalls[0] ?? {})) {
    const values = stalls.map((trial) => trial[what] as number).sort((a, b) => a - b);
    const p99 = values[Math.ceil(values.length * 0.99) - 1] as number;
    const figures = { median: median(values), p99, worst: values.at(-1) as number };
    const texts = (["median", "p99", "worst"] as const).map((name) => {
      const status = figures[name] <= targets[name] ? "met" : "MISSED";
      const hasTarget = Number.isFinite(targets[name]) && what !== baselineKey;
      const target = hasTarget ? ` (at most ${targets[name]}: ${status})` : "";
      return `${name} ${figures[name].toFixed(0)} ms${target}`;
    });
    console.log(`    ${what}: ${texts.join(", ")}`);
  }
  for (const { reason, times } of outcome?.refusals ?? []) {
    console.log(`    the load generator received ${times} errors: ${reason}`);
  }
  for (const problem of problems) console.log(`    INVALID: ${problem}`);
}

try {
  const options = parseFailoverOptions(process.argv.slice(2));
  await run(options);
} catch (error) {
  console.error(`${error instanceof Error ? error.message : String(error)}\n${usage}`);
  process.exitCode = 1;
}
