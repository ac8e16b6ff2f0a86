/** End-to-end tests of workflows with one node, the SDK and the CLI. */
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { after, before, test } from "node:test";
import {
  type ClaimedRecord,
  createHttpClient,
  createWorker,
  type HttpClient,
  QuorumQError,
  type TaskHandler,
  type Worker,
  type WorkflowItem,
  type WorkflowRecord,
} from "../../src/client/index.ts";
import { makeDirectory, runQuorumq, type Server, startServer } from "./process.ts";

const directory = makeDirectory();
let server: Server;
let http: HttpClient;

before(async () => {
  server = await startServer(directory.path);
  http = createHttpClient({ endpoints: server.url });
});
after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

async function work(queue: string, handler: TaskHandler): Promise<Worker> {
  const endpoints = `127.0.0.1:${server.ports.grpc}`;
  const worker = createWorker({ endpoints }, { queues: [queue], handler });
  await worker.start();
  return worker;
}

async function ended(key: string): Promise<WorkflowRecord> {
  for (;;) {
    const workflow = await http.workflow(key);
    if (workflow.state !== "active") return workflow;
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}

const item = (name: string, queue: string, after: WorkflowItem["after"] = []): WorkflowItem => {
  return { name, queue, payload: {}, after, maxAttempts: 1 };
};
const statesOf = ({ tasks }: WorkflowRecord) =>
  Object.fromEntries(tasks.map(({ name, state }) => [name, state]));
const codeOf = (error: unknown) => (error instanceof QuorumQError ? error.code : String(error));

test("a handler waits for tasks that it adds, and gets their results", async () => {
  const attemptLog: string[] = [];
  const worker = await work("books", async (task) => {
    attemptLog.push(`${task.step} ${task.attempt}`);
    if (task.step !== "book") return task.json();
    const pages = [1, 2, 3].map((page) => ({
      name: `page-${page}`,
      queue: "books",
      payload: page,
    }));
    const parts = await http.waitForTasks(task, pages);
    return Object.values(parts).map(({ result }) => result);
  });
  const made = await http.createWorkflow([item("book", "books")], { key: "book" });
  const { state, tasks, counts } = await ended("book");
  await worker.stop();
  assert.equal(state, "completed");
  assert.deepEqual(counts, { tasks: 4, completed: 4, failed: 0 });
  const { result } = await http.getResult(made.tasks[0]?.taskId ?? "");
  assert.deepEqual(result?.result, [1, 2, 3]);
  assert.deepEqual(tasks[0]?.after, ["page-1=run", "page-2=run", "page-3=run"]);
  // The attempt that waited does not count.
  assert.deepEqual(attemptLog.toSorted(), ["book 1", "book 1", "page-1 1", "page-2 1", "page-3 1"]);
});

test("a failure cancels dependents, is ignored, or fails the workflow, as each edge specifies", async () => {
  const after = [{ name: "bad", onFailure: "run" }] as const;
  const tasks = [item("bad", "f"), item("cut", "f", ["bad"]), item("runs", "f", after)];
  const fatal = [{ name: "bad", onFailure: "fail" }] as const;
  await http.createWorkflow(tasks, { key: "some" });
  await http.createWorkflow([...tasks, item("last", "f", fatal), item("beside", "idle")], {
    key: "all",
  });
  const seen: unknown[] = [];
  const worker = await work("f", ({ step, results }) => {
    if (step === "bad") throw new Error("broken");
    seen.push(results["bad"]);
  });
  const some = await ended("some");
  const all = await ended("all");
  await worker.stop();
  assert.deepEqual(statesOf(some), { bad: "dead", cut: "canceled", runs: "completed" });
  assert.equal(some.state, "failed");
  const canceled = { cut: "canceled", runs: "canceled", last: "canceled", beside: "canceled" };
  assert.deepEqual(statesOf(all), { bad: "dead", ...canceled });
  const bad = { taskId: some.tasks[0]?.taskId, state: "dead", result: undefined, error: "broken" };
  assert.deepEqual(seen, [{ ...bad, omitted: false, isLeftOut: false }]);
  const cut = await http.getTask(some.tasks[1]?.taskId ?? "");
  assert.equal(cut.error, "PREDECESSOR_FAILED");
  assert.deepEqual(statesOf(await http.redriveWorkflow("some")), {
    bad: "ready",
    cut: "waiting",
    runs: "completed",
  });
  assert.equal((await http.cancelWorkflow("some")).state, "canceled");
});

test("a claim over HTTP includes the results of dependencies, except large ones", async () => {
  await http.createWorkflow([
    item("small", "h"),
    item("large", "h"),
    item("end", "h2", ["small", "large"]),
  ]);
  for (const text of ["x", "y".repeat(300_000)]) {
    const task = await http.claim({ queues: ["h"] });
    assert.ok(task);
    await http.complete(task.id, { leaseToken: task.leaseToken, result: text });
  }
  const last = await http.claim({ queues: ["h2"] });
  const { small, large } = last?.results ?? {};
  assert.equal(small?.result, "x");
  assert.deepEqual([large?.state, large?.result, large?.isLeftOut], ["completed", undefined, true]);
});

test("a purged result differs from no result, over HTTP and gRPC", async () => {
  const after = ["purged", "empty"];
  const tasks = [item("purged", "p"), item("empty", "p"), item("http", "p2", after)];
  const made = await http.createWorkflow([...tasks, item("grpc", "p3", after)]);
  for (const result of [{ result: 1 }, {}]) {
    const task = await http.claim({ queues: ["p"] });
    assert.ok(task);
    await http.complete(task.id, { leaseToken: task.leaseToken, ...result });
  }
  await http.purge("p", { ids: [made.tasks[0]?.taskId ?? ""] });
  const claimed = await http.claim({ queues: ["p2"] });
  assert.ok(claimed);
  await http.complete(claimed.id, { leaseToken: claimed.leaseToken });
  const delivered = [claimed.results];
  const worker = await work("p3", (task) => void delivered.push(task.results));
  await ended(made.key);
  assert.equal(delivered.length, 2);
  for (const results of delivered) {
    const seen = after.map((name) => results[name]).map((r) => [r?.state, r?.isLeftOut, r?.error]);
    assert.deepEqual(seen, [
      ["completed", true, "PURGED"],
      ["completed", false, undefined],
    ]);
  }
  await worker.stop();
});

test("a redrive passes over the dead tasks of a canceled workflow, and reports them", async () => {
  const made = await http.createWorkflow([item("charge", "pay"), item("mail", "unused")]);
  const { id } = await http.create("pay", {}, { maxAttempts: 1 });
  for (let task = await http.claim({ queues: ["pay"] }); task; ) {
    await http.nack(task.id, { leaseToken: task.leaseToken });
    task = await http.claim({ queues: ["pay"] });
  }
  await http.cancelWorkflow(made.key);
  assert.deepEqual(await http.redrive("pay", { limit: 1 }), { count: 1, refused: 1, more: false });
  assert.equal((await http.getTask(id)).state, "ready");
  const charge = made.tasks[0]?.taskId ?? "";
  const response = await fetch(`${server.url}/v1/queues/pay/redrive`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ ids: [charge] }),
  });
  const notRedriven = [{ id: charge, state: "dead", rejected: true }];
  assert.deepEqual(await response.json(), { redriven: 0, rejected: 1, notRedriven });
  const { stdout } = await runQuorumq(["queue", "redrive", "pay"], { QUORUMQ_URL: server.url });
  assert.match(stdout, /^0 redriven: 1 (refused|rejected) because the workflow was canceled/);
  assert.equal((await http.workflow(made.key)).state, "canceled");
});

test("a workflow is created atomically, and once per key", async () => {
  const tasks = [item("a", "once"), item("b", "once", ["a"])];
  const first = await http.createWorkflow(tasks, { key: "once", deadlineSeconds: 1 });
  const again = await http.createWorkflow(tasks, { key: "once" });
  assert.deepEqual([first.duplicate, again.duplicate], [false, true]);
  assert.deepEqual(again.tasks, first.tasks);
  const wrong = [
    [item("a", "never"), item("b", "never", ["c"])],
    [item("a", "never", ["b"]), item("b", "never", ["a"])],
    [item("a", "never"), item("a", "never")],
  ];
  for (const list of wrong) {
    assert.equal(await http.createWorkflow(list).catch(codeOf), "invalid_argument");
  }
  assert.deepEqual((await http.listTasks({ queue: "never" })).tasks, []);
  assert.equal((await ended("once")).state, "expired");
  const keys = [];
  for await (const { key } of http.allWorkflows({ limit: 2 })) keys.push(key);
  assert.deepEqual(keys, keys.toSorted());
  assert.ok(keys.includes("once") && keys.includes("book"));
});

test("a unique task is created once, postponed, and created again after it has started", async () => {
  const rule = { uniqueKey: "c7", uniqueFor: "waiting", delaySeconds: 0.2 } as const;
  const first = await http.createUnique("index", { n: 1 }, rule);
  const second = await http.createUnique("index", { n: 2 }, { ...rule, onDuplicate: "postpone" });
  assert.deepEqual([first.outcome, second.outcome, second.id], ["created", "postponed", first.id]);
  const third = await http.createUnique("index", { n: 3 }, { ...rule, onDuplicate: "replace" });
  assert.equal(third.outcome, "replaced");
  const refused = http.createUnique("index", { n: 4 }, { ...rule, onDuplicate: "reject" });
  assert.equal(await refused.catch(codeOf), "idempotency_conflict");
  const task = await http.claim({ queues: ["index"], waitSeconds: 5 });
  assert.deepEqual([task?.id, task?.payload], [third.id, { n: 3 }]);
  assert.equal((await http.createUnique("index", { n: 5 }, rule)).outcome, "created");
  const whole = await http.createUnique("index", { n: 6 }, { uniqueKey: "c7" });
  assert.equal(whole.outcome, "first");
  const { code, stdout } = await runQuorumq(["enqueue", "index", "7", "--unique-key", "c7"], {
    QUORUMQ_URL: server.url,
  });
  assert.deepEqual([code, stdout.trim()], [0, whole.id]);
});

test("tasks are rerun by the time at which they finished", async () => {
  const { id } = await http.create("again", { n: 1 });
  const task = await http.claim({ queues: ["again"] });
  await http.complete(id, { leaseToken: task?.leaseToken ?? "" });
  const now = Date.now();
  const past = { from: now - 60_000, to: now - 30_000 };
  assert.equal((await http.replay("again", past)).count, 0);
  const range = { from: now - 30_000, to: now + 30_000 };
  assert.equal((await http.replay("again", range, { states: ["completed"] })).count, 1);
  assert.equal((await http.claim({ queues: ["again"] }))?.id, id);
});

test("a timed pause expires", async () => {
  await http.create("paused", {});
  assert.equal((await http.pause("paused", { seconds: 0.3 })).paused, true);
  assert.equal(await http.claim({ queues: ["paused"] }), null);
  assert.ok((await http.queue("paused")).pausedUntil);
  assert.ok(await http.claim({ queues: ["paused"], waitSeconds: 10 }));
  assert.equal((await http.queue("paused")).paused, false);
});

test("a breaker opens after consecutive failures, admits one probe task, and closes", async () => {
  const env = { QUORUMQ_URL: server.url };
  const flags = [
    "--breaker-failures",
    "2",
    "--breaker-seconds",
    "1",
    "--copy-to",
    "copies",
    "tagged=red",
  ];
  const set = await runQuorumq(["queue", "set", "breaks", ...flags], env);
  assert.equal(set.code, 0, set.stderr);
  for (let i = 0; i < 5; i++) await http.create("breaks", i, { tags: [i === 0 ? "red" : "blue"] });
  const claim = (waitSeconds = 0) => http.claim({ queues: ["breaks"], waitSeconds });
  for (let i = 0; i < 2; i++) {
    const { id, leaseToken } = (await claim()) as ClaimedRecord;
    await http.fail(id, { leaseToken, error: "no" });
  }
  assert.equal(await claim(), null);
  assert.ok((await http.queue("breaks")).restsUntil);
  const { id, leaseToken } = (await claim(10)) as ClaimedRecord;
  assert.equal(await claim(), null);
  await http.complete(id, { leaseToken });
  assert.ok((await claim()) && (await claim()));
  assert.equal((await http.queue("breaks")).restsUntil, undefined);
  assert.equal((await http.queue("copies")).ready, 5);
  assert.equal((await http.queue("tagged")).ready, 1);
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
