/** The results of the everyday benchmark (everyday.ts), as it saves them. */
import { join } from "node:path";
import type { Machine } from "./measure/machine.ts";
import { resultsFolder } from "./paths.ts";

export const everydayFolder = join(resultsFolder, "everyday");

/** One measured period: a phase, or ten seconds of a sustained run. */
export interface Period {
  readonly phase: "add" | "work" | "cycle";
  /** Tasks per second. */
  readonly rate: number;
  readonly createP99Ms: number;
  /** CPU time per task: the servers' main threads, their other threads, and the client. */
  readonly mainUs: number;
  readonly othersUs: number;
  readonly clientUs: number;
  /** Of the first server: peak anonymous memory, and the size of its directory (QuorumQ only). */
  readonly memoryMb: number;
  readonly diskMb: number;
}

export interface MeasuredSystem {
  readonly name: string;
  readonly durability: string;
  /** The version of a peer's server. */
  readonly version?: string;
}

export interface EverydayResults {
  /** ISO 8601 */
  readonly date: string;
  readonly machine: Machine;
  readonly nodes: number;
  readonly shards: number;
  readonly retentionSeconds: number;
  readonly systems: readonly MeasuredSystem[];
  /** The periods of each round, by shape and system. */
  readonly results: Record<string, Record<string, Period[][]>>;
}

/** Returns the rates by which runs are compared. */
export function figuresOf(periods: readonly Period[]): Record<string, number> {
  if (periods[0]?.phase !== "cycle") {
    return Object.fromEntries(periods.map(({ phase, rate }) => [phase, rate]));
  }
  const mean = (some: readonly Period[]) =>
    some.reduce((sum, { rate }) => sum + rate, 0) / some.length;
  const minute = (number: number) => mean(periods.slice(0, 6 * number).slice(-6));
  const fifth = periods.length >= 30 && { "fifth minute": minute(5) };
  return { "first minute": minute(1), ...fifth, "last minute": mean(periods.slice(-6)) };
}
