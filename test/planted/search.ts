/**
 * Runs seeds of the simulator, the specification or the programs until one fails: `search <world> <seed> ...`.
 * main.ts bundles this file with a planted bug. Each seed is printed before it runs, so that a crash
 * can be attributed to it.
 */
import { play, type WorldName } from "../sim/play.ts";
import { staleCodeError } from "./planted.ts";

const [world, ...seeds] = process.argv.slice(2);
// Only the message of a failure is reported, and expected errors are cheaper without a stack.
Error.stackTraceLimit = 0;

/** Returns the description of a failure, or null. */
async function run(seed: number): Promise<string | null> {
  if (world === "spec") {
    const { runSeed } = await import("../spec/search.ts");
    const failure = await runSeed(seed);
    return failure && `Violation: ${failure.difference.message}`;
  }
  if (world === "programs") {
    const { runSeed } = await import("../programs/search.ts");
    const failure = await runSeed(seed);
    return failure && `Violation: ${failure.difference.message}`;
  }
  const outcome = await play({ world: world as WorldName, seed }, null);
  return outcome.kind === "passed" ? null : outcome.text;
}

for (const seed of seeds) {
  console.log(`seed ${seed}`);
  const failure = await run(Number(seed));
  // A crash does not count as a detection, but a checker may come first with another seed.
  if (failure === null || staleCodeError(failure) !== null) continue;
  console.log(failure);
  process.exit(1);
}
