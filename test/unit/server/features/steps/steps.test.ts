/** Stored steps, waits and signals, through the HTTP API of a node on virtual time. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { timeText } from "../../../../spec/protocol.ts";
import { assertHas, itemOf, StepNode } from "./harness.ts";

const times = <T>(count: number, make: (i: number) => T) =>
  Array.from({ length: count }, (_, i) => make(i));

describe("a stored step", () => {
  test("keeps its first outcome, across a retry and a restart", async () => {
    const node = await StepNode.start(4);
    const lease = await node.lease({ idempotencyKey: "k" });
    assert.deepEqual(await node.op(lease, "save", "a", { result: { n: 1 } }), {});
    assert.deepEqual(await node.op(lease, "save", "a", { result: { n: 1 } }), {});
    assertHas((await node.op(lease, "save", "a", { error: "no" })).step, { result: { n: 1 } });
    await node.op(lease, "variable", "page", { result: 1 });
    await node.op(lease, "variable", "page", { result: 2 });
    await node.must("POST /tasks/:id/nack", lease.id, { delaySeconds: 0 });
    await node.restart();
    const next = await node.claim();
    assert.equal((await node.op(lease, "save", "b")).code, "lease_lost");
    assert.equal((await node.op(lease, "load")).code, "lease_lost");
    const { steps } = await node.op(next, "load");
    assert.deepEqual(
      steps.map(({ result }) => result),
      [{ n: 1 }, 2],
    );
    assertHas(await node.task(lease.id), { hasSteps: true });
    await node.check();
  });

  test("with a large value is omitted from lists, and goes with its task", async () => {
    const node = await StepNode.start();
    const lease = await node.lease({ doneRetentionSeconds: 1 });
    const result = "x".repeat(5_000);
    for (const value of [result, 1, result])
      await node.op(lease, "variable", "c", { result: value });
    await node.signal(lease, "s", { payload: result });
    assertHas((await node.op(lease, "wait", "s")).step, { state: "completed", omitted: true });
    const listed = await node.must("GET /tasks/:id/steps", lease.id);
    assertHas(listed.steps[0], { omitted: true, result: undefined });
    assertHas(listed.signals[0], { omitted: true, consumedBy: "s" });
    assertHas(await node.must("GET /tasks/:id/steps/:name", `${lease.id} s`), { result });
    for (const step of (await node.op(lease, "load")).steps) assertHas(step, { result });
    await node.check();
    await node.finish(lease);
    await node.wait(3_000);
    assert.equal((await node.send("GET /tasks/:id/steps", lease.id)).code, "not_found");
    await node.check();
  });

  test("is loaded in the order of finishing, also within one millisecond", async () => {
    const node = await StepNode.start();
    const lease = await node.lease();
    for (const name of ["never", "a", "b"]) await node.op(lease, "wait", name);
    await node.op(lease, "sleep", "long", { durationSeconds: 2 });
    await node.op(lease, "sleep", "short", { durationSeconds: 1 });
    await node.signal(lease, "b");
    await node.op(lease, "save", "run");
    await node.wait(2_000);
    await node.signal(lease, "a");
    const { steps } = await node.op(lease, "load");
    assert.equal(steps.map(({ name }) => name).join(), "b,run,short,long,a,never");
  });

  test("is not loaded again if it is skipped, unlike a waiting one", async () => {
    const node = await StepNode.start();
    const lease = await node.lease();
    for (const name of ["never", "late"]) await node.op(lease, "wait", name);
    for (const name of ["a", "b"]) await node.op(lease, "save", name);
    await node.signal(lease, "late", { payload: 7 });
    const load = async (skip: number) => (await node.op(lease, "load", undefined, { skip })).steps;
    assert.equal((await load(1)).map(({ name }) => name).join(), "b,late,never");
    assertHas((await load(2))[0], { name: "late", result: 7 });
    assert.equal((await load(9)).map(({ name }) => name).join(), "never");
  });

  for (const [op, fields, state] of [
    ["sleep", { durationSeconds: 2 }, "completed"],
    ["sleep", { until: timeText(2_000) }, "completed"],
    ["wait", { timeoutSeconds: 2 }, "timed_out"],
  ] as const) {
    test(`ends by its ${Object.keys(fields)} on a shard without other writes`, async () => {
      const node = await StepNode.start();
      const lease = await node.lease();
      await node.op(lease, op, "a", fields);
      await node.wait(2_500);
      assertHas((await node.op(lease, "load")).steps[0], { state });
    });
  }

  test("is bounded in number and size, also if the changes need several commands", async () => {
    const node = await StepNode.start();
    const lease = await node.lease();
    const saves = times(1_000, (i) => itemOf(lease, { op: "save", name: `s${i}`, result: i }));
    assert.ok((await node.items(saves)).every((result) => result.code === undefined));
    assert.equal((await node.op(lease, "load")).steps.length, 1_000);
    assert.equal((await node.op(lease, "save", "more")).code, "invalid_argument");
    const other = await node.lease();
    const result = "x".repeat(2 ** 20 - 2);
    for (let i = 0; i < 16; i++)
      assert.deepEqual(await node.op(other, "save", `${i}`, { result }), {});
    assert.equal((await node.op(other, "save", "x", { result: 1 })).code, "payload_too_large");
    assert.equal((await node.signal(other, "x", { payload: 1 })).code, "payload_too_large");
    const loads = await node.items(times(2, () => itemOf(other, { op: "load" })));
    assert.deepEqual(
      loads.map(({ code }) => code),
      [undefined, "overloaded"],
    );
  });

  test("is rejected with the field that is wrong, without affecting other items", async () => {
    const node = await StepNode.start();
    const lease = await node.lease();
    const cases = [
      [{ op: "save", name: "a" }, undefined],
      [{ op: "sleep", name: "a", durationSeconds: "1s" }, "name"],
      [{ op: "suspend", names: ["a"] }, "names"],
      [{ op: "save" }, "items[3].name"],
      [{ op: "save", name: ".." }, "items[4].name"],
      [{ op: "save", name: "b", signal: "s" }, "items[5].signal"],
      [{ op: "save", name: "b", result: 1, error: "e" }, "items[6].result"],
      [{ op: "sleep", name: "b" }, "items[7].durationSeconds"],
      [
        { op: "invoke", name: "b", task: { queue: "k", payload: 1, runAt: "" } },
        "items[8].task.runAt",
      ],
    ] as const;
    const results = await node.items(cases.map(([item]) => itemOf(lease, item)));
    assert.deepEqual(
      results.map(({ field }) => field),
      cases.map(([, field]) => field),
    );
    assertHas(await node.task(lease.id), { state: "leased" });
  });

  test("of another queue or tenant does not exist", async () => {
    const node = await StepNode.start();
    const lease = await node.lease({ idempotencyKey: "k" });
    await node.op(lease, "save", "a");
    const queues = new Set(["other"]);
    const restricted = { queues, mayUse: (queue: string) => queues.has(queue) };
    for (const change of [restricted, { tenant: "other", queues: null }]) {
      node.identity = { ...node.identity, ...change };
      const responses = [
        await node.op(lease, "load"),
        await node.op(lease, "save", "b"),
        await node.send("GET /tasks/:id/steps", lease.id),
        await node.signal(lease, "s"),
        await node.send("POST /signals", "", { idempotencyKey: "k", name: "s" }),
        await node.send("POST /tasks/:id/retry", lease.id, { fromStep: "a" }),
      ];
      assert.deepEqual(new Set(responses.map(({ code }) => code)), new Set(["not_found"]));
    }
  });
});

describe("a suspended task", () => {
  test("costs no attempt, keeps its ordered key and frees its permit", async () => {
    const node = await StepNode.start();
    await node.must("PUT /limits/:name", "one", { concurrency: 1 });
    await node.must("PUT /queues/:queue", "q", { ordered: true, limits: ["one"] });
    const lease = await node.lease({ fairnessKey: "a", startWithinSeconds: 1, maxAttempts: 1 });
    await node.create({ fairnessKey: "a" });
    const other = await node.create({ fairnessKey: "b" });
    await node.sleep(lease, 20);
    assertHas(await node.task(lease.id), { state: "waiting", waitsFor: "sleep", attempts: 0 });
    const next = await node.claim();
    assert.equal(next.id, other.id);
    await node.finish(next);
    assert.equal((await node.claim()).id, undefined);
    await node.wait(20_001);
    assertHas(await node.claim(), { id: lease.id, attempts: 1, waitsFor: undefined });
    assert.equal(await node.states(lease.id), "nap:completed");
    await node.check();
  });

  test("is ready at once if a wait has finished, and ignores waits that it did not name", async () => {
    const node = await StepNode.start();
    const lease = await node.lease();
    for (const name of ["a", "b"]) await node.op(lease, "wait", name);
    await node.suspend(lease, "a");
    await node.signal(lease, "b");
    assertHas(await node.task(lease.id), { waitsFor: "signal", runAt: undefined });
    await node.signal(lease, "a");
    await node.suspend(await node.claim(), "b");
    assertHas(await node.task(lease.id), { state: "ready", waitsFor: undefined });
  });

  test("wakes for run-now only from a sleep, and is skipped by run-at", async () => {
    const node = await StepNode.start();
    const lease = await node.lease();
    await node.op(lease, "wait", "w", { timeoutSeconds: 5 });
    await node.op(lease, "sleep", "late", { durationSeconds: 99 });
    await node.op(lease, "sleep", "soon", { until: timeText(9_000) });
    await node.suspend(lease, "w", "late", "soon");
    assert.equal(await node.change("run-at", lease.id, { runAt: timeText(0) }), 0);
    assert.equal(await node.change("run-now", lease.id), 1);
    assert.equal(await node.states(lease.id), "w:waiting late:waiting soon:completed");
    await node.suspend(await node.claim(), "w");
    assert.equal(await node.change("run-now", lease.id), 0);
    await node.check();
  });

  test("waits again for a predecessor that is retried, while its waits continue", async () => {
    const node = await StepNode.start();
    const first = { name: "first", queue: "first", payload: 1 };
    const tasks = [first, { name: "second", queue: "q", payload: 1, after: ["first"] }];
    await node.must("POST /workflows", "", { tasks });
    await node.finish(await node.claim("first"));
    const lease = await node.claim();
    await node.op(lease, "wait", "w");
    await node.suspend(lease, "w");
    await node.must("POST /queues/:queue/retry", "first", { states: ["completed"] });
    await node.signal(lease, "w");
    assertHas(await node.task(lease.id), { state: "delayed", waitsFor: undefined });
    await node.finish(await node.claim("first"));
    assert.equal((await node.claim()).id, lease.id);
    assert.equal(await node.states(lease.id), "w:completed");
    await node.check();
  });

  test("is canceled with its children if a newer unique task supersedes it", async () => {
    const node = await StepNode.start();
    const unique = { uniqueKey: "u", uniqueFor: "waiting", onDuplicate: "replace" };
    for (const isSuspendedFirst of [true, false]) {
      if (isSuspendedFirst) await node.create(unique);
      const lease = await node.claim();
      const child = await node.invoke(lease);
      if (isSuspendedFirst) await node.suspend(lease, "kid");
      await node.create(unique);
      if (!isSuspendedFirst) await node.suspend(lease, "kid");
      assertHas(await node.task(lease.id), { state: "canceled", waitsFor: undefined });
      assertHas(await node.task(child), { error: "PARENT_CANCELED" });
    }
    await node.check();
  });

  test("counts its crashes anew", async () => {
    const node = await StepNode.start();
    const { id } = await node.lease({ maxCrashes: 2, backoffSeconds: 0.001 });
    await node.wait(31_000);
    await node.sleep(await node.claim(), 0);
    await node.claim();
    await node.wait(31_000);
    assertHas(await node.task(id), { state: "ready", attempts: 2 });
  });

  test("that was canceled meanwhile frees its permit without the grace period", async () => {
    const node = await StepNode.start();
    await node.must("PUT /limits/:name", "one", { concurrency: 1 });
    await node.must("PUT /queues/:queue", "q", { limits: ["one"] });
    const lease = await node.lease();
    const next = await node.create();
    await node.must("POST /tasks/:id/cancel", lease.id);
    assert.equal((await node.claim()).id, undefined);
    assert.equal((await node.op(lease, "suspend", undefined, { names: ["a"] })).code, "lease_lost");
    assert.equal((await node.claim()).id, next.id);
  });
});

describe("a signal", () => {
  test("is kept until a wait takes the oldest, and counts once per id", async () => {
    const node = await StepNode.start(4);
    const task = await node.create({ idempotencyKey: "k", fairnessKey: "a" });
    const keyed = { idempotencyKey: "k", name: "s", payload: 1, signalId: "one" };
    assert.deepEqual(await node.send("POST /signals", "", keyed), {
      taskId: task.id,
      duplicate: false,
    });
    await node.signal(task, "s", { payload: 2 });
    const lease = await node.claim();
    assertHas((await node.op(lease, "wait", "a", { signal: "s" })).step, { result: 1 });
    assertHas((await node.op(lease, "wait", "b", { signal: "s" })).step, { result: 2 });
    assertHas((await node.op(lease, "wait", "c", { signal: "s" })).step, { state: "waiting" });
    await node.finish(lease);
    assertHas(await node.send("POST /signals", "", keyed), { duplicate: true });
    assert.equal((await node.signal(task, "s")).code, "already_settled");
  });

  test("passes to a wait that replaces its consumer, unless it is confirmed", async () => {
    const node = await StepNode.start();
    const lease = await node.lease();
    const wait = async (name: string, fields: object = {}) =>
      (await node.op(lease, "wait", name, { signal: "s", ...fields })).step;
    await wait("a", { timeoutSeconds: 1 });
    for (const payload of [1, 2]) await node.signal(lease, "s", { payload });
    assertHas(await wait("b", { replaces: ["a"] }), { result: 1, provisional: true });
    assertHas(await wait("b", { replaces: ["a"] }), { result: 1, provisional: true });
    assertHas(await wait("b", { confirm: false }), { result: 1, provisional: true });
    assertHas(await wait("b", { confirm: true }), { result: 1, provisional: undefined });
    await node.wait(2000);
    assertHas(await wait("c", { replaces: ["a", "b"] }), { result: 2 });
    assertHas(await wait("d", { replaces: ["c"] }), { result: 2 });
    assertHas(await wait("e"), { state: "waiting" });
    assert.equal(
      await node.states(lease.id),
      "a:timed_out b:completed c:waiting d:completed e:waiting",
    );
    await node.check();
  });

  test("goes to the newest wait, and to none that has timed out", async () => {
    const node = await StepNode.start();
    const lease = await node.lease();
    for (const name of ["old", "new"])
      await node.op(lease, "wait", name, { signal: "s", timeoutSeconds: 5 });
    await node.signal(lease, "s");
    await node.wait(5_000);
    await node.signal(lease, "s");
    assert.equal(await node.states(lease.id), "old:timed_out new:completed");
    const { signals } = await node.must("GET /tasks/:id/steps", lease.id);
    assert.deepEqual(
      signals.map(({ consumedBy }) => consumedBy),
      ["new", undefined],
    );
  });
});

describe("a task that runs again", () => {
  async function failedTask() {
    const node = await StepNode.start();
    const lease = await node.lease();
    await node.op(lease, "save", "ok");
    await node.op(lease, "save", "bad", { error: "e".repeat(5_000) });
    await node.signal(lease, "s", { payload: 7 });
    await node.op(lease, "wait", "s");
    await node.op(lease, "wait", "open");
    await node.finish(lease, { state: "failed", error: "no" });
    return { node, id: lease.id };
  }

  test("loses its failed steps by a retry, and all if it had completed", async () => {
    const { node, id } = await failedTask();
    await node.change("retry", id);
    assert.equal(await node.states(id), "ok:completed s:completed open:waiting");
    const lease = await node.claim();
    await node.op(lease, "save", "bad", { error: "again" });
    assert.equal(await node.states(id), "ok:completed s:completed open:waiting bad:failed");
    await node.finish(lease);
    await node.check();
    await node.must("POST /queues/:queue/retry", "q", { states: ["completed"] });
    assert.deepEqual(await node.must("GET /tasks/:id/steps", id), { steps: [], signals: [] });
    await node.check();
  });

  test("from a step keeps the earlier ones, and gets its signals again", async () => {
    const { node, id } = await failedTask();
    const retry = (fromStep: string) => node.send("POST /tasks/:id/retry", id, { fromStep });
    assert.equal((await retry("absent")).code, "not_found");
    assertHas(await retry("s"), { state: "ready", attempts: 0 });
    assert.equal(await node.states(id), "ok:completed bad:failed");
    const lease = await node.claim();
    assert.equal((await retry("ok")).code, "precondition_failed");
    assertHas((await node.op(lease, "wait", "s")).step, { result: 7 });
    const child = await node.invoke(lease);
    await node.suspend(lease, "kid");
    assertHas(await retry("kid"), { state: "ready" });
    assertHas(await node.task(child), { error: "PARENT_CANCELED" });
    await node.finish(await node.claim());
    assertHas(await retry("bad"), { state: "ready" });
    assert.equal(await node.states(id), "ok:completed");
    await node.check();
  });

  test("from a step stays as it is if its workflow was canceled", async () => {
    const node = await StepNode.start();
    await node.must("POST /workflows", "", {
      id: "w",
      tasks: [{ name: "a", queue: "q", payload: 1 }],
    });
    const lease = await node.claim();
    await node.sleep(lease, 20);
    await node.must("POST /workflows/:id/cancel", "w");
    const { code } = await node.send("POST /tasks/:id/retry", lease.id, { fromStep: "nap" });
    assert.equal(code, "precondition_failed");
    assert.equal(await node.states(lease.id), "nap:waiting");
    await node.check();
  });
});
