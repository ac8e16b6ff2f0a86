/** Parses the command line of bench/failover.ts. */
import { parseArgs } from "node:util";
import { type ModeName, modeNames } from "./modes.ts";

export interface FailoverOptions {
  readonly modes: readonly ModeName[];
  /** Trials per mode. The transfer mode runs five times as many. */
  readonly trials: number;
  readonly shards: number;
  /** Whether the load generator runs at full speed during the trials. */
  readonly hasLoad: boolean;
  readonly name: string;
  readonly folder: string;
}

export const usage = `npm -C bench run failover -- [--mode ${modeNames.join(",")}] [--trials 20]
  [--shards <n>] [--idle] [--data <folder>] [--name <name>]`;

/** @throws Error with a message for the user if an argument is invalid */
export function parseFailoverOptions(args: readonly string[]): FailoverOptions {
  const { values } = parseArgs({
    args: [...args],
    options: {
      mode: { type: "string", default: modeNames.join() },
      trials: { type: "string", default: "20" },
      shards: { type: "string", default: "1" },
      idle: { type: "boolean", default: false },
      data: { type: "string", default: "/var/tmp" },
      name: { type: "string", default: "failover" },
    },
  });
  const trials = Number(values.trials);
  if (!Number.isInteger(trials) || trials < 1 || trials > 1_000) {
    throw new Error("--trials must be between 1 and 1000");
  }
  const shards = Number(values.shards);
  if (!Number.isInteger(shards) || shards < 1 || shards > 256)
    throw new Error("--shards must be between 1 and 256");
  if (!/^[\w.-]{1,64}$/u.test(values.name)) {
    throw new Error("--name may contain only letters, digits, dots and dashes");
  }
  return {
    modes: values.mode.split(",").map(toMode),
    trials,
    shards,
    hasLoad: !values.idle,
    name: values.name,
    folder: values.data,
  };
}

function toMode(text: string): ModeName {
  const name = modeNames.find((known) => known === text);
  if (name === undefined) throw new Error(`--mode must be one of ${modeNames.join(", ")}`);
  return name;
}
