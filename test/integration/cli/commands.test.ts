/**
 * Runs the CLI commands against a real server and checks their effects and their text and JSON
 * output.
 */
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import { flagOf } from "../../../src/cli/request-flags.ts";
import {
  pickTaskFields,
  type TaskFields,
  taskFieldList,
} from "../../../src/common/base/task/fields.ts";
import { exampleFields, exampleOf } from "../../task-fields.ts";
import { freePorts, makeDirectory, portsEnv, type Server, startServer } from "../process.ts";
import { reaching, runCli, startCli, startOnTerminal } from "./run.ts";

const directory = makeDirectory();
let server: Server;

before(async () => {
  server = await startServer(join(directory.path, "data"));
});

after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

const run = (args: readonly string[], stdin?: string) =>
  runCli(args, { env: reaching(server), ...(stdin !== undefined && { stdin }) });

/** Runs a command that must succeed, and parses its JSON. */
async function runJson<T>(args: readonly string[], stdin?: string): Promise<T> {
  const { code, stdout, stderr } = await run(["--json", ...args], stdin);
  assert.equal(code, 0, `${args.join(" ")}: ${stdout}${stderr}`);
  return JSON.parse(stdout) as T;
}

interface Task {
  readonly id: string;
  readonly state: string;
  readonly payload: unknown;
  readonly priority: number;
  readonly maxAttempts: number;
  readonly traceParent?: string;
  readonly error?: string;
}

interface Limit {
  readonly concurrency?: number;
  readonly rate?: number;
}

interface Queue {
  readonly ready: number;
  readonly delayed: number;
  readonly failed: number;
  readonly paused: boolean;
}

test("enqueue creates a task with all its options, from argument, file and standard input", async () => {
  const trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
  const args = ["enqueue", "opts", '{"n": 12345678901234567890}', "-p", "7", "--max-attempts", "2"];
  const { id } = await runJson<Task>([...args, "--trace-parent", trace]);
  const task = await runJson<Task>(["task", "get", id]);
  assert.deepEqual(
    [task.state, task.priority, task.maxAttempts, task.traceParent],
    ["ready", 7, 2, trace],
  );
  const file = join(directory.path, "payload.json");
  writeFileSync(file, '{"from": "file"}');
  const fromFile = await runJson<Task>(["enqueue", "opts", "--file", file, "--delay", "3600"]);
  assert.equal((await runJson<Task>(["task", "get", fromFile.id])).state, "delayed");
  const piped = await runJson<Task>(
    ["enqueue", "opts", "--run-at", "2020-01-01T00:00:00Z"],
    "[1, 2]",
  );
  assert.deepEqual((await runJson<Task>(["task", "get", piped.id])).payload, [1, 2]);
});

test("enqueue accepts every field of a producer; task list finds the task by a tag", async () => {
  const { parentId, followsBatch, externalId, ...expected } = exampleFields;
  const producerFields = taskFieldList.filter(({ name }) => name in expected);
  const options = producerFields.flatMap((field) => {
    const flag = flagOf(field.name);
    return [exampleOf(field)].flat().flatMap((value) => [flag, String(value)]);
  });
  await runJson(["batch", "create", "--id", expected.batchId ?? ""]);
  const { id } = await runJson<Task>(["enqueue", "fields", "1", ...options]);
  assert.deepEqual(pickTaskFields(await runJson<TaskFields>(["task", "get", id])), expected);
  const tag = exampleFields.tags?.at(-1) ?? "";
  const found = await runJson<{ tasks: Task[] }>(["task", "list", "--tag", tag]);
  assert.deepEqual(
    found.tasks.map((task) => task.id),
    [id],
  );
  const changes = ["[2]", "--attributes", '{"variant":null,"b":1}'];
  const updated = await runJson<{ payload: unknown; attributes: unknown }>([
    "task",
    "update",
    id,
    ...changes,
  ]);
  assert.deepEqual([updated.payload, updated.attributes], [[2], { b: 1 }]);
});

test("enqueue with the same key returns the same task", async () => {
  const first = await runJson<{ id: string; duplicate: boolean }>([
    "enqueue",
    "k",
    "1",
    "--idempotency-key",
    "key",
  ]);
  const again = await runJson<{ id: string; duplicate: boolean }>([
    "enqueue",
    "k",
    "1",
    "--idempotency-key",
    "key",
  ]);
  assert.deepEqual([again.id, again.duplicate], [first.id, true]);
});

test("enqueue --lines creates one task per line, reports invalid ones, and prints ids on request", async () => {
  const lines = Array.from({ length: 1500 }, (_, i) => String(i)).join("\n");
  const { code, stdout, stderr } = await run(["enqueue", "lines", "--lines", "--ids"], lines);
  assert.equal(code, 0, stderr);
  assert.equal(new Set(stdout.trim().split("\n")).size, 1500);
  assert.equal((await runJson<Queue>(["queue", "get", "lines"])).ready, 1500);
  const mixed = await run(["--json", "enqueue", "lines", "--lines"], "1\nnope\n3");
  assert.equal(mixed.code, 65);
  const report = JSON.parse(mixed.stdout) as { created: number; rejections: { line: number }[] };
  assert.equal(report.created, 2);
  assert.deepEqual(
    report.rejections.map(({ line }) => line),
    [2],
  );
});

test("enqueue --lines --idempotency-key-prefix is idempotent", async () => {
  const command = ["--json", "enqueue", "named", "--lines", "--idempotency-key-prefix", "import-7"];
  const first = await run(command, "1\n2");
  const second = await run(command, "1\n2\n3");
  const counts = [first, second].map(({ stdout }) => JSON.parse(stdout) as { duplicates: number });
  assert.deepEqual([counts[0]?.duplicates, counts[1]?.duplicates], [0, 2]);
  assert.equal((await runJson<Queue>(["queue", "get", "named"])).ready, 3);
});

test("enqueue --wait prints the result; exit 1 if the task failed, 75 if it has not finished", async () => {
  const waiting = startCli(["enqueue", "waited", "20", "--wait", "30"], { env: reaching(server) });
  const worked = await run(["work", "waited", "-n", "1", "--exec", "jq '. + 1' || cat"]);
  assert.equal(worked.code, 0, worked.stderr);
  const { code, stdout } = await waiting.ended;
  assert.equal(code, 0);
  assert.match(stdout, /^2[01]\n$/);
  const failing = startCli(["enqueue", "waited", "1", "--wait", "30"], { env: reaching(server) });
  await run(["work", "waited", "-n", "1", "--exec", "echo no such account >&2; exit 100"]);
  const failed = await failing.ended;
  assert.deepEqual([failed.code, failed.stdout], [1, "failed: no such account\n"]);
  assert.equal((await run(["enqueue", "waited", "1", "--wait", "0"])).code, 75);
});

test("task get, result, cancel and list", async () => {
  const { id } = await runJson<Task>(["enqueue", "tasks", '{"to": "a"}']);
  const shown = await run(["task", "get", id]);
  assert.match(shown.stdout, new RegExp(`id +${id}\n`));
  assert.match(shown.stdout, /payload +{"to":"a"}\n/);
  assert.equal((await run(["task", "result", id])).code, 75);
  const canceled = await run(["task", "cancel", id]);
  assert.equal(canceled.stdout, `${id} canceled\n`);
  assert.equal((await run(["task", "result", id])).code, 1);
  for (let i = 0; i < 3; i++) await runJson(["enqueue", "tasks", String(i)]);
  const all = await runJson<{ tasks: Task[] }>(["task", "list", "-q", "tasks", "--all"]);
  assert.equal(all.tasks.length, 4);
  const ready = await runJson<{ tasks: Task[] }>(["task", "list", "-q", "tasks", "-s", "ready"]);
  assert.equal(ready.tasks.length, 3);
  const some = await run(["task", "list", "-q", "tasks", "-n", "2"]);
  assert.equal(some.stdout.trim().split("\n").length, 3);
  const cleaned = await runJson<{ deleted: number }>(["task", "cleanup", "--yes"]);
  assert.equal(typeof cleaned.deleted, "number");
});

test("queue list, get, pause, resume, retry and purge", async () => {
  await runJson(["enqueue", "ops", "1", "--max-attempts", "1"]);
  await runJson(["enqueue", "ops", "2"]);
  assert.equal((await runJson<Queue>(["queue", "pause", "ops"])).paused, true);
  assert.equal((await runJson<Queue>(["queue", "get", "ops"])).paused, true);
  assert.equal((await runJson<Queue>(["queue", "resume", "ops"])).paused, false);
  await run(["work", "ops", "-n", "1", "--exec", "exit 3"]);
  assert.equal((await runJson<Queue>(["queue", "get", "ops"])).failed, 1);
  assert.equal((await runJson<{ retried: number }>(["queue", "retry", "ops"])).retried, 1);
  assert.equal((await runJson<Queue>(["queue", "get", "ops"])).ready, 2);
  const purge = ["queue", "purge", "ops", "--state", "ready,failed", "--yes"];
  assert.equal((await runJson<{ purged: number }>(purge)).purged, 2);
  const listed = await run(["queue", "list"]);
  assert.match(listed.stdout, /^QUEUE +READY/);
  assert.match(listed.stdout, /^ops +0 /m);
});

test("queue set and limit set change only the given settings; --replace resets the others", async () => {
  await runJson(["queue", "set", "some", "--max-attempts", "7"]);
  const both = { queue: "some", maxAttempts: 7, priorities: [1, 2] };
  assert.deepEqual(await runJson(["queue", "set", "some", "--priorities", "1,2"]), both);
  assert.equal((await run(["queue", "set", "some", "--priorities", "10"])).code, 64);
  const replaced = await runJson(["queue", "set", "some", "--max-attempts", "3", "--replace"]);
  assert.deepEqual(replaced, { queue: "some", maxAttempts: 3 });

  await runJson(["limit", "set", "few", "--concurrency", "5"]);
  const { concurrency, rate } = await runJson<Limit>(["limit", "set", "few", "--rate", "9"]);
  assert.deepEqual([concurrency, rate], [5, 9]);
  const alone = await runJson<Limit>(["limit", "set", "few", "--rate", "8", "--replace"]);
  assert.deepEqual([alone.concurrency, alone.rate], [undefined, 8]);
});

test("--unset removes single settings of a queue or a limit", async () => {
  const set = ["queue", "set", "less"];
  await runJson([...set, "--max-attempts", "7", "--priorities", "1", "--start-within", "1h"]);
  const left = await runJson([...set, "--unset", "start-within,maxAttempts", "--ordered"]);
  assert.deepEqual(left, { queue: "less", priorities: [1], ordered: true });
  assert.equal((await run([...set, "--unset", "colour"])).code, 64);
  assert.equal((await run([...set, "--unset", "ordered", "--ordered"])).code, 64);

  await runJson(["limit", "set", "less", "--concurrency", "5", "--rate", "9"]);
  const { concurrency, rate } = await runJson<Limit>(["limit", "set", "less", "--unset", "rate"]);
  assert.deepEqual([concurrency, rate], [5, undefined]);
});

test("status shows nodes and shards, exit 0 while the cluster is healthy", async () => {
  const { code, stdout } = await run(["status"]);
  assert.equal(code, 0);
  assert.match(stdout, /^NODE +REACHABLE/);
  assert.match(stdout, /^SHARD +LEADER/m);
  const report = await runJson<{ ok: boolean; groups: unknown[] }>(["status"]);
  assert.deepEqual([report.ok, report.groups.length], [true, 1]);
});

test("profiles hold addresses; the environment overrides them, and flags override both", async () => {
  const env = { QUORUMQ_PROFILES: join(directory.path, "profiles") };
  const set = ["profile", "set", "here", "--url", server.url];
  assert.equal((await runCli(set, { env })).code, 0);
  assert.equal((await runCli(["profile", "use", "here"], { env })).code, 0);
  assert.equal((await runCli(["enqueue", "profiled", "1"], { env })).code, 0);
  assert.equal((await runCli(["profile", "list"], { env })).stdout, "here *\n");
  const elsewhere = { ...env, QUORUMQ_URL: "http://127.0.0.1:1" };
  const list = ["queue", "list"];
  assert.equal((await runCli(["--timeout", "0.2", ...list], { env: elsewhere })).code, 69);
  assert.equal((await runCli([...list, "--url", server.url], { env: elsewhere })).code, 0);
  assert.equal((await runCli(["--profile", "none", "queue", "list"], { env })).code, 78);
  assert.equal((await runCli(["profile", "delete", "here"], { env })).code, 0);
  assert.equal((await runCli(["profile", "list"], { env })).stdout, "");
});

test("a profile with an unknown field, or with a token that other users can read, is rejected", async () => {
  const env = { QUORUMQ_PROFILES: join(directory.path, "profiles-bad") };
  const set = ["profile", "set", "odd", "--url", server.url];
  await runCli(set, { env });
  const path = join(env.QUORUMQ_PROFILES, "profiles", "odd.json");
  writeFileSync(path, '{"url": "x", "prot": 1}');
  const unknown = await runCli(["--profile", "odd", "status"], { env });
  assert.deepEqual([unknown.code, /prot/.test(unknown.stderr)], [78, true]);
  const open = join(env.QUORUMQ_PROFILES, "profiles", "open.json");
  writeFileSync(open, '{"token": "secret"}', { mode: 0o644 });
  assert.equal((await runCli(["--profile", "open", "status"], { env })).code, 78);
});

test("bench counts full cycles, loses none, and leaves nothing behind", async () => {
  const args = [
    "bench",
    "--duration",
    "1",
    "--warm-up",
    "0.5",
    "--tasks-per-message",
    "16",
    "--size",
    "64",
  ];
  const done = await runJson<{ cyclesPerSecond: number; lost: number; completed: number }>(args);
  assert.ok(done.cyclesPerSecond > 0);
  assert.equal(done.lost, 0);
  const { queues } = await runJson<{ queues: { queue: string; ready: number }[] }>([
    "queue",
    "list",
  ]);
  assert.ok(queues.every(({ queue, ready }) => !queue.startsWith("quorumq-bench") || ready === 0));
});

test("doctor accepts a suitable machine, and names the problems of another", async () => {
  const env = { ...portsEnv(await freePorts()), QUORUMQ_STORAGE_PATH: join(directory.path, "new") };
  const good = await runCli(["doctor"], { env });
  assert.match(good.stdout, /^ok {4}configuration: valid$/m);
  assert.match(good.stdout, /^\w+ +fsync: median [\d.]+ ms/m);
  assert.match(good.stdout, /^ok {4}http listener: .* is free$/m);
  const nowhere = { ...env, QUORUMQ_STORAGE_PATH: "/no/such/parent" };
  const bad = await runCli(["doctor", "--json"], { env: nowhere });
  assert.equal(bad.code, 1);
  const { ok, checks } = JSON.parse(bad.stdout) as { ok: boolean; checks: { detail: string }[] };
  assert.equal(ok, false);
  assert.ok(checks.some(({ detail }) => detail.includes("parent missing")));
  const wrong = await runCli(["doctor"], { env: { ...env, PORT: "http" } });
  assert.equal(wrong.code, 78);
  assert.match(wrong.stdout, /^FAIL {2}configuration: http\.port/m);
  const used = { ...env, ...portsEnv(server.ports) };
  assert.match(
    (await runCli(["doctor"], { env: used })).stdout,
    /^warn {2}http listener: .* in use/m,
  );
});

test("the completion script completes commands and flags in bash", async () => {
  const { code, stdout } = await run(["completion", "bash"]);
  assert.equal(code, 0);
  assert.match(stdout, /complete .*quorumq/);
  const words = await run(["complete", "--", "queue", "p"]);
  assert.match(words.stdout, /^purge/m);
  assert.match(words.stdout, /^pause/m);
  const flags = await run(["complete", "--", "enqueue", "--pri"]);
  assert.match(flags.stdout, /^--priority/m);
});

test("without a terminal top prints one block per refresh, and one line per refresh as JSON", async () => {
  const { code, stdout } = await run(["top", "-n", "2", "-i", "0.2"]);
  assert.equal(code, 0);
  assert.equal(stdout.match(/^quorumq top/gm)?.length, 2);
  assert.match(stdout, /^NODE +LEADS/m);
  const lines = await run(["--json", "top", "-n", "2", "-i", "0.2"]);
  const views = lines.stdout
    .trim()
    .split("\n")
    .map((line) => JSON.parse(line) as { nodes: { id: string }[] });
  assert.deepEqual(
    views.map(({ nodes }) => nodes.length),
    [1, 1],
  );
});

test("top on a terminal refreshes in colour and quits on q", async () => {
  const top = startOnTerminal(["top", "-i", "0.2"], { env: reaching(server) });
  await top.until("NODE");
  top.child.stdin?.write("q");
  const { code, stdout } = await top.ended;
  assert.equal(code, 0);
  assert.ok(stdout.includes("\u001b[1m"));
  const plain = startOnTerminal(["--no-color", "status"], { env: reaching(server) });
  assert.ok(!(await plain.ended).stdout.includes("\u001b[1m"));
});

test("a long enqueue shows a bar on a terminal", async () => {
  const file = join(directory.path, "lines");
  writeFileSync(file, Array.from({ length: 20_000 }, (_, i) => `{"n":${i}}`).join("\n"));
  const args = ["enqueue", "bar", "--lines", "--file", file];
  const { code, stdout } = await startOnTerminal(args, { env: reaching(server) }).ended;
  assert.equal(code, 0, stdout);
  assert.match(stdout, /enqueue .*%/);
  assert.match(stdout, /20000 created/);
});

test("a task's content cannot move the terminal's cursor", async () => {
  const { id } = await runJson<Task>([
    "enqueue",
    "escape",
    '"\\u001b[2J\\u202e"',
    "--max-attempts",
    "1",
  ]);
  await run(["work", "escape", "-n", "1", "--exec", "printf '\\033[31mred' >&2; exit 1"]);
  for (const args of [
    ["task", "get", id],
    ["task", "list", "-q", "escape"],
  ]) {
    const { stdout } = await run(args);
    assert.ok(!stdout.includes("\u001b"), JSON.stringify(stdout));
    assert.ok(!stdout.includes("\u202e"));
  }
});

test("help has examples, and every command has a description", () => {
  const entry = fileURLToPath(new URL("../../../dist/main.cjs", import.meta.url));
  for (const args of [["enqueue"], ["work"], ["queue"], ["profile"]]) {
    const { stdout } = spawnSync(process.execPath, [entry, ...args, "--help"], {
      encoding: "utf8",
    });
    assert.match(stdout, /^Examples:/m, args.join(" "));
  }
});

test("queue close rejects new tasks, waits until the queue is empty, and can be undone", async () => {
  await runJson<Task>(["enqueue", "moving", "1"]);
  const early = await run(["queue", "close", "moving", "--wait", "0"]);
  assert.equal(early.code, 75);
  assert.match(early.stdout, /^moving +1 .* closed\n.*1 left for workers$/m);
  const refused = await run(["enqueue", "moving", "2"]);
  assert.equal(refused.code, 5);
  assert.match(refused.stderr, /accepts no new tasks here/);
  const waiting = run(["queue", "close", "moving", "--wait", "20"]);
  await runJson(["work", "moving", "--exec", "cat", "--idle", "0.1"]);
  assert.deepEqual(
    [(await waiting).code, (await waiting).stdout],
    [0, "moving: closed for new tasks, and empty\n"],
  );
  assert.equal((await run(["queue", "open", "moving"])).code, 0);
  await runJson<Task>(["enqueue", "moving", "3"]);
  assert.equal((await run(["queue", "close"])).code, 64);
});
