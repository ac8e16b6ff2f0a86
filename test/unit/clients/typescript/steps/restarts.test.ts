/** A retry that repeats steps leaves an order shipped and paid, or refunded. */
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import {
  defineTask,
  FailTask,
  type HandlerContext,
  RetryTask,
  type StepContext,
} from "../../../../../src/clients/typescript/index.ts";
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
    await client.tasks.retry(handle.id, { repeat: true, ...options });
    await advance("1m");
    return [...effects.values()].join();
  }
  return { retry, shipments, handle, advance, client };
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

test("a repeated retry does not charge and ship a second time", async (t) => {
  const { retry } = await startOrder(t, "refund");
  const restart = { fromStep: "charge", compensated: true, repeat: false };
  assert.equal(await retry(restart), "charge,refund,charge,ship");
  for (const options of [{}, restart, { force: true }])
    await assert.rejects(retry({ ...options, repeat: false }), { ...refused, field: "repeat" });
});

test("a retry that is repeated while the order is in progress does not charge again", async (t) => {
  const { retry, handle, advance, client } = await startOrder(t, "refund");
  await client.tasks.retry(handle.id, { fromStep: "charge", compensated: true });
  await advance("500ms");
  assert.equal((await handle.get()).step, "pack");
  for (const force of [false, true])
    await assert.rejects(retry({ fromStep: "charge", force, compensated: true, repeat: false }), {
      field: "repeat",
    });
  assert.equal(await retry({ fromStep: "pack", repeat: false }), "charge,refund,charge,ship");
});

test("a retry from the first step does not repeat a charge that was not refunded", async (t) => {
  const { retry } = await startOrder(t, "throw");
  await assert.rejects(retry({ fromStep: "open", repeat: false }), /"charge" could take effect/u);
  assert.equal(await retry({ fromStep: "ship", repeat: false }), "charge,ship");
});

test("the log names the steps that a retry has dropped", async (t) => {
  const { retry, handle, client } = await startOrder(t, "refund");
  await retry({ fromStep: "charge" });
  const { lines } = await client.tasks.getLog(handle.id);
  assert.deepEqual(
    lines.map(({ text }) => text.replace(/ at \d{4}-\S+Z$/u, "")),
    [
      'retried from the step "charge"; dropped steps: 4',
      'dropped the step "charge": completed',
      'dropped the step "pack": completed',
      'dropped the step "ship": failed',
      'dropped the step "refund": completed',
    ],
  );
});

for (const delaySeconds of [0, 30]) {
  test(`the history has each failed attempt of a step once, with a delay of ${delaySeconds} s`, async (t) => {
    const charge = ({ attempt }: StepContext) =>
      Promise.reject(new RetryTask(`timeout ${attempt}`, { delaySeconds }));
    const { handle, advance } = await startTask(t, ({ step }) =>
      step.run("charge", charge, { maxAttempts: 3 }),
    );
    await advance("5m");
    const errors = (await handle.get()).attemptHistory.map(({ error }) => error);
    assert.deepEqual(errors, ["timeout 1", "timeout 2", "timeout 3"]);
  });
}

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
      await client.tasks.retry(handle.id, { fromStep, repeat: true });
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
  await assert.rejects(
    client.tasks.retry(handle.id, { fromStep: "approval", repeat: true }),
    /"charge"/u,
  );
});

test("a run without steps does not bring back the keys of the run before it", async (t) => {
  const keys: string[] = [];
  let runs = 0;
  const { handle, advance, client } = await startTask(t, async ({ step }) => {
    if (++runs !== 2) await step.run("charge", ({ idempotencyKey }) => keys.push(idempotencyKey));
  });
  for (let i = 0; i < 3; i++) {
    await advance("1s");
    if (i < 2) await client.tasks.retry(handle.id, { repeat: true });
  }
  assert.equal(new Set(keys).size, 2);
});

type Step = HandlerContext["step"];
const refused = { code: "precondition_failed" };
const succeed = () => null;
const fail = (): never => failWith("down");
const failWith = (message: string): never => {
  throw new FailTask(message);
};
const childOf = (name: string, handler: (step: Step) => Promise<unknown>) =>
  defineTask({ name, handler: (_: object, { step }) => handler(step) });

async function refundOnError(
  step: Pick<Step, "cleanup">,
  work: Promise<unknown>,
  refund: () => unknown = succeed,
) {
  try {
    await work;
  } catch (error) {
    await step.cleanup.run("refund", refund);
    throw error;
  }
}

for (const packing of ["0s", "20s"] as const) {
  test(`a child that fails unseen, after ${packing}, is not retried once its parent has refunded`, async (t) => {
    const ship = childOf("ship", async (step) => {
      await step.sleep("pack", packing);
      await step.run("ship", fail);
    });
    const { handle, advance, client } = await startTask(
      t,
      async ({ step }) => {
        const shipped = step.invoke(ship, {}, { name: "ship" });
        shipped.catch(succeed);
        await step.sleep("deadline", "5s");
        await step.cleanup.run("refund", succeed);
        fail();
      },
      { others: [ship] },
    );
    await advance("1m");
    const { childId = "" } = await client.tasks.getStep(handle.id, "ship");
    await assert.rejects(client.tasks.retry(childId), refused);
  });
}

test("a retry continues no task of a tree in which a child has refunded", async (t) => {
  const pay = childOf("pay", (step) => refundOnError(step, step.run("invoice", fail)));
  const ship = childOf("ship", (step) => step.run("ship", fail));
  const { handle, advance, client } = await startTask(
    t,
    async ({ step }) => {
      await step.run("charge", succeed);
      await Promise.all([pay, ship].map((child) => step.invoke(child, {}, { name: child.name })));
    },
    { others: [pay, ship] },
  );
  await advance("1m");
  const { childId = "" } = await client.tasks.getStep(handle.id, "pay");
  await assert.rejects(client.tasks.retry(handle.id), refused);
  await assert.rejects(client.tasks.retry(handle.id, { fromStep: "pay" }), refused);
  await assert.rejects(client.tasks.retry(childId, { fromStep: "invoice" }), refused);
  await assert.rejects(client.tasks.retry(handle.id, { fromStep: "charge" }), { field: "repeat" });
  await client.tasks.retry(handle.id, { fromStep: "charge", repeat: true });
});

test("a retry from a failed child does not repeat that child's charge", async (t) => {
  const keys = new Set<string>();
  const pay = childOf("pay", async (step) => {
    await step.run("charge", ({ idempotencyKey }) => keys.add(idempotencyKey).size);
    await step.run("invoice", fail);
  });
  const { handle, advance, client } = await startTask(
    t,
    ({ step }) => step.invoke(pay, {}, { name: "pay" }),
    { others: [pay] },
  );
  await advance("1m");
  await assert.rejects(client.tasks.retry(handle.id, { fromStep: "pay" }), refused);
  await client.tasks.retry(handle.id);
  await advance("1m");
  assert.equal(keys.size, 1);
  await client.tasks.retry(handle.id, { fromStep: "pay", repeat: true });
  await advance("1m");
  assert.equal(keys.size, 2);
});

test("nor does it if the child has acted on its failure without a refund", async (t) => {
  const pay = childOf("pay", async (step) => {
    await step.run("charge", succeed);
    await step.run("ship", fail).finally(() => step.run("alert", succeed));
  });
  const { handle, advance, client } = await startTask(
    t,
    ({ step }) => step.invoke(pay, {}, { name: "pay" }),
    { others: [pay] },
  );
  await advance("1m");
  await assert.rejects(client.tasks.retry(handle.id, { fromStep: "pay" }), { field: "repeat" });
});

test("a cleanup step that only alerts does not permit a second charge", async (t) => {
  const { effects, call, repair } = brokenSaga();
  const { handle, advance, client } = await startTask(
    t,
    async ({ step }) => {
      await step.run("charge", () => effects.push("charge"));
      await step.run("ship", call("ship"));
    },
    { config: { onFailure: (_, { step }) => step.run("alert", succeed) } },
  );
  await advance("1m");
  repair();
  for (const force of [false, true]) {
    const expected = { field: "compensated", message: /"charge".*"alert"/u };
    await assert.rejects(client.tasks.retry(handle.id, { fromStep: "charge", force }), expected);
  }
  await assert.rejects(client.tasks.retry(handle.id, { compensated: true }), /requires fromStep/u);
  await client.tasks.retry(handle.id, { force: true });
  await advance("1m");
  assert.deepEqual(effects, ["charge", "ship"]);
});

test("nor does a hook give a new key to a charge that has timed out", async (t) => {
  const { handle, advance, client } = await startTask(t, ({ step }) => step.run("charge", fail), {
    config: { onFailure: succeed },
  });
  await advance("1m");
  await assert.rejects(client.tasks.retry(handle.id, { fromStep: "charge" }), {
    field: "compensated",
  });
});

test("a refund in an ordinary step is named, and can be confirmed", async (t) => {
  const { handle, advance, client } = await startTask(t, async ({ step }) => {
    await step.run("charge", succeed);
    await step.run("ship", fail).finally(async () => {
      await step.run("refund", succeed);
      await step.run("mail", fail).catch(() => step.run("alert", succeed));
    });
  });
  await advance("1m");
  await assert.rejects(client.tasks.retry(handle.id), /with the steps "refund", "alert"/u);
  await client.tasks.retry(handle.id, { fromStep: "charge", compensated: true });
});

test("a cleanup that was cut short cannot be confirmed as a compensation", async (t) => {
  const { handle, advance, client } = await startTask(t, async ({ step }) => {
    await step.run("charge", succeed);
    await refundOnError(
      step,
      step.run("ship", fail).finally(() => step.cleanup.run("release", succeed)),
      fail,
    );
  });
  await advance("1m");
  await client.queues.pause("job");
  await client.tasks.retry(handle.id);
  await handle.cancel({ force: true });
  await assert.rejects(client.tasks.retry(handle.id, { fromStep: "charge", compensated: true }), {
    field: "repeat",
  });
});

test("a refund in a finished round of a loop is remembered", async (t) => {
  const { handle, advance, client } = await startTask(t, async ({ step }) => {
    await step.run("charge", succeed);
    await step.loop("rounds", 0, async (_, round) => {
      await refundOnError(round.step, round.step.run("ship", fail)).catch(succeed);
      return round.done(null);
    });
  });
  await advance("1m");
  await assert.rejects(
    client.tasks.retry(handle.id, { fromStep: "rounds", repeat: true }),
    refused,
  );
});

test("a retry from a step does not drop a refund that is still owed", async (t) => {
  const { handle, advance, client } = await startTask(t, async ({ step }) => {
    await step.run("charge", succeed);
    await refundOnError(step, step.run("ship", fail), fail);
  });
  await advance("1m");
  await assert.rejects(
    client.tasks.retry(handle.id, { fromStep: "charge" }),
    /"refund" has failed/u,
  );
});

/** Returns a saga whose shipment and refund fail until `repair` is called. */
function brokenSaga() {
  const effects: string[] = [];
  let isDown = true;
  const call = (name: string) => () => (isDown ? failWith(`${name} is down`) : effects.push(name));
  async function saga(step: Step) {
    await step.run("charge", () => effects.push("charge"));
    await refundOnError(step, step.run("ship", call("ship")), call("refund"));
  }
  const repair = () => {
    isDown = false;
  };
  return { effects, saga, call, repair };
}

test("a child's failed refund is finished, not dropped, after its parent has compensated", async (t) => {
  const { effects, saga, repair } = brokenSaga();
  const pay = childOf("pay", saga);
  const { handle, advance, client } = await startTask(
    t,
    ({ step }) => refundOnError(step, step.invoke(pay, {}, { name: "pay" })),
    { others: [pay] },
  );
  await advance("1m");
  await assert.rejects(client.tasks.retry(handle.id, { fromStep: "pay" }), { field: "repeat" });
  const { childId = "" } = await client.tasks.getStep(handle.id, "pay");
  for (const refund of ["failed", "completed"]) {
    await client.tasks.retry(childId);
    await advance("1m");
    assert.equal((await client.tasks.get(childId)).state, "failed");
    assert.equal((await client.tasks.getStep(childId, "refund")).state, refund);
    repair();
  }
  assert.deepEqual(effects, ["charge", "refund"]);
  await assert.rejects(client.tasks.retry(childId), refused);
  assert.equal((await handle.get()).state, "failed");
});

for (const hook of ["succeeded", "failed"]) {
  test(`a retry finishes a failed refund after the task's hook has ${hook}`, async (t) => {
    const { effects, saga, call, repair } = brokenSaga();
    const alert = hook === "failed" ? call("alert") : succeed;
    const { handle, advance, client } = await startTask(t, ({ step }) => saga(step), {
      config: { onFailure: (_, { step }) => step.run("alert", alert) },
    });
    await advance("1m");
    repair();
    await client.tasks.retry(handle.id, { fromStep: "refund", repeat: true });
    await advance("1m");
    assert.equal((await handle.get()).error, "ship is down");
    await assert.rejects(client.tasks.retry(handle.id), /with the steps? .*"refund"/u);
    await client.tasks.retry(handle.id, { fromStep: "charge", compensated: true });
    await advance("1m");
    assert.equal(effects.filter((one) => one !== "alert").join(), "charge,refund,charge,ship");
  });
}

test("a retry of its cleanup does not complete a task whose hook has refunded", async (t) => {
  const { effects, call, repair } = brokenSaga();
  const { handle, advance, client } = await startTask(
    t,
    ({ step }) =>
      step.run("charge", succeed).finally(() => step.cleanup.run("unlock", call("unlock"))),
    { config: { onFailure: (_, { step }) => step.run("refund", () => effects.push("refund")) } },
  );
  await advance("1m");
  repair();
  await client.tasks.retry(handle.id, { fromStep: "unlock", repeat: true });
  await advance("1m");
  assert.deepEqual([(await handle.get()).state, ...effects], ["failed", "refund", "unlock"]);
});

for (const cause of ["failure", "timeout"]) {
  test(`finishing a child's refund after a ${cause} does not continue its sibling`, async (t) => {
    const { effects, saga, call, repair } = brokenSaga();
    async function unapproved(step: Step) {
      await step.run("charge", () => effects.push("charge"));
      await refundOnError(
        step,
        step.waitFor("approval", { timeout: "1s" }).then(fail),
        call("refund"),
      );
    }
    const others = [
      childOf("pay", cause === "failure" ? saga : unapproved),
      childOf("send", (step) => step.run("send", call("send"))),
    ];
    const { handle, advance, client } = await startTask(
      t,
      ({ step }) =>
        Promise.all(others.map((child) => step.invoke(child, {}, { name: child.name }))),
      { others },
    );
    await advance("1m");
    repair();
    await assert.rejects(client.tasks.retry(handle.id), /retry that child, such as [\da-f-]{36}/u);
    const { childId = "" } = await client.tasks.getStep(handle.id, "pay");
    await client.tasks.retry(childId);
    await advance("1m");
    await assert.rejects(client.tasks.retry(handle.id), refused);
    assert.deepEqual(effects, ["charge", "refund"]);
  });
}

test("a restarted order that is canceled before it starts is not refunded again", async (t) => {
  let refunds = 0;
  const { handle, advance, client } = await startTask(t, ({ step }) =>
    refundOnError(step, step.run("charge", fail), () => refunds++),
  );
  await advance("1m");
  await client.queues.pause("job");
  await client.tasks.retry(handle.id, { fromStep: "charge", compensated: true });
  await handle.cancel();
  await client.queues.resume("job");
  await advance("1m");
  assert.deepEqual([(await handle.get()).state, refunds], ["canceled", 1]);
});

test("a step that has completed beside the failed one keeps its key", async (t) => {
  const keys = new Set<string>();
  const { handle, advance, client } = await startTask(t, ({ step }) =>
    Promise.all([
      step.run("mail", fail),
      step.run("charge", ({ idempotencyKey }) => keys.add(idempotencyKey).size),
    ]),
  );
  await advance("1m");
  await client.tasks.retry(handle.id, { fromStep: "mail", repeat: true });
  await advance("1m");
  assert.equal(keys.size, 1);
});

test("a task whose step has used up its attempts is logged as failed, once and with the step", async (t) => {
  const lines: string[] = [];
  const log = ({ step, attempt }: { step?: string; attempt?: number }, text: string) =>
    void lines.push(`${text} (${step}, ${attempt})`);
  const logger = { debug: succeed, info: succeed, warn: log, error: log, child: () => logger };
  const charge = () => Promise.reject(new Error("down"));
  const setup = { options: { maxAttempts: 3 }, logger };
  const { advance } = await startTask(t, ({ step }) => step.run("charge", charge), setup);
  await advance("1m");
  assert.deepEqual(lines, [
    ...[1, 2, 3].map((n) => `attempt ${n} of the step "charge" failed: down (charge, ${n})`),
    "task failed: down (charge, undefined)",
  ]);
});
