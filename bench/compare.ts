/**
 * `npm run bench:compare -- <dist folder of another build> [cycle|single|http] [slices]`: how fast this build is, compared
 * with another one. Flags as `npm run bench`; `--nodes 3` compares clusters. Both loads use this build's client;
 * with `--own-clients` each load uses the client of its own build. `--threads 2` gives this build two shards, each with
 * a process, and gives both builds two loads.
 *
 * Both builds run all the time, each with a load of its own, and one load works while the other one is paused. A
 * machine whose speed changes from minute to minute slows both alike, so their ratio is good to some 3 %.
 */
import { pathToFileURL } from "node:url";
import { parseArgs } from "node:util";
import { ClusterProcess } from "./cluster-process.ts";
import type { HttpPlan, StreamPlan, Target } from "./load/protocol.ts";
import { buildLoad } from "./load-build.ts";
import { runLoad } from "./load-process.ts";
import { metricSum } from "./measure/exposition.ts";
import { cpuMs } from "./measure/process-usage.ts";
import { sleep } from "./measure/sleep.ts";
import { median } from "./measurement.ts";
import { NodeProcess } from "./node-process.ts";
import { distFolder } from "./paths.ts";
import { batchPlan, httpPlan, type Shape, singlePlan } from "./plans.ts";
import { ledgerProblems } from "./verify.ts";

/** Time before the first slice, in which both builds compile their code. */
const warmupMs = 12_000;
const sliceMs = 1_500;
/** Begin of a slice that does not count: the load fills its windows. */
const settleMs = 200;
/** The load must not end by itself. */
const endlessMs = 3_600_000;

type PlanOf = (target: Target, shape: Shape) => StreamPlan | HttpPlan;

const plans: Readonly<Record<string, PlanOf>> = {
  cycle: batchPlan,
  single: singlePlan,
  http: (target, shape) => httpPlan(target, shape, [target.http]),
};

interface Slice {
  /** Cycles a second, CPU of the nodes in µs a cycle, and synced writes of the node for 1,000 cycles. */
  readonly rate: number;
  readonly cpuUs: number;
  readonly syncs: number;
}

/** A node or a cluster of one build. */
interface System {
  readonly nodes: readonly NodeProcess[];
  leader(): Promise<NodeProcess>;
  stop(): Promise<void>;
}

async function startSystem(dist: URL, count: number, folder: string, env = {}): Promise<System> {
  const options = { folder, dist, env, execArgv: [] };
  if (count > 1) return ClusterProcess.start(options, count);
  const node = await NodeProcess.start(options);
  return { nodes: [node], leader: async () => node, stop: () => node.stop() };
}

/** One build with its load, which is paused unless `slice` runs. */
class Side {
  readonly slices: Slice[] = [];
  private readonly system: System;
  private readonly client: URL;
  private readonly loadPids: number[] = [];
  private readonly over = new AbortController();
  private readonly results: Promise<readonly string[]>[] = [];

  constructor(system: System, client: URL) {
    this.client = client;
    this.system = system;
  }

  /** Starts the loads, each with a queue of its own, and pauses them after the warm-up. */
  async warmUp(planOf: PlanOf, loads: number): Promise<void> {
    const shape = { warmupMs: 0, measureMs: endlessMs, payloadBytes: 14 };
    const leader = await this.system.leader();
    for (let i = 0; i < loads; i++) {
      const plan = { ...planOf(leader.target, shape), queue: `bench${i}` };
      const result = runLoad(plan, {
        serverPid: leader.pid,
        execArgv: [],
        dist: this.client,
        started: (pid) => this.loadPids.push(pid),
        stop: this.over.signal,
      }).then(ledgerProblems);
      // reported by `finish`
      result.catch(() => undefined);
      this.results.push(result);
    }
    await sleep(warmupMs);
    this.signalLoads("SIGSTOP");
  }

  private signalLoads(signal: "SIGSTOP" | "SIGCONT"): void {
    for (const pid of this.loadPids) process.kill(pid, signal);
  }

  async slice(): Promise<void> {
    // only a leader counts tasks, and another node may lead since the last slice
    const leader = await this.system.leader();
    this.signalLoads("SIGCONT");
    await sleep(settleMs);
    const before = await this.look(leader);
    await sleep(sliceMs);
    const after = await this.look(leader);
    this.signalLoads("SIGSTOP");
    const cycles = after.cycles - before.cycles;
    this.slices.push({
      rate: (cycles * 1000) / (after.atMs - before.atMs),
      cpuUs: ((after.cpuMs - before.cpuMs) * 1000) / cycles,
      syncs: ((after.syncs - before.syncs) * 1000) / cycles,
    });
  }

  /** @returns what went wrong: tasks that were lost or came twice */
  async finish(): Promise<readonly string[]> {
    this.signalLoads("SIGCONT");
    this.over.abort();
    const problems = (await Promise.all(this.results)).flat();
    await this.system.stop();
    return problems;
  }

  private async look(leader: NodeProcess) {
    const metrics = await leader.get("/metrics");
    return {
      cycles: metricSum(metrics, "quorumq_tasks_total", { op: "settle" }),
      syncs: metricSum(metrics, "quorumq_commit_sync_seconds_count"),
      cpuMs: this.system.nodes
        .flatMap(({ pids }) => pids)
        .reduce((sum, pid) => sum + cpuMs(pid), 0),
      atMs: performance.now(),
    };
  }
}

function parse() {
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: {
      nodes: { type: "string", default: "1" },
      "own-clients": { type: "boolean", default: false },
      threads: { type: "string", default: "1" },
      data: { type: "string", default: "/var/tmp" },
    },
  });
  const [other, work = "cycle", slices = "30"] = positionals;
  const planOf = plans[work];
  if (other === undefined || planOf === undefined) {
    console.error(
      "usage: npm run bench:compare -- <dist folder> [cycle|single|http] [slices] [--nodes 3] [--own-clients] [--threads 2]",
    );
    process.exit(64);
  }
  const dist = pathToFileURL(`${other}/`);
  const count = {
    slices: Number(slices),
    nodes: Number(values.nodes),
    threads: Number(values.threads),
  };
  const client = values["own-clients"] ? dist : distFolder;
  return { dist, client, work, planOf, data: values.data, ...count };
}

const { dist, client, work, planOf, slices, nodes, threads, data } = parse();
const spread = { QUORUMQ_STORAGE_NUM_SHARDS: String(threads), QUORUMQ_THREADS: "shards" };
buildLoad();
const sides = [
  new Side(await startSystem(dist, nodes, data), client),
  new Side(await startSystem(distFolder, nodes, data, threads > 1 ? spread : {}), distFolder),
] as const;
for (const side of sides) await side.warmUp(planOf, threads);
for (let i = 0; i < slices; i++) {
  // each side goes first every other time
  const turn = i % 2 === 0 ? sides : sides.toReversed();
  for (const side of turn) await side.slice();
}
const problems: string[] = [];
for (const [i, side] of sides.entries()) {
  const build = i === 0 ? "the other build" : "this build";
  problems.push(...(await side.finish()).map((problem) => `${build}: ${problem}`));
}
const [other, own] = sides;
for (const figure of ["rate", "cpuUs", "syncs"] as const) {
  const of = (side: Side) => median(side.slices.map((slice) => slice[figure]));
  const ratios = own.slices.map((slice, i) => slice[figure] / (other.slices[i] as Slice)[figure]);
  const sorted = ratios.toSorted((a, b) => a - b);
  const at = (share: number) => (sorted[Math.floor(share * (sorted.length - 1))] ?? 0).toFixed(3);
  console.log(
    `${work} ${figure}: ${of(other).toFixed(1)} → ${of(own).toFixed(1)}, ratio ${median(ratios).toFixed(3)} (quartiles ${at(0.25)} to ${at(0.75)})`,
  );
}
for (const problem of problems) console.log(`INVALID: ${problem}`);
process.exit(problems.length > 0 ? 1 : 0);
