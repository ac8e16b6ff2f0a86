/** A task ends in the same way whether one worker replays it, or several continue its parked handlers. */
import assert from "node:assert/strict";
import { test } from "node:test";
import {
  defineTask,
  FailTask,
  type HandlerContext,
  type WorkerSettings,
} from "../../../../../src/clients/typescript/index.ts";
import { createTestServer } from "../../../../../src/testing/index.ts";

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
    async handler(order: Order, { step }) {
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
