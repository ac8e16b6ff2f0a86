/** Child tasks, through the HTTP API of a node on virtual time. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { batchWaitsQuery } from "../../../../../src/server/features/steps/queries.ts";
import { assertHas, type Body, itemOf, StepNode, setConstants } from "./harness.ts";

const endings: Record<string, [(node: StepNode, id: string) => Promise<unknown>, Partial<Body>]> = {
  completes: [
    async (node) => node.finish(await node.claim("kids"), { state: "completed", result: [1] }),
    { state: "completed", childState: "completed", result: [1] },
  ],
  fails: [
    async (node) => node.finish(await node.claim("kids"), { state: "failed", error: "no" }),
    { state: "failed", childState: "failed", childFailureReason: "permanent", error: "no" },
  ],
  "loses its last lease": [
    (node) => node.claim("kids").then(() => node.wait(31_000)),
    {
      state: "failed",
      childState: "failed",
      childFailureReason: "out_of_attempts",
      error: "LEASE_EXPIRED",
    },
  ],
  expires: [(node) => node.wait(11_000), { childState: "expired", error: "EXPIRED" }],
  "is canceled": [(node, id) => node.change("cancel", id), { error: "CANCELED" }],
  "is purged": [
    (node, id) => node.change("delete", id),
    { childState: "canceled", error: "PURGED" },
  ],
};

describe("a parent resumes with the outcome", () => {
  for (const [name, [end, expected]] of Object.entries(endings)) {
    test(`if its child ${name}`, async () => {
      const node = await StepNode.start(2);
      const lease = await node.lease();
      const id = await node.invoke(lease, "kid", { maxAttempts: 1, startWithinSeconds: 10 });
      assert.equal(await node.invoke(lease), id);
      await node.suspend(lease, "kid");
      assertHas(await node.task(id), { parentId: lease.id });
      assertHas(await node.task(lease.id), { waitsFor: "child" });
      await end(node, id);
      assertHas((await node.op(await node.claim(), "load")).steps[0], expected);
      await node.check();
    });
  }
});

describe("a child", () => {
  for (const action of ["cancel", "delete"]) {
    test(`is canceled with its own children by its parent's ${action}`, async () => {
      const node = await StepNode.start();
      const lease = await node.lease();
      const child = await node.invoke(lease);
      const running = await node.claim("kids");
      const grandchild = await node.invoke(running);
      await node.suspend(running, "kid");
      await node.change(action, lease.id);
      await node.must("POST /tasks/:id/cancel", child);
      for (const id of [child, grandchild])
        assertHas(await node.task(id), { error: "PARENT_CANCELED" });
      await node.check();
    });
  }

  for (const [route, fields, state] of [
    ["result", { state: "completed" }, "completed"],
    ["result", { state: "failed", error: "no" }, "canceled"],
    ["nack", {}, "canceled"],
    ["abandon", {}, "canceled"],
    [null, {}, "canceled"],
  ] as const) {
    test(`that runs without steps is ${state} after a cancel and ${route ?? "an expiry"}, and only then reports`, async () => {
      const node = await StepNode.start(4);
      const lease = await node.open();
      const child = await node.invoke(lease);
      await node.suspend(lease, "kid");
      const holder = { leaseToken: (await node.claim("kids"))["leaseToken"] };
      await node.change("cancel", lease.id);
      await node.wait(1000);
      assertHas(await node.must("POST /tasks/:id/heartbeat", child, holder), { canceled: true });
      assert.equal(await node.states(lease.id), "kid:waiting");
      if (route) await node.must(`POST /tasks/:id/${route}`, child, { ...holder, ...fields });
      await node.wait(31_000);
      const error = state === "canceled" ? "PARENT_CANCELED" : undefined;
      assertHas(await node.task(child), { state, error, ending: undefined });
      assert.equal(await node.states(lease.id), `kid:${state}`);
      await node.check();
    });
  }

  test("that is canceled while it runs completes despite a restricted token, a quota and full steps", async (t) => {
    const node = await StepNode.start(4, { tasks: 2 });
    const lease = await node.open();
    const child = await node.invoke(lease);
    await node.suspend(lease, "kid");
    const running = await node.claim("kids");
    setConstants(t, { stepsPerTask: 1 });
    assertHas(await node.send("POST /tasks", "", { queue: "q", payload: 1 }), {
      code: "rate_limited",
    });
    const { identity } = node;
    const only = (name: string) => ({
      ...identity,
      queues: new Set([name]),
      mayUse: (queue: string) => queue === name,
    });
    node.identity = only("q");
    await node.change("cancel", lease.id);
    await node.wait(1000);
    node.identity = only("kids");
    const holder = { leaseToken: running.leaseToken };
    assertHas(await node.must("POST /tasks/:id/heartbeat", child, holder), { canceled: true });
    await node.finish(running, { state: "completed", result: "x".repeat(200_000) });
    node.identity = identity;
    await node.wait(1000);
    assert.equal(await node.states(lease.id), "kid:completed");
    await node.check();
  });

  test("that is canceled while it runs frees its ordered key when its attempt ends", async () => {
    const node = await StepNode.start();
    await node.must("PUT /queues/:queue", "kids", { ordered: true });
    const child = await node.invoke(await node.open(), "kid", { fairnessKey: "k" });
    const holder = { leaseToken: (await node.claim("kids"))["leaseToken"] };
    const { id: next } = await node.create({ queue: "kids", fairnessKey: "k" });
    await node.change("cancel", child);
    assertHas(await node.task(next), { state: "delayed" });
    assertHas(await node.must("POST /tasks/:id/abandon", child, holder), { state: "canceled" });
    assertHas(await node.task(next), { state: "ready" });
    await node.check();
  });

  test("outlives a parent that has failed, and does not report to a later task with its id", async () => {
    const node = await StepNode.start();
    const lease = await node.lease({ idempotencyKey: "k" });
    await node.invoke(lease);
    await node.finish(lease, { state: "failed", error: "no" });
    await node.change("delete", lease.id);
    const later = await node.lease({ idempotencyKey: "k" });
    await node.invoke(later);
    await node.finish(await node.claim("kids"));
    assert.equal(await node.states(later.id), "kid:waiting");
    await node.check();
  });

  test("is not copied, and its dead letter has no parent", async () => {
    const node = await StepNode.start();
    await node.must("PUT /queues/:queue", "kids", { copyTo: ["copy"], deadLetterQueue: "dead" });
    await node.invoke(await node.lease(), "kid", { maxAttempts: 1 });
    await node.must("POST /tasks/:id/nack", (await node.claim("kids")).id);
    await node.wait(100);
    assert.equal((await node.claim("copy")).id, undefined);
    assertHas(await node.claim("dead"), { queue: "dead", parentId: undefined });
  });

  test("that its queue rejects leaves no step, and does not affect other items", async () => {
    const node = await StepNode.start();
    await node.must("PUT /queues/:queue", "urgent", { priorities: [9] });
    await node.must("PUT /queues/:queue", "ordered", { ordered: true });
    const lease = await node.lease({ queue: "ordered", fairnessKey: "k" });
    const invoke = (queue: string) =>
      itemOf(lease, { op: "invoke", name: queue, task: { queue, payload: 1, fairnessKey: "k" } });
    const results = await node.items(["urgent", "ordered", "open"].map(invoke));
    assert.deepEqual(
      results.map(({ code }) => code),
      ["invalid_argument", "invalid_argument", undefined],
    );
    assert.equal(await node.states(lease.id), "open:waiting");
  });

  test("that admission rejects does not hold back small steps, or its own repeat", async () => {
    const node = await StepNode.start();
    const lease = await node.lease();
    await node.invoke(lease, "earlier");
    node.product.services.router.admission.setSpaceLevel("no_creates");
    const task = { queue: "kids", payload: 1 };
    const items = [
      { op: "invoke", name: "new", task },
      { op: "save", name: "small", result: 1 },
      { op: "invoke", name: "earlier", task },
      { op: "save", name: "large", result: "x".repeat(300) },
      { op: "suspend", names: ["earlier"] },
    ];
    const results = await node.items(items.map((item) => itemOf(lease, item)));
    assert.deepEqual(
      results.map(({ code }) => code),
      ["insufficient_storage", undefined, undefined, "insufficient_storage", undefined],
    );
  });
});

describe("a parent whose queue becomes ordered", () => {
  const keyed = { fairnessKey: "k" };

  async function order(node: StepNode): Promise<void> {
    await node.must("PUT /queues/:queue", "q", { ordered: true });
    await node.wait(10);
  }

  /** Completes these tasks of the queue `q`, each of which must be the only one that can start. */
  async function assertRunInTurn(node: StepNode, ids: readonly string[]): Promise<void> {
    for (const id of ids) {
      await node.wait(1_000);
      const lease = await node.claim();
      assert.deepEqual([lease.id, (await node.claim()).id], [id, undefined]);
      await node.finish(lease);
    }
    await node.check();
  }

  for (const shards of [1, 4]) {
    test(`keeps its turn while a descendant with its key runs (${shards} shards)`, async () => {
      const node = await StepNode.start(shards);
      const parent = await node.lease(keyed);
      const later = await node.create({ ...keyed, delaySeconds: 0.5 });
      await node.invoke(parent);
      await node.suspend(parent, "kid");
      const child = await node.claim("kids");
      const grandchild = await node.invoke(child, "kid", { queue: "q" });
      await order(node);
      await assertRunInTurn(node, [grandchild]);
      assert.equal((await node.claim()).id, undefined);
      // A descendant that is created now does not inherit the key.
      const last = await node.invoke(child, "last", { queue: "q" });
      assertHas(await node.task(last), { fairnessKey: undefined });
      await assertRunInTurn(node, [last]);
      await node.finish(child);
      await assertRunInTurn(node, [parent.id, later.id]);
    });
  }

  const unique = { queue: "q", uniqueKey: "u" };

  test("cannot begin to wait for a unique task that is held behind it", async () => {
    const node = await StepNode.start();
    const parent = await node.lease(keyed);
    await node.wait(10);
    const { id } = await node.create({ ...keyed, ...unique });
    await order(node);
    await node.invoke(parent, "kid", { queue: "kids" });
    const child = await node.claim("kids");
    for (const lease of [parent, child]) {
      const { step } = await node.op(lease, "invoke", "same", { task: { ...unique, payload: 1 } });
      assert.match(`${step.state} ${step["error"]}`, /^failed .*could never end/);
    }
    await node.finish(parent);
    await assertRunInTurn(node, [id]);
  });

  test("cancels only its step if another task holds the child's unique key", async () => {
    const node = await StepNode.start();
    const parent = await node.lease(keyed);
    const other = { ...unique, queue: "kids" };
    const { id } = await node.create(other);
    assert.equal(await node.invoke(parent, "kid", other), id);
    await node.op(parent, "cancel", "kid");
    await node.wait(1000);
    assert.match(await node.states(parent.id), /kid.failed/);
    assertHas(await node.task(id), { state: "ready" });
    await node.check();
  });

  test("runs a unique task for which it already waits as a part of itself", async () => {
    const node = await StepNode.start();
    const parent = await node.lease(keyed);
    await node.wait(10);
    const { id } = await node.create({ ...keyed, ...unique });
    const later = await node.create(keyed);
    assert.equal(await node.invoke(parent, "kid", unique), id);
    await node.suspend(parent, "kid");
    await order(node);
    await assertRunInTurn(node, [id, parent.id, later.id]);
  });

  test("does not hold back the child that its retry runs again", async () => {
    const node = await StepNode.start();
    const parent = await node.lease(keyed);
    const child = await node.invoke(parent, "kid", { queue: "q" });
    await node.finish(await node.claim(), { state: "failed", error: "no" });
    await node.finish(parent, { state: "failed", error: "no" });
    await order(node);
    await node.change("retry", parent.id);
    await node.wait(10);
    assertHas(await node.task(child), { state: "ready" });
    await node.check();
  });

  /** Retries a failed child while its parent waits. Returns their ids, and that of a later task. */
  async function retryChild(node: StepNode, options: object) {
    const parent = await node.lease(keyed);
    await node.invoke(parent, "kid", { queue: "q" });
    await node.suspend(parent, "kid");
    const child = await node.claim();
    await node.op(child, "save", "work", { result: 1 });
    await order(node);
    const later = await node.create(keyed);
    await node.finish(child, { state: "failed", error: "no" });
    await node.must("POST /tasks/:id/retry", child.id, options);
    await node.suspend(await node.claim(), "kid");
    return [child.id, parent.id, later.id] as const;
  }

  for (const shards of [1, 4]) {
    for (const retry of [{}, { force: true }, { fromStep: "work", repeat: true }]) {
      test(`does not hold back a child that is retried with ${JSON.stringify(retry)} (${shards} shards)`, async () => {
        const node = await StepNode.start(shards);
        const ids = await retryChild(node, retry);
        await node.restart();
        await assertRunInTurn(node, ids);
      });
    }

    for (const action of ["cancel", "delete"]) {
      test(`keeps its turn after the ${action} of a retried child (${shards} shards)`, async () => {
        const node = await StepNode.start(shards);
        const [child, ...others] = await retryChild(node, { force: true });
        assertHas(await node.task(child), { state: "ready" });
        await node.change(action, child);
        await assertRunInTurn(node, others);
      });
    }
  }
});

for (const shards of [1, 4]) {
  describe(`with ${shards} shards, a wait for a batch in an ordered queue`, () => {
    const member = { fairnessKey: "k", batchId: "b" };

    async function start(): Promise<StepNode> {
      const node = await StepNode.start(shards);
      await node.must("PUT /queues/:queue", "q", { ordered: true });
      await node.must("POST /batches", "", { id: "b" });
      return node;
    }

    async function beginWait(node: StepNode, lease: Body): Promise<void> {
      await node.op(lease, "wait_batch", "all", { batchId: "b" });
      await node.suspend(lease, "all");
    }

    async function assertStep(node: StepNode, { id }: Body, expected: RegExp): Promise<void> {
      await node.wait(100);
      const { state, error } = await node.must("GET /tasks/:id/steps/:name", `${id} all`);
      assert.match(`${state} ${error}`, expected);
      await node.check();
    }

    const deadlocked = /^failed .*could never end/;

    test("fails if a task of the batch is held behind the waiter, and no other wait does", async () => {
      const node = await start();
      const lease = await node.lease({ fairnessKey: "k" });
      const other = await node.lease({ fairnessKey: "j" });
      await node.create({ fairnessKey: "j" });
      await node.create(member);
      await node.must("POST /batches/:id/close", "b");
      for (const waiter of [other, lease]) await beginWait(node, waiter);
      await assertStep(node, lease, deadlocked);
      await assertStep(node, other, /^waiting/);
      await node.finish(await node.claim());
      await node.finish(await node.claim());
      await assertStep(node, other, /^completed/);
    });

    /** Returns a grandchild of a task, through children whose keys take them to other shards. */
    async function descend(node: StepNode, root: Body, isAwaited = true): Promise<Body> {
      await node.invoke(root, "kid", { queue: "kids", fairnessKey: "a" });
      if (isAwaited) await node.suspend(root, "kid");
      const child = await node.claim("kids");
      await node.invoke(child, "kid", { queue: "kids", fairnessKey: "b" });
      await node.suspend(child, "kid");
      return node.claim("kids");
    }

    test("fails if a task of the batch is held behind an ancestor, and no other wait does", async () => {
      const node = await start();
      await node.must("PUT /queues/:queue", "kids", { ordered: true });
      const waiter = await descend(node, await node.lease({ fairnessKey: "k" }));
      await beginWait(node, waiter);
      await assertStep(node, waiter, /^waiting/);
      await node.invoke(await node.lease({ fairnessKey: "j" }), "kid", { queue: "kids" });
      const other = await node.claim("kids");
      await beginWait(node, other);
      await node.create(member);
      await node.must("POST /batches/:id/close", "b");
      await assertStep(node, waiter, deadlocked);
      await assertStep(node, other, /^waiting/);
    });

    test("fails only when that ancestor waits", async () => {
      const node = await start();
      const root = await node.lease({ fairnessKey: "k" });
      await node.create(member);
      await node.must("POST /batches/:id/close", "b");
      const waiter = await descend(node, root, false);
      await beginWait(node, waiter);
      await assertStep(node, waiter, /^waiting/);
      await node.suspend(root, "kid");
      await node.wait(constants.stepBatchPollMs);
      await assertStep(node, waiter, deadlocked);
    });

    /** Returns a task that holds back the closed batch `b`, and its running child. */
    async function holdBatch(node: StepNode): Promise<[Body, Body]> {
      const root = await node.lease({ fairnessKey: "k" });
      await node.create(member);
      await node.must("POST /batches/:id/close", "b");
      await node.invoke(root);
      return [root, await node.claim("kids")];
    }

    const rivals: Record<string, (node: StepNode, root: Body) => Promise<unknown>> = {
      sleep: (node, root) => node.op(root, "sleep", "rival", { durationSeconds: 600 }),
      signal: (node, root) => node.op(root, "wait", "rival"),
      child: (node, root) => node.invoke(root, "rival"),
    };
    for (const [kind, begin] of Object.entries(rivals)) {
      test(`continues while a ${kind} can resume that ancestor`, async () => {
        const node = await start();
        const [root, waiter] = await holdBatch(node);
        await begin(node, root);
        await node.suspend(root, "kid", "rival");
        await beginWait(node, waiter);
        await node.wait(constants.stepBatchPollMs);
        await assertStep(node, waiter, /^waiting/);
      });
    }

    test("fails if the ancestor's other child awaits another batch behind it", async () => {
      const node = await start();
      const [root, waiter] = await holdBatch(node);
      await node.must("POST /batches", "", { id: "c" });
      await node.create({ ...member, batchId: "c" });
      await node.invoke(root, "rival");
      const rival = await node.claim("kids");
      await node.op(rival, "wait_batch", "all", { batchId: "c" });
      await node.suspend(rival, "all");
      await node.suspend(root, "kid", "rival");
      await beginWait(node, waiter);
      await node.wait(constants.stepBatchPollMs);
      const states = await Promise.all([waiter, rival].map(({ id }) => node.states(id)));
      assert.match(states.join(), /all:failed/);
    });

    for (const [queue, max] of [
      ["plain", 0],
      ["q", 6],
    ] as const) {
      test(`is checked at most ${max} times a minute with an ancestor in the queue ${queue}`, async (t) => {
        const node = await start();
        await beginWait(node, await descend(node, await node.lease({ queue, fairnessKey: "k" })));
        await node.wait(100);
        const { mock } = t.mock.method(batchWaitsQuery, "run");
        await node.wait(60_000);
        assert.ok(mock.callCount() <= max, `${mock.callCount()} checks`);
      });
    }

    test("fails when the queue of that ancestor becomes ordered", async () => {
      const node = await start();
      await node.must("PUT /queues/:queue", "q", {});
      const waiter = await descend(node, await node.lease({ fairnessKey: "k" }));
      await node.create(member);
      await node.must("POST /batches/:id/close", "b");
      await beginWait(node, waiter);
      await assertStep(node, waiter, /^waiting/);
      await node.must("PUT /queues/:queue", "q", { ordered: true });
      await node.wait(constants.stepBatchPollMs);
      await assertStep(node, waiter, deadlocked);
    });

    test("fails if such a task joins the open batch later", async () => {
      const node = await start();
      const lease = await node.lease({ fairnessKey: "k" });
      await beginWait(node, lease);
      await node.restart();
      await assertStep(node, lease, /^waiting/);
      await node.create(member);
      await node.must("POST /batches/:id/close", "b");
      await assertStep(node, lease, deadlocked);
    });

    test("fails only when an earlier task of the batch is retried", async () => {
      const node = await start();
      const earlier = await node.lease(member);
      await node.finish(earlier);
      await node.create({ ...member, delaySeconds: 60, queue: "other" });
      await node.must("POST /batches/:id/close", "b");
      const lease = await node.lease({ fairnessKey: "k" });
      await beginWait(node, lease);
      await assertStep(node, lease, /^waiting/);
      await node.must("POST /tasks/:id/retry", earlier.id);
      await assertStep(node, lease, deadlocked);
    });
  });
}
