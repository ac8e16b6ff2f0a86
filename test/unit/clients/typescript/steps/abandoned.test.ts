/** A cleanup step ends the work that a rejected `Promise.all` has left behind. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import {
  defineTask,
  FailTask,
  type HandlerContext,
  type StepCalls,
} from "../../../../../src/clients/typescript/index.ts";
import { runHandler } from "../../../../../src/testing/index.ts";
import { gate, itemError, realWork, startTask } from "./harness.ts";

const decline = () => Promise.reject(new FailTask("no"));

function shop() {
  const effects: string[] = [];
  const effect = (name: string) => () => void effects.push(name);
  const charge = effect("charge");
  const payment = defineTask({
    name: "payment",
    handler: async (_: object, { step }) => {
      await step.sleep("queue", "1m");
      await step.run("charge", charge);
    },
    onCancel: async (_: object, { step }) => {
      await step.sleep("grace", "5s");
      effects.push("void");
    },
  });
  const flaky = ({ attempt }: { attempt: number }) =>
    attempt === 1 ? Promise.reject(new Error("down")) : charge();
  const branches: Record<string, (step: StepCalls) => Promise<unknown>> = {
    "a later attempt": (step) => step.run("charge", flaky, { backoffSeconds: 60 }),
    "a step after a wait": async (step) => {
      await step.sleep("queue", "1m");
      await step.run("charge", charge);
    },
    "a chained step": (step) => step.sleep("queue", "1m").then(() => step.run("charge", charge)),
    "a step of an inner Promise.all": (step) =>
      Promise.all(new Map([[1, step.run("charge", flaky, { backoffSeconds: 60 })]]).values()),
    "a step of a loop": (step) =>
      step.loop("items", 0, async (_, { step, done }) => {
        await step.sleep("queue", "1m");
        return done(await step.run("charge", charge));
      }),
    "a later child": async (step) => {
      await step.sleep("first", "1m");
      await step.invoke(payment, {});
    },
    "an attempt in a race": (step) =>
      Promise.race([step.run("charge", flaky, { backoffSeconds: 60 }), step.sleep("limit", "1h")]),
    "a later child that nothing awaits": async (step) => {
      await step.sleep("first", "1m");
      await step.invoke(payment, {}).id;
    },
    "a running child": (step) => step.invoke(payment, {}),
  };
  return { effects, effect, payment, branches };
}

const failures: Record<string, (step: StepCalls) => Promise<unknown>> = {
  "a step": (step) => step.sleep("a", "1s").then(() => step.run("reserve", decline)),
  "other code": (step) => step.sleep("a", "1s").then(decline),
};

for (const parkedExecutions of [0, 100])
  for (const [cause, fail] of Object.entries(failures))
    describe(`after an error of ${cause} (${parkedExecutions} parked), no refund is followed by`, () => {
      for (const name of Object.keys(shop().branches))
        test(name, async (t) => {
          const { effects, effect, payment, branches } = shop();
          const handler = async ({ step }: HandlerContext) => {
            try {
              return await Promise.all([branches[name]?.(step), fail(step)]);
            } catch {
              await step.cleanup.run("refund", effect("refund"));
              await step.sleep("cool off", "1h");
              await step.run("notify", effect("notify"));
              return "refunded";
            }
          };
          const { advance, handle } = await startTask(t, handler, {
            others: [payment],
            worker: { parkedExecutions, concurrency: 1 },
          });
          await advance("2h");
          assert.equal(await handle.result(), "refunded");
          const voided = name === "a running child" ? ["void"] : [];
          assert.deepEqual(effects, [...voided, "refund", "notify"]);
        });
    });

test("a refund after a cancel waits for the cleanup of a parallel child", async (t) => {
  const { effects, effect, payment } = shop();
  const handler = ({ step }: HandlerContext) =>
    Promise.all([step.invoke(payment, {}), step.waitFor("approval")]).finally(() =>
      step.cleanup.run("refund", effect("refund")),
    );
  const { advance, drain, handle } = await startTask(t, handler, { others: [payment] });
  await drain();
  await handle.cancel();
  await advance("1h");
  assert.deepEqual([(await handle.get()).state, ...effects], ["canceled", "void", "refund"]);
});

test("a running attempt counts, and its branch gets `canceled` next and compensates", async (t) => {
  const { effects, effect } = shop();
  const caught = gate();
  const handler = async ({ step }: HandlerContext) => {
    const buy = async () => {
      await step.run("charge", () => caught.opened.then(realWork).then(effect("charge")));
      await step.run("ship", effect("ship")).catch(async (error) => {
        await step.cleanup.run("unpack", effect(`unpack ${error.code}`));
      });
    };
    await Promise.all([buy(), step.run("reserve", decline)]).catch(() => {
      caught.open();
      return step.cleanup.run("refund", effect("refund"));
    });
  };
  const { handle, client } = await startTask(t, handler);
  await handle.result();
  assert.deepEqual([effects.shift(), effects.sort()], ["charge", ["refund", "unpack canceled"]]);
  assert.match(JSON.stringify(await client.tasks.getLog(handle.id)), /ship.{1,2} is canceled/u);
});

test("a branch that is outside steps at the refund does no further work", async () => {
  const { effects, effect } = shop();
  const refunded = gate();
  const job = defineTask({
    name: "job",
    handler: async (_: object, { step }) => {
      const buy = () => refunded.opened.then(() => step.run("charge", effect("charge")));
      await Promise.all([buy(), decline()]).catch(() =>
        step.cleanup.run("refund", effect("refund")),
      );
      refunded.open();
      await step.run("notify", realWork);
    },
  });
  await runHandler(job, {});
  assert.deepEqual(effects, ["refund"]);
});

test("other orders, and a Promise.all that has not rejected, continue", async (t) => {
  const { effects, effect } = shop();
  const later = (step: StepCalls, name: string) =>
    step.sleep(`before ${name}`, "1m").then(() => step.run(name, effect(name)));
  const { advance, handle } = await startTask(t, async ({ step }) => {
    const order = (id: string) =>
      Promise.all([
        later(step, `charge ${id}`),
        step.run(`reserve ${id}`, id === "a" ? decline : realWork),
      ]).catch(() => step.cleanup.run(`refund ${id}`, effect(`refund ${id}`)));
    const audits = Promise.all([later(step, "audit")]);
    await Promise.all([order("a"), order("b")]);
    await audits;
  });
  await advance("1h");
  await handle.result();
  assert.deepEqual(effects.sort(), ["audit", "charge b", "refund a"]);
});

test("the branches of a later Promise.all without a cleanup continue", async (t) => {
  const { effects, effect, branches } = shop();
  const { advance, handle } = await startTask(t, async ({ step }) => {
    await Promise.all([branches["a later attempt"]?.(step), step.run("reserve", decline)]).catch(
      () => step.cleanup.run("refund", effect("refund")),
    );
    const mail = step.sleep("wait", "1s").then(() => step.run("mail", effect("mail")));
    await Promise.all([mail, step.run("sms", decline)]).catch(() => step.sleep("end", "1m"));
  });
  await advance("1h");
  await handle.result();
  assert.deepEqual(effects, ["refund", "mail"]);
});

test("a worker that stops leaves the refund to the next, without the charge's backoff", async (t) => {
  const { effects, effect, branches } = shop();
  const [caught, stopping] = [gate(), gate()];
  const { drain, handle, worker, client, job } = await startTask(t, ({ step }) =>
    Promise.all([
      branches["a later attempt"]?.(step),
      step.run("reserve", () => realWork().then(decline)),
    ]).catch(async () => {
      caught.open();
      await stopping.opened;
      await step.cleanup.run("refund", effect("refund"));
    }),
  );
  await caught.opened;
  const stopped = worker.stop();
  stopping.open();
  await stopped;
  await client.createWorker({ tasks: [job] }).start();
  await drain();
  assert.deepEqual([(await handle.get()).state, ...effects], ["completed", "refund"]);
});

test("a branch that ignores every error fails its task", async (t) => {
  const { effects, effect, payment } = shop();
  const handler = async ({ step }: HandlerContext) => {
    const insist = async () => {
      await step.sleep("first", "1s");
      for (let i = 0; ; i++) await step.invoke(payment, {}, { name: `${i}` }).catch(() => null);
    };
    await Promise.all([insist(), step.run("reserve", decline)]).catch(() =>
      step.cleanup.run("refund", effect("refund")),
    );
    await step.waitFor("never");
  };
  const { advance, handle } = await startTask(t, handler, { others: [payment] });
  await advance("1h");
  await assert.rejects(handle.result(), { state: "failed" });
  assert.deepEqual(effects, ["refund"]);
});

test("a retry of the task does not run a step that was ended during the refund", async (t) => {
  const { effects, effect } = shop();
  const [refunding, refused] = [gate(), gate()];
  const { handle, client } = await startTask(t, ({ step }) => {
    const buy = () => refunding.opened.then(() => step.run("charge", effect("charge")));
    const branch = buy().finally(refused.open);
    return Promise.all([branch, step.run("reserve", decline)]).finally(() =>
      step.cleanup.run("refund", () => {
        refunding.open();
        return refused.opened.then(effect("refund"));
      }),
    );
  });
  await assert.rejects(handle.result());
  await assert.rejects(client.tasks.retry(handle.id), { code: "precondition_failed" });
  assert.deepEqual(effects, ["refund"]);
});

test("a step that an abandoned branch begins for another, as in a limiter, runs", async (t) => {
  const { effects, effect, branches } = shop();
  const { advance, handle } = await startTask(t, async ({ step }) => {
    const { promise: shipped, resolve } = Promise.withResolvers<void>();
    const buy = () =>
      branches["a later attempt"]?.(step).finally(() => resolve(step.run("ship", effect("ship"))));
    await Promise.all([buy(), step.run("reserve", decline)]).catch(() =>
      step.cleanup.run("refund", effect("refund")),
    );
    await shipped;
  });
  await advance("1h");
  await handle.result();
  assert.deepEqual(effects.sort(), ["refund", "ship"]);
});

describe("a refund that waits for the cleanup of a child runs once after", () => {
  type Task = Awaited<ReturnType<typeof startTask>>;
  const actions: Record<string, (task: Task) => Promise<unknown>> = {
    "an edit": ({ client, handle }) => client.tasks.update(handle.id, { payload: { note: 1 } }),
    "a cancel": ({ handle }) => handle.cancel(),
    "a purge of the child": ({ client }) => client.queues.purge("payment", { states: ["waiting"] }),
  };
  for (const [name, act] of Object.entries(actions))
    test(name, async (t) => {
      const { effects, effect, payment } = shop();
      const handler = ({ step }: HandlerContext) =>
        Promise.all([step.invoke(payment, {}), failures["a step"]?.(step)]).catch(() =>
          step.cleanup.run("refund", effect("refund")),
        );
      const task = await startTask(t, handler, { others: [payment] });
      await task.advance("3s");
      assert.deepEqual([(await task.handle.get()).waitsFor, ...effects], ["child"]);
      await act(task);
      await task.advance("1h");
      assert.deepEqual(effects, name === "a purge of the child" ? ["refund"] : ["void", "refund"]);
    });
});

test("a refused child that has won a race wins it in a replay", async (t) => {
  const { effect, payment } = shop();
  const winners: string[] = [];
  const [refunding, decided] = [gate(), gate()];
  const handler = async ({ step }: HandlerContext) => {
    const buy = async () => {
      const pay = () => refunding.opened.then(realWork).then(() => step.invoke(payment, {}));
      const winner = await Promise.race([step.sleep("limit", "1m"), pay()]).catch(
        ({ code }) => code,
      );
      winners.push(winner ?? "limit");
      decided.open();
    };
    await Promise.all([buy(), step.run("reserve", decline)]).catch(() =>
      step.cleanup.run("refund", () => {
        refunding.open();
        return decided.opened.then(effect("refund"));
      }),
    );
    await step.sleep("cool off", "1h");
  };
  const { advance, handle } = await startTask(t, handler, { others: [payment] });
  await advance("2h");
  await handle.result();
  assert.deepEqual(winners, ["canceled", "canceled"]);
});

describe("a new child of an abandoned branch throws `canceled`, and the branch compensates", () => {
  function order() {
    const { effects, effect, payment } = shop();
    const refunding = gate();
    const handler = async ({ step }: HandlerContext) => {
      const buy = async () => {
        await refunding.opened;
        await step
          .invoke(payment, {})
          .catch(({ code }) => step.cleanup.run("undo", effect(`undo ${code}`)));
      };
      await Promise.all([buy(), step.run("reserve", decline)]).catch(async () => {
        await step.cleanup.run("refund", refunding.open);
        await step.cleanup.sleep("settle", "1m");
      });
    };
    return { effects, handler, payment };
  }

  test("if a cancel overtakes its refusal", async (t) => {
    const { effects, handler, payment } = order();
    const task = await startTask(t, handler, {
      others: [payment],
      async intercept(items, forward) {
        if (items.some(({ op }) => op === "refuse")) await task.handle.cancel();
        return forward();
      },
    });
    await task.advance("1h");
    assert.deepEqual([(await task.handle.get()).state, ...effects], ["canceled", "undo canceled"]);
  });

  test("or its running child is canceled, if another execution has created that", async (t) => {
    const { effects, handler, payment } = order();
    let conflicts = 0;
    const task = await startTask(t, handler, {
      others: [payment],
      worker: { parkedExecutions: 10 },
      async intercept(items, forward) {
        const refusal = items.find(({ op }) => op === "refuse");
        const created = { ...refusal, op: "invoke", task: { queue: "unserved", payload: {} } };
        if (refusal) await forward([created]);
        const response = await forward();
        // A worker that repeats its item would keep the test from ending.
        if (response.text.includes("precondition_failed") && ++conflicts > 1)
          await task.client.tasks.cancel(task.handle.id, { force: true });
        return response;
      },
    });
    await task.advance("1h");
    assert.deepEqual([(await task.handle.get()).state, conflicts], ["completed", 1]);
    // The error of a canceled child is not the `canceled` of a step.
    assert.equal(effects.length, 1);
    assert.notEqual(effects[0], "undo canceled");
  });

  for (const code of ["insufficient_storage", "rate_limited", "lease_lost"])
    for (const parkedExecutions of [0, 10])
      test(`if its refusal first fails with ${code} (${parkedExecutions} parked)`, async (t) => {
        const { effects, handler, payment } = order();
        let refusals = 0;
        const { advance, handle } = await startTask(t, handler, {
          others: [payment],
          worker: { parkedExecutions },
          intercept: async (items, forward) =>
            items.some(({ op }) => op === "refuse") && ++refusals === 1
              ? itemError(items, code)
              : forward(),
        });
        await advance("1h");
        assert.deepEqual([(await handle.get()).state, ...effects], ["completed", "undo canceled"]);
      });

  test("in runHandler", async () => {
    const { effects, handler } = order();
    const job = defineTask({ name: "job", handler: (_: object, context) => handler(context) });
    await runHandler(job, {});
    assert.deepEqual(effects, ["undo canceled"]);
  });
});

test("a refused child has no id, even beside large steps, and does not block a retry", async (t) => {
  const [refunding, refused] = [gate(), gate()];
  const codes: string[] = [];
  const { client, drain, handle } = await startTask(t, async ({ step }) => {
    for (let i = 0; i < 12; i++) await step.run(`charge ${i}`, () => "x".repeat(3500));
    const pay = async () => {
      await refunding.opened;
      await step.invoke("payment", {}).id.catch(({ code }) => codes.push(code));
      refused.open();
    };
    await Promise.all([pay(), step.run("reserve", decline)]).finally(() =>
      step.cleanup.run("refund", () => {
        refunding.open();
        return refused.opened;
      }),
    );
  });
  await drain();
  assert.deepEqual([(await handle.get()).state, ...codes], ["failed", "canceled"]);
  await client.tasks.retry(handle.id, { fromStep: "charge 0", compensated: true });
});

test("a branch that is faster in a replay does no work before that reaches the refund", async (t) => {
  const { effects, effect } = shop();
  let executions = 0;
  const { advance, handle } = await startTask(t, async ({ step }) => {
    const isCached = ++executions > 1;
    const buy = async () => {
      if (!isCached) await gate().opened;
      await step.run("charge", effect("charge"));
    };
    const reserve = async () => {
      await step.run("check", realWork);
      await realWork();
      await step.run("reserve", decline);
    };
    await Promise.all([buy(), reserve()]).catch(() => step.cleanup.run("refund", effect("refund")));
    await step.sleep("cool off", "1h");
  });
  await advance("2h");
  await handle.result();
  assert.deepEqual(effects, ["refund"]);
});

test("an attempt that was interrupted beside a cleanup's wait runs again", async (t) => {
  const { effects, effect } = shop();
  const waiting = gate();
  let executions = 0;
  const handler = async ({ step }: HandlerContext) => {
    executions++;
    await step.run("first", () => 1);
    const charge = step.run("charge", () => waiting.opened.then(effect("charge")));
    await Promise.all([charge, step.run("reserve", decline)]).catch(async () => {
      await step.cleanup.sleep("settle", "1m");
      await step.cleanup.run("refund", effect("refund"));
    });
  };
  const { advance } = await startTask(t, handler, {
    async intercept(items, forward) {
      const has = (name: string) => items.some((item) => item.name === name);
      const savesCharge = items.some(({ op, name }) => op === "save" && name === "charge");
      if (executions === 1 && savesCharge) return itemError(items, "lease_lost");
      return forward().finally(() => has("settle") && waiting.open());
    },
  });
  await advance("1h");
  assert.deepEqual(effects, ["charge", "charge", "refund"]);
});
