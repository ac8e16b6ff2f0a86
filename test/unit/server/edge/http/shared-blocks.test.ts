/** The routes of one task, for a keyed task that is not the first of its block. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import { present } from "../../../../../src/common/base/assert.ts";
import { shortTaskId } from "../../../../../src/common/base/task/id.ts";
import { assertHas, type Body, StepNode } from "../../features/steps/harness.ts";

type Three<T> = [T, T, T];

/** Creates three tasks in one block of the queue `q`, with their offsets as payloads. */
async function createThree(node: StepNode): Promise<Three<string>> {
  const tasks = [0, 1, 2].map((n) => ({ queue: "q", payload: n, idempotencyKey: `k${n}` }));
  const { results } = await node.must("POST /tasks/bulk", "", { tasks });
  const blocks = node.product.shards.flatMap(({ state }) => [...state.blocks.values()]);
  deepEqual(
    blocks.map(({ count }) => count),
    [3],
  );
  return results.map((result) => (result["task"] as Body).id) as Three<string>;
}

async function start() {
  const node = await StepNode.start();
  return { node, ids: await createThree(node) };
}

async function claimThree(node: StepNode): Promise<Three<Body>> {
  return [await node.claim(), await node.claim(), await node.claim()];
}

async function fieldOf(node: StepNode, ids: readonly string[], name: string): Promise<unknown[]> {
  const values: unknown[] = [];
  for (const id of ids) values.push((await node.task(id))[name]);
  return values;
}

async function get(node: StepNode, route: string, query: Record<string, string>): Promise<Body> {
  const exchange = node.product.send({ route, params: {}, query, body: {} });
  await node.product.loop.runUntil(() => exchange.response !== null);
  return present(exchange.response, "a response").body as Body;
}

test("a wait for its result ends when it finishes, and not with the others", async () => {
  const { node, ids } = await start();
  const [first, second] = await claimThree(node);
  const waits = ids.map((id) =>
    node.product.send({
      route: "GET /tasks/:id/result",
      params: { id },
      query: { waitSeconds: "20" },
      body: {},
    }),
  );
  const results = async () => {
    await node.wait(10);
    return waits.map(({ response }) => response && (response.body as { task: Body }).task.state);
  };
  deepEqual(await results(), [null, null, null]);
  await node.finish(second, { state: "completed", result: "second" });
  deepEqual(await results(), [null, "completed", null]);
  assertHas((present(waits[1]?.response, "a response").body as { result: Body }).result, {
    result: "second",
  });
  await node.must("POST /tasks/:id/cancel", ids[2]);
  deepEqual(await results(), [null, "completed", "canceled"]);
  await node.finish(first, { state: "failed", error: "no" });
  deepEqual(await results(), ["failed", "completed", "canceled"]);
});

test("it is found by its short id and by its key, also after a restart", async () => {
  const { node, ids } = await start();
  for (let round = 0; round < 2; round++) {
    for (const [n, id] of ids.entries()) {
      for (const order of ["oldest", "newest"]) {
        const { tasks } = await get(node, "GET /tasks", { shortId: shortTaskId(id), order });
        deepEqual(
          tasks.map((task) => [task.id, task["payload"]]),
          [[id, n]],
        );
      }
      const found = await get(node, "GET /tasks/by-idempotency-key", { idempotencyKey: `k${n}` });
      assertHas(found, { id, payload: n });
    }
    await node.wait(60_000);
    await node.restart();
  }
});

test("a task that joins a block later has its own creation time", async () => {
  const { node, ids } = await start();
  await node.wait(100);
  const between = await node.create({ queue: "other" });
  await node.wait(100);
  const late = await node.create({ idempotencyKey: "late" });
  equal(node.product.shards[0]?.state.blocks.size, 2);
  const times = await fieldOf(node, [...ids, late.id], "createdAt");
  ok(Date.parse(String(times[3])) >= Date.parse(String(times[0])) + 200);
  equal(times[3], late["createdAt"]);
  const { tasks } = await node.must("POST /tasks/claim/bulk", "", { queues: ["q"], count: 4 });
  deepEqual(
    tasks.map((task) => task["createdAt"]),
    times,
  );
  const newest = await get(node, "GET /tasks", { order: "newest" });
  deepEqual(
    newest.tasks.map(({ id }) => id),
    [late.id, between.id, ...ids.toReversed()],
  );
  const newer = await get(node, "GET /tasks", { from: String(times[3]) });
  deepEqual(
    newer.tasks.map(({ id }) => id),
    [late.id],
  );
});

test("a cancel and a bulk action change only that task", async () => {
  const { node, ids } = await start();
  assertHas(await node.must("POST /tasks/:id/cancel", ids[1]), { id: ids[1], payload: 1 });
  deepEqual(await fieldOf(node, ids, "state"), ["ready", "canceled", "ready"]);
  equal(await node.change("cancel", ids[2]), 1);
  equal(await node.change("retry", ids[1]), 1);
  deepEqual(await fieldOf(node, ids, "state"), ["ready", "ready", "canceled"]);
  await node.check();
});

test("the cancel of a leased one ends only its lease", async () => {
  const { node, ids } = await start();
  const leases = await claimThree(node);
  await node.must("POST /tasks/:id/cancel", ids[1]);
  const codes: unknown[] = [];
  for (const { id, leaseToken } of leases)
    codes.push((await node.send("POST /tasks/:id/heartbeat", id, { leaseToken })).code);
  deepEqual(codes, [undefined, "lease_lost", undefined]);
  await node.check();
});

test("an update changes only its payload and attributes", async () => {
  const { node, ids } = await start();
  const update = { payload: "a longer payload", attributes: { stage: 2 } };
  assertHas(await node.must("POST /tasks/:id/update", ids[1], update), update);
  // The block is still open.
  const { id } = await node.create({ idempotencyKey: "late", payload: 3 });
  await node.restart();
  deepEqual(await fieldOf(node, [...ids, id], "payload"), [0, update.payload, 2, 3]);
  deepEqual(await fieldOf(node, ids, "attributes"), [undefined, update.attributes, undefined]);
  await node.check();
});

test("its attempts and its log are its own", async () => {
  const { node, ids } = await start();
  const [, { id, leaseToken }] = await claimThree(node);
  await node.must("POST /tasks/:id/heartbeat", id, { leaseToken, log: ["a line"] });
  await node.must("POST /tasks/:id/nack", id, { leaseToken, error: "broken" });
  const errors = (await fieldOf(node, ids, "attemptHistory")).map((history) =>
    ((history ?? []) as Body[]).flatMap((attempt) => attempt["error"] ?? []),
  );
  deepEqual(errors, [[], ["broken"], []]);
  const lines: number[] = [];
  for (const one of ids)
    lines.push(((await node.must("GET /tasks/:id/log", one))["lines"] as []).length);
  deepEqual(lines, [0, 1, 0]);
  await node.check();
});

test("its steps, signals and children are its own", async () => {
  const { node, ids } = await start();
  const [, waiting, parent] = await claimThree(node);
  await node.op(waiting, "wait", "approval", { signal: "s" });
  await node.suspend(waiting, "approval");
  const childId = await node.invoke(parent);
  await node.suspend(parent, "kid");
  await node.restart();
  assertHas(await node.task(childId), { parentId: ids[2] });
  const states = async () => [
    await node.states(ids[0]),
    await node.states(ids[1]),
    await node.states(ids[2]),
  ];
  deepEqual(await states(), ["", "approval:waiting", "kid:waiting"]);
  await node.must("POST /signals", "", { idempotencyKey: "k1", name: "s" });
  equal((await node.claim()).id, ids[1]);
  await node.finish(await node.claim("kids"));
  await node.check();
  equal((await node.claim()).id, ids[2]);
  deepEqual(await states(), ["", "approval:completed", "kid:completed"]);
});

test("a transaction tests, changes and removes only that task", async () => {
  const node = await StepNode.start();
  await node.must("POST /queues/:queue/declare", "q", { eventLogSize: 100 });
  const ids = await createThree(node);
  const transact = async (transaction: object) =>
    (await node.must("POST /queues/:queue/transactions", "q", { transactions: [transaction] }))
      .results[0]?.code;
  const operations = [
    { op: "update", id: ids[2], payload: "new" },
    { op: "reschedule", id: ids[2], delaySeconds: 60 },
    { op: "remove", id: ids[1] },
  ];
  equal(await transact({ operations }), undefined);
  const read = await node.must("POST /queues/:queue/read", "q", {
    tasks: ids.map((id) => ({ id })),
  });
  deepEqual(
    read.tasks.map((task: Body | null) => task && [task.id, task.state, task["payload"]]),
    [[ids[0], "ready", 0], null, [ids[2], "delayed", "new"]],
  );
  const ifIn = (state: string) => ({
    conditions: [{ id: ids[2], states: [state] }],
    operations: [{ op: "put", key: "k", value: "v" }],
  });
  deepEqual(
    [await transact(ifIn("ready")), await transact(ifIn("delayed"))],
    ["precondition_failed", undefined],
  );
  // The key of the removed task is free, and the updated task is still compared with its first payload.
  assertHas(await node.create({ idempotencyKey: "k1", payload: 5 }), { id: ids[1], payload: 5 });
  assertHas(await node.create({ idempotencyKey: "k2", payload: 2 }), { duplicate: true });
  await node.check();
});
