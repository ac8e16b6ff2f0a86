/** A child without steps that is canceled while its handler runs. Its parent must not compensate beside it. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { type TestContext, test } from "node:test";
import { defineTask, type HandlerContext } from "../../../../../src/clients/typescript/index.ts";
import { gate, shorten, startTask } from "./harness.ts";

type Ship = (context: HandlerContext, trail: string[]) => Promise<unknown>;

/** Cancels an order while it is being shipped. `ship` begins when the shipment has its ending. */
async function cancelOrder(t: TestContext, ship: Ship) {
  const trail: string[] = [];
  const [started, ending] = [gate(), gate()];
  let childId = "";
  const shipment = defineTask({
    name: "shipments",
    async handler(_: object, context) {
      childId = context.task.id;
      trail.push("start");
      started.open();
      await ending.opened;
      return ship(context, trail);
    },
  });
  const { client, handle, drain } = await startTask(
    t,
    async ({ step }) => {
      try {
        await step.invoke(shipment, {});
      } catch (error) {
        await step.cleanup.run("refund", () => void trail.push("refund"));
        throw error;
      }
    },
    { others: [shipment], worker: { concurrency: 2 } },
  );
  await started.opened;
  await handle.cancel();
  const child = await client.tasks.get(childId);
  assert.deepEqual([child.state, child.ending], ["leased", "canceled"]);
  ending.open();
  await handle.result().catch(() => undefined);
  await drain();
  const states = [await client.tasks.get(handle.id), await client.tasks.get(childId)];
  return [...trail, ...states.map(({ state }) => state)];
}

test("a canceled child counts if it succeeds, so its order is not refunded", async (t) => {
  const trail = await cancelOrder(t, async ({ heartbeat, abortSignal }, own) => {
    await heartbeat();
    abortSignal.throwIfAborted();
    own.push("ship");
  });
  assert.deepEqual(trail, ["start", "ship", "completed", "completed"]);
});

test("a canceled child that fails gets no further attempt", async (t) => {
  const trail = await cancelOrder(t, () => Promise.reject(new Error("no carrier")));
  assert.deepEqual(trail, ["start", "refund", "canceled", "canceled"]);
});

test("a canceled child is aborted after its grace period, and the refund follows its end", async (t) => {
  shorten(t, "clientStepCancelGraceMs");
  const trail = await cancelOrder(t, async ({ heartbeat, abortSignal }, own) => {
    await Promise.all([heartbeat(), once(abortSignal, "abort")]);
    await heartbeat();
    own.push(abortSignal.reason.code);
  });
  assert.deepEqual(trail, ["start", "canceled", "refund", "canceled", "canceled"]);
});

test("a canceled child that returns a result after its abort counts", async (t) => {
  shorten(t, "clientStepCancelGraceMs");
  const trail = await cancelOrder(t, async ({ heartbeat, abortSignal }) => {
    await Promise.all([heartbeat(), once(abortSignal, "abort")]);
    return "shipped";
  });
  assert.deepEqual(trail, ["start", "completed", "completed"]);
});

test("a canceled child that hangs is given up", async (t) => {
  shorten(t, "clientStepCancelGraceMs");
  shorten(t, "clientStepExclusiveMs");
  const trail = await cancelOrder(t, ({ heartbeat }) => heartbeat().then(() => gate().opened));
  assert.deepEqual(trail, ["start", "refund", "canceled", "canceled"]);
});

test("a canceled child that goes on to its first step runs its cleanup", async (t) => {
  const trail = await cancelOrder(t, async ({ heartbeat, step }, own) => {
    await heartbeat();
    try {
      await step.run("ship", () => void own.push("ship"));
    } finally {
      await step.cleanup.run("unpack", () => void own.push("unpack"));
    }
  });
  assert.deepEqual(trail, ["start", "unpack", "refund", "canceled", "canceled"]);
});
