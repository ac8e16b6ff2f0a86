/** Children and batches, as a handler sees them. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { defineTask, FailTask } from "../../../../../src/clients/typescript/index.ts";
import { runHandler } from "../../../../../src/testing/index.ts";
import { startTask } from "./harness.ts";

/** A payment that charges, and then cannot send its receipt until `mail.isUp`. */
function payments() {
  const charges: string[] = [];
  const mail = { isUp: false };
  const payment = defineTask({
    name: "payments",
    async handler(_: object, { step }) {
      await step.run("charge", ({ idempotencyKey }) => void charges.push(idempotencyKey));
      await step.run("receipt", () => {
        if (!mail.isUp) throw new FailTask("SMTP 421");
      });
      return "paid";
    },
  });
  return { charges, mail, payment };
}

for (const queues of [["job"], ["payments"], ["payments", "job"]]) {
  test(`a retry of ${queues.join(" and ")} completes the tree with one charge`, async (t) => {
    const { charges, mail, payment } = payments();
    const { client, drain, handle } = await startTask(t, ({ step }) => step.invoke(payment, {}), {
      others: [payment],
    });
    await assert.rejects(handle.result(), /SMTP 421/u);
    mail.isUp = true;
    await Promise.all(queues.map((queue) => client.queues.retry(queue)));
    await drain();
    assert.deepEqual([await handle.result(), charges.length], ["paid", 1]);
  });
}

test("a child is not retried after its parent has returned a fallback", async (t) => {
  const { payment } = payments();
  const { client, handle } = await startTask(
    t,
    async ({ step }) => {
      const child = step.invoke(payment, {});
      return child.catch(() => child.id);
    },
    { others: [payment] },
  );
  const retry = client.tasks.retry(String(await handle.result()));
  await assert.rejects(retry, /parent has already acted/u);
});

test("the id and the result of a child that is refused both reject", async (t) => {
  const { handle } = await startTask(t, async ({ step }) => {
    const options = { uniqueKey: "k", onDuplicate: "reject" } as const;
    await step.invoke("idle", {}, options).id;
    const second = step.invoke("idle", {}, { ...options, name: "second" });
    return [await second.id.catch(String), await second.catch(String)];
  });
  for (const text of (await handle.result()) as string[])
    assert.match(text, /not created: another task holds the unique key/u);
});

test("the error of a child that has timed out says so", async (t) => {
  const { advance, handle } = await startTask(t, ({ step }) =>
    step.invoke("idle", {}, { timeout: "1h", runAt: new Date("2031-01-01T00:00:00Z") }),
  );
  await advance("2h");
  await assert.rejects(handle.result(), /TIMED_OUT/u);
});

test("a step waits for a batch, and for what its members add after the close", async (t) => {
  const page = defineTask({
    name: "pages",
    options: { delaySeconds: 60 },
    handler({ depth }: { depth: number }, { step, task }) {
      const options = { batchId: task.batchId, delaySeconds: 60 };
      if (depth > 0) void step.invoke("pages", { depth: depth - 1 }, options);
    },
  });
  const { advance, handle } = await startTask(
    t,
    async ({ step, client }) => {
      const id = await step.run("start", async () => {
        const batch = await client.batches.create({ id: "crawl" });
        await batch.add([page.with({ depth: 3 })]);
        return (await batch.close()).id;
      });
      const early = await step.waitForBatch("early", id, { timeout: "1s" });
      const missing = await step.waitForBatch("none", "none").catch(({ code }) => code);
      const { state, total } = await step.waitForBatch("all", id);
      return [early ?? null, missing, state, total];
    },
    { others: [page] },
  );
  await advance("10m");
  assert.deepEqual(await handle.result(), [null, "not_found", "completed", 4]);
});

test("a wait for a batch that is held behind its task fails that task without a retry", async (t) => {
  let failures = 0;
  const entry = defineTask({
    name: "ledger",
    async handler(_: object, { step }) {
      await step.waitForBatch("all", "b").catch((error) => {
        failures += 1;
        throw error;
      });
    },
  });
  const { advance, client } = await startTask(t, async () => 1, { others: [entry] });
  await client.queues.set("ledger", { ordered: true });
  const batch = await client.batches.create({ id: "b" });
  const waiter = await client.tasks.enqueue(entry, {}, { fairnessKey: "k" });
  await batch.add([entry.with({}, { fairnessKey: "k" })]);
  await batch.close();
  await advance("10m");
  await assert.rejects(waiter.result(), /could never end/u);
  assert.equal(failures, 1);
});

test("runHandler takes the outcomes of batches", async () => {
  const job = defineTask({
    name: "job",
    handler: async (_: object, { step }) => (await step.waitForBatch("all", "b")).state,
  });
  assert.equal(await runHandler(job, {}, { batches: { b: { state: "failed" } } }), "failed");
  await assert.rejects(runHandler(job, {}), /batches: the handler waits for "all"/u);
});

test("a task does not complete if a cancel has refused a child that nothing awaits", async (t) => {
  const task: Awaited<ReturnType<typeof startTask>> = await startTask(
    t,
    async ({ step, task: { id } }) => {
      await step.run("cancel", () => task.client.tasks.cancel(id).then(() => 1));
      void step.invoke("idle", {});
    },
  );
  await task.drain();
  assert.equal((await task.handle.get()).state, "canceled");
});
