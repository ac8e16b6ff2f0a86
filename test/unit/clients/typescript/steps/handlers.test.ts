/** What handlers see of their steps. */
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { describe, test } from "node:test";
import { z } from "zod";
import {
  defineTask,
  FailTask,
  type HandlerContext,
  type StepCalls,
  TaskFailedError,
} from "../../../../../src/clients/typescript/index.ts";
import { runHandler } from "../../../../../src/testing/index.ts";
import { gate, realWork, startTask } from "./harness.ts";

describe("step.run", () => {
  test("a retry skips stored steps, and repeats the one that threw with the same key", async (t) => {
    const keys: string[] = [];
    const seen: unknown[] = [];
    const { handle, advance } = await startTask(t, async ({ step }) => {
      const first: { at: Date; payload: number } = await step.run("first", (context) => {
        keys.push(context.idempotencyKey);
        return { at: new Date(0), payload: 1, lost: undefined };
      });
      seen.push([first, await step.run("null", () => null), await step.run("none", realWork)]);
      await step.run("second", ({ idempotencyKey, attempt }) => {
        keys.push(idempotencyKey);
        if (attempt === 1) throw new Error("down");
      });
    });
    await advance("1m");
    const expected = [{ at: new Date(0), payload: 1 }, null, undefined];
    assert.deepEqual(seen, [expected, expected]);
    const names = ["first", "second", "second"];
    assert.deepEqual(
      keys,
      names.map((name) => `${handle.id}:${name}`),
    );
  });

  test("a FailTask is stored, and thrown again", async (t) => {
    let calls = 0;
    const { handle, advance } = await startTask(t, async ({ step }) => {
      const decline = () => Promise.reject(new FailTask(`declined ${++calls}`));
      const error = await step.run("charge", decline).catch((thrown) => thrown);
      await step.sleep("later", "1s");
      return error instanceof FailTask && error.message;
    });
    await advance("1m");
    assert.equal(await handle.result(), "declined 1");
  });

  test("a step concurrent with one that throws is stored before the task is delayed", async (t) => {
    let calls = 0;
    const { handle, advance } = await startTask(t, async ({ step }) => {
      const slow = step.run("slow", () => realWork().then(() => ++calls));
      const flaky = step.run("flaky", ({ attempt }) => assert.notEqual(attempt, 1));
      return (await Promise.all([slow, flaky]))[0];
    });
    await advance("1m");
    assert.deepEqual([await handle.result(), calls], [1, 1]);
  });

  test("large and many values are replayed, and parallel steps share requests", async (t) => {
    const sizes = [100_000, ...Array.from({ length: 30 }, () => 2000)];
    const { handle, advance, requests } = await startTask(t, async ({ step }) => {
      const texts = await Promise.all(sizes.map((n, i) => step.run(`a/${i}`, () => "x".repeat(n))));
      await step.sleep("later", "1s");
      return texts.map(({ length }) => length);
    });
    await advance("1m");
    assert.deepEqual(await handle.result(), sizes);
    assert.equal(requests[1]?.length, sizes.length);
  });

  test("a loop continues where the last attempt stopped, and an operator can go back", async (t) => {
    const pages: number[] = [];
    const { handle, advance, client } = await startTask(t, ({ step }) =>
      step.loop("pages", { payload: 0 }, ({ payload }, { done }) => {
        if (payload === 3) return done(payload);
        if (pages.push(payload) === 2) throw new Error("down");
        return { payload: payload + 1 };
      }),
    );
    await advance("1m");
    await client.tasks.retry(handle.id, { fromStep: "pages", repeat: true });
    assert.deepEqual([await handle.result(), pages], [3, [0, 1, 1, 2, 0, 1, 2]]);
  });

  test("a step's function keeps the asynchronous context of its caller", async (t) => {
    const storage = new AsyncLocalStorage<string>();
    t.after(() => storage.disable());
    const { handle } = await startTask(t, ({ step }) =>
      Promise.all(
        ["a", "b"].map((name) => storage.run(name, () => step.run(name, () => storage.getStore()))),
      ),
    );
    assert.deepEqual(await handle.result(), ["a", "b"]);
  });

  test("a handler without steps sends no request for them", async (t) => {
    const { handle, requests } = await startTask(t, async ({ step: _ }) => 1);
    assert.deepEqual([await handle.result(), requests], [1, []]);
  });
});

const one = () => 1;
const violations: Record<string, [RegExp, (step: StepCalls) => Promise<unknown>]> = {
  "a repeated name": [
    /"a" is used twice/,
    (step) => step.run("a", one).then(() => step.sleep("a", "1s")),
  ],
  "a nested step": [/"b" is called inside/, (step) => step.run("a", () => step.run("b", one))],
  "a nested sleep after an await": [
    /"b" is called inside/,
    (step) =>
      step.run("a", async () => {
        await realWork();
        await step.sleep("b", "1s");
      }),
  ],
  "a control character": [/not a valid step name/, (step) => step.run("a\n", one)],
  "a long name": [/not a valid step name/, (step) => step.run("ü".repeat(128), one)],
  "a duration without a unit": [/needs a unit/, (step) => step.sleep("a", 5000 as never)],
  "an invalid option": [/maxAttempts: must be/, (step) => step.run("a", one, { maxAttempts: 0 })],
  "an outer step in a loop": [/used twice/, (step) => step.loop("l", 0, () => step.run("a", one))],
};

for (const [name, [message, violate]] of Object.entries(violations)) {
  test(`${name} fails the task, even if the handler catches the error`, async (t) => {
    const { handle } = await startTask(t, ({ step }) => violate(step).catch(one));
    await assert.rejects(handle.result(), { state: "failed", message });
  });
}

test("a step that starts while another is running is not taken for a nested one", async (t) => {
  const { open, opened } = gate();
  const { handle } = await startTask(t, async ({ step }) => {
    const concurrent = async () => {
      await step.run("b", realWork);
      await step.run("c", open);
    };
    await Promise.all([step.run("a", () => opened), concurrent()]);
  });
  await handle.result();
});

describe("waits", () => {
  test("a suspension uses no attempt, and the handler does not notice it", async (t) => {
    const trail: unknown[] = [];
    const handler = async ({ step, abortSignal: signal, log }: HandlerContext) => {
      signal.addEventListener("abort", () => trail.push(signal.reason.code));
      try {
        log("before");
        await step.sleep("day", "1 day");
        await step.sleepUntil("date", "2030-01-03T00:00:00Z");
      } catch {
        trail.push("catch");
      } finally {
        trail.push("finally");
      }
    };
    const options = { maxAttempts: 1, timeLimitSeconds: 60 };
    const { handle, advance, events, client } = await startTask(t, handler, { options });
    await advance("47h");
    assert.equal((await handle.get()).waitsFor, "sleep");
    await advance("1h");
    assert.deepEqual(trail, ["finally"]);
    assert.deepEqual(events, ["suspended", "suspended", "completed"]);
    assert.equal((await client.tasks.getLog(handle.id)).lines.length, 3);
  });

  test("signals are kept, count once, may lack a payload, and time out", async (t) => {
    const schema = z.string().transform(Number);
    const handler = async ({ step }: HandlerContext) => {
      await step.sleep("first", "1s");
      const early: number = await step.waitFor("vote", { schema });
      const second = await step.waitFor("second vote", { signal: "vote", timeout: "1h" });
      return [early, second === undefined, await step.waitFor("bare")];
    };
    const { handle, advance, client } = await startTask(t, handler, {
      options: { idempotencyKey: "k" },
    });
    await handle.signal("vote", "7", { signalId: "1" });
    assert.equal((await handle.signal("vote", "7", { signalId: "1" })).duplicate, true);
    await advance("2h");
    await client.tasks.signal({ idempotencyKey: "k" }, "bare");
    assert.deepEqual(await handle.result(), [7, true, null]);
  });

  test("a child returns its typed result or throws, and is canceled with its parent", async (t) => {
    const half = defineTask({
      name: "half",
      payload: z.number(),
      result: z.number().transform(String),
      handler: (n) => (n % 2 === 0 ? n / 2 : Promise.reject(new FailTask("odd"))),
    });
    const seen: unknown[] = [];
    const handler = async ({ step }: HandlerContext) => {
      const text: string = await step.invoke(half, 4);
      const error = await step.invoke(half, 3, { name: "odd" }).catch((thrown) => thrown);
      seen.push(text, error instanceof TaskFailedError && error.message.endsWith("failed: odd"));
      await step.invoke("elsewhere", {}, { delaySeconds: "1h" });
    };
    const { handle, drain, enqueued } = await startTask(t, handler, { others: [half] });
    await drain();
    await handle.cancel();
    assert.deepEqual(seen, ["2", true]);
    assert.equal((await enqueued("elsewhere"))[0]?.state, "canceled");
  });
});

describe("a race has the same winner in every execution", () => {
  const labeled = (promise: Promise<unknown>, label: string) => promise.then(() => label);
  const races: Record<
    string,
    (step: StepCalls, signalSelf: () => Promise<unknown>) => Promise<string>[]
  > = {
    "two signals at one instant": (step) => [
      labeled(step.waitFor("late"), "loser"),
      labeled(step.waitFor("early"), "winner"),
    ],
    "a signal and a step": (step) => [
      labeled(step.waitFor("late"), "loser"),
      labeled(step.run("work", one), "winner"),
    ],
    "a signal that arrives during a step": (step, signalSelf) => [
      labeled(step.run("work", signalSelf), "loser"),
      labeled(step.waitFor("own"), "winner"),
    ],
    "a chain of steps and a sleep": (step) => [
      labeled(step.sleep("sleep", "1s"), "loser"),
      labeled(
        step.run("a", one).then(() => step.run("b", one)),
        "winner",
      ),
    ],
  };
  for (const [name, race] of Object.entries(races)) {
    test(name, async (t) => {
      const winners = new Set<string>();
      const { handle, drain, advance } = await startTask(t, async ({ step, client, task }) => {
        winners.add(await Promise.race(race(step, () => client.tasks.signal(task.id, "own"))));
        await step.sleep("later", "1h");
      });
      for (const signal of ["early", "late"]) {
        await drain();
        await handle.signal(signal);
      }
      await advance("2h");
      assert.deepEqual([(await handle.get()).state, ...winners], ["completed", "winner"]);
    });
  }
});

describe("runHandler", () => {
  const job = defineTask({
    name: "job",
    async handler(_: object, { step }) {
      const quote = await step.run("quote", one);
      const first = await Promise.race([
        step.sleep("week", "7d"),
        step.waitFor("a", { timeout: "5s" }),
      ]);
      return [quote, first, await step.waitFor("approved"), await step.invoke("child", 2)];
    },
  });

  test("takes stored steps, signals and children from its options", async () => {
    const children = { child: (n: number) => n * 2 };
    const run = runHandler(job, {}, { steps: { quote: 9 }, signals: { approved: true }, children });
    assert.deepEqual(await run, [9, undefined, true, 4]);
    const states = run.steps.map(({ name, state }) => `${name} ${state}`);
    assert.deepEqual(states, ["a timed_out", "approved completed", "child completed"]);
  });

  test("names what is missing, and lets a child fail", async () => {
    const signals = { approved: true };
    await assert.rejects(runHandler(job, {}), /signals: the handler waits for "approved"/);
    await assert.rejects(runHandler(job, {}, { signals }), /children: the handler invokes "child"/);
    const children = { child: new Error("no") };
    await assert.rejects(runHandler(job, {}, { signals, children }), TaskFailedError);
  });
});
