/**
 * `npm run sim:planted` plants each bug in a bundle of the code and runs the simulator, or the test
 * that the bug names, until a checker or an assertion detects it. The seed in seeds.json runs first,
 * then seeds from 1 upwards. The exit code is 1 if a bug escapes, if its replacement is stale, or if
 * the seed or test that detects it also fails without it.
 *
 *   --only B13,B15      only these bugs
 *   --part 0/8          only every eighth bug, starting with the first
 *   --first-seed 4711   ignore the recorded seeds and search from this one
 *   --record            write the seeds that detected the bugs to seeds.json
 *   --check             only verify that the replacements still fit the code
 *   --jobs 1            number of bugs at a time; default: the number of cores
 */
import { execFile } from "node:child_process";
import { cpSync, mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { availableParallelism, tmpdir } from "node:os";
import { join, relative } from "node:path";
import { parseArgs } from "node:util";
import { build, type Plugin } from "esbuild";
import { planted } from "./bugs.ts";
import { type Planted, plantedSources, root, staleCodeError } from "./planted.ts";
import { findStaleBugs } from "./type-check.ts";

/** Number of seeds after which a bug counts as escaped. */
const seedsMax = 500;
/** Limit for the median number of seeds to detection, in a search without recorded seeds. */
const medianSeedsMax = 20;
/** Time after which a hanging search is killed. */
const searchTimeoutMs = 1_800_000;

const { values } = parseArgs({
  options: {
    only: { type: "string" },
    part: { type: "string", default: "0/1" },
    "first-seed": { type: "string" },
    record: { type: "boolean", default: false },
    check: { type: "boolean", default: false },
    jobs: { type: "string", default: String(availableParallelism()) },
  },
});
const seedsPath = join(root, "test/planted/seeds.json");
const recordedSeeds = JSON.parse(readFileSync(seedsPath, "utf8")) as Record<string, number>;

type Result =
  | {
      readonly kind: "found";
      /** The simulator's seed; null if a test detected the bug. */
      readonly seed: number | null;
      readonly error: string;
    }
  | { readonly kind: "ESCAPED" | "KILLED" | "STALE" | "UNRELATED"; readonly error: string };

/** The texts that replace source files, by path. */
type Sources = ReadonlyMap<string, string>;

async function bundle(bug: Planted, outfile: string, sources: Sources): Promise<void> {
  const plant: Plugin = {
    name: "plant",
    setup({ onLoad, onResolve }) {
      // Node cannot import a package's JSON file without an import attribute, so it is bundled.
      onResolve({ filter: /\.json$/ }, ({ path, importer }) => ({
        path: createRequire(importer).resolve(path),
      }));
      onLoad({ filter: /\.ts$/ }, ({ path }) => {
        const contents = sources.get(path);
        return contents === undefined ? undefined : { contents, loader: "ts" };
      });
    },
  };
  await build({
    entryPoints: [join(root, bug.test ?? "test/planted/search.ts")],
    outfile,
    bundle: true,
    platform: "node",
    format: "esm",
    // From 20.10 on, esbuild keeps the import attribute that the time zone data needs.
    target: "node26",
    packages: "external",
    plugins: [plant],
    logLevel: "silent",
  });
}

/** Builds a copy of the repository, because an integration test starts dist/main.cjs. */
async function buildCopy(copy: string, sources: Sources): Promise<void> {
  for (const name of ["src", "test"])
    cpSync(join(root, name), join(copy, name), { recursive: true });
  for (const name of ["node_modules", ".ci", "proto", "package.json", "tsconfig.json"]) {
    symlinkSync(join(root, name), join(copy, name));
  }
  for (const [path, text] of sources) writeFileSync(join(copy, relative(root, path)), text);
  const compiler = join(root, "node_modules/typescript/bin/tsc");
  const options = ["--noCheck", "--declaration", "false", "--outDir", join(copy, "dist")];
  const { output, outcome } = await runNode([compiler, "-p", join(copy, "src"), ...options]);
  if (outcome !== "passed") throw new Error(`tsc: ${output}`);
}

function seedsFor({ id }: Planted): number[] {
  const first = Number(values["first-seed"] ?? 1);
  const seeds = Array.from({ length: seedsMax }, (_, i) => first + i);
  const recorded = values["first-seed"] === undefined ? recordedSeeds[id] : undefined;
  return recorded === undefined ? seeds : [recorded, ...seeds];
}

const usesNodes = ({ test }: Planted) => test?.startsWith("test/integration/") === true;

interface Run {
  readonly output: string;
  readonly outcome: "passed" | "failed" | "killed";
}

function runNode(args: readonly string[]): Promise<Run> {
  // A test may need its full number of seeds to detect a bug.
  const env = { ...process.env, TEST_NIGHTLY: "1" };
  const options = { env, timeout: searchTimeoutMs, maxBuffer: 1 << 26 };
  return new Promise((resolve) => {
    execFile(process.execPath, args, options, (error, stdout, stderr) => {
      const outcome = error === null ? "passed" : error.signal ? "killed" : "failed";
      resolve({ output: stdout + stderr, outcome });
    });
  });
}

/** Runs the bug's test, or the simulator with `seeds`, on the code with `sources`. */
async function runWith(bug: Planted, sources: Sources, seeds: readonly number[]): Promise<Run> {
  // The bundle is written below node_modules, so that it can import packages.
  const folder = join(root, "node_modules/.cache/quorumq");
  const program = join(folder, `planted-${process.pid}-${bug.id}.mjs`);
  const copy = join(tmpdir(), `quorumq-planted-${process.pid}-${bug.id}`);
  mkdirSync(folder, { recursive: true });
  try {
    const args = ["--test-reporter=tap"];
    if (bug.testName) args.push(`--test-name-pattern=${bug.testName}`);
    if (bug.test && usesNodes(bug)) {
      await buildCopy(copy, sources);
      args.push("--import", new URL("../loader/register.mjs", import.meta.url).href);
      args.push(join(copy, bug.test));
    } else {
      await bundle(bug, program, sources);
      args.push(program);
    }
    if (!bug.test) args.push(bug.world ?? "cluster", ...seeds.map(String));
    return await runNode(args);
  } finally {
    for (const path of [program, copy]) rmSync(path, { recursive: true, force: true });
  }
}

async function search(bug: Planted): Promise<Result> {
  const pattern = bug.test ? /(?<=^ +error: (?:\|-\s+)?)[^|\s].*/m : /\w*(?:Error|Violation)\b.*/;
  try {
    const { output, outcome } = await runWith(bug, plantedSources(bug), seedsFor(bug));
    const stale = staleCodeError(output);
    if (stale !== null) return { kind: "STALE", error: stale };
    if (outcome === "killed") return { kind: "KILLED", error: output.slice(-100) };
    const error = pattern.exec(output)?.[0];
    if (outcome === "passed" || !error) return { kind: "ESCAPED", error: output.slice(-100) };
    const last = [...output.matchAll(/^seed (\d+)$/gm)].at(-1)?.[1];
    const seed = last === undefined ? null : Number(last);
    // On an overloaded machine, a test can fail with or without the bug.
    const control = await runWith(bug, new Map(), seed === null ? [] : [seed]);
    if (control.outcome !== "passed") {
      const reason = pattern.exec(control.output)?.[0] ?? control.output;
      return {
        kind: "UNRELATED",
        error: `${seed === null ? "" : `seed ${seed} `}fails without the bug: ${reason}`,
      };
    }
    // The load may have ended before the control.
    const again = usesNodes(bug) ? (await runWith(bug, plantedSources(bug), [])).outcome : outcome;
    if (again === "failed") return { kind: "found", seed, error };
    return { kind: "UNRELATED", error: `failed only once with the bug: ${error}` };
  } catch (error) {
    return { kind: "STALE", error: String(error) };
  }
}

function record(id: string, seed: number): void {
  recordedSeeds[id] = seed;
  const entries = planted.map((bug) => [bug.id, recordedSeeds[bug.id]]);
  writeFileSync(seedsPath, `${JSON.stringify(Object.fromEntries(entries), null, 2)}\n`);
}

const only = values.only?.split(",");
const [part, parts = 1] = values.part.split("/").map(Number);
const chosen = planted.filter(({ id }, i) => i % parts === part && (only?.includes(id) ?? true));
const staleBugs = findStaleBugs(chosen);
for (const [id, error] of staleBugs) console.log(`failed: ${id} is stale: ${error}`);
const pending = values.check ? [] : chosen.filter(({ id }) => !staleBugs.has(id));
const seeds: number[] = [];
let failed = staleBugs.size;

async function searchPending(): Promise<void> {
  for (let bug = pending.shift(); bug; bug = pending.shift()) {
    const result = await search(bug);
    const seed = result.kind === "found" ? result.seed : null;
    const outcome = seed === null ? result.kind : `seed ${seed}`;
    console.log(`${bug.id.padEnd(5)} ${outcome.padEnd(10)} ${bug.what}`);
    console.log(`      ${result.error.slice(0, 150)}`);
    if (result.kind !== "found") failed += 1;
    if (seed === null) continue;
    seeds.push(seed);
    if (values.record) record(bug.id, seed);
  }
}

await Promise.all(Array.from({ length: Number(values.jobs) }, searchPending));
if (values["first-seed"] !== undefined && only === undefined) {
  const counts = seeds.map((seed) => seed - Number(values["first-seed"]) + 1).sort((a, b) => a - b);
  const median = counts[counts.length >> 1] ?? 0;
  console.log(`seeds to detection: median ${median}, worst ${counts.at(-1)}`);
  if (median > medianSeedsMax) process.exitCode = 1;
}
console.log(`${chosen.length - failed} passed, ${failed} failed, 0 skipped`);
if (failed > 0 || chosen.length === 0) process.exitCode = 1;
