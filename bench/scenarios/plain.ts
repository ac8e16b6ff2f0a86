/**
 * Single awaited calls, as most programs make them, on QuorumQ and on BullMQ in turn. Prints
 * medians and ratios. Another build takes part with `QUORUMQ_BENCH_OTHER=<its dist folder>`.
 */
import { fork } from "node:child_process";
import { fileURLToPath, pathToFileURL } from "node:url";
import type { FillPlan, PlainPlan, PlainRates } from "../load/plain-load.ts";
import { loadEntry } from "../load-build.ts";
import { UsageWatch } from "../measure/process-usage.ts";
import { median } from "../measurement.ts";
import type { BenchOptions } from "../options.ts";
import { distFolder } from "../paths.ts";
import { PeerMissingError } from "../peers/peer.ts";
import { RedisServer, type RedisSync, redisVersion } from "../peers/redis-server.ts";
import { type BenchContext, withNode } from "./scenario.ts";

/** Rounds of a run, and of a quick one. */
const rounds = { full: 3, quick: 1 };
/** A run takes some seconds; one that lost a task never ends. */
const runWithinMs = 240_000;
const waitingTasks = 1_000_000;

interface Entrant {
  readonly name: string;
  /** Folder of the client's build; default: the measured one. */
  readonly dist?: URL | undefined;
  /** Whether its memory is measured. */
  readonly isWeighed: boolean;
  /** Starts a new server, and stops it after `use`. */
  serve(
    use: (target: PlainPlan["target"], pid: number) => Promise<PlainRates>,
  ): Promise<PlainRates>;
}

interface PlainResult {
  readonly name: string;
  /** Medians of the runs. */
  readonly rates: PlainRates;
  readonly runs: readonly PlainRates[];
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
function runPlan(plan: PlainPlan | FillPlan, dist: URL = distFolder): Promise<PlainRates> {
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

/** The memory of a new server that has just taken a million tasks, which nobody works on. */
function memoryOf({ serve, dist }: Entrant): Promise<PlainRates> {
  return serve(async (target, pid) => {
    await runPlan({ target, waiting: waitingTasks }, dist);
    const { rssMax, mappedMax } = new UsageWatch(pid).stop();
    return { "RSS at 1,000,000 MB": rssMax / 1e6, "mapped files MB": mappedMax / 1e6 };
  });
}

function own(name: string, options: BenchOptions): Entrant {
  return {
    name,
    dist: options.dist,
    isWeighed: true,
    serve: (use) => withNode({ options }, {}, (node) => use(node.target, node.pid)),
  };
}

function bullmq(sync: RedisSync, { folder }: BenchOptions): Entrant {
  return {
    name: `bullmq ${sync}`,
    // Redis holds the same in memory however it syncs.
    isWeighed: sync === "everysec",
    async serve(use) {
      const server = await RedisServer.start(folder, sync);
      try {
        return await use(server.port, server.pid);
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

function phaseText(phase: string, value: number, ours: number | undefined): string {
  if (phase.endsWith(" ms")) return `${phase.slice(0, -3)}: ${value.toFixed(2)} ms`;
  if (phase.endsWith(" MB")) return `${phase.slice(0, -3)}: ${Math.round(value)} MB`;
  const ratio = ours === undefined ? "" : ` (${(ours / value).toFixed(2)})`;
  return `${phase}: ${Math.round(value).toLocaleString("en")}/s${ratio}`;
}

function mediansOf(runs: readonly PlainRates[]): PlainRates {
  const phases = Object.keys(runs[0] as PlainRates);
  return Object.fromEntries(
    phases.map((phase) => [phase, median(runs.map((run) => run[phase] as number))]),
  );
}

/** Prints its results itself: they compare systems, and have another form than those of other scenarios. */
export async function plain({ options }: BenchContext): Promise<readonly PlainResult[]> {
  const { isQuick } = options;
  const all = entrants(options).map((entrant) => ({ entrant, runs: [] as PlainRates[] }));
  for (let round = 0; round < (isQuick ? rounds.quick : rounds.full); round++) {
    for (const { entrant, runs } of all) {
      const rates = await entrant.serve((target) =>
        runPlan(planFor(target, isQuick), entrant.dist),
      );
      console.log(entrant.name, JSON.stringify(rates));
      runs.push(rates);
    }
  }
  const results: PlainResult[] = [];
  for (const { entrant, runs } of all) {
    const memory = entrant.isWeighed && !isQuick ? await memoryOf(entrant) : {};
    const rates = { ...mediansOf(runs), ...memory };
    const ours = results[0]?.rates;
    const parts = Object.entries(rates).map(([phase, value]) =>
      phaseText(phase, value, ours?.[phase]),
    );
    console.log(`${entrant.name} · ${parts.join(" · ")}`);
    results.push({ name: entrant.name, rates, runs });
  }
  return results;
}
