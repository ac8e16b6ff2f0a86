/** Retries of children whose messages cross those of their ancestors. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { iterations } from "../../../../prerequisites.ts";
import { Stream } from "../../../../sim/random.ts";
import { assertHas, type Body, type Lease, setConstants } from "./harness.ts";
import { failure, roots, TreeNode } from "./tree-node.ts";

/** Returns a suspended root, and the lease of its child in another shard. */
async function runningChild(quotas = {}): Promise<[TreeNode, Body, string]> {
  const tree = await TreeNode.start(4, quotas);
  const [root] = await tree.family();
  await tree.settle();
  return [tree, await tree.node.claim("kids"), root];
}

/** Returns a child whose failure has woken the root, and the root. */
async function failedChild(): Promise<[TreeNode, string, string]> {
  const [tree, lease, root] = await runningChild();
  await tree.node.op(lease, "save", "charge");
  await tree.node.finish(lease, failure);
  await tree.settle();
  return [tree, lease.id, root];
}

describe("a retry in another shard than an ancestor", () => {
  const retries: Record<string, (tree: TreeNode, id: string) => Promise<unknown>> = {
    alone: (tree, id) => tree.retry(id),
    "in bulk": (tree, id) => tree.node.change("retry", id),
    "from a step": (tree, id) => tree.retry(id, { fromStep: "charge", repeat: true }),
  };

  for (const [how, retry] of Object.entries(retries)) {
    test(`${how} does not start a child whose parent has just acted`, async () => {
      const [tree, child] = await failedChild();
      const { node } = tree;
      tree.deliveries = "hold";
      assert.deepEqual(await tree.confirm(await node.claim("roots")), {});
      await retry(tree, child);
      await node.change("run-now", child);
      assertHas(await node.task(child), { state: "delayed", waitsFor: "parent" });
      assert.equal(await tree.states(child), "canceled");
    });
  }

  /** Returns three generations that have failed but for the root, whose shard is cut off. */
  async function cutOffRoot(): Promise<[TreeNode, Lease, string, string]> {
    const tree = await TreeNode.start(4);
    const [root, middle, leaf] = await tree.generations();
    await tree.node.op(middle, "finish", "kid", { outcome: "failed" });
    await tree.node.finish(middle, failure);
    await tree.settle();
    tree.cutOff = { from: root, to: root };
    return [tree, await tree.node.claim("roots"), middle.id, leaf];
  }

  for (const depth of [1, 2]) {
    for (const [event, expected] of [
      ["does nothing", "ready ready"],
      ["acts", "canceled canceled"],
      ["is purged", "ready ready"],
      ["is restored", "ready ready"],
    ]) {
      test(`at depth ${depth} starts no task until the root, which ${event}, has replied`, async () => {
        const [tree, root, ...ids] = await cutOffRoot();
        if (event === "acts") await tree.confirm(root);
        if (event === "is purged") await tree.node.change("delete", root.id);
        await tree.retry(ids[depth - 1] as string);
        await tree.restart();
        assert.equal(await tree.states(...ids), "delayed delayed");
        tree.cutOff = {};
        if (event === "is restored") {
          tree.deliveries = "lose";
          assert.equal(await tree.states(...ids), "delayed delayed");
          await tree.announceRestore(root.id);
        }
        await tree.settle();
        await tree.node.op(root, "open");
        assert.equal(await tree.states(...ids), expected);
      });
    }
  }

  test("ends with the cancel of the parent that waits in between", async () => {
    const [tree, , middle, leaf] = await cutOffRoot();
    await tree.retry(leaf);
    await tree.settle();
    await tree.node.change("cancel", middle);
    assert.equal(await tree.states(middle, leaf), "canceled canceled");
  });

  test("does not take the reply to an earlier retry for its own", async () => {
    const tree = await TreeNode.start(4);
    const [, child] = await tree.failedFamily();
    await tree.settle();
    tree.cutOff = { to: child };
    await tree.retry(child);
    await tree.settle();
    tree.cutOff = { from: child, to: child };
    await tree.node.change("cancel", child);
    await tree.retry(child);
    tree.cutOff = { from: child };
    assert.equal(await tree.states(child), "delayed");
    tree.cutOff = {};
    assert.equal(await tree.states(child), "ready");
  });

  test("runs although a restore has lost the report of the failure", async () => {
    const tree = await TreeNode.start(4);
    const [, child] = await tree.family();
    await tree.settle();
    tree.deliveries = "lose";
    await tree.node.finish(await tree.node.claim("kids"), failure);
    await tree.settle();
    tree.deliveries = "pass";
    await tree.retry(child);
    assert.equal(await tree.states(child), "ready");
  });

  test("does not wait if it only continues a cleanup, which no cancel would move", async () => {
    const [tree, lease] = await runningChild();
    const [{ node }, child] = [tree, lease.id];
    await node.op(lease, "open");
    await node.op(lease, "save", "charge");
    await node.change("cancel", child);
    await node.op(lease, "confirm");
    await node.must("POST /tasks/:id/cancel", child, { force: true });
    await tree.settle();
    tree.deliveries = "hold";
    await tree.retry(child);
    assertHas(await node.task(child), { state: "ready", ending: "canceled" });
  });

  for (const [event, expected] of [
    ["does nothing", "ready ready"],
    ["acts", "canceled canceled"],
  ]) {
    test(`of a child that is not the cause of the failure also asks the root, which ${event}`, async () => {
      const tree = await TreeNode.start(4);
      const { node } = tree;
      const [root, middle, leaf] = await tree.generations();
      await node.finish(middle, failure);
      await tree.settle();
      tree.cutOff = { from: root, to: root };
      if (event === "acts") await tree.confirm(await node.claim("roots"));
      await tree.retry(leaf);
      assert.equal(await tree.states(middle.id, leaf), "delayed delayed");
      tree.cutOff = {};
      assert.equal(await tree.states(middle.id, leaf), expected);
    });
  }

  test("is refused below a canceled task, on which the root can act at any time", async () => {
    const tree = await TreeNode.start(4);
    const [, middle, leaf] = await tree.generations();
    await tree.node.change("cancel", middle.id, { force: true });
    await tree.retry(leaf);
    assert.equal(await tree.states(leaf), "canceled");
  });

  test("is refused if it reaches the parent together with the root's abandon", async () => {
    const [tree, middle] = await runningChild();
    const { node } = tree;
    const leaf = await node.invoke(middle, "kid", roots);
    await node.suspend(middle, "kid");
    await tree.settle();
    await node.finish(await node.claim("roots"), failure);
    await tree.rethrow("kids");
    await tree.settle();
    tree.deliveries = "hold";
    await tree.retry(leaf);
    assert.deepEqual(await tree.confirm(await node.claim("roots")), {});
    assert.equal(await tree.states(middle.id, leaf), "failed canceled");
  });

  test("is refused if a restore has lost the abandon", async () => {
    const [tree, child] = await failedChild();
    tree.deliveries = "lose";
    await tree.confirm(await tree.node.claim("roots"));
    await tree.settle();
    tree.deliveries = "pass";
    await tree.retry(child);
    assert.equal(await tree.states(child), "canceled");
  });

  test("runs when the parent that was claimed before it opens its steps", async () => {
    const tree = await TreeNode.start(4);
    const [, middle, leaf] = await tree.generations();
    await tree.retry(leaf);
    assert.equal(await tree.states(leaf), "delayed");
    await tree.node.op(middle, "open");
    assert.equal(await tree.states(leaf), "ready");
  });

  test("below a canceled task runs if it crosses the retry of that task", async () => {
    const tree = await TreeNode.start(4);
    const [, middle, leaf] = await tree.generations();
    await tree.node.change("cancel", middle.id, { force: true });
    tree.cutOff = { to: leaf };
    await tree.retry(leaf);
    await tree.settle();
    await tree.retry(middle.id);
    tree.cutOff = {};
    assert.equal(await tree.states(middle.id, leaf), "ready ready");
  });

  test("of a compensation runs below a canceled task", async () => {
    const [tree, middle] = await runningChild();
    const { node } = tree;
    const task = { queue: "leaves", payload: 1 };
    const { childId } = (await node.op(middle, "invoke", "kid", { task, cleanup: true })).step;
    await node.finish(await node.claim("leaves"), failure);
    await node.change("cancel", middle.id, { force: true });
    await tree.retry(childId);
    assert.equal(await tree.states(childId), "ready");
  });

  test("from a step repeats a completed child, also after that has failed", async () => {
    const [tree, lease] = await runningChild();
    const [{ node }, child] = [tree, lease.id];
    await node.op(lease, "save", "charge");
    await node.finish(lease);
    await tree.retry(child, { fromStep: "charge", repeat: true });
    await node.finish(await node.claim("kids"), failure);
    await tree.retry(child);
    assert.equal(await tree.states(child), "ready");
  });

  test("does not start a child whose parent then fails into its hook with the former error", async () => {
    const [tree, child] = await failedChild();
    const { node } = tree;
    const lease = await node.claim("roots");
    await node.op(lease, "open", undefined, { failureHook: true });
    await tree.retry(child);
    assert.equal(await tree.states(child), "delayed");
    await node.op(lease, "finish", "kid", { outcome: "threw" });
    await node.finish(lease, failure);
    assert.equal(await tree.states(child), "canceled");
  });

  test("does not start a child whose parent then begins a cleanup step", async () => {
    const tree = await TreeNode.start(4);
    const { node } = tree;
    const [, middle, leaf] = await tree.generations();
    await tree.retry(leaf);
    await tree.settle();
    await node.op(middle, "save", "refund", { cleanup: true });
    await node.finish(middle);
    assert.equal(await tree.states(leaf), "canceled");
  });

  test("does not start a child whose parent has lost its unique key to a successor", async () => {
    const tree = await TreeNode.start(4);
    const { node } = tree;
    const unique = { ...roots, uniqueKey: "u" };
    const lease = await node.lease(unique);
    const child = await node.invoke(lease);
    await node.suspend(lease, "kid");
    await node.finish(await node.claim("kids"), failure);
    await tree.rethrow();
    await node.create(unique);
    await tree.retry(child);
    assert.equal(await tree.states(lease.id, child), "failed canceled");
  });

  test("of a parent with an earlier cleanup step revives a child that is still ending", async () => {
    const tree = await TreeNode.start(4);
    const { node } = tree;
    const parent = await node.open(roots);
    const child = await node.invoke(parent);
    await node.op(parent, "save", "unlock", { cleanup: true });
    const lease = await node.claim("kids");
    await node.op(lease, "open");
    await node.must("POST /tasks/:id/cancel", parent.id, { force: true });
    await tree.settle();
    await tree.retry(parent.id);
    await tree.settle();
    await node.op(lease, "finish", undefined, { outcome: "cleaned_up" });
    await tree.settle();
    assertHas(await node.task(child), { state: "ready", ending: undefined });
  });

  test("is refused again after a forced one has failed", async () => {
    const [tree, child] = await failedChild();
    const { node } = tree;
    await tree.confirm(await node.claim("roots"));
    await tree.settle();
    await tree.retry(child, { force: true });
    await node.finish(await node.claim("kids"), failure);
    await tree.settle();
    assertHas(await tree.retry(child), { code: "precondition_failed" });
  });

  test("is not refused by the reply that was owed before the child ended again", async () => {
    const tree = await TreeNode.start(4);
    const [, middle, leaf] = await tree.generations();
    await tree.retry(leaf);
    await tree.settle();
    await tree.node.change("cancel", leaf);
    await tree.settle();
    tree.cutOff = { from: leaf };
    await tree.retry(leaf);
    await tree.node.op(middle, "open");
    assert.equal(await tree.states(leaf), "delayed");
    tree.cutOff = {};
    await tree.settle();
    await tree.node.op(middle, "open");
    assert.equal(await tree.states(leaf), "ready");
  });

  for (const [event, expected] of [
    ["has not acted", "ready"],
    ["has acted", "canceled"],
  ]) {
    test(`by a token that cannot see the parent, which ${event}, waits for its reply`, async () => {
      const [tree, child, root] = await failedChild();
      const { node } = tree;
      tree.deliveries = "hold";
      if (event === "has acted") await tree.confirm(await node.claim("roots"));
      const restricted = { queues: new Set(["kids"]), mayUse: (queue: string) => queue === "kids" };
      node.identity = { ...node.identity, ...restricted };
      assertHas(await node.task(root), { code: "not_found" });
      assertHas(await tree.retry(child), { state: "delayed" });
      assert.equal(await tree.states(child), expected);
    });
  }

  test("revives the parent although the tenant has reached its quota of tasks", async () => {
    const [tree, lease, root] = await runningChild({ tasks: 2 });
    await tree.node.finish(lease, failure);
    await tree.rethrow();
    await tree.settle();
    const third = await tree.node.send("POST /tasks", "", { ...roots, payload: 1 });
    assertHas(third, { code: "rate_limited" });
    await tree.retry(lease.id);
    assert.equal(await tree.states(root, lease.id), "ready ready");
  });

  test("runs although the parent's steps have reached their maximum size", async (t) => {
    const tree = await TreeNode.start(4);
    const [, middle, leaf] = await tree.generations();
    await tree.node.op(middle, "save", "big", { result: "x".repeat(1000) });
    setConstants(t, { stepsPerTask: 2, stepValuesBytes: 1002 });
    await tree.retry(leaf);
    await tree.settle();
    await tree.node.op(middle, "open");
    assert.equal(await tree.states(leaf), "ready");
  });

  test("does not wait if it is forced", async () => {
    const [tree, , middle, leaf] = await cutOffRoot();
    await tree.retry(middle, { force: true });
    assert.equal(await tree.states(middle, leaf), "ready ready");
  });

  test("is not ended by a duplicate that postpones the child", async () => {
    const tree = await TreeNode.start(4);
    const { node } = tree;
    const unique = { queue: "kids", uniqueKey: "u", uniqueFor: "waiting" };
    const [, child] = await tree.family(unique);
    await tree.settle();
    await node.change("cancel", child);
    await tree.settle();
    tree.deliveries = "hold";
    await tree.retry(child);
    const duplicate = { ...unique, onDuplicate: "postpone", delaySeconds: 1 };
    assertHas(await node.create(duplicate), { id: child, outcome: "kept" });
    await node.wait(2000);
    assertHas(await node.task(child), { state: "delayed", waitsFor: "parent" });
  });
});

const queues = ["roots", "kids", "leaves"];
const names = ["a", "b"];

/** A tree whose parents await all their children, and then compensate a failure or fail with it. */
class RandomTree {
  private readonly tree: TreeNode;
  private readonly random: Stream;
  private readonly parents = new Map<string, string | undefined>();
  private readonly compensated = new Set<string>();
  /** The handlers that run. Each call of `next` sends one request. */
  private handlers: AsyncGenerator<void>[] = [];

  constructor(tree: TreeNode, seed: number) {
    this.tree = tree;
    this.random = new Stream(seed, "retries");
  }

  async run(): Promise<void> {
    const { tree, random } = this;
    const { node } = tree;
    const root = await node.create({ ...roots, payload: random.pick([2, 2, 3]) });
    this.parents.set(root.id, undefined);
    const anyTask = () => random.pick([...this.parents.keys()]);
    const someTask = () => (random.chance(0.5) ? anyTask() : undefined);
    for (let i = 0; i < 600; i++) {
      if (random.chance(0.3)) await node.change("retry", anyTask());
      if (random.chance(0.002)) await node.change("cancel", anyTask());
      if (random.chance(0.05)) tree.cutOff = { from: someTask(), to: someTask() };
      if (random.chance(0.1)) await node.wait(100);
      await this.work();
    }
    tree.cutOff = {};
    do await tree.settle();
    while (await this.work(true));
    for (const id of this.parents.keys())
      assert.match((await node.task(id)).state, /completed|failed|canceled/, id);
  }

  /** Claims tasks, and advances one handler or all. Returns whether there was any. */
  private async work(isThorough = false): Promise<boolean> {
    const { tree, random } = this;
    for (const queue of isThorough ? queues : [random.pick(queues)]) {
      const claim = { queues: [queue], leaseSeconds: 3600 };
      const lease = await tree.node.must("POST /tasks/claim", "", claim);
      if (lease.id) this.handlers.push(lease["payload"] ? this.parent(lease) : this.leaf(lease));
    }
    if (this.handlers.length === 0) return false;
    for (const handler of isThorough ? this.handlers : [random.pick(this.handlers)])
      if ((await handler.next()).done)
        this.handlers = this.handlers.filter((one) => one !== handler);
    return true;
  }

  private settle({ id, leaseToken }: Lease, route: string, outcome: object = {}): Promise<Body> {
    return this.tree.node.send(`POST /tasks/:id/${route}`, id, { leaseToken, ...outcome });
  }

  private async *leaf(lease: Body): AsyncGenerator<void> {
    yield;
    const outcome = this.random.chance(0.8) ? failure : { state: "completed" };
    if ((await this.settle(lease, "result", outcome)).code) return;
    for (let id = this.parents.get(lease.id); id; id = this.parents.get(id))
      assert.ok(!this.compensated.has(id), `${lease.id} has worked after ${id} has compensated`);
  }

  private async *parent(lease: Body): AsyncGenerator<void> {
    const { node } = this.tree;
    const { random } = this;
    const send = async (op: string, name?: string, fields: object = {}) => {
      const { code } = await node.op(lease, op, name, fields);
      if (code) await this.settle(lease, "abandon");
      return !code;
    };
    const { ending, steps } = await node.op(lease, "open");
    const missing = names.filter((name) => !steps?.some((step) => step["name"] === name));
    for (const name of ending ? [] : missing) {
      const task = { queue: random.pick(queues), payload: Number(lease["payload"]) - 1 };
      const { cutOff } = this.tree;
      // The response waits for the child's shard.
      this.tree.cutOff = {};
      const id = (await node.op(lease, "invoke", name, { task })).step?.childId;
      this.tree.cutOff = cutOff;
      if (id) this.parents.set(id, lease.id);
    }
    const seen = (await node.op(lease, "load")).steps ?? [];
    const named = (states: RegExp) =>
      seen.filter((step) => states.test(String(step["state"]))).map((step) => String(step["name"]));
    const [waiting, failed] = [named(/waiting/), named(/failed|canceled/)];
    yield;
    if (waiting.length > 0) await send("suspend", undefined, { names: waiting });
    else if (ending) await send("finish", undefined, { outcome: "cleaned_up" });
    else if (failed.length === 0) await this.settle(lease, "result", { state: "completed" });
    else if (random.chance(this.parents.get(lease.id) ? 0.05 : 0.7)) {
      if (!(await send("confirm", undefined, { names: failed }))) return;
      this.compensated.add(lease.id);
      await this.settle(lease, "result", { state: "completed" });
    } else {
      const outcome = random.pick(["failed", "threw"]);
      if (!(await send("finish", random.pick(failed), { outcome }))) return;
      yield;
      await this.settle(lease, "result", failure);
    }
  }
}

test("under random retries and partitions, no task works after a compensation above it, and all end", async () => {
  for (let seed = 1; seed <= iterations(300); seed++) {
    const tree = await TreeNode.start(seed % 4 === 0 ? 1 : 4);
    await new RandomTree(tree, seed).run().catch((cause) => {
      throw new Error(`seed ${seed}: ${cause.message}`, { cause });
    });
  }
});
