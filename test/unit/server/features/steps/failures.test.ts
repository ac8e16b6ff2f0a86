/** The attempts of steps, their failures and the cleanup, as the protocol describes them. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { timeOf } from "../../../../spec/protocol.ts";
import { assertHas, type Lease, StepNode } from "./harness.ts";

const failure = { state: "failed", error: "no" };
const refused = { code: "precondition_failed" };

const retry = (node: StepNode, { id }: Lease, body = {}) =>
  node.send("POST /tasks/:id/retry", id, body);

const failForGood = (node: StepNode, lease: Lease, name: string, fields = {}) =>
  node.op(lease, "fail", name, { error: "no", maxAttempts: 1, ...fields });

/** Ends the handler with the error of a step. */
async function failWith(node: StepNode, lease: Lease, name: string): Promise<void> {
  assertHas(await node.op(lease, "finish", name, { outcome: "failed" }), { code: undefined });
  await node.finish(lease, failure);
}

describe("a step that fails", () => {
  test("delays its task with its error, and uses its own attempts", async () => {
    const node = await StepNode.start();
    const backoff = { backoffPolicy: "linear", backoffSeconds: 2 };
    let lease = await node.open({ maxAttempts: 3, ...backoff });
    const exception = { type: "HttpError", message: "503" };
    const error = { error: "503", exception, errorData: { status: 503 } };
    for (const attempt of [1, 2]) {
      const { step } = await node.op(lease, "fail", "ship", { attempt, ...error });
      assertHas(step, { state: "retrying", attempts: attempt, errorData: error.errorData });
      await node.op(lease, "suspend", "ship", { names: ["ship"] });
      await node.wait(attempt * 2_000 - 100);
      const shown = { state: "delayed", attempts: 0, step: "ship", stepAttempts: attempt };
      assertHas(await node.task(lease.id), { ...shown, error: "503" });
      await node.wait(200);
      lease = await node.claim();
      assertHas((await node.bare(lease, "open")).steps[0], { state: "retrying", until: undefined });
    }
    const { step } = await node.op(lease, "fail", "ship", { attempt: 3, ...error });
    assertHas(step, { state: "failed", attempts: 3, provisional: true });
    await failWith(node, lease, "ship");
    assertHas(await node.task(lease.id), { state: "failed", step: "ship" });
    await node.check();
  });

  test("can replace the task's backoff, and be postponed without an attempt", async () => {
    const node = await StepNode.start();
    const lease = await node.lease({ backoffPolicy: "fixed", backoffSeconds: 1, maxAttempts: 1 });
    const third = { attempt: 3, maxAttempts: 9 };
    const cases = [
      [third, 1, 3],
      [{ ...third, backoffPolicy: "exponential" }, 4, 3],
      [{ ...third, backoffPolicy: "linear", backoffSeconds: 5, backoffMaxSeconds: 12 }, 12, 3],
      [{ ...third, backoffSeconds: 5_000 }, 5_000, 3],
      [{ ...third, delaySeconds: 7 }, 7, 3],
      [{ postpone: true, delaySeconds: 8 }, 8, 0],
    ] as const;
    for (const [i, [fields, seconds, attempts]] of cases.entries()) {
      const { step } = await node.op(lease, "fail", `${i}`, fields);
      const delayMs = timeOf(String(step["until"])) - node.product.loop.now;
      assert.deepEqual([delayMs, step["attempts"]], [seconds * 1000, attempts]);
    }
  });

  test("is due at once after run-now, and loses its error if it succeeds", async () => {
    const node = await StepNode.start();
    const first = await node.lease();
    await node.op(first, "fail", "a", { error: "no", delaySeconds: 60 });
    await node.suspend(first, "a");
    assert.equal(await node.change("run-now", first.id), 1);
    const lease = await node.claim();
    assertHas((await node.bare(lease, "load")).steps[0], { state: "retrying", until: undefined });
    await node.op(lease, "save", "a", { attempt: 2, result: 1 });
    const [step] = (await node.bare(lease, "load")).steps;
    assertHas(step, { state: "completed", attempts: 2, error: undefined, result: 1 });
  });

  test("is reopened by a retry, unless the handler has acted on it", async () => {
    const node = await StepNode.start();
    const first = await node.open();
    const { generation } = await node.bare(first, "load");
    await failForGood(node, first, "caught");
    await node.bare(first, "confirm", { names: ["caught"] });
    await failForGood(node, first, "ship");
    await failWith(node, first, "ship");
    assertHas(await retry(node, first), { state: "ready", attempts: 0 });
    assert.equal(await node.states(first.id), "caught:failed");
    const second = await node.claim();
    assert.notEqual((await node.bare(second, "open"))["generation"], generation);
    await failForGood(node, second, "ship");
    await node.bare(second, "confirm", { names: ["ship"] });
    await node.op(second, "save", "refund");
    await failWith(node, second, "ship");
    await node.restart();
    assertHas(await retry(node, first), refused);
    assertHas(await node.must("POST /queues/:queue/retry", "q"), { retried: 0, rejected: 1 });
    assertHas(await retry(node, first, { fromStep: "ship", repeat: true }), { state: "ready" });
    assert.equal(await node.states(first.id), "caught:failed");
    await node.check();
  });
});

describe("the attempts of a task", () => {
  for (const [op, fields] of Object.entries({ save: {}, checkpoint: { rounds: 1 } })) {
    test(`start over with a ${op}, and so do its crashes, but not with a repeat`, async () => {
      const node = await StepNode.start();
      const { id } = await node.lease({ maxAttempts: 3, maxCrashes: 2, backoffSeconds: 0.001 });
      await node.wait(31_000);
      await node.op(await node.claim(), op, "a", fields);
      assertHas(await node.task(id), { attempts: 1 });
      await node.wait(31_000);
      await node.op(await node.claim(), op, "a", fields);
      assertHas(await node.task(id), { attempts: 2 });
      await node.wait(31_000);
      assertHas(await node.task(id), { state: "failed", failureReason: "crashed" });
    });
  }

  test("that threw pin their last step, until a later one makes progress", async () => {
    const node = await StepNode.start();
    const first = await node.open();
    for (const name of ["a", "b"]) await node.op(first, "save", name);
    await node.op(first, "finish", "b", { outcome: "threw" });
    await node.must("POST /tasks/:id/nack", first.id, { delaySeconds: 0 });
    const lease = await node.claim();
    const pins = async () => (await node.bare(lease, "load")).steps.map(({ pinned }) => pinned);
    assert.deepEqual(await pins(), [undefined, true]);
    await node.op(lease, "save", "c");
    assert.deepEqual(await pins(), [undefined, undefined, undefined]);
  });
});

describe("a cleanup", () => {
  const cleanup = { cleanup: true };
  const cancel = (node: StepNode, { id }: Lease) => node.must("POST /tasks/:id/cancel", id);
  const end = (node: StepNode, lease: Lease) =>
    node.bare(lease, "finish", { outcome: "cleaned_up" });

  test("keeps the lease of a canceled task, and refuses all steps but its own", async () => {
    const node = await StepNode.start();
    const lease = await node.open();
    await node.op(lease, "wait", "before");
    const child = await node.invoke(lease);
    assertHas(await cancel(node, lease), { state: "leased", ending: "canceled" });
    assertHas(await node.task(child), { state: "canceled" });
    assertHas(await node.bare(lease, "load"), { ending: { state: "canceled" } });
    assert.deepEqual(await node.op(lease, "save", "running"), { isEnding: true });
    await node.op(lease, "fail", "run");
    await node.op(lease, "sleep", "sleep", { durationSeconds: 1 });
    assert.equal(await node.invoke(lease, "child"), undefined);
    await node.bare(lease, "confirm");
    await node.op(lease, "sleep", "own", { durationSeconds: 1, ...cleanup });
    assert.equal(
      await node.states(lease.id),
      "before:canceled kid:canceled running:completed run:canceled sleep:canceled child:canceled own:waiting",
    );
    await node.bare(lease, "suspend", { names: ["own"] });
    assertHas(await cancel(node, lease), { state: "waiting" });
    assertHas(await retry(node, lease, { fromStep: "before" }), refused);
    await node.restart();
    await node.wait(1_100);
    const last = await node.claim();
    await end(node, last);
    assertHas(await end(node, last), { code: "lease_lost" });
    assertHas(await node.task(lease.id), { state: "canceled", ending: undefined });
    assertHas(await retry(node, lease), refused);
    await node.check();
  });

  test("without effects lets a retry continue the waits", async () => {
    const node = await StepNode.start();
    const first = await node.open();
    await node.sleep(first, 20);
    assertHas(await cancel(node, first), { state: "ready", ending: "canceled" });
    await end(node, await node.claim());
    assertHas(await retry(node, first), { state: "ready", ending: undefined });
    assert.equal(await node.states(first.id), "nap:waiting");
    await node.check();
  });

  test("follows a failure that the handler has not seen, whose error the task keeps", async () => {
    const node = await StepNode.start();
    const { id } = await node.open({ maxAttempts: 2, maxCrashes: 1 });
    await node.wait(31_000);
    const ending = { state: "failed", failureReason: "crashed", error: "LEASE_EXPIRED" };
    const first = await node.claim();
    assertHas(await node.bare(first, "open"), { ending });
    await node.must("POST /tasks/:id/nack", id, { delaySeconds: 0, error: "of the cleanup" });
    await end(node, await node.claim());
    assertHas(await node.task(id), ending);
    await node.check();
  });

  for (const failureHook of [false, true]) {
    test(`${failureHook ? "follows" : "does not follow"} an error of the handler ${failureHook ? "with" : "without"} a hook`, async () => {
      const node = await StepNode.start();
      const lease = await node.open({}, { failureHook });
      await node.bare(lease, "finish", { outcome: "threw" });
      await node.finish(lease, failure);
      assertHas(await node.task(lease.id), { state: failureHook ? "ready" : "failed" });
      if (!failureHook) return;
      const ending = { ...failure, unwound: true, failureReason: "permanent" };
      assertHas(await node.bare(await node.claim(), "open"), { ending });
    });
  }

  test("that fails is continued by a retry, also after the handler has compensated", async () => {
    const node = await StepNode.start();
    const first = await node.open({}, { failureHook: true });
    await failForGood(node, first, "ship");
    await node.bare(first, "confirm", { names: ["ship"] });
    await failWith(node, first, "ship");
    const second = await node.claim();
    await node.bare(second, "open", { failureHook: true });
    await node.bare(second, "confirm");
    await failForGood(node, second, "notify", cleanup);
    await node.op(second, "wait", "refused");
    await failWith(node, second, "notify");
    assertHas(await node.task(first.id), { state: "failed", step: "notify" });
    assertHas(await retry(node, first), { state: "ready", ending: "failed" });
    assert.equal(await node.states(first.id), "ship:failed refused:canceled");
    await node.check();
  });
});
