/** End-to-end tests of workflows with one node, the SDK and the CLI. */

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { after, before, test } from "node:test";
import type { TaskOutcome } from "../../src/clients/typescript/index.ts";
import {
  type ClaimedTaskRecord,
  type Client,
  createClient,
  QuorumQError,
  type TaskBefore,
  type UntypedWorkerOptions,
  type Worker,
  type WorkflowConfig,
  type WorkflowRecord,
} from "../../src/clients/typescript/index.ts";
import { httpClient } from "../http-client.ts";
import { makeDirectory, runQuorumq, type Server, startServer } from "./process.ts";

const directory = makeDirectory();
let server: Server;
let http: Client;

before(async () => {
  server = await startServer(directory.path);
  http = httpClient(server.url);
});
after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

async function work(queue: string, handler: UntypedWorkerOptions["handler"]): Promise<Worker> {
  const endpoints = `127.0.0.1:${server.ports.grpc}`;
  const worker = createClient(server.url, { grpc: endpoints }).createWorker({
    queues: [queue],
    handler,
  });
  await worker.start();
  return worker;
}

async function ended(key: string): Promise<WorkflowRecord> {
  for (;;) {
    const workflow = await http.workflows.get(key);
    if (workflow.state !== "active") return workflow;
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}

const item = (name: string, queue: string, after: readonly TaskBefore[] = []) => {
  return { name, queue, payload: {}, after, maxAttempts: 1 };
};
const byName = (items: readonly ReturnType<typeof item>[]) =>
  Object.fromEntries(items.map(({ name, ...task }) => [name, task]));
const create = (items: Parameters<typeof byName>[0], options: Omit<WorkflowConfig, "tasks"> = {}) =>
  http.workflows.create({ ...options, tasks: byName(items) });
const statesOf = ({ tasks }: WorkflowRecord) =>
  Object.fromEntries(tasks.map(({ name, state }) => [name, state]));
const codeOf = (error: unknown) => (error instanceof QuorumQError ? error.code : String(error));

test("a task of a workflow invokes child tasks, and gets their results", async () => {
  const attemptLog: string[] = [];
  const worker = await work("books", async (task, { step }) => {
    attemptLog.push(`${task.workflowTask ?? `page-${task.json()}`} ${task.attempt}`);
    if (task.workflowTask !== "book") return task.json();
    return Promise.all(
      [1, 2, 3].map((page) => step.invoke("books", page, { name: `page-${page}` })),
    );
  });
  const made = await create([item("book", "books")], { id: "book" });
  const { state, counts } = await ended("book");
  await worker.stop();
  assert.equal(state, "completed");
  assert.deepEqual(counts, { tasks: 1, completed: 1, failed: 0 });
  assert.deepEqual(await made.tasks["book"]?.result(), [1, 2, 3]);
  // The attempts that waited do not count.
  assert.deepEqual([...new Set(attemptLog)].toSorted(), [
    "book 1",
    "page-1 1",
    "page-2 1",
    "page-3 1",
  ]);
});

test("a failure cancels dependents, is ignored, or fails the workflow, as each edge specifies", async () => {
  const after = [{ name: "bad", onFailure: "run" }] as const;
  const tasks = [item("bad", "f"), item("cut", "f", ["bad"]), item("runs", "f", after)];
  const fatal = [{ name: "bad", onFailure: "fail" }] as const;
  await create(tasks, { id: "some" });
  await create([...tasks, item("last", "f", fatal), item("beside", "idle")], { id: "all" });
  const seen: unknown[] = [];
  const worker = await work("f", ({ workflowTask, results }) => {
    if (workflowTask === "bad") throw new Error("broken");
    seen.push(results["bad"]);
  });
  const some = await ended("some");
  const all = await ended("all");
  await worker.stop();
  assert.deepEqual(statesOf(some), { bad: "failed", cut: "canceled", runs: "completed" });
  assert.equal(some.state, "failed");
  const canceled = { cut: "canceled", runs: "canceled", last: "canceled", beside: "canceled" };
  assert.deepEqual(statesOf(all), { bad: "failed", ...canceled });
  const bad = {
    taskId: some.tasks[0]?.taskId,
    state: "failed",
    result: undefined,
    error: "broken",
  };
  assert.deepEqual(seen, [{ ...bad, omitted: false }]);
  const cut = await http.tasks.get(some.tasks[1]?.taskId ?? "");
  assert.equal(cut.error, "PREDECESSOR_FAILED");
  assert.deepEqual(statesOf(await http.workflows.retry("some")), {
    bad: "ready",
    cut: "waiting",
    runs: "completed",
  });
  assert.equal((await http.workflows.cancel("some")).state, "canceled");
});

test("a claim over HTTP includes the results of dependencies, except large ones", async () => {
  await create([item("small", "h"), item("large", "h"), item("end", "h2", ["small", "large"])]);
  for (const text of ["x", "y".repeat(300_000)]) {
    const task = await http.workers.claim({ queues: ["h"] });
    assert.ok(task);
    await http.workers.complete(task.id, { leaseToken: task.leaseToken, result: text });
  }
  const last = await http.workers.claim({ queues: ["h2"] });
  const { small, large } = last?.results ?? {};
  assert.equal(small?.result, "x");
  assert.deepEqual([large?.state, large?.result, large?.omitted], ["completed", undefined, true]);
});

test("a purged result differs from no result, over HTTP and gRPC", async () => {
  const after = ["purged", "empty"];
  const tasks = [item("purged", "p"), item("empty", "p"), item("http", "p2", after)];
  const made = await create([...tasks, item("grpc", "p3", after)]);
  for (const result of [{ result: 1 }, {}]) {
    const task = await http.workers.claim({ queues: ["p"] });
    assert.ok(task);
    await http.workers.complete(task.id, { leaseToken: task.leaseToken, ...result });
  }
  await http.queues.purge("p", { ids: [made.tasks["purged"]?.id ?? ""] });
  const claimed = await http.workers.claim({ queues: ["p2"] });
  assert.ok(claimed);
  await http.workers.complete(claimed.id, { leaseToken: claimed.leaseToken });
  const delivered: Readonly<Record<string, Partial<TaskOutcome>>>[] = [claimed.results ?? {}];
  const worker = await work("p3", (task) => void delivered.push(task.results));
  await ended(made.id);
  assert.equal(delivered.length, 2);
  for (const results of delivered) {
    const seen = after
      .map((name) => results[name])
      .map((r) => [r?.state, r?.omitted ?? false, r?.error]);
    assert.deepEqual(seen, [
      ["completed", true, "PURGED"],
      ["completed", false, undefined],
    ]);
  }
  await worker.stop();
});

test("a retry passes over the failed tasks of a canceled workflow, and reports them", async () => {
  const made = await create([item("charge", "pay"), item("mail", "unused")]);
  const { id } = await http.tasks.enqueue("pay", {}, { maxAttempts: 1 });
  for (let task = await http.workers.claim({ queues: ["pay"] }); task;) {
    await http.workers.nack(task.id, { leaseToken: task.leaseToken });
    task = await http.workers.claim({ queues: ["pay"] });
  }
  await http.workflows.cancel(made.id);
  assert.deepEqual(await http.queues.retry("pay", { limit: 1 }), {
    retried: 1,
    rejected: 1,
    more: false,
  });
  assert.equal((await http.tasks.get(id)).state, "ready");
  const charge = made.tasks["charge"]?.id ?? "";
  const response = await fetch(`${server.url}/v1/queues/pay/retry`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ ids: [charge] }),
  });
  const notRetried = [{ id: charge, state: "failed", rejected: true }];
  assert.deepEqual(await response.json(), { retried: 0, rejected: 1, notRetried, more: false });
  const { stdout } = await runQuorumq(["queue", "retry", "pay"], { QUORUMQ_URL: server.url });
  assert.match(stdout, /^0 retried, 1 rejected.* task retry <id> gives the reason/);
  assert.equal((await http.workflows.get(made.id)).state, "canceled");
});

test("a workflow is created atomically, and once per key", async () => {
  const tasks = [item("a", "once"), item("b", "once", ["a"])];
  const first = await create(tasks, { id: "once", deadlineSeconds: 1 });
  const again = await create(tasks, { id: "once" });
  assert.deepEqual([first.duplicate, again.duplicate], [false, true]);
  const idsOf = (made: typeof first) => Object.values(made.tasks).map(({ id }) => id);
  assert.deepEqual(idsOf(again), idsOf(first));
  const wrong = [
    [item("a", "never"), item("b", "never", ["c"])],
    [item("a", "never", ["b"]), item("b", "never", ["a"])],
  ];
  for (const list of wrong) {
    assert.equal(await create(list).catch(codeOf), "invalid_argument");
  }
  assert.deepEqual((await http.tasks.list({ queue: "never" })).items, []);
  assert.equal((await ended("once")).state, "expired");
  const keys = [];
  for await (const { id } of http.workflows.list({ limit: 2 })) keys.push(id);
  assert.deepEqual(keys, keys.toSorted());
  assert.ok(keys.includes("once") && keys.includes("book"));
});

test("a unique task is created once, postponed, and created again after it has started", async () => {
  const rule = { uniqueKey: "c7", uniqueFor: "waiting", delaySeconds: 0.2 } as const;
  const first = await http.tasks.enqueue("index", { n: 1 }, rule);
  const second = await http.tasks.enqueue("index", { n: 2 }, { ...rule, onDuplicate: "postpone" });
  assert.deepEqual([first.outcome, second.outcome, second.id], ["created", "postponed", first.id]);
  const third = await http.tasks.enqueue("index", { n: 3 }, { ...rule, onDuplicate: "replace" });
  assert.equal(third.outcome, "replaced");
  const refused = http.tasks.enqueue("index", { n: 4 }, { ...rule, onDuplicate: "reject" });
  assert.equal(await refused.catch(codeOf), "idempotency_conflict");
  const task = await http.workers.claim({ queues: ["index"], waitSeconds: 5 });
  assert.deepEqual([task?.id, task?.payload], [third.id, { n: 3 }]);
  assert.equal((await http.tasks.enqueue("index", { n: 5 }, rule)).outcome, "created");
  const whole = await http.tasks.enqueue("index", { n: 6 }, { uniqueKey: "c7" });
  assert.equal(whole.outcome, "kept");
  const { code, stdout } = await runQuorumq(["enqueue", "index", "7", "--unique-key", "c7"], {
    QUORUMQ_URL: server.url,
  });
  assert.deepEqual([code, stdout.trim()], [0, whole.id]);
});

test("tasks are rerun by the time at which they finished", async () => {
  const { id } = await http.tasks.enqueue("again", { n: 1 });
  const task = await http.workers.claim({ queues: ["again"] });
  await http.workers.complete(id, { leaseToken: task?.leaseToken ?? "" });
  const now = Date.now();
  const past = { from: now - 60_000, to: now - 30_000 };
  assert.equal((await http.queues.retry("again", { ...past, states: ["completed"] })).retried, 0);
  const range = { from: now - 30_000, to: now + 30_000 };
  assert.equal((await http.queues.retry("again", { ...range, states: ["completed"] })).retried, 1);
  assert.equal((await http.workers.claim({ queues: ["again"] }))?.id, id);
});

test("a timed pause expires", async () => {
  await http.tasks.enqueue("paused", {});
  assert.equal((await http.queues.pause("paused", { seconds: 0.3 })).paused, true);
  assert.equal(await http.workers.claim({ queues: ["paused"] }), null);
  assert.ok((await http.queues.get("paused")).pausedUntil);
  assert.ok(await http.workers.claim({ queues: ["paused"], waitSeconds: 10 }));
  assert.equal((await http.queues.get("paused")).paused, false);
});

test("a breaker opens after consecutive failures, admits one probe task, and closes", async () => {
  const env = { QUORUMQ_URL: server.url };
  const flags = [
    "--breaker-failures",
    "2",
    "--breaker-seconds",
    "1",
    "--copy-to",
    "copies,tagged=red",
  ];
  const set = await runQuorumq(["queue", "set", "breaks", ...flags], env);
  assert.equal(set.code, 0, set.stderr);
  for (let i = 0; i < 5; i++)
    await http.tasks.enqueue("breaks", i, { tags: [i === 0 ? "red" : "blue"] });
  const claim = (waitSeconds = 0) => http.workers.claim({ queues: ["breaks"], waitSeconds });
  for (let i = 0; i < 2; i++) {
    const { id, leaseToken } = (await claim()) as ClaimedTaskRecord;
    await http.workers.fail(id, { leaseToken, error: "no" });
  }
  assert.equal(await claim(), null);
  assert.ok((await http.queues.get("breaks")).breakerOpenUntil);
  const { id, leaseToken } = (await claim(10)) as ClaimedTaskRecord;
  assert.equal(await claim(), null);
  await http.workers.complete(id, { leaseToken });
  assert.ok((await claim()) && (await claim()));
  assert.equal((await http.queues.get("breaks")).breakerOpenUntil, undefined);
  assert.equal((await http.queues.get("copies")).ready, 5);
  assert.equal((await http.queues.get("tagged")).ready, 1);
});

test("the CLI creates and shows workflows", async () => {
  const env = { QUORUMQ_URL: server.url };
  const list = `${directory.path}/tasks.json`;
  writeFileSync(list, JSON.stringify([item("a", "cli"), item("b", "cli", ["a"])]));
  const made = await runQuorumq(["workflow", "create", list, "--id", "cli"], env);
  assert.equal(made.code, 0, made.stderr);
  assert.match(made.stdout, /waiting/u);
  const shown = await runQuorumq(["--json", "workflow", "get", "cli"], env);
  assert.equal(JSON.parse(shown.stdout).counts.tasks, 2);
});
