/** A retry that repeats steps leaves an order shipped and paid, or refunded. */
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { FailTask, type StepContext } from "../../../../../src/clients/typescript/index.ts";
import { startTask } from "./harness.ts";

/** Starts an order whose first shipment fails. Its services ignore a repeated key. */
async function startOrder(t: TestContext, onError: "throw" | "refund" | "refund and return") {
  const effects = new Map<string, string>();
  const shipments: string[] = [];
  const call =
    (name: string) =>
    ({ idempotencyKey }: StepContext) => {
      if (name === "ship" && shipments.push(idempotencyKey) === 1) throw new FailTask("no carrier");
      effects.set(idempotencyKey, name);
    };
  const { handle, advance, client } = await startTask(t, async ({ step }) => {
    try {
      await step.sleep("open", "1s");
      await step.run("charge", call("charge"));
      await step.sleep("pack", "1s");
      await step.run("ship", call("ship"));
    } catch (error) {
      if (onError !== "throw") await step.cleanup.run("refund", call("refund"));
      if (onError !== "refund and return") throw error;
    }
  });
  await advance("1m");
  async function retry(options = {}): Promise<string> {
    await client.tasks.retry(handle.id, options);
    await advance("1m");
    return [...effects.values()].join();
  }
  return { retry, shipments };
}

for (const onError of ["refund", "refund and return"] as const) {
  test(`a retry from a step does not keep a charge after "${onError}"`, async (t) => {
    const { retry } = await startOrder(t, onError);
    for (const fromStep of ["pack", "ship", "refund"])
      await assert.rejects(retry({ fromStep }), { code: "precondition_failed", field: "fromStep" });
    assert.equal(await retry({ fromStep: "charge" }), "charge,refund,charge,ship");
  });
}

test("force continues after a compensation", async (t) => {
  const { retry } = await startOrder(t, "refund");
  assert.equal(await retry({ fromStep: "ship", force: true }), "charge,refund,ship");
});

test("each retry of a completed task takes effect", async (t) => {
  const { retry } = await startOrder(t, "refund and return");
  assert.equal(await retry(), "charge,refund,charge,ship");
  assert.equal(await retry({ fromStep: "ship" }), "charge,refund,charge,ship,ship");
  assert.equal(await retry(), "charge,refund,charge,ship,ship,charge,ship");
});

test("a failed step that may have taken effect keeps its key", async (t) => {
  for (const options of [{}, { fromStep: "ship" }, { fromStep: "pack" }]) {
    const { retry, shipments } = await startOrder(t, "throw");
    assert.equal(await retry(options), "charge,ship");
    assert.equal(shipments[1], shipments[0]);
  }
});

test("such a step keeps its key when steps before or after it are repeated", async (t) => {
  for (const fromStep of ["lookup", "mail"]) {
    const keys = { lookup: [] as string[], charge: [] as string[], mail: [] as string[] };
    const { handle, advance, client } = await startTask(t, async ({ step }) => {
      await step.run("lookup", ({ idempotencyKey }) => keys.lookup.push(idempotencyKey));
      const charge = ({ idempotencyKey }: StepContext) => {
        if (keys.charge.push(idempotencyKey) <= 3) throw new Error("timeout");
      };
      await Promise.all([
        step.run("charge", charge, { maxAttempts: 9, backoffPolicy: "fixed", backoffSeconds: 600 }),
        step
          .sleep("pause", "1s")
          .then(() => step.run("mail", ({ idempotencyKey }) => keys.mail.push(idempotencyKey))),
      ]);
    });
    for (let i = 0; i < 2; i++) {
      await advance("1m");
      await client.tasks.retry(handle.id, { fromStep });
    }
    await advance("1h");
    assert.deepEqual(keys.charge, Array(4).fill(`${handle.id}:charge`));
    assert.equal(new Set(keys.mail).size, 3);
  }
});

test("a retry from a wait does not keep a charge that its timeout has refunded", async (t) => {
  const { handle, advance, client } = await startTask(t, async ({ step }) => {
    await step.run("charge", () => null);
    const approval = await step.waitFor("approval", { timeout: "1s" });
    await step.run(approval ? "ship" : "refund", () => null);
  });
  await advance("1m");
  await assert.rejects(client.tasks.retry(handle.id, { fromStep: "approval" }), /"charge"/u);
});

test("a run without steps does not bring back the keys of the run before it", async (t) => {
  const keys: string[] = [];
  let runs = 0;
  const { handle, advance, client } = await startTask(t, async ({ step }) => {
    if (++runs !== 2) await step.run("charge", ({ idempotencyKey }) => keys.push(idempotencyKey));
  });
  for (let i = 0; i < 3; i++) {
    await advance("1s");
    if (i < 2) await client.tasks.retry(handle.id);
  }
  assert.equal(new Set(keys).size, 2);
});
