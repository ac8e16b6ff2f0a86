/** `client.createWorker` with a real server. Every test runs over gRPC and over HTTP. */
import assert from "node:assert/strict";
import { after, afterEach, before, beforeEach, describe, test } from "node:test";
import { z } from "zod";
import type { WorkerEvents } from "../../../src/clients/typescript/events.ts";
import {
  type Client,
  type ClientWorkerOptions,
  createClient,
  defineTask,
  FailTask,
  PostponeTask,
  RetryTask,
  type Worker,
} from "../../../src/clients/typescript/index.ts";
import { FaultProxy } from "../fault-proxy.ts";
import { freePorts, makeDirectory, type Server, startServer } from "../process.ts";

const directory = makeDirectory();
let server: Server;

before(async () => {
  server = await startServer(directory.path, {}, await freePorts());
});

after(async () => {
  server.signal("SIGKILL");
  await server.ended;
  directory.remove();
});

function next<Name extends keyof WorkerEvents>(worker: Worker, event: Name) {
  return new Promise<WorkerEvents[Name]>((resolve) => worker.once(event, resolve));
}

function untilAborted(signal: AbortSignal): Promise<never> {
  return new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
}

for (const transport of ["grpc", "http"] as const) {
  describe(`a worker over ${transport}`, { timeout: 300_000 }, () => {
    let client: Client;
    const named = (name: string) => `${transport}-${name}`;
    const work = async (options: ClientWorkerOptions) => {
      const worker = client.createWorker(options);
      await worker.start();
      return worker;
    };
    beforeEach(() => {
      client = createClient(server.url, { transport });
    });
    afterEach(() => client.close());

    test("runs each task with its definition, and validates payloads and results", async () => {
      const double = defineTask({
        name: named("double"),
        payload: z.object({ n: z.string().transform(Number) }),
        result: z.object({ twice: z.number().max(100) }),
        handler: ({ n }) => ({ twice: 2 * n }),
      });
      const echo = defineTask({ name: named("echo"), handler: (_, { task }) => task.fairnessKey });
      await work({ tasks: [double, echo], leaseSeconds: "1m" });
      const { tasks } = client;
      assert.deepEqual(await (await tasks.enqueue(double, { n: "21" })).result(), { twice: 42 });
      assert.equal(await (await tasks.enqueue(echo, 1, { fairnessKey: "ada" })).result(), "ada");
      const invalid = await tasks.enqueue(double.name, { n: 21 });
      await assert.rejects(invalid.result(), { state: "failed", message: /invalid payload\.n: /u });
      const large = await tasks.enqueue(double, { n: "51" });
      await assert.rejects(large.result(), {
        state: "failed",
        message: /invalid result\.twice: /u,
      });
    });

    test("reports retries, postponements, failures and logs", async () => {
      const thrown = [
        new PostponeTask("later", { delaySeconds: 1 }),
        new RetryTask("again", { delaySeconds: 0 }),
        new FailTask("never", { cause: new TypeError("root") }),
      ];
      const worker = await work({
        queues: [named("fail")],
        handler(_task, { log }) {
          log(`${thrown.length} left`);
          throw thrown.shift();
        },
      });
      const events = Promise.all([next(worker, "postponed"), next(worker, "retried")]);
      const handle = await client.tasks.enqueue(named("fail"), 1);
      await assert.rejects(handle.result(), { state: "failed" });
      const { attempts, exception } = await handle.get();
      const types = [exception?.type, exception?.causes?.[0]?.type];
      assert.deepEqual([attempts, types], [2, ["FailTask", "TypeError"]]);
      assert.equal((await events)[0].delayMs, 1000);
      const { lines } = await client.tasks.getLog(handle.id);
      assert.equal(lines.map(({ text }) => text).join(), "3 left,2 left,1 left");
    });

    test("stores the stack of a failed task", async () => {
      const renderGreeting = () => Promise.reject(new RangeError("no name"));
      const worker = await work({ queues: [named("failed")], handler: renderGreeting });
      const failed = next(worker, "failed");
      const handle = await client.tasks.enqueue(named("failed"), 1, { maxAttempts: 1 });
      await failed;
      assert.match((await handle.get()).exception?.stack ?? "", /renderGreeting/u);
    });

    test("passes the results of dependencies and children, also those too large to deliver", async () => {
      const result = z.string().transform(({ length }) => length);
      const text = defineTask({
        name: named("text"),
        result,
        handler: (n: number) => "x".repeat(n),
      });
      const sum = defineTask({
        name: named("sum"),
        after: { small: text, large: text },
        async handler(_, { results, step }) {
          const child = await step.invoke(text, 20);
          return results.small + results.large + child;
        },
      });
      await work({ tasks: [text, sum], concurrency: 1 });
      const tasks = { small: text.with(1), large: text.with(300_000), sum: sum.with(0) };
      const workflow = await client.workflows.create({ tasks });
      assert.equal(await workflow.tasks.sum.result(), 300_021);
      const alone = await client.tasks.enqueue(sum.name, 0);
      await assert.rejects(alone.result(), { message: /results\.small: missing/u });
    });

    test("aborts a canceled task", async () => {
      const queues = [named("cancel")];
      const worker = await work({
        queues,
        handler: (_, { abortSignal: signal }) => untilAborted(signal),
      });
      const [started, canceled] = [next(worker, "started"), next(worker, "canceled")];
      const handle = await client.tasks.enqueue(named("cancel"), 1);
      await started;
      await handle.cancel();
      assert.equal((await canceled).task.id, handle.id);
    });

    test("renews the lease of the task's queue, and returns the task when it stops", async () => {
      const queues = [named("lease")];
      await client.queues.set(named("lease"), { leaseSeconds: "2h" });
      let hours = 0;
      const renewed = new Promise<void>((resolve, reject) => {
        const worker = client.createWorker({
          queues,
          async handler({ id }, { heartbeat, abortSignal: signal }) {
            await heartbeat();
            const { leaseUntil = "", createdAt } = await client.tasks.get(id);
            hours = Math.round((Date.parse(leaseUntil) - Date.parse(createdAt)) / 3_600_000);
            worker.stop({ graceSeconds: "1ms" }).then(resolve, reject);
            await untilAborted(signal);
          },
        });
        worker.start().catch(reject);
      });
      const [handle] = await Promise.all([client.tasks.enqueue(named("lease"), 1), renewed]);
      await work({ queues, handler: ({ attempt }) => attempt });
      assert.deepEqual([hours, await handle.result()], [2, 1]);
    });

    test("keeps its task and its result across a restart of the server", async () => {
      let finish = (_: string): void => undefined;
      const handler = () => new Promise<string>((resolve) => (finish = resolve));
      const worker = await work({ queues: [named("restart")], handler });
      const [started, disconnected] = [next(worker, "started"), next(worker, "disconnected")];
      const handle = await client.tasks.enqueue(named("restart"), 1);
      await started;
      server.signal("SIGKILL");
      await Promise.all([server.ended, disconnected]);
      finish("kept");
      server = await startServer(directory.path, {}, server.ports);
      assert.deepEqual([await handle.result(), (await handle.get()).attempts], ["kept", 1]);
    });
  });
}

test("a worker that stops returns a task that is on its way over HTTP", async (t) => {
  const proxy = new FaultProxy({ host: "127.0.0.1", port: Number(new URL(server.url).port) });
  await proxy.start();
  t.after(() => proxy.close());
  const [direct, client] = [server.url, `http://127.0.0.1:${proxy.port}`].map((url) =>
    createClient(url, { transport: "http" }),
  ) as [Client, Client];
  t.after(() => Promise.all([direct.close(), client.close()]));
  const worker = client.createWorker({ queues: ["on-its-way"], handler: () => undefined });
  await worker.start();
  proxy.setLine({ delayMs: 1_500 }, "dialer");
  const handle = await direct.tasks.enqueue("on-its-way", 1);
  while ((await handle.get()).state === "ready");
  proxy.setLine({}, "dialer");
  await worker.stop();
  const { state, attempts } = await handle.get();
  // On a slow machine the task has arrived before the stop.
  assert.match(`${state} ${attempts}`, /^(ready 0|completed 1)$/u);
});

test("invalid sets of tasks are rejected", () => {
  const client = createClient("http://127.0.0.1:1");
  const handler = () => undefined;
  const mail = defineTask({ name: "mail", handler });
  const cases: readonly [object, RegExp][] = [
    [{}, /tasks: missing/u],
    [{ tasks: [] }, /must not be empty/u],
    [
      { tasks: [mail, defineTask({ name: "mail", handler })] },
      /tasks\[1\]: mail is defined twice/u,
    ],
    [{ tasks: [defineTask({ name: "sms" })] }, /sms has no handler/u],
    [{ tasks: [mail.with(1)] }, /must be a definition/u],
    [{ tasks: [mail], handler }, /cannot be combined/u],
    [{ queue: "mail", handler }, /queues/u],
    [{ tasks: [mail], leaseSeconds: "5 months" }, /leaseSeconds: must be/u],
  ];
  for (const [options, message] of cases) {
    const create = () => client.createWorker(options as ClientWorkerOptions);
    assert.throws(create, { code: "invalid_argument", message });
  }
});
