/** Retries, retention and placement of parents and children, within one shard and across shards. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { homeShardOfKey } from "../../../../../src/common/base/task/home-shard.ts";
import { assertHas, type Lease, type StepNode } from "./harness.ts";
import { failure, roots, TreeNode } from "./tree-node.ts";

const dayMs = 86_400_000;

for (const shards of [1, 4]) {
  const scenario = (name: string, run: (tree: TreeNode, node: StepNode) => Promise<void>) =>
    test(name, async () => {
      const tree = await TreeNode.start(shards);
      tree.deliveries = "repeat";
      await run(tree, tree.node);
      await tree.settle();
    });

  describe(`with ${shards} shards, a retry`, () => {
    for (const order of ["parent", "child", "parent child", "child parent"]) {
      scenario(
        `of the ${order} runs the same child once, also after a restart`,
        async (tree, node) => {
          const [parent, child] = await tree.failedFamily();
          await tree.settle();
          tree.deliveries = "hold";
          for (const who of order.split(" "))
            await node.change("retry", who === "child" ? child : parent);
          await tree.restart();
          assert.equal(await tree.states(parent, child), "ready ready");
          assert.equal(await node.states(child), "charge:completed");
          await node.finish(await node.claim("kids"), { state: "completed", result: 7 });
          assertHas(await tree.step(parent), { childId: child, state: "completed", result: 7 });
          assert.equal((await node.claim("kids")).id, undefined);
        },
      );
    }

    scenario(
      "of a parent does not repeat a run that an operator has just started",
      async (tree, node) => {
        const [parent, child] = await tree.failedFamily();
        await tree.settle();
        tree.deliveries = "hold";
        await tree.retry(child, { force: true });
        await node.finish(await node.claim("kids"), failure);
        await tree.retry(parent);
        assert.equal(await tree.states(child), "failed");
        assert.equal(await node.states(parent), "kid:failed");
      },
    );

    for (const start of [0, 1, 2]) {
      scenario(`at depth ${start} heals three generations`, async (tree, node) => {
        const [parent, child] = await tree.family();
        const middle = await node.claim("kids");
        const ids = [parent, child, await node.invoke(middle, "kid", { queue: "leaves" })];
        await node.suspend(middle, "kid");
        await node.finish(await node.claim("leaves"), failure);
        await tree.rethrow("kids");
        await tree.rethrow();
        await tree.retry(ids[start] as string);
        assert.equal(await tree.states(...ids), "ready ready ready");
      });
    }

    scenario(
      "of a grandchild is refused once the root has compensated, until force",
      async (tree, node) => {
        const [root, child] = await tree.family();
        const middle = await node.claim("kids");
        const leaf = await node.invoke(middle, "kid", { queue: "leaves" });
        await node.suspend(middle, "kid");
        await node.finish(await node.claim("leaves"), failure);
        await tree.rethrow("kids");
        await tree.settle();
        const lease = await node.claim("roots");
        await tree.confirm(lease);
        await node.finish(lease, failure);
        await tree.settle();
        assertHas(await tree.retry(leaf), { code: "precondition_failed" });
        await tree.retry(root, { force: true });
        assert.equal(await tree.states(root, child, leaf), "ready ready ready");
      },
    );

    scenario("of a child heals a parent that is just failing", async (tree, node) => {
      const [parent, child] = await tree.family();
      await node.finish(await node.claim("kids"), failure);
      await tree.settle();
      const lease = await node.claim("roots");
      await node.op(lease, "finish", "kid", { outcome: "failed" });
      await tree.retry(child);
      await tree.settle();
      assertHas(await node.op(lease, "suspend", undefined, { names: ["kid"] }), {
        code: "precondition_failed",
      });
      await node.finish(lease, failure);
      assert.equal(await tree.states(parent, child), "ready ready");
    });

    scenario(
      "of a child heals a parent that is just failing with its own error",
      async (tree, node) => {
        const [, middle, leaf] = await tree.generations();
        await node.op(middle, "finish", "kid", { outcome: "threw" });
        await tree.retry(leaf);
        assert.equal(await tree.states(leaf), "delayed");
        await node.finish(middle, failure);
        assert.equal(await tree.states(middle.id, leaf), "ready ready");
      },
    );

    scenario("of a child runs once its failing parent has been nacked", async (tree, node) => {
      const [, middle, leaf] = await tree.generations();
      await node.op(middle, "finish", "kid", { outcome: "threw" });
      await tree.retry(leaf);
      await tree.settle();
      await node.must("POST /tasks/:id/nack", middle.id, { leaseToken: middle.leaseToken });
      assert.equal(await tree.states(leaf), "ready");
    });

    scenario(
      "of a child leaves a parent that has failed for another reason",
      async (tree, node) => {
        const lease = await node.lease(roots);
        const child = await node.invoke(lease);
        await node.finish(lease, failure);
        await node.finish(await node.claim("kids"), failure);
        await tree.retry(child);
        assert.equal(await tree.states(lease.id, child), "failed ready");
      },
    );

    scenario(
      "of a canceled parent continues its child, even during its cleanup",
      async (tree, node) => {
        const [parent, child] = await tree.family();
        const lease = await node.claim("kids");
        await node.op(lease, "open");
        await node.change("cancel", parent);
        await tree.settle();
        await tree.retry(parent);
        await tree.settle();
        await node.op(lease, "finish", undefined, { outcome: "cleaned_up" });
        assert.equal(await tree.states(parent, child), "ready ready");
        assertHas(await tree.step(parent), { state: "waiting", childId: child });
      },
    );

    for (const state of ["failed", "canceled"]) {
      scenario(
        `of a ${state} descendant is refused during the root's cleanup, unlike that of the root`,
        async (tree, node) => {
          const root = await node.lease(roots);
          await node.op(root, "open");
          const child = await node.invoke(root);
          await tree.settle();
          const middle = await node.claim("kids");
          const leaf = await node.invoke(middle, "kid", { queue: "leaves" });
          await node.suspend(middle, "kid");
          if (state === "failed") {
            await node.finish(await node.claim("leaves"), failure);
            await tree.rethrow("kids");
            await tree.settle();
          }
          await node.change("cancel", root.id);
          await tree.settle();
          assert.equal(await tree.states(root.id, child, leaf), `leased ${state} ${state}`);
          for (const id of [child, leaf])
            assert.match(String((await tree.retry(id))["error"]), /has entered its cleanup/);
          await node.op(root, "finish", undefined, { outcome: "cleaned_up" });
          await tree.retry(root.id);
          assert.equal(await tree.states(root.id, child, leaf), "ready ready ready");
        },
      );
    }

    scenario(
      "of a child is refused during its parent's cleanup after a restart",
      async (tree, node) => {
        const [parent, child] = await tree.familyWithCleanup();
        tree.deliveries = "hold";
        await node.change("cancel", parent);
        await tree.restart();
        await tree.settle();
        assert.match(String((await tree.retry(child))["error"]), /has entered its cleanup/);
      },
    );

    scenario(
      "of a shared task is accepted during the cleanup of a parent that did not create it",
      async (tree, node) => {
        const unique = { queue: "kids", uniqueKey: "u" };
        const { id } = await node.create(unique);
        const [parent, child] = await tree.familyWithCleanup(unique);
        assert.equal(child, id);
        await node.change("cancel", parent);
        await tree.settle();
        await tree.retry(child);
        assert.equal(await tree.states(parent, child), "leased ready");
      },
    );

    scenario(
      "of a child is refused during its parent's cleanup after a restore",
      async (tree, node) => {
        const [parent, child] = await tree.familyWithCleanup();
        tree.deliveries = "lose";
        await node.change("cancel", parent);
        await tree.settle();
        await tree.announceRestore(child);
        assert.match(String((await tree.retry(child))["error"]), /has entered its cleanup/);
      },
    );

    scenario("of a parent is refused if the child has compensated", async (tree, node) => {
      const [parent, child] = await tree.family();
      const lease = await node.claim("kids");
      await node.op(lease, "fail", "kid", { error: "no", maxAttempts: 1 });
      await tree.confirm(lease);
      await node.op(lease, "finish", "kid", { outcome: "failed" });
      await node.finish(lease, failure);
      await tree.rethrow();
      assert.match(String((await tree.retry(parent))["error"]), /children has already acted/);
      await tree.retry(parent, { force: true });
      assert.match(String((await tree.step(parent))["error"]), /acted on its failure.*force/);
      await tree.rethrow();
      await tree.retry(child, { force: true });
      assert.equal(await tree.states(parent, child), "ready ready");
      assert.equal(await node.states(child), "");
    });

    scenario("of a parent replaces a purged child only with repeat", async (tree, node) => {
      const [parent, child] = await tree.failedFamily();
      await node.change("delete", child);
      await tree.retry(parent);
      await tree.settle();
      assertHas(await tree.step(parent), { state: "failed", childId: child });
      assert.match(String((await tree.step(parent))["error"]), /was purged.*with repeat/);
      await tree.rethrow();
      await tree.retry(parent, { repeat: true });
      await tree.settle();
      assert.notEqual(await node.invoke(await node.claim("roots")), child);
    });

    scenario("with repeat does not let a later one replace a child", async (tree, node) => {
      const [parent, child] = await tree.failedFamily();
      await tree.retry(parent, { repeat: true });
      await tree.settle();
      assertHas(await tree.step(parent), { state: "waiting", childState: undefined });
      await node.finish(await node.claim("roots"), failure);
      assertHas(await tree.step(parent), { state: "unfinished", childState: undefined });
      await tree.retry(parent, { repeat: true });
      await node.finish(await node.claim("kids"), failure);
      await tree.rethrow();
      await node.change("delete", child);
      await tree.retry(parent);
      await tree.settle();
      assertHas(await tree.step(parent), { state: "failed", childId: child });
    });

    scenario(
      "of a child is refused once its parent has compensated, until force",
      async (tree, node) => {
        const [parent, child] = await tree.family();
        await node.finish(await node.claim("kids"), failure);
        await tree.settle();
        const lease = await node.claim("roots");
        await tree.confirm(lease);
        await node.op(lease, "save", "alert");
        await node.op(lease, "finish", "kid", { outcome: "failed" });
        await node.finish(lease, failure);
        await tree.settle();
        for (const id of [child, parent]) {
          assert.match(String((await tree.retry(id))["error"]), /fromStep.*force/);
          assert.equal(await node.change("retry", id), 0);
        }
        await tree.retry(parent, { force: true });
        assert.equal(await tree.states(parent, child), "ready ready");
        assert.equal(await node.states(parent), "kid:waiting alert:completed");
      },
    );

    scenario(
      "of a child and the confirmation of its failure do not both win",
      async (tree, node) => {
        const [, child] = await tree.family();
        await node.finish(await node.claim("kids"), failure);
        await tree.settle();
        const lease = await node.claim("roots");
        tree.deliveries = "hold";
        await tree.retry(child);
        const { code } = await tree.confirm(lease);
        await node.must("POST /tasks/:id/abandon", lease.id, { leaseToken: lease.leaseToken });
        assert.equal(await tree.states(child), code === undefined ? "canceled" : "ready");
      },
    );

    scenario(
      "from a step reopens earlier children, and ends the later ones",
      async (tree, node) => {
        const lease = await node.lease(roots);
        const [earlier, later] = [
          await node.invoke(lease),
          await node.invoke(lease, "later", { doneRetentionSeconds: 10 }),
        ];
        await node.op(lease, "open");
        await node.change("cancel", lease.id);
        await tree.settle();
        await node.op(lease, "finish", undefined, { outcome: "cleaned_up" });
        assertHas(await tree.retry(lease.id, { fromStep: "later" }), { field: "repeat" });
        await tree.retry(lease.id, { fromStep: "later", repeat: true });
        assert.equal(await tree.states(earlier, later), "ready canceled");
        assertHas(await tree.retry(later), { code: "precondition_failed" });
        await node.wait(12_000);
        assert.equal(await tree.states(later), "gone");
      },
    );

    scenario(
      "does not revive the child of a dropped child that was removed",
      async (tree, node) => {
        await node.must("PUT /queues/:queue", "kids", { singleShard: true, maxFailed: 0 });
        const [parent] = await tree.family();
        await tree.settle();
        const leaf = await node.invoke(await node.claim("kids"), "leaf", { queue: "leaves" });
        await tree.retry(parent, { fromStep: "kid", repeat: true });
        assert.equal(await tree.states(leaf), "canceled");
        assertHas(await tree.retry(leaf), { code: "precondition_failed" });
      },
    );

    scenario("restarts the timeout of a child that has timed out", async (tree, node) => {
      let lease = await node.lease(roots);
      const task = { queue: "kids", payload: 1 };
      await node.op(lease, "invoke", "kid", { task, timeoutSeconds: 5 });
      for (let round = 0; round < 2; round++) {
        await node.suspend(lease, "kid");
        await node.wait(6000);
        await node.suspend(await node.claim("roots"), "kid");
        assertHas(await tree.step(lease.id), { state: "failed", error: "TIMED_OUT" });
        await tree.rethrow();
        await tree.retry(lease.id);
        lease = await node.claim("roots");
      }
    });
  });

  describe(`with ${shards} shards, retention`, () => {
    const briefly = { doneRetentionSeconds: 1, failedRetentionSeconds: 20 };

    scenario("keeps a child until its parent is removed, even by count", async (tree, node) => {
      await node.must("PUT /queues/:queue", "kids", { singleShard: true, maxCompleted: 0 });
      const [parent, child] = await tree.family(briefly);
      await node.finish(await node.claim("kids"));
      await node.wait(30_000);
      assert.equal(await tree.states(child), "completed");
      await node.change("delete", parent);
      await node.wait(2000);
      assert.equal(await tree.states(child), "gone");
    });

    scenario("keeps a parent as long as its failed child", async (tree, node) => {
      const settings = { singleShard: true, failedRetentionSeconds: 1, maxFailed: 0 };
      await node.must("PUT /queues/:queue", "roots", settings);
      const ids = await tree.failedFamily(briefly);
      await node.wait(15_000);
      assert.equal(await tree.states(...ids), "failed failed");
      await node.wait(8000);
      assert.equal(await tree.states(...ids), "gone gone");
    });

    scenario("frees the children of a loop's finished rounds", async (tree, node) => {
      const lease = await node.lease(roots);
      const child = await node.invoke(lease, "loop/0/kid", briefly);
      await node.finish(await node.claim("kids"));
      await node.op(lease, "checkpoint", "loop", { rounds: 1 });
      await node.wait(3000);
      assert.equal(await tree.states(child), "gone");
    });
  });

  describe(`with ${shards} shards, a child`, () => {
    const task = (fields: object) => ({ task: { queue: "free", payload: 1, ...fields } });

    scenario("keeps the order of its key among ordinary tasks", async (_, node) => {
      await node.must("PUT /queues/:queue", "free", { ordered: true });
      const lease = await node.lease(roots);
      const keys = ["a", "b", "c", "d"];
      assert.equal(new Set(keys.map((key) => homeShardOfKey(key, shards))).size, shards);
      for (const fairnessKey of keys) {
        const fields = { queue: "free", fairnessKey };
        const ids = [
          (await node.create(fields)).id,
          await node.invoke(lease, fairnessKey, fields),
          (await node.create(fields)).id,
        ];
        for (const id of ids) {
          const claimed = await node.claim("free");
          assert.deepEqual([claimed.id, (await node.claim("free")).id], [id, undefined]);
          await node.finish(claimed);
        }
      }
    });

    scenario("inherits the priority and the key that its queue allows", async (_, node) => {
      await node.must("PUT /queues/:queue", "plain", { priorities: [0] });
      const lease = await node.lease({ ...roots, priority: 7, fairnessKey: "k" });
      const inherits = async (name: string, fields: object, expected: Record<string, unknown>) =>
        assertHas(await node.task(await node.invoke(lease, name, fields)), expected);
      await inherits("both", {}, { priority: 7, fairnessKey: "k", hasSteps: undefined });
      await inherits("own", { priority: 0, fairnessKey: "j" }, { priority: 0, fairnessKey: "j" });
      await inherits("plain", { queue: "plain" }, { priority: 0 });
      const runAt = new Date(node.product.loop.wallMs() + dayMs).toISOString();
      await inherits("later", { runAt }, { state: "delayed" });
    });

    scenario("never waits for a key that an ancestor holds", async (_, node) => {
      await node.must("PUT /queues/:queue", "free", { ordered: true });
      const root = await node.lease({ queue: "free", fairnessKey: "k" });
      await node.invoke(root, "kid", { uniqueKey: "u" });
      const lease = await node.claim("kids");
      for (const fields of [{ fairnessKey: "k" }, { queue: "kids", uniqueKey: "u" }]) {
        const { code, error } = await node.op(lease, "invoke", "kid", task(fields));
        assert.match(`${code} ${error}`, /^invalid_argument .*could never end/);
      }
      const id = await node.invoke(lease, "kid", { queue: "free" });
      assertHas(await node.task(id), { state: "ready", fairnessKey: undefined });
    });

    scenario("that is unique shares the task which holds its key", async (tree, node) => {
      const result = "x".repeat(5000);
      const { id } = await node.create({ queue: "free", uniqueKey: "u" });
      const families = [];
      for (let i = 0; i < 3; i++)
        families.push(await tree.family({ queue: "free", uniqueKey: "u" }));
      const [canceled = "", ...others] = families.map(([parent]) => parent);
      assert.deepEqual(new Set(families.map(([, child]) => child)), new Set([id]));
      await node.change("cancel", canceled);
      assertHas(await tree.step(canceled), { state: "canceled" });
      await node.finish(await node.claim("free"), { state: "completed", result });
      await tree.retry(canceled);
      for (const parent of [canceled, ...others]) assertHas(await tree.step(parent), { result });
    });

    scenario("that is unique can be rejected or replaced", async (tree, node) => {
      const unique = { queue: "free", uniqueKey: "u", uniqueFor: "waiting" };
      const [first, replaced] = await tree.family(unique);
      const lease = await node.lease(roots);
      const { step } = await node.op(
        lease,
        "invoke",
        "no",
        task({ ...unique, onDuplicate: "reject" }),
      );
      assertHas(step, { state: "failed", childId: undefined });
      assert.notEqual(
        await node.invoke(lease, "kid", { ...unique, onDuplicate: "replace" }),
        replaced,
      );
      await tree.rethrow();
      await tree.retry(first);
      assert.match(String((await tree.step(first))["error"]), /a newer task has replaced it/);
    });
  });

  describe(`with ${shards} shards, a batch`, () => {
    const waitFor = (node: StepNode, lease: Lease, fields: object = {}) =>
      node.op(lease, "wait_batch", "all", { batchId: "b", ...fields });
    const member = async (node: StepNode) => {
      await node.must("POST /batches", "", { id: "b" });
      const lease = await node.lease({ queue: "members", batchId: "b" });
      await node.must("POST /batches/:id/close", "b");
      return lease;
    };

    scenario(
      "resumes a step when it and what its members have added are done",
      async (tree, node) => {
        const first = await member(node);
        const lease = await node.lease(roots);
        await waitFor(node, lease);
        await node.suspend(lease, "all");
        assertHas(await node.task(lease.id), { waitsFor: "batch" });
        await node.invoke(first, "more", { batchId: "b" });
        await node.finish(first);
        await tree.restart();
        assert.equal(await tree.states(lease.id), "waiting");
        await node.finish(await node.claim("kids"));
        assertHas((await tree.step(lease.id, "all"))["result"] as object, {
          state: "completed",
          total: 2,
        });
        assert.equal(await tree.states(lease.id), "ready");
      },
    );

    scenario("that is closed takes no children of other tasks", async (_, node) => {
      await member(node);
      const task = { queue: "kids", payload: 1, batchId: "b" };
      const { step } = await node.op(await node.lease(roots), "invoke", "kid", { task });
      assert.match(`${step.state} ${step["error"]}`, /^failed .*closed/);
    });

    scenario("ends no wait of its own members, and others by their timeout", async (tree, node) => {
      assertHas(await waitFor(node, await member(node)), { code: "invalid_argument" });
      const lease = await node.lease(roots);
      await waitFor(node, lease, { timeoutSeconds: 5 });
      await node.op(lease, "wait_batch", "none", { batchId: "none" });
      await node.suspend(lease, "all");
      await node.wait(6000);
      await tree.settle();
      assert.equal(await node.states(lease.id), "all:timed_out none:failed");
    });

    scenario(
      "that has finished while its waiter was canceled is seen after a retry",
      async (tree, node) => {
        const first = await member(node);
        const lease = await node.lease(roots);
        await node.op(lease, "open");
        await waitFor(node, lease);
        await node.change("cancel", lease.id);
        await node.op(lease, "finish", undefined, { outcome: "cleaned_up" });
        await node.finish(first);
        await tree.settle();
        await tree.retry(lease.id);
        assertHas(await tree.step(lease.id, "all"), { state: "completed" });
      },
    );

    scenario("is hidden from a token that does not allow its queues", async (_, node) => {
      await member(node);
      const lease = await node.lease(roots);
      const queues = new Set(["roots"]);
      node.identity = { ...node.identity, queues, mayUse: (queue) => queues.has(queue) };
      assertHas((await waitFor(node, lease)).step, { state: "failed", error: "no such batch" });
    });
  });
}

describe("a child in another shard", () => {
  const task = { queue: "kids", payload: 1 };

  test("has no id and no loaded step until it exists, and is created once", async () => {
    const tree = await TreeNode.start(4);
    const { node } = tree;
    const lease = await node.lease(roots);
    tree.deliveries = "hold";
    assertHas(await node.op(lease, "invoke", "kid", { task }), { code: "overloaded" });
    assert.deepEqual((await node.op(lease, "load")).steps, []);
    await tree.restart();
    await tree.settle();
    assert.equal(await node.invoke(lease), (await node.claim("kids")).id);
    assert.equal((await node.claim("kids")).id, undefined);
  });

  test("is invoked anew if a restore has lost it", async () => {
    const tree = await TreeNode.start(4);
    const [parent, child] = await tree.family();
    tree.deliveries = "lose";
    await tree.node.change("delete", child);
    assert.equal(await tree.states(parent), "waiting");
    await tree.announceRestore(child);
    assert.equal(await tree.states(parent), "ready");
    assert.equal(await tree.node.states(parent), "");
  });

  test("reports again if a restore has lost its outcome", async () => {
    const tree = await TreeNode.start(4);
    const [parent] = await tree.family();
    tree.deliveries = "lose";
    await tree.node.finish(await tree.node.claim("kids"), failure);
    await tree.settle();
    await tree.announceRestore(parent);
    assertHas(await tree.step(parent), { state: "failed", error: "no" });
  });

  test("learns again that its parent has compensated, if a restore has lost that", async () => {
    const tree = await TreeNode.start(4);
    const [, child] = await tree.family();
    await tree.node.finish(await tree.node.claim("kids"), failure);
    await tree.settle();
    tree.deliveries = "lose";
    await tree.node.bare(await tree.node.claim("roots"), "confirm", { names: ["kid"] });
    await tree.settle();
    await tree.announceRestore(child);
    assert.equal((await tree.retry(child)).code, "precondition_failed");
  });

  test("is released if a restore has lost its parent", async () => {
    const tree = await TreeNode.start(4);
    const [parent, child] = await tree.failedFamily({ failedRetentionSeconds: 1 });
    tree.deliveries = "lose";
    await tree.node.change("delete", parent);
    await tree.node.wait(5000);
    assert.equal(await tree.states(child), "failed");
    await tree.announceRestore(parent);
    await tree.node.wait(2000);
    assert.equal(await tree.states(child), "gone");
  });
});

test("a retry does not revive a child that the handler has canceled", async () => {
  const tree = await TreeNode.start(1);
  const lease = await tree.node.lease(roots);
  const child = await tree.node.invoke(lease);
  await tree.node.op(lease, "cancel", "kid");
  await tree.node.finish(lease, failure);
  await tree.retry(lease.id);
  assert.equal(await tree.states(lease.id, child), "ready canceled");
});

test("a retry from a cleanup step does not continue the work that was compensated", async () => {
  const { node } = await TreeNode.start(1);
  const lease = await node.open(roots);
  await node.op(lease, "save", "charge");
  await node.send("POST /tasks/:id/cancel", lease.id);
  await node.bare(lease, "confirm");
  await node.op(lease, "save", "refund", { cleanup: true });
  await node.bare(lease, "finish", { outcome: "cleaned_up" });
  const retried = await node.send("POST /tasks/:id/retry", lease.id, { fromStep: "refund" });
  assertHas(retried, { code: "precondition_failed", field: "fromStep" });
});
