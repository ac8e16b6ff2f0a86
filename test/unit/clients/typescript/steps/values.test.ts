/** Results, loop states and errors reach the handler as they were, or are refused. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";
import { runInNewContext } from "node:vm";
import { type } from "arktype";
import * as fc from "fast-check";
import * as v from "valibot";
import { z } from "zod";
import { defineTask, FailTask } from "../../../../../src/clients/typescript/index.ts";
import {
  errorDataOf,
  restoreError,
} from "../../../../../src/clients/typescript/steps/step-errors.ts";
import { realClock } from "../../../../../src/clients/typescript/system.ts";
import { decodeValue, encodeValue } from "../../../../../src/clients/typescript/values/encoding.ts";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import { runHandler } from "../../../../../src/testing/index.ts";
import { gate, realWork, startTask } from "./harness.ts";

const stored = (data: unknown) => JSON.parse(JSON.stringify(data));
const copyOf = (value: unknown) => decodeValue(stored(encodeValue(value, "result")));

describe("the encoding", () => {
  test("plain data is its own encoding", () => {
    const row = Object.assign(Object.create(null), { id: 1, none: undefined });
    const data = { rows: [row, null, true, "$type"], other: runInNewContext("({ a: [1] })") };
    assert.equal(encodeValue(data, "result"), data);
    assert.equal(decodeValue(data), data);
  });

  test("generated values come back equal", async () => {
    const { value } = fc.letrec((tie) => {
      const inner = tie("value");
      const key = fc.constantFrom("a", "$type", "value", "__proto__");
      const defined = inner.filter((one) => one !== undefined);
      const leaves = [
        fc.constantFrom(undefined, null, "date", "object", /a/u, Buffer.from("a"), Number.NaN),
        fc.double().map((number) => number + 0),
        fc.bigInt(),
        fc.date({ noInvalidDate: true }),
        fc.uint8Array(),
      ];
      const list = <Item>(item: fc.Arbitrary<Item>) => fc.array(item, { maxLength: 3 });
      return {
        value: fc.oneof(
          { maxDepth: 4 },
          fc.oneof(...leaves),
          list(inner),
          list(inner).map((items) => new Set(items)),
          list(fc.tuple(inner, inner)).map((pairs) => new Map(pairs)),
          list(fc.tuple(key, defined)).map((pairs) => Object.fromEntries(pairs)),
        ),
      };
    });
    await fc.assert(
      fc.property(value, (one) => assert.deepEqual(copyOf(one), one)),
      { numRuns: 300 },
    );
  });

  test("the tags are those of Python", () => {
    const shared = [
      { $type: "bigint", value: "9007199254740993" },
      { $type: "number", value: "-Infinity" },
      { $type: "map", value: [[1, { $type: "set", value: [2] }]] },
      { $type: "bytes", value: "/w==" },
    ];
    const values = [2n ** 53n + 1n, -1 / 0, new Map([[1, new Set([2])]]), Uint8Array.of(255)];
    assert.deepEqual([encodeValue(values, ""), decodeValue(shared)], [shared, values]);
    const foreign = { $type: "Shop.Order", value: 1 };
    assert.deepEqual(decodeValue({ $type: "tuple", value: [foreign] }), [foreign]);
  });

  test("other values are refused with their path", () => {
    class Decimal {
      toJSON = () => "1.5";
    }
    class Rows extends Array {}
    const cycle: unknown[] = [];
    cycle.push(cycle);
    for (const [value, message] of [
      [new Decimal(), /^result\.a: is an instance of Decimal; .*toJSON/u],
      [new Rows(), /^result\.a: is an instance of Rows/u],
      [[Promise.resolve()], /^result\.a\[0\]: is a Promise; await it/u],
      [{ call: () => 1 }, /^result\.a\.call: is a function/u],
      [cycle, /^result\.a\[0\]: is a circular/u],
    ] as const) {
      assert.throws(() => encodeValue({ a: value }, "result"), { message });
    }
  });
});

describe("steps", () => {
  const value = { at: new Date(0), ids: new Map([[1n, Number.NaN]]) };

  test("results and states keep their types, also in a replay", async (t) => {
    const seen: (typeof value)[] = [];
    const { advance } = await startTask(t, async ({ step }) => {
      seen.push(await step.run("a", () => value));
      const last = await step.loop("b", value, async (state, { step, round, done }) => {
        await step.sleep("replay", "1s");
        return round === 0 ? state : done(state);
      });
      seen.push(last);
    });
    await advance("1m");
    assert.deepEqual(seen, [value, value, value, value]);
  });

  test("runHandler passes given results unchanged", async () => {
    const job = defineTask({
      name: "job",
      handler: async (_: object, { step }) => (await step.run("a", () => value)).at.getTime(),
    });
    assert.equal(await runHandler(job, {}, { steps: { a: { at: new Date(7) } } }), 7);
  });

  for (const [what, response, path] of [
    ["of a class", { rows: [new WeakMap()] }, /: result\.rows\[0\]: /u],
    ["that is too large", "x".repeat(2e6), /: result\b/u],
  ] as const) {
    test(`a result ${what} fails its task without a compensation, and a retry continues`, async (t) => {
      const calls: string[] = [];
      let shipped: unknown = response;
      const { advance, client, handle } = await startTask(t, async ({ step }) => {
        try {
          await Promise.all([
            step.run("ship", () => calls.push("ship") && shipped),
            step.run("charge", () => realWork().then(() => calls.push("charge"))),
          ]);
          return "shipped";
        } catch {
          return step.cleanup.run("refund", () => calls.push("refund") && "refunded");
        }
      });
      await assert.rejects(handle.result(), /"ship" has run, but its value cannot be stored/u);
      assert.match((await handle.get()).error ?? "", path);
      await advance("1m");
      assert.deepEqual(calls, ["ship", "charge"]);
      shipped = 200;
      await client.tasks.retry(handle.id);
      assert.equal(await handle.result(), "shipped");
      assert.deepEqual(calls, ["ship", "charge", "ship"]);
    });
  }

  test("a result that cannot be stored fails a task with a hook too", async (t) => {
    const calls: string[] = [];
    const { handle } = await startTask(
      t,
      ({ step }) => step.run("ship", () => new WeakMap()).catch(() => calls.push("catch")),
      { config: { onFailure: () => void calls.push("hook") } },
    );
    await assert.rejects(handle.result(), /"ship" has run, but its value cannot be stored/u);
    assert.deepEqual(calls, ["hook"]);
  });

  test("so does one that has lost a race, or follows the handler's return", async (t) => {
    for (const isRace of [true, false]) {
      const { client, handle } = await startTask(t, async ({ step }) => {
        const ship = step.run("ship", () => realWork().then(() => new WeakMap()));
        const refund = () => ship.catch(() => step.cleanup.run("refund", () => 1));
        if (!isRace) return void refund();
        await Promise.race([ship, step.run("quote", () => 1)]);
        await step.run("pack", () => realWork().then(realWork));
        await refund();
      });
      await assert.rejects(handle.result(), /"ship" has run, but its value cannot be stored/u);
      const { steps } = await client.tasks.steps(handle.id);
      assert.ok(steps.every(({ name }) => name !== "refund"));
    }
  });

  test("a parent catches the failure of a child whose result cannot be stored", async (t) => {
    const child = defineTask({
      name: "child",
      handler: (_: object, { step }) => step.run("ship", () => new WeakMap()).then(() => 1),
    });
    const { handle } = await startTask(t, ({ step }) => step.invoke(child, {}).catch(() => 2), {
      others: [child],
    });
    assert.equal(await handle.result(), 2);
  });

  test("a result that cannot be stored does not cut off a compensation", async (t) => {
    const failed = gate();
    const { handle } = await startTask(t, async ({ step }) => {
      const ship = async () => step.run("ship", () => failed.opened.then(() => new WeakMap()));
      const book = step.run("book", () => Promise.reject(new FailTask("sold out")));
      return Promise.all([ship(), book]).catch(async () => {
        failed.open();
        await step.cleanup.run("unship", () => 1);
        return step.cleanup.run("refund", () => "refunded");
      });
    });
    assert.equal(await handle.result(), "refunded");
  });

  test("a result that cannot be stored aborts a sibling that runs on", async (t) => {
    const { monotonicMs } = realClock;
    let lateMs = 0;
    t.mock.method(realClock, "monotonicMs", () => monotonicMs.call(realClock) + lateMs);
    const { handle } = await startTask(t, ({ step }) =>
      Promise.all([
        step.run("watch", ({ abortSignal }) => once(abortSignal, "abort").then(() => 1)),
        step.run("ship", () => {
          lateMs = constants.clientStepCancelGraceMs;
          return new WeakMap();
        }),
      ]),
    );
    await assert.rejects(handle.result(), /"ship" has run, but its value cannot be stored/u);
  });

  test("a cancel compensates for a step whose result cannot be stored", async (t) => {
    const calls: string[] = [];
    const [started, canceled] = [gate(), gate()];
    const ship = async () => {
      started.open();
      await canceled.opened;
      return new WeakMap();
    };
    const { handle } = await startTask(t, async ({ step }) => {
      try {
        await step.run("ship", ship);
      } finally {
        await step.cleanup.run("unship", () => calls.push("unship"));
      }
    });
    await started.opened;
    await handle.cancel();
    canceled.open();
    await assert.rejects(handle.result(), { state: "canceled" });
    assert.deepEqual(calls, ["unship"]);
  });

  for (const [what, state] of [
    ["of a class", new WeakMap()],
    ["that is too large", "x".repeat(2e6)],
  ] as const) {
    test(`a state ${what} fails its task without a compensation, and a retry continues`, async (t) => {
      const calls: string[] = [];
      let next: unknown = state;
      const { advance, client, handle } = await startTask(t, async ({ step }) => {
        try {
          const [outcome] = await Promise.all([
            step.loop("parcels", 0 as unknown, async (_, { step, round, done }) => {
              if (round > 0) return done("shipped");
              await step.run("ship", () => calls.push("ship"));
              return next;
            }),
            step.run("charge", () => realWork().then(() => calls.push("charge"))),
          ]);
          return outcome;
        } catch {
          return step.cleanup.run("refund", () => calls.push("refund") && "refunded");
        }
      });
      await assert.rejects(handle.result(), /"parcels" .* cannot be stored: state\b/u);
      await advance("1m");
      next = 1;
      await client.tasks.retry(handle.id);
      assert.equal(await handle.result(), "shipped");
      assert.deepEqual(calls.sort(), ["charge", "ship"]);
    });
  }

  test("a state that cannot be stored fails a task that does not await its loop", async (t) => {
    for (const isInitial of [true, false]) {
      const { handle } = await startTask(t, async ({ step }) => {
        void step.loop("poll", isInitial ? new WeakMap() : {}, () => new WeakMap());
      });
      await assert.rejects(handle.result(), /"poll" .* cannot be stored: state\b/u);
    }
  });

  test("a state that cannot be stored ends the suspension of its task", async (t) => {
    const late = gate();
    const { advance, handle } = await startTask(t, ({ step }) =>
      Promise.all([
        step.waitFor("approval"),
        step.loop("poll", {}, () => late.opened.then(() => new WeakMap())),
      ]),
    );
    while ((await handle.get()).state !== "waiting") await advance("1ms");
    late.open();
    await assert.rejects(handle.result(), /"poll" .* cannot be stored: state\b/u);
  });

  test("a state that cannot be stored does not cut off the cleanup of a cancel", async (t) => {
    const calls: string[] = [];
    const { advance, handle } = await startTask(t, async ({ step }) => {
      try {
        await step.sleep("wait", "1h");
      } finally {
        await step.cleanup.loop("poll", {}, () => new WeakMap()).catch(() => calls.push("catch"));
        await step.cleanup.run("refund", () => calls.push("refund"));
      }
    });
    await advance("1m");
    await handle.cancel();
    await assert.rejects(handle.result(), { state: "canceled" });
    assert.deepEqual(calls, ["catch", "refund"]);
  });
});

describe("errors", () => {
  const restored = (error: unknown) =>
    restoreError(stored(errorDataOf(error, "key")), "", "", "key");
  /** Renames the most specific class, so that this process does not know it. */
  function afterRestart(error: unknown) {
    const data = stored(errorDataOf(error, ""));
    return restoreError({ ...data, classes: ["Unknown", "Error"] }, "");
  }
  const thrownBy = (work: () => unknown) =>
    (async () => work())().then(
      () => assert.fail("nothing was thrown"),
      (error) => error,
    );

  test("those of schema libraries keep their issues", async () => {
    const schema = z.object({ a: z.union([z.string(), z.object({ b: z.bigint().min(2n) })]) });
    const zod = await thrownBy(() => z.array(schema).parse(Array(20).fill({ a: 1 })));
    for (const error of [restored(zod), afterRestart(zod), restored(new z.ZodError(zod.issues))]) {
      assert.ok(error instanceof z.ZodError);
      assert.deepEqual(error.issues, zod.issues);
    }
    assert.deepEqual((restored(zod) as z.ZodError).flatten(), zod.flatten());
    const valibot = restored(await thrownBy(() => v.parse(v.object({ a: v.string() }), { a: 1 })));
    assert.ok(v.isValiError(valibot));
    assert.deepEqual(Object.keys(v.flatten(valibot.issues).nested ?? {}), ["a"]);
    const ark = await thrownBy(() => type({ a: "string" }).assert({ a: 1 }));
    const copy = restored(ark) as typeof ark;
    assert.deepEqual([copy.constructor, copy.arkErrors[0].path], [ark.constructor, ["a"]]);
  });

  test("those of fetch keep their class, cause and status", () => {
    const refused = Object.assign(new Error("refused"), { code: "ECONNREFUSED" });
    const failed = new TypeError("fetch failed", { cause: new AggregateError([refused]) });
    assert.deepEqual((restored(failed) as { cause: AggregateError }).cause.errors, [refused]);
    const data = { classes: ["DOMException", "Error"], name: "TimeoutError", message: "late" };
    assert.ok(restoreError(data, "") instanceof DOMException);
    const timeout = restored(new DOMException("late", "TimeoutError")) as DOMException;
    assert.deepEqual([timeout.name, timeout.code], ["TimeoutError", 23]);
    const http = Object.assign(new Error("no"), { response: new Response("", { status: 503 }) });
    assert.equal((restored(http) as typeof http).response.status, 503);
  });

  test("properties keep their types, without credentials and within the bound", () => {
    const kept = { at: new Date(0), amount: 5n, errors: { a: 1 }, original: new RangeError("a") };
    const sent = new Map([["cookie", "hunter2"]]).set("a", "b");
    const error = Object.assign(new Error("no"), kept, { sent });
    assert.deepEqual({ ...(restored(error) as Error) }, { ...kept, sent: new Map([["a", "b"]]) });
    const large = Object.assign(new Error("no"), { code: 7, dates: Array(9999).fill(kept.at) });
    assert.equal((restored(large) as typeof large).code, 7);
  });

  const notFound = () => class NotFound extends Error {};

  test("a class of the same name does not match, but one that a replay defines does", async (t) => {
    const [NoUser, NoOrder] = [notFound(), notFound()];
    const seen: unknown[] = [];
    const { advance } = await startTask(t, async ({ step }) => {
      class Local extends Error {}
      for (const [i, Type] of [NoUser, NoOrder, Local].entries()) {
        const fail = () => Promise.reject(new Type());
        const error = await step.run(`${i}`, fail, { maxAttempts: 1 }).catch((thrown) => thrown);
        seen.push([NoOrder, NoUser, Local].findIndex((one) => error instanceof one));
        seen.push(error.constructor === Type);
      }
      await step.sleep("replay", "1s");
    });
    await advance("1m");
    const expected = [1, true, 0, true, 2, true];
    assert.deepEqual(seen, [...expected, ...expected]);
  });

  test("a new process tells classes of one name apart by their bases", () => {
    class DbError extends Error {}
    class NotFound extends DbError {}
    const error = restoreError({ classes: ["NotFound", "DbError", "Error"] }, "");
    assert.deepEqual([error instanceof notFound(), error instanceof NotFound], [false, true]);
  });
});
