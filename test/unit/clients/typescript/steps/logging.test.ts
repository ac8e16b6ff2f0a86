/** A step's failure reaches the client's logger, whatever becomes of the task. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { type TestContext, test } from "node:test";
import {
  FailTask,
  type HandlerContext,
  PostponeTask,
  RetryTask,
  type StepContext,
} from "../../../../../src/clients/typescript/index.ts";
import { startTask } from "./harness.ts";

const ignore = () => undefined;
const large = "x".repeat(2 << 20);

/** Returns the task's final state, and the step that each warning names. */
async function run(t: TestContext, handler: (context: HandlerContext) => Promise<unknown>) {
  const steps: string[] = [];
  const warn = (_: object, text: string) =>
    void steps.push(/^attempt 1 of the step "(.*?)" failed: /u.exec(text)?.[1] ?? text);
  const logger = { debug: ignore, info: ignore, warn, error: ignore, child: () => logger };
  const { advance, handle } = await startTask(t, handler, { logger });
  await advance("2h");
  return [(await handle.get()).state, steps];
}

const failsOnce =
  (error: Error) =>
  ({ attempt }: StepContext) => {
    if (attempt === 1) throw error;
  };

test("every failed attempt is logged once, even if it does not suspend the task", async (t) => {
  let postponements = 1;
  const outcome = await run(t, async ({ step }) => {
    await step.run("at once", failsOnce(new RetryTask("busy", { delaySeconds: 0 })));
    await Promise.all(["a", "b"].map((name) => step.run(name, failsOnce(new Error("down")))));
    await step.run("later", () => {
      if (postponements-- > 0) throw new PostponeTask("not yet", { delaySeconds: 1 });
    });
    await step.run("caught", failsOnce(new FailTask("declined"))).catch(ignore);
    await step.sleep("replay", "1h");
  });
  assert.deepEqual(outcome, ["completed", ["at once", "a", "b", "caught"]]);
});

for (const [name, value] of Object.entries({ function: ignore, large })) {
  test(`a result that cannot be stored is logged: ${name}`, async (t) => {
    const outcome = await run(t, ({ step }) => step.run(name, () => value as never));
    assert.deepEqual(outcome, ["failed", [name]]);
  });
}

test("a logger that throws does not change the outcome of a step", async (t) => {
  const warn = () => assert.fail("cannot serialize");
  const logger = { debug: ignore, info: ignore, warn, error: ignore, child: () => logger };
  const warned = once(process, "warning");
  const charge = failsOnce(new FailTask("declined"));
  const handler = ({ step }: HandlerContext) =>
    step.run("charge", charge).catch((error: Error) => error.message);
  const { advance, handle } = await startTask(t, handler, { logger });
  await advance("1m");
  assert.equal(await handle.result(), "declined");
  assert.match(String(await warned), /cannot serialize.*"charge" failed: declined/u);
});

test("a line has the step's attempt, not the task's", async (t) => {
  const lines: unknown[] = [];
  const warn = ({ step, attempt }: { step?: string; attempt?: number }, text: string) =>
    void lines.push([step, attempt, text.split(":")[0]]);
  const logger = { debug: ignore, info: ignore, warn, error: ignore, child: () => logger };
  const charge = ({ attempt }: StepContext) => (attempt < 3 ? assert.fail("down") : large);
  const { advance } = await startTask(t, ({ step }) => step.run("charge", charge), { logger });
  await advance("1h");
  const expected = [1, 2, 3].map((n) => ["charge", n, `attempt ${n} of the step "charge" failed`]);
  assert.deepEqual(lines, expected);
});
