/** The counts of completed and failed tasks, and the problem of a queue whose tasks mostly fail. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { OverviewRouter } from "../../../../../../src/server/router/admin/overview.ts";
import { specTenant } from "../../../../../spec/product/http-api.ts";
import { Api } from "./api.ts";

const failed = { state: "failed", error: "no" };
const completed = { state: "completed" };

async function problemsOf({ product }: Api, allowed: string[] | null = null) {
  const { admin, router } = product.services;
  const node = { nodeId: "n1", warnings: () => [], peers: () => [], disk: () => null };
  const deps = {
    ...node,
    admin,
    routes: router.routes,
    health: () => ({ reason: "" }),
    timers: product.loop,
  };
  const reading = new OverviewRouter(deps).overview(specTenant, allowed && new Set(allowed));
  return (await product.loop.finish(reading)).problems.filter((text) => text.includes("failed"));
}

test("the counts are right after a restart, a retry, a purge and the end of retention", async () => {
  const api = await Api.start(4);
  await api.createMany("q", 20, (i) => ({
    idempotencyKey: `k${i}`,
    doneRetentionSeconds: 60,
    failedRetentionSeconds: 120,
  }));
  await api.settleMany("q", 12, completed);
  await api.settleMany("q", 8, failed);
  await api.restart("clean");
  assert.deepEqual(await api.counts("q"), [12, 8]);
  const params = { queue: "q" };
  await api.call("POST /queues/:queue/retry", { params, body: { states: ["failed"], limit: 3 } });
  await api.call("POST /queues/:queue/purge", {
    params,
    body: { states: ["completed"], limit: 2 },
  });
  await api.restart("crash");
  assert.deepEqual(await api.counts("q"), [10, 5]);
  await api.advance(62_000);
  assert.deepEqual(await api.counts("q"), [0, 5]);
  await api.advance(60_000);
  assert.deepEqual(await api.counts("q"), [0, 0]);
});

test("a queue whose tasks have failed stays a problem until they are retried", async () => {
  const api = await Api.start(4);
  await api.createMany("invoices", 30, (i) => ({ idempotencyKey: `k${i}` }));
  await api.settleMany("invoices", 30, failed);
  await api.restart("clean");
  assert.match(
    (await problemsOf(api)).join(),
    /^queue invoices: 30 of 30 finished tasks have failed/u,
  );
  assert.deepEqual(await problemsOf(api, ["mail"]), []);
  await api.call("POST /tasks/change", { body: { action: "retry", state: "failed" } });
  assert.deepEqual(await problemsOf(api), []);
});

test("tasks that keep failing and retrying are a problem, until they are deleted", async () => {
  const api = await Api.start();
  await api.createMany("q", 3);
  for (let i = 0; i < 4; i++) await api.nack("q");
  assert.deepEqual(await problemsOf(api), []);
  await api.nack("q");
  assert.match(
    (await problemsOf(api)).join(),
    /^queue q: 100% of the recent attempts have failed/u,
  );
  await api.call("POST /tasks/change", { body: { action: "delete", state: "ready" } });
  assert.deepEqual(await problemsOf(api), []);
});

test("failures among more successes are no problem, even if one shard has only failures", async () => {
  const api = await Api.start(4);
  await api.createMany("q", 6);
  await api.settleMany("q", 6, failed);
  await api.createMany("q", 12);
  await api.settleMany("q", 12, completed);
  assert.deepEqual(await problemsOf(api), []);
  const stats = await api.call<Record<string, number>>("GET /queues/:queue/stats", {
    params: { queue: "q" },
  });
  assert.deepEqual([stats["completedPerSecond"], stats["failedPerSecond"]], [1.2, 0.6]);
});

test("failed tasks make a queue a problem for as long as completed ones are retained", async () => {
  const api = await Api.start(4);
  await api.call("PUT /queues/:queue", {
    params: { queue: "q" },
    body: { doneRetentionSeconds: 60 },
  });
  const kill = async (count: number) => {
    await api.createMany("q", count, () => ({ maxAttempts: 1 }));
    for (let i = 0; i < count; i++) await api.nack("q");
    await api.restart("clean");
  };
  await kill(6);
  assert.match((await problemsOf(api)).join(), /^queue q: 6 of 6 finished tasks have failed/u);
  await api.advance(62_000);
  assert.deepEqual(await problemsOf(api), []);

  await api.createMany("q", 7);
  await api.settleMany("q", 4, completed);
  await api.settleMany("q", 3, failed);
  await kill(1);
  assert.deepEqual(await problemsOf(api), []);
  await kill(2);
  assert.match((await problemsOf(api)).join(), /^queue q: 6 of 10 finished tasks have failed/u);
});
