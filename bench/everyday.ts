import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { parseArgs } from "node:util";
import { ClusterProcess } from "./cluster-process.ts";
import { type Candidate, measure, type Server } from "./everyday-measure.ts";
import {
  type EverydayResults,
  everydayFolder,
  figuresOf,
  type Period,
} from "./everyday-results.ts";
import { type Shape, shapes } from "./load/everyday-shapes.ts";
import { buildLoad } from "./load-build.ts";
import { describeMachine } from "./measure/machine.ts";
import { median } from "./measurement.ts";
import { NodeProcess } from "./node-process.ts";
import { distFolder } from "./paths.ts";
import { RabbitmqServer, rabbitmqVersion } from "./peers/rabbitmq-server.ts";
import { RedisServer, redisVersion } from "./peers/redis-server.ts";

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    other: { type: "string", multiple: true, default: [] },
    peers: { type: "string", default: "" },
    rounds: { type: "string", default: "3" },
    nodes: { type: "string", default: "1" },
    shards: { type: "string", default: "1" },
    scale: { type: "string", default: "1" },
    seconds: { type: "string", default: "300" },
    "others-seconds": { type: "string" },
    retention: { type: "string", default: "86400" },
    data: { type: "string", default: "/var/tmp" },
    profile: { type: "string" },
    save: { type: "string" },
  },
});
const nodeCount = Number(values.nodes);

function quorumq(name: string, dist: URL, execArgv: readonly string[]): Candidate {
  const env = {
    QUORUMQ_STORAGE_NUM_SHARDS: values.shards,
    QUORUMQ_RETENTION_DONE_SECONDS: values.retention,
  };
  const options = { folder: values.data, dist, env, execArgv };
  async function start(): Promise<Server> {
    const cluster = nodeCount > 1 ? await ClusterProcess.start(options, nodeCount) : null;
    const leader = await (cluster?.leader() ?? NodeProcess.start(options));
    const followers = cluster?.nodes.filter((node) => node !== leader) ?? [];
    return {
      target: { system: "quorumq", node: leader.target },
      pids: [leader, ...followers].map(({ pid }) => pid),
      diskBytes: () => leader.diskBytes(),
      stop: () => (cluster ?? leader).stop(),
    };
  }
  return { name, durability: "fsync before every ack", dist, execArgv, start };
}

const peers: Readonly<Record<string, () => Candidate>> = {
  bullmq: () => ({
    name: "BullMQ",
    durability: "fsync every second",
    version: redisVersion(),
    async start() {
      const server = await RedisServer.start(values.data, "everysec");
      const target = { system: "bullmq", port: server.port } as const;
      return { target, pids: [server.pid], stop: () => server.stop() };
    },
  }),
  rabbitmq: () => ({
    name: "RabbitMQ, quorum queue",
    durability: "fsync before every confirm; keeps no keys or results",
    version: rabbitmqVersion(),
    async start() {
      const server = await RabbitmqServer.start(values.data, nodeCount);
      const target = { system: "rabbitmq", port: server.ports[0] ?? 0 } as const;
      const pids = server.ports.map((_, i) => server.pidOf(i));
      return { target, pids, stop: () => server.stop() };
    },
  }),
};

/** Prints each system's medians, and the median ratio of this build to it within a round. */
function printSummary(title: string, runs: Readonly<Record<string, Period[][]>>): void {
  const [own = []] = Object.values(runs).map((rounds) => rounds.map(figuresOf));
  for (const [name, rounds] of Object.entries(runs)) {
    const figures = rounds.map(figuresOf);
    const cells = Object.keys(own[0] ?? {}).map((figure) => {
      const rates = figures.map((round) => round[figure] ?? 0);
      const ratio = median(rates.map((rate, i) => (own[i]?.[figure] ?? 0) / rate));
      return `${figure} ${Math.round(median(rates)).toLocaleString("en")}/s (${ratio.toFixed(2)})`;
    });
    console.log(`= ${title} · ${name} · ${cells.join(" · ")}`);
  }
}

function pick<T>(table: Readonly<Record<string, T>>, name: string): T {
  const found = table[name];
  if (found) return found;
  console.error(`${name}: must be one of ${Object.keys(table).join(", ")}`);
  return process.exit(64);
}

const profile = values.profile ? ["--cpu-prof", `--cpu-prof-dir=${values.profile}`] : [];
const candidates = [
  quorumq("QuorumQ", distFolder, profile),
  ...values.other.map((dist, i) =>
    quorumq(`other build${i > 0 ? ` ${i + 1}` : ""}`, pathToFileURL(`${dist}/`), []),
  ),
  ...values.peers.split(",").flatMap((name) => (name ? pick(peers, name)() : [])),
];
const phased = Object.entries(shapes).flatMap(([name, { tasks }]) => (tasks > 0 ? name : []));
const names = positionals.length > 0 ? positionals : phased;
const results: Record<string, Record<string, Period[][]>> = {};
buildLoad();
for (const [name, shape] of names.map((name) => [name, pick<Shape>(shapes, name)] as const)) {
  const runs: Record<string, Period[][]> = {};
  const load = {
    shape: { ...shape, tasks: Math.ceil(shape.tasks * Number(values.scale)) },
    retentionSeconds: Number(values.retention),
  };
  for (let round = 0; round < Number(values.rounds); round++) {
    for (const candidate of candidates) {
      const given = (candidate !== candidates[0] && values["others-seconds"]) || values.seconds;
      const seconds = shape.tasks === 0 ? Number(given) : 0;
      const periods = await measure(candidate, { ...load, seconds });
      runs[candidate.name] = [...(runs[candidate.name] ?? []), periods];
    }
  }
  printSummary(shape.title, runs);
  results[name] = runs;
}
if (values.save) {
  const saved: EverydayResults = {
    date: new Date().toISOString(),
    machine: describeMachine(values.data),
    nodes: nodeCount,
    shards: Number(values.shards),
    retentionSeconds: Number(values.retention),
    systems: candidates.map(({ name, durability, version }) => ({
      name,
      durability,
      ...(version && { version }),
    })),
    results,
  };
  mkdirSync(everydayFolder, { recursive: true });
  writeFileSync(join(everydayFolder, `${values.save}.json`), `${JSON.stringify(saved)}\n`);
}
