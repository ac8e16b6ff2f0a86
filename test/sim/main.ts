/**
 * The simulator's command line:
 *
 *   npm run sim                                      the fixed seeds of CI, with coverage minimums
 *   TEST_NIGHTLY=1 npm run sim                       more fixed seeds, and as many from SIM_SEED or a random one
 *   npm run sim -- --seed 0x1f                       one seed; prints every transition
 *   npm run sim -- --seeds 5000 --first-seed 7000    a range of seeds, on all cores
 *   ... --world placement                            only this environment; see `worlds`
 *   ... --seconds 300                                start no seed after this time
 *   ... --threads 1                                  use this many cores
 *   ... --seed 0x1f --world node --keep "the bug"    add a failing seed to the regressions
 */
import { randomInt } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { availableParallelism } from "node:os";
import { parseArgs } from "node:util";
import { isNightly } from "../prerequisites.ts";
import {
  argumentsOf,
  type Job,
  nameOf,
  type Outcome,
  play,
  type WorldName,
  worlds,
} from "./play.ts";
import { type Regression, regressions } from "./regressions.ts";
import { playAll, range, sumOutcomes, type Totals } from "./seeds.ts";
import { ciBars, missedBars, summaryOf } from "./summary.ts";

/** Number of fixed seeds, counted from 1. A seed of `long` takes about two minutes. */
const counts: Readonly<Record<WorldName, number>> = isNightly
  ? { node: 150, cluster: 180, placement: 20, margin: 100, moving: 1, long: 2 }
  : { node: 30, cluster: 32, placement: 1, margin: 1, moving: 1, long: 0 };

/**
 * Prints the totals after this many seeds, and after each seed of `long`, so that a run that is
 * interrupted has still reported its hours. Failures are printed at once.
 */
const progressEvery = 100;

const { values } = parseArgs({
  options: {
    seed: { type: "string" },
    seeds: { type: "string" },
    "first-seed": { type: "string" },
    world: { type: "string" },
    seconds: { type: "string", default: "Infinity" },
    threads: { type: "string", default: String(availableParallelism()) },
    keep: { type: "string" },
  },
});

const chosen = worlds.filter((world) => values.world === undefined || world === values.world);
if (chosen.length === 0) throw new Error(`--world: ${worlds.join(" or ")}`);
const threads = numberOf(values.threads);
if (threads === 0) throw new Error("--threads: 1 or more");

if (values.seed !== undefined) {
  for (const world of chosen) await playOne({ world, seed: numberOf(values.seed) });
} else if (values.seeds !== undefined || values["first-seed"] !== undefined) {
  const first = numberOf(values["first-seed"] ?? "1");
  const count = numberOf(values.seeds ?? "100");
  report(await playMany(chosen.flatMap((world) => range(world, first, count))));
} else {
  const totals = await playMany(defaultJobs());
  const isComplete = chosen.length === worlds.length && values.seconds === "Infinity";
  report(totals, isComplete ? missedBars(totals, ciBars) : []);
}

/** Returns the jobs of a run without arguments, longest first. */
function defaultJobs(): Job[] {
  // `npm run test:slow` runs the other regression seeds.
  const slow = regressions().flatMap(({ job, isSlow }) => (isSlow ? [job] : []));
  const random = numberOf(process.env["SIM_SEED"] ?? String(randomInt(2 ** 32)));
  return chosen
    .toReversed()
    .flatMap((world) => [
      ...(counts[world] > 0 ? slow.filter((job) => job.world === world) : []),
      ...range(world, 1, counts[world]),
      ...(isNightly ? range(world, random, counts[world]) : []),
    ]);
}

async function playOne(job: Job): Promise<void> {
  const outcome = await play(job, console.log);
  if (outcome.kind === "passed") {
    console.log({ ...job, hash: outcome.hash, ...outcome.figures });
    return;
  }
  console.log(outcome.text);
  process.exitCode = 1;
  if (values.keep !== undefined) keep(job, values.keep);
  else console.log(`  keep: npm run sim -- ${argumentsOf(job)} --keep "what it found"`);
}

function keep({ world, seed }: Job, found: string): void {
  const path = new URL(`regressions/${world}.json`, import.meta.url);
  const kept = JSON.parse(readFileSync(path, "utf8")) as Regression[];
  writeFileSync(path, `${JSON.stringify([...kept, { seed, found }], null, 2)}\n`);
}

function playMany(jobs: readonly Job[]): Promise<Totals> {
  const outcomes: Outcome[] = [];
  const ended = (outcome: Outcome) => {
    if (outcome.kind === "failed") console.log(outcome.text);
    const count = outcomes.push(outcome);
    if (outcome.job.world !== "long" && count % progressEvery !== 0) return;
    const result = outcome.kind === "passed" ? `hash ${outcome.hash}` : "failed";
    const totals = summaryOf(sumOutcomes(outcomes), cpuSeconds());
    console.log(`${count} of ${jobs.length} (${nameOf(outcome.job)}, ${result}): ${totals}`);
  };
  return playAll(jobs, ended, { seconds: Number(values.seconds), threads });
}

function report(totals: Totals, missed: readonly string[] = []): void {
  const failed = totals.failures.length + missed.length;
  console.log(summaryOf(totals, cpuSeconds()));
  for (const line of missed) console.log(`failed: ${line}`);
  console.log(`${totals.passed} passed, ${failed} failed, 0 skipped`);
  if (failed > 0) process.exitCode = 1;
}

function cpuSeconds(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1e6;
}

/** Parses a decimal number, or a hexadecimal one after 0x. */
function numberOf(text: string): number {
  const number = Number(text);
  if (!Number.isInteger(number) || number < 0) throw new Error(`not a number: ${text}`);
  return number;
}
