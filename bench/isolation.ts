/**
 * `npm -C bench run isolation -- [row ...] [--nodes 3] [--shards 4] [--rounds 3] [--data <folder>]`
 *
 * Measures a bystander tenant's cycle while 16 clients of another tenant run a load of
 * test/integration/attacks/loads.ts. Each row gets two new servers, one of which is attacked, and
 * alternates three kinds of slices:
 *
 *   quiet     the attacker and its server are paused, and the bystander uses the other server
 *   separate  the load runs, and the bystander uses the other server
 *   shared    the load runs, and the bystander uses the attacked server
 */
import { fork } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { constants, setPriority } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { coreLoads, featureLoads, type Tally } from "../test/integration/attacks/loads.ts";
import { tokensEnv, work } from "../test/integration/attacks/target.ts";
import type { AttackRequest } from "./attacker-child.ts";
import { ClusterProcess } from "./cluster-process.ts";
import { sleep } from "./measure/sleep.ts";
import { NodeProcess } from "./node-process.ts";

const warmUpMs = 2500;
const sliceMs = { quiet: 700, separate: 1000, shared: 1700 };
/** Time for a load to reach its pace after it starts or resumes. */
const rampMs = 300;
const ratioMax = { p50: 2, p99: 3 };

type Slice = keyof typeof sliceMs;
type Cycles = Record<Slice, number[]>;

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    nodes: { type: "string", default: "1" },
    shards: { type: "string", default: "1" },
    rounds: { type: "string", default: "3" },
    data: { type: "string", default: "/var/tmp" },
    profile: { type: "string" },
  },
});
const folder = mkdtempSync(join(values.data, "quorumq-isolation-"));
process.once("exit", () => rmSync(folder, { recursive: true, force: true, maxRetries: 3 }));
process.once("SIGINT", () => process.exit(130));

/** Starts a node or a cluster. @returns its nodes, with the leader of shard 0 first */
async function startNodes(execArgv: readonly string[]): Promise<[NodeProcess, ...NodeProcess[]]> {
  const env = { ...tokensEnv(folder), QUORUMQ_STORAGE_NUM_SHARDS: values.shards };
  if (values.nodes === "1") return [await NodeProcess.start({ folder, env, execArgv })];
  // With the default timeout, every quiet slice would end in an election.
  const clusterEnv = { ...env, QUORUMQ_ROUTING: "forward", RAFT_ELECTION_MS: "3000" };
  const options = { folder, env: clusterEnv, execArgv };
  const cluster = await ClusterProcess.start(options, Number(values.nodes));
  await cluster.balanced();
  const leader = await cluster.leader();
  return [leader, ...cluster.nodes.filter((node) => node !== leader)];
}

/** Forks the attacker with the lowest priority, so that its own CPU use delays nobody. */
function forkAttacker() {
  const child = fork(new URL("./attacker-child.ts", import.meta.url));
  setPriority(child.pid ?? 0, constants.priority.PRIORITY_LOW);
  const kill = () => child.kill("SIGKILL");
  process.once("exit", kill);
  const exited = once(child, "exit").then(() => void process.off("exit", kill));
  return {
    signal: (name: NodeJS.Signals) => void child.kill(name),
    async ask(message: AttackRequest | "tally"): Promise<Tally> {
      child.send(message, () => undefined);
      const response = await Promise.race([once(child, "message"), exited]);
      if (!response) throw new Error("the attacker has exited");
      return response[0] as Tally;
    },
  };
}

async function measure(row: string): Promise<{ cycles: Cycles; tally: Tally }> {
  const profile = values.profile ? ["--cpu-prof", `--cpu-prof-dir=${values.profile}`] : [];
  const attacker = forkAttacker();
  const [calm, attacked] = await Promise.all([startNodes([]), startNodes(profile)]);
  const cycles: Cycles = { quiet: [], separate: [], shared: [] };
  const runSlice = async (slice: Slice, [{ target }]: typeof calm) => {
    cycles[slice].push(...(await work(target.http, sleep(sliceMs[slice]))));
  };
  const signal = (name: "SIGSTOP" | "SIGCONT") => {
    for (const one of [attacker, ...attacked]) one.signal(name);
  };
  try {
    await Promise.all([calm, attacked].map(([{ target }]) => work(target.http, sleep(warmUpMs))));
    await attacker.ask({ row, target: attacked[0].target });
    for (let round = 0; round < Number(values.rounds); round++) {
      await sleep(rampMs);
      await runSlice("separate", calm);
      await runSlice("shared", attacked);
      signal("SIGSTOP");
      await runSlice("quiet", calm);
      signal("SIGCONT");
    }
    return { cycles, tally: await attacker.ask("tally") };
  } catch (error) {
    const exitError = attacked.find((node) => node.exitError !== null)?.exitError;
    throw exitError ? new Error(exitError) : error;
  } finally {
    signal("SIGCONT");
    attacker.signal("SIGKILL");
    // A profile is written only by a graceful stop.
    if (!values.profile) await Promise.all(attacked.map((node) => node.kill()));
    await Promise.all([...calm, ...attacked].map((node) => node.stop()));
  }
}

function latencyOf(cycles: readonly number[]) {
  const sorted = [...cycles].sort((a, b) => a - b);
  const at = (share: number) => sorted[Math.floor((sorted.length - 1) * share)] ?? Number.NaN;
  return { p50: at(0.5), p99: at(0.99), max: at(1) };
}

function cellsOf({ cycles, tally }: Awaited<ReturnType<typeof measure>>): readonly string[] {
  const [quiet, separate] = [latencyOf(cycles.quiet), latencyOf(cycles.separate)];
  const shared = latencyOf(cycles.shared);
  const pair = (p50: number, p99: number) => `${p50.toFixed(1)} / ${p99.toFixed(1)}`;
  const ratios = [quiet, separate].map((baseline) => {
    const [p50, p99] = [shared.p50 / baseline.p50, shared.p99 / baseline.p99];
    return `${pair(p50, p99)} ${p50 <= ratioMax.p50 && p99 <= ratioMax.p99 ? "met" : "MISSED"}`;
  });
  return [
    ...[quiet, separate, shared].map(({ p50, p99 }) => pair(p50, p99)),
    ...ratios,
    `${shared.max.toFixed(0)} of ${cycles.shared.length}`,
    `${tally.accepted} + ${tally.rejected}`,
  ];
}

const printRow = (cells: readonly string[]) => console.log(`| ${cells.join(" | ")} |`);
const columns = ["Load", "Quiet", "Separate", "Shared", "Shared ÷ quiet", "Shared ÷ separate"];
const header = [...columns, "Slowest cycle", "Attacker's rounds, accepted + rejected"];
console.log(`p50 / p99 in ms; nodes: ${values.nodes}, shards: ${values.shards}\n`);
printRow(header);
printRow(header.map(() => "---"));
const allRows = Object.keys({ ...featureLoads, ...coreLoads });
for (const row of positionals.length > 0 ? positionals : allRows) {
  try {
    printRow([row, ...cellsOf(await measure(row))]);
  } catch (error) {
    printRow([row, `INVALID: ${error}`]);
    process.exitCode = 1;
  }
}
