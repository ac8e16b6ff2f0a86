/** Lists that start with the newest task, and the search for short ids. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { shortTaskId } from "../../../../../../src/common/base/task/id.ts";
import type { TaskState } from "../../../../../../src/common/base/task/state.ts";
import { formatRef } from "../../../../../../src/engine/shard/queries/listing.ts";
import { newestQuery } from "../../../../../../src/engine/shard/queries/newest.ts";
import { maskOf } from "../../../../../../src/engine/shard/queries/task-reads.ts";
import { specTenant } from "../../../../../spec/product/http-api.ts";
import { Api, type Task } from "./api.ts";

/** Creates and finishes tasks of every layout and retention, each at its own time. */
async function addTasks(api: Api, name: string): Promise<void> {
  for (let i = 0; i < 9; i++) {
    const keyed =
      i % 3 === 0
        ? {}
        : { idempotencyKey: `${name}${i}`, payload: "x".repeat(i % 3 === 1 ? 1 : 300) };
    const retention = i % 4 === 0 ? { doneRetentionSeconds: 600 * (i + 1) } : {};
    await api.create(i % 2 === 0 ? "a" : "b", {
      maxAttempts: 1,
      priority: i,
      ...keyed,
      ...retention,
    });
    await api.advance(3);
  }
  await api.createMany("a", 5, () => ({ tags: ["batch"] }));
  for (let i = 0; i < 8; i++) {
    await api[(["complete", "fail", "nack"] as const)[i % 3] ?? "fail"](i % 2 === 0 ? "a" : "b");
    await api.advance(3);
  }
}

async function assertOrdered(api: Api): Promise<void> {
  const filters = [
    {},
    { queue: "b" },
    { tag: "batch" },
    { state: "ready" },
    { state: "completed" },
    { state: "failed" },
    { state: "failed", queue: "a" },
  ];
  for (const filter of filters as Record<string, string>[]) {
    const isFinished = ["completed", "failed"].includes(filter["state"] ?? "");
    const timeOf = (task: Task) => (isFinished ? task.updatedAt : task.createdAt);
    const all = await api.list(filter);
    const newest = await api.list({ ...filter, order: "newest", limit: "4" });
    assert.ok(all.length > 0);
    assert.deepEqual(
      newest.map(({ id }) => id).sort(),
      all.map(({ id }) => id).sort(),
      JSON.stringify(filter),
    );
    assert.deepEqual(newest.map(timeOf), all.map(timeOf).sort().reverse(), JSON.stringify(filter));
  }
}

test("four shards list every task once and in order, before and after a restart", async () => {
  const api = await Api.start(4);
  await addTasks(api, "old");
  await assertOrdered(api);
  await api.restart("clean");
  await addTasks(api, "new");
  await assertOrdered(api);
});

test("the order holds for tasks in the store and in memory, and after a retry", async () => {
  const api = await Api.start();
  await addTasks(api, "saved");
  await api.restart("clean");
  await api.call("POST /tasks/change", { body: { action: "retry", state: "failed", limit: 2 } });
  await addTasks(api, "unsaved");
  await assertOrdered(api);
  const visible = await api.list({ order: "newest" }, { queues: ["b"] });
  assert.deepEqual(new Set(visible.map(({ queue }) => queue)), new Set(["b"]));
});

test("the newest tasks are found among more rows than a page examines", async () => {
  const api = await Api.start();
  const scan = (state: TaskState | null, after = "") => {
    const filter = {
      tenant: specTenant,
      queue: null,
      allowed: null,
      tag: null,
      states: maskOf(state && [state]),
    };
    const reading = api.product.services.router.routes
      .reads(0)
      .query(newestQuery, { ...filter, after, limit: 1, rows: 64 });
    return api.product.loop.finish(reading);
  };
  const first = async (state: TaskState | null) => {
    const { refs, inexactBelow } = await scan(state);
    return [refs.map(formatRef).join(), inexactBelow === ""];
  };
  await api.create("q", { idempotencyKey: "failure" });
  const failed = await api.fail("q");
  // Tasks with different rules have a block each.
  for (let second = 0; second < 10; second++) {
    await api.createMany("q", 40, (i) => ({
      idempotencyKey: `k${second} ${i}`,
      maxCrashes: i + 1,
    }));
    await api.advance(1000);
  }
  await api.settleMany("q", 399, { state: "completed" });
  await api.advance(5);
  const completed = await api.complete("q");
  const created = await api.create("q", { idempotencyKey: "last" });
  assert.deepEqual(await first("completed"), [completed, true]);
  await api.restart("clean");
  assert.deepEqual(await first("failed"), [failed, true]);
  assert.deepEqual(await first(null), [created, true]);
  assert.notEqual((await scan("completed")).inexactBelow, "");
  // Pages without a match still advance.
  let pages = 0;
  for (let after: string | null = ""; after !== null; pages++)
    after = (await scan("delayed", after)).end;
  assert.ok(pages > 3 && pages < 30, `${pages}`);
});

test("short ids differ within a block, and find their task in any shard", async () => {
  const api = await Api.start(4);
  await api.createMany("q", 6);
  await api.createMany("q", 4, (i) => ({ idempotencyKey: `k${i}` }));
  await api.restart("clean");
  for (const uniqueKey of ["a", "b"]) await api.create("q", { uniqueKey });
  for (const { id } of await api.list({})) {
    const found = await api.list({ shortId: shortTaskId(id).toUpperCase(), order: "newest" });
    assert.deepEqual(
      found.map((task) => task.id),
      [id],
    );
    assert.deepEqual(await api.list({ shortId: shortTaskId(id) }, { queues: ["other"] }), []);
  }
  assert.equal((await api.send("GET /tasks", { query: { shortId: "abc" } })).status, 400);
});
