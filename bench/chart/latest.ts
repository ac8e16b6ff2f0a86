/** Finds the results for the chart among the files in bench/results. */
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { Machine } from "../measure/machine.ts";
import type { Summary } from "../peers/comparison.ts";
import type { PeerResults } from "./peers-chart.ts";

/**
 * Returns the newest `bench/peers.ts` results in a folder for each cluster size, smallest first. A
 * full run takes precedence over a quick run, regardless of age.
 */
export function latestPeerResults(folder: string): PeerResults[] {
  const latest = new Map<number, PeerResults>();
  const files = readdirSync(folder).filter((name) => name.endsWith(".json"));
  for (const name of files) {
    const results = peerResultsOf(readFileSync(join(folder, name), "utf8"));
    if (results === null) continue;
    const current = latest.get(results.nodes);
    if (current === undefined || isBetter(results, current)) latest.set(results.nodes, results);
  }
  return [...latest.values()].sort((a, b) => a.nodes - b.nodes);
}

function isBetter(results: PeerResults, current: PeerResults): boolean {
  if (results.isQuick !== current.isQuick) return current.isQuick;
  return results.date > current.date;
}

interface ResultsFile {
  readonly date: string;
  readonly machine: Machine;
  readonly measurements: readonly (Partial<Summary> & { readonly scenario: string })[];
}

/** Parses a results file. Returns null if it was not written by `bench/peers.ts`. */
function peerResultsOf(text: string): PeerResults | null {
  const { date, machine, measurements } = JSON.parse(text) as ResultsFile;
  const summary = measurements.find(({ scenario }) => scenario === "medians");
  if (summary?.standings === undefined) return null;
  return { ...(summary as Summary), date, machine };
}
