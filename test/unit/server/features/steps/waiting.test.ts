/** The state `waiting`, crossed with the other features. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { jobStateOf } from "../../../../../src/clients/bullmq/job-codec.ts";
import { stateSummary } from "../../../../../src/common/base/task/state-summary.ts";
import { BulkRouter } from "../../../../../src/server/router/admin/bulk-actions.ts";
import { ShardClient } from "../../../../../src/server/router/shard-client.ts";
import { specTenant } from "../../../../spec/product/http-api.ts";
import { assertHas, type Lease, StepNode } from "./harness.ts";

const day = 86_400;

async function awaitSignal(node: StepNode, lease: Lease, name: string): Promise<void> {
  await node.op(lease, "wait", name);
  await node.suspend(lease, name);
}

test("a task waits if none of the awaited steps is retrying, even if another has failed", async () => {
  const node = await StepNode.start();
  const lease = await node.open();
  await node.op(lease, "fail", "charge", { error: "busy" });
  await node.op(lease, "wait", "go");
  await node.op(lease, "suspend", "charge", { names: ["go"] });
  assertHas(await node.task(lease.id), { state: "waiting" });
});

async function count(node: StepNode, filter: object): Promise<unknown> {
  return (await node.must("POST /tasks/count", "", filter))["count"];
}

async function change(node: StepNode, body: object): Promise<unknown> {
  return (await node.must("POST /tasks/change", "", body))["changed"];
}

/** Returns a task whose first attempt has failed, and whose second one sleeps. */
async function sleepAfterError(node: StepNode): Promise<Lease> {
  const { id, leaseToken } = await node.lease();
  const exception = { type: "SmtpError", message: "SMTP 421" };
  const nack = { leaseToken, delaySeconds: 0, error: "SMTP 421", exception };
  await node.must("POST /tasks/:id/nack", id, nack);
  const lease = await node.claim();
  await node.sleep(lease, 14 * day);
  return lease;
}

describe("a waiting task", () => {
  for (const shards of [1, 4]) {
    test(`has a count of its own, also after a restart, with ${shards} shards`, async () => {
      const node = await StepNode.start(shards);
      await node.sleep(await node.lease(), 20);
      const signaled = await node.lease();
      await awaitSignal(node, signaled, "go");
      await node.create({ delaySeconds: day });
      const stats = () => node.must("GET /queues/:queue/stats", "q");
      assertHas(await stats(), { delayed: 1, waiting: 2, ready: 0, completedPerSecond: 0 });
      await node.restart();
      assertHas(await stats(), { delayed: 1, waiting: 2 });
      assert.equal(await count(node, { state: "waiting" }), 2);
      await node.check();
      await node.signal(signaled, "go");
      await node.wait(21_000);
      assertHas(await stats(), { delayed: 1, waiting: 0, ready: 2 });
      await node.check();
    });
  }

  test("shows no old error, and is in no error group", async () => {
    const node = await StepNode.start();
    const { id } = await sleepAfterError(node);
    assertHas(await node.task(id), { state: "waiting", error: undefined, exception: undefined });
    assert.equal(await count(node, { text: "SMTP" }), 0);
    for (const state of ["delayed", "waiting"]) {
      assertHas(await node.get("GET /tasks/errors", { state }), { groups: [] });
    }
  });

  test("sleeps on unless run-now names it or its state", async () => {
    const node = await StepNode.start();
    const { id } = await sleepAfterError(node);
    assert.equal(await change(node, { action: "run-now", queue: "q", state: "delayed" }), 0);
    assert.equal(await change(node, { action: "run-now", queue: "q" }), 0);
    assertHas(await node.task(id), { state: "waiting" });
    assert.equal(await change(node, { action: "run-now", state: "waiting" }), 1);
    assert.equal(await node.states(id), "nap:completed");
    assertHas(await node.task(id), { state: "ready" });
  });

  test("sleeps on if it was still delayed when run-now selected it", async () => {
    const node = await StepNode.start();
    const { id } = await sleepAfterError(node);
    const { loop, services } = node.product;
    const bulk = new BulkRouter({
      clock: loop,
      timers: loop,
      shards: new ShardClient(services.router),
    });
    const filter = {
      queue: null,
      states: ["delayed"],
      tag: null,
      more: {},
      allowed: null,
    } as const;
    const ids = [Buffer.from(id.replaceAll("-", ""), "hex")];
    const slice = {
      action: { kind: "move", atMs: 0 },
      filter,
      ids,
      after: null,
      limit: 1,
    } as const;
    assertHas(await loop.finish(bulk.change(specTenant, slice)), { changed: 0 });
    assert.equal(await node.states(id), "nap:waiting");
  });

  test("is reprioritized, canceled and purged like any unfinished task", async () => {
    const node = await StepNode.start();
    await node.sleep(await node.lease(), day);
    assert.equal(await change(node, { action: "priority", queue: "q", priority: 5 }), 1);
    assert.equal(await change(node, { action: "cancel", queue: "q" }), 1);
    await node.sleep(await node.lease(), day);
    const purge = (state: string) =>
      node.must("POST /queues/:queue/purge", "q", { states: [state] });
    assertHas(await purge("delayed"), { purged: 0 });
    assertHas(await purge("waiting"), { purged: 1 });
    await node.check();
  });

  test("keeps its batch open, and is canceled with it", async () => {
    const node = await StepNode.start();
    await node.must("POST /batches", "", { id: "b" });
    const lease = await node.lease({ batchId: "b" });
    await node.sleep(lease, day);
    await node.must("POST /batches/:id/close", "b");
    await node.wait(5_000);
    const batch = await node.must("GET /batches/:id", "b");
    assert.equal(batch.state, "closed");
    assertHas(batch["counts"] as object, { waiting: 1, delayed: 0 });
    await node.must("POST /batches/:id/cancel", "b");
    await node.wait(5_000);
    assertHas(await node.task(lease.id), { state: "canceled" });
    await node.check();
  });

  test("of a single-shard queue is in the section delayed, and in the event log", async () => {
    const node = await StepNode.start(4);
    await node.must("PUT /queues/:queue", "q", { singleShard: true, eventLogSize: 100 });
    const lease = await node.lease();
    await node.sleep(lease, 20);
    const { tasks } = await node.get("GET /queues/:queue/tasks", { section: "delayed" }, "q");
    assertHas(tasks[0], { id: lease.id, state: "waiting" });
    assert.equal(jobStateOf({ state: "waiting" }), "delayed");
    await node.check();
    await node.wait(21_000);
    const log = await node.get("GET /queues/:queue/events", { after: "0" }, "q");
    const events = log["events"] as object[];
    assertHas(events[2], { operation: "suspend", from: "leased", to: "waiting" });
    assertHas(events[3], { operation: "resume", from: "waiting", to: "ready" });
    await node.check();
  });

  test("names its step, by which lists and changes select it", async () => {
    const node = await StepNode.start(4);
    const lease = await node.lease();
    await awaitSignal(node, lease, "round 1/geprüft");
    await node.sleep(await node.lease(), day);
    await node.create();
    const shown = { state: "waiting", waitsFor: "signal", step: "round 1/geprüft" } as const;
    assertHas(await node.task(lease.id), { ...shown, runAt: undefined });
    assert.equal(stateSummary(shown), 'waiting · signal "round 1/geprüft"');
    for (const order of ["oldest", "newest"]) {
      const { tasks } = await node.get("GET /tasks", { step: "geprüft", order });
      assert.equal(tasks.length, 1);
      assertHas(tasks[0], { id: lease.id, ...shown });
    }
    assert.equal(await count(node, { step: "round 1/geprüft" }), 1);
    assert.equal(await count(node, { step: "round 1" }), 0);
    assert.equal(await change(node, { action: "cancel", step: "nap" }), 1);
    assertHas(await node.must("POST /tasks/:id/cancel", lease.id), { step: undefined });
  });
});

describe("a circuit breaker", () => {
  async function start() {
    const node = await StepNode.start();
    await node.must("PUT /queues/:queue", "q", { breakerFailures: 2, breakerSeconds: 10 });
    const fail = async () => node.finish(await node.lease(), { state: "failed", error: "503" });
    const openUntil = async () =>
      (await node.must("GET /queues/:queue/stats", "q"))["breakerOpenUntil"];
    return { node, fail, openUntil };
  }

  test("stays closed if suspensions lie between the failures", async () => {
    const { node, fail, openUntil } = await start();
    await fail();
    await node.sleep(await node.lease(), day);
    await fail();
    assert.equal(await openUntil(), undefined);
  });

  test("closes when its probe suspends", async () => {
    const { node, fail, openUntil } = await start();
    await fail();
    await fail();
    assert.notEqual(await openUntil(), undefined);
    await node.wait(11_000);
    await node.sleep(await node.lease(), day);
    assert.equal(await openUntil(), undefined);
  });
});
