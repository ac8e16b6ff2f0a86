/** Plots the saved results of `bench/peers.ts`. */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { resultsFolder } from "../paths.ts";
import { latestPeerResults } from "./latest.ts";
import { drawPeers } from "./peers-chart.ts";

/** Path of the chart shown in the README. */
export const chartPath = join(resultsFolder, "peers.svg");

/**
 * Writes the chart. Returns one output line per panel, and one with the chart's path.
 * @throws Error if there are no results
 */
export async function drawLatest(): Promise<string[]> {
  const results = latestPeerResults(resultsFolder);
  if (results.length === 0) throw new Error(`no results of bench/peers.ts in ${resultsFolder}`);
  writeFileSync(chartPath, await drawPeers(results));
  const panels = results.map(
    ({ nodes, date, isQuick }) =>
      `nodes: ${nodes}, measured ${date}${isQuick ? ", short runs" : ""}`,
  );
  return [...panels, `saved to ${chartPath}`];
}
