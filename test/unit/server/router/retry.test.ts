/** Retries together with unique keys, ordered queues and rights, through the HTTP API of a node. */

import { deepEqual, equal, match, ok } from "node:assert/strict";
import { describe, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { TaskBlock } from "../../../../src/engine/queue/state/block.ts";
import { operations, Transition } from "../../../../src/engine/queue/transition.ts";
import { batchConstants } from "../../../../src/server/features/batches/constants.ts";
import { restrictedTo } from "../features/batches/node.ts";
import { assertHas, type Body, StepNode } from "../features/steps/harness.ts";

const failure = { state: "failed", error: "no" };
const retryOne = "POST /tasks/:id/retry";
const retryQueue = "POST /queues/:queue/retry";

/** Creates a task, and lets it fail. Returns its id. */
async function failed(node: StepNode, fields: { queue?: string; [field: string]: unknown } = {}) {
  const lease = await node.lease(fields);
  await node.finish(lease, failure);
  return lease.id;
}

describe("a retried unique task", () => {
  const unique = { uniqueKey: "k" };

  test("is refused with the holder's id until that has finished", async () => {
    const node = await StepNode.start(4);
    const first = await node.lease(unique);
    await node.op(first, "save", "a");
    await node.finish(first, failure);
    const holder = await node.lease(unique);
    await node.restart();
    for (const body of [{}, { fromStep: "a", repeat: true }]) {
      const refusal = await node.send(retryOne, first.id, body);
      equal(refusal.code, "idempotency_conflict");
      match(JSON.stringify(refusal), new RegExp(holder.id));
    }
    assertHas(await node.must(retryQueue, "q"), { retried: 0, rejected: 1 });
    assertHas(await node.must(retryQueue, "q", { ids: [first.id] }), {
      notRetried: [{ id: first.id, state: "failed", rejected: true, heldBy: holder.id }],
    });
    const change = { action: "retry", queue: "q" };
    assertHas(await node.must("POST /tasks/change", "", change), { changed: 0, rejected: 1 });
    await node.finish(holder);
    equal((await node.must(retryOne, first.id)).state, "ready");
    await node.check();
  });

  for (const isPurged of [false, true]) {
    test(`holds its key again after a later task was ${isPurged ? "purged" : "canceled"}`, async () => {
      const node = await StepNode.start(4);
      const fields = { ...unique, uniqueSeconds: 60 };
      const first = await failed(node, fields);
      await node.wait(30_000);
      await node.change(isPurged ? "delete" : "cancel", (await node.create(fields)).id);
      await node.must(retryOne, first);
      await node.restart();
      equal((await node.create(fields)).id, first);
      await node.finish(await node.claim());
      equal((await node.create(fields)).id, first);
      await node.wait(31_000);
      equal((await node.create(fields))["outcome"], "created");
      await node.check();
    });
  }

  test("is the only one of its key that a bulk retry runs", async () => {
    const node = await StepNode.start(4);
    await failed(node, unique);
    const newest = await failed(node, unique);
    await failed(node, { uniqueKey: "other" });
    assertHas(await node.must(retryQueue, "q"), { retried: 2, rejected: 1 });
    equal((await node.task(newest)).state, "ready");
  });

  test("is the only one of its key that a transaction may retry", async () => {
    const node = await StepNode.start(4);
    await node.must("PUT /queues/:queue", "q", { singleShard: true });
    const ids = [await failed(node, unique), await failed(node, unique)];
    const operations = ids.map((id) => ({ op: "retry", id }));
    const transactions = [operations, ...operations.map((one) => [one])].map((operations) => ({
      operations,
    }));
    const { results } = await node.must("POST /queues/:queue/transactions", "q", { transactions });
    deepEqual(
      results.map(({ code }) => code),
      ["precondition_failed", undefined, "precondition_failed"],
    );
  });
});

test("the response to a nack or abandon of a superseded task says that it is canceled", async () => {
  const node = await StepNode.start();
  const unique = { uniqueKey: "k", uniqueFor: "waiting", onDuplicate: "replace" };
  await node.create(unique);
  const canceled = { state: "canceled", delaySeconds: 0 };
  for (const [action, body, response] of [
    ["nack", { delaySeconds: 5 }, canceled],
    ["nack", { delaySeconds: 5, postpone: true }, canceled],
    ["abandon", {}, { state: "canceled" }],
  ] as const) {
    const { id, leaseToken } = await node.claim();
    await node.create(unique);
    assertHas(await node.must(`POST /tasks/:id/${action}`, id, { leaseToken, ...body }), response);
  }
});

describe("a bulk retry keeps the order of an ordered key", () => {
  /** Creates tasks whose ids are hashes, in one instant, and cancels them. Returns their ids. */
  async function canceledTasks(node: StepNode, count: number, fields: object = {}) {
    await node.must("PUT /queues/:queue", "q", { ordered: true, onFailure: "skip" });
    const all = Array.from({ length: count }, (_, payload) => {
      return { queue: "q", payload, fairnessKey: "a", idempotencyKey: `${payload}`, ...fields };
    });
    const ids: string[] = [];
    while (all.length > 0) {
      const { results } = await node.must("POST /tasks/bulk", "", { tasks: all.splice(0, 500) });
      ids.push(...results.map(({ task }) => (task as Body).id));
    }
    await changeAll(node, { action: "cancel", queue: "q" });
    await node.restart();
    return ids;
  }

  async function changeAll(node: StepNode, body: object): Promise<void> {
    let cursor: unknown;
    do ({ cursor } = await node.must("POST /tasks/change", "", { ...body, cursor }));
    while (cursor !== undefined);
  }

  async function assertRunInOrder(node: StepNode, ids: readonly string[]): Promise<void> {
    for (const id of ids) {
      const lease = await node.claim();
      equal(lease.id, id);
      await node.finish(lease);
    }
    await node.check();
  }

  const states = ["canceled"];
  const change = { action: "retry", state: "canceled", limit: 5 };
  const retries: Record<string, (node: StepNode, ids: string[]) => Promise<unknown>> = {
    "by ids": (node, ids) => node.must(retryQueue, "q", { states, ids: ids.toReversed() }),
    async "with a limit"(node) {
      for (const limit of [5, 5, 5]) await node.must(retryQueue, "q", { states, limit });
    },
    "over the pages of a queue": (node) => changeAll(node, { ...change, queue: "q" }),
    async "over the pages of all queues"(node) {
      const { id } = await node.create({ queue: "other" });
      await node.change("cancel", id);
      await changeAll(node, change);
      equal((await node.task(id)).state, "ready");
    },
  };

  for (const [name, retry] of Object.entries(retries)) {
    test(name, async () => {
      const node = await StepNode.start(4);
      const ids = await canceledTasks(node, 12);
      await retry(node, ids);
      await assertRunInOrder(node, ids);
    });
  }

  test("of failed tasks", async () => {
    const node = await StepNode.start(4);
    await node.must("PUT /queues/:queue", "q", { ordered: true, onFailure: "skip" });
    const ids: string[] = [];
    for (const idempotencyKey of "abcdefgh")
      ids.push(await failed(node, { fairnessKey: "a", idempotencyKey }));
    await node.must(retryQueue, "q");
    await assertRunInOrder(node, ids);
  });

  test("over several commands", async () => {
    const node = await StepNode.start();
    const ids = await canceledTasks(node, constants.sliceTasks + 200);
    assertHas(await node.must(retryQueue, "q", { states }), { retried: ids.length });
    await assertRunInOrder(node, ids.slice(0, 40));
  });

  test("of completed tasks in a period", async () => {
    const node = await StepNode.start(4);
    const ids = await canceledTasks(node, 12);
    await node.must(retryQueue, "q", { states });
    await assertRunInOrder(node, ids);
    await node.must(retryQueue, "q", { states: ["completed"], from: "2000-01-01T00:00:00Z" });
    await assertRunInOrder(node, ids);
  });

  test("and reads only the blocks of its page", async (t) => {
    const node = await StepNode.start();
    await node.must("PUT /queues/:queue", "q", { ordered: true });
    for (let i = 0; i < 100; i++) await node.create({ fairnessKey: "a" });
    await changeAll(node, { action: "cancel", queue: "q" });
    const examined = t.mock.method(TaskBlock.prototype, "idOf");
    await changeAll(node, { ...change, queue: "q" });
    ok(examined.mock.callCount() < 300, `${examined.mock.callCount()} ids were read`);
  });

  test("in a batch", async () => {
    const node = await StepNode.start();
    await node.must("POST /batches", "", { id: "b" });
    const ids = await canceledTasks(node, 2 * batchConstants.batchWindowBlocks, { batchId: "b" });
    await node.must("POST /batches/:id/retry", "b");
    await assertRunInOrder(node, ids.slice(0, 40));
  });
});

describe("no task of an ordered key starts after an earlier one was skipped", () => {
  async function create(node: StepNode, count: number, fields: object = {}): Promise<string[]> {
    const tasks = Array.from({ length: count }, (_, payload) => {
      return { queue: "q", payload, fairnessKey: "a", ...fields };
    });
    const { results } = await node.must("POST /tasks/bulk", "", { tasks });
    return results.map(({ task }) => (task as Body).id);
  }

  const actions = [
    ["POST /tasks/change", "", { action: "cancel", queue: "q" }],
    ["POST /tasks/change", "", { action: "delete", state: "delayed" }],
    ["POST /queues/:queue/purge", "q", { states: ["ready", "delayed"] }],
  ] as const;
  for (const [route, name, body] of actions) {
    test(`by a part of ${JSON.stringify(body)}`, async () => {
      const node = await StepNode.start(4);
      await node.must("PUT /queues/:queue", "q", { ordered: true });
      const [retried = "", ...ids] = [...(await create(node, 4)), ...(await create(node, 4))];
      await node.change("cancel", retried);
      await node.must(retryOne, retried);
      await node.restart();
      const { cursor } = await node.must(route, name, { ...body, limit: 2 });
      await node.must(route, name, { ...body, limit: 3, cursor });
      for (const id of ids.slice(0, 3)) {
        const lease = await node.claim();
        equal(lease.id, id);
        await node.finish(lease);
      }
      assertHas(await node.must("GET /queues/:queue/stats", "q"), { ready: 0, delayed: 0 });
      await node.check();
    });
  }

  test("by a cancel of ids", async (t) => {
    const node = await StepNode.start(4);
    await node.must("PUT /queues/:queue", "q", { ordered: true });
    const keyed = await node.create({ fairnessKey: "a", idempotencyKey: "k" });
    const [retried = "", ...others] = [...(await create(node, 3)), ...(await create(node, 3))];
    await node.change("cancel", retried);
    await node.must(retryOne, retried);
    const [later] = await create(node, 1);
    await node.restart();
    const moves = t.mock.method(Transition.prototype, "move");
    const ids = [keyed.id, ...others, retried];
    assertHas(await node.must("POST /tasks/change", "", { action: "cancel", ids }), { changed: 7 });
    const turns = moves.mock.calls.filter(({ arguments: [one] }) => one === operations.takeTurn);
    equal(turns.length, 1);
    equal((await node.claim()).id, later);
  });

  test("by the cancel of a large batch", async (t) => {
    const node = await StepNode.start();
    await node.must("PUT /queues/:queue", "q", { ordered: true });
    await node.must("POST /batches", "", { id: "b" });
    for (let i = 0; i < 3; i++) await create(node, constants.sliceTasks / 2, { batchId: "b" });
    const [later] = await create(node, 1);
    const moves = t.mock.method(Transition.prototype, "move");
    await node.must("POST /batches/:id/cancel", "b");
    const turns = moves.mock.calls.filter(({ arguments: [one] }) => one === operations.takeTurn);
    equal(turns.length, 1);
    equal((await node.claim()).id, later);
    await node.check();
  });
});

test("a restricted token retries only the failed tasks of its queues", async () => {
  const node = await StepNode.start(4);
  const [own, other] = [await failed(node), await failed(node, { queue: "other" })];
  await failed(node);
  const { identity } = node;
  node.identity = restrictedTo("q");
  equal((await node.send(retryOne, other)).code, "not_found");
  assertHas(await node.must(retryQueue, "q", { ids: [other] }), {
    notRetried: [{ id: other, state: null }],
  });
  equal(await node.change("retry", other), 0);
  assertHas(await node.must(retryOne, own), { state: "ready", failureReason: undefined });
  equal((await node.send(retryOne, own)).code, "precondition_failed");
  const change = { action: "retry", failureReason: "permanent" };
  assertHas(await node.must("POST /tasks/change", "", change), { changed: 1 });
  node.identity = identity;
  assertHas(await node.task(other), { state: "failed", failureReason: "permanent" });
});
