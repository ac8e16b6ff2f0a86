/** Parses the command line of `npm -C bench start`. */
import { parseArgs } from "node:util";

export const scenarioNames = [
  "cycle",
  "single",
  "http",
  "latency",
  "backlog",
  "retention",
  "idle",
  "crowd",
  "flood",
  "queues",
  "schedules",
  "keys",
  "ordered",
  "shards",
  "steady",
  "tls",
  "plain",
] as const;

export type ScenarioName = (typeof scenarioNames)[number];

export interface BenchOptions {
  readonly scenarios: readonly ScenarioName[];
  /** Whether to use short runs, whose results are only approximate. */
  readonly isQuick: boolean;
  /** Part of the name of the results file. */
  readonly name: string;
  /** Payload sizes for `cycle` and `single`, bytes. */
  readonly payloads: readonly number[];
  readonly durability: "always" | "interval";
  /** 1, or a cluster of 3. */
  readonly nodes: number;
  /** Shards of the node or cluster. */
  readonly shards: number;
  /** Folder for data directories; must be on a real disk, not a tmpfs. */
  readonly folder: string;
  /** A build to run instead of the build under test, so that both can be compared in one run. */
  readonly dist?: URL;
  /** Folder for CPU profiles of the node and the load generator, or null to disable profiling. */
  readonly profileFolder: string | null;
}

export const usage = `npm -C bench start -- [--scenario ${scenarioNames.join("|")}|all] [--quick]
  [--payload 14,1024,16384] [--durability always|interval] [--data <folder>] [--name <name>]
  [--nodes 1|3] [--shards <n>] [--profile <folder>]`;

const payloadsDefault = "14,1024,16384";
const payloadBytesMax = 1024 * 1024;

/** @throws Error with a message for the user if an argument is invalid */
export function parseOptions(args: readonly string[]): BenchOptions {
  const { values } = parseArgs({
    args: [...args],
    options: {
      scenario: { type: "string", default: "cycle,single" },
      quick: { type: "boolean", default: false },
      name: { type: "string" },
      payload: { type: "string", default: payloadsDefault },
      durability: { type: "string", default: "always" },
      nodes: { type: "string", default: "1" },
      shards: { type: "string", default: "1" },
      data: { type: "string", default: "/var/tmp" },
      profile: { type: "string" },
    },
  });
  const scenarios =
    values.scenario === "all" ? scenarioNames : values.scenario.split(",").map(toScenario);
  const { durability } = values;
  if (durability !== "always" && durability !== "interval") {
    throw new Error("--durability must be always or interval");
  }
  const nodes = Number(values.nodes);
  if (nodes !== 1 && nodes !== 3) throw new Error("--nodes must be 1 or 3");
  const shards = Number(values.shards);
  if (!Number.isInteger(shards) || shards < 1 || shards > 256)
    throw new Error("--shards must be between 1 and 256");
  const name = values.name ?? values.scenario.replaceAll(",", "-");
  if (!/^[\w.-]{1,64}$/u.test(name))
    throw new Error("--name may contain only letters, digits, dots and dashes");
  return {
    scenarios,
    isQuick: values.quick,
    name: values.quick ? `${name}-quick` : name,
    payloads: values.payload.split(",").map(toPayloadBytes),
    durability,
    nodes,
    shards,
    folder: values.data,
    profileFolder: values.profile ?? null,
  };
}

function toScenario(text: string): ScenarioName {
  const name = scenarioNames.find((known) => known === text);
  if (name === undefined)
    throw new Error(`--scenario must be one of ${scenarioNames.join(", ")} or all`);
  return name;
}

function toPayloadBytes(text: string): number {
  const bytes = Number(text);
  if (!Number.isInteger(bytes) || bytes < 14 || bytes > payloadBytesMax) {
    throw new Error(`--payload sizes must be between 14 and ${payloadBytesMax} bytes`);
  }
  return bytes;
}
