/** Calls every route of every feature through the SDK, for a tenant that has no data yet. */
import assert from "node:assert/strict";
import { type Client, defineTask } from "../../../src/clients/typescript/index.ts";

async function firstOf<Item>(items: AsyncIterable<Item>): Promise<Item | undefined> {
  for await (const item of items) return item;
  return undefined;
}

/** The node rejects these calls here, but only after it has accepted their format. */
export async function rejected(call: Promise<unknown>, ...codes: string[]): Promise<void> {
  await call.catch((error) =>
    assert.ok(codes.includes(error.code), `${error.code}: ${error.message}`),
  );
}

async function callTasks({ tasks, workers }: Client): Promise<void> {
  const { id } = await tasks.enqueue("a", 1, { idempotencyKey: "k" });
  assert.equal((await tasks.getByIdempotencyKey("k")).id, id);
  assert.equal((await firstOf(tasks.events(id)))?.state, "ready");
  assert.ok((await tasks.createLink(id, { seconds: "1m", scope: "progress" })).link);
  const { leaseToken } = (await workers.claim({ queues: ["a"], workerId: "w" })) ?? {};
  await tasks.enqueueMany([2, 3, 4, 5, 6].map((payload) => ({ queue: "a", payload })));
  await workers.heartbeat(id, { leaseToken, log: ["line"], extendSeconds: "1m" });
  assert.equal((await tasks.getLog(id)).lines[0]?.text, "line");
  assert.deepEqual((await tasks.getOutput(id)).chunks, []);
  await tasks.getWorker(id);
  assert.equal((await firstOf(workers.list()))?.workerId, "w");
  await workers.fail(id, { leaseToken, error: "broken", exception: { type: "Error" } });
  assert.equal((await tasks.getResult(id)).result?.state, "failed");
  const errorFingerprint = (await firstOf(tasks.listErrors()))?.fingerprint;
  assert.equal((await tasks.list({ errorFingerprint, order: "newest" })).items[0]?.id, id);
  // A claim may return fewer tasks than it asks for if they are in several shards.
  const claimOne = () => workers.claimMany({ queues: ["a"], count: 1, waitSeconds: 10 });
  const [b, c, d, e] = (await Promise.all([1, 2, 3, 4].map(claimOne))).flat();
  assert.ok(b && c && d && e);
  await workers.abandon(b.id, { leaseToken: b.leaseToken });
  const nacked = await workers.nack(c.id, { leaseToken: c.leaseToken, delaySeconds: "1h" });
  assert.equal(nacked.state, "delayed");
  await workers.settleMany([{ taskId: d.id, leaseToken: d.leaseToken, state: "completed" }]);
  const updated = await tasks.update(e.id, { payload: 2, attributes: { stage: "b" } });
  assert.deepEqual([updated.payload, updated.attributes], [2, { stage: "b" }]);
  await tasks.cancel(e.id);
  assert.equal((await tasks.get(e.id)).state, "canceled");
  assert.deepEqual(await tasks.change({ action: "run-now", queue: "a", state: "delayed" }), {
    changed: 1,
  });
  assert.deepEqual(await tasks.count({ queue: "a", from: 0 }), { count: 6, isExact: true });
  await tasks.cleanup({ before: new Date(0) });
  const { subscriptionId } = await workers.subscribe("http://127.0.0.1:1/", ["z"]);
  await workers.renewSubscription(subscriptionId, { ttlSeconds: "1m" });
  await workers.unsubscribe(subscriptionId);
}

async function callSteps({ tasks, createWorker }: Client): Promise<void> {
  const job = defineTask({ name: "steps", handler: (_: object, { step }) => step.waitFor("go") });
  const handle = await tasks.enqueue(job, {}, { idempotencyKey: "steps" });
  assert.equal((await handle.signal("go", 1)).taskId, handle.id);
  await tasks.signal({ idempotencyKey: "steps" }, "other");
  const worker = createWorker({ tasks: [job] });
  await worker.start();
  assert.equal(await handle.result(), 1);
  await worker.stop();
  assert.equal((await tasks.steps(handle.id)).signals[0]?.name, "other");
  assert.equal((await tasks.getStep(handle.id, "go")).result, 1);
  assert.equal((await tasks.retry(handle.id, { fromStep: "go", repeat: true })).state, "ready");
}

async function callBatches({ batches }: Client): Promise<void> {
  const batch = await batches.create({ id: "b" });
  await batch.add([{ queue: "members", payload: {} }]);
  assert.equal((await batch.close()).state, "closed");
  assert.equal((await firstOf(batches.list()))?.id, "b");
  await batches.cancel("b");
  assert.equal((await batch.wait()).counts.canceled, 1);
  assert.equal((await firstOf(batch.results()))?.state, "canceled");
  await batches.retry("b");
  await batches.cancel("b");
  await batch.wait();
  await batches.delete("b");
}

async function callQueues({ queues, limits, definitions, webhooks }: Client): Promise<void> {
  await definitions.publish([defineTask({ name: "defined", options: { maxAttempts: 2 } })]);
  await queues.set("defined", { maxAttempts: 3 });
  assert.deepEqual((await definitions.get("defined")).overrides, ["maxAttempts"]);
  assert.deepEqual((await definitions.reset("defined")).overrides, []);
  assert.ok(await firstOf(definitions.list()));
  await definitions.delete("defined");
  await limits.set("l", { rate: 5, periodSeconds: "1m", keyConcurrency: 1 });
  await limits.set("l", await limits.get("l"));
  assert.equal((await limits.update("l", (now) => ({ ...now, rate: 6 }))).periodSeconds, 60);
  assert.ok((await limits.setKey("l", "k", { concurrency: 0, forSeconds: "1m" })).expiresAt);
  assert.equal((await limits.getKey("l", "k")).fairnessKey, "k");
  await limits.resetKey("l", "k");
  assert.equal((await firstOf(limits.list()))?.name, "l");
  await limits.delete("l");
  await queues.set("q", { ordered: true, backoffSeconds: "1m" });
  await queues.update("q", (now) => ({ ...now, maxAttempts: 2 }));
  assert.equal((await queues.getSettings("q")).backoffSeconds, 60);
  assert.equal((await queues.get("a")).failed, 1);
  assert.equal((await firstOf(queues.list()))?.queue, "a");
  assert.equal((await firstOf(queues.events({ queue: "a" })))?.queue, "a");
  assert.ok((await queues.getHistory({ queue: "a" })).columns.length > 0);
  await queues.pause("q", { seconds: "1m" });
  for (const call of [queues.resume, queues.close, queues.open]) await call("q");
  for (const call of [queues.closeAll, queues.openAll]) await call();
  assert.equal((await queues.retry("a", { states: ["failed"] })).retried, 1);
  await queues.retry("a", { states: ["completed"], from: 0, to: new Date() });
  await queues.purge("a", { states: ["ready"] });
  assert.deepEqual((await queues.listBlockedKeys("q")).items, []);
  assert.equal((await queues.getRules("q")).retainsByCount, false);
  await queues.set("line", { singleShard: true });
  assert.deepEqual((await queues.listTasks("line", { section: "ready" })).items, []);
  assert.equal(await queues.countTasks("line", { section: "delayed", before: new Date() }), 0);
  await rejected(queues.skip("q", "k"), "not_found");
  await rejected(webhooks.getSecret(), "not_found");
  await rejected(webhooks.rotateSecret(), "not_found");
}

async function callEventLog({ queues, tasks }: Client): Promise<void> {
  await queues.set("logged", { singleShard: true, eventLogSize: 10 });
  const { cursor: after } = await queues.readEventLog("logged");
  const { id } = await tasks.enqueue("logged", 1);
  assert.equal((await firstOf(queues.followEventLog("logged", { after })))?.taskId, id);
  assert.equal(await queues.waitUntilClaimable("logged", { waitSeconds: "5s" }), true);
  assert.deepEqual((await queues.listValues("logged", { prefix: "a" })).items, []);
  await queues.purge("logged", { ids: [id] });
}

async function callTransactions({ queues }: Client): Promise<void> {
  assert.equal((await queues.declare("txn", { doneRetentionSeconds: 60 })).singleShard, true);
  const session = queues.openSession("txn");
  const created = session.transact({ operations: [{ op: "create", externalId: "a", payload: 1 }] });
  const { tasks } = await session.claim({ count: 1, leaseSeconds: 30, workerId: "w" });
  assert.deepEqual([await created, tasks[0]?.payload], [{}, 1]);
  assert.equal((await queues.read("txn", { tasks: [{ externalId: "a" }] })).counts.leased, 1);
  await session.transact({ operations: [{ op: "remove", externalId: "a" }] });
  await session.close();
}

async function callSchedulesAndWorkflows({ schedules, workflows }: Client): Promise<void> {
  const task = { queue: "s", payload: 1 };
  await schedules.set("s", task, { cron: "@yearly" });
  assert.equal((await schedules.preview({ everySeconds: "1h", count: 2 })).length, 2);
  for (const call of [schedules.get, schedules.pause, schedules.resume, schedules.run])
    await call("s");
  const range = { from: new Date("2020-06-01"), to: new Date("2021-06-01") };
  assert.equal((await schedules.backfill("s", range)).length, 1);
  assert.equal((await firstOf(schedules.list()))?.name, "s");
  await schedules.delete("s");
  const { id } = await workflows.create({ tasks: { a: task } });
  await workflows.addTasks(id, { b: { ...task, after: ["a"] } });
  assert.equal((await workflows.get(id)).tasks.length, 2);
  assert.equal((await firstOf(workflows.list({ state: "active", order: "newest" })))?.id, id);
  await workflows.cancel(id);
  await rejected(workflows.retry(id), "already_settled");
}

async function callCoordination({ elections, groups }: Client, seen: string[]): Promise<void> {
  // A new cluster elects nobody for one lease.
  const elector = elections.createLeaderElector({ lock: "e", ttlSeconds: "10s" });
  await elector.start();
  let token = 0;
  for await ({ token } of elections.watch("e")) if (token > 0) break;
  for (const n of [1, 2, 3]) await elections.notify("e", "c", n);
  const numbers: number[] = [];
  for await (const { number } of elections.listNotifications("e", { limit: 2 }))
    numbers.push(number);
  assert.equal(numbers.length, 3);
  await elections.settleNotifications(
    "e",
    token,
    numbers.map((number) => ({ number, error: "no" })),
  );
  assert.equal(await elections.retryNotifications("e"), 3);
  assert.equal((await firstOf(elections.list()))?.election, "e");
  const owner = groups.createOwner({ group: "g", resources: ["a"], onAcquire: () => undefined });
  await owner.start();
  const edits = [groups.addResources, groups.pauseResources, groups.resumeResources];
  for (const edit of [...edits, groups.removeResources]) await edit("g", ["b"]);
  await rejected(groups.releaseResources("g", "m", [{ resource: "b", token: 1 }]), "not_found");
  assert.equal((await firstOf(groups.list()))?.group, "g");
  while (seen.filter((line) => line.endsWith("/watch")).length < 2) await groups.get("g");
  await groups.get("g");
  await elections.depose("e");
}

/** The second argument lists the requests so far, which must eventually include two watches. */
export const featureCalls = [
  callTasks,
  callQueues,
  callEventLog,
  callTransactions,
  callSchedulesAndWorkflows,
  callCoordination,
  callSteps,
  callBatches,
];
