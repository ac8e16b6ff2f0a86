/**
 * `npm run test:chaos` runs seeds of the chaos test, and prints one line for each. It needs a build
 * and libfaketime. The exit code is 1 if a seed fails.
 *
 *   --seeds 30          number of seeds; default: 1
 *   --first-seed 4711   default: random
 *   --seconds 60        approximate duration of each seed's faults; default: 60
 *   --jobs 3            number of seeds that run at once; default: 1
 *   --replicas 3        partial placement with 1 or 3 replicas, and moves among the faults
 */
import { randomInt } from "node:crypto";
import { parseArgs } from "node:util";
import { libfaketime } from "../../prerequisites.ts";
import { runChaos } from "./run.ts";

const { values } = parseArgs({
  options: {
    seeds: { type: "string", default: "1" },
    "first-seed": { type: "string", default: String(randomInt(1e9)) },
    seconds: { type: "string", default: "60" },
    jobs: { type: "string", default: "1" },
    replicas: { type: "string", default: "" },
  },
});

function countOf(flag: keyof typeof values): number {
  if (!/^[1-9]\d*$/.test(values[flag])) throw new Error(`--${flag}: must be a positive integer`);
  return Number(values[flag]);
}

const [first, seconds, jobs] = [countOf("first-seed"), countOf("seconds"), countOf("jobs")];
const seeds = Array.from({ length: countOf("seeds") }, (_, i) => first + i);
if (!libfaketime.isPresent) throw new Error("libfaketime is missing; run .ci/install-tools");

if (!["", "1", "3"].includes(values.replicas)) throw new Error("--replicas: must be 1 or 3");

const replicas = Number(values.replicas) || undefined;
let passed = 0;
let failed = 0;

async function runSeeds(): Promise<void> {
  for (let seed = seeds.shift(); seed !== undefined; seed = seeds.shift()) {
    const { violations, report } = await runChaos({ seed, seconds, replicas });
    console.log(report);
    if (violations.length === 0) passed++;
    else {
      failed++;
      console.log(
        `failed: npm run test:chaos -- --first-seed ${seed} --seconds ${seconds}${replicas ? ` --replicas ${replicas}` : ""}`,
      );
    }
  }
}

await Promise.all(Array.from({ length: jobs }, runSeeds));
console.log(`${passed} passed, ${failed} failed, 0 skipped`);
process.exitCode = failed > 0 ? 1 : 0;
