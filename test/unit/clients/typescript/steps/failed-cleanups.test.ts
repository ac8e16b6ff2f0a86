/**
 * Crosses the shapes of a compensation with the ways in which it can fail. A failed cleanup step always fails its
 * task, and an operator who follows the errors finishes it: each undo takes effect once, and nothing ships.
 */
import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import {
  defineTask,
  FailTask,
  type HandlerContext,
  PostponeTask,
  type QuorumQError,
} from "../../../../../src/clients/typescript/index.ts";
import { createTestServer } from "../../../../../src/testing/index.ts";
import { gate, startTask } from "./harness.ts";

type Step = HandlerContext["step"];
type Action = () => Promise<unknown>;
type Actions = Record<"work" | "wait" | "refund" | "unlock", Action>;

const shapes = {
  sequence: ({ work, refund, unlock }) => work().finally(() => refund().then(unlock)),
  finally: ({ work, refund, unlock }) => work().finally(refund).finally(unlock),
  all: ({ work, refund, unlock }) => work().finally(() => Promise.all([refund(), unlock()])),
  branches: ({ work, wait, refund, unlock }) =>
    Promise.all([work().finally(unlock), wait().finally(refund)]),
  "finally in a branch": ({ work, wait, refund, unlock }) =>
    Promise.all([work(), wait().finally(refund).finally(unlock)]),
  "finally around branches": ({ work, wait, refund, unlock }) =>
    Promise.all([work(), wait().finally(refund)]).finally(unlock),
} satisfies Record<string, (actions: Actions) => Promise<unknown>>;

const orders = (Object.keys(shapes) as (keyof typeof shapes)[]).flatMap((shape) =>
  ["failure", "cancel"].flatMap((cause) =>
    ["refund", "unlock", "refund unlock"].flatMap((down) =>
      ["refund", "unlock"].map((slow) => ({ shape, cause, down, slow })),
    ),
  ),
);
type Order = (typeof orders)[number];

for (const [parkedExecutions, hasHooks] of [
  [0, true],
  [100, false],
] as const) {
  test(`a failed cleanup can be finished (${parkedExecutions} parked, hooks: ${hasHooks})`, async (t) => {
    const effects = orders.map((): string[] => []);
    let isDown = true;
    const hook = (i: number, { step }: HandlerContext) =>
      step.run("alert", () => effects[i]?.push("alert"));
    const job = defineTask({
      name: "order",
      options: { maxAttempts: 3, backoffPolicy: "fixed", backoffSeconds: 5 },
      async handler(i: number, { step }: HandlerContext) {
        const { shape, down, slow } = orders[i] as Order;
        const call = (name: string, attempt = 0) => {
          if (name === slow && attempt === 1) throw new Error("busy");
          if (isDown && `ship ${down}`.includes(name)) throw new FailTask(`${name} is down`);
          effects[i]?.push(name);
        };
        const undo = (name: string) => async () =>
          await step.cleanup.run(name, ({ attempt }) => call(name, attempt));
        await step.run("charge", () => call("charge"));
        await shapes[shape]({
          work: () => step.sleep("pack", "1m").then(() => step.run("ship", () => call("ship"))),
          wait: () => step.waitFor("delivered"),
          refund: undo("refund"),
          unlock: undo("unlock"),
        });
      },
      ...(hasHooks && { onCancel: hook, onFailure: hook }),
    });
    const { client, advance, close } = await createTestServer();
    t.after(close);
    await client.createWorker({ tasks: [job], concurrency: 100, parkedExecutions }).start();
    const handles = await Promise.all(orders.map((_, i) => client.tasks.enqueue(job, i)));
    await advance("1s");
    for (const [i, handle] of handles.entries())
      if (orders[i]?.cause === "cancel") await handle.cancel();
    await advance("10m");
    for (const [i, handle] of handles.entries())
      assert.equal((await handle.get()).state, "failed", JSON.stringify(orders[i]));

    isDown = false;
    for (let round = 0; round < 2; round++) {
      for (const { id } of handles)
        await client.tasks.retry(id).catch(({ code, message }: QuorumQError) => {
          assert.equal(code, "precondition_failed");
          const fromStep = /has failed in the steps? "(\w+)"/u.exec(message)?.[1];
          return fromStep ? client.tasks.retry(id, { fromStep, repeat: true }) : undefined;
        });
      await advance("10m");
    }
    const expected = `${hasHooks ? "alert," : ""}charge,refund,unlock`;
    const outcomes = orders.map((order, i) => ({ ...order, effects: effects[i]?.sort().join() }));
    assert.deepEqual(
      outcomes.filter((one) => one.effects !== expected),
      [],
    );
  });
}

const fail = () => Promise.reject(new FailTask("down"));
const succeed = () => undefined;

/** Returns a saga whose refund fails until `repair` is called, and is followed by an unlock. */
function brokenSaga(refundsInChild = false) {
  const effects: string[] = [];
  let isDown = true;
  const refund = () => (isDown ? fail() : effects.push("refund"));
  const child = defineTask({
    name: "refund",
    handler: (_: object, { step }: HandlerContext) => step.run("refund", refund),
  });
  async function saga({ step }: HandlerContext) {
    await step.run("charge", () => effects.push("charge"));
    await step
      .run("ship", () => (isDown ? fail() : effects.push("ship")))
      .finally(() =>
        refundsInChild
          ? step.cleanup.invoke(child, {}, { name: "refund" })
          : step.cleanup.run("refund", refund),
      )
      .finally(() => step.cleanup.run("unlock", () => effects.push("unlock")));
  }
  const repair = () => {
    isDown = false;
  };
  return { effects, saga, child, repair };
}

test("a retry from a failed cleanup child runs that child again", async (t) => {
  const { effects, saga, child, repair } = brokenSaga(true);
  const { handle, advance, client } = await startTask(t, saga, { others: [child] });
  await advance("1m");
  repair();
  const restart = client.tasks.retry(handle.id, { fromStep: "charge", repeat: true });
  await assert.rejects(restart, /"refund" has failed: retry from that step/u);
  await client.tasks.retry(handle.id, { fromStep: "refund", repeat: true });
  await advance("1m");
  assert.deepEqual(effects, ["charge", "unlock", "refund"]);
});

for (const isChild of [false, true]) {
  test(`a refund stays owed if its retry is canceled (in a child: ${isChild})`, async (t) => {
    const { effects, saga, repair } = brokenSaga();
    const pay = defineTask({ name: "pay", handler: (_: object, context) => saga(context) });
    const parent = ({ step }: HandlerContext) =>
      step.invoke(pay, {}, { name: "pay" }).catch(succeed);
    const { handle, advance, client } = await startTask(t, isChild ? parent : saga, {
      others: [pay],
    });
    await advance("1m");
    const id = isChild ? String((await client.tasks.getStep(handle.id, "pay")).childId) : handle.id;
    const queue = isChild ? "pay" : "job";
    await assert.rejects(client.tasks.retry(id), /cleanup has failed in the step "refund"/u);
    await client.queues.pause(queue);
    await client.tasks.retry(id, { fromStep: "refund", repeat: true });
    await client.tasks.cancel(id, { force: true });
    await assert.rejects(client.tasks.retry(id, { fromStep: "charge", compensated: true }));
    repair();
    await client.queues.resume(queue);
    await client.tasks.retry(id);
    await advance("1m");
    assert.deepEqual(effects, ["charge", "unlock", "refund"]);
  });
}

test("a retried refund runs once, although its task is edited and retried again meanwhile", async (t) => {
  const { effects, saga, repair } = brokenSaga();
  const { handle, advance, client } = await startTask(t, saga);
  await advance("1m");
  repair();
  await client.queues.pause("job");
  await client.tasks.retry(handle.id, { fromStep: "refund", repeat: true });
  await client.tasks.update(handle.id, { payload: { note: 1 } });
  await assert.rejects(client.tasks.retry(handle.id, { fromStep: "refund", repeat: true }), {
    code: "precondition_failed",
  });
  await client.queues.resume("job");
  await advance("1m");
  await assert.rejects(client.tasks.retry(handle.id, { fromStep: "refund", repeat: true }), {
    code: "precondition_failed",
  });
  await advance("1m");
  assert.deepEqual(effects, ["charge", "unlock", "refund"]);
});

const withFallback = ({ cleanup }: Step) =>
  cleanup.run("refund", fail).catch(() => cleanup.run("credit", succeed));

for (const [cause, handler] of Object.entries<(step: Step) => Promise<unknown>>({
  failure: (step) => step.run("ship", fail).finally(() => withFallback(step)),
  cancel: (step) =>
    Promise.all([step.waitFor("a"), step.waitFor("b").finally(() => withFallback(step))]),
})) {
  test(`a refund that a credit has replaced is not retried unconfirmed (after a ${cause})`, async (t) => {
    const { handle, advance, client } = await startTask(t, ({ step }) => handler(step));
    await advance("1m");
    if (cause === "cancel") await handle.cancel();
    await advance("1m");
    await assert.rejects(client.tasks.retry(handle.id), { code: "precondition_failed" });
    for (const compensated of [false, true])
      await assert.rejects(client.tasks.retry(handle.id, { fromStep: "refund", compensated }), {
        field: "repeat",
        message: /"refund" failed, with the step "credit"/u,
      });
    assert.equal((await handle.get()).state, "failed");
  });
}

test("a refund can be retried after its fallback has failed too, and no flag ships instead", async (t) => {
  const effects: string[] = [];
  let isDown = true;
  const call = (name: string) => () => (isDown ? fail() : effects.push(name));
  const { handle, advance, client } = await startTask(t, async ({ step }) => {
    await step.run("charge", () => effects.push("charge"));
    const credit = () => step.cleanup.run("credit", fail);
    const undo = () => step.cleanup.run("refund", call("refund")).catch(credit);
    await step.run("ship", call("ship")).finally(undo);
  });
  const retry = (flags: object) => client.tasks.retry(handle.id, { fromStep: "refund", ...flags });
  await advance("1m");
  isDown = false;
  await assert.rejects(retry({}), { field: "repeat" });
  await assert.rejects(retry({ repeat: true, force: true }), /instead of the cleanup/u);
  await retry({ repeat: true });
  await advance("1m");
  await assert.rejects(retry({ repeat: true }), /nothing to repeat/u);
  await assert.rejects(retry({ repeat: true, force: true }), /instead of the cleanup/u);
  await assert.rejects(client.tasks.retry(handle.id), /may need no retry/u);
  assert.deepEqual([(await handle.get()).state, effects], ["failed", ["charge", "refund"]]);
});

test("a retry of a refund does not run the child that has failed as its fallback", async (t) => {
  const effects: string[] = [];
  let isDown = true;
  const call = (name: string) => () => (isDown ? fail() : effects.push(name));
  const credit = defineTask({ name: "credit", handler: (_: object) => call("credit")() });
  const handler = ({ step }: HandlerContext) => {
    const fallback = () => step.cleanup.invoke(credit, {}, { name: "credit" });
    const undo = () => step.cleanup.run("refund", call("refund")).catch(fallback);
    return step.run("ship", fail).finally(undo);
  };
  const { handle, advance, client } = await startTask(t, handler, { others: [credit] });
  await advance("1m");
  isDown = false;
  await client.tasks.retry(handle.id, { fromStep: "refund", repeat: true });
  await advance("1m");
  assert.deepEqual(effects, ["refund"]);
});

test("finishing the cleanup of a shipped order does not cancel it", async (t) => {
  const effects: string[] = [];
  let isDown = true;
  const job = defineTask({
    name: "order",
    handler: (_: object, { step }: HandlerContext) =>
      step
        .run("ship", () => effects.push("ship"))
        .finally(() => step.cleanup.run("unlock", () => (isDown ? fail() : effects.push("unlock"))))
        .finally(() => step.cleanup.run("close", succeed)),
    onCancel: () => void effects.push("refund"),
  });
  const { client, advance, close } = await createTestServer({ tasks: [job] });
  t.after(close);
  const handle = await client.tasks.enqueue(job, {});
  await advance("1m");
  const { failureReason } = await handle.get();
  isDown = false;
  await client.tasks.retry(handle.id, { fromStep: "unlock", repeat: true });
  await advance("1m");
  const task = await handle.get();
  assert.match(String(task.error), /a retry has finished/u);
  assert.deepEqual(
    [task.state, task.failureReason, effects],
    ["failed", failureReason, ["ship", "unlock"]],
  );
});

for (const delay of ["retry", "backoff"]) {
  test(`an order that an error outside steps has refunded is not shipped after a ${delay}`, async (t) => {
    const effects: string[] = [];
    let isDown = true;
    const handler = async ({ step }: HandlerContext) => {
      await step.run("charge", () => effects.push("charge"));
      try {
        if (isDown) throw new Error("the address lookup has failed");
        await step.run("ship", () => effects.push("ship"));
      } catch (error) {
        await step.cleanup.run("refund", () => effects.push("refund"));
        await step.cleanup.run("notify", () => {
          if (!isDown) return effects.push("notify");
          isDown = false;
          throw new (delay === "retry" ? FailTask : Error)("down");
        });
        throw error;
      }
    };
    const worker = { parkedExecutions: 0 };
    const { handle, advance, client } = await startTask(t, handler, { worker });
    await advance("1m");
    if (delay === "retry") await client.tasks.retry(handle.id);
    await advance("1m");
    assert.deepEqual(effects, ["charge", "refund", "notify"]);
  });
}

test("a retry of a completed task's failed cleanup is not advised to start over", async (t) => {
  const { handle, client } = await startTask(t, ({ step }) =>
    step.cleanup.run("unlock", fail).catch(succeed),
  );
  await handle.result();
  const retry = client.tasks.retry(handle.id, { fromStep: "unlock", repeat: true });
  await assert.rejects(retry, /in a new task/u);
});

const cancels: [string, string, (step: Step) => Promise<unknown>][] = [
  [
    "a fallback long before it",
    "canceled",
    (step) =>
      Promise.all([withFallback(step), step.cleanup.sleep("pause", "1s")]).then(() =>
        step.waitFor("a"),
      ),
  ],
  [
    "a fallback after a race",
    "canceled",
    (step) =>
      Promise.race([step.waitFor("a"), step.waitFor("b")]).finally(() => withFallback(step)),
  ],
  [
    "a refund that fails while the handler works outside steps",
    "failed",
    (step) => {
      const [first, second] = [step.waitFor("a"), step.waitFor("b")];
      const branch = second.finally(() => step.cleanup.run("refund", fail));
      return Promise.all([first, branch]).finally(() => branch.catch(succeed));
    },
  ],
];

for (const [name, state, handler] of cancels) {
  test(`a cancel with ${name} leaves the task ${state}`, async (t) => {
    const worker = { parkedExecutions: 0 };
    const { handle, advance } = await startTask(t, ({ step }) => handler(step), { worker });
    await advance("1m");
    await handle.cancel();
    await advance("1m");
    assert.equal((await handle.get()).state, state);
  });
}

const flaws: Record<string, (step: Step, isBroken: boolean) => unknown> = {
  "an error outside steps": (_, isBroken) => isBroken && Promise.reject(new Error("reset")),
  FailTask: (_, isBroken) => isBroken && Promise.reject(new FailTask("no")),
  "an invalid call": (step, isBroken) => step.cleanup.run(isBroken ? "" : "look", succeed),
  "a state that is too large": (step, isBroken) =>
    step.cleanup.loop("undo", "", (_, { done }) => (isBroken ? "x".repeat(2 ** 21) : done(0))),
};

for (const [name, flaw] of Object.entries(flaws)) {
  for (const parkedExecutions of [0, 100]) {
    test(`a cleanup that ${name} cuts short fails its task, and a retry finishes it (${parkedExecutions} parked)`, async (t) => {
      const effects: string[] = [];
      let isBroken = true;
      const handler = async ({ step }: HandlerContext) => {
        await step.run("charge", () => effects.push("charge"));
        await step.sleep("z", "1h").catch(async (cause) => {
          await flaw(step, isBroken);
          await step.cleanup.run("refund", () => effects.push("refund"));
          throw new Error("the order has failed", { cause });
        });
        await step.run("ship", () => effects.push("ship"));
      };
      const onCancel = (_: unknown, { step }: HandlerContext) =>
        step.run("alert", () => effects.push("alert"));
      const { handle, advance, client } = await startTask(t, handler, {
        worker: { parkedExecutions },
        config: { onCancel },
      });
      await advance("1m");
      await handle.cancel();
      await advance("1m");
      const { state, error = "" } = await handle.get();
      assert.equal(state, "failed");
      assert.match(error, /the cleanup may be incomplete/u);
      isBroken = false;
      await client.tasks.retry(handle.id);
      await advance("2h");
      assert.equal((await handle.get()).state, "canceled");
      assert.deepEqual(effects, ["charge", "alert", "refund"]);
    });
  }
}

test("a cleanup that postpones its task continues later", async (t) => {
  const effects: string[] = [];
  const handler = ({ step }: HandlerContext) =>
    step.sleep("z", "1h").finally(async () => {
      if (effects.push("look") === 1) throw new PostponeTask("busy", { delaySeconds: 5 });
      await step.cleanup.run("refund", () => effects.push("refund"));
    });
  const { handle, advance } = await startTask(t, handler);
  await advance("1m");
  await handle.cancel();
  await advance("1m");
  assert.deepEqual([(await handle.get()).state, effects], ["canceled", ["look", "look", "refund"]]);
});

test("a cancel that arrives after a temporary error gets its compensation", async (t) => {
  const effects: string[] = [];
  const [failed, canceled] = [gate(), gate()];
  const handler = async ({ step }: HandlerContext) => {
    await step.run("charge", () => effects.push("charge"));
    if (effects.push("query") === 2) {
      failed.open();
      await canceled.opened;
      throw new Error("connection reset");
    }
    await step
      .run("ship", () => effects.push("ship"))
      .catch(async (error) => {
        await step.cleanup.run("refund", () => effects.push("refund"));
        throw error;
      });
  };
  const { handle, advance } = await startTask(t, handler, { options: { backoffSeconds: 600 } });
  await failed.opened;
  await handle.cancel();
  canceled.open();
  await advance("1m");
  assert.deepEqual([(await handle.get()).state, effects.at(-1)], ["canceled", "refund"]);
});

test("no refusal advises the retry of a shipment that was refunded", async (t) => {
  const { handle, advance, client } = await startTask(t, async ({ step }) => {
    await step.run("charge", succeed);
    await step.cleanup.run("ship", fail).catch(async (error) => {
      await step.cleanup.run("refund", succeed);
      throw error;
    });
  });
  await advance("1m");
  const retry = (flags: object) => client.tasks.retry(handle.id, flags);
  for (const flags of [{}, { fromStep: "charge", compensated: true }])
    await assert.rejects(retry(flags), /unless a later step .* or undone the work/u);
  await assert.rejects(
    retry({ fromStep: "ship" }),
    /"refund": if that has undone the work .* do not retry, which could ship a refunded order/u,
  );
});

/** Starts an order whose shipment cannot be undone, and fails until `repair` is called. */
async function failShipment(t: TestContext, hook: Hook, wrapsError = false) {
  const effects: string[] = [];
  const call = (name: string) => () => void effects.push(name);
  let isDown = true;
  const handler = async ({ step }: HandlerContext) => {
    await step.run("charge", call("charge"));
    await step.run("coupon", fail).catch(succeed);
    await step.cleanup
      .run("ship", () => (isDown ? fail() : call("ship")()))
      .catch((error) => Promise.reject(wrapsError ? new FailTask("not shipped") : error));
    await step.run("mail", call("mail"));
  };
  const onFailure = (_: unknown, { step }: HandlerContext) => hook(step, call);
  const started = await startTask(t, handler, { config: { onFailure } });
  await started.advance("1m");
  isDown = false;
  return { ...started, effects };
}

type Hook = (step: Step, call: (name: string) => () => void) => unknown;

for (const [name, hook] of Object.entries<Hook>({
  "in a step": (step, call) => step.run("refund", call("refund")),
  "without a step": (_, call) => call("refund")(),
})) {
  for (const wrapsError of [false, true]) {
    test(`no retry ships what onFailure has refunded ${name} (own error: ${wrapsError})`, async (t) => {
      const { handle, advance, client, effects } = await failShipment(t, hook, wrapsError);
      await assert.rejects(client.tasks.retry(handle.id), /"ship": unless a later step or a hook/u);
      await assert.rejects(client.tasks.retry(handle.id, { fromStep: "ship" }), {
        field: "repeat",
      });
      await client.queues.retry("job");
      await advance("1m");
      assert.deepEqual([(await handle.get()).state, effects], ["failed", ["charge", "refund"]]);
    });
  }
}

test("force completes a shipment whose failure onFailure has only reported", async (t) => {
  const { handle, advance, client, effects } = await failShipment(t, (_, call) => call("alert")());
  await client.tasks.retry(handle.id, { force: true });
  await advance("1m");
  await handle.result();
  assert.deepEqual(effects, ["charge", "alert", "ship", "mail"]);
});

test("no retry ships what onFailure has refunded after another branch has failed", async (t) => {
  const effects: string[] = [];
  const ship = () =>
    effects.length > 0 ? effects.push("ship") : Promise.reject(new Error("down"));
  const handler = ({ step }: HandlerContext) =>
    Promise.all([step.run("mail", fail), step.cleanup.run("ship", ship)]);
  const onFailure = () => void effects.push("refund");
  const { advance, client } = await startTask(t, handler, { config: { onFailure } });
  await advance("1h");
  await client.queues.retry("job");
  await advance("1h");
  assert.deepEqual(effects, ["refund"]);
});
