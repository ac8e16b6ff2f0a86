/** Signals and the waits that take them, through the HTTP API of a node on virtual time. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { assertHas, type Lease, StepNode, setConstants, times } from "./harness.ts";

async function start() {
  const node = await StepNode.start();
  const lease = await node.lease();
  const wait = async (name: string, fields: object = {}) =>
    (await node.op(lease, "wait", name, { signal: "s", ...fields })).step;
  return { node, lease, wait };
}

async function unread(node: StepNode, { id }: Lease): Promise<unknown[]> {
  return (await node.must("GET /tasks/:id/steps", id)).signals.map(({ payload }) => payload);
}

describe("a signal", () => {
  test("is kept until a wait takes the oldest, and counts once per id", async () => {
    const node = await StepNode.start(4);
    const task = await node.create({ idempotencyKey: "k", fairnessKey: "a" });
    const keyed = { idempotencyKey: "k", name: "s", payload: 1, signalId: "one" };
    const sent = await node.send("POST /signals", "", keyed);
    assert.deepEqual(sent, { taskId: task.id, duplicate: false });
    for (const payload of [2, 3]) await node.signal(task, "s", { payload });
    const lease = await node.claim();
    assertHas(await node.receive(lease, "a", { signal: "s" }), { result: 1 });
    assertHas(await node.receive(lease, "b", { signal: "s" }), { result: 2 });
    await node.finish(lease);
    assertHas(await node.task(lease.id), { unreadSignals: 1 });
    assertHas(await node.send("POST /signals", "", keyed), { duplicate: true });
    assert.equal((await node.signal(task, "s")).code, "already_settled");
    await node.check();
  });

  test("is shown by all its waits until one takes it", async () => {
    const { node, lease, wait } = await start();
    await wait("a");
    for (const payload of [1, 2]) await node.signal(lease, "s", { payload });
    const shown = { state: "completed", provisional: true, result: 1 };
    const { signalNumber, order } = await wait("b");
    assertHas(await wait("a"), { ...shown, signalNumber });
    assert.deepEqual(await unread(node, lease), [1, 2]);
    const take = async (name: string) =>
      (await node.op(lease, "take", name, { signalNumber })).step;
    assertHas(await take("b"), { ...shown, provisional: undefined, order });
    assertHas(await take("a"), { ...shown, result: 2 });
    assert.deepEqual(await unread(node, lease), [2]);
    await node.check();
  });

  test("that is discarded leaves its wait to the next, also if that is repeated", async () => {
    const { node, lease, wait } = await start();
    for (const payload of ["bad", "good"]) await node.signal(lease, "s", { payload });
    const { signalNumber } = await wait("a");
    for (const _ of [1, 2]) {
      const { step } = await node.op(lease, "take", "a", { signalNumber, discard: true });
      assertHas(step, { result: "good", provisional: true, discardedSignals: 1 });
    }
    await node.check();
  });

  test("ends a wait if it has arrived before the timeout, however late it is taken", async () => {
    const { node, lease, wait } = await start();
    for (const name of ["a", "b"]) await wait(name, { timeoutSeconds: 5 });
    await node.signal(lease, "s", { payload: "in time" });
    await node.wait(5_001);
    await node.signal(lease, "s", { payload: "late" });
    assertHas(await node.receive(lease, "b"), { result: "in time" });
    assert.equal(await node.states(lease.id), "a:timed_out b:completed");
    assertHas(await wait("c", { timeoutSeconds: 0 }), { result: "late" });
    await node.check();
  });

  test("is remembered by its id while it is unread, and then for a number of others", async (t) => {
    setConstants(t, { signalIdsKept: 2 });
    const { node, lease } = await start();
    const isDuplicate = async (name: string) =>
      (await node.signal(lease, name, { signalId: name }))["duplicate"];
    for (const name of ["unread", "a", "b", "c"]) await isDuplicate(name);
    for (const name of ["a", "b"]) await node.receive(lease, name);
    assert.equal(await isDuplicate("a"), true);
    await node.receive(lease, "c");
    await node.restart();
    const repeats = [await isDuplicate("unread"), await isDuplicate("b"), await isDuplicate("a")];
    assert.deepEqual(repeats, [true, true, false]);
    await node.check();
    await node.change("delete", lease.id);
    await node.check();
  });

  for (const discardSignals of [false, true]) {
    test(`is ${discardSignals ? "dropped" : "read again first"} after a retry from its step`, async () => {
      const { node, lease } = await start();
      for (const payload of [1, 2, 3, 4]) await node.signal(lease, "s", { payload });
      for (const name of ["a", "b", "c"]) await node.receive(lease, name, { signal: "s" });
      await node.finish(lease);
      await node.must("POST /tasks/:id/retry", lease.id, {
        fromStep: "b",
        discardSignals,
        repeat: true,
      });
      assert.deepEqual(await unread(node, lease), discardSignals ? [4] : [2, 3, 4]);
      await node.check();
    });
  }
});

describe("the unread signals of a task", () => {
  const overloaded = { code: "overloaded" };
  const accepted = { duplicate: false };

  test("are bounded per name, so that a flood of one neither blocks nor hides another", async (t) => {
    setConstants(t, { signalsPerName: 30, signalBytesPerName: 100 });
    const { node, lease } = await start();
    for (let i = 0; i < 30; i++) await node.signal(lease, "flood", { payload: 0 });
    assertHas(await node.signal(lease, "flood"), overloaded);
    const payload = "x".repeat(98);
    assertHas(await node.signal(lease, "approval", { payload }), accepted);
    assertHas(await node.signal(lease, "approval", { payload: 1 }), overloaded);
    assert.deepEqual(await unread(node, lease), [...times(20, () => 0), payload]);
    assertHas(await node.receive(lease, "approval"), { result: payload });
    await node.receive(lease, "flood");
    assertHas(await node.signal(lease, "flood"), accepted);
    await node.check();
  });

  const bounds = {
    names: { signalNames: 2, awaitedSignalNames: 1 },
    bytes: { signalBytesPerTask: 20, signalBytesPerName: 10 },
  };
  for (const [unit, values] of Object.entries(bounds)) {
    test(`are bounded in ${unit}, with a reserve for those that it waits for`, async (t) => {
      setConstants(t, values);
      const { node, lease } = await start();
      const send = (name: string) => node.signal(lease, name, { payload: "x".repeat(8) });
      for (const name of ["a", "b"]) assertHas(await send(name), accepted);
      assertHas(await send("c"), overloaded);
      for (const name of ["c", "d"]) await node.op(lease, "wait", name);
      assertHas(await send("c"), accepted);
      assertHas(await send("d"), overloaded);
      await node.receive(lease, "c");
      assertHas(await send("d"), accepted);
      await node.check();
    });
  }
});
