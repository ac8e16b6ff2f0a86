/** Later executions take the same branches, and receive every signal. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { z } from "zod";
import { defineTask, type HandlerContext } from "../../../../../src/clients/typescript/index.ts";
import { runHandler } from "../../../../../src/testing/index.ts";
import { realWork, startTask } from "./harness.ts";

const decline = () => Promise.reject(new RangeError("declined"));

test("an asynchronous schema does not change the winner of a race", async (t) => {
  const schema = z.string().refine(() => realWork().then(() => true));
  const winners: unknown[] = [];
  const { handle, drain, advance } = await startTask(t, async ({ step }) => {
    winners.push(await Promise.race([step.waitFor("ok", { schema }), step.sleep("limit", "1h")]));
    await step.sleep("later", "2h");
  });
  await drain();
  await handle.signal("ok", "yes");
  await advance("3h");
  assert.deepEqual(winners, ["yes", "yes"]);
});

describe("a signal", () => {
  test("passes to a wait that was renamed", async (t) => {
    let name = "old";
    const { handle, drain } = await startTask(t, async ({ step }) => {
      await step.run(`before ${name}`, () => 1);
      return step.waitFor(name, { signal: "ok" });
    });
    await drain();
    name = "new";
    await handle.signal("ok", "ada");
    assert.equal(await handle.result(), "ada");
  });

  test("passes from the loser of a race to a later wait", async (t) => {
    const { handle, advance } = await startTask(t, async ({ step }) => {
      const first = await Promise.race([step.waitFor("ok"), step.sleep("limit", "1s")]);
      await step.sleep("pause", "10s");
      const second = await step.waitFor("again", { signal: "ok", timeout: "1s" });
      await step.sleep("later", "1s");
      return [first, second];
    });
    await advance(5);
    await handle.signal("ok", "late");
    await advance(20);
    assert.deepEqual(await handle.result(), [undefined, "late"]);
  });

  test("that came early and has lost a race is kept", async (t) => {
    const { handle, advance } = await startTask(t, async ({ step }) => {
      await step.sleep("first", "1s");
      const winner = await Promise.race([step.waitFor("a"), step.waitFor("b")]);
      return [winner, await step.waitFor("again", { signal: "b", timeout: "1s" })];
    });
    for (const name of ["b", "a"]) await handle.signal(name, name);
    await advance(5);
    assert.deepEqual(await handle.result(), ["a", "b"]);
  });

  test("is received once by parallel waits, and by a loop that skips its old waits", async (t) => {
    const { handle, drain } = await startTask(t, async ({ step }) => {
      const vote = (name: string) => step.waitFor<number>(name, { signal: "vote" });
      const pair = await Promise.all([vote("a"), vote("b")]);
      const votes = await step.loop("votes", [] as number[], async (votes, { step, done }) =>
        votes.length === 3 ? done(votes) : [...votes, await step.waitFor<number>("vote")],
      );
      return [...pair, ...votes];
    });
    for (let i = 1; i <= 5; i++) {
      await drain();
      await handle.signal("vote", i);
    }
    assert.deepEqual(await handle.result(), [1, 2, 3, 4, 5]);
  });

  test("that is invalid is refused by a handle, and otherwise skipped", async (t) => {
    const config = { signals: { ok: z.string() } };
    const { handle, client, drain } = await startTask(t, ({ step }) => step.waitFor("ok"), {
      config,
    });
    await assert.rejects(handle.signal("ok", 5), { field: "payload" });
    await assert.rejects(handle.signal("okay", "yes"), /has no signal "okay"; it has ok/u);
    await client.tasks.signal(handle.id, "ok", 5);
    await drain();
    for (const payload of ["good", "spare"]) await handle.signal("ok", payload);
    assert.equal(await handle.result(), "good");
    assert.equal((await handle.get()).unreadSignals, 1);
    assert.match(
      (await client.tasks.getLog(handle.id)).lines[0]?.text ?? "",
      /has skipped a signal/u,
    );
  });
});

describe("the error of a step", () => {
  test("reaches the handler after the last attempt, and in every later execution", async (t) => {
    const trail: string[] = [];
    const { advance } = await startTask(t, async ({ step }) => {
      try {
        await step.run("card", () => trail.push("card") && decline(), { maxAttempts: 2 });
      } catch (error) {
        trail.push(String(error));
        await step.run("invoice", () => trail.push("invoice"));
      }
      await step.sleep("later", "1s");
    });
    await advance(5);
    const error = "RangeError: declined";
    assert.deepEqual(trail, ["card", "card", error, "invoice", error]);
  });

  const retried: Record<string, (step: HandlerContext["step"], card: Promise<0>) => unknown> = {
    "the handler compensates and throws it again": (step, card) =>
      card.catch((error) => step.run("undo", () => 1).then(() => Promise.reject(error))),
    "the handler awaits it only after a sleep": (step, card) =>
      step.sleep("later", "1s").then(() => card),
    "it ends a Promise.all with a sleep": (step, card) =>
      Promise.all([card, step.sleep("later", "1s")]),
  };
  for (const [name, use] of Object.entries(retried)) {
    test(`is not seen after one failed attempt if ${name}`, async (t) => {
      let calls = 0;
      const { advance, handle } = await startTask(t, async ({ step }) => {
        await use(
          step,
          step.run("card", async () => (calls++ === 0 ? decline() : (0 as const))),
        );
      });
      await advance(5);
      assert.deepEqual([(await handle.get()).state, calls], ["completed", 2]);
    });
  }

  test("that is stored and not caught uses no further attempt", async (t) => {
    const { advance, events } = await startTask(t, async ({ step }) => {
      const error = await step.run("card", decline, { maxAttempts: 1 }).catch((thrown) => thrown);
      await step.sleep("later", "1s");
      throw error;
    });
    await advance(5);
    assert.deepEqual(events, ["suspended", "failed"]);
  });

  test("of a failed child uses no further attempt", async (t) => {
    const child = defineTask({ name: "child", options: { maxAttempts: 1 }, handler: decline });
    const handler = ({ step }: HandlerContext) => step.invoke(child, {});
    const { advance, handle } = await startTask(t, handler, { others: [child] });
    await advance(5);
    const { state, attempts, step, exception } = await handle.get();
    assert.deepEqual([state, attempts, step], ["failed", 1, "child"]);
    assert.match(exception?.stack?.split("\n")[1] ?? "", /replay\.test\.ts/u);
    assert.equal(exception?.causes?.[0]?.type, "RangeError");
  });
});

test("names can be any text", async (t) => {
  const [name, signal] = ["München 東京 🎉", "geprüft"];
  const { handle, drain, client } = await startTask(t, async ({ step }) => [
    await step.run(name, ({ idempotencyKey }) => idempotencyKey),
    await step.waitFor(signal),
  ]);
  await drain();
  await handle.signal(signal, 1, { signalId: "é" });
  const [key] = (await handle.result()) as unknown[];
  assert.match(String(key), /:M%C3%BCnchen [ -~]+$/u);
  assert.equal((await client.tasks.getStep(handle.id, name)).name, name);
  await client.tasks.retry(handle.id, { fromStep: name, repeat: true });
  assert.deepEqual(await handle.result(), [String(key).replace(":", ".1:"), 1]);
  await assert.rejects(handle.signal("ü".repeat(128)), { code: "invalid_argument" });
});

test("a step beyond the bound is not run", async () => {
  let calls = 0;
  const steps = Object.fromEntries(Array.from({ length: 999 }, (_, i) => [i, i]));
  const job = defineTask({
    name: "job",
    async handler(_: object, { step }) {
      for (const name of ["a", "b"]) await step.run(name, () => ++calls);
    },
  });
  await assert.rejects(runHandler(job, {}, { steps }), /"b" cannot be stored: .* 1000 steps/u);
  assert.equal(calls, 1);
});
