import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { describe, type TestContext, test } from "node:test";
import { z } from "zod";
import { createClient, defineTask, FailTask } from "../../../src/clients/typescript/index.ts";
import {
  createTestServer,
  runHandler,
  type TestServerOptions,
} from "../../../src/testing/index.ts";

const startAt = "2030-01-01T00:00:00.000Z";
const hourMs = 3_600_000;

async function start(t: TestContext, options: TestServerOptions = {}) {
  const server = await createTestServer({ startAt, ...options });
  t.after(server.close);
  return { ...server, elapsedMs: () => server.now().getTime() - Date.parse(startAt) };
}

/** Starts a server with one definition, whose handler records the time of each call. */
async function startRecording(
  t: TestContext,
  options: TestServerOptions = {},
  fails: (call: number) => boolean = () => false,
) {
  const times: number[] = [];
  const job = defineTask({
    name: "job",
    handler: () => {
      if (fails(times.push(server.elapsedMs()))) throw new Error("down");
      return times.length;
    },
  });
  const server = await start(t, { tasks: [job], ...options });
  return { ...server, job, times };
}

/** Takes real time, like a query. */
const realWork = () => new Promise((resolve) => setTimeout(resolve, 5));

describe("advance", () => {
  test("a task fails four times over a day, and then succeeds", async (t) => {
    const backoff = {
      backoffPolicy: "fixed",
      backoffSeconds: "6h",
      backoffMaxSeconds: "6h",
    } as const;
    const server = await startRecording(t, { queues: { job: backoff } }, (call) => call < 5);
    const handle = await server.client.tasks.enqueue(server.job, {});
    await server.advance("1d");
    assert.deepEqual(
      server.times,
      [0, 6, 12, 18, 24].map((hours) => hours * hourMs),
    );
    assert.equal(await handle.result(), 5);
    assert.equal(server.elapsedMs(), 24 * hourMs);
  });

  test("an hourly schedule runs 24 times in a day, each at its time", async (t) => {
    const { client, advance, job, times } = await startRecording(t);
    await client.schedules.set("hourly", job.with({}), { cron: "0 * * * *" });
    await advance("1d");
    assert.deepEqual(
      times,
      Array.from({ length: 24 }, (_, i) => (i + 1) * hourMs),
    );
  });

  test("a monthly schedule follows its time zone through a year", async (t) => {
    const { client, advanceTo, job, times } = await startRecording(t);
    const when = { cron: "0 12 15 * *", timeZone: "Europe/Berlin" };
    await client.schedules.set("monthly", job.with({}), when);
    await advanceTo("2031-01-01T00:00:00Z");
    const hours = times.map((ms) => (ms / hourMs) % 24);
    assert.deepEqual(hours, [11, 11, 11, 10, 10, 10, 10, 10, 10, 10, 11, 11]);
  });

  test("a delay ends at its millisecond, and a deadline and the retention end", async (t) => {
    const settings = { retention: { doneSeconds: "1d" } };
    const { client, advance, enqueued, job, times } = await startRecording(t, { settings });
    await client.tasks.enqueue(job, {}, { delaySeconds: "1h" });
    const late = await client.tasks.enqueue("unserved", {}, { startWithinSeconds: "30m" });
    await advance(3599.999);
    assert.deepEqual(times, []);
    await advance("1ms");
    assert.deepEqual(times, [hourMs]);
    assert.equal((await late.get()).state, "expired");
    await advance("30d");
    assert.deepEqual(await enqueued(), []);
  });

  test("the lease of a task that the test has claimed expires", async (t) => {
    const { client, advance } = await start(t);
    const handle = await client.tasks.enqueue("job", {}, { maxAttempts: 1 });
    await client.workers.claim({ queues: ["job"], leaseSeconds: 60 });
    await advance("59s");
    assert.equal((await handle.get()).state, "leased");
    await advance("1m");
    assert.equal((await handle.get()).state, "failed");
  });

  test("a rate limit spreads tasks over its windows", async (t) => {
    const { client, advance, job, times } = await startRecording(t);
    await client.limits.set("hourly", { rate: 2, periodSeconds: "1h" });
    await client.queues.set("job", { limits: ["hourly"] });
    await client.tasks.enqueueMany(Array.from({ length: 5 }, () => job.with({})));
    await advance("1d");
    assert.deepEqual(
      times.map((ms) => Math.round(ms / hourMs)),
      [0, 0, 1, 1, 2],
    );
  });

  test("an open circuit breaker lets a probe through after its period", async (t) => {
    const queues = { job: { breakerFailures: 1, breakerSeconds: "1h" } } as const;
    const { client, advance, job, times } = await startRecording(t, { queues }, (call) => call < 2);
    await client.tasks.enqueue(job, {});
    await advance("1d");
    assert.deepEqual(times, [0, hourMs]);
  });

  test("a unique key is free again after its window", async (t) => {
    const { client, advance, job } = await startRecording(t);
    const enqueue = () => client.tasks.enqueue(job, {}, { uniqueKey: "a", uniqueSeconds: "1h" });
    await enqueue();
    await advance("59m");
    assert.equal((await enqueue()).duplicate, true);
    await advance("2m");
    assert.equal((await enqueue()).duplicate, false);
  });

  test("a handler that waits for its signal reaches its time limit", async (t) => {
    const aborted: number[] = [];
    const hang = defineTask({
      name: "hang",
      options: { timeLimitSeconds: "1m", maxAttempts: 1 },
      handler: async (_, { abortSignal: signal }) => {
        await once(signal, "abort");
        aborted.push(server.elapsedMs());
        signal.throwIfAborted();
      },
    });
    const server = await start(t, { tasks: [hang], idleSeconds: "1ms" });
    const handle = await server.client.tasks.enqueue(hang, {});
    await server.advance("1h");
    assert.deepEqual([aborted, (await handle.get()).state], [[60_000], "failed"]);
  });

  test("the same start time gives the same ids and the same jitter", async (t) => {
    const run = async () => {
      const { client, advance, job, times } = await startRecording(t, {}, () => true);
      const { id } = await client.tasks.enqueue(job, {});
      await advance("1d");
      return { id, times };
    };
    const [first, second] = await Promise.all([run(), run()]);
    assert.deepEqual([first.times.length, first], [5, second]);
  });
});

describe("drain", () => {
  test("handlers run only within it, with the tasks and workflows that they create", async (t) => {
    const first = defineTask({ name: "first", result: z.number(), handler: () => 20 });
    const second = defineTask({
      name: "second",
      after: { first },
      handler: (_, { results }) => results.first + 1,
    });
    const begin = defineTask({
      name: "begin",
      handler: async (_, { client }) => {
        await realWork();
        await client.workflows.create({
          tasks: { first: first.with({}), second: second.with({}) },
        });
      },
    });
    const { client, drain, enqueued, elapsedMs } = await start(t, {
      tasks: [begin, first, second],
    });
    for (const round of [1, 2]) {
      await client.tasks.enqueue(begin, {});
      await realWork();
      assert.equal((await enqueued(begin, { state: "ready" })).length, 1);
      await drain();
      assert.equal((await enqueued(second, { state: "completed" })).length, round);
    }
    assert.equal(elapsedMs(), 0);
  });

  test("it fails if tasks keep creating tasks, but not for a large backlog", async (t) => {
    const loop = defineTask({
      name: "loop",
      payload: z.object({ again: z.boolean() }),
      handler: async ({ again }, { client }) => {
        if (again) await client.tasks.enqueue("loop", { again });
      },
    });
    const { client, drain } = await start(t, { tasks: [loop], maxChainLength: 5 });
    await client.tasks.enqueueMany(Array.from({ length: 50 }, () => loop.with({ again: false })));
    await drain();
    await client.tasks.enqueue(loop, { again: true });
    await assert.rejects(drain(), /tasks keep creating tasks.*queue loop.*maxChainLength/);
  });

  for (const [width, calls] of [
    [300, 1],
    [1, 100],
  ] as const) {
    test(`a handler may create ${width} tasks in each of ${calls} calls`, async (t) => {
      const leaf = defineTask({ name: "leaf", handler: () => undefined });
      const fan = defineTask({
        name: "fan",
        async handler(_, { client }) {
          const tasks = Array.from({ length: width }, () => leaf.with({}));
          for (let i = 0; i < calls; i++) await client.tasks.enqueueMany(tasks);
        },
      });
      const server = await start(t, { tasks: [fan, leaf], maxChainLength: 20 });
      await server.client.tasks.enqueue(fan, {});
      await server.drain();
      assert.equal((await server.enqueued(leaf, { state: "completed" })).length, width * calls);
    });
  }

  test("it fails if each task creates several more", async (t) => {
    const split = defineTask({
      name: "split",
      async handler(_, { client }) {
        await client.tasks.enqueueMany([1, 2, 3].map((payload) => ({ queue: "split", payload })));
      },
    });
    const { client, drain } = await start(t, { tasks: [split], maxChainLength: 6 });
    await client.tasks.enqueue(split, {});
    await assert.rejects(drain(), /tasks keep creating tasks/);
  });

  for (const source of ["client", "url"]) {
    test(`it waits for a worker that the application creates from the ${source}`, async (t) => {
      const server = await start(t);
      const client = source === "url" ? createClient(server.url) : server.client;
      const slow = defineTask({ name: "slow", handler: () => realWork().then(server.elapsedMs) });
      await client.createWorker({ tasks: [slow] }).start();
      const now = await client.tasks.enqueue(slow, {});
      const later = await client.tasks.enqueue(slow, {}, { delaySeconds: "3d" });
      await server.drain();
      assert.equal((await now.get()).state, "completed");
      await server.advance("3d");
      assert.equal((await later.get()).state, "completed");
      assert.equal(await later.result(), 72 * hourMs);
      await client.close();
    });
  }

  test("it waits for webhooks", async (t) => {
    const bodies: string[] = [];
    const receiver = createServer((request, response) => {
      request.on("data", (body) => bodies.push(String(body))).on("end", () => response.end());
    });
    await once(receiver.listen(0, "127.0.0.1"), "listening");
    t.after(() => receiver.close().closeAllConnections());
    const { client, drain, job } = await startRecording(t);
    const webhook = `http://127.0.0.1:${(receiver.address() as AddressInfo).port}/`;
    const { id } = await client.tasks.enqueue(job, {}, { webhook });
    await drain();
    assert.ok(bodies.join("").includes(id));
  });
});

describe("a wait for a result", () => {
  test("drains the server, and continues through a later advance", async (t) => {
    const { client, advance, job } = await startRecording(t);
    assert.equal(await (await client.tasks.enqueue(job, {})).result(), 1);
    const later = await client.tasks.enqueue(job, {}, { delaySeconds: "1h" });
    const [result] = await Promise.all([later.result(), advance("1h")]);
    assert.equal(result, 2);
  });

  test("fails with the reason if the task cannot finish", async (t) => {
    const { client, job } = await startRecording(t, { idleSeconds: "1ms" });
    const delayed = await client.tasks.enqueue(job, {}, { delaySeconds: "1h" });
    const stands = { code: "timeout", message: /is delayed, and the clock is paused/ };
    await assert.rejects(delayed.result(), stands);
    await assert.rejects(delayed.result({ timeoutMs: 100 }), stands);
    const unserved = await client.tasks.enqueue("other", {});
    await assert.rejects(unserved.result(), /is ready, and no worker takes it/);
  });
});

describe("a test server", () => {
  test("serves other programs and event streams at its URL", async (t) => {
    const { client, url, drain, job } = await startRecording(t);
    const headers = { "content-type": "application/json" };
    const body = '{"queue":"job","payload":1}';
    const response = await fetch(`${url}/v1/tasks`, { method: "POST", headers, body });
    const { id } = (await response.json()) as { id: string };
    const states: string[] = [];
    for await (const { state } of client.tasks.handle(job, id).events()) {
      if (states.push(state) === 1) await drain();
    }
    assert.deepEqual([states[0], states.at(-1)], ["ready", "completed"]);
  });

  test("applies its settings, and rejects invalid options by name", async (t) => {
    const { client } = await start(t, { settings: { defaults: { maxAttempts: 2 } } });
    assert.equal((await (await client.tasks.enqueue("job", {})).get()).maxAttempts, 2);
    for (const [options, message] of [
      [{ task: [] }, /^task: unknown option; did you mean tasks/],
      [{ startAt: "soon" }, /^startAt: must be a time/],
      [{ settings: { raft: {} } }, /^settings\.raft: /],
      [{ settings: { defaults: { maxAttempts: 0 } } }, /^defaults\.maxAttempts: must be/],
      [{ queues: { job: { maxAttempts: -1 } } }, /maxAttempts/],
    ] as const) {
      await assert.rejects(createTestServer(options as never), {
        code: "invalid_argument",
        message,
      });
    }
  });

  test("closes while a handler hangs, and rejects later calls", async (t) => {
    let onStart = (): void => undefined;
    const started = new Promise<void>((resolve) => {
      onStart = resolve;
    });
    const hang = defineTask({ name: "hang", handler: () => new Promise(() => onStart()) });
    const server = await start(t, { tasks: [hang], idleSeconds: "1ms" });
    const other = createClient(server.url);
    await server.client.tasks.enqueue(hang, {});
    const drained = assert.rejects(server.drain(), { code: "closed" });
    await started;
    await Promise.all([server.close(), drained]);
    await assert.rejects(server.advance("1s"), { code: "closed" });
    await assert.rejects(other.tasks.enqueue("job", {}), /the test server is closed/);
  });
});

describe("runHandler", () => {
  const double = defineTask({
    name: "double",
    payload: z.object({ n: z.number().default(1) }),
    result: z.number().max(10),
    handler: ({ n }, { task, progress, log }) => {
      progress(0.5, "half");
      log(`attempt ${task.attempt}`);
      return 2 * n;
    },
  });

  test("returns the result, and captures progress and log", async () => {
    const run = runHandler(double, {}, { attempt: 2 });
    assert.deepEqual(
      [await run, run.progress, run.log],
      [2, [{ share: 0.5, text: "half" }], ["attempt 2"]],
    );
  });

  test("rejects unknown fields of the task", async () => {
    const run = runHandler(double, {}, { task: { key: "a" } as never });
    await assert.rejects(run, { message: /^task\.key: unknown option; use fairnessKey/ });
  });

  test("validates the payload, the result and the results of dependencies", async () => {
    const failsWith = (text: RegExp) => (error: unknown) =>
      error instanceof FailTask && text.test(error.message);
    await assert.rejects(runHandler(double, { n: "1" as never }), failsWith(/payload\.n/));
    await assert.rejects(runHandler(double, { n: 6 }), failsWith(/result/));
    const next = defineTask({
      name: "next",
      after: { double },
      handler: (_, { results }) => results.double + 1,
    });
    assert.equal(await runHandler(next, {}, { results: { double: 4 } }), 5);
    await assert.rejects(runHandler(next, {}), failsWith(/results\.double/));
  });
});
