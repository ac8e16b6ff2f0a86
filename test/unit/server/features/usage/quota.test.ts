/** The quota of stored bytes, and what a tenant can still write once it has reached a bound. */
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { present } from "../../../../../src/common/base/assert.ts";
import { KiB, MiB } from "../../../../../src/common/base/constants/index.ts";
import { transactionConstants } from "../../../../../src/server/features/transactions/constants.ts";
import { findFullQuotas } from "../../../../../src/server/features/usage/health.ts";
import { usageFeature } from "../../../../../src/server/features/usage/index.ts";
import { specIdentity } from "../../../../spec/product/http-api.ts";
import { assertHas, type Body, itemOf, StepNode, setConstants, times } from "../steps/harness.ts";

const text = (bytes: number) => "x".repeat(bytes);

async function used(node: StepNode, quota = "storedBytes"): Promise<number> {
  return ((await node.must("GET /admin/usage"))[quota] as { used: number }).used;
}

function transact(node: StepNode, operations: readonly object[], more = {}): Promise<Body> {
  const transactions = operations.map((one) => ({ operations: [one] }));
  return node.send("POST /queues/:queue/transactions", "log", { transactions, ...more });
}

const declare = (node: StepNode) =>
  node.must("POST /queues/:queue/declare", "log", { eventLogSize: 1_000_000 });

const reachReserve = ({ product }: StepNode) =>
  product.services.router.admission.setSpaceLevel("no_creates");

function assertOverQuota(response: Body | undefined): void {
  assertHas(response, { code: "rate_limited" });
  assert.match(String(response?.["error"]), /tenants\.storedBytes/u);
}

for (const shards of [1, 4]) {
  test(`the stored bytes cover every kind of data, and return to zero (${shards} shards)`, async () => {
    const node = await StepNode.start(shards);
    const data = text(2000);
    await declare(node);
    const lease = await node.open({ doneRetentionSeconds: 50 });
    const { id, leaseToken } = lease;
    const writes: Record<string, () => Promise<unknown>> = {
      payload: () => node.create({ queue: "other", payload: data }),
      step: () => node.op(lease, "save", "a", { result: data }),
      signal: () => node.signal(lease, "s", { payload: data }),
      output: () => node.must("POST /tasks/:id/output", id, { leaseToken, text: data }),
      log: () =>
        node.must("POST /tasks/:id/heartbeat", id, { leaseToken, log: times(4, () => text(500)) }),
      result: () => node.finish(lease, { state: "completed", result: data }),
      value: () => transact(node, [{ op: "put", key: "k", value: data }]),
      event: () => transact(node, [{ op: "publish", data: { data } }]),
      schedule: () =>
        node.must("PUT /schedules/:name", "s", { queue: "q", payload: data, cron: "@yearly" }),
    };
    for (const [name, write] of Object.entries(writes)) {
      const before = await used(node);
      const response = JSON.stringify(await write());
      // The end of an event log is counted by the next checkpoint.
      if (name === "event") await node.wait(5000);
      assert.ok((await used(node)) >= before + data.length, `${name}: ${response}`);
    }
    const all = await used(node);
    await node.restart();
    assert.equal(await used(node), all);
    await node.check();

    await node.must("POST /queues/:queue/purge", "other", { states: ["ready"] });
    await node.must("DELETE /schedules/:name", "s");
    await transact(node, [
      { op: "delete", key: "k" },
      { op: "trimEvents", keep: 0 },
    ]);
    await node.wait(50_000);
    assert.equal(await used(node), 0);
    await node.restart();
    assert.equal(await used(node), 0);
  });

  test(`the quota rejects new data, but not started work or other tenants (${shards} shards)`, async () => {
    const node = await StepNode.start(shards, { storedBytes: 100 * KiB });
    await declare(node);
    for (let i = 0; i < 10; i++) await node.create({ payload: text(10 * KiB) });
    assertHas(await node.must("GET /admin/usage"), { tasks: { used: 10, max: null } });
    assertOverQuota(await node.send("POST /tasks", "", { queue: "q", payload: 1 }));
    assertOverQuota((await transact(node, [{ op: "put", key: "k", value: "1" }])).results[0]);
    const warnings = findFullQuotas(node.product.services).map(({ kind, about }) => [kind, about]);
    assert.deepEqual(warnings, [["full_quota", "acme/(stored bytes)"]]);

    node.identity = { ...specIdentity, tenant: "other" };
    await node.create();
    node.identity = specIdentity;
    for (let i = 0; i < 10; i++) {
      const lease = await node.claim();
      assertHas(await node.op(lease, "save", "a", { result: text(KiB) }), { code: undefined });
      await node.must("POST /tasks/:id/signals", lease.id, { name: "s" });
      await node.finish(lease, { state: "completed", result: text(KiB) });
    }
    await node.must("POST /queues/:queue/purge", "q", { states: ["completed"] });
    await node.create();
  });
}

const payload = text(1000);
const bulk = (node: StepNode, fields: (i: number) => object) =>
  node.must("POST /tasks/bulk", "", {
    tasks: times(20, (i) => ({ queue: "log", payload, ...fields(i) })),
  });
const bulkRequests: Record<string, (node: StepNode) => Promise<Body>> = {
  tasks: (node) => bulk(node, () => ({})),
  "tasks with idempotency keys": (node) => bulk(node, (i) => ({ idempotencyKey: `k${i}` })),
  "unique tasks": (node) => bulk(node, (i) => ({ uniqueKey: `k${i}` })),
  "creating transactions": (node) =>
    transact(
      node,
      times(20, (i) => ({ op: "create", externalId: `${i}`, payload })),
    ),
  values: (node) =>
    transact(
      node,
      times(20, (i) => ({ op: "put", key: `${i}`, value: payload })),
    ),
};

for (const [name, request] of Object.entries(bulkRequests)) {
  for (const shards of [1, 4]) {
    test(`a bulk request of ${name} stops at the quota (${shards} shards)`, async () => {
      const node = await StepNode.start(shards, { storedBytes: 10_000 });
      const copyTo = name.startsWith("tasks") ? ["a", "b", "c"] : [];
      if (copyTo.length > 0) await node.must("PUT /queues/:queue", "log", { copyTo });
      else if (name !== "unique tasks") await node.must("POST /queues/:queue/declare", "log", {});
      const { results } = await request(node);
      assertOverQuota(results.findLast(({ code }) => code));
      const excess = (await used(node)) - 10_000;
      assert.ok(Math.abs(excess) < 1200 * (1 + copyTo.length), `${excess}`);
    });
  }
}

test("what is admitted whole fails if it would exceed the quota by more than one task", async () => {
  const node = await StepNode.start(1, { storedBytes: 10_000 });
  await declare(node);
  const operations = times(20, (i) => ({ op: "create", externalId: `${i}`, payload }));
  const transactions = [{ operations }, { operations: operations.slice(0, 2) }];
  const { results } = await node.must("POST /queues/:queue/transactions", "log", { transactions });
  assertOverQuota(results[0]);
  assert.equal(await used(node, "tasks"), 2);

  await node.must("PUT /schedules/:name", "s", {
    queue: "q",
    payload,
    cron: "* * * * *",
    overlap: "allow",
  });
  const range = { from: "2020-01-01T00:00:00Z", to: "2020-01-01T00:30:00Z" };
  assertOverQuota(await node.send("POST /schedules/:name/backfill", "s", range));
});

for (const shards of [1, 4]) {
  test(`a workflow is admitted only if its tasks fit the quota (${shards} shards)`, async () => {
    const node = await StepNode.start(shards, { storedBytes: 10_000 });
    const members = (count: number, fields = {}) =>
      times(count, (i) => ({ name: `t${i}`, queue: "q", payload, ...fields }));
    const create = (tasks: readonly object[]) =>
      node.send("POST /workflows", "", { id: "w", tasks });
    assertOverQuota(await create(members(20)));
    assertOverQuota(await create(members(150, { payload: 1 })));
    assert.equal(await used(node), 0);

    assertHas(await create(members(6)), { code: undefined });
    const extend = (count: number) =>
      node.send("POST /workflows/:id/tasks", "w", { tasks: members(count) });
    assertOverQuota(await extend(12));
    // What the workflow already has does not count again.
    assertHas(await create(members(6)), { code: undefined });
    assertHas(await extend(8), { code: undefined });
    assert.ok((await used(node)) < 10_000, `${await used(node)}`);
  });
}

test("results cannot exceed the quota without bound, and the leases still end", async (t) => {
  setConstants(t, { overdraftBytes: KiB, overdraftTaskBytes: 0 });
  const node = await StepNode.start(1, { storedBytes: 10 * KiB });
  const leases: Body[] = [];
  for (let i = 0; i < 10; i++) leases.push(await node.lease());
  await node.create({ payload: text(10 * KiB) });
  const codes: unknown[] = [];
  for (const lease of leases) {
    const body = { leaseToken: lease.leaseToken, state: "completed", result: text(6 * KiB) };
    const { code } = await node.send("POST /tasks/:id/result", lease.id, body);
    if (code) await node.finish(lease, { state: "completed", result: "small" });
    codes.push(code);
  }
  assert.deepEqual(codes, [undefined, undefined, ...times(8, () => "rate_limited")]);
  assertOverQuota(await node.send("POST /tasks/claim", "", { queues: ["q"] }));
  await node.must("POST /queues/:queue/purge", "q", { states: ["completed"] });
  assertHas(await node.claim(), { state: "leased" });
});

const externalIds = times(20, (i) => `${i}${text(500)}`);
const floods: Record<string, (node: StepNode, number: number) => Promise<unknown>> = {
  "events of transactions": (node, number) =>
    transact(
      node,
      times(100, (i) => ({
        op: "reschedule",
        externalId: externalIds[i % 20],
        delaySeconds: 1000 + number + i,
      })),
    ),
  "results of sessions": (node, number) =>
    transact(
      node,
      times(100, () => ({ op: "delete", key: "k", [text(200)]: 1 })),
      { session: `s${number}`, sequence: 1 },
    ),
};

for (const [name, flood] of Object.entries(floods)) {
  test(`the ${name} cannot use up the disk reserve, or keep workers from finishing`, async (t) => {
    setConstants(t, { overdraftBytes: 64 * KiB });
    const node = await StepNode.start();
    await declare(node);
    await transact(
      node,
      externalIds.map((externalId) => ({ op: "create", externalId, payload: 1 })),
    );
    await node.create();
    reachReserve(node);
    await Promise.all(times(40, (i) => flood(node, i)));
    for (let i = 40; i < 50; i++) await flood(node, i);
    assertHas((await flood(node, 50)) as Body, { code: "insufficient_storage" });
    assert.ok((await used(node)) < MiB, `${await used(node)}`);

    await node.finish(await node.claim(), { state: "completed", result: 1 });
    await node.must("POST /queues/:queue/pause", "log");
    const removed = await transact(node, [{ op: "remove", externalId: externalIds[0] }]);
    assert.deepEqual(removed.results, [{}]);
  });
}

test("at the disk reserve, a worker that only returns its task cannot fill an event log", async (t) => {
  setConstants(t, { overdraftBytes: 4 * KiB });
  const node = await StepNode.start();
  await declare(node);
  await transact(node, [{ op: "create", externalId: text(500), payload: 1 }]);
  reachReserve(node);
  let claimed = await node.claim("log");
  for (let i = 0; i < 20 && claimed.code === undefined; i++) {
    await node.must("POST /tasks/:id/abandon", claimed.id, { leaseToken: claimed.leaseToken });
    await node.wait(60_000);
    claimed = await node.send("POST /tasks/claim", "", { queues: ["log"] });
  }
  assertHas(claimed, { code: "insufficient_storage" });
});

test("at the disk reserve, a nack keeps the start of a long error", async () => {
  const node = await StepNode.start();
  const { id, leaseToken } = await node.lease();
  reachReserve(node);
  await node.must("POST /tasks/:id/nack", id, { leaseToken, error: "€".repeat(300) });
  assertHas(await node.task(id), { error: "€".repeat(85) });
});

test("follow-up tasks count against tenants.tasks from the creation of their batch", async () => {
  const node = await StepNode.start(4, { tasks: 10 });
  const task = { queue: "q", payload: 1 };
  const codes: unknown[] = [];
  for (let i = 0; i < 7; i++)
    codes.push(
      (await node.send("POST /batches", "", { id: `b${i}`, onSuccess: task, onFinish: task })).code,
    );
  assert.deepEqual(codes, [...times(5, () => undefined), "rate_limited", "rate_limited"]);
  await node.restart();
  assert.equal(await used(node, "tasks"), 10);
  for (let i = 0; i < 5; i++) await node.must("POST /batches/:id/close", `b${i}`);
  await node.wait(5000);
  assert.equal((await node.product.listTasks()).length, 10);
  assert.equal(await used(node, "tasks"), 10);
});

test("signals above the quota are bounded, and do not stop claims", async (t) => {
  setConstants(t, { overdraftBytes: KiB, overdraftTaskBytes: 0 });
  const node = await StepNode.start(1, { storedBytes: 10 * KiB });
  const task = await node.create({ payload: text(10 * KiB) });
  const signal = () =>
    node.send("POST /tasks/:id/signals", task.id, { name: "s", payload: text(4 * KiB) });
  assertHas(await signal(), { code: undefined });
  for (let i = 0; i < 4; i++) await signal();
  assertOverQuota(await signal());
  assertHas(await node.claim(), { id: task.id });
});

/** Returns a node on which the allowance of claims and settles is spent, and three leases in "log". */
async function spendOnResults(t: TestContext, bound: "quota" | "reserve") {
  setConstants(t, { overdraftBytes: 2 * KiB, overdraftTaskBytes: 0 });
  const node = await StepNode.start(1, bound === "quota" ? { storedBytes: 10 * KiB } : {});
  await declare(node);
  const leases: Body[] = [];
  for (let i = 0; i < 3; i++) leases.push(await node.lease({ queue: "log" }));
  const others: Body[] = [];
  for (let i = 0; i < 12; i++) others.push(await node.lease());
  await node.create({ payload: text(10 * KiB) });
  if (bound === "reserve") reachReserve(node);
  for (const [i, lease] of others.entries()) {
    const result = text(bound === "quota" && i === 0 ? 20 * KiB : 250);
    await node.finish(lease, { state: "completed", result });
  }
  const { code } = await node.send("POST /tasks/claim", "", { queues: ["q"] });
  assert.equal(code, bound === "quota" ? "rate_limited" : "insufficient_storage");
  return { node, leases, code };
}

for (const bound of ["quota", "reserve"] as const) {
  test(`transactions settle after claims have stopped at the ${bound}, but not without bound`, async (t) => {
    const { node, leases, code } = await spendOnResults(t, bound);
    const completes = leases.map(({ id, leaseToken }) => {
      return { op: "complete", id, leaseToken, result: "small" };
    });
    assert.deepEqual((await transact(node, completes.slice(0, 1))).results, [{}]);
    const mixed = await transact(node, [{ op: "delete", key: "k" }, ...completes.slice(1)]);
    assert.deepEqual(
      mixed.results.map((one) => one.code),
      [code, undefined, undefined],
    );
    // A settle without a lease still stores its result in the session.
    const repeat = (i: number) => transact(node, completes, { session: `s${i}`, sequence: 1 });
    for (let i = 0; i < 20; i++) await repeat(i);
    const before = await used(node);
    assert.match(JSON.stringify(await repeat(20)), new RegExp(`${code}`, "u"));
    assert.equal(await used(node), before);
  });
}

test("a node that leads no shard does not judge results or progress by its own disk", async (t) => {
  const { node } = await spendOnResults(t, "reserve");
  const { admission, routes } = node.product.services.router;
  const verdicts = () => [
    admission.checkResultSize("acme", KiB)?.code,
    admission.acceptsReport("acme", 10),
  ];
  assert.deepEqual(verdicts(), ["insufficient_storage", false]);
  t.mock.getter(present(routes.replica(0), "a replica"), "leads", () => false);
  assert.deepEqual(verdicts(), [undefined, true]);
});

test("a check reports what transactions need of the quotas, and has no effect", async () => {
  const node = await StepNode.start(4, { tasks: 10, queues: 3 });
  const transactions = ["a", "not an id"].map((externalId) => ({
    operations: [
      { op: "create", externalId, payload: 1 },
      { op: "put", key: "last", value: externalId },
    ],
  }));
  const check = await node.must("POST /queues/:queue/check", "log", { transactions });
  const values = transactionConstants.valuesPerQueue;
  assertHas(check, { isDeclared: false, free: { tasks: 10, queues: 3, values } });
  assertHas(check["needed"] as Body, { tasks: 1, queues: 1, values: 1 });
  const codes = (check["results"] as Body[]).map((result) => result["code"]);
  assert.deepEqual(codes, [undefined, "invalid_argument"]);
  assert.equal(await used(node), 0);
});

const loopState = text(9 * KiB);

async function checkpoint(node: StepNode, lease: Body, rounds: number, fields: object = {}) {
  const item = { op: "checkpoint", name: "loop", rounds, result: loopState, ...fields };
  const response = await node.send("POST /tasks/steps", "", { items: [itemOf(lease, item)] });
  return response.results?.[0] ?? response;
}

/** Returns seven leases, whose loops have stored as much as the bound lets them. */
async function spendOnLoops(t: TestContext, bound: "quota" | "reserve" = "quota") {
  setConstants(t, { overdraftBytes: 8 * KiB, overdraftTaskBytes: 0 });
  const node = await StepNode.start(1, bound === "quota" ? { storedBytes: 10 * KiB } : {});
  const leases: Body[] = [];
  for (let i = 0; i < 7; i++) leases.push(await node.open());
  if (bound === "reserve") reachReserve(node);
  const codes: unknown[] = [];
  for (const lease of leases) {
    await node.op(lease, "save", "charge");
    codes.push((await checkpoint(node, lease, 1)).code);
  }
  assert.equal(codes.at(-1), bound === "quota" ? "rate_limited" : "insufficient_storage");
  return { node, leases };
}

/** Cancels the tasks, and returns the leases of their cleanups. */
async function beginCleanups(node: StepNode, leases: readonly Body[]): Promise<Body[]> {
  const cleanups: Body[] = [];
  for (const { id, leaseToken } of leases) {
    await node.must("POST /tasks/:id/cancel", id);
    await node.must("POST /tasks/:id/abandon", id, { leaseToken });
    const lease = await node.claim();
    assertHas(await node.bare(lease, "open"), { code: undefined });
    cleanups.push(lease);
  }
  return cleanups;
}

async function refund(node: StepNode, lease: Body): Promise<void> {
  assertHas(await node.op(lease, "save", "refund", { cleanup: true }), { code: undefined });
  await node.bare(lease, "finish", { outcome: "cleaned_up" });
  assertHas(await node.task(lease.id), { state: "canceled" });
}

for (const bound of ["quota", "reserve"] as const) {
  test(`large steps at the ${bound} do not stop claims or cleanups`, async (t) => {
    const { node, leases } = await spendOnLoops(t, bound);
    for (const lease of await beginCleanups(node, leases)) await refund(node, lease);
    await node.check();
  });
}

test("a checkpoint that lacks capacity does not keep a canceled task from its cleanup", async (t) => {
  const { node, leases } = await spendOnLoops(t);
  const lease = present(leases.at(-1), "a lease");
  await node.op(lease, "save", "loop/0/a");
  await node.must("POST /tasks/:id/cancel", lease.id);
  assertOverQuota(await node.op(lease, "save", "late", { result: loopState }));
  await node.must("POST /tasks/:id/abandon", lease.id, { leaseToken: lease.leaseToken });
  const cleanup = await node.claim();
  await node.bare(cleanup, "open");
  // The replay reaches the checkpoint again. It is skipped, and the round keeps its steps.
  assertHas(await checkpoint(node, cleanup, 1), { code: undefined });
  assert.equal(await node.states(lease.id), "charge:completed loop/0/a:completed");
  assertOverQuota(await checkpoint(node, cleanup, 1, { done: true }));
  await refund(node, cleanup);
  await node.check();
});

/** Runs the loops side by side until all have ended. Each repeats the round that was rejected. */
async function finishLoops(node: StepNode, leases: readonly Body[], fields: object = {}) {
  const rounds = new Map(leases.map((lease) => [lease, 2]));
  while (rounds.size > 0) {
    const before = JSON.stringify([...rounds.values()]);
    for (const [lease, round] of rounds) {
      const end = round === 4 && { result: 0, done: true };
      const response = await checkpoint(node, lease, round, { ...fields, ...end });
      if (response.code) assertOverQuota(response);
      else if (end) rounds.delete(lease);
      else rounds.set(lease, round + 1);
    }
    assert.notEqual(JSON.stringify([...rounds.values()]), before, "no loop can continue");
  }
}

test("loops whose states exceed the allowance together finish in turn", async (t) => {
  const { node, leases } = await spendOnLoops(t);
  await finishLoops(node, leases);
  for (const lease of leases) await node.finish(lease);
});

test("so do the loops of cleanups, after other steps have spent their allowance", async (t) => {
  const { node, leases } = await spendOnLoops(t);
  const cleanups = await beginCleanups(node, leases);
  await finishLoops(node, cleanups, { name: "undo", cleanup: true });
  for (const lease of cleanups) await refund(node, lease);
});

test("loops that grow and shrink earn no allowance, and every kind of step is bounded", async (t) => {
  const { node, leases } = await spendOnLoops(t);
  const [lease, ...others] = leases as [Body, ...Body[]];
  await finishLoops(node, others.slice(1));
  for (let round = 2; round < 60; round += 2) {
    assertHas(await checkpoint(node, lease, round, { result: 0 }), { code: undefined });
    assertHas(await checkpoint(node, lease, round + 1), { code: undefined });
  }
  for (const [kind, fields] of [
    { result: loopState },
    { result: loopState, cleanup: true },
    { result: text(250) },
  ].entries()) {
    for (let i = 0; i < 100; i++) await node.op(lease, "save", `${kind}-${i}`, fields);
    assertOverQuota(await node.op(lease, "save", "last", fields));
  }
  assertOverQuota(await checkpoint(node, lease, 60, { result: `${loopState}x` }));
  assert.ok((await used(node)) < 110 * KiB, `${await used(node)}`);
});

test("output above the quota is bounded, and does not stop claims", async (t) => {
  setConstants(t, { overdraftBytes: KiB, overdraftTaskBytes: 0 });
  const node = await StepNode.start(1, { storedBytes: 10 * KiB });
  const { id, leaseToken } = await node.lease();
  const next = await node.create({ payload: text(10 * KiB) });
  const append = () => node.send("POST /tasks/:id/output", id, { leaseToken, text: text(4 * KiB) });
  for (let i = 0; i < 4; i++) await append();
  assertOverQuota(await append());
  assertHas(await node.claim(), { id: next.id });
});

test("a full quota is reported at once, with a remedy for unfinished tasks", async (t) => {
  const { node } = await spendOnLoops(t);
  assert.equal(usageFeature.findViolations, findFullQuotas);
  const [warning] = findFullQuotas(node.product.services);
  assert.match(String(warning?.text), /cancel tasks/u);
});
