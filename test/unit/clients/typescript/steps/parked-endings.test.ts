/** A task ends in the same way whether one worker replays it, or several continue its parked handlers. */
import assert from "node:assert/strict";
import { test } from "node:test";
import {
  defineTask,
  FailTask,
  type HandlerContext,
  type StepContext,
  type WorkerSettings,
} from "../../../../../src/clients/typescript/index.ts";
import { StepLog } from "../../../../../src/clients/typescript/steps/step-log.ts";
import { createTestServer } from "../../../../../src/testing/index.ts";
import { startTask } from "./harness.ts";

const orders = ["ship", "handler", "cancel"].flatMap((cause) =>
  [[], ["refund"], ["alert"], ["refund", "alert"]].map((more) => ({ faults: [cause, ...more] })),
);
type Order = (typeof orders)[number];

/** Returns the effects and states of each order, during an outage and after a retry. */
async function runOrders(workers: readonly WorkerSettings[]): Promise<Record<string, string[]>> {
  const histories = Object.fromEntries(orders.map(({ faults }) => [faults.join(), [] as string[]]));
  let isDown = true;
  const call =
    ({ faults }: Order, name: string) =>
    () => {
      if (isDown && faults.includes(name)) throw new Error(`${name} is down`);
      histories[faults.join()]?.push(name);
    };
  const hook = (order: Order, { step }: HandlerContext) => step.run("alert", call(order, "alert"));
  const job = defineTask({
    name: "order",
    options: { maxAttempts: 3, backoffPolicy: "fixed", backoffSeconds: 5 },
    async handler(order: Order, { step }: HandlerContext) {
      try {
        await step.run("charge", call(order, "charge"));
        await step.sleep("pack", "1m");
        if (order.faults.includes("handler")) throw new FailTask("no address");
        await step.run("ship", call(order, "ship"));
      } catch (error) {
        await step.cleanup.run("refund", call(order, "refund"), { maxAttempts: 3 });
        throw error;
      }
    },
    onCancel: hook,
    onFailure: hook,
  });
  const { client, advance, close } = await createTestServer();
  try {
    for (const settings of workers)
      await client.createWorker({ tasks: [job], ...settings }).start();
    const tasks = await Promise.all(
      orders.map(async (order) => ({ order, handle: await client.tasks.enqueue(job, order) })),
    );
    const finish = async () => {
      await advance("10m");
      for (const { order, handle } of tasks) call(order, (await handle.get()).state)();
    };
    await advance("1s");
    for (const { order, handle } of tasks)
      if (order.faults.includes("cancel")) await handle.cancel();
    await finish();
    isDown = false;
    await client.queues.retry("order");
    // The hook may have replaced a failed refund, so its retry needs a confirmation.
    for (const { order, handle } of tasks) {
      if (!order.faults.includes("refund") || (await handle.get()).state !== "failed") continue;
      await client.tasks.retry(handle.id, { fromStep: "refund", repeat: true });
    }
    await finish();
    return histories;
  } finally {
    await close();
  }
}

test("compensations and hooks do not depend on the worker that gets a task", async () => {
  const expected = await runOrders([{ parkedExecutions: 0 }]);
  assert.deepEqual(expected["ship,refund"], ["charge", "alert", "failed", "refund", "failed"]);
  assert.deepEqual(await runOrders(Array(3).fill({ concurrency: 2 })), expected);
});

for (const ending of ["canceled", "failed"]) {
  for (const parkedExecutions of [0, 100]) {
    test(`a ${ending} task owes the failed refund of a branch (${parkedExecutions} parked)`, async (t) => {
      const effects: string[] = [];
      let isDown = true;
      const call =
        (name: string) =>
        ({ attempt }: StepContext) => {
          // The refund fails last. A step that began after it could be its fallback.
          if (name === "refund" && attempt === 1) throw new Error("busy");
          if (isDown && (name === "refund" || name === "ship")) throw new FailTask("down");
          effects.push(name);
        };
      const handler = ({ step }: HandlerContext) => {
        const branch = (...undo: string[]) =>
          step.waitFor(`before ${undo[0]}`).finally(async () => {
            for (const name of undo) await step.cleanup.run(name, call(name));
          });
        const ship = step.sleep("pack", "1m").then(() => step.run("ship", call("ship")));
        return Promise.all([ship, branch("refund"), branch("release", "unlock")]);
      };
      const hook = (_: unknown, { step }: HandlerContext) => step.run("alert", call("alert"));
      const { advance, client, handle } = await startTask(t, handler, {
        worker: { parkedExecutions },
        config: { onCancel: hook, onFailure: hook },
      });
      await advance("1s");
      if (ending === "canceled") await handle.cancel();
      await advance("5m");
      assert.match((await handle.get()).error ?? "", /"refund" has failed/u);
      isDown = false;
      const confirmation = ending === "failed" ? { fromStep: "refund", repeat: true } : {};
      await client.tasks.retry(handle.id, confirmation);
      await advance("5m");
      const last = ending === "canceled" ? ["refund", "alert"] : ["alert", "refund"];
      assert.deepEqual(
        [(await handle.get()).state, ...effects],
        [ending, "release", "unlock", ...last],
      );
    });
  }
}

test("a refund that began before a cancel is finished without reviving the work", async (t) => {
  const effects: string[] = [];
  let isDown = true;
  const refund = () => (isDown ? Promise.reject(new Error("down")) : effects.push("refund"));
  const { advance, client, handle } = await startTask(t, ({ step }) =>
    Promise.all([
      step.sleep("pack", "1m").then(() => step.run("ship", () => effects.push("ship"))),
      step.cleanup.run("refund", refund, { maxAttempts: 2, backoffSeconds: 30 }),
    ]),
  );
  await advance("1s");
  await handle.cancel();
  await advance("5m");
  isDown = false;
  await client.tasks.retry(handle.id);
  await advance("5m");
  assert.deepEqual([(await handle.get()).state, ...effects], ["canceled", "refund"]);
});

test("a branch's failed refund is reported, but not repeated after its fallback", async (t) => {
  const effects: string[] = [];
  const handler = ({ step }: HandlerContext) => {
    const undo = () =>
      step.cleanup
        .run("refund", () => Promise.reject(new FailTask("the card has expired")))
        .catch(() => step.cleanup.run("credit", () => effects.push("credit")));
    return Promise.all([step.waitFor("packed"), step.waitFor("paid").finally(undo)]);
  };
  const config = { onCancel: () => void effects.push("hook") };
  const { advance, client, handle } = await startTask(t, handler, { config });
  await advance("1s");
  await handle.cancel();
  await advance("5m");
  assert.deepEqual([(await handle.get()).state, ...effects], ["failed", "credit", "hook"]);
  await assert.rejects(client.tasks.retry(handle.id), { code: "precondition_failed" });
});

test("a hook expects no late call of a handler that is not replayed", () => {
  const log = new StepLog();
  const steps = [{ name: "ship", state: "failed", leadMs: 60_000 }] as const;
  log.replace({ steps, ending: { state: "failed" } });
  assert.equal(log.firstUncalled()?.name, "ship");
  log.replace({ steps, ending: { state: "failed", unwound: true } });
  assert.equal(log.firstUncalled(), undefined);
});
