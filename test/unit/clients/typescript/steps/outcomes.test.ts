/**
 * Programs that users bring from other engines, with the outcome that the documentation of Temporal,
 * Inngest or DBOS states for them.
 */
import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, type TestContext, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import {
  defineTask,
  FailTask,
  type HandlerContext,
  PostponeTask,
  RetryTask,
  TaskFailedError,
} from "../../../../../src/clients/typescript/index.ts";
import { realClock } from "../../../../../src/clients/typescript/system.ts";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { gate, itemError, realWork, shorten, startTask } from "./harness.ts";

/** Records side effects. A call throws if its name is in `outages`, for as many calls as that says. */
function services(outages: Record<string, number> = {}) {
  const effects: string[] = [];
  const call = (name: string) => () => {
    const left = outages[name] ?? 0;
    outages[name] = left - 1;
    if (left > 0) throw new Error(`${name} is down`);
    effects.push(name);
  };
  return { effects, call, outages };
}

const always = Number.POSITIVE_INFINITY;

describe("sagas", () => {
  /** Temporal's trip booking: each success adds its compensation, and they run in reverse. */
  const book =
    (call: (name: string) => () => void) =>
    async ({ step }: HandlerContext) => {
      const undo: string[] = [];
      try {
        for (const name of ["car", "hotel", "flight"]) {
          await step.run(name, call(name));
          undo.unshift(`cancel ${name}`);
        }
      } catch (error) {
        for (const name of undo) await step.run(name, call(name));
        throw error;
      }
    };

  test("a passing error is not compensated", async (t) => {
    const { effects, call } = services({ car: 4, hotel: 4, flight: 4 });
    const { advance, handle } = await startTask(t, book(call));
    await advance("1m");
    assert.deepEqual(
      [(await handle.get()).state, ...effects],
      ["completed", "car", "hotel", "flight"],
    );
  });

  test("a lasting error is compensated once, and a retry cannot undo that", async (t) => {
    const { effects, call, outages } = services({ flight: always, "cancel hotel": 2 });
    const { advance, handle, client } = await startTask(t, book(call));
    await advance("1m");
    const { state, failureReason, step, stepAttempts, error } = await handle.get();
    const expected = ["failed", "out_of_attempts", "flight", 5, "flight is down"];
    assert.deepEqual([state, failureReason, step, stepAttempts, error], expected);
    outages["flight"] = 0;
    await assert.rejects(client.tasks.retry(handle.id), { code: "precondition_failed" });
    assert.deepEqual(effects, ["car", "hotel", "cancel hotel", "cancel car"]);
  });

  test("a task that a step has failed shows the attempts of that step", async (t) => {
    const { advance, handle, client } = await startTask(t, ({ step }) =>
      step.run("charge", ({ attempt }) => {
        throw attempt < 3 ? new Error("down") : new FailTask("declined");
      }),
    );
    await advance("1m");
    const { attempts, attemptHistory } = await client.tasks.get(handle.id);
    assert.deepEqual([attempts, attemptHistory?.map(({ number }) => number)], [3, [1, 2, 3]]);
  });

  class HttpError extends Error {}
  const post = () => {
    throw new HttpError("HTTP 503");
  };
  const options = { maxAttempts: 2, backoffPolicy: "fixed", backoffSeconds: 60 } as const;
  /** Its refund fails once, or always if the payload is "stuck". */
  const order = defineTask({
    name: "order",
    options,
    async handler(kind: string, { step }) {
      try {
        await step.run("ship", post);
      } catch (error) {
        await step.cleanup.run("refund", ({ attempt }) => {
          if (kind === "stuck" || attempt === 1) post();
        });
        throw error;
      }
    },
  });

  async function failOrders(t: TestContext) {
    const { advance, client } = await startTask(t, async () => null, { others: [order] });
    const refunded = await client.tasks.enqueue(order, "refunded");
    const stuck = await client.tasks.enqueue(order, "stuck");
    await advance("1h");
    return { client, refunded: await refunded.get(), stuck: await stuck.get() };
  }

  test("the history has each attempt of a step once, at its time", async (t) => {
    const { refunded, stuck } = await failOrders(t);
    const [ofRefunded, ofStuck] = [refunded, stuck].map(({ attemptHistory }) =>
      attemptHistory?.map(
        ({ step, stepAttempt, finishedAt }) =>
          `${stepAttempt ? step : "-"} ${finishedAt.slice(11, 16)}`,
      ),
    );
    assert.deepEqual(ofRefunded, ["ship 00:00", "ship 00:01", "refund 00:01", "- 00:02"]);
    assert.deepEqual(ofStuck, ["ship 00:00", "ship 00:01", "refund 00:01", "refund 00:02"]);
  });

  test("a failed refund is not grouped with the orders that were refunded", async (t) => {
    const { client, refunded, stuck } = await failOrders(t);
    const { items } = await client.tasks.listErrors();
    const found = items.map(async ({ step, fingerprint: errorFingerprint }) => {
      const page = await client.tasks.list({ state: "failed", errorFingerprint });
      return [step, page.items.map(({ id }) => id)];
    });
    const expected = { ship: [refunded.id], refund: [stuck.id] };
    assert.deepEqual(Object.fromEntries(await Promise.all(found)), expected);
  });

  test("a step's error is reported with its class, although that has no name of its own", async (t) => {
    const { refunded, stuck } = await failOrders(t);
    assert.deepEqual([refunded.exception?.type, stuck.exception?.type], ["HttpError", "HttpError"]);
  });

  test("a failed step of a hook does not replace the task's error", async (t) => {
    const { call } = services({ alert: always });
    const { advance, handle, client } = await startTask(t, ({ step }) => step.run("ship", post), {
      config: {
        async onFailure(_, { step }) {
          await step.run("alert", call("alert"), { maxAttempts: 1 }).catch(() => null);
        },
      },
    });
    await advance("1h");
    const { items } = await client.tasks.listErrors();
    const shown = [(await handle.get()).exception?.type, items[0]?.step, items[0]?.message];
    assert.deepEqual(shown, ["HttpError", "ship", "HTTP 503"]);
  });

  test("a canceled task does not show an error that it has caught", async (t) => {
    const { advance, handle } = await startTask(t, async ({ step }) => {
      await step.run("lookup", post, { maxAttempts: 1 }).catch(() => null);
      await step.sleep("pause", "1d");
    });
    await advance("1m");
    await handle.cancel();
    await advance("1m");
    const { state, exception } = await handle.get();
    assert.deepEqual([state, exception], ["canceled", undefined]);
  });

  test("a postponement does not replace a failed attempt in the history", async (t) => {
    const { advance, handle } = await startTask(t, ({ step }) =>
      step.run("ship", ({ attempt }) => {
        throw attempt === 1
          ? new RetryTask("down", { delaySeconds: 0 })
          : new PostponeTask("limited", { delaySeconds: 3600 });
      }),
    );
    await advance("1m");
    assert.equal((await handle.get()).attemptHistory?.[0]?.error, "down");
  });

  test("a wrapped error stays in the history after a retry", async (t) => {
    let runs = 0;
    const { advance, handle, client } = await startTask(t, async ({ step }) => {
      const { call } = services({ [`run ${++runs}`]: always });
      await step.run("ship", call(`run ${runs}`), { maxAttempts: 1 }).catch((cause) => {
        throw new Error(`wrapped ${runs}`, { cause });
      });
    });
    await advance("1m");
    await client.tasks.retry(handle.id);
    await advance("1m");
    const messages = (await handle.get()).attemptHistory?.map((one) => one.exception?.message);
    assert.deepEqual(messages, ["wrapped 1", "wrapped 2"]);
  });

  test("a retry continues a compensation that has failed", async (t) => {
    const { effects, call, outages } = services({ flight: always, "cancel car": always });
    const { advance, handle, client } = await startTask(t, book(call));
    await advance("1m");
    Object.assign(outages, { flight: 0, "cancel car": 0 });
    await client.tasks.retry(handle.id);
    await assert.rejects(handle.result(), /flight is down/u);
    assert.deepEqual(effects, ["car", "hotel", "cancel hotel", "cancel car"]);
  });

  test("an attempt that would take another path than a compensated one is refused", async (t) => {
    const { effects, call } = services({ lookup: 1 });
    const { advance, handle } = await startTask(t, async ({ step }) => {
      try {
        call("lookup")();
        await step.run("ship", call("ship"));
      } catch (error) {
        await step.run("refund", call("refund"));
        throw error;
      }
    });
    await advance("1m");
    await assert.rejects(
      handle.result(),
      /does not reach the step "refund" again, which has already completed/u,
    );
    assert.deepEqual(effects, ["refund", "lookup"]);
  });
});

describe("retries", () => {
  test("Inngest: a step that has used its attempts falls back to another", async (t) => {
    const { effects, call } = services({ primary: always });
    const { advance, handle } = await startTask(t, ({ step }) =>
      step.run("primary", call("primary")).catch(() => step.run("backup", call("backup"))),
    );
    await advance("1m");
    assert.deepEqual([(await handle.get()).state, ...effects], ["completed", "backup"]);
  });

  test("DBOS: a step has its own attempts and backoff, and is listed as a retry", async (t) => {
    const { call } = services({ fetch: always });
    const options = {
      maxAttempts: 3,
      backoffPolicy: "exponential",
      backoffSeconds: "10s",
    } as const;
    const { advance, handle, client } = await startTask(t, ({ step }) =>
      step.run("fetch", call("fetch"), options),
    );
    await advance(29);
    const { state, step, stepAttempts } = await handle.get();
    assert.deepEqual([state, step, stepAttempts], ["delayed", "fetch", 2]);
    assert.equal((await client.tasks.listErrors({ state: "delayed" })).items.length, 1);
    await advance(2);
    assert.equal((await handle.get()).state, "failed");
  });

  test("an error can rule out a retry, or choose its time", async (t) => {
    const attempts: string[] = [];
    const { advance, handle } = await startTask(t, async ({ step }) => {
      await step.run("limited", ({ attempt }) => {
        attempts.push(`limited ${attempt}`);
        if (attempt === 1) throw new RetryTask("429", { delaySeconds: "1h" });
      });
      await step.run(
        "invalid",
        () => attempts.push("invalid") && Promise.reject(new FailTask("400")),
      );
    });
    await advance("59m");
    assert.deepEqual(attempts, ["limited 1"]);
    await advance("2m");
    assert.deepEqual(attempts, ["limited 1", "limited 2", "invalid"]);
    assert.equal((await handle.get()).failureReason, "permanent");
  });

  test("an operator's retry continues at the step that has failed", async (t) => {
    const { effects, call } = services({ b: 7 });
    const { advance, handle, client } = await startTask(t, ({ step }) =>
      Promise.all([step.run("a", call("a")), step.run("b", call("b"))]),
    );
    await advance("1m");
    await client.tasks.retry(handle.id);
    await advance("1m");
    assert.deepEqual([(await handle.get()).state, ...effects], ["completed", "a", "b"]);
  });

  test("Temporal: a time limit applies to each attempt of a step", async (t) => {
    const handler = ({ step }: HandlerContext) =>
      step.run("slow", ({ attempt, abortSignal }) =>
        attempt > 1 ? attempt : once(abortSignal, "abort").then(() => abortSignal.throwIfAborted()),
      );
    const options = { timeLimitSeconds: 10 };
    const { advance, handle } = await startTask(t, handler, { options, idleSeconds: 0.05 });
    await advance(20);
    assert.deepEqual([await handle.result(), (await handle.get()).attempts], [2, 1]);
  });

  for (const stalled of ["open", "save", "output"]) {
    test(`a time limit does not count the wait for the server (${stalled})`, async (t) => {
      const { open, opened } = gate();
      const handler = async ({ step, abortSignal }: HandlerContext) => {
        await step.run("charge", ({ output, abortSignal: own }) => {
          own.addEventListener("abort", () => trail.push("aborted"));
          output("charged");
        });
        trail.push("charged");
        await once(abortSignal, "abort");
        trail.push(abortSignal.reason.code);
      };
      const trail: string[] = [];
      const { advance, handle } = await startTask(t, handler, {
        options: { timeLimitSeconds: 10, maxAttempts: 1 },
        idleSeconds: 0.05,
        intercept: ([item], forward) =>
          item?.op === stalled ? opened.then(() => forward()) : forward(),
        interceptOutput: (forward) => (stalled === "output" ? opened.then(forward) : forward()),
      });
      await advance(60);
      open();
      await advance(9);
      assert.deepEqual(trail, ["charged"]);
      await advance(4);
      assert.deepEqual([trail, (await handle.get()).state], [["charged", "timeout"], "completed"]);
    });
  }

  test("Temporal: a step that succeeds after its time limit is reported", async (t) => {
    const { open, opened } = gate();
    const handler = ({ step }: HandlerContext) => step.run("ship", () => opened);
    const options = { timeLimitSeconds: 10, maxAttempts: 1 };
    const { advance, handle } = await startTask(t, handler, { options, idleSeconds: 0.05 });
    await advance(20);
    await assert.rejects(handle.result(), /exceeded its time limit/u);
    const warned = once(process, "warning");
    open();
    assert.match(String(await warned), RegExp(`"ship" of the task ${handle.id} .* has succeeded`));
  });

  test("an error keeps its class and properties, but not its credentials", async (t) => {
    class HttpError extends RangeError {
      readonly response = { status: 402, headers: { authorization: "secret", "retry-after": "5" } };
      get isPayment() {
        return true;
      }
    }
    const seen = new Set<string>();
    const fail = () => Promise.reject(new HttpError("declined", { cause: new TypeError("inner") }));
    const { advance } = await startTask(t, async ({ step }) => {
      const error = await step.run("pay", fail, { maxAttempts: 1 }).catch((thrown) => thrown);
      seen.add(
        JSON.stringify([
          error instanceof HttpError,
          error.cause instanceof TypeError,
          error.isPayment,
          error,
        ]),
      );
      await step.sleep("later", "1s");
    });
    await advance(5);
    const response = { status: 402, headers: { "retry-after": "5" } };
    assert.deepEqual([...seen], [JSON.stringify([true, true, true, { response }])]);
  });
});

describe("a running step whose task ends", () => {
  type Work = (abortSignal: AbortSignal, noticed: Promise<void>) => Promise<unknown>;

  /** Ends the task during the work. `noticed` resolves once another branch has learned of that. */
  async function effectsOf(t: TestContext, cause: string, owner: string, work: Work) {
    shorten(t, "clientStepDrainMs");
    const { effects, call } = services();
    const [running, noticed] = [gate(), gate()];
    const { drain, handle, client } = await startTask(t, (context) => {
      const { step } = context;
      const pay = async () => {
        try {
          await step.run("charge", (own) => {
            running.open();
            const { abortSignal } = owner === "step" ? own : context;
            return work(abortSignal, noticed.opened).then(call("charge"));
          });
          await step.waitFor("approval");
        } finally {
          await step.cleanup.run("refund", call("refund"));
        }
      };
      const fail = () => running.opened.then(() => Promise.reject(new FailTask("no stock")));
      return Promise.all([
        pay(),
        step.waitFor("never").finally(noticed.open),
        cause === "failed" && step.run("reserve", fail),
      ]);
    });
    await running.opened;
    if (cause === "canceled") await handle.cancel();
    await drain();
    assert.equal((await handle.get()).state, cause);
    const { lines } = await client.tasks.getLog(handle.id);
    assert.equal(JSON.stringify(lines).includes("was aborted"), !effects.includes("charge"));
    return effects;
  }

  for (const [cause, owner] of [
    ["canceled", "step"],
    ["canceled", "handler"],
    ["failed", "step"],
  ] as const) {
    test(`as ${cause} finishes before its refund, although it uses the ${owner}'s signal`, async (t) => {
      const effects = await effectsOf(t, cause, owner, async (abortSignal, noticed) => {
        await noticed.then(realWork);
        abortSignal.throwIfAborted();
      });
      assert.deepEqual(effects, ["charge", "refund"]);
    });

    test(`as ${cause} is aborted through the ${owner}'s signal after a grace period`, async (t) => {
      shorten(t, "clientStepCancelGraceMs");
      const effects = await effectsOf(t, cause, owner, async (abortSignal) => {
        await once(abortSignal, "abort");
        abortSignal.throwIfAborted();
      });
      assert.deepEqual(effects, ["refund"]);
    });
  }

  test("precedes a refund around its branch, however long it has run", async (t) => {
    const { effects, call } = services();
    const [running, noticed] = [gate(), gate()];
    const { drain, handle } = await startTask(t, async ({ step }) => {
      const charge = step.run("charge", () => {
        running.open();
        return noticed.opened.then(realWork).then(call("charge"));
      });
      await Promise.all([charge, step.waitFor("never")]).catch(() => {
        noticed.open();
        return step.cleanup.run("refund", call("refund"));
      });
    });
    await running.opened;
    const { monotonicMs } = realClock;
    t.mock.method(realClock, "monotonicMs", () => monotonicMs() + 3_600_000);
    await handle.cancel();
    await drain();
    assert.deepEqual(effects, ["charge", "refund"]);
  });

  test("does not delay the abort of its handler beyond its own end", async (t) => {
    const [running, noticed] = [gate(), gate()];
    let isAborted = false;
    const { drain, handle } = await startTask(t, async ({ step, abortSignal }) => {
      const charge = step.run("charge", () => {
        running.open();
        return noticed.opened;
      });
      await Promise.allSettled([charge, step.waitFor("never").finally(noticed.open)]);
      isAborted = abortSignal.aborted;
    });
    await running.opened;
    await handle.cancel();
    await drain();
    assert.ok(isAborted);
  });

  test("finishes before onFailure, although it has lost a race", async (t) => {
    shorten(t, "clientStepDrainMs");
    shorten(t, "clientStepLeadMs");
    const { effects, call } = services();
    const noticed = gate();
    const handler = async ({ step }: HandlerContext) => {
      step.waitFor("never").then(noticed.open, noticed.open);
      const charge = step.run("charge", async ({ abortSignal }) => {
        await noticed.opened.then(() => setTimeout(5 * constants.clientStepLeadMs));
        abortSignal.throwIfAborted();
        effects.push("charge");
      });
      await Promise.race([charge, step.run("deadline", realWork)]);
      throw new FailTask("too slow");
    };
    const { handle } = await startTask(t, handler, { config: { onFailure: call("refund") } });
    await assert.rejects(handle.result(), { state: "failed" });
    assert.deepEqual(effects, ["charge", "refund"]);
  });

  test("is aborted if the task completes in spite of a cancel, and without it", async (t) => {
    const signals: AbortSignal[] = [];
    const { handle } = await startTask(t, async ({ step, client, task, abortSignal }) => {
      const slow = step.run("slow", (own) => {
        signals.push(own.abortSignal, abortSignal);
        return once(own.abortSignal, "abort");
      });
      const cancel = () => client.tasks.cancel(task.id).then(() => 1);
      await Promise.race([slow, step.run("fast", cancel)]);
    });
    await handle.result();
    assert.deepEqual([signals[0]?.aborted, signals[1]?.aborted], [true, true]);
  });

  test("is aborted before the refund if the round of its loop is over", async (t) => {
    const signals: AbortSignal[] = [];
    const { handle, client } = await startTask(t, async ({ step, client, task }) => {
      await step.loop("try", 0, async (_, { step, done }) => {
        const charge = step.run("charge", ({ abortSignal }) => {
          signals.push(abortSignal);
          return once(abortSignal, "abort");
        });
        return done(await Promise.race([charge, step.run("deadline", realWork)]).then(() => 1));
      });
      await step.run("cancel", () => client.tasks.cancel(task.id).then(() => 1));
      await step
        .waitFor("never")
        .finally(() => step.cleanup.run("refund", () => signals[0]?.aborted));
    });
    await assert.rejects(handle.result(), { state: "canceled" });
    assert.equal((await client.tasks.getStep(handle.id, "refund")).result, true);
  });
});

describe("a cancel", () => {
  /** Temporal's cleanup in a scope that cannot be canceled. */
  for (const during of ["sleep", "step", "backoff", "child"]) {
    test(`during a ${during} runs the cleanup, and no other step`, async (t) => {
      shorten(t, "clientStepCancelGraceMs");
      const { effects, call } = services({ build: during === "backoff" ? always : 0, return: 1 });
      const running = gate();
      const { advance, drain, handle, events, client } = await startTask(t, async ({ step }) => {
        await step.run("rent", call("rent"));
        try {
          if (during === "sleep") await step.sleep("keep", "1d");
          else if (during === "child") await step.invoke("elsewhere", {});
          else if (during === "backoff") await step.run("build", call("build"));
          else
            await step.run("build", async ({ abortSignal }) => {
              running.open();
              await once(abortSignal, "abort");
              abortSignal.throwIfAborted();
            });
        } catch {
          await step.run("fallback", call("fallback"));
        } finally {
          await step.cleanup.run("return", call("return"));
        }
      });
      await (during === "step" ? running.opened : drain());
      assert.equal((await handle.cancel()).ending, "canceled");
      await advance(20);
      assert.deepEqual([(await handle.get()).state, ...effects], ["canceled", "rent", "return"]);
      assert.equal(events.at(-1), "canceled");
      await assert.rejects(client.tasks.retry(handle.id), { code: "precondition_failed" });
    });
  }

  test("Inngest, DBOS: lets the running step finish, and a retry continues after it", async (t) => {
    const { effects, call } = services();
    const { drain, handle, client } = await startTask(t, async ({ step, client, task }) => {
      await step.run("a", () => client.tasks.cancel(task.id).then(call("a")));
      await step.run("b", call("b"));
    });
    await drain();
    assert.deepEqual([(await handle.get()).state, ...effects], ["canceled", "a"]);
    await client.tasks.retry(handle.id);
    await handle.result();
    assert.deepEqual(effects, ["a", "b"]);
  });

  test("does not start the time of a sleep that it has refused", async (t) => {
    const { advance, handle, client } = await startTask(t, async ({ step, client, task }) => {
      await step.run("a", () => client.tasks.cancel(task.id).then(() => 1));
      await step.sleep("grace", "1h");
    });
    await advance("2h");
    await client.tasks.retry(handle.id);
    await advance("59m");
    assert.equal((await handle.get()).state, "waiting");
    await advance("1m");
    assert.equal((await handle.get()).state, "completed");
  });

  test("does not start the timeout of a wait for a batch that it has refused", async (t) => {
    const { advance, handle, client } = await startTask(t, async ({ step, client, task }) => {
      const id = await step.run("batch", async () => (await client.batches.create({})).id);
      await step.run("a", () => client.tasks.cancel(task.id).then(() => 1));
      await step.waitForBatch("all", id, { timeout: "1h" });
    });
    await advance("2h");
    assert.equal((await client.tasks.steps(handle.id)).steps.at(-1)?.until, undefined);
    await client.tasks.retry(handle.id);
    await advance("59m");
    assert.equal((await handle.get()).state, "waiting");
    await advance("1m");
    assert.equal((await handle.get()).state, "completed");
  });

  test("during the last step lets the task complete", async (t) => {
    const { handle } = await startTask(t, async ({ step, client, task }) => {
      await step.run("ship", () => client.tasks.cancel(task.id).then(() => 1));
      return "shipped";
    });
    assert.equal(await handle.result(), "shipped");
  });

  test("lets every branch compensate, although the first ends the handler", async (t) => {
    const { effects, call } = services({ b: 2 });
    const { advance, drain, handle } = await startTask(t, ({ step }) => {
      const branch = async (name: string) => {
        try {
          await step.waitFor(`use ${name}`);
        } finally {
          await step.cleanup.run(name, call(name));
        }
      };
      return Promise.all(["a", "b"].map(branch));
    });
    await drain();
    await handle.cancel();
    await advance("1m");
    assert.deepEqual([(await handle.get()).state, ...effects], ["canceled", "a", "b"]);
  });

  test("ends a loop that ignores errors", async (t) => {
    const { advance, handle } = await startTask(t, ({ step }) =>
      step.loop("poll", 0, (_, { step }) =>
        step.sleep("pause", "1m").then(
          () => 0,
          () => 0,
        ),
      ),
    );
    await advance("10m");
    await handle.cancel();
    await assert.rejects(handle.result(), { state: "canceled" });
  });

  test("does not end the process through a branch that is not awaited yet", async (t) => {
    const { drain, handle } = await startTask(t, async ({ step }) => {
      const branches = ["a", "b"].map(async (name) => await step.waitFor(name));
      for (const branch of branches) await branch;
    });
    await drain();
    await handle.cancel();
    await assert.rejects(handle.result(), { state: "canceled" });
    await realWork();
  });
});

describe("hooks", () => {
  test("Inngest: onFailure runs once after the last attempt, also without steps", async (t) => {
    const { effects, call } = services({ work: 6, alert: 1 });
    const onFailure = (_: unknown, { step }: HandlerContext, error: TaskFailedError) =>
      step.run("alert", call("alert")).then(() => effects.push(`${error.exception?.message}`));
    const handler = async () => call("work")();
    const { advance, handle, client } = await startTask(t, handler, { config: { onFailure } });
    await advance("1m");
    const { state, failureReason, error } = await handle.get();
    assert.deepEqual([state, failureReason, error], ["failed", "out_of_attempts", "work is down"]);
    await client.tasks.retry(handle.id);
    await advance("1m");
    assert.deepEqual(effects, ["alert", "work is down", "work"]);
  });

  test("onCancel runs for a task that has started, and for no other", async (t) => {
    const { effects, call } = services({ work: always });
    const config = { onCancel: call("undo") };
    const { drain, handle, client, job } = await startTask(t, async () => call("work")(), {
      config,
    });
    const later = await client.tasks.enqueue(job, {}, { delaySeconds: "1h" });
    await drain();
    assert.deepEqual(
      [(await later.cancel()).state, (await handle.cancel()).state],
      ["canceled", "ready"],
    );
    await assert.rejects(handle.result(), { state: "canceled" });
    assert.deepEqual(effects, ["undo"]);
  });

  test("onCancel continues after a wait, although the handler throws an error of its own", async (t) => {
    const { effects, call } = services({ undo: 1 });
    const onCancel = (_: unknown, { step }: HandlerContext) => step.run("undo", call("undo"));
    const handler = async ({ step }: HandlerContext) => {
      await step.run("rent", call("rent"));
      throw new Error("a bug");
    };
    const { advance, drain, handle } = await startTask(t, handler, { config: { onCancel } });
    await drain();
    await handle.cancel();
    await advance("1m");
    assert.deepEqual([(await handle.get()).state, ...effects], ["canceled", "rent", "undo"]);
  });

  test("a handler with a hook compensates for a first step that was never stored", async (t) => {
    const { effects, call } = services();
    const handler = async ({ step }: HandlerContext) => {
      try {
        await step.run("rent", call("rent"));
        await step.run("use", call("use"));
      } finally {
        await step.cleanup.run("return", call("return"));
      }
    };
    const { advance, drain, handle } = await startTask(t, handler, {
      config: { onCancel: call("hook") },
      intercept: async (items, forward) =>
        items[0]?.op === "save" && effects.length === 1
          ? itemError(items, "insufficient_storage")
          : forward(),
    });
    await drain();
    await handle.cancel();
    await advance("1m");
    assert.deepEqual(effects, ["rent", "rent", "return", "hook"]);
  });

  test("a task stays canceled if a loop has caught the refusal, and its hook waits", async (t) => {
    const handler = ({ step }: HandlerContext) =>
      step.loop("poll", 0, async (_, round) =>
        round.done(await round.step.waitFor("go").catch(String)),
      );
    const onCancel = (_: unknown, { step }: HandlerContext) => step.sleep("pause", "1s");
    const { advance, drain, handle } = await startTask(t, handler, { config: { onCancel } });
    await drain();
    await handle.cancel();
    await advance("1m");
    assert.equal((await handle.get()).state, "canceled");
  });

  test("a step that kills its worker each time does not prevent the cleanup", async (t) => {
    const { effects, call } = services();
    const handler = async ({ step }: HandlerContext) => {
      try {
        await step.run("ship", call("ship"));
      } catch {
        await step.cleanup.run("refund", call("refund"));
      }
    };
    const { advance, drain, handle } = await startTask(t, handler, {
      options: { maxAttempts: 2 },
      intercept: async (items, forward) =>
        items[0]?.op === "save" && items[0].name === "ship"
          ? itemError(items, "permission_denied")
          : forward(),
    });
    await drain();
    await handle.cancel();
    await advance("1m");
    const expected = ["canceled", "ship", "ship", "ship", "refund"];
    assert.deepEqual([(await handle.get()).state, ...effects], expected);
  });

  for (const way of ["stops", "postpones", "throws"]) {
    test(`no step runs after a cancel if the worker ${way} between steps`, async (t) => {
      const { effects, call } = services();
      let stopped: Promise<unknown> | undefined;
      let runs = 0;
      const handler = async ({ step }: HandlerContext) => {
        await Promise.all([step.run("check", () => 1), step.run("reserve", () => 2)]);
        await step.run("charge", () => {
          if (way === "stops") stopped = worker.stop();
        });
        if (runs++ === 0 && way !== "stops")
          throw way === "throws" ? new Error("down") : new PostponeTask("", { delaySeconds: 9 });
        await step.run("ship", call("ship"));
      };
      const { advance, client, drain, handle, job, worker } = await startTask(t, handler);
      await drain();
      await stopped;
      await handle.cancel();
      await client.createWorker({ tasks: [job] }).start();
      await advance("1m");
      assert.deepEqual([(await handle.get()).state, ...effects], ["canceled"]);
    });
  }

  test("a cleanup runs after a failure that the handler has not seen", async (t) => {
    const { effects, call } = services();
    let runs = 0;
    const handler = async ({ step }: HandlerContext) => {
      try {
        await step.run("rent", call("rent"));
        if (++runs <= 2) await gate().opened;
        await step.run("build", call("build"));
      } finally {
        await step.cleanup.run("return", call("return"));
      }
    };
    const options = { maxAttempts: 2, timeLimitSeconds: 5 };
    const { advance, handle } = await startTask(t, handler, { options, idleSeconds: 0.05 });
    await advance("1m");
    await assert.rejects(handle.result(), /exceeded its time limit/u);
    assert.deepEqual(effects, ["rent", "return"]);
  });
});

test("a parent of many children that finish one by one runs a few times", async (t) => {
  let runs = 0;
  const child = defineTask({ name: "child", handler: (n: number) => n });
  const handler = async ({ step }: HandlerContext) => {
    runs++;
    const invoke = async (n: number) =>
      await step.invoke(child, n, { name: `${n}`, delaySeconds: n });
    return (await Promise.all(Array.from({ length: 200 }, (_, n) => invoke(n)))).length;
  };
  const { advance, handle } = await startTask(t, handler, { others: [child] });
  await advance(199);
  assert.equal((await handle.get()).state, "completed");
  assert.ok(runs <= 15, `${runs} runs`);
});

test("a child's error names the step, and its handle can cancel it", async (t) => {
  const { handle } = await startTask(t, async ({ step }) => {
    const child = step.invoke("elsewhere", {}, { name: "quote" });
    await child.cancel();
    const error = await child.catch((thrown) => thrown);
    return (
      error instanceof TaskFailedError && [
        error.taskId === (await child.id),
        error.message.slice(0, 16),
      ]
    );
  });
  assert.deepEqual(await handle.result(), [true, 'the step "quote"']);
});

test("a postponed step is reported as postponed, and a failed one as retried", async (t) => {
  const errors = [new PostponeTask("not yet", { delaySeconds: 60 }), new Error("down")];
  const poll = () => (errors.length > 0 ? Promise.reject(errors.shift()) : "up");
  const { advance, worker } = await startTask(t, ({ step }) =>
    step.run("poll", poll, { backoffPolicy: "fixed", backoffSeconds: 60 }),
  );
  const seen: string[] = [];
  for (const name of ["postponed", "retried"] as const)
    worker.on(name, (event) => void seen.push(`${name}: ${Object.keys(event).sort()}`));
  await advance("1h");
  const fields = "delayMs,durationMs,error,task";
  assert.deepEqual(seen, [`postponed: ${fields}`, `retried: ${fields}`]);
});
