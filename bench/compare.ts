/**
 * Compares the throughput of this build with that of another one.
 *
 *   npm -C bench run compare -- <dist folder of another build> [cycle|single|http|protobuf] [slices]
 *
 * `--nodes 3` compares clusters. Both load generators use this build's client; with
 * `--own-clients`, each uses the client of its own build. `--processes 2` runs this build with two
 * shards in two processes, and gives each build two generators. `--data` is as for `npm -C bench start`.
 *
 * Both builds run throughout, and their load generators alternate: one runs while the other is
 * paused. Changes in machine speed affect both equally, so the ratio is accurate to about 3 %.
 */
import { once } from "node:events";
import { pathToFileURL } from "node:url";
import { parseArgs } from "node:util";
import { ClusterProcess } from "./cluster-process.ts";
import { shapes } from "./load/everyday-shapes.ts";
import type { HttpPlan, StreamPlan, Target } from "./load/protocol.ts";
import { buildLoad } from "./load-build.ts";
import { forkEverydayLoad, runLoad } from "./load-process.ts";
import { metricSum } from "./measure/exposition.ts";
import { cpuMs } from "./measure/process-usage.ts";
import { sleep } from "./measure/sleep.ts";
import { median } from "./measurement.ts";
import { NodeProcess } from "./node-process.ts";
import { distFolder } from "./paths.ts";
import { batchPlan, httpPlan, type LoadShape, singlePlan } from "./plans.ts";
import { ledgerProblems } from "./verify.ts";

/** Warm-up time for JIT compilation before the first slice. */
const warmupMs = 12_000;
const sliceMs = 1_500;
/** Unmeasured time at the start of a slice, while the load generator fills its windows. */
const settleMs = 200;
/** Long enough that the load generator never stops on its own. */
const endlessMs = 3_600_000;

type Plan = StreamPlan | HttpPlan;
type PlanOf = ((target: Target, shape: LoadShape) => Plan | Promise<Plan>) | "protobuf";

const plans: Readonly<Record<string, PlanOf>> = {
  cycle: batchPlan,
  single: singlePlan,
  http: (target, shape) => httpPlan(target, shape, [target.http]),
  protobuf: "protobuf",
};

interface Slice {
  /** Cycles per second, node CPU time in µs per cycle, and synced writes per 1,000 cycles. */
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

/** One build and its load generators, which are paused except during `slice`. */
class Side {
  readonly slices: Slice[] = [];
  private readonly system: System;
  private readonly client: URL;
  private readonly loadPids: number[] = [];
  private readonly stopLoad = new AbortController();
  private readonly results: Promise<readonly string[]>[] = [];

  constructor(system: System, client: URL) {
    this.client = client;
    this.system = system;
  }

  /** Starts the load generators, each on its own queue, and pauses them after the warm-up. */
  async warmUp(planOf: PlanOf, loads: number): Promise<void> {
    const shape = { warmupMs: 0, measureMs: endlessMs, payloadBytes: 14 };
    const leader = await this.system.leader();
    if (planOf === "protobuf") this.results.push(this.runProtobufClient(leader.target));
    for (let i = 0; i < loads && planOf !== "protobuf"; i++) {
      const plan = { ...(await planOf(leader.target, shape)), queue: `bench${i}` };
      const result = runLoad(plan, {
        serverPid: leader.pid,
        execArgv: [],
        dist: this.client,
        started: (pid) => this.loadPids.push(pid),
        stop: this.stopLoad.signal,
      }).then(ledgerProblems);
      // reported by `finish`
      result.catch(() => undefined);
      this.results.push(result);
    }
    await sleep(warmupMs);
    this.signalLoads("SIGSTOP");
  }

  private async runProtobufClient(node: Target): Promise<readonly string[]> {
    const target = { system: "quorumq", node } as const;
    const plan = { target, shape: shapes.protobuf, seconds: endlessMs / 1000, retentionSeconds: 0 };
    const child = forkEverydayLoad(plan, this.client);
    this.loadPids.push(child.pid ?? 0);
    this.stopLoad.signal.addEventListener("abort", () => child.send("stop"));
    const [code] = await once(child, "exit");
    return code === 0 ? [] : [`the load generator exited with ${code}`];
  }

  private signalLoads(signal: "SIGSTOP" | "SIGCONT"): void {
    for (const pid of this.loadPids) process.kill(pid, signal);
  }

  async slice(): Promise<void> {
    // Only the leader counts tasks, and leadership may have changed since the last slice.
    const leader = await this.system.leader();
    this.signalLoads("SIGCONT");
    await sleep(settleMs);
    const before = await this.sample(leader);
    await sleep(sliceMs);
    const after = await this.sample(leader);
    this.signalLoads("SIGSTOP");
    const cycles = after.cycles - before.cycles;
    this.slices.push({
      rate: (cycles * 1000) / (after.atMs - before.atMs),
      cpuUs: ((after.cpuMs - before.cpuMs) * 1000) / cycles,
      syncs: ((after.syncs - before.syncs) * 1000) / cycles,
    });
  }

  /** Stops the build and returns its problems, such as lost or duplicate tasks. */
  async finish(): Promise<readonly string[]> {
    this.signalLoads("SIGCONT");
    this.stopLoad.abort();
    const problems = (await Promise.all(this.results)).flat();
    await this.system.stop();
    return problems;
  }

  private async sample(leader: NodeProcess) {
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
      processes: { type: "string", default: "1" },
      data: { type: "string", default: "/var/tmp" },
    },
  });
  const [other, work = "cycle", slices = "30"] = positionals;
  const planOf = plans[work];
  if (other === undefined || planOf === undefined) {
    console.error(
      "usage: npm -C bench run compare -- <dist folder> [cycle|single|http|protobuf] [slices] [--nodes 3] [--own-clients] [--processes 2]",
    );
    process.exit(64);
  }
  const dist = pathToFileURL(`${other}/`);
  const count = {
    slices: Number(slices),
    nodes: Number(values.nodes),
    processes: Number(values.processes),
  };
  const client = values["own-clients"] ? dist : distFolder;
  return { dist, client, work, planOf, data: values.data, ...count };
}

const { dist, client, work, planOf, slices, nodes, processes, data } = parse();
const shardedEnv = { QUORUMQ_STORAGE_NUM_SHARDS: String(processes), QUORUMQ_PROCESSES: "shards" };
buildLoad();
const sides = [
  new Side(await startSystem(dist, nodes, data), client),
  new Side(await startSystem(distFolder, nodes, data, processes > 1 ? shardedEnv : {}), distFolder),
] as const;
for (const side of sides) await side.warmUp(planOf, processes);
for (let i = 0; i < slices; i++) {
  // Alternate which side goes first.
  const order = i % 2 === 0 ? sides : sides.toReversed();
  for (const side of order) await side.slice();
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
  const at = (q: number) => (sorted[Math.floor(q * (sorted.length - 1))] ?? 0).toFixed(3);
  console.log(
    `${work} ${figure}: ${of(other).toFixed(1)} → ${of(own).toFixed(1)}, ratio ${median(ratios).toFixed(3)} (quartiles ${at(0.25)} to ${at(0.75)})`,
  );
}
for (const problem of problems) console.log(`INVALID: ${problem}`);
process.exit(problems.length > 0 ? 1 : 0);
