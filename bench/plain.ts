/**
 * `npm run bench:plain`: single awaited calls, as most programs make them, on QuorumQ and on BullMQ in turn. Prints
 * medians and ratios. Flags as `npm run bench`; another build takes part with `QUORUMQ_BENCH_OTHER=<its dist folder>`.
 */
import { fork } from "node:child_process";
import { fileURLToPath, pathToFileURL } from "node:url";
import type { PlainPlan, PlainRates } from "./load/plain-load.ts";
import { buildLoad, loadEntry } from "./load-build.ts";
import { describeMachine } from "./measure/machine.ts";
import { median } from "./measurement.ts";
import { type BenchOptions, parseOptions } from "./options.ts";
import { distFolder } from "./paths.ts";
import { PeerMissingError } from "./peers/peer.ts";
import { RedisServer, type RedisSync, redisVersion } from "./peers/redis-server.ts";
import { machineLine, writeResults } from "./report.ts";
import { withNode } from "./scenarios/scenario.ts";

/** Rounds of a run, and of a quick one. */
const rounds = { full: 3, quick: 1 };
/** A run takes some seconds; one that lost a task never ends. */
const runWithinMs = 240_000;

interface Entrant {
  readonly name: string;
  run(): Promise<PlainRates>;
}

function planFor(target: PlainPlan["target"], isQuick: boolean): PlainPlan {
  const part = isQuick ? 0.25 : 1;
  return {
    target,
    // Single calls come last: a node compiles its code in its first thousands of calls.
    adds: [
      { inFlight: 64, tasks: 120_000 * part },
      { inFlight: 16, tasks: 40_000 * part },
      { inFlight: 1, tasks: 4_000 * part },
    ],
    bulk: { size: 100, calls: 400 * part },
    concurrency: 50,
    crews: { processes: [4, 8], tasks: 60_000 * part },
    warmup: 10_000 * part,
    lateSeconds: 20 * part,
  };
}

/** @param dist - folder of the client's build */
function runPlan(plan: PlainPlan, dist: URL = distFolder): Promise<PlainRates> {
  const env = { ...process.env, QUORUMQ_BENCH_DIST: fileURLToPath(dist) };
  const entry = loadEntry.replace(/main\.js$/u, "plain-load.js");
  const child = fork(entry, [], {
    execArgv: [],
    env,
  });
  const late = setTimeout(() => child.kill("SIGKILL"), runWithinMs);
  return new Promise((resolve, reject) => {
    child.on("message", (rates) => resolve(rates as PlainRates));
    child.on("exit", (code) => {
      clearTimeout(late);
      reject(new Error(`the load ended with ${code}`));
    });
    child.send(plan);
  });
}

function own(name: string, options: BenchOptions): Entrant {
  const { isQuick, dist } = options;
  const run = () =>
    withNode({ options }, {}, (node) => runPlan(planFor(node.target, isQuick), dist));
  return { name, run };
}

function bullmq(sync: RedisSync, { folder, isQuick }: BenchOptions): Entrant {
  return {
    name: `bullmq ${sync}`,
    async run() {
      const server = await RedisServer.start(folder, sync);
      try {
        return await runPlan(planFor(server.port, isQuick));
      } finally {
        await server.stop();
      }
    },
  };
}

function entrants(options: BenchOptions): readonly Entrant[] {
  const all = [own("quorumq", options)];
  const other = process.env["QUORUMQ_BENCH_OTHER"];
  if (other !== undefined)
    all.push(own("other build", { ...options, dist: pathToFileURL(`${other}/`) }));
  if (options.nodes > 1) return all;
  try {
    console.log(`beside ${redisVersion()}`);
    return [...all, bullmq("everysec", options), bullmq("always", options)];
  } catch (error) {
    if (!(error instanceof PeerMissingError)) throw error;
    console.log("SKIPPED BullMQ: apt-get install redis-server");
    return all;
  }
}

const options = parseOptions(["--name", "plain", ...process.argv.slice(2)]);
buildLoad();
const machine = describeMachine(options.folder);
console.log(machineLine(machine));
const found = new Map<string, PlainRates[]>();
const all = entrants(options);
for (let round = 0; round < (options.isQuick ? rounds.quick : rounds.full); round++) {
  for (const { name, run } of all) {
    const rates = await run();
    console.log(name, JSON.stringify(rates));
    found.set(name, [...(found.get(name) ?? []), rates]);
  }
}
const medians = all.map(({ name }) => {
  const runs = found.get(name) as PlainRates[];
  const phases = Object.keys(runs[0] as PlainRates);
  const rates = phases.map((phase) => [phase, median(runs.map((run) => run[phase] as number))]);
  return { name, rates: Object.fromEntries(rates) as PlainRates, runs };
});
const [ours] = medians as [(typeof medians)[number]];
for (const { name, rates } of medians) {
  const parts = Object.entries(rates).map(([phase, rate]) => {
    if (phase.endsWith(" ms")) return `${phase.slice(0, -3)}: ${rate.toFixed(2)} ms`;
    const ratio = ((ours.rates[phase] as number) / rate).toFixed(2);
    return `${phase}: ${Math.round(rate).toLocaleString("en")}/s${name === ours.name ? "" : ` (${ratio})`}`;
  });
  console.log(`${name} · ${parts.join(" · ")}`);
}
console.log(`kept as ${writeResults(options.name, machine, medians)}`);
