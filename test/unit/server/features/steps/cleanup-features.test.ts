/** The cleanup of a task and the retry of a step, crossed with the other features. */

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { systemTenant } from "../../../../../src/common/base/webhooks.ts";
import { specTenant } from "../../../../spec/product/http-api.ts";
import { assertHas, type Body, type Lease, StepNode } from "./harness.ts";

const day = 86_400;
const exception = { type: "HttpError", message: "503" };

/** Claims a task, and stores a step of it. */
async function start(node: StepNode, queue = "q", fields: object = {}): Promise<Body> {
  const lease = await node.claim(queue);
  await node.op(lease, "open", undefined, fields);
  await node.op(lease, "save", "rent");
  return lease;
}

async function startAndSleep(node: StepNode, queue = "q"): Promise<Body> {
  const lease = await start(node, queue);
  await node.sleep(lease, day);
  return lease;
}

/** Claims a task that is ending, and finishes its cleanup. */
async function cleanUp(
  node: StepNode,
  { id }: Pick<Lease, "id">,
  { compensates = false, queue = "q" } = {},
) {
  const lease = await node.claim(queue);
  assert.equal(lease.id, id);
  assert.ok((await node.op(lease, "open"))["ending"]);
  if (compensates) {
    await node.op(lease, "confirm");
    await node.op(lease, "save", "return", { cleanup: true });
  }
  assertHas(await node.op(lease, "finish", undefined, { outcome: "cleaned_up" }), {
    code: undefined,
  });
}

const cancel = (node: StepNode, { id }: Pick<Lease, "id">, body = {}) =>
  node.must("POST /tasks/:id/cancel", id, body);

const nack = (node: StepNode, { id, leaseToken }: Lease, fields = {}) =>
  node.must("POST /tasks/:id/nack", id, { leaseToken, delaySeconds: 0, error: "again", ...fields });

const appliedEntries = (node: StepNode) => node.product.shards[0]?.stats().applied ?? 0;

describe("a cancel", () => {
  test("returns the ending, and with force ends the cleanup and its lease", async () => {
    const node = await StepNode.start();
    await node.create();
    const lease = await start(node);
    assertHas(await cancel(node, lease), { state: "leased", ending: "canceled" });
    assertHas(await cancel(node, lease), { state: "leased", ending: "canceled" });
    assertHas(await cancel(node, lease, { force: true }), { state: "canceled", ending: undefined });
    assertHas(await node.op(lease, "save", "late"), { code: "lease_lost" });
    await node.check();
  });

  test("returns the ending in a queue that retains no canceled task", async () => {
    const node = await StepNode.start();
    await node.must("PUT /queues/:queue", "q", { singleShard: true, maxFailed: 0 });
    await node.create();
    const lease = await startAndSleep(node);
    assertHas(await cancel(node, lease), { state: "ready", ending: "canceled" });
    assertHas(await cancel(node, lease, { force: true }), { state: "canceled", ending: undefined });
    await node.check();
  });

  test("of many tasks counts each once, and with force ends their cleanups", async () => {
    const node = await StepNode.start(4);
    for (let i = 0; i < 6; i++) {
      await node.create();
      await (i % 2 === 0 ? start(node) : startAndSleep(node));
    }
    await node.create();
    const change = (fields = {}) =>
      node.send("POST /tasks/change", "", { action: "cancel", queue: "q", ...fields });
    assertHas(await change(), { changed: 7, cursor: undefined });
    assertHas(await change(), { changed: 0, cursor: undefined });
    assertHas(await change({ action: "run-now", force: true }), { code: "invalid_argument" });
    assertHas(await change({ force: true }), { changed: 6 });
    assertHas(await node.must("POST /tasks/count", "", { state: "canceled" }), { count: 7 });
    await node.check();
  });

  test("ends the start deadline of a retried task, whose cleanup goes first", async () => {
    const node = await StepNode.start();
    await node.create({ startWithinSeconds: 10 });
    const lease = await startAndSleep(node);
    await cancel(node, lease, { force: true });
    await node.create();
    await node.must("POST /tasks/:id/retry", lease.id);
    await cancel(node, lease);
    await node.wait(20_000);
    await node.check();
    await cleanUp(node, lease);
    assertHas(await node.task(lease.id), { state: "canceled" });
  });
});

describe("a task in its cleanup", () => {
  test("waits while its queue is paused, and runs in a closed one after a restart", async () => {
    const node = await StepNode.start();
    await node.create();
    const lease = await startAndSleep(node);
    await node.must("POST /queues/:queue/pause", "q");
    await node.must("POST /queues/:queue/close", "q");
    await cancel(node, lease);
    await node.restart();
    assert.equal((await node.claim()).id, undefined);
    await node.must("POST /queues/:queue/resume", "q");
    await cleanUp(node, lease);
    await node.check();
  });

  test("keeps its ordered key and its permit", async () => {
    for (const settings of [{ ordered: true }, { limits: ["one"] }]) {
      const node = await StepNode.start();
      await node.must("PUT /limits/:name", "one", { concurrency: 1 });
      await node.must("PUT /queues/:queue", "q", settings);
      await node.create({ fairnessKey: "k" });
      const next = await node.create({ fairnessKey: "k" });
      const lease = await start(node);
      await cancel(node, lease);
      await node.wait(15_000);
      assert.equal((await node.claim()).id, undefined);
      await node.op(lease, "finish", undefined, { outcome: "cleaned_up" });
      assert.equal((await node.claim()).id, next.id);
      await node.check();
    }
  });

  test("leaves its unique key to the next request for the work", async () => {
    const node = await StepNode.start();
    const create = () =>
      node.must("POST /tasks/unique", "", { queue: "q", payload: 1, uniqueKey: "u" });
    await create();
    const lease = await startAndSleep(node);
    assertHas(await create(), { outcome: "kept" });
    await cancel(node, lease);
    assertHas(await create(), { outcome: "created" });
    await cleanUp(node, lease);
    assertHas(await create(), { outcome: "kept" });
    await node.check();
  });

  test("is still retried after a newer task has superseded it", async () => {
    const node = await StepNode.start();
    const unique = { uniqueKey: "u", uniqueFor: "waiting", onDuplicate: "replace" };
    const create = () =>
      node.must("POST /tasks/unique", "", { queue: "q", payload: 1, delaySeconds: 5, ...unique });
    await create();
    await node.wait(5_000);
    const lease = await start(node);
    await create();
    await node.sleep(lease, day);
    assertHas(await node.task(lease.id), { state: "ready", ending: "canceled" });
    await nack(node, await node.claim());
    await cleanUp(node, lease);
    assertHas(await node.task(lease.id), { state: "canceled" });
    await node.check();
  });

  test("keeps its batch unfinished, at no cost", async () => {
    const node = await StepNode.start();
    await node.must("POST /batches", "", { id: "b" });
    const tasks = Array.from({ length: 3 }, () => ({ queue: "q", payload: 1, batchId: "b" }));
    await node.must("POST /tasks/bulk", "", { tasks });
    const leases = [await start(node), await start(node)];
    for (const lease of leases) await nack(node, lease);
    await node.must("POST /batches/:id/cancel", "b");
    await node.wait(5_000);
    await node.check();
    const before = appliedEntries(node);
    await node.wait(60_000);
    assert.equal(appliedEntries(node), before);
    assertHas(await node.must("GET /batches/:id", "b"), { finishedAt: undefined });
    for (const _ of leases) {
      await node.op(await node.claim(), "finish", undefined, { outcome: "cleaned_up" });
    }
    await node.wait(5_000);
    const batch = await node.must("GET /batches/:id", "b");
    assert.equal(batch.state, "canceled");
    assert.notEqual(batch["finishedAt"], undefined);
    await node.check();
  });

  test("holds back the next run of its schedule, at no cost", async () => {
    const node = await StepNode.start();
    const schedule = { queue: "q", payload: 1, everySeconds: 20, overlap: "cancel" };
    await node.must("PUT /schedules/:name", "s", schedule);
    await node.wait(21_000);
    const lease = await startAndSleep(node);
    await node.wait(21_000);
    assertHas(await node.task(lease.id), { ending: "canceled" });
    const before = appliedEntries(node);
    await node.wait(10_000);
    assert.equal(appliedEntries(node), before);
    assertHas(await node.must("POST /tasks/count", "", { queue: "q" }), { count: 1 });
    await cleanUp(node, lease);
    await node.wait(2_000);
    assertHas(await node.must("POST /tasks/count", "", { state: "ready" }), { count: 1 });
  });

  test("keeps the reason for which its parent has canceled it", async () => {
    const node = await StepNode.start();
    const parent = await node.lease();
    const id = await node.invoke(parent);
    const child = await start(node, "kids");
    await cancel(node, parent);
    await nack(node, child);
    await cleanUp(node, child, { queue: "kids" });
    assertHas(await node.task(id), { state: "canceled", error: "PARENT_CANCELED" });
    assertHas(await cancel(node, child), { error: "PARENT_CANCELED" });
  });

  for (const shards of [1, 4]) {
    /** Cancels a parent, and retries it while its child is still in its cleanup. */
    async function retryParent() {
      const node = await StepNode.start(shards);
      const parent = await node.lease();
      await node.invoke(parent);
      const child = await startAndSleep(node, "kids");
      await cancel(node, parent, { force: true });
      await node.check();
      await node.must("POST /tasks/:id/retry", parent.id);
      await node.check();
      assertHas(await node.task(child.id), { ending: "canceled" });
      return { node, parent, child };
    }

    test(`runs again afterwards if its parent was retried (${shards} shards)`, async () => {
      const { node, parent, child } = await retryParent();
      await cleanUp(node, child, { queue: "kids" });
      await node.check();
      assertHas(await node.task(child.id), { state: "ready", ending: undefined });
      assert.equal(await node.states(parent.id), "kid:waiting");
    });

    test(`stays canceled if a client cancels it after that retry (${shards} shards)`, async () => {
      for (const force of [true, false]) {
        const { node, parent, child } = await retryParent();
        await cancel(node, child, { force });
        await node.restart();
        if (!force) await cleanUp(node, child, { queue: "kids" });
        await node.check();
        assertHas(await node.task(child.id), { state: "canceled" });
        assert.equal(await node.states(parent.id), "kid:failed");
        await node.must("POST /tasks/:id/retry", child.id);
        await node.check();
        assert.equal(await node.states(parent.id), "kid:waiting");
      }
    });
  }

  test("is delivered a bounded number of times if it kills every worker", async () => {
    const node = await StepNode.start();
    const { id } = await node.create({ maxAttempts: 2, backoffPolicy: "fixed", backoffSeconds: 1 });
    await start(node);
    let deliveries = 1;
    while ((await node.task(id)).state !== "failed" && deliveries < 20) {
      await node.wait(35_000);
      if ((await node.claim()).id === id) deliveries++;
    }
    assert.ok(deliveries <= 6, `${deliveries} deliveries`);
    await node.check();
  });

  test("can record errors and finish while the node accepts no new tasks", async () => {
    const node = await StepNode.start();
    await node.create();
    const lease = await start(node);
    node.product.services.router.admission.setSpaceLevel("no_creates");
    await cancel(node, lease);
    const failed = await node.op(lease, "fail", "return", { cleanup: true, error: "503" });
    assertHas(failed.step, { state: "retrying" });
    await nack(node, lease);
    await cleanUp(node, lease, { compensates: true });
  });

  test("can be purged", async () => {
    const node = await StepNode.start();
    await node.create();
    await cancel(node, await startAndSleep(node));
    assertHas(await node.must("POST /queues/:queue/purge", "q", { states: ["ready"] }), {
      purged: 1,
    });
    await node.check();
  });
});

test("a failure with a hook is reported once, after the cleanup, with its own error", async () => {
  const node = await StepNode.start();
  const settings = { singleShard: true, eventLogSize: 100, deadLetterQueue: "dead" };
  await node.must("PUT /queues/:queue", "q", settings);
  await node.create({ maxAttempts: 2, webhook: "https://example.org/hook" });
  await nack(node, await start(node, "q", { failureHook: true }));
  const lease = await node.claim();
  await nack(node, lease, { error: "503", exception });
  const reports = async () => {
    await node.wait(1_000);
    const [{ state }] = node.product.shards as [(typeof node.product.shards)[number]];
    const calls = state.findQueue(systemTenant, specTenant);
    const { count } = await node.must("POST /tasks/count", "", { queue: "dead" });
    return { copies: count, hasCall: calls !== undefined };
  };
  assert.deepEqual(await reports(), { copies: 0, hasCall: false });
  await cleanUp(node, lease);
  assert.deepEqual(await reports(), { copies: 1, hasCall: true });
  const failure = { state: "failed", failureReason: "out_of_attempts", error: "503", exception };
  assertHas(await node.task(lease.id), failure);
  const [activity] = node.product.shards[0]?.state.activities.all() ?? [];
  assert.deepEqual([activity?.count("nacked"), activity?.count("failed")], [2, 1]);
  const { groups } = await node.get("GET /tasks/errors", {});
  assertHas((groups as object[])[0], { type: "HttpError", count: 1 });
  const log = await node.get("GET /queues/:queue/events", { after: "0" }, "q");
  const [begun, , ended] = (log["events"] as object[]).slice(-3);
  assertHas(begun, { operation: "beginCleanup", from: "leased", to: "ready" });
  assertHas(ended, { operation: "endCleanup", to: "failed", error: "503" });
  await node.check();
});

describe("a workflow whose tasks clean up", () => {
  const member = (name: string, after: readonly string[] = []) => ({
    name,
    queue: name,
    payload: 1,
    after,
  });
  const workflow = (node: StepNode) => node.must("GET /workflows/:id", "w");
  const fail = async (node: StepNode, queue: string) => {
    const lease = await node.claim(queue);
    await node.finish(lease, { state: "failed", error: "no" });
    return lease;
  };

  /** Starts `q` and `a`, whose failure fails the workflow. */
  async function startBranches(fields = {}) {
    const node = await StepNode.start();
    const tasks = [member("q"), member("a"), member("z", ["a=fail", "q=run"])];
    await node.must("POST /workflows", "", { id: "w", tasks, ...fields });
    return { node, lease: await startAndSleep(node) };
  }

  /** Lets `q` sleep after `a` has completed, and then runs `a` again. */
  async function rerunPredecessor() {
    const node = await StepNode.start();
    await node.must("POST /workflows", "", { id: "w", tasks: [member("a"), member("q", ["a"])] });
    const first = await node.claim("a");
    await node.finish(first);
    const lease = await startAndSleep(node);
    const retry = () => node.must("POST /tasks/:id/retry", first.id, { force: true });
    await retry();
    return { node, lease, retry };
  }

  test("is canceled after them, also across a restart", async () => {
    const { node, lease } = await startBranches();
    const ending = { state: "active", ending: "canceled" };
    assertHas(await node.must("POST /workflows/:id/cancel", "w"), ending);
    await node.restart();
    const added = await node.send("POST /workflows/:id/tasks", "w", { tasks: [member("late")] });
    assertHas(added, { code: "already_settled" });
    assertHas(await node.send("POST /workflows/:id/retry", "w"), { code: "precondition_failed" });
    await node.check();
    await cleanUp(node, lease);
    assertHas(await workflow(node), { state: "canceled", ending: undefined });
    await node.check();
  });

  test("expires once", async () => {
    const { node, lease } = await startBranches({ deadlineSeconds: 10 });
    await node.wait(11_000);
    assertHas(await workflow(node), { state: "active", ending: "expired" });
    await cleanUp(node, lease);
    assertHas(await workflow(node), { state: "expired" });
    await node.check();
  });

  test("revives a task only if it has not compensated, and no client has canceled it", async () => {
    for (const kind of ["plain", "compensated", "canceled"]) {
      const { node, lease } = await startBranches();
      const failed = await fail(node, "a");
      assertHas(await node.send("POST /tasks/:id/retry", failed.id), {
        code: "precondition_failed",
      });
      await nack(node, await node.claim());
      if (kind === "canceled") await cancel(node, lease);
      await cleanUp(node, lease, { compensates: kind === "compensated" });
      const error = kind === "canceled" ? "CANCELED" : "PREDECESSOR_FAILED";
      assertHas(await node.task(lease.id), { state: "canceled", error });
      assertHas(await workflow(node), { state: "failed" });
      await node.must("POST /tasks/:id/retry", failed.id);
      assertHas(await node.task(lease.id), { state: kind === "plain" ? "ready" : "canceled" });
      await node.must("POST /workflows/:id/retry", "w");
      assertHas(await node.task(lease.id), {
        state: kind === "compensated" ? "canceled" : "ready",
      });
      await node.check();
    }
  });

  for (const shards of [1, 4]) {
    test(`keeps a result until the successor that has begun with it finishes, in ${shards} shards`, async () => {
      const node = await StepNode.start(shards);
      await node.must("POST /workflows", "", { id: "w", tasks: [member("a"), member("q", ["a"])] });
      const first = await start(node, "a");
      await node.finish(first, { state: "completed", result: 7 });
      const lease = await node.claim();
      async function assertRefused() {
        for (const body of [{ repeat: true }, { fromStep: "rent", repeat: true }]) {
          const response = await node.send("POST /tasks/:id/retry", first.id, body);
          assertHas(response, { code: "precondition_failed" });
          assert.ok(JSON.stringify(response).includes(lease.id));
        }
        const bulk = await node.must("POST /queues/:queue/retry", "a", { states: ["completed"] });
        assertHas(bulk, { retried: 0, rejected: 1 });
      }
      await assertRefused();
      await node.op(lease, "open");
      await node.op(lease, "save", "charge");
      await node.sleep(lease, day);
      await node.restart();
      await assertRefused();
      await cancel(node, lease);
      await assertRefused();
      const cleanup = await node.claim();
      assertHas(Reflect.get(cleanup.results, "a"), { state: "completed", result: 7 });
      await node.op(cleanup, "finish", undefined, { outcome: "cleaned_up" });
      await node.must("POST /tasks/:id/retry", first.id, { repeat: true });
      await node.check();
    });
  }

  test("does not recall a cleanup when a predecessor runs again", async () => {
    const { node, lease } = await rerunPredecessor();
    await cancel(node, lease);
    await nack(node, await node.claim());
    await cleanUp(node, lease);
    await node.check();
  });

  test("revives a task whose predecessor was retried during its cleanup", async () => {
    const { node, lease, retry } = await rerunPredecessor();
    await fail(node, "a");
    assertHas(await node.task(lease.id), { ending: "canceled" });
    await retry();
    await node.finish(await node.claim("a"));
    await cleanUp(node, lease);
    assertHas(await node.task(lease.id), { state: "ready", ending: undefined });
    await node.finish(await node.claim());
    assertHas(await workflow(node), { state: "completed" });
    await node.check();
  });
});

describe("a task that retries a step", () => {
  async function failStep(node: StepNode, lease: Lease, attempt: number) {
    const failure = { error: "503", exception, attempt, maxAttempts: 3, delaySeconds: 50 };
    const { step } = await node.op(lease, "fail", "ship", failure);
    if (step.state === "retrying") await node.op(lease, "suspend", "ship", { names: ["ship"] });
  }

  test("shows the step's error, and names the step in its history", async () => {
    const node = await StepNode.start();
    const { id } = await node.create();
    await failStep(node, await start(node), 1);
    assertHas(await node.task(id), { state: "delayed", step: "ship", error: "503", exception });
    const { groups } = await node.get("GET /tasks/errors", { state: "delayed" });
    assertHas((groups as object[])[0], { type: "HttpError", count: 1 });
    assert.equal(await node.change("run-now", id), 1);
    await failStep(node, await node.claim(), 2);
    await node.wait(50_000);
    const last = await node.claim();
    await failStep(node, last, 3);
    await node.op(last, "finish", "ship", { outcome: "failed" });
    await nack(node, last);
    const history = (await node.task(id))["attemptHistory"] as Body[];
    assert.deepEqual(
      history.map(({ step, stepAttempt }) => `${step} ${stepAttempt}`),
      ["ship 1", "ship 2", "ship 3"],
    );
    await node.check();
  });

  test("makes its next attempt at the time of a run-at", async () => {
    const node = await StepNode.start();
    const { id } = await node.create();
    await failStep(node, await start(node), 1);
    const runAt = new Date(node.product.loop.wallMs() + 10_000).toISOString();
    assert.equal(await node.change("run-at", id, { runAt }), 1);
    await node.wait(10_000);
    const { steps } = await node.op(await node.claim(), "open");
    assertHas(steps.at(-1), { name: "ship", state: "retrying", until: undefined });
    await node.check();
  });
});
