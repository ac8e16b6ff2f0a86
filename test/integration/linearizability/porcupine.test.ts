/**
 * Porcupine, a public linearizability checker, judges what the clients of a real cluster have seen.
 *
 *   LINEARIZABILITY_SEED      the first seed; default: random
 *   LINEARIZABILITY_SEEDS     the number of runs of this build; default: 2, one for each routing
 *   LINEARIZABILITY_SECONDS   the length of each; default: 60
 *
 * A failed test keeps its history, the nodes' logs and Porcupine's visualizations in a folder that it names.
 */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomInt } from "node:crypto";
import { cpSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { fileURLToPath } from "node:url";
import { root } from "../../planted/planted.ts";
import { program, requires } from "../../prerequisites.ts";
import { makeDirectory } from "../process.ts";
import { allFaults, record, type Setup } from "./record.ts";

const firstSeed = Number(process.env["LINEARIZABILITY_SEED"] ?? randomInt(2 ** 31));
const seeds = Number(process.env["LINEARIZABILITY_SEEDS"] ?? 2);
const seconds = Number(process.env["LINEARIZABILITY_SECONDS"] ?? 60);
const tools = requires(program("go", "version"));

/** A history proves little unless it has each of these at least `outcomesMin` times. */
const requiredOutcomes = Object.entries({
  create: ["ok", "duplicate", "idempotency_conflict"],
  read: ["ok", "not_found"],
  claim: ["ok"],
  heartbeat: ["ok", "lease_lost"],
  nack: ["ok", "lease_lost"],
  abandon: ["ok", "lease_lost"],
  complete: ["ok", "lease_lost"],
  campaign: ["ok", "not_holder"],
  resign: ["ok", "not_holder"],
  observe: ["ok"],
}).flatMap(([kind, outcomes]) => outcomes.map((outcome) => `${kind} ${outcome}`));
const outcomesMin = 10;

/** Changes of the built server. `find` occurs exactly once in it. */
const plantedBugs = [
  {
    what: "reads without the read barrier",
    find: "return isSingleVoter && this.deps.isServing() ? Promise.resolve() : this.reads.wait();",
    put: "return Promise.resolve();",
  },
  {
    what: "acknowledges writes before a quorum has them",
    find: "const index = jointCommittedIndex(voters, votersOutgoing, core.matchOf);",
    put: "const index = core.matchOf(core.id) ?? 0;",
  },
];

/** The subjects by Porcupine's verdict. `Unknown` means that it has timed out. */
type Verdicts = Readonly<Record<"Ok" | "Illegal" | "Unknown", readonly string[]>>;

function go(...args: readonly string[]): string {
  const cwd = fileURLToPath(new URL("checker", import.meta.url));
  return execFileSync("go", args, { cwd, encoding: "utf8" });
}

async function recordAndCheck(t: TestContext, setup: Setup) {
  const recording = await record(setup);
  const { history, faults, leaderChanges } = recording;
  writeFileSync(join(setup.folder, "history.json"), JSON.stringify(history));
  const verdicts = JSON.parse(go("run", ".", setup.folder)) as Verdicts;
  const unknowns = history.filter(({ outcome }) => outcome === "unknown").length;
  t.diagnostic(
    `seed ${setup.seed}: ${history.length} operations, ${unknowns} with an unknown outcome; ` +
      `${faults.length} faults (${faults}); leader changes by shard: ${leaderChanges}; subjects: ` +
      `${verdicts.Ok.length} linearizable, ${verdicts.Illegal.length} not, ${verdicts.Unknown.length} undecided`,
  );
  return { ...recording, verdicts, unknowns };
}

/** Copies the build into a folder and changes it. @returns its entry point */
function plant(folder: string, { find, put }: (typeof plantedBugs)[number]): string {
  // The source maps would no longer fit.
  const filter = (path: string) => !path.endsWith(".map");
  cpSync(join(root, "dist"), join(folder, "dist"), { recursive: true, filter });
  for (const name of ["node_modules", "proto", "package.json"]) {
    symlinkSync(join(root, name), join(folder, name));
  }
  const server = join(folder, "dist/server");
  let matches = 0;
  for (const name of readdirSync(server).filter((one) => one.endsWith(".js"))) {
    const parts = readFileSync(join(server, name), "utf8").split(find);
    matches += parts.length - 1;
    if (parts.length > 1) writeFileSync(join(server, name), parts.join(put));
  }
  assert.equal(matches, 1, `the build has this text ${matches} times: ${find}`);
  return join(folder, "dist/main.cjs");
}

test("the models reject a short history with each kind of violation", tools, () => {
  go("test", ".");
});

for (let seed = firstSeed; seed < firstSeed + seeds; seed++) {
  test(
    `a history under kills, pauses and partitions is linearizable (seed ${seed})`,
    tools,
    async (t) => {
      const { path: folder, remove } = makeDirectory();
      const run = await recordAndCheck(t, { seed, seconds, faults: allFaults, folder });
      const check = (holds: boolean, what: string) => assert.ok(holds, `${what}; see ${folder}`);
      const { Illegal, Unknown } = run.verdicts;
      check(Illegal.length === 0, `not linearizable: ${Illegal}`);
      check(Unknown.length === 0, `the checker has timed out: ${Unknown}`);
      check(run.errors.length === 0, run.errors.join("\n"));

      check(new Set(run.faults).size === allFaults.length, "a kind of fault is missing");
      const changes = run.leaderChanges;
      check(changes.length > 1 && !changes.includes(0), "a shard has kept its leader");
      check(run.unknowns >= outcomesMin, "the faults have interrupted too few writes");
      const outcomes = run.history.map(({ kind, outcome }) => `${kind} ${outcome}`);
      const counts = requiredOutcomes.map((name) => {
        return { name, count: outcomes.filter((one) => one === name).length };
      });
      t.diagnostic(counts.map(({ name, count }) => `${name}: ${count}`).join(", "));
      for (const { name, count } of counts) check(count >= outcomesMin, `only ${count} of ${name}`);
      remove();
    },
  );
}

for (const bug of plantedBugs) {
  test(`the history of a build that ${bug.what} is rejected`, tools, async (t) => {
    const { path: folder, remove } = makeDirectory();
    const script = plant(folder, bug);
    const faults = ["isolate", "mute", "isolate"] as const;
    const run = await recordAndCheck(t, { seed: firstSeed, seconds: 0, faults, folder, script });
    assert.ok(run.verdicts.Illegal.length > 0, `not rejected; see ${folder}\n${run.errors}`);
    remove();
  });
}
