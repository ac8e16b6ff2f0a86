/** Stored steps and suspensions, through the HTTP API of a node on virtual time. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { timeText } from "../../../../spec/protocol.ts";
import { assertHas, itemOf, type Lease, StepNode, setConstants, times } from "./harness.ts";

describe("a stored step", () => {
  test("keeps its first outcome, across a retry and a restart", async () => {
    const node = await StepNode.start(4);
    const lease = await node.lease({ idempotencyKey: "k" });
    assert.deepEqual(await node.op(lease, "save", "a", { result: { n: 1 } }), {});
    assert.deepEqual(await node.op(lease, "save", "a", { result: { n: 1 } }), {});
    assertHas((await node.op(lease, "save", "a", { result: 2 })).step, { result: { n: 1 } });
    assertHas((await node.op(lease, "fail", "a", { error: "no" })).step, { result: { n: 1 } });
    await node.op(lease, "save", "b", { result: 2 });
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
    for (const [i, value] of [result, 1, result].entries())
      await node.op(lease, "checkpoint", "c", { rounds: i + 1, result: value });
    await node.signal(lease, "s", { payload: result });
    await node.signal(lease, "s", { payload: result });
    assertHas(await node.receive(lease, "s"), { state: "completed", omitted: true });
    const listed = await node.must("GET /tasks/:id/steps", lease.id);
    assertHas(listed.steps[0], { omitted: true, result: undefined });
    assertHas(listed.signals[0], { omitted: true, payload: undefined });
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

  test("is not loaded again after its order, unlike a wait that has taken no signal", async () => {
    const node = await StepNode.start();
    const lease = await node.lease();
    for (const name of ["never", "late"]) await node.op(lease, "wait", name);
    for (const name of ["a", "b"]) await node.op(lease, "save", name);
    await node.signal(lease, "late", { payload: 7 });
    const load = async (after: unknown) => (await node.bare(lease, "load", { after })).steps;
    const [a, b] = (await load(0)).map(({ order }) => order);
    assert.equal((await load(a)).map(({ name }) => name).join(), "b,late,never");
    assertHas((await load(b))[0], { name: "late", result: 7 });
    assert.equal((await load(99)).map(({ name }) => name).join(), "late,never");
    await node.receive(lease, "late");
    assert.equal((await load(99)).map(({ name }) => name).join(), "never");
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
    const cleanups = times(101, (i) => itemOf(lease, { op: "save", name: `c${i}`, cleanup: true }));
    assert.equal(
      (await node.items(cleanups)).findIndex(({ code }) => code !== undefined),
      100,
    );
    const other = await node.lease();
    const result = "x".repeat(2 ** 20 - 2);
    for (let i = 0; i < 16; i++)
      assert.deepEqual(await node.op(other, "save", `${i}`, { result }), {});
    assert.equal((await node.op(other, "save", "x", { result: 1 })).code, "payload_too_large");
    await node.signal(other, "x", { payload: 1 });
    const { signalNumber } = (await node.op(other, "wait", "x")).step;
    assertHas(await node.op(other, "take", "x", { signalNumber }), { code: "payload_too_large" });
    assertHas(await node.task(other.id), { unreadSignals: 1 });
    const failed = await node.op(other, "fail", "e", { error: "no" });
    assertHas(failed.step, { error: "ERROR_TOO_LARGE" });
    assert.deepEqual(await node.op(other, "save", "empty"), {});
    const loads = await node.items(times(2, () => itemOf(other, { op: "load" })));
    assert.deepEqual(
      loads.map(({ code }) => code),
      [undefined, "overloaded"],
    );
  });

  test("is loaded without a lease token, but not changed", async () => {
    const node = await StepNode.start();
    const lease = await node.lease();
    await node.sleep(lease, 20);
    assertHas((await node.bare(lease, "load", { leaseToken: undefined })).steps[0], {
      name: "nap",
    });
    for (const op of ["open", "stay", "resume"])
      assertHas(await node.bare(lease, op, { leaseToken: undefined }), {
        field: "items[0].leaseToken",
      });
  });

  test("is rejected with the field that is wrong, and leaves no trace", async () => {
    const node = await StepNode.start();
    const lease = await node.lease();
    await node.op(lease, "save", "a");
    const before = await node.bare(lease, "load");
    const named = (op: string, fields: object = {}) => ({ op, name: "b", ...fields });
    const cases: [item: object, field: string, code?: string][] = [
      [{ op: "variable", name: "b" }, "op"],
      [{ op: "save" }, "name"],
      [{ op: "save", name: ".." }, "name"],
      [{ op: "save", name: "ü".repeat(128) }, "name"],
      [{ op: "sleep", name: "a", durationSeconds: "1s" }, "name"],
      [{ op: "open", failureHook: 1 }, "failureHook"],
      [{ op: "load", after: -1 }, "after"],
      [named("save", { signal: "s" }), "signal"],
      [named("save", { error: "e" }), "error"],
      [named("save", { attempt: 0 }), "attempt"],
      [named("save", { durationMs: -1 }), "durationMs"],
      [named("save", { leadMs: 1e15 }), "leadMs"],
      [named("save", { cleanup: "yes" }), "cleanup"],
      [named("fail", { result: 1 }), "result"],
      [named("fail", { maxAttempts: 0 }), "maxAttempts"],
      [named("fail", { backoffPolicy: "never" }), "backoffPolicy"],
      [named("fail", { backoffSeconds: -1 }), "backoffSeconds"],
      [named("fail", { backoffMaxSeconds: 1e12 }), "backoffMaxSeconds"],
      [named("fail", { delaySeconds: -1 }), "delaySeconds"],
      [named("fail", { postpone: 1 }), "postpone"],
      [named("fail", { exception: 1 }), "exception"],
      [named("fail", { error: "e".repeat(4_097) }), "error", "payload_too_large"],
      [named("fail", { errorData: "e".repeat(32_767) }), "errorData", "payload_too_large"],
      [named("sleep"), "durationSeconds"],
      [named("wait", { timeoutSeconds: -1 }), "timeoutSeconds"],
      [named("take"), "signalNumber"],
      [named("take", { signalNumber: 0.5 }), "signalNumber"],
      [named("take", { signalNumber: 1, discard: 1 }), "discard"],
      [named("invoke"), "task"],
      [named("invoke", { task: { queue: "k", payload: 1, runAt: "" } }), "task.runAt"],
      [named("checkpoint"), "rounds"],
      [named("checkpoint", { rounds: -1 }), "rounds"],
      [named("checkpoint", { rounds: 1, done: 1 }), "done"],
      [{ op: "confirm", names: ["a\nb"] }, "names[0]"],
      [{ op: "suspend" }, "names"],
      [{ op: "suspend", names: [] }, "names"],
      [{ op: "suspend", names: ["a"], tentative: 1 }, "tentative"],
      [{ op: "suspend", names: ["a"], coalesce: 1 }, "coalesce"],
      [{ op: "stay", leadMs: 1 }, "leadMs"],
      [{ op: "finish" }, "outcome"],
      [{ op: "finish", outcome: "failed" }, "name"],
      [{ op: "finish", outcome: "cleaned_up" }, "outcome"],
      [named("take", { signalNumber: 1 }), "", "precondition_failed"],
      [named("cancel"), "", "precondition_failed"],
      [{ op: "confirm", names: ["a"] }, "", "precondition_failed"],
      [{ op: "suspend", names: ["a", "b"] }, "", "precondition_failed"],
      [{ op: "finish", outcome: "failed", name: "a" }, "", "precondition_failed"],
    ];
    const items = [...cases.map(([item]) => item), { op: "save", name: "a", signal: null }];
    const results = await node.items(items.map((item) => itemOf(lease, item)));
    assert.deepEqual(
      results.map(({ code, field = "" }) => [code, String(field).replace(/^items\[\d+]\./, "")]),
      [...cases.map(([, field, code = "invalid_argument"]) => [code, field]), [undefined, ""]],
    );
    assert.deepEqual(await node.bare(lease, "load"), before);
    assertHas(await node.task(lease.id), { state: "leased", attempts: 1 });
  });

  test("can have the largest value in every field", async () => {
    const node = await StepNode.start();
    const lease = await node.lease();
    const [name, max] = [`${"ü".repeat(127)}x`, Number.MAX_SAFE_INTEGER];
    const [error, errorData] = ["e".repeat(4_096), "d".repeat(32_766)];
    const leadMs = constants.delaySecondsMax * 1000;
    const attempts = { attempt: max - 1, maxAttempts: max, leadMs, durationMs: leadMs };
    const backoff = { backoffPolicy: "linear", backoffSeconds: constants.delaySecondsMax };
    await node.op(lease, "fail", name, { error, errorData, ...attempts, ...backoff });
    await node.op(lease, "checkpoint", "loop", { rounds: max });
    await node.bare(lease, "suspend", { names: [name], name });
    await node.restart();
    const { steps } = await node.bare(lease, "load", { leaseToken: undefined });
    assertHas(steps[0], { name, error, errorData, attempts: max - 1, leadMs });
    assertHas(steps[1], { rounds: max });
    assertHas(await node.task(lease.id), { state: "delayed", step: name, error });
    await node.check();
  });

  test("stays as it is if its item is repeated", async () => {
    const node = await StepNode.start();
    const lease = await node.open();
    await node.signal(lease, "s", { payload: 1 });
    await node.signal(lease, "s", { payload: 2 });
    const { signalNumber } = (await node.op(lease, "wait", "s")).step;
    const items = [
      { op: "open" },
      { op: "save", name: "a", result: 1 },
      { op: "fail", name: "b", error: "no", delaySeconds: 20 },
      { op: "fail", name: "c", error: "no", maxAttempts: 1 },
      { op: "sleep", name: "d", durationSeconds: 20 },
      { op: "wait", name: "e", timeoutSeconds: 20 },
      { op: "take", name: "s", signalNumber },
      { op: "invoke", name: "f", task: { queue: "kids", payload: 1 } },
      { op: "cancel", name: "f" },
      { op: "checkpoint", name: "g", rounds: 1, result: 1 },
      { op: "confirm", names: ["c"] },
      { op: "finish", outcome: "failed", name: "c" },
    ];
    for (const item of items) {
      const send = async () => {
        const [result] = await node.items([itemOf(lease, item)]);
        return [result, await node.must("GET /tasks/:id/steps", lease.id)];
      };
      const first = await send();
      assertHas(first[0], { code: undefined });
      await node.wait(10);
      assert.deepEqual(await send(), first, item.op);
    }
    assertHas(await node.must("GET /queues/:queue/stats", "kids"), { ready: 0 });
    await node.check();
  });

  test("needs free space if its value is large, unless it is a repeat", async () => {
    const node = await StepNode.start();
    const lease = await node.open();
    const large = "x".repeat(300);
    const stores = [
      { op: "save", result: large },
      { op: "fail", errorData: large },
      { op: "checkpoint", rounds: 1, result: large },
    ];
    const codes = async (items: readonly object[]) =>
      (await node.items([...items, { op: "load" }].map((item) => itemOf(lease, item))))
        .slice(0, -1)
        .map(({ code }) => code);
    const named = (suffix: string) => stores.map((item) => ({ ...item, name: item.op + suffix }));
    await codes(named(""));
    await node.signal(lease, "s", { payload: large });
    node.product.services.router.admission.setSpaceLevel("no_creates");
    assert.deepEqual(await codes(named("")), [undefined, undefined, undefined]);
    assert.deepEqual(
      await codes(named("2")),
      times(3, () => "insufficient_storage"),
    );
    assertHas(await node.receive(lease, "s"), { result: large });
    await node.must("POST /tasks/:id/cancel", lease.id);
    assertHas((await node.op(lease, "fail", "late")).step, { state: "canceled" });
    const overturn = { op: "save", name: "late", result: large };
    assert.deepEqual(await codes([overturn]), ["insufficient_storage"]);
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
        await node.bare(lease, "load", { leaseToken: undefined }),
        await node.bare(lease, "open"),
        await node.bare(lease, "resume"),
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

  test("resumes after a minute if it is tentative, unless it stays", async () => {
    const node = await StepNode.start();
    const leases = [await node.lease(), await node.lease()] as const;
    for (const lease of leases) {
      await node.op(lease, "wait", "w");
      await node.bare(lease, "suspend", { names: ["w"], tentative: true });
    }
    const [stays, resumes] = leases;
    for (const _ of [1, 2]) assert.deepEqual(await node.bare(stays, "stay"), {});
    await node.wait(59_000);
    assertHas(await node.task(resumes.id), { state: "waiting" });
    await node.wait(2_000);
    assertHas(await node.task(resumes.id), { state: "ready" });
    assertHas(await node.task(stays.id), { state: "waiting" });
    assertHas(await node.bare(resumes, "stay"), { code: "lease_lost" });
    await node.check();
  });

  test("is resumed by the lease that has suspended it, with a grace until its next step", async () => {
    const node = await StepNode.start();
    const first = await node.lease();
    assertHas(await node.bare(first, "resume"), { code: "lease_lost" });
    await node.sleep(first, 20);
    assert.deepEqual(await node.bare(first, "resume", { leadMs: 70 }), {});
    const second = await node.claim();
    assertHas(await node.bare(second, "open"), { graceMs: 70 });
    await node.op(second, "save", "late", { leadMs: 75 });
    const loaded = await node.bare(second, "load");
    assertHas(loaded, { graceMs: undefined });
    assertHas(loaded.steps[0], { name: "late", leadMs: 75 });
    await node.suspend(second, "nap");
    assertHas(await node.bare(first, "resume"), { code: "lease_lost" });
    await node.check();
  });

  test("that coalesces resumes for the first failure, the last child, or after as much time again", async () => {
    const node = await StepNode.start();
    const first = await node.lease();
    const names = ["a", "b", "c", "d", "e"];
    for (const name of names) await node.invoke(first, name);
    const stateAfterChild = async (state: string) => {
      await node.finish(await node.claim("kids"), {
        state,
        ...(state === "failed" && { error: "no" }),
      });
      names.shift();
      return (await node.task(first.id)).state;
    };
    const coalesce = (lease: Lease) => node.bare(lease, "suspend", { names, coalesce: true });
    await node.wait(4_000);
    await coalesce(first);
    assert.equal(await stateAfterChild("completed"), "waiting");
    await node.wait(3_900);
    assertHas(await node.task(first.id), { state: "waiting" });
    await node.wait(200);
    await coalesce(await node.claim());
    assert.equal(await stateAfterChild("failed"), "ready");
    await coalesce(await node.claim());
    assert.equal(await stateAfterChild("failed"), "waiting");
    assert.equal(await stateAfterChild("completed"), "waiting");
    assert.equal(await stateAfterChild("completed"), "ready");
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

describe("a loop", () => {
  test("replaces the steps of a round by its state, also those of inner loops", async () => {
    const node = await StepNode.start();
    const lease = await node.lease();
    for (const name of ["l/0/a", "l/1/a", "l/10/a", "l/x/a", "l/0", "ll/0/a", "l/0/in/0/a"])
      await node.op(lease, "save", name);
    await node.op(lease, "checkpoint", "l/0/in", { rounds: 1 });
    await node.op(lease, "wait", "l/0/in/1/w");
    await node.op(lease, "checkpoint", "l", { rounds: 1, result: "one" });
    const { steps } = await node.bare(lease, "load");
    assert.equal(steps.map(({ name }) => name).join(), "l/1/a,l/10/a,l/x/a,l/0,ll/0/a,l");
    assertHas(steps.at(-1), { state: "running", rounds: 1, result: "one" });
    await node.op(lease, "checkpoint", "l", { rounds: 2, result: "two", done: true });
    await node.op(lease, "checkpoint", "l", { rounds: 3, result: "three" });
    const loop = await node.must("GET /tasks/:id/steps/:name", `${lease.id} l`);
    assertHas(loop, { state: "completed", rounds: 2, result: "two" });
    await node.check();
  });

  test("keeps no step that was stored after its round", async () => {
    const node = await StepNode.start();
    const lease = await node.lease();
    const round = [
      { op: "save", name: "l/0/a" },
      { op: "checkpoint", name: "l", rounds: 1 },
    ];
    for (const _ of [1, 2]) await node.items(round.map((item) => itemOf(lease, item)));
    assert.equal(await node.states(lease.id), "l:running");
    await node.op(lease, "save", "l/0/loser");
    await node.op(lease, "checkpoint", "l", { rounds: 2 });
    assert.equal(await node.states(lease.id), "l:running");
  });

  test("has the same rows after any number of rounds", async (t) => {
    setConstants(t, { stepsPerTask: 3, stepValuesBytes: 16_000, signalIdsKept: 2 });
    const node = await StepNode.start();
    const lease = await node.lease();
    const result = "x".repeat(5_000);
    for (let round = 0; round < 12; round++) {
      await node.signal(lease, "s", { payload: result, signalId: `${round}` });
      await node.receive(lease, `l/${round}/w`, { signal: "s" });
      assert.deepEqual(await node.op(lease, "save", `l/${round}/a`, { result }), {});
      assert.deepEqual(await node.op(lease, "checkpoint", "l", { rounds: round + 1, result }), {});
    }
    // The invariants allow only the rows of these steps, and of the remembered ids.
    assert.equal(await node.states(lease.id), "l:running");
    await node.check();
  });

  test("keeps its round if the next state is too large", async (t) => {
    setConstants(t, { stepValuesBytes: 10 });
    const node = await StepNode.start();
    const lease = await node.lease();
    await node.op(lease, "save", "l/0/a", { result: 1 });
    const refusal = await node.op(lease, "checkpoint", "l", { rounds: 1, result: "x".repeat(9) });
    assert.equal(refusal.code, "payload_too_large");
    assert.equal(await node.states(lease.id), "l/0/a:completed");
  });
});

describe("a task that runs again", () => {
  async function failedTask() {
    const node = await StepNode.start();
    const lease = await node.lease();
    await node.op(lease, "save", "ok");
    await node.op(lease, "fail", "bad", { errorData: "e".repeat(5_000), maxAttempts: 1 });
    await node.signal(lease, "s", { payload: 7 });
    await node.receive(lease, "s");
    await node.op(lease, "wait", "open");
    await node.finish(lease, { state: "failed", error: "no" });
    return { node, id: lease.id };
  }

  test("loses its failed steps by a retry, and all if it had completed", async () => {
    const { node, id } = await failedTask();
    await node.change("retry", id);
    assert.equal(await node.states(id), "ok:completed s:completed open:waiting");
    const lease = await node.claim();
    await node.op(lease, "fail", "bad", { error: "again", maxAttempts: 1 });
    assert.equal(await node.states(id), "ok:completed s:completed open:waiting bad:failed");
    await node.finish(lease);
    await node.check();
    const bulk = await node.must("POST /queues/:queue/retry", "q", { states: ["completed"] });
    assertHas(bulk, { retried: 0, rejected: 1 });
    const change = { action: "retry", queue: "q", state: "completed" };
    assertHas(await node.must("POST /tasks/change", "", change), { changed: 0, rejected: 1 });
    await node.must("POST /tasks/:id/retry", id, { repeat: true });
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
    assertHas(await retry("kid"), { field: "repeat" });
    const again = { fromStep: "kid", repeat: true };
    assertHas(await node.must("POST /tasks/:id/retry", id, again), { state: "ready" });
    assertHas(await node.task(child), { error: "PARENT_CANCELED" });
    await node.finish(await node.claim());
    assertHas(await retry("bad"), { code: "precondition_failed" });
    await node.must("POST /tasks/:id/retry", id, { fromStep: "bad", force: true, repeat: true });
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
    assert.equal(await node.states(lease.id), "nap:unfinished");
    await node.check();
  });
});
