/**
 * `npm run bench:chart`: plots the latest results of `bench:peers` and `bench:peers -- --nodes 3`
 * as bench/results/peers.svg. `bench:peers` also does this when it finishes. It also plots the saved
 * results of `bench:everyday`.
 */
import { writeFileSync } from "node:fs";
import { drawLatest } from "./chart/draw-latest.ts";
import { drawEveryday } from "./chart/everyday-charts.ts";

for (const line of await drawLatest()) console.log(line);
for (const [path, svg] of await drawEveryday()) {
  writeFileSync(path, svg);
  console.log(`saved to ${path}`);
}
