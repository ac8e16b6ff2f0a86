/** `quorumq work`: one command per task, and the possible outcomes. */
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { constants } from "../../../src/common/base/constants/index.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";
import { type RunningCli, reaching, runCli, startCli } from "./run.ts";

const directory = makeDirectory();
let server: Server;

before(async () => {
  server = await startServer(join(directory.path, "data"), {
    BACKOFF_POLICY: "fixed",
    BACKOFF_BASE_SECONDS: "60",
  });
});

after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

const env = () => reaching(server);
const run = (args: readonly string[]) => runCli(args, { env: env() });

interface Task {
  readonly state: string;
  readonly attempts: number;
  readonly error?: string;
  readonly runAt?: string;
  readonly attemptHistory: readonly { number: number; outcome: string; error: string }[];
}

/** These helpers use HTTP, because starting a command takes longer than most of the tests. */
async function call<T>(path: string, body?: string): Promise<T> {
  const post = { method: "POST", headers: { "content-type": "application/json" } };
  const response = await fetch(`${server.url}/v1${path}`, body ? { ...post, body } : {});
  const text = await response.text();
  assert.ok(response.ok, text);
  return JSON.parse(text) as T;
}

/** @param payload - JSON */
async function enqueue(queue: string, payload: string, options: object = {}): Promise<string> {
  const body = JSON.stringify({ queue, payload: JSON.parse(payload), ...options });
  return (await call<{ id: string }>("/tasks", body)).id;
}

const taskOf = (id: string) => call<Task>(`/tasks/${id}`);

async function resultOf(id: string): Promise<unknown> {
  const { result } = await call<{ result: { result?: unknown } | null }>(`/tasks/${id}/result`);
  return result?.result;
}

test("the command gets the payload on standard input and the task in the environment; its output is the result", async () => {
  const id = await enqueue("echo", '{"a": [1, 2]}');
  const command =
    'printf \'{"in": %s, "id": "%s", "n": %s}\' "$(cat)" "$QUORUMQ_TASK_ID" "$QUORUMQ_TASK_ATTEMPT"';
  const { code, stderr } = await run(["work", "echo", "-n", "1", "--exec", command]);
  assert.equal(code, 0, stderr);
  assert.deepEqual(await resultOf(id), { in: { a: [1, 2] }, id, n: 1 });
});

test("output that is not JSON is stored as text, no output as no result; --no-result stores nothing", async () => {
  const [text, none, dropped] = [
    await enqueue("out-1", "1"),
    await enqueue("out-2", "1"),
    await enqueue("out-3", "1"),
  ];
  await run(["work", "out-1", "-n", "1", "--exec", "echo hello; echo world"]);
  await run(["work", "out-2", "-n", "1", "--exec", "true"]);
  await run(["work", "out-3", "-n", "1", "--no-result", "--exec", "echo 5"]);
  assert.equal(await resultOf(text), "hello\nworld");
  assert.equal(await resultOf(none), undefined);
  assert.equal(await resultOf(dropped), undefined);
});

test("a last attempt that fails is reported as failed", async () => {
  await run(["enqueue", "last", "1", "--max-attempts", "1"]);
  const worked = await run(["--json", "work", "last", "-n", "1", "--exec", "exit 7"]);
  assert.equal((JSON.parse(worked.stdout) as { event: string }).event, "failed");
});

test("any other exit code fails the attempt, with the last line of standard error as the reason", async () => {
  const id = await enqueue("retry", "1");
  const worked = await run([
    "--json",
    "work",
    "retry",
    "-n",
    "1",
    "--exec",
    "echo bad day >&2; exit 7",
  ]);
  assert.equal(worked.code, 0);
  const event = JSON.parse(worked.stdout) as { event: string; reason: string };
  assert.deepEqual([event.event, event.reason], ["retry", "exit 7: bad day"]);
  const task = await taskOf(id);
  assert.deepEqual([task.state, task.attempts, task.error], ["delayed", 1, "exit 7: bad day"]);
  assert.deepEqual(
    task.attemptHistory.map(({ number, outcome, error }) => [number, outcome, error]),
    [[1, "nacked", "exit 7: bad day"]],
  );
  const log = await run(["task", "log", id]);
  assert.match(log.stdout, /^\S+Z bad day\n$/u);
});

test("exit code 100 fails the task permanently; --fail-code selects another code", async () => {
  const [usual, chosen] = [await enqueue("fail-1", "1"), await enqueue("fail-2", "1")];
  await run(["work", "fail-1", "-n", "1", "--exec", "exit 100"]);
  await run(["work", "fail-2", "-n", "1", "--fail-code", "9", "--exec", "exit 9"]);
  assert.equal((await taskOf(usual)).state, "failed");
  assert.equal((await taskOf(chosen)).state, "failed");
});

test("exit code 75 postpones the task for as long as the command says, and uses no attempt", async () => {
  for (const [command, seconds] of [
    ["echo busy >&2; echo 700; exit 75", 700],
    ["exit 75", 60],
  ] as const) {
    const queue = `off-${seconds}`;
    const id = await enqueue(queue, "1");
    const fromMs = Date.now();
    const worked = await run(["--json", "work", queue, "-n", "1", "--exec", command]);
    const toMs = Date.now();
    assert.equal((JSON.parse(worked.stdout) as { event: string }).event, "postponed");
    const { state, attempts, runAt } = await taskOf(id);
    assert.deepEqual([state, attempts], ["delayed", 0]);
    // The server's time may differ from the wall clock by this much.
    const slackMs = constants.clockToleranceMs;
    const atMs = Date.parse(runAt ?? "") - seconds * 1000;
    assert.ok(atMs >= fromMs - slackMs && atMs <= toMs + slackMs, `${runAt} for ${seconds} s`);
  }
});

test("a task's own time limit overrides the worker's", async () => {
  const id = await enqueue("own-limit", "1", { timeLimitSeconds: 0.3 });
  await run(["work", "own-limit", "-n", "1", "--time-limit", "60", "--exec", "sleep 600"]);
  assert.equal((await taskOf(id)).error, "exceeded its time limit of 0.3 s");
});

test("a command that times out is killed with all its child processes", async () => {
  const id = await enqueue("late", "1");
  const command = "sleep 600 & sleep 600";
  const args = ["work", "late", "-n", "1", "--time-limit", "0.2", "--exec", command];
  const { code } = await run(args);
  assert.equal(code, 0);
  assert.equal((await taskOf(id)).error, "exceeded its time limit of 0.2 s");
});

test("a result over the size limit fails the task with the reason", async () => {
  const id = await enqueue("large", "1");
  await run(["work", "large", "-n", "1", "--exec", "head -c 1100000 /dev/zero"]);
  const task = await taskOf(id);
  assert.equal(task.state, "failed");
  assert.match(task.error ?? "", /result_json: \d+ bytes, over 1048576 bytes/);
});

test("commands run in parallel up to --concurrency", async () => {
  for (let i = 0; i < 4; i++) await enqueue("side", String(i));
  // each command waits until all four have started
  const folder = join(directory.path, "side");
  const command = `mkdir -p ${folder}; touch ${folder}/$QUORUMQ_TASK_ID; while [ $(ls ${folder} | wc -l) -lt 4 ]; do sleep 0.05; done`;
  const { code } = await run(["work", "side", "-c", "4", "-n", "4", "--exec", command]);
  assert.equal(code, 0);
});

test("--idle stops a worker that finds no tasks", async () => {
  assert.equal((await run(["work", "nothing", "--idle", "0.3", "--exec", "true"])).code, 0);
});

test("a lease is extended while the command runs", async () => {
  const id = await enqueue("long", "1");
  const args = ["work", "long", "-n", "1", "--lease", "1", "--exec", "sleep 2.5"];
  assert.equal((await run(args)).code, 0);
  const task = await taskOf(id);
  assert.deepEqual([task.state, task.attempts], ["completed", 1]);
});

test("SIGTERM, even if repeated, lets a running command finish, then exits with 0", async () => {
  const id = await enqueue("grace", "1");
  const releaseFile = join(directory.path, "gate");
  const command = `echo begun >&2; while [ ! -e ${releaseFile} ]; do sleep 0.05; done`;
  const work = startCli(["work", "grace", "--exec", command], { env: env() });
  await work.until("begun");
  work.child.kill("SIGTERM");
  await work.until("Ctrl-C kills them");
  work.child.kill("SIGTERM");
  writeFileSync(releaseFile, "");
  assert.equal((await work.ended).code, 0);
  assert.equal((await taskOf(id)).state, "completed");
});

test("after --grace or Ctrl-C, the command is killed and its task released", async () => {
  for (const [queue, flags, signals] of [
    ["grace-over", ["--grace", "0.2"], 1],
    ["twice", ["--grace", "600"], 2],
  ] as const) {
    const id = await enqueue(queue, "1");
    const args = ["work", queue, ...flags, "--exec", "echo begun >&2; exec sleep 600"];
    const work = startCli(args, { env: env() });
    await work.until("begun");
    work.child.kill("SIGTERM");
    await work.until("Ctrl-C kills them");
    if (signals === 2) work.child.kill("SIGINT");
    const { code } = await work.ended;
    assert.ok(code === 0 || code === 130, String(code));
    const task = await taskOf(id);
    assert.deepEqual([task.state, task.attempts], ["ready", 0], queue);
  }
});

/** Starts a worker whose command is running. `group` is the command's process group. */
async function startWorking(queue: string, command: string, ...flags: string[]) {
  const id = await enqueue(queue, "1");
  const script = join(directory.path, `${queue}.sh`);
  const begin = `echo "group $(cut -d ' ' -f 5 /proc/$$/stat) begun" >&2`;
  writeFileSync(
    script,
    command.replace("BEGIN", () => begin),
  );
  const work = startCli(["work", queue, "--exec", `sh ${script}`, ...flags], { env: env() });
  await work.until("begun");
  return { id, work, group: Number(/group (\d+) begun/u.exec(work.output.stderr)?.[1]) };
}

async function assertReturned(id: string, work: RunningCli, code = 0): Promise<void> {
  const ended = await work.ended;
  assert.equal(ended.code, code, ended.stderr);
  const { state, attempts } = await taskOf(id);
  assert.deepEqual([state, attempts], ["ready", 0], ended.stderr);
}

/** Whether the process exists and is not a zombie. */
function isRunning(pid: number): boolean {
  try {
    return !/\) Z /u.test(readFileSync(`/proc/${pid}/stat`, "utf8"));
  } catch {
    return false;
  }
}

const idle = "while :; do sleep 0.05; done";

test("SIGTERM to every process costs no attempt, however the command exits", async () => {
  for (const [i, trap] of ["", "trap 'exit 143' TERM", "trap 'exit 255' TERM"].entries()) {
    const { id, work, group } = await startWorking(`all-${i}`, `${trap}\nBEGIN; ${idle}`);
    work.child.kill("SIGTERM");
    await work.until("Ctrl-C kills them");
    process.kill(-group, "SIGTERM");
    await assertReturned(id, work);
  }
});

test("a command that dies of SIGTERM before its worker gets the signal costs no attempt", async (t) => {
  const { id, work, group } = await startWorking("child-first", `BEGIN; ${idle}`);
  const fromMs = performance.now();
  process.kill(-group, "SIGTERM");
  while (isRunning(group)) await new Promise(setImmediate);
  work.child.kill("SIGTERM");
  if (performance.now() - fromMs > constants.clientSignalWaitMs / 2) {
    await work.ended;
    return t.diagnostic("inconclusive: the machine delayed the second signal");
  }
  await assertReturned(id, work);
});

test("a program that finishes its work despite SIGTERM to every process completes its task", async () => {
  const command = `trap 'echo 7; exit 0' TERM; BEGIN; ${idle}`;
  const { id, work, group } = await startWorking("finishes", command);
  work.child.kill("SIGTERM");
  process.kill(-group, "SIGTERM");
  assert.equal((await work.ended).code, 0);
  assert.equal(await resultOf(id), 7);
});

test("a command that is terminated without a shutdown fails its attempt", async () => {
  const id = await enqueue("terminated", "1");
  await run(["work", "terminated", "-n", "1", "--exec", "kill -TERM $$"]);
  const { state, attempts } = await taskOf(id);
  assert.deepEqual([state, attempts], ["delayed", 1]);
});

test("a program that ignores SIGTERM is killed before its task is returned", async () => {
  const command = `trap '' TERM; echo "pid $$" >&2; BEGIN; exec >/dev/null 2>&1; ${idle}`;
  const { id, work } = await startWorking("stubborn", command);
  work.child.kill("SIGINT");
  await assertReturned(id, work, 130);
  assert.equal(isRunning(Number(/pid (\d+)/u.exec(work.output.stderr)?.[1])), false);
});

test("a worker whose output pipe is closed returns its tasks before it exits", async () => {
  const command = "BEGIN; while :; do echo more >&2; sleep 0.05; done";
  const { id, work } = await startWorking("no-reader", command, "--grace", "0.2");
  work.child.stderr?.destroy();
  await assertReturned(id, work);
});

test("--grace does not limit the last command of --tasks", async () => {
  const id = await enqueue("last", "1");
  await run(["work", "last", "-n", "1", "--grace", "0", "--exec", "sleep 0.3"]);
  assert.equal((await taskOf(id)).state, "completed");
});

test("the exit code decides and all output is kept, whatever the command leaves running", async () => {
  for (const [exit, state] of [[0, "completed"] as const, [100, "failed"] as const]) {
    const queue = `daemon-${exit}`;
    const id = await enqueue(queue, "1");
    const command = `sleep 600 & echo "pid $!" >&2; head -c 300000 /dev/zero | tr '\\0' a; exit ${exit}`;
    const { code, stderr } = await run(["work", queue, "-n", "1", "--exec", command]);
    const pid = Number(/pid (\d+)/u.exec(stderr)?.[1]);
    assert.ok(isRunning(pid));
    process.kill(pid, "SIGKILL");
    assert.deepEqual([code, (await taskOf(id)).state], [0, state]);
    if (exit === 0) assert.equal(await resultOf(id), "a".repeat(300_000));
  }
});

test("the command of a canceled task is killed", async () => {
  const id = await enqueue("canceled", "1");
  const work = startCli(["work", "canceled", "--exec", "echo begun >&2; exec sleep 600"], {
    env: env(),
  });
  await work.until("begun");
  assert.equal((await run(["task", "cancel", id])).code, 0);
  await work.until("command stopped");
  work.child.kill("SIGTERM");
  assert.equal((await work.ended).code, 0);
  assert.equal((await taskOf(id)).state, "canceled");
});

test("the worker reconnects after its server restarts", async () => {
  const data = join(directory.path, "restarted");
  const first = await startServer(data);
  const work = startCli(["work", "again", "-n", "1", "--exec", "cat"], { env: reaching(first) });
  await runCli(["work", "x", "--idle", "0.3", "--exec", "true"], { env: reaching(first) });
  first.signal("SIGKILL");
  await first.ended;
  const second = await startServer(data, {}, first.ports);
  const done = await runCli(["enqueue", "again", "5"], { env: reaching(second) });
  assert.equal(done.code, 0, done.stderr);
  assert.equal((await work.ended).code, 0);
  second.signal("SIGTERM");
  await second.ended;
});

test("a worker and a waiting caller report a paused queue, and finish normally after it resumes", async () => {
  const id = await enqueue("held", "1");
  assert.equal((await run(["queue", "pause", "held"])).code, 0);
  const worker = startCli(["work", "held", "-n", "1", "--exec", "cat"], { env: env() });
  const caller = startCli(["task", "result", id, "--wait", "60"], { env: env() });
  await worker.until("no tasks are delivered: queue held is paused");
  await caller.until("is ready, and queue held is paused");
  assert.equal((await run(["queue", "resume", "held"])).code, 0);
  assert.equal((await worker.ended).code, 0);
  const { code, stdout } = await caller.ended;
  assert.deepEqual([code, stdout.trim()], [0, "1"]);
});
