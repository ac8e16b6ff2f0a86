/**
 * `npm run test:programs` runs random programs durably and against the reference. The exit code is 1 if
 * they differ.
 *
 *   --programs 500         number of programs; default and maximum: 2,000
 *   --first-seed 4711      default: random
 *   --seed 4711,4712       only these seeds
 *   --sagas                only programs that compensate for a `Promise.all`, each trial with a fault
 *   --failures 5           stop after this many differences; default: 1
 *   --no-shrink            print only the first line of each difference
 *   --requests             also print the workers' requests
 */
import { randomInt } from "node:crypto";
import { parseArgs } from "node:util";
import { DurableRun } from "./durable.ts";
import { generateTrial } from "./generator.ts";
import { describeFailure, runTrial, shrink } from "./search.ts";

const { values } = parseArgs({
  options: {
    programs: { type: "string", default: "2000" },
    "first-seed": { type: "string", default: String(randomInt(1e9)) },
    seed: { type: "string" },
    failures: { type: "string", default: "1" },
    sagas: { type: "boolean", default: false },
    "no-shrink": { type: "boolean", default: false },
    requests: { type: "boolean", default: false },
  },
});

// The workers of a trial are never stopped, and stay in memory. With a full heap they park no executions.
if (!(Number(values.programs) <= 2000)) throw new Error("--programs: at most 2000 per process");

const totals = { programs: 0, passed: 0, failed: 0 };
const counts = new Map<string, number>();

function* seeds(): Generator<number> {
  if (values.seed) return yield* values.seed.split(",").map(Number);
  console.log(`seeds from ${values["first-seed"]}`);
  for (let seed = Number(values["first-seed"]); totals.programs < Number(values.programs); seed++)
    yield seed;
}

for (const seed of seeds()) {
  if (totals.failed >= Number(values.failures)) break;
  const trial = generateTrial(seed, values.sagas);
  const run = new DurableRun(trial);
  const failure = await runTrial(trial, run);
  totals.programs += trial.programs.length;
  totals[failure ? "failed" : "passed"]++;
  const kinds = [...run.faults, ...run.events.filter(({ kind }) => kind !== "cancel")];
  for (const { kind } of kinds) counts.set(kind, (counts.get(kind) ?? 0) + 1);
  if (!failure) continue;
  if (values["no-shrink"]) console.log(`seed ${seed}: ${failure.difference.message}`);
  else
    console.log(
      `${await describeFailure(await shrink(failure), values.requests)}${values.sagas ? " --sagas" : ""}\n`,
    );
}
const { user, system } = process.cpuUsage();
console.log([...counts].map(([kind, count]) => `${kind}: ${count}`).join(", "));
console.log(`${totals.programs} programs, in ${((user + system) / 1e6).toFixed(1)} s of CPU time`);
console.log(`${totals.passed} passed, ${totals.failed} failed, 0 skipped`);
process.exitCode = totals.failed > 0 ? 1 : 0;
