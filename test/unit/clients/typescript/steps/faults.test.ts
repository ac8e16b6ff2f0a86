/** Steps while requests fail, leases end and workers stop. */
import assert from "node:assert/strict";
import { test } from "node:test";
import type { HandlerContext } from "../../../../../src/clients/typescript/index.ts";
import { gate, itemError, realWork, type Setup, startTask } from "./harness.ts";

for (const op of ["open", "save", "sleep", "suspend"]) {
  test(`a ${op} whose response is lost is repeated, and uses no attempt`, async (t) => {
    let [calls, losses] = [0, 0];
    const intercept: Setup["intercept"] = async (items, forward) => {
      const response = await forward();
      return items[0]?.op === op && losses++ === 0 ? itemError(items, "unknown_outcome") : response;
    };
    const handler = async ({ step }: HandlerContext) => {
      await step.run("a", () => ++calls);
      await step.sleep("b", "1s");
    };
    const { advance, events } = await startTask(t, handler, { intercept });
    await advance(2);
    assert.deepEqual([calls, ...events], [1, "suspended", "completed"]);
  });
}

test("loads that do not fit into a response are repeated without a backoff", async (t) => {
  const intercept: Setup["intercept"] = async (items, forward) => {
    const response = await forward();
    let loads = 0;
    const results = JSON.parse(response.text).results.map((result: object, i: number) =>
      items[i]?.op === "open" && loads++ > 0 ? { code: "overloaded" } : result,
    );
    return { ...response, text: JSON.stringify({ results }) };
  };
  const { open, opened } = gate();
  let started = 0;
  const handler = async ({ step }: HandlerContext) => {
    if (++started === 4) open();
    await opened;
    await step.run("a", () => 1);
  };
  const { client, job, drain, events } = await startTask(t, handler, { intercept });
  await client.tasks.enqueueMany([job.with({}), job.with({}), job.with({})]);
  await drain();
  assert.deepEqual(events, Array(4).fill("completed"));
});

test("a suspension that is rejected fails the attempt", async (t) => {
  const intercept: Setup["intercept"] = async (items, forward) =>
    items[0]?.op === "suspend" ? itemError(items, "permission_denied") : forward();
  const { drain, handle } = await startTask(t, ({ step }) => step.sleep("a", "9s"), { intercept });
  await drain();
  assert.equal((await handle.get()).error, "permission_denied");
});

test("a suspension that a retry has overtaken uses no attempt", async (t) => {
  let suspensions = 0;
  const intercept: Setup["intercept"] = async (items, forward) =>
    items[0]?.op === "suspend" && suspensions++ === 0
      ? itemError(items, "precondition_failed")
      : forward();
  const { drain, handle } = await startTask(t, ({ step }) => step.sleep("a", "9s"), { intercept });
  await drain();
  const { state, attempts, error } = await handle.get();
  assert.deepEqual([state, attempts, error], ["waiting", 0, undefined]);
});

test("a task that is delivered again before its suspension is confirmed runs again", async (t) => {
  const [response, restarted] = [gate(), gate()];
  let signal = async (): Promise<unknown> => undefined;
  const intercept: Setup["intercept"] = async (items, forward) => {
    if (items[0]?.op !== "suspend") return forward();
    await signal();
    const result = await forward();
    await response.opened;
    return result;
  };
  const handler = async ({ step, client, task }: HandlerContext) => {
    signal = () => client.tasks.signal(task.id, "go");
    await step.waitFor("go");
    restarted.open();
    await step.run("after", () => response.opened);
  };
  const { drain, events } = await startTask(t, handler, { intercept });
  await restarted.opened;
  response.open();
  await drain();
  assert.deepEqual(events, ["suspended", "completed"]);
});

test("a value that the node rejects fails only its own task", async (t) => {
  const { open, opened } = gate();
  let started = 0;
  const { handle, client, job } = await startTask(t, async ({ step, task }) => {
    await step.run("a", async () => {
      if (++started === 2) open();
      await opened;
      return task.priority === 0 ? JSON.parse('{"__proto__":1}') : 1;
    });
  });
  await (await client.tasks.enqueue(job, {}, { priority: 1 })).result();
  await assert.rejects(handle.result(), { state: "failed" });
});

test("a forced cancel rejects running steps, waits and later calls with its code", async (t) => {
  const codes: unknown[] = [];
  const { drain, events } = await startTask(t, async ({ step, client, task }) => {
    const wait = step.waitFor("never");
    const cancel = step.run("a", () => client.tasks.cancel(task.id, { force: true }));
    await cancel.catch(({ code }) => codes.push(code));
    await wait.catch(({ code }) => codes.push(code));
    await step.run("b", () => codes.push("ran")).catch(({ code }) => codes.push(code));
  });
  await drain();
  assert.deepEqual([...codes, ...events], ["canceled", "canceled", "canceled", "canceled"]);
});

test("a stopping worker stores the step that is running, and starts no other", async (t) => {
  const { open, opened } = gate();
  const { worker, handle, client, drain } = await startTask(t, async ({ step }) => {
    await step.run("a", ({ abortSignal: signal }) => {
      open();
      return new Promise((resolve) => signal.addEventListener("abort", () => resolve(1)));
    });
    await step.run("b", () => 2);
  });
  await opened;
  await Promise.all([worker.stop({ graceSeconds: 0 }), drain()]);
  const { steps } = await client.tasks.steps(handle.id);
  assert.deepEqual([steps.map(({ name }) => name), (await handle.get()).attempts], [["a"], 0]);
});

test("a child that exceeds a quota postpones its parent, after the running steps", async (t) => {
  let [isFull, calls] = [true, 0];
  const intercept: Setup["intercept"] = async (items, forward) => {
    if (!isFull || items.at(-1)?.op !== "invoke") return forward();
    const { results = [] } =
      items.length > 1 ? JSON.parse((await forward(items.slice(0, -1))).text) : {};
    results.push({ code: "rate_limited", error: "rate_limited" });
    return { status: 200, headers: {}, text: JSON.stringify({ results }) };
  };
  const handler = async ({ step }: HandlerContext) => {
    const slow = step.run("slow", () => realWork().then(() => ++calls));
    await Promise.all([slow, step.invoke("a", 1)]).catch(() => step.run("undo", () => ++calls));
  };
  const setup = { intercept, options: { maxAttempts: 1 } };
  const { advance, handle } = await startTask(t, handler, setup);
  await advance(12);
  assert.match((await handle.get()).error ?? "", /postponed until the server accepts a step/u);
  isFull = false;
  await advance(6);
  assert.deepEqual([(await handle.get()).waitsFor, calls], ["child", 1]);
});

test("a task is postponed while the cluster responds with upgrading", async (t) => {
  const text = JSON.stringify({ code: "upgrading", error: "this needs a higher feature level" });
  let isUpgrading = true;
  const intercept: Setup["intercept"] = async (_, forward) =>
    isUpgrading ? { status: 503, headers: {}, text } : forward();
  const handler = ({ step }: HandlerContext) => step.run("a", () => 1).catch(() => 0);
  const setup = { intercept, options: { maxAttempts: 1 } };
  const { advance, handle } = await startTask(t, handler, setup);
  await advance(20);
  assert.match((await handle.get()).error ?? "", /postponed until the server accepts a step/u);
  isUpgrading = false;
  await advance(20);
  assert.equal(await handle.result(), 1);
});

test("a step that is called after a cancel does not run because another was interrupted", async (t) => {
  let [executions, invoices] = [0, 0];
  const intercept: Setup["intercept"] = async (items, forward) =>
    executions === 1 && items[0]?.op === "fail" ? itemError(items, "lease_lost") : forward();
  const handler = async ({ step, client, task }: HandlerContext) => {
    executions++;
    const decline = () => Promise.reject(new Error("declined"));
    await step.run("card", decline, { maxAttempts: 1 }).catch(async () => {
      await client.tasks.cancel(task.id);
      await realWork();
      await step.run("invoice", () => ++invoices);
    });
  };
  const { advance, handle } = await startTask(t, handler, { intercept });
  await advance(400);
  assert.deepEqual([(await handle.get()).state, invoices], ["canceled", 0]);
});

test("running steps that are stored count once towards a task's maximum", async (t) => {
  const last = gate();
  const handler = async ({ step }: HandlerContext) => {
    const running = Array.from({ length: 520 }, (_, i) => step.run(`r${i}`, () => last.opened));
    const other = async () => {
      // The outcome of a step beside a wait causes a load.
      await Promise.race([step.waitFor("never"), step.run("first", realWork)]);
      await step.run("last", last.open).finally(last.open);
    };
    await Promise.all([...running, other()]);
  };
  const { drain, handle } = await startTask(t, handler);
  await drain();
  assert.equal((await handle.get()).state, "completed");
});

test("a step that follows a compensation is stored before it begins", async (t) => {
  const { drain, requests } = await startTask(t, async ({ step }) => {
    const decline = () => Promise.reject(new Error("declined"));
    await step
      .run("card", decline, { maxAttempts: 1 })
      .catch(() => step.cleanup.run("refund", () => 1));
    await step.run("mail", () => 1);
  });
  await drain();
  const operations = requests.flat().flatMap(({ name, op }) => (name === "mail" ? op : []));
  assert.deepEqual(operations, ["fail", "save"]);
});
