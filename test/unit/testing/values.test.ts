/** Values arrive unchanged on every way through a node. */
import { deepEqual, equal, match, rejects } from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { type TestContext, test } from "node:test";
import * as v from "valibot";
import { z } from "zod";
import { defineTask } from "../../../src/clients/typescript/index.ts";
import {
  createTestServer,
  runHandler,
  type TestServerOptions,
} from "../../../src/testing/index.ts";

async function start(t: TestContext, options: TestServerOptions = {}) {
  const server = await createTestServer(options);
  t.after(server.close);
  return server;
}

const id = z.uuid().default(() => randomUUID());
const rich = { at: new Date(5), sums: new Map([["a", 1n]]), own: { $type: "date", value: null } };

test("every attempt gets the default that the producer computed, and no stripped field is stored", async (t) => {
  const seen: string[] = [];
  const pay = defineTask({
    name: "pay",
    payload: z.object({ id }),
    result: z.object({ id }),
    handler(payload, { task }) {
      seen.push(payload.id);
      if (task.attempt < 3) throw new Error("no response");
      return { hash: "x" } as object;
    },
  });
  const { client, advance } = await start(t, { tasks: [pay] });
  const handle = await client.tasks.enqueue(pay, { hash: "x" } as object);
  await advance("1h");
  equal(seen.length, 3);
  for (const one of seen) deepEqual((await handle.get()).payload, { id: one });
  deepEqual((await client.tasks.getResult(handle.id)).result?.result, await handle.result());
});

test("payloads, results, signals, children and dependencies keep the values that JSON lacks", async (t) => {
  const echo = defineTask({ name: "echo", handler: (payload) => payload });
  const parent = defineTask({
    name: "parent",
    after: { echo },
    signals: { go: z.object({ at: z.date() }) },
    async handler(_, { step, results }) {
      return [results.echo, await step.invoke(echo, rich), await step.waitFor("go")];
    },
  });
  const { client, drain } = await start(t, { tasks: [echo, parent] });
  const { tasks } = await client.workflows.create({
    tasks: { echo: echo.with(rich), parent: parent.with({}) },
  });
  await tasks.parent.signal("go", rich);
  const values = [rich, Buffer.from("12"), Uint8Array.of(255), 5n];
  const handles = await Promise.all(values.map((value) => client.tasks.enqueue(echo, value)));
  const named = await client.tasks.enqueue("echo", rich);
  await drain();
  deepEqual(await tasks.parent.result(), [rich, rich, { at: rich.at }]);
  deepEqual(await Promise.all(handles.map((handle) => handle.result())), values);
  deepEqual([await named.result(), (await named.get()).payload], [rich, rich]);
  deepEqual((await client.tasks.list({ queue: "echo" })).items[0]?.payload, rich);
  deepEqual(await runHandler(echo, rich), rich);
});

test("a result that cannot be stored fails the task, and the work is done once", async (t) => {
  let runs = 0;
  const broken = v.pipeAsync(
    v.unknown(),
    v.checkAsync(() => Promise.reject(new Error("no database"))),
  );
  const getter = Object.defineProperty({}, "a", { enumerable: true, get: () => JSON.parse("") });
  const cases = [
    [undefined, { response: new Response() }, /result\.response: is an instance of/u],
    [undefined, getter, /cannot be stored/u],
    [broken, {}, /cannot be stored: no database/u],
  ] as const;
  const tasks = cases.map(([result, value], i) =>
    defineTask({ name: `q${i}`, result, handler: () => ++runs && value }),
  );
  const { client, advance } = await start(t, { tasks });
  const handles = await Promise.all(tasks.map((task) => client.tasks.enqueue(task, {})));
  await advance("1h");
  for (const [i, [, , message]] of cases.entries())
    match((await handles[i]?.get())?.error ?? "", message);
  equal(runs, cases.length);
});

test("a computed default does not turn a repeated idempotency key into a conflict", async (t) => {
  const pay = defineTask({ name: "pay", payload: z.object({ id, cents: z.number() }) });
  const { client } = await start(t);
  const options = { idempotencyKey: "order-7" };
  const first = await client.tasks.enqueue(pay, { cents: 5 }, options);
  const again = await client.tasks.enqueue(pay, { cents: 5 }, options);
  deepEqual([again.id, again.duplicate], [first.id, true]);
  const repeats = [5, 6].map((cents) => pay.with({ cents }, options));
  for (const source of [repeats, new Set(repeats)]) {
    const outcomes = await client.tasks.enqueueMany(source);
    deepEqual(
      outcomes.map((one) => (one.kind === "created" ? one.handle.id : one.error.code)),
      [first.id, "idempotency_conflict"],
    );
  }
  const explicit = client.tasks.enqueue(pay, { cents: 5, id: randomUUID() }, options);
  await rejects(explicit, { code: "idempotency_conflict" });
});
