/** The branches that a handler leaves behind when it fails or returns. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import {
  defineTask,
  FailTask,
  type HandlerContext,
  PostponeTask,
  type StepCalls,
} from "../../../../../src/clients/typescript/index.ts";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { createTestServer, runHandler } from "../../../../../src/testing/index.ts";
import { gate, itemError, realWork, type Setup, shorten, startTask } from "./harness.ts";

const decline = () => Promise.reject(new FailTask("no"));
const down = () => Promise.reject(new Error("down"));

/** A second subscriber keeps a worker from seeing that a branch is abandoned, so it only takes turns. */
function hidden<Value>(branch: Promise<Value>) {
  branch.catch(() => undefined);
  return branch;
}

async function rent(step: StepCalls, effects: string[]) {
  await step.run("hold", () => effects.push("hold"));
  try {
    await step.sleep("z", "1h");
    await step.run("use", () => effects.push("use"));
  } finally {
    await step.cleanup.run("release", () => effects.push("release"));
  }
}

describe("a handler that fails for good", () => {
  const failures: Record<string, (step: StepCalls) => Promise<unknown>> = {
    "by a step": (step) => step.run("bad", decline),
    "while the other waits": (step) => step.sleep("a", "1s").then(() => step.run("bad", decline)),
    "by an error outside steps": (step) =>
      step.sleep("a", "1s").then(() => Promise.reject(new Error("no"))),
  };
  for (const [name, fail] of Object.entries(failures)) {
    test(`${name} lets another branch compensate`, async (t) => {
      const effects: string[] = [];
      const handler = ({ step }: HandlerContext) => Promise.all([fail(step), rent(step, effects)]);
      const { advance, handle, client, job } = await startTask(t, handler, {
        options: { maxAttempts: 2 },
        worker: { parkedExecutions: 100 },
      });
      await advance("1m");
      const { state, error } = await handle.get();
      assert.deepEqual([state, error, ...effects.splice(0)], ["failed", "no", "hold", "release"]);
      await assert.rejects(client.tasks.retry(handle.id), { code: "precondition_failed" });
      await assert.rejects(runHandler(job, {}), { message: "no" });
      assert.deepEqual(effects, ["hold", "release"]);
    });
  }

  test("without a compensation keeps its children, and a retry heals it", async (t) => {
    const runs: number[] = [];
    const child = defineTask({
      name: "child",
      handler: (n: number) => (runs.push(n) === 1 ? decline() : n),
    });
    const handler = ({ step }: HandlerContext) => {
      const invoke = async (n: number) =>
        await step.invoke(child, n, { name: `${n}`, delaySeconds: 60 * n });
      return Promise.all([0, 1].map(invoke));
    };
    const { advance, handle, client } = await startTask(t, handler, { others: [child] });
    await advance("2m");
    assert.deepEqual([(await handle.get()).state, runs], ["failed", [0, 1]]);
    await client.tasks.retry(handle.id);
    assert.deepEqual(await handle.result(), [0, 1]);
  });

  test("in a compensation runs the others, and a retry continues it", async (t) => {
    const effects: string[] = [];
    let isDown = true;
    const { advance, drain, handle, client } = await startTask(t, ({ step }) => {
      const undo = () => (isDown ? decline() : effects.push("undo"));
      const first = step.waitFor("a").finally(() => step.cleanup.run("undo", undo));
      const second = step.waitFor("b").finally(async () => {
        await step.cleanup.sleep("grace", "1s");
        await step.cleanup.run("release", () => effects.push("release"));
      });
      return Promise.all([first, second]);
    });
    await drain();
    await handle.cancel();
    await advance("1m");
    assert.deepEqual([(await handle.get()).state, ...effects], ["failed", "release"]);
    isDown = false;
    await client.tasks.retry(handle.id);
    await advance("1m");
    assert.deepEqual([(await handle.get()).state, ...effects], ["canceled", "release", "undo"]);
  });
});

describe("a branch that works outside steps before its compensation", () => {
  const handlerOf =
    (effects: string[], work: () => Promise<unknown>) =>
    ({ step }: HandlerContext) =>
      Promise.all([
        step.waitFor("paid").catch(async () => {
          await work();
          await step.cleanup.run("refund", () => effects.push("refund"));
        }),
        step.sleep("a", "1h").then(() => step.run("bad", decline)),
      ]);

  for (const state of ["canceled", "failed"]) {
    const end = async ({ advance, drain, handle }: Awaited<ReturnType<typeof startTask>>) => {
      await drain();
      if (state === "canceled") await handle.cancel();
      await advance("2h");
      assert.equal((await handle.get()).state, state);
    };

    test(`is awaited if the task is ${state}, and reaches no time limit`, async (t) => {
      const effects: string[] = [];
      const query = () => setTimeout(2 * constants.clientStepGraceMs);
      const hook = () => void effects.push("hook");
      const job = defineTask({
        name: "job",
        options: { timeLimitSeconds: 60 },
        handler: (_: object, context) => handlerOf(effects, query)(context),
        onCancel: hook,
        onFailure: hook,
      });
      const server = await createTestServer({ tasks: [job] });
      t.after(() => server.close());
      const handle = await server.client.tasks.enqueue(job, {});
      await server.drain();
      if (state === "canceled") await handle.cancel();
      await server.advance("2h");
      assert.deepEqual([(await handle.get()).state, effects], [state, ["refund", "hook"]]);
    });

    for (const method of ["cleanup.run", "run"])
      test(`is reported if it calls ${method} when the task is already ${state}`, async (t) => {
        shorten(t, "clientStepExclusiveMs");
        const { open, opened } = gate();
        const work = ({ step }: HandlerContext) =>
          opened.then(() => method === "run" && step.run("ship", () => null));
        const task = await startTask(t, (context) => handlerOf([], () => work(context))(context));
        await end(task);
        const warned = once(process, "warning");
        open();
        const text = RegExp(`step.${method} does not run .*${task.handle.id}`);
        assert.match(String(await warned), text);
      });
  }

  const endings: Record<string, (context: HandlerContext) => unknown> = {
    "the abort signal": ({ abortSignal }) => abortSignal.throwIfAborted(),
    "its own error": () => Promise.reject(new Error("connection reset")),
  };
  for (const [name, end] of Object.entries(endings)) {
    test(`is awaited if a branch without steps ends the handler with ${name}`, async (t) => {
      const effects: string[] = [];
      const refused = gate();
      const handler = (context: HandlerContext) =>
        Promise.all([
          context.step.waitFor("paid").catch(async () => {
            refused.open();
            await setTimeout(3 * constants.clientStepGraceMs);
            await context.step.cleanup.run("refund", () => effects.push("refund"));
          }),
          refused.opened.then(() => end(context)),
        ]);
      const { drain, handle } = await startTask(t, handler);
      await drain();
      await handle.cancel();
      await drain();
      const state = name === "its own error" ? "failed" : "canceled";
      assert.deepEqual([(await handle.get()).state, effects], [state, ["refund"]]);
    });
  }
});

describe("a compensation around branches", () => {
  const causes: Record<string, (step: StepCalls) => Promise<unknown>> = {
    "a failed step": (step) => step.run("reserve", decline),
    "a cancel": (step) => step.waitFor("reserved"),
  };
  for (const [name, reserve] of Object.entries(causes)) {
    test(`follows a running charge, and nothing ships, after ${name}`, async (t) => {
      const effects: string[] = [];
      const [charging, caught] = [gate(), gate()];
      const { advance, handle } = await startTask(t, async ({ step }) => {
        const buy = async () => {
          await step.run("charge", async () => {
            charging.open();
            await caught.opened;
            await setTimeout(2 * constants.clientStepGraceMs);
            effects.push("charge");
          });
          await step.run("ship", () => effects.push("ship"));
        };
        try {
          await Promise.all([hidden(buy()), reserve(step)]);
        } catch (error) {
          caught.open();
          await step.cleanup.run("refund", () => effects.push("refund"));
          await step.cleanup.run("release", () => effects.push("release"));
          throw error;
        }
      });
      await charging.opened;
      if (name === "a cancel") await handle.cancel();
      await assert.rejects(handle.result());
      await advance("1m");
      assert.deepEqual(effects, ["charge", "refund", "release"]);
    });
  }

  test("does not overtake work that another compensation has held up", async (t) => {
    const effects: string[] = [];
    const [undoing, caught] = [gate(), gate()];
    const { handle } = await startTask(t, ({ step }) => {
      const other = step.run("other", decline).catch(() => {
        undoing.open();
        return step.cleanup.run("undo", () => 1);
      });
      const reserve = step.run("reserve", () => caught.opened.then(decline));
      const charge = undoing.opened.then(() => {
        caught.open();
        return step.run("charge", () => effects.push("charge"));
      });
      const refund = () => step.cleanup.run("refund", () => effects.push("refund"));
      return Promise.all([other, Promise.all([hidden(charge), reserve]).catch(refund)]);
    });
    await handle.result();
    assert.deepEqual(effects, ["charge", "refund"]);
  });

  test("lets nothing ship between the rounds of its loop", async (t) => {
    const effects: unknown[] = [];
    const undoing = gate();
    const { handle } = await startTask(t, async ({ step }) => {
      const buy = undoing.opened.then(() => step.run("ship", () => effects.push("ship")));
      try {
        await Promise.all([hidden(buy), step.run("reserve", decline)]);
      } catch (error) {
        await step.cleanup.loop("items", 0, async (item, { step, done }) => {
          await step.run("undo", () => {
            undoing.open();
            effects.push(item);
          });
          return item === 2 ? done(null) : item + 1;
        });
        await step.cleanup.run("refund", () => effects.push("refund"));
        throw error;
      }
    });
    await assert.rejects(handle.result());
    assert.deepEqual(effects, [0, 1, 2, "refund"]);
  });

  test("follows a charge that another branch has reached during its loop", async (t) => {
    const effects: string[] = [];
    const [entered, charging, probed] = [gate(), gate(), gate()];
    const { handle } = await startTask(t, async ({ step }) => {
      const buy = async () => {
        await step.run("quote", () => entered.opened);
        await step.run("charge", async () => {
          charging.open();
          await probed.opened;
          effects.push("charge");
        });
      };
      await Promise.all([hidden(buy()), step.run("reserve", decline)]).catch(() =>
        step.cleanup.loop("outer", 0, async (_, { step, done }) => {
          entered.open();
          await charging.opened;
          await step.loop("inner", 0, async (_, { step, done }) => {
            const refund = step.run("refund", () => effects.push("refund"));
            // Each takes a request, so a refund that is not held back runs meanwhile.
            for (const name of ["a", "b", "c"]) await step.sleep(name, "0s");
            probed.open();
            return done(await refund);
          });
          return done(null);
        }),
      );
    });
    await handle.result();
    assert.deepEqual(effects, ["charge", "refund"]);
  });

  test("follows interrupted work that began in an earlier round of its loop", async (t) => {
    const effects: string[] = [];
    const [entered, shipping, undoing] = [gate(), gate(), gate()];
    const handler = async ({ step }: HandlerContext) => {
      const buy = async () => {
        await step.run("charge", () => entered.opened);
        await step.run("ship", async () => {
          shipping.open();
          await undoing.opened;
          effects.push("ship");
        });
      };
      await Promise.all([hidden(buy()), step.run("reserve", decline)]).catch(() =>
        step.cleanup.loop("items", 0, async (item, { step, done }) => {
          if (item === 0) {
            entered.open();
            return shipping.opened.then(() => 1);
          }
          undoing.open();
          return done(await step.run("undo", () => effects.push("undo")));
        }),
      );
    };
    const intercept: Setup["intercept"] = async (items, forward) =>
      effects.length === 1 && items.some(({ op, name }) => op === "save" && name === "ship")
        ? itemError(items, "precondition_failed")
        : forward();
    const { handle } = await startTask(t, handler, { intercept });
    await handle.result();
    assert.deepEqual(effects, ["ship", "ship", "undo"]);
  });

  test("does not wait for ever for a step that needs it", async (t) => {
    shorten(t, "clientStepExclusiveMs");
    const lock = gate();
    const { handle } = await startTask(t, ({ step }) =>
      Promise.all([
        step.run("lock", () => lock.opened),
        step.run("use", decline).catch(() => step.cleanup.run("unlock", () => lock.open())),
      ]),
    );
    await handle.result();
  });
});

describe("a handler that returns", () => {
  for (const parkedExecutions of [0, 100]) {
    test(`completes after its steps, but not its waits (${parkedExecutions} parked)`, async (t) => {
      const handler = async ({ step }: HandlerContext) => {
        void step.waitFor("never").then(() => step.run("unreached", () => 1));
        void step
          .run("mail", down, { maxAttempts: 2 })
          .catch(() => realWork().then(() => step.run("alert", () => 1)));
        return "done";
      };
      const { advance, handle, client } = await startTask(t, handler, {
        worker: { parkedExecutions },
      });
      await advance("1m");
      assert.equal(await handle.result(), "done");
      const { steps } = await client.tasks.steps(handle.id);
      assert.deepEqual(steps.map(({ name, state, attempts }) => [name, state, attempts]).sort(), [
        ["alert", "completed", 1],
        ["mail", "failed", 2],
        ["never", "unfinished", undefined],
      ]);
    });
  }

  for (const isFirst of [true, false]) {
    test(`completes after a loop that it has just called (first step: ${isFirst})`, async (t) => {
      // The loop takes a few promise reactions to call its first step.
      for (let reactions = 0; reactions < 6; reactions++) {
        const effects: number[] = [];
        const { handle } = await startTask(t, async ({ step }) => {
          if (!isFirst) await step.run("before", () => 1);
          void step.loop("pages", 0, async (page, { step, done }) => {
            await step.run("copy", () => effects.push(page));
            return page === 2 ? done(null) : page + 1;
          });
          for (let i = 0; i < reactions; i++) await null;
        });
        await handle.result();
        assert.deepEqual(effects, [0, 1, 2], `after ${reactions} reactions`);
      }
    });
  }

  test("lets a loop work before its first step, however late it begins", async (t) => {
    const effects: string[] = [];
    const { handle } = await startTask(t, async ({ step }) => {
      await step.run("before", () => 1);
      await setTimeout(constants.clientStepGraceMs + 1);
      void step.loop("pages", 0, async (_, { step, done }) => {
        await setTimeout(constants.clientStepGraceMs / 4);
        return done(await step.run("copy", () => effects.push("copy")));
      });
    });
    await handle.result();
    assert.deepEqual(effects, ["copy"]);
  });

  test("retries a step that follows a wait, although a replay returns before that wait", async (t) => {
    const [attempts, begun] = [[] as number[], gate()];
    const { advance, handle } = await startTask(t, async ({ step }) => {
      void step.sleep("pause", "1s").then(() =>
        step.run("mail", ({ attempt }) => {
          attempts.push(attempt);
          begun.open();
          if (attempt < 3) throw new Error("down");
        }),
      );
      await step.run("quick", () => 1);
      await begun.opened;
    });
    await advance("1m");
    assert.deepEqual([(await handle.get()).state, attempts], ["completed", [1, 2, 3]]);
  });

  test("completes after a loop that is between two steps", async (t) => {
    const [effects, between] = [[] as string[], gate()];
    const { handle } = await startTask(t, async ({ step }) => {
      void step.loop("pages", 0, async (_, { step, done }) => {
        await step.run("read", () => 1);
        between.open();
        await realWork();
        return done(await step.run("copy", () => effects.push("copy")));
      });
      await between.opened;
    });
    await handle.result();
    assert.deepEqual(effects, ["copy"]);
  });

  test("waits for the rest of a Promise.all, but not for the losers of a race", async (t) => {
    const poll = () => Promise.reject(new PostponeTask("not yet", { delaySeconds: 5 }));
    const { advance, handle, client } = await startTask(t, async ({ step }) => {
      await Promise.race([
        step.run("poll", poll),
        step.loop("loop", 0, (_, { step }) => step.run("poll", poll)),
        step.sleep("timeout", "1s"),
      ]);
      await Promise.race([step.run("a", decline), step.run("b", poll)]).catch(() => 1);
      const flaky = step.run("d", ({ attempt }) => (attempt < 3 ? down() : 1));
      await Promise.all([step.run("c", decline), flaky]).catch(() => 1);
    });
    await advance("1m");
    assert.equal((await handle.get()).state, "completed");
    const { steps } = await client.tasks.steps(handle.id);
    const left = steps.filter(({ state }) => state === "unfinished").map(({ name }) => name);
    assert.deepEqual(left.sort(), ["b", "loop/0/poll", "poll"]);
  });

  test("is canceled if that refuses one of its steps", async (t) => {
    const started = gate();
    const { drain, handle } = await startTask(t, async ({ step }) => {
      void step.run("mail", () => down().finally(started.open));
    });
    await started.opened;
    await drain();
    await handle.cancel();
    await assert.rejects(handle.result(), { state: "canceled" });
  });
});

describe("a cleanup that waits in the rest of a rejected Promise.all", () => {
  const slow = defineTask({ name: "slow", handler: (_, { step }) => step.sleep("z", "1h") });
  const waits: Record<string, (step: StepCalls) => Promise<unknown>> = {
    "a sleep": (step) => step.sleep("wait", "1h"),
    "a signal": (step) => step.waitFor("wait"),
    "a child": (step) => step.invoke(slow, {}),
  };
  for (const [name, wait] of Object.entries(waits)) {
    for (const parkedExecutions of [0, 100]) {
      test(`for ${name} goes on before the hook (${parkedExecutions} parked)`, async (t) => {
        const effects: string[] = [];
        const handler = ({ step }: HandlerContext) =>
          Promise.all([
            step.run("bad", decline),
            step.cleanup.sleep("alone", "1m"),
            wait(step.cleanup).then(() => step.cleanup.run("refund", () => effects.push("refund"))),
          ]);
        const { advance, handle } = await startTask(t, handler, {
          others: [slow],
          config: { onFailure: () => void effects.push("hook") },
          worker: { parkedExecutions },
        });
        await advance("30m");
        assert.deepEqual([(await handle.get()).state, effects], ["waiting", []]);
        await handle.signal("wait");
        await advance("1h");
        assert.deepEqual([(await handle.get()).state, effects], ["failed", ["refund", "hook"]]);
      });
    }
  }

  test("for a child that nothing follows holds the task", async (t) => {
    const handler = ({ step }: HandlerContext) =>
      Promise.all([step.run("bad", decline), step.cleanup.invoke(slow, {})]);
    const { advance, handle } = await startTask(t, handler, { others: [slow] });
    await advance("30m");
    assert.equal((await handle.get()).state, "waiting");
    await advance("1h");
    assert.equal((await handle.get()).state, "failed");
  });

  test("for a signal that nothing follows neither holds the task nor takes the signal", async (t) => {
    const ask = (step: StepCalls, name: string, send: () => unknown) =>
      Promise.all([step.waitFor(`${name} answer`, { signal: "ack" }), step.run(name, send)]);
    const handler = ({ step }: HandlerContext) =>
      step.run("bad", decline).finally(async () => {
        await ask(step.cleanup, "mail", decline).catch(() => ask(step.cleanup, "sms", realWork));
        await ask(step.cleanup, "letter", decline);
      });
    const { advance, handle } = await startTask(t, handler);
    await advance("1m");
    await handle.signal("ack");
    await advance("1m");
    const { state, step } = await handle.get();
    assert.deepEqual([state, step], ["failed", "letter"]);
  });
});
