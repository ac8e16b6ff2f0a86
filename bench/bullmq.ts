/** Compares BullMQ's backends through BullMQ's own classes. See "BullMQ's backends" in README.md. */
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { parseArgs } from "node:util";
import { type Candidate, measure } from "./everyday-measure.ts";
import type { Period } from "./everyday-results.ts";
import type { Shape } from "./load/everyday-shapes.ts";
import { buildLoad } from "./load-build.ts";
import { median } from "./measurement.ts";
import { NodeProcess } from "./node-process.ts";
import { distFolder } from "./paths.ts";
import { postgresVersion, startPostgresServer } from "./peers/postgres-server.ts";
import { RedisServer, redisVersion } from "./peers/redis-server.ts";

const { values } = parseArgs({
  options: {
    systems: { type: "string", default: "quorumq,sdk,redis,postgres" },
    other: { type: "string", multiple: true, default: [] },
    jobs: { type: "string", default: "40000" },
    rounds: { type: "string", default: "3" },
    data: { type: "string", default: "/var/tmp" },
    profile: { type: "string" },
  },
});

const profileFlags = (process: string) =>
  values.profile ? ["--cpu-prof", `--cpu-prof-dir=${join(values.profile, process)}`] : [];

const sdkName = "QuorumQ's SDK without BullMQ";

/** Runs the node and the backend of one build. */
function quorumq(name: string, dist: URL): Candidate {
  const flagsOf = (process: string) => (dist === distFolder ? profileFlags(process) : []);
  return {
    name,
    durability: "fsync before every ack",
    dist,
    execArgv: flagsOf("client"),
    async start() {
      const execArgv = flagsOf("node");
      const node = await NodeProcess.start({ folder: values.data, dist, env: {}, execArgv });
      const target = { system: "bullmq on quorumq", node: node.target } as const;
      return { target, pids: [node.pid], stop: () => node.stop() };
    },
  };
}

const systems: Readonly<Record<string, () => Candidate>> = {
  quorumq: () => quorumq("QuorumQ", distFolder),
  /** The same tasks without BullMQ, which bounds what any backend can reach on this server. */
  sdk: () => ({
    name: sdkName,
    durability: "fsync before every ack",
    async start() {
      const node = await NodeProcess.start({ folder: values.data, env: {}, execArgv: [] });
      const target = { system: "quorumq", node: node.target } as const;
      return { target, pids: [node.pid], stop: () => node.stop() };
    },
  }),
  redis: () => ({
    name: redisVersion(),
    durability: "fsync every second",
    async start() {
      const server = await RedisServer.start(values.data, "everysec");
      const target = { system: "bullmq", port: server.port } as const;
      return { target, pids: [server.pid], stop: () => server.stop() };
    },
  }),
  postgres: () => ({
    name: postgresVersion(),
    durability: "fsync before every commit",
    async start() {
      const { url, pid, stop } = await startPostgresServer(values.data);
      const target = { system: "bullmq on postgres", url: `${url}/postgres` } as const;
      return { target, pids: [pid], stop };
    },
  }),
};

function usageError(message: string): never {
  console.error(message);
  return process.exit(64);
}

function countOf(option: "jobs" | "rounds"): number {
  const count = Number(values[option]);
  return Number.isInteger(count) && count > 0
    ? count
    : usageError(`--${option}: must be a positive integer`);
}

const candidates = values.systems
  .split(",")
  .map((name) => systems[name]?.() ?? usageError(`--systems: must be of ${Object.keys(systems)}`));
candidates.splice(1, 0, ...values.other.map((dist) => quorumq(dist, pathToFileURL(`${dist}/`))));
const rounds = countOf("rounds");
const shape: Shape = {
  title: "jobId, 1 KB, result",
  tasks: countOf("jobs"),
  payloadBytes: 1000,
  identity: "idempotency",
  resultBytes: 150,
};

type Round = Readonly<Partial<Record<"add" | "addBulk" | "work", Period>>>;

async function measureRound(candidate: Candidate): Promise<Round> {
  const [add, work] = await measure(candidate, { shape, seconds: 0 });
  if (!add || !work) throw new Error(`${candidate.name}: a phase was not measured`);
  if (candidate.name === sdkName) return { add, work };
  const [addBulk] = await measure(candidate, { shape: { ...shape, bulk: 100 }, seconds: 0 });
  if (!addBulk) throw new Error(`${candidate.name}: addBulk was not measured`);
  return { add, addBulk, work };
}

buildLoad();
const results = candidates.map((): Round[] => []);
for (let round = 0; round < rounds; round++) {
  for (const [i, candidate] of candidates.entries())
    results[i]?.push(await measureRound(candidate));
}

const [first = []] = results;
console.log(`\n${shape.title}; medians of ${rounds} round(s) of ${shape.tasks} jobs\n`);
console.log(`| Call | Backend | Jobs/s | ${candidates[0]?.name}'s ratio | Client µs | Server µs |`);
console.log("| --- | --- | --- | --- | --- | --- |");
for (const figure of ["add", "addBulk", "work"] as const) {
  for (const [i, { name, durability }] of candidates.entries()) {
    const periods = results[i]?.flatMap((round) => round[figure] ?? []) ?? [];
    if (periods.length === 0) continue;
    const whole = (of: (period: Period) => number) =>
      Math.round(median(periods.map(of))).toLocaleString("en");
    const ratio = median(periods.map(({ rate }, n) => (first[n]?.[figure]?.rate ?? 0) / rate));
    const cells = [
      figure,
      `${name}, ${durability}`,
      whole(({ rate }) => rate),
      ratio.toFixed(2),
      whole(({ clientUs }) => clientUs),
      whole(({ mainUs, othersUs }) => mainUs + othersUs),
    ];
    console.log(`| ${cells.join(" | ")} |`);
  }
}
