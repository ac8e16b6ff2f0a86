/** Batches through the HTTP API of a node with four shards. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import { BatchNode, type Reply, restrictedTo } from "./node.ts";

const failsIfOdd = (payload: unknown) => (Number(payload) % 2 === 1 ? "failed" : "completed");
const nonZero = ({ counts }: Reply) =>
  Object.fromEntries(Object.entries(counts).filter(([, count]) => count > 0));

async function allResults(node: BatchNode, query: Record<string, string>): Promise<Reply[]> {
  const results: Reply[] = [];
  for (let page = query; ;) {
    const reply = await node.ok("GET /batches/:id/results", { query: page });
    results.push(...reply.results);
    if (reply.cursor === undefined) return results;
    page = { ...query, cursor: reply.cursor };
  }
}

test("a batch finishes only once it is closed, and creates each follow-up task once", async () => {
  const node = await BatchNode.start();
  await node.open();
  await node.spread(12);
  await node.work(failsIfOdd);
  deepEqual([(await node.get()).state, await node.followUpCounts()], ["open", [0, 0]]);
  const failed = await node.ok("POST /batches/:id/close");
  deepEqual([failed.state, nonZero(failed)], ["failed", { completed: 6, failed: 6 }]);
  deepEqual(await node.followUpCounts(), [0, 1]);

  const retried = await node.ok("POST /batches/:id/retry");
  deepEqual([retried.state, nonZero(retried)], ["closed", { ready: 6, completed: 6 }]);
  equal(await node.work(), 6);
  deepEqual(await node.followUpCounts(), [1, 1]);
  const { state, onSuccessTaskId } = await node.get();
  const [followUp] = await node.claim("success");
  deepEqual([state, followUp?.id, followUp?.["followsBatch"]], ["completed", onSuccessTaskId, "b"]);
  equal((await node.call("POST /batches/:id/cancel")).code, "already_settled");

  await node.ok("POST /queues/:queue/retry", {
    params: { queue: "q" },
    body: { from: "2020-01-01T00:00:00Z", to: "2030-01-01T00:00:00Z", states: ["completed"] },
  });
  equal((await node.get()).state, "closed");
  await node.work();
  deepEqual([(await node.get()).state, await node.followUpCounts()], ["completed", [1, 1]]);
  await node.check();
});

test("only an open batch accepts tasks, but a repeated request still gets its task", async () => {
  const node = await BatchNode.start();
  equal((await node.add(1))[0]?.code, "not_found");
  await node.open();
  equal((await node.open({ onSuccess: undefined }))["duplicate"], true);
  equal((await node.add(1, () => ({ uniqueKey: "k" })))[0]?.field, "batchId");
  await node.spread(4);
  await node.ok("POST /batches/:id/close");
  const outcomes = (await node.spread(12)).map(({ code, task }) => code ?? task["duplicate"]);
  deepEqual(outcomes, [...Array(4).fill(true), ...Array(8).fill("batch_closed")]);
  equal((await node.get()).total, 4);
});

test("an empty batch completes, and one that is never closed is canceled", async () => {
  const node = await BatchNode.start();
  await node.open({ id: "empty" });
  equal((await node.ok("POST /batches/:id/close", { params: { id: "empty" } })).state, "completed");
  await node.open({ closeWithinSeconds: 2 });
  await node.spread(8);
  const canceled = await node.ok("GET /batches/:id", { query: { waitSeconds: "30" } });
  deepEqual([canceled.state, nonZero(canceled)], ["canceled", { canceled: 8 }]);
  ok(node.loop.now < 3_000, `${node.loop.now}`);
  deepEqual(await node.followUpCounts(), [1, 2]);
  const { batches } = await node.ok("GET /batches", { query: { state: "canceled" } });
  deepEqual(
    batches.map(({ id }) => id),
    ["b"],
  );
});

test("cancel, retry, results and delete cover more tasks than one command", async () => {
  const node = await BatchNode.start(1);
  await node.open();
  await node.spread(300);
  for (let i = 0; i < 2; i++) await node.add(700, (n) => ({ delaySeconds: n % 2 }));
  await node.claim("q", 5);
  equal((await node.call("DELETE /batches/:id")).code, "precondition_failed");
  const canceled = await node.ok("POST /batches/:id/cancel");
  deepEqual([nonZero(canceled), "finishedAt" in canceled], [{ canceled: 1700 }, true]);
  await node.restart();
  deepEqual(nonZero(await node.ok("POST /batches/:id/retry")), { ready: 1700 });
  const ids = (await allResults(node, { limit: "333" })).map(({ taskId }) => taskId);
  deepEqual([ids.length, new Set(ids).size], [1700, 1700]);
  await node.ok("POST /batches/:id/cancel");
  await node.ok("DELETE /batches/:id");
  deepEqual([(await node.listTasks()).length, node.residentCount], [1, 0]);
  deepEqual(
    (await node.check()).filter((key) => /^[tv]/u.test(key)),
    ["tm"],
  );
});

test("results are listed by state over all shards", async () => {
  const node = await BatchNode.start();
  await node.open();
  await node.spread(10);
  await node.work(failsIfOdd);
  const completed = await allResults(node, { state: "completed", limit: "2" });
  const values = completed.map(({ result }) => (result as { of: number }).of);
  deepEqual(values.sort(), [0, 2, 4, 6, 8]);
  const failed = await allResults(node, { state: "failed", limit: "1" });
  deepEqual(
    failed.map(({ error }) => error),
    Array(5).fill("broken"),
  );
});

test("tasks are retained as long as their batch, whose id can then be used again", async () => {
  const node = await BatchNode.start();
  await node.open({ retentionSeconds: 10, onSuccess: undefined, onFinish: undefined });
  await node.add(8, (i) => ({ idempotencyKey: `${i}`, doneRetentionSeconds: 1 }));
  await node.work();
  await node.pass(20_000);
  await node.ok("POST /batches/:id/close");
  await node.pass(9_999);
  equal((await node.listTasks()).length, 8);
  await node.pass(1);
  deepEqual([(await node.listTasks()).length, node.residentCount], [0, 0]);
  equal((await node.call("GET /batches/:id")).code, "not_found");
  equal((await node.open()).total, 0);
  await node.spread(8);
  deepEqual(nonZero(await node.get()), { ready: 8 });
});

test("a purged task fails its batch, unless it had completed", async () => {
  for (const [state, expected] of [
    ["completed", ["completed", { completed: 4 }]],
    ["ready", ["failed", { purged: 4 }]],
  ] as const) {
    const node = await BatchNode.start();
    await node.open();
    await node.spread(4);
    if (state === "completed") await node.work();
    await node.ok("POST /queues/:queue/purge", {
      params: { queue: "q" },
      body: { states: [state] },
    });
    const batch = await node.ok("POST /batches/:id/close");
    deepEqual([batch.state, nonZero(batch)], expected);
    await node.check();
  }
});

test("copies and dead letters are not part of the batch", async () => {
  const node = await BatchNode.start();
  const body = { copyTo: ["copies"], deadLetterQueue: "letters" };
  await node.ok("PUT /queues/:queue", { params: { queue: "q" }, body });
  await node.open();
  await node.add(1);
  const [{ id, leaseToken }] = (await node.claim()) as [Reply];
  await node.ok("POST /tasks/:id/nack", { params: { id }, body: { leaseToken } });
  deepEqual(nonZero(await node.ok("POST /batches/:id/close")), { failed: 1 });
  const copies = [...(await node.claim("copies")), ...(await node.claim("letters"))];
  deepEqual(
    copies.map(({ batchId }) => batchId),
    [undefined, undefined],
  );
});

test("deleting a batch does not unblock an ordered key", async () => {
  const node = await BatchNode.start();
  const params = { queue: "q" };
  await node.ok("PUT /queues/:queue", {
    params,
    body: { ordered: true, failedRetentionSeconds: 1 },
  });
  await node.open();
  await node.add(1, () => ({ fairnessKey: "k" }));
  await node.add(1, () => ({ fairnessKey: "k", batchId: undefined }));
  await node.work(() => "failed");
  await node.ok("POST /batches/:id/close");
  await node.ok("DELETE /batches/:id");
  equal((await node.claim()).length, 0);
  const { code, error } = await node.call("POST /batches", { body: { id: "b" } });
  deepEqual([code, /blocked its key in an ordered queue/u.test(`${error}`)], ["overloaded", true]);
  await node.ok("POST /queues/:queue/skip", { params, body: { fairnessKey: "k" } });
  await node.pass(3_000);
  equal((await node.open()).status, 201);
  await node.check();
});

test("a restricted token can use a batch only if it allows the queues in all shards", async () => {
  const node = await BatchNode.start();
  const guest = restrictedTo("q");
  await node.open({ id: "followed" });
  await node.ok("POST /batches", { body: { id: "b" } }, guest);
  equal((await node.add(1, undefined, guest))[0]?.code, undefined);
  await node.ok("GET /batches/:id", {}, guest);
  await node.add(1, () => ({ queue: "hidden" }));
  for (const id of ["b", "followed"]) {
    for (const route of [
      "GET /batches/:id",
      "GET /batches/:id/results",
      "POST /batches/:id/close",
      "POST /batches/:id/cancel",
      "POST /batches/:id/retry",
      "DELETE /batches/:id",
    ]) {
      equal((await node.call(route, { params: { id } }, guest)).code, "not_found", route);
    }
    const added = await node.add(12, (i) => ({ batchId: id, idempotencyKey: `${i}` }), guest);
    deepEqual(new Set(added.map(({ code }) => code)), new Set(["not_found"]));
    equal((await node.call("POST /batches", { body: { id } }, guest)).code, "idempotency_conflict");
  }
  deepEqual((await node.ok("GET /batches", {}, guest)).batches, []);
  deepEqual([(await node.get()).state, (await node.get()).total], ["open", 2]);
});

const removals = {
  purge: ["POST /queues/:queue/purge", { states: ["ready"] }],
  "bulk cancel": ["POST /tasks/change", { action: "cancel", queue: "q" }],
  "bulk delete in slices": ["POST /tasks/change", { action: "delete", state: "ready", limit: 1 }],
} as const;

for (const [name, [route, body]] of Object.entries(removals)) {
  test(`a ${name} spares the follow-up tasks that it causes, but no earlier one`, async () => {
    // Without a disk delay, everything happens in the same millisecond.
    for (const diskMs of [0, 2]) {
      const node = await BatchNode.start(4, diskMs);
      const ids = [..."abcdefgh"];
      for (const id of ids) {
        await node.open({ id, onFinish: { queue: "q", payload: id } });
        await node.add(1, () => ({ batchId: id, idempotencyKey: `key ${id}` }));
        await node.ok("POST /batches/:id/close", { params: { id } });
      }
      await node.add(40, (i) => ({ batchId: undefined, idempotencyKey: `${i}` }));
      for (const id of ["w", "x", "y", "z"]) {
        await node.open({ id, onFinish: { queue: "q", payload: id } });
        await node.ok("POST /batches/:id/close", { params: { id } });
      }
      let cursor: string | undefined;
      do {
        ({ cursor } = await node.ok(route, { params: { queue: "q" }, body: { ...body, cursor } }));
      } while (cursor !== undefined);
      await node.pass(1_000);
      const { tasks = [] } = await node.ok("GET /tasks", { query: { queue: "q", state: "ready" } });
      deepEqual(tasks.map((task) => task["followsBatch"]).sort(), ids);
    }
  });
}

test("the cursor of a bulk cancel holds the marks of 256 shards", async () => {
  const node = await BatchNode.start(256);
  await node.add(2, () => ({ batchId: undefined }));
  const body = { action: "cancel", queue: "q", limit: 1 };
  const { cursor } = await node.ok("POST /tasks/change", { body });
  ok(cursor);
  equal((await node.ok("POST /tasks/change", { body: { ...body, cursor } }))["changed"], 1);
});
