/**
 * Runs the project's tests with node's own runner.
 *
 *   node test/run.mjs unit          everything except integration: under a minute
 *   node test/run.mjs raft-cases    data files of another Raft core's suite, if they exist;
 *                                   a folder argument overrides RAFT_CASES
 *   node test/run.mjs integration   real processes, disks and sockets; tests in integration/long run
 *                                   only with QUORUMQ_ITEST=all, or if a name selects them; a third
 *                                   of the longest tests is chosen by the commit. Files that failed
 *                                   run once more at the end, while nothing else does
 *   node test/run.mjs all           unit and integration
 *
 * Names after the kind choose files: `node test/run.mjs unit queue/apply` runs the files whose path
 * contains that text. The last line is `N passed, N failed` (and `, N skipped` if any). Exit code 1
 * if a test failed or none ran.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readdirSync, rmSync } from "node:fs";
import { join, relative, sep } from "node:path";
import { run } from "node:test";
import { spec } from "node:test/reporters";
import { fileURLToPath } from "node:url";
import { buildForTests } from "./loader/build.mjs";

const root = fileURLToPath(new URL("..", import.meta.url));
const loader = new URL("./loader/register.mjs", import.meta.url).href;
const kinds = ["unit", "raft-cases", "integration", "all"];
/** Two files at a time, because the smallest supported machine has two cores. */
const unitConcurrency = 2;
/** Most integration tests measure time, so they run one at a time. */
const integrationConcurrency = 1;
/** Integration tests that measure none: what a command prints, what a document says, what a package holds. */
const untimed =
  /\/(cli|dashboard|recover)\/|\/(config|deploy|examples|guides|languages|object-store|operations|package|readme|reference|rights|secrets|storage-probes|threads)\b/;
/**
 * The longest tests. The short form runs one of the three groups, which the commit chooses, so
 * that a few commits in a row see all of them.
 */
const byTurns = [
  /\/(cluster\/(transfers|stalls|limits|elections|failpoints)|balancer)\./,
  /\/(cluster\/(partitions|workers|clock|workflows|full-disk)|integration\/fuzz)\./,
  /\/(cluster\/(slow-disk|members|schedules|hashed)|kill)\./,
];
/** Most failed files that run a second time. If more fail, the cause is hardly a slow machine. */
const secondTriesMax = 4;
const none = { passed: 0, failed: 0, skipped: 0, failures: new Map() };
const isLong = process.env["QUORUMQ_ITEST"] === "all";
/** Ends a file that hangs. */
const fileTimeoutMs = isLong ? 3_600_000 : 600_000;

/** @param turn - number of the group that runs */
function findFiles(kind, filters, turn) {
  const all = readdirSync(join(root, "test"), { recursive: true })
    .filter((name) => name.endsWith(".test.ts"))
    .map((name) => join("test", name))
    .sort();
  const isIntegration = (file) => file.startsWith(join("test", "integration") + sep);
  const takesLong = (file) => file.startsWith(join("test", "integration", "long") + sep);
  const wanted = all.filter((file) => kind === "all" || isIntegration(file) === (kind !== "unit"));
  if (filters.length === 0 && isLong) return wanted;
  if (filters.length === 0) {
    const waits = (file) => byTurns.some((group, i) => i !== turn && group.test(file));
    return wanted.filter((file) => !takesLong(file) && !waits(file));
  }
  return wanted.filter((file) => filters.some((text) => file.includes(text)));
}

/** Counts only single tests, not suites. */
function runFiles(files, concurrency) {
  const paths = files.map((file) => join(root, file));
  const totals = { passed: 0, failed: 0, skipped: 0, failures: new Map() };
  const fail = (file) => {
    totals.failed += 1;
    totals.failures.set(file, (totals.failures.get(file) ?? 0) + 1);
  };
  return new Promise((resolve) => {
    const stream = run({ files: paths, concurrency, timeout: fileTimeoutMs });
    stream.on("test:pass", (event) => {
      if (event.details?.type === "suite") return;
      // A file counts as one test if none of its tests reported: it has none, or it ended early.
      if (paths.includes(event.name)) {
        fail(event.name);
        console.log(`✖ no test of ${event.name} ran to its end`);
        return;
      }
      if (event.skip !== undefined || event.todo !== undefined) totals.skipped += 1;
      else totals.passed += 1;
    });
    stream.on("test:fail", (event) => {
      if (event.details?.error?.failureType === "subtestsFailed") return;
      fail(event.file ?? event.name);
    });
    const report = stream.compose(spec);
    report.pipe(process.stdout);
    report.on("end", () => resolve(totals));
  });
}

/**
 * Integration tests wait for real processes, which other programs on the machine may slow down. So each file
 * that failed runs once more, alone. The output names the files that pass only then, and they count as passed.
 * @returns how many of the failures were gone in the second run
 */
async function tryAgain(runs) {
  const files = runs.flatMap(({ failures }) => [...failures]);
  if (files.length > secondTriesMax) return 0;
  let recovered = 0;
  for (const [file, failed] of files) {
    console.log(`\nonce more, alone: ${relative(root, file)}`);
    if ((await runFiles([relative(root, file)], 1)).failed > 0) continue;
    console.log(`passed at the second try: ${relative(root, file)}`);
    recovered += failed;
  }
  return recovered;
}

/** Runs this file once more in a process whose flags the runner hands on to the process of each test file. */
async function runWithLoader(args) {
  const folder = await buildForTests();
  const flags = ["--enable-source-maps", "--import", `${loader}?${encodeURIComponent(folder)}`];
  const child = spawn(process.execPath, [...flags, ...args], { stdio: "inherit" });
  const end = () => child.kill();
  process.once("SIGTERM", end);
  process.once("SIGINT", end);
  try {
    const [code] = await once(child, "exit");
    process.exitCode = code ?? 1;
  } finally {
    rmSync(folder, { recursive: true, force: true });
  }
}

async function main() {
  const [kind = "", ...filters] = process.argv.slice(2);
  if (!kinds.includes(kind)) {
    console.error(`usage: node test/run.mjs ${kinds.join("|")} [part of a path ...]`);
    process.exitCode = 64;
    return;
  }
  process.chdir(root);
  if (kind === "raft-cases")
    return runWithLoader([join("test", "raft", "run-cases.ts"), ...filters]);
  if (!process.execArgv.some((flag) => flag.startsWith(loader)))
    return runWithLoader(process.argv.slice(1));
  const { commitNumber } = await import("./sim/commit-number.ts");
  const files = findFiles(kind, filters, (commitNumber() >>> 1) % byTurns.length);
  const pairs = kind === "unit" ? files : files.filter((file) => untimed.test(file));
  const alone = files.filter((file) => !pairs.includes(file));
  const runs = [
    pairs.length > 0 ? await runFiles(pairs, unitConcurrency) : none,
    alone.length > 0 ? await runFiles(alone, integrationConcurrency) : none,
  ];
  const recovered = kind === "integration" ? await tryAgain(runs) : 0;
  const sumOf = (name) => runs.reduce((sum, totals) => sum + totals[name], 0);
  const passed = sumOf("passed") + recovered;
  const failed = sumOf("failed") - recovered;
  const skipped = sumOf("skipped");
  const skips = skipped > 0 ? `, ${skipped} skipped` : "";
  console.log(`${passed} passed, ${failed} failed${skips}`);
  process.exitCode = failed > 0 || passed === 0 ? 1 : 0;
}

await main();
