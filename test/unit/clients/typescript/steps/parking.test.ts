/** Handlers that do more than await their steps: other work in a branch, and limiters that they share. */
import assert from "node:assert/strict";
import { test } from "node:test";
import type { HandlerContext } from "../../../../../src/clients/typescript/index.ts";
import { restoreError } from "../../../../../src/clients/typescript/steps/step-errors.ts";
import { createLimiter, gate, itemError, realWork, type Setup, startTask } from "./harness.ts";

/** Asks for the approval only after `work`, during which the task is suspended. */
const approval =
  (work: () => Promise<unknown>, asked: () => void) =>
  ({ step }: HandlerContext) =>
    Promise.all([step.waitFor("approved"), work().then(() => step.run("ask", asked))]);

for (const parkedExecutions of [0, 100]) {
  test(`a branch that calls a step late ends the suspension (${parkedExecutions} parked)`, async (t) => {
    const [work, resumed] = [gate(), gate()];
    let requests = 0;
    const intercept: Setup["intercept"] = (items, forward) => {
      if (items[0]?.op === "resume") resumed.open();
      return forward();
    };
    const handler = approval(
      () => work.opened.then(realWork),
      () => void requests++,
    );
    const { drain, handle } = await startTask(t, handler, {
      worker: { parkedExecutions },
      intercept,
    });
    await drain();
    assert.equal((await handle.get()).state, "waiting");
    work.open();
    await resumed.opened;
    await drain();
    assert.deepEqual([requests, (await handle.get()).state], [1, "waiting"]);
  });
}

test("a suspension that its worker does not make final ends after a minute", async (t) => {
  let runs = 0;
  const intercept: Setup["intercept"] = async (items, forward) =>
    items[0]?.op === "stay" && runs === 1 ? itemError(items, "lease_lost") : forward();
  const handler = ({ step }: HandlerContext) => step.waitFor(`approved${++runs && ""}`);
  const { advance } = await startTask(t, handler, { intercept });
  await advance("1d");
  assert.equal(runs, 2);
});

test("a step that follows other work wins a replay as it has won at first", async (t) => {
  const winners = new Set<unknown>();
  const { advance } = await startTask(t, async ({ step }) => {
    const slow = step.sleep("slow", "1s");
    await step.run("start", () => 1);
    const quick = realWork().then(() => step.run("quick", () => "quick"));
    const first = step.run("busy", () => quick.then(() => undefined)).then(() => slow);
    winners.add(await Promise.race([first, slow, quick]));
    await step.sleep("later", "1m");
  });
  await advance("1h");
  assert.deepEqual([...winners], ["quick"]);
});

test("a handler continues in place, and so returns the permit of a shared limiter", async (t) => {
  const limit = createLimiter();
  const tokens = new Set<number>();
  let runs = 0;
  const handler = async ({ step, task }: HandlerContext) => {
    runs++;
    const sleep = (name: string) =>
      limit(() => step.sleep(name, "1m").then(() => tokens.add(task.leaseToken)));
    await Promise.all([..."abc"].map(sleep));
  };
  const { advance, handle } = await startTask(t, handler, { worker: { parkedExecutions: 100 } });
  await advance("3m");
  assert.deepEqual([(await handle.get()).state, runs, tokens.size], ["completed", 1, 3]);
});

test("a handler starts again if a retry has changed its steps, or an update its payload", async (t) => {
  const seen: unknown[] = [];
  const handler = async ({ step, task }: HandlerContext) => {
    seen.push([task.json(), await step.run("a", () => seen.length)]);
    await step.waitFor("go");
  };
  const { drain, handle, client } = await startTask(t, handler, {
    worker: { parkedExecutions: 100 },
  });
  await drain();
  await client.tasks.retry(handle.id, { fromStep: "a", repeat: true });
  await drain();
  await client.tasks.update(handle.id, { payload: 7 });
  await handle.signal("go");
  await handle.result();
  assert.deepEqual(seen, [
    [{}, 0],
    [{}, 1],
    [7, 1],
  ]);
});

test("a stopping worker hands a task back between two steps", async (t) => {
  const [running, stopping] = [gate(), gate()];
  const { worker, handle, client, drain } = await startTask(t, async ({ step }) => {
    await step.run("a", () => {
      running.open();
      return stopping.opened;
    });
    await step.run("b", () => 2).catch(() => step.run("undo", () => 3));
  });
  await running.opened;
  const stopped = worker.stop();
  stopping.open();
  await Promise.all([stopped, drain()]);
  const { steps } = await client.tasks.steps(handle.id);
  const { state, attempts } = await handle.get();
  assert.deepEqual([steps.map(({ name }) => name), state, attempts], [["a"], "ready", 0]);
});

test("an error of a class that this process has never thrown is recognized by its name", () => {
  class ApiError extends Error {
    describe() {
      return `API: ${this.message}`;
    }
  }
  class CardError extends ApiError {}
  class OtherError extends Error {}
  const data = { classes: ["CardError", "ApiError", "Error"], message: "declined" };
  const error = restoreError(data, "");
  assert.deepEqual(
    [error instanceof OtherError, new ApiError() instanceof CardError],
    [false, false],
  );
  assert.equal(error instanceof ApiError && error.describe(), "API: declined");
  assert.ok(error instanceof CardError && error instanceof Error);
});
