/** Which waits suspend a task, once its handler has moved on from a race. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { z } from "zod";
import {
  defineTask,
  FailTask,
  type HandlerContext,
  type StepCalls,
} from "../../../../../src/clients/typescript/index.ts";
import { runHandler } from "../../../../../src/testing/index.ts";
import { gate, realWork, type Setup, startTask } from "./harness.ts";

const one = () => 1;
const decline = () => Promise.reject(new FailTask("declined"));

/** The worker cannot see that this loses a race. */
const wrappedWait = async (step: StepCalls) => await step.waitFor("ok");

describe("work outside a step finishes after", () => {
  const beginnings: Record<string, (step: StepCalls) => unknown> = {
    "a race that a sleep wins": (step) => Promise.race([step.waitFor("ok"), step.sleep("t", "1h")]),
    "a race that a step wins": (step) => Promise.race([step.run("a", one), step.waitFor("ok")]),
    "a race that a step rejects": (step) =>
      Promise.race([step.run("a", decline), step.waitFor("ok")]).catch(one),
    "a race of derived promises": (step) =>
      Promise.race([
        step.waitFor("ok").then(one).catch(one).finally(one),
        step.sleep("t", "1s").then(one),
      ]),
    "a race against a sleep that has already ended": async (step) => {
      const deadline = step.sleep("t", "1s");
      await deadline;
      await Promise.race([step.waitFor("ok"), deadline]);
    },
    "a race against a step that has already failed": async (step) => {
      const failed = step.run("a", decline);
      await failed.catch(one);
      await Promise.race([step.waitFor("ok"), failed]).catch(one);
    },
    "Promise.any": (step) => Promise.any([step.waitFor("ok"), step.sleep("t", "1s")]),
    "a Promise.all that rejects": (step) =>
      Promise.all([step.waitFor("ok"), step.run("a", decline)]).catch(one),
    "a wait that is never awaited": (step) => {
      void step.waitFor("ok");
      return step.run("a", one);
    },
  };
  for (const [name, begin] of Object.entries(beginnings)) {
    test(name, async (t) => {
      const { handle, advance, job } = await startTask(t, async ({ step }) => {
        await begin(step);
        await realWork();
        return "done";
      });
      await advance("2h");
      assert.equal((await handle.get()).state, "completed");
      assert.equal(await runHandler(job, {}), "done");
    });
  }
});

describe("a task is suspended until its signal by", () => {
  const handlers: Record<string, (step: StepCalls) => Promise<unknown>> = {
    "a loop that races one wait": async (step) => {
      const ok = step.waitFor("ok");
      for (let i = 0; !(await Promise.race([ok, step.sleep(`${i}`, "1h")])); i++) await realWork();
      return ok;
    },
    "a loop of waits with timeouts": async (step) => {
      for (let i = 0; ; i++) {
        const payload = await step.waitFor(`${i}`, { signal: "ok", timeout: "1h" });
        if (payload) return payload;
      }
    },
    "a loser that is awaited again": async (step) => {
      const ok = step.waitFor("ok");
      await Promise.race([ok, step.sleep("t", "1s")]);
      await realWork();
      return await ok;
    },
    "a loser that is also awaited elsewhere": async (step) => {
      const ok = step.waitFor("ok");
      const other = (async () => await ok)();
      await Promise.race([ok, step.sleep("t", "1s")]);
      return other;
    },
    "the rest of a Promise.all": async (step) =>
      (await Promise.all([step.waitFor("ok"), step.sleep("t", "1s")]))[0],
    "a callback that several steps share": (step) =>
      new Promise((resolve) => {
        const collect = (value: unknown) => value && resolve(value);
        for (const wait of [step.waitFor("ok"), step.sleep("t", "1s")]) void wait.then(collect);
      }),
  };
  for (const [name, handler] of Object.entries(handlers)) {
    test(name, async (t) => {
      const { handle, advance } = await startTask(t, ({ step }) => handler(step));
      await advance("150m");
      assert.equal((await handle.get()).waitsFor, "signal");
      await handle.signal("ok", "yes");
      assert.equal(await handle.result(), "yes");
    });
  }
});

describe("a loser inside an async function", () => {
  const race = (step: StepCalls) => Promise.race([wrappedWait(step), step.run("a", one)]);

  test("does not suspend the task during a heartbeat", async (t) => {
    const { drain, events } = await startTask(t, async ({ step, heartbeat }) => {
      await race(step);
      await heartbeat();
    });
    await drain();
    assert.deepEqual(events, ["completed"]);
  });

  test("does not suspend the task while its result is validated", async () => {
    const result = z.unknown().refine(() => realWork().then(() => true));
    const job = defineTask({ name: "job", result, handler: (_: object, { step }) => race(step) });
    assert.equal(await runHandler(job, {}), 1);
  });

  for (const parkedExecutions of [0, 100]) {
    test(`ends a suspension during other work (parkedExecutions: ${parkedExecutions})`, async (t) => {
      const handler = async ({ step }: HandlerContext) => {
        await race(step);
        await realWork();
        return "done";
      };
      const { handle } = await startTask(t, handler, { worker: { parkedExecutions } });
      assert.equal(await handle.result(), "done");
    });
  }
});

test("a pending wait does not make later steps load the earlier ones again", async (t) => {
  const loaded: string[] = [];
  const intercept: Setup["intercept"] = async (_, forward) => {
    const response = await forward();
    for (const { steps = [] } of JSON.parse(response.text).results) {
      for (const { name, kind } of steps) if (kind === "run") loaded.push(name);
    }
    return response;
  };
  const handler = async ({ step }: HandlerContext) => {
    void step.waitFor("never");
    for (const name of "abcde") await step.run(name, one);
  };
  const { handle } = await startTask(t, handler, { intercept });
  await handle.result();
  assert.equal(loaded.join(""), "abcde");
});

test("a wait that loses to a finished step leaves its signal to a later one", async (t) => {
  const { handle, advance } = await startTask(t, async ({ step }) => {
    const deadline = step.sleep("t", "1s");
    await deadline;
    await Promise.race([step.waitFor("first", { signal: "ok" }), deadline]);
    await step.run("a", one);
    return step.waitFor("second", { signal: "ok", timeout: "1s" });
  });
  await handle.signal("ok", "yes");
  await advance(5);
  assert.equal(await handle.result(), "yes");
});

for (const isDerived of [false, true]) {
  test(`a loser is retried, and does not win a replay (derived: ${isDerived})`, async (t) => {
    const { open, opened } = gate();
    let calls = 0;
    const flaky = async () => {
      await opened;
      if (++calls < 3) throw new Error("transient");
      return "late";
    };
    const { advance, handle } = await startTask(t, async ({ step }) => {
      const loser = step.run("flaky", flaky);
      const winner = await Promise.race([isDerived ? loser.then(one) : loser, step.run("a", one)]);
      open();
      for (const name of "bc") await step.sleep(name, "1s");
      return [winner, await loser];
    });
    await advance(5);
    assert.deepEqual(await handle.result(), [1, "late"]);
  });
}

test("a wait that loses to an async function leaves its signal to a later one", async (t) => {
  const { advance, handle } = await startTask(t, async ({ step }) => {
    const deadline = async () => await step.sleep("deadline", "1m");
    await Promise.race([deadline(), step.waitFor("first", { signal: "ok" })]);
    await step.sleep("pause", "1h");
    return step.waitFor("second", { signal: "ok", timeout: "1m" });
  });
  await advance("2m");
  await handle.signal("ok", "yes");
  await advance("2h");
  assert.equal(await handle.result(), "yes");
});

test("a race has the same winner if a replay needs longer to reach it", async (t) => {
  const winners: string[] = [];
  const decided = gate();
  const { advance, handle } = await startTask(t, async ({ step }) => {
    await step.run("first", () => 1);
    // Like a cache that is warm only in the first process.
    const cached = winners.length === 0 ? Promise.resolve() : realWork();
    const slow = step.run("slow", () => decided.opened.then(() => "slow"));
    const fast = cached.then(() => step.run("fast", () => "fast"));
    winners.push(await Promise.race([slow, fast]));
    decided.open();
    await slow;
    await step.sleep("replay", "1s");
  });
  await advance("1m");
  await handle.result();
  assert.deepEqual(winners, ["fast", "fast"]);
});
