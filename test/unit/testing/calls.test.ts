/** Calls of the client that must end, or must be refused, through a whole node on virtual time. */
import { deepEqual, equal, notEqual, rejects } from "node:assert/strict";
import { type TestContext, test } from "node:test";
import {
  type Client,
  defineTask,
  FailTask,
  RetryTask,
  type TaskFailedError,
} from "../../../src/clients/typescript/index.ts";
import {
  createTestServer,
  runHandler,
  type TestServerOptions,
} from "../../../src/testing/index.ts";

const broken = defineTask({
  name: "broken",
  handler(): never {
    throw new FailTask("no");
  },
});

async function start(t: TestContext, options: TestServerOptions = {}) {
  const server = await createTestServer({ tasks: [broken], ...options });
  t.after(server.close);
  const { id } = await server.client.tasks.enqueue(broken, {});
  await server.drain();
  return { ...server, failedId: id };
}

test("calls over a full quota fail instead of waiting for the paused clock", async (t) => {
  const queues = { broken: { deadLetterQueue: "letters" } };
  const { client, failedId } = await start(t, { settings: { tenants: { tasks: 2 } }, queues });
  const limited = { code: "rate_limited" };
  await rejects(client.tasks.enqueue("other", {}), limited);
  await rejects(client.queues.retry("broken"), limited);
  await rejects(client.tasks.retry(failedId), limited);
});

test("a search for one failed task passes the blocks that have none", async (t) => {
  const { client, drain } = await start(t);
  await client.tasks.enqueue(broken, {});
  await drain();
  for (let i = 0; i < 2; i++) equal((await client.queues.retry("broken", { limit: 1 })).retried, 1);
});

test("a task's retry needs no step, but a finished task", async (t) => {
  const { client, failedId } = await start(t);
  await rejects(client.tasks.retry(failedId, { discardSignals: true }), {
    field: "discardSignals",
  });
  const { state, attempts } = await client.tasks.retry(failedId);
  deepEqual([state, attempts], ["ready", 0]);
  await rejects(client.tasks.retry(failedId), {
    code: "precondition_failed",
    message: /is ready/u,
  });
  await client.tasks.cancel(failedId);
  equal((await client.tasks.retry(failedId)).state, "ready");
  await client.queues.purge("broken", { ids: [failedId] });
  await rejects(client.tasks.retry(failedId), { code: "not_found" });
});

test("a task's retry fails if its workflow was canceled", async (t) => {
  const { tasks, workflows } = (await start(t)).client;
  const workflow = await workflows.create({ tasks: { a: { queue: "other", payload: 1 } } });
  await workflow.cancel();
  const [task] = (await tasks.list({ queue: "other" })).items;
  await rejects(tasks.retry(task?.id ?? ""), { code: "precondition_failed", message: /workflow/u });
});

test("a number that is not finite is refused by name", async (t) => {
  const { client, failedId } = await start(t);
  for (const value of [Number.NaN, Number.POSITIVE_INFINITY]) {
    await rejects(client.queues.purge("broken", { states: ["failed"], limit: value }), {
      code: "invalid_argument",
      field: "limit",
    });
    await rejects(client.limits.set("l", { concurrency: value }), { field: "concurrency" });
    await rejects(
      client.queues.update("broken", () => ({ maxAttempts: value })),
      { field: "maxAttempts" },
    );
  }
  equal((await client.tasks.get(failedId)).state, "failed");
});

test("a signal aborts a call whose source or callback has stalled", async (t) => {
  const { client } = await start(t);
  const reason = new Error("enough");
  const stall = (abort: AbortController) =>
    new Promise<never>(() => setImmediate(() => abort.abort(reason)));
  const [reading, updating] = [new AbortController(), new AbortController()];
  async function* source() {
    yield { queue: "other", payload: 1 };
    await stall(reading);
  }
  await rejects(client.tasks.enqueueMany(source(), { abortSignal: reading.signal }), reason);
  await rejects(
    client.queues.update("other", () => stall(updating), { abortSignal: updating.signal }),
    reason,
  );
});

test("the error of a failed child keeps its reason after the child was purged", async (t) => {
  const parent = defineTask({
    name: "parent",
    async handler(_, { step, task }) {
      const error = await step.invoke(broken, {}).catch((thrown: unknown) => thrown);
      if (task.attempt > 1) return (error as TaskFailedError).failureReason;
      await client.queues.purge(broken.name, { states: ["failed"] });
      throw new RetryTask("again", { delaySeconds: 0 });
    },
  });
  const { client }: { client: Client } = await start(t, { tasks: [broken, parent] });
  equal(await (await client.tasks.enqueue(parent, {})).result(), "permanent");
});

test("the error of a failed child has its reason and its exception", async (t) => {
  const parent = defineTask({
    name: "parent",
    async handler(_, { step }) {
      try {
        return await step.invoke(broken, {});
      } catch (error) {
        const { failureReason, exception } = error as TaskFailedError;
        return [failureReason, exception?.message];
      }
    },
  });
  const { client } = await start(t, { tasks: [broken, parent] });
  deepEqual(await (await client.tasks.enqueue(parent, {})).result(), ["permanent", "no"]);
  const children = { broken: new FailTask("no") };
  deepEqual(await runHandler(parent, {}, { children }), ["permanent", "no"]);
});

test("two calls of runHandler do not share idempotency keys", async () => {
  const job = defineTask({
    name: "job",
    handler: (_: object, { step }) => step.run("charge", ({ idempotencyKey }) => idempotencyKey),
  });
  notEqual(await runHandler(job, {}), await runHandler(job, {}));
});
