/** Steps in the workers of a real server: over both transports, in sandboxes, and on two clusters. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { join } from "node:path";
import { after, before, test } from "node:test";
import {
  type Client,
  createClient,
  defineTask,
  type TaskDefinition,
} from "../../../src/clients/typescript/index.ts";
import { shorten } from "../../unit/clients/typescript/steps/harness.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";
import { until } from "../shard-processes.ts";

const { withCleanup, ...sandboxed }: Record<string, TaskDefinition> = await import(
  new URL("sandbox-child.mjs", import.meta.url).href
);
const directory = makeDirectory();
const slow = { timeout: 180_000 };
let servers: Server[];
let client: Client;

before(async () => {
  servers = await Promise.all(["a", "b"].map((name) => startServer(join(directory.path, name))));
  client = createClient(servers[0]?.url);
});

after(async () => {
  await client.close();
  for (const server of servers) server.signal("SIGKILL");
  await Promise.all(servers.map(({ ended }) => ended));
  directory.remove();
});

for (const transport of ["grpc", "http"] as const) {
  test(`over ${transport}, short sleeps lose no lease, attempt or log line`, slow, async (t) => {
    const own = createClient(servers[0]?.url, { transport });
    t.after(() => own.close());
    const logged = new Map<string, number>();
    const job = defineTask({
      name: `sleeps-${transport}`,
      options: { maxAttempts: 1 },
      async handler(_: object, { step, log, task }) {
        for (let i = 0; i < 10; i++) {
          await step.run(`log ${i}`, () => {
            logged.set(task.id, (logged.get(task.id) ?? 0) + 1);
            log("line");
          });
          await step.sleep(`sleep ${i}`, `${i}ms`);
        }
      },
    });
    const worker = own.createWorker({ tasks: [job], concurrency: 3 });
    const faults: unknown[] = [];
    for (const name of ["lost", "abandoned", "retried", "failed"] as const)
      worker.on(name, () => void faults.push(name));
    await worker.start();
    const handles = await Promise.all([1, 2, 3, 4, 5].map(() => own.tasks.enqueue(job, {})));
    for (const handle of handles) {
      await handle.result();
      const { lines } = await own.tasks.getLog(handle.id);
      assert.deepEqual([logged.get(handle.id), lines.length], [10, 10]);
    }
    assert.deepEqual(faults, []);
  });

  test(`over ${transport}, a parent waits for the handler of a canceled child`, slow, async (t) => {
    shorten(t, "clientStepCancelGraceMs");
    const own = createClient(servers[0]?.url, { transport });
    t.after(() => own.close());
    const trail: string[] = [];
    const child = defineTask({
      name: `exports-${transport}`,
      // Over gRPC, no regular heartbeat reveals the cancel in time.
      options: { leaseSeconds: 3600 },
      async handler(_: object, { abortSignal, heartbeat }) {
        await heartbeat();
        trail.push("start");
        await once(abortSignal, "abort");
        await heartbeat();
        trail.push("end");
      },
    });
    const parent = defineTask({
      name: `reports-${transport}`,
      async handler(_: object, { step }) {
        const exported = step.invoke(child, {});
        await step.run("started", () => until("the child has started", () => trail.length > 0));
        await exported.cancel();
        await exported.catch(() => step.cleanup.run("delete", () => void trail.push("delete")));
      },
    });
    const worker = own.createWorker({ tasks: [parent, child], concurrency: 2 });
    const canceled = once(worker as never, "canceled");
    await worker.start();
    await (await own.tasks.enqueue(parent, {})).result();
    assert.deepEqual(trail, ["start", "end", "delete"]);
    await canceled;
  });
}

test("the wait for a handler's branches does not count against its time limit", slow, async (t) => {
  let hooks = 0;
  const job = defineTask({
    name: "branches",
    options: { timeLimitSeconds: 1 },
    handler: (_: object, { step }) => Promise.all([step.waitFor("a"), step.waitFor("b")]),
    onCancel: () => void hooks++,
  });
  const worker = client.createWorker({ tasks: [job] });
  t.after(() => worker.stop());
  let timeouts = 0;
  worker.on("timedOut", () => void timeouts++);
  const suspended = new Promise((resolve) => worker.on("suspended", resolve));
  await worker.start();
  const handle = await client.tasks.enqueue(job, {});
  await suspended;
  await handle.cancel();
  await assert.rejects(handle.result(), { state: "canceled" });
  assert.deepEqual({ hooks, timeouts }, { hooks: 1, timeouts: 0 });
});

test("a running and a prefetched task clean up under the lease that they have", slow, async (t) => {
  const undone: string[] = [];
  let hasRun = false;
  const job = defineTask({
    name: "rent",
    async handler(name: string, { step }) {
      try {
        await step.waitFor("go");
        await step.run("work", ({ abortSignal }) => {
          hasRun = true;
          return once(abortSignal, "abort").then(() => abortSignal.throwIfAborted());
        });
      } finally {
        await step.cleanup.run("undo", () => void undone.push(name));
      }
    },
  });
  const worker = client.createWorker({ tasks: [job], concurrency: 1, prefetch: 4 });
  t.after(() => worker.stop());
  const events: string[] = [];
  for (const name of ["canceled", "lost", "abandoned", "retried", "failed"] as const)
    worker.on(name, () => void events.push(name));
  await worker.start();
  const running = await client.tasks.enqueue(job, "running");
  const prefetched = await client.tasks.enqueue(job, "prefetched");
  const reaches = (handle: typeof running, state: string) =>
    until(state, async () => (await handle.get()).state === state);
  await Promise.all([reaches(running, "waiting"), reaches(prefetched, "waiting")]);
  await running.signal("go");
  await until("the step runs", async () => hasRun);
  await prefetched.signal("go");
  await reaches(prefetched, "leased");
  assert.equal((await prefetched.cancel()).ending, "canceled");
  await running.cancel();
  for (const handle of [running, prefetched])
    await assert.rejects(handle.result(), { state: "canceled" });
  await worker.stop();
  assert.deepEqual(undone.sort(), ["prefetched", "running"]);
  assert.deepEqual(events, ["canceled", "canceled"]);
});

for (const [name, job] of Object.entries(sandboxed)) {
  test(`a handler ${name} has steps, and frees its sandbox while it waits`, slow, async (t) => {
    const worker = client.createWorker({ tasks: [job], concurrency: 1 });
    t.after(() => worker.stop());
    const suspended = new Promise((resolve) => worker.once("suspended", resolve));
    await worker.start();
    const handle = await client.tasks.enqueue(job, {});
    await suspended;
    await assert.rejects(
      (await client.tasks.enqueue(job, { repeats: true })).result(),
      /used twice/,
    );
    await handle.signal("go", "yes");
    assert.deepEqual(await handle.result(), ["yes", 9000]);
    const lines = (await client.tasks.getLog(handle.id)).lines.map(({ text }) => text);
    assert.deepEqual(lines, [lines[0], lines[0], "finally"]);
  });
}

test("a sandbox retries a step, reports a late branch, and cleans up", slow, async (t) => {
  const job = withCleanup as TaskDefinition;
  const worker = client.createWorker({ tasks: [job] });
  t.after(() => worker.stop());
  await worker.start();
  const handle = await client.tasks.enqueue(job, {});
  await until("the step runs", async () => (await client.tasks.getLog(handle.id)).lines.length > 0);
  await handle.cancel();
  await assert.rejects(handle.result(), { state: "canceled" });
  assert.equal((await client.tasks.getStep(handle.id, "undo")).result, "undone");
});

test("steps, signals and children stay in the cluster of their task", slow, async (t) => {
  const clusters = servers.map(({ url }, i) => ({ name: `c${i}`, url }));
  const both = createClient({ clusters });
  t.after(() => both.close());
  const echo = defineTask({ name: "echo", handler: (text: unknown) => text });
  const job = defineTask({
    name: "anywhere",
    handler: async (_: object, { step }) => step.invoke(echo, await step.waitFor("go")),
  });
  await both.createWorker({ tasks: [job, echo] }).start();
  for (const [idempotencyKey, one] of both.clusters) {
    const handle = await one.tasks.enqueue(job, {}, { idempotencyKey });
    await both.tasks.signal({ idempotencyKey }, "go", idempotencyKey);
    assert.equal(await handle.result(), idempotencyKey);
    assert.equal((await both.tasks.steps(handle.id)).steps.length, 2);
    assert.equal((await both.tasks.getStep(handle.id, "echo")).result, idempotencyKey);
    const waiting = await one.tasks.enqueue(job, {});
    await until("it waits", async () => (await waiting.get()).state === "waiting");
    assert.equal((await both.tasks.cancel(waiting.id, { force: true })).state, "canceled");
  }
});

test(
  "tasks that share a limiter finish on two workers, although steps fail in it",
  slow,
  async (t) => {
    const workers = ["a", "b"].map(() => {
      let tail: Promise<unknown> = Promise.resolve();
      const job = defineTask({
        name: "limited",
        handler(_: object, { step }) {
          const call = () => step.run("call", ({ attempt }) => assert.notEqual(attempt, 1));
          const result = tail.then(call);
          tail = result.catch(() => undefined);
          return result;
        },
      });
      return client.createWorker({ tasks: [job], concurrency: 1 });
    });
    t.after(() => Promise.all(workers.map((worker) => worker.stop())));
    const options = { backoffPolicy: "fixed", backoffSeconds: 0.05 } as const;
    const handles = await Promise.all(
      [1, 2, 3, 4].map(() => client.tasks.enqueue("limited", {}, options)),
    );
    await Promise.all(workers.map((worker) => worker.start()));
    await Promise.all(handles.map((handle) => handle.result()));
  },
);
