/**
 * Runs the tests with Node's test runner.
 *
 *   node test/run.mjs unit [part of a path ...]          everything outside test/integration
 *   node test/run.mjs quick|slow [part of a path ...]    the two parts of `unit`; see `slow`
 *   node test/run.mjs integration [part of a path ...]   real processes, disks and sockets
 *
 * Without a path, `integration` leaves out the files in `nightlyOnly`, unless TEST_NIGHTLY=1.
 * A failed test is never retried. With CI=true a skipped test counts as failed, unless its
 * prerequisite is optional (see prerequisites.ts).
 *
 * The last line is `N passed, N failed, N skipped`. The exit code is 1 if a test failed or none ran.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { availableParallelism, tmpdir } from "node:os";
import { join, relative } from "node:path";
import { run } from "node:test";
import { spec } from "node:test/reporters";
import { fileURLToPath } from "node:url";

const root = fileURLToPath(new URL("..", import.meta.url));
const loader = new URL("./loader/register.mjs", import.meta.url).href;
const groupRunner = new URL("./loader/group.mjs", import.meta.url).href;
const isNightly = process.env["TEST_NIGHTLY"] === "1";
const isCi = process.env["CI"] === "true";

/**
 * Integration tests that only `npm run test:nightly` runs, as path prefixes in test/integration.
 * They take minutes, or need Docker or other queue servers. The basic tests of partitions,
 * kills and membership changes do not belong here.
 */
const nightlyOnly = [
  "long/",
  "attacks.",
  "balancer.",
  "exhaustion.",
  "fuzz.",
  "identity-providers.",
  "languages.",
  "linearizability/",
  "new-field.",
  "object-store.",
  "peers.",
  "restore-queues.",
  "shard-processes.",
  "small-machine.",
  "tls-rotation.",
  "batches/modes.",
  "bullmq/differential.",
  "bullmq/import.",
  "bullmq/nestjs.",
  "bullmq/switch.",
  "cli/bad-command.",
  "cli/bad-input.",
  "cli/cluster.",
  "cli/commands.",
  "cli/placement.",
  "cli/recovery.",
  "cli/retry-hint.",
  "cli/work.",
  "cluster/addresses.",
  "cluster/backup.",
  "cluster/client.",
  "cluster/clock.",
  "cluster/disk-space.",
  "cluster/event-log.",
  "cluster/failpoints.",
  "cluster/finding-work.",
  "cluster/full-disk.",
  "cluster/growth.",
  "cluster/hashed.",
  "cluster/limit-sharing.",
  "cluster/limits.",
  "cluster/missing-shards.",
  "cluster/ordered.",
  "cluster/pools.",
  "cluster/processes.",
  "cluster/quotas.",
  "cluster/remote-shards.",
  "cluster/restore.",
  "cluster/rules.",
  "cluster/secret-rotation.",
  "cluster/slow-disk.",
  "cluster/stalls.",
  "cluster/transactions.",
  "cluster/transfers.",
  "cluster/upgrade.",
  "cluster/workers.",
  "dashboard/failover.",
  "dashboard/long-running.",
  "dashboard/pages.",
  "dashboard/sign-in.",
  "maxima/",
  "outbox/faults.",
  "recover/accept-loss.",
  "recover/new-cluster.",
  "recover/rejoin.",
  "testing/local-cluster.",
  "testing/portability.",
  "testing/runners.",
];

/**
 * The tests outside test/integration that `npm test` leaves to `npm run test:slow`, as path prefixes in test.
 * Each takes five seconds or more on a slow machine. CI runs both.
 */
const slow = [
  "programs/",
  "sim/",
  "spec/",
  "unit/clients/typescript/clusters.",
  "unit/clients/typescript/http-retry.",
  "unit/clients/typescript/leader-following.",
  "unit/clients/typescript/leaderless-shards.",
  "unit/clients/typescript/producer-flow.",
  "unit/clients/typescript/steps/branches.",
  "unit/clients/typescript/steps/failed-cleanups.",
  "unit/clients/typescript/steps/handlers.",
  "unit/clients/typescript/steps/outcomes.",
  "unit/clients/typescript/steps/parked-endings.",
  "unit/clients/typescript/steps/restarts.",
  "unit/clients/typescript/steps/skipped-cleanups.",
  "unit/clients/typescript/values/stored-form.",
  "unit/engine/queue/indexes.",
  "unit/engine/queue/model.",
  "unit/engine/queue/ordering.",
  "unit/engine/queue/parked-keys.",
  "unit/engine/queue/read-ahead.",
  "unit/engine/queue/tables.",
  "unit/engine/raft/exhaustive.",
  "unit/engine/storage/journal.",
  "unit/engine/storage/level/salvage.",
  "unit/engine/storage/level/store-compactor.",
  "unit/engine/transport/hostile.",
  "unit/engine/transport/tcp-connections.",
  "unit/engine/transport/tcp-transport.",
  "unit/server/cluster/placement/planner.",
  "unit/server/cluster/stopped-stores.",
  "unit/server/edge/grpc/connection-flow.",
  "unit/server/edge/grpc/hostile.",
  "unit/server/edge/grpc/suspect-isolation.",
  "unit/server/edge/http/held-bodies.",
  "unit/server/edge/http/unknown-outcome.",
  "unit/server/features/batches/batches.",
  "unit/server/features/batches/faults.",
  "unit/server/features/definitions.",
  "unit/server/features/steps/children.",
  "unit/server/features/steps/trees.",
  "unit/server/features/transactions/admission.",
  "unit/server/features/transactions/api.",
  "unit/server/features/transactions/bullmq-boundary.",
  "unit/server/features/transactions/bullmq-rules.",
  "unit/server/features/transactions/random.",
  "unit/server/features/usage/all-routes.",
  "unit/server/ops/restore-queues.",
  "unit/server/router/admin-router.",
  "unit/server/router/finding-work.",
  "unit/server/router/live-events.",
  "unit/server/router/partial-placement.",
  "unit/server/router/retry.",
  "unit/server/router/task-homes.",
];

const isSlow = (file) => slow.some((name) => file.startsWith(`test/${name}`));
const isUnit = (file) => !file.startsWith("test/integration/");
const kinds = new Map([
  ["unit", isUnit],
  ["quick", (file) => isUnit(file) && !isSlow(file)],
  ["slow", isSlow],
  ["integration", (file) => !isUnit(file)],
]);

/**
 * Integration tests run in pairs, except these, which assert that nothing times out. In the nightly
 * run all of them run alone, because their time limits are strict.
 */
const alone = /\/(attacks|election-faults|partitions)\.test/;

/**
 * Code that changes or measures the whole process. A unit test file with it runs in its own. A mock
 * of `t.mock` counts only if it replaces something that the process shares.
 */
const processWide =
  /process\.(env\[.*\] = |memoryUsage|on\(|once\()|setGlobal|setFlagsFromString|(?<!\.)\bmock\.|mock\.timers|mock\.method\((\w+\.prototype|real|dns)/;

/** The start of a path whose unit tests share a process: one folder of src, or of test. */
const folderOfProcess =
  /^test(\/unit(\/(common|engine|server|clients))?(\/edge)?)?(\/[^/]+(?=\/))?/;

/** One process more than there are cores, because many unit tests wait for sockets. */
const unitConcurrency = Math.min(availableParallelism() + 1, 8);
/** Time after which a hanging test process is killed. */
const processTimeoutMs = isNightly ? 3_600_000 : 600_000;
/** Lines of a failure's message that the summary repeats. */
const messageLines = 6;

const totals = { passed: 0, failed: [], skipped: [], durations: [] };

function findFiles(kind, filters) {
  const files = readdirSync("test", { recursive: true })
    .map((name) => `test/${name.replaceAll("\\", "/")}`)
    .filter((file) => file.endsWith(".test.ts"))
    .filter(kinds.get(kind))
    .sort();
  if (filters.length > 0)
    return files.filter((file) => filters.some((part) => file.includes(part)));
  const isLeftOut = (file) =>
    nightlyOnly.some((name) => file.startsWith(`test/integration/${name}`));
  return files.filter((file) => isNightly || !isLeftOut(file));
}

/** Runs unit tests with one process per folder. The largest folders start first. */
async function runUnit(files) {
  const groups = new Map();
  for (const file of files) {
    const isIsolated = processWide.test(readFileSync(file, "utf8"));
    const name = isIsolated ? file : folderOfProcess.exec(file)[0];
    groups.set(name, [...(groups.get(name) ?? []), file]);
  }
  const weight = ([name, members]) => (name === "test/sim" ? files.length : members.length);
  const folder = mkdtempSync(join(tmpdir(), "quorumq-tests-"));
  const entries = new Map();
  for (const [name, members] of [...groups].sort((a, b) => weight(b) - weight(a))) {
    const entry = join(folder, `${name.replaceAll("/", "-")}.mjs`);
    const call = `await runGroup(${JSON.stringify(members)});`;
    writeFileSync(entry, `import { runGroup } from ${JSON.stringify(groupRunner)};\n${call}\n`);
    entries.set(entry, name);
  }
  try {
    await runProcesses(entries, unitConcurrency);
  } finally {
    rmSync(folder, { recursive: true });
  }
}

async function runIntegration(files) {
  const entriesOf = (some) => new Map(some.map((file) => [join(root, file), file]));
  const isAlone = (file) => isNightly || alone.test(file);
  await runProcesses(entriesOf(files.filter((file) => !isAlone(file))), 2);
  await runProcesses(entriesOf(files.filter(isAlone)), 1);
}

/** Runs one process per entry and adds the results to `totals`. @param entries - names by path */
async function runProcesses(entries, concurrency) {
  if (entries.size === 0) return;
  const events = run({ files: [...entries.keys()], concurrency, timeout: processTimeoutMs });
  const report = events
    .compose(async function* (source) {
      for await (const event of source) {
        // group.mjs marks the end of each file with an empty test.
        if (event.data?.nesting === 0 && event.data.name?.startsWith("end of test/")) continue;
        // The runner's own totals would count those markers.
        if (event.type === "test:diagnostic" && event.data.file === undefined) continue;
        count(event, entries);
        yield event;
      }
    })
    .compose(spec);
  report.pipe(process.stdout, { end: false });
  await once(report, "end");
}

function count({ type, data }, entries) {
  const entry = entries.get(data?.name);
  if (type === "test:complete" && entry) totals.durations.push([entry, data.details.duration_ms]);
  if (type !== "test:pass" && type !== "test:fail") return;
  const file = data.file?.endsWith(".test.ts") ? `${relative(root, data.file)}: ` : "";
  const name = entry ?? `${file}${data.name}`;
  const skip = data.skip ?? data.todo;
  if (type === "test:fail") {
    const { error } = data.details;
    if (error?.failureType !== "subtestsFailed") totals.failed.push(name + describeFailure(error));
  } else if (entry) {
    // A process is reported under its own name only if none of its tests reported.
    totals.failed.push(`${name}: no test ran to completion`);
  } else if (skip !== undefined) {
    const isAllowed = !isCi || String(skip).startsWith("optional: ");
    totals[isAllowed ? "skipped" : "failed"].push(`${name} (${skip})`);
  } else if (data.details.type !== "suite") {
    totals.passed += 1;
  }
}

/**
 * Returns the start of a failure's message and its place in the test file. Each line begins with
 * `  | `, by which .ci/stages.sh finds it.
 */
function describeFailure(failure) {
  // The runner wraps what the test has thrown.
  const error = failure?.cause ?? failure;
  const message = String(error?.message ?? error).split("\n");
  const lines = message.filter((line) => line.trim() !== "").slice(0, messageLines);
  const frames = String(error?.stack).match(/^ +at .*\btest\/.*\.ts:\d+.*$/gm) ?? [];
  const frame = frames.find((line) => line.includes(".test.ts")) ?? frames[0];
  if (frame) lines.push(frame.trim().replace(root, ""));
  return lines.map((line) => `\n  | ${line.slice(0, 300)}`).join("");
}

function printSummary() {
  const { passed, failed, skipped, durations } = totals;
  const slowest = durations.sort((a, b) => b[1] - a[1]).slice(0, 30);
  if (slowest.length > 1) {
    for (const [name, ms] of slowest) console.log(`time: ${(ms / 1000).toFixed(0)} s ${name}`);
  }
  for (const name of skipped) console.log(`skipped: ${name}`);
  for (const name of failed) console.log(`failed: ${name}`);
  console.log(`${passed} passed, ${failed.length} failed, ${skipped.length} skipped`);
  process.exitCode = failed.length > 0 || passed + skipped.length === 0 ? 1 : 0;
}

/** Restarts this script with the loader, because test processes inherit the runner's flags. */
async function restartWithLoader() {
  const flags = ["--enable-source-maps", "--max-semi-space-size=32", "--import", loader];
  const child = spawn(process.execPath, [...flags, ...process.argv.slice(1)], { stdio: "inherit" });
  for (const signal of ["SIGTERM", "SIGINT"]) process.once(signal, () => child.kill());
  const [code] = await once(child, "exit");
  process.exitCode = code ?? 1;
}

const [kind, ...filters] = process.argv.slice(2);
if (!kinds.has(kind)) {
  console.error("usage: node test/run.mjs unit|quick|slow|integration [part of a path ...]");
  process.exitCode = 64;
} else if (process.execArgv.includes(loader)) {
  process.chdir(root);
  await (kind === "integration" ? runIntegration : runUnit)(findFiles(kind, filters));
  printSummary();
} else {
  await import("../deploy/build/generate.mjs");
  await restartWithLoader();
}
