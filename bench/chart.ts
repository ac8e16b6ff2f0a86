/**
 * `npm -C bench run chart`: plots the latest results of peers.ts, for one node and for three, as
 * bench/results/peers.svg. That benchmark also does this when it finishes. It also plots the saved
 * results of everyday.ts.
 */
import { writeFileSync } from "node:fs";
import { drawLatest } from "./chart/draw-latest.ts";
import { drawEveryday } from "./chart/everyday-charts.ts";

for (const line of await drawLatest()) console.log(line);
for (const [path, svg] of await drawEveryday()) {
  writeFileSync(path, svg);
  console.log(`saved to ${path}`);
}
