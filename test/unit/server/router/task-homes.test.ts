/** Settings that require tasks to be in a certain shard are refused while one is, or would be, elsewhere. */
import { equal, match } from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { homeShardOfKey } from "../../../../src/common/base/task/home-shard.ts";
import { parseTaskId, shardOfTask } from "../../../../src/common/base/task/id.ts";
import { HomeChange } from "../../../../src/server/router/admin/home-change.ts";
import { startSettingsDelivery } from "../../../../src/server/router/settings-delivery.ts";
import { ShardClient } from "../../../../src/server/router/shard-client.ts";
import { type Body, StepNode, setConstants } from "../features/steps/harness.ts";

const shards = 4;
const setQueue = "PUT /queues/:queue";
const ordered = { ordered: true };
const keyed = { queue: "q", payload: 1, fairnessKey: "k" };
const hourly = { ...keyed, everySeconds: 3600 };
const names = [..."abcdefgh"];

function isAtHome(id: string): boolean {
  const bytes = Buffer.alloc(16);
  parseTaskId(id, bytes);
  return shardOfTask(bytes, 0, shards) === homeShardOfKey(keyed.fairnessKey, shards);
}

/** Creates a unique task outside its key's home shard. */
async function createMisplaced(node: StepNode): Promise<string> {
  for (const uniqueKey of names) {
    const { id } = await node.create({ ...keyed, uniqueKey });
    if (!isAtHome(id)) return id;
    await node.change("delete", id);
  }
  throw new Error("all unique keys have the same home");
}

function assertRefused(response: Body, text: RegExp): void {
  equal(response.code, "invalid_argument", JSON.stringify(response));
  match(`${response["error"]}`, text);
}

/** Calls `during` after each check of the shards: before the settings are pending, and while they are. */
function afterChecks(t: TestContext, during: (isPending: boolean) => Promise<unknown> | null) {
  const { check } = HomeChange.prototype;
  let count = 0;
  return t.mock.method(HomeChange.prototype, "check", async function (this: HomeChange) {
    await check.call(this);
    await during(count++ % 2 === 1);
  });
}

/** Sends a request that stops after a check. Returns a function that lets it finish. */
async function interrupt(t: TestContext, node: StepNode, body: object, whilePending: boolean) {
  let resume = (): void => undefined;
  const promise = new Promise<void>((resolve) => {
    resume = resolve;
  });
  let isStopped = false;
  const mock = afterChecks(t, (isPending) => {
    if (isPending !== whilePending) return null;
    isStopped = true;
    return promise;
  });
  const exchange = node.product.send({ route: setQueue, params: { queue: "q" }, body, query: {} });
  await node.product.loop.runUntil(() => isStopped);
  mock.mock.restore();
  return async () => {
    resume();
    await node.product.loop.runUntil(() => exchange.response !== null);
    return exchange.response?.body as Body;
  };
}

test("a task outside its key's home shard is an obstacle until its handler has ended", async () => {
  const node = await StepNode.start(shards);
  const id = await createMisplaced(node);
  const lease = await node.claim();
  await node.create(keyed);
  await node.must(setQueue, "dead", ordered);
  assertRefused(await node.send(setQueue, "q", ordered), new RegExp(`^ordered: the task ${id}`));
  assertRefused(await node.send(setQueue, "q", { deadLetterQueue: "dead" }), /^deadLetterQueue: /);
  // It is not copied again.
  await node.must(setQueue, "q", { copyTo: ["dead"] });
  await node.change("cancel", lease.id);
  assertRefused(await node.send(setQueue, "q", ordered), /still running/);
  await node.wait(constants.revocationGraceMs + 1000);
  await node.must(setQueue, "q", { deadLetterQueue: "dead" });
  equal((await node.send("POST /tasks/:id/retry", id)).code, "precondition_failed");
  await node.check();
});

test("schedules and follow-up tasks are obstacles, also through copies", async () => {
  const node = await StepNode.start(shards);
  await node.must(setQueue, "q", { copyTo: ["copies"] });
  await node.must("PUT /schedules/:name", "s", hourly);
  assertRefused(await node.send(setQueue, "copies", ordered), /the schedule s .* queue q/);
  await node.must("PUT /schedules/:name", "s", { ...hourly, fairnessKey: undefined });
  await node.must(setQueue, "copies", ordered);
  assertRefused(await node.send(setQueue, "q", { singleShard: true }), /the schedule s/);
  await node.must("POST /batches", "", { id: "b", onFinish: { ...keyed, queue: "later" } });
  for (const settings of [ordered, { singleShard: true }])
    assertRefused(await node.send(setQueue, "later", settings), /the batch b/);
});

test("a task that is created just before the settings are pending is found", async (t) => {
  const node = await StepNode.start(shards);
  const finish = await interrupt(t, node, ordered, false);
  const id = await createMisplaced(node);
  assertRefused(await finish(), new RegExp(id));
  await node.change("delete", id);
  // The refusal has left nothing behind.
  await createMisplaced(node);
});

for (const whilePending of [false, true]) {
  test(`a link that is added during the ${whilePending ? "second" : "first"} check is found`, async (t) => {
    const node = await StepNode.start(shards);
    await node.must("PUT /schedules/:name", "s", { ...hourly, queue: "source" });
    const finish = await interrupt(t, node, ordered, whilePending);
    await node.must(setQueue, "source", { deadLetterQueue: "q" });
    assertRefused(await finish(), /the schedule s/);
  });
}

test("a change is checked again, and made, if a linked queue changes harmlessly", async (t) => {
  const node = await StepNode.start(shards);
  const finish = await interrupt(t, node, ordered, true);
  await node.must(setQueue, "source", { deadLetterQueue: "q" });
  equal((await finish()).code, undefined);
});

for (const settings of [ordered, { singleShard: true }]) {
  test(`pending ${JSON.stringify(settings)} admits nothing in the wrong shard`, async (t) => {
    const node = await StepNode.start(shards);
    const finish = await interrupt(t, node, settings, true);
    const requests: ((name: string) => Promise<Body>)[] = [
      (uniqueKey) => node.send("POST /tasks", "", { ...keyed, uniqueKey }),
      (name) => node.send("PUT /schedules/:name", name, hourly),
      (id) => node.send("POST /batches", "", { id, onFinish: keyed }),
      (id) => node.send("POST /workflows", "", { id, tasks: [{ ...keyed, name: "a" }] }),
    ];
    for (const request of requests) {
      const codes = new Set<unknown>();
      for (const name of names) codes.add((await request(name)).code);
      codes.delete(undefined);
      equal([...codes].join(), "no_leader");
    }
    equal((await finish()).code, undefined);
    await node.check();
  });
}

const flow = { tasks: [{ ...keyed, name: "a" }] };

for (const count of [1, shards]) {
  test(`pending settings survive a restart, and end although their request has died (${count} shards)`, async (t) => {
    const node = await StepNode.start(count);
    await interrupt(t, node, ordered, true);
    await node.restart();
    setConstants(t, { pendingSettingsMs: 5_000 });
    const { loop, services } = node.product;
    startSettingsDelivery({ shards: new ShardClient(services.router), clock: loop, timers: loop });
    for (const id of names)
      equal((await node.send("POST /workflows", "", { id, ...flow })).code, "no_leader");
    await node.wait(2 * constants.pendingSettingsMs);
    for (const id of names) await node.must("POST /workflows", "", { id, ...flow });
  });

  test(`a workflow's task with a key is an obstacle to order until it has completed (${count} shards)`, async (t) => {
    const node = await StepNode.start(count);
    const finish = await interrupt(t, node, ordered, false);
    await node.must("POST /workflows", "", flow);
    assertRefused(await finish(), /^ordered: the task .*: let it .* complete, or purge/);
    const lease = await node.claim();
    await node.finish(lease);
    await node.must("POST /workflows", "", { tasks: [{ queue: "q", payload: 1, name: "a" }] });
    await node.must(setQueue, "q", ordered);
    equal((await node.send("POST /tasks/:id/retry", lease.id)).code, "precondition_failed");
    await node.check();
  });
}

test("a task with a key that waits for a batch is an obstacle to order", async () => {
  const node = await StepNode.start();
  await node.must("POST /batches", "", { id: "b" });
  const lease = await node.lease(keyed);
  await node.create({ ...keyed, batchId: "b" });
  await node.op(lease, "wait_batch", "all", { batchId: "b" });
  await node.suspend(lease, "all");
  assertRefused(
    await node.send(setQueue, "q", ordered),
    new RegExp(`${lease.id} waits for a batch`),
  );
  await node.change("cancel", lease.id);
  await node.must(setQueue, "q", ordered);
});

test("neither a request nor a definition turns order off while a key is blocked", async () => {
  const node = await StepNode.start(shards);
  const publish = (settings: object) =>
    node.send("POST /definitions", "", { mode: "deploy", definitions: [{ queue: "q", settings }] });
  await publish(ordered);
  const { version } = await node.must("GET /definitions/:queue", "q");
  await node.finish(await node.lease(keyed), { state: "failed", error: "no" });
  const blocked = /^ordered: .*blocks the key "k"/;
  assertRefused(await node.send(setQueue, "q", { ordered: false }), blocked);
  assertRefused(await publish({ maxAttempts: 2 }), blocked);
  equal((await node.must("GET /definitions/:queue", "q"))["version"], version);
  await node.must(setQueue, "q", { ...ordered, onFailure: "skip" });
  await node.must(setQueue, "q", { ordered: false });
});

test("an ordered definition accepts an ordinary backlog, and a refused one changes nothing", async () => {
  const node = await StepNode.start(shards);
  const publish = (mode: string, settings: object) =>
    node.send("POST /definitions", "", { mode, definitions: [{ queue: "q", settings }] });
  await publish("start", { maxAttempts: 2 });
  const { version } = await node.must("GET /definitions/:queue", "q");
  for (const idempotencyKey of [...names, undefined])
    await node.create({ ...keyed, idempotencyKey });
  const id = await createMisplaced(node);
  for (const mode of ["start", "ensure", "ensure"])
    assertRefused(await publish(mode, ordered), new RegExp(id));
  equal((await node.must("GET /definitions/:queue", "q"))["version"], version);
  await node.change("cancel", id);
  equal((await publish("ensure", ordered)).code, undefined);
  equal((await node.must("GET /queues/:queue", "q"))["ordered"], true);
});
