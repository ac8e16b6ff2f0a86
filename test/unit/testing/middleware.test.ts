/** Middleware and codecs, through a whole node on virtual time. */
import { deepEqual, equal, match, notEqual, ok, rejects, throws } from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { type TestContext, test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import * as sdk from "../../../src/clients/typescript/index.ts";
import { createTestServer, type TestServerOptions } from "../../../src/testing/index.ts";
import { DocumentBlocks } from "../../integration/document-blocks.ts";

const { aesGcmCodec, createClient, defineTask, FailTask, PostponeTask } = sdk;

async function start(t: TestContext, options: TestServerOptions = {}) {
  const server = await createTestServer(options);
  t.after(server.close);
  return server;
}

function connect(t: TestContext, url: string, options: sdk.ClientOptions) {
  const client = createClient(url, options);
  t.after(() => client.close());
  return client;
}

/** Runs an example of the documentation, and returns its client. */
function clientOfExample(t: TestContext, holds: string, names: object): sdk.Client {
  const code = new DocumentBlocks("src/docs/features/middleware.md").take("js", holds);
  const scope = { ...sdk, ...names };
  const run = new Function(
    ...Object.keys(scope),
    `${code.replace(/^import .*$/gmu, "")}return client`,
  );
  const client: sdk.Client = run(...Object.values(scope));
  t.after(() => client.close());
  return client;
}

const echo = defineTask({ name: "echo", handler: (payload) => payload });

test("context travels with every way of creating a task", async (t) => {
  const request = new AsyncLocalStorage<unknown>();
  t.after(() => request.disable());
  const seen: Record<string, unknown> = {};
  const sources = new Set<string>();
  const carry: sdk.Middleware = {
    enqueue(call, next) {
      sources.add(call.source);
      call.attributes["request"] = request.getStore() as string;
      return next();
    },
    execute: ({ task }, next) => request.run(task.attributes?.["request"], next),
  };
  const note = defineTask({
    name: "note",
    async handler(way: string, { step }) {
      if (way === "parent") await step.invoke("note", "child");
      seen[way] = request.getStore();
    },
  });
  const { client, advance } = await start(t, { tasks: [note], middleware: [carry] });
  await request.run("r1", async () => {
    await client.tasks.enqueue(note, "parent");
    await client.tasks.enqueue("note", "named");
    await client.tasks.enqueueMany([note.with("list")]);
    await client.tasks.enqueueMany(new Set([note.with("stream")]));
    await client.workflows.create({ tasks: { only: note.with("workflow") } });
    await client.schedules.set("once", note.with("schedule"), { everySeconds: 60, maxRuns: 1 });
    const batch = await client.batches.create({ onFinish: note.with("follow-up") });
    await batch.add([note.with("member")]);
    await batch.close();
  });
  await advance("2m");
  deepEqual(Object.values(seen), Array(9).fill("r1"));
  equal(sources.size, 5);
});

test("an enqueue hook sees errors, can refuse a call, and keeps the order of calls", async (t) => {
  const codes: string[] = [];
  const guard: sdk.Middleware = {
    async enqueue({ payload }, next) {
      if (payload === "refused") throw new Error("not allowed");
      if (payload === "skipped") return;
      if (payload === "slow") await nextTurn();
      await next().catch((error) => codes.push(error.code));
    },
  };
  const order: string[] = [];
  const task = defineTask({ name: "q", handler: (name: string) => order.push(name) });
  const { client, drain } = await start(t, { tasks: [task], concurrency: 1, middleware: [guard] });
  await Promise.all(
    ["slow", "fast"].map((name) => client.tasks.enqueue(task, name, { idempotencyKey: name })),
  );
  const conflict = task.with("other", { idempotencyKey: "fast" });
  await rejects(client.tasks.enqueue(task, "other", conflict.options), {
    code: "idempotency_conflict",
  });
  const kinds = (outcomes: readonly sdk.EnqueueResult<unknown>[]) =>
    outcomes.map(({ kind }) => kind);
  deepEqual(kinds(await client.tasks.enqueueMany([conflict])), ["rejected"]);
  deepEqual(codes, ["idempotency_conflict", "idempotency_conflict"]);
  await rejects(client.tasks.enqueueMany([task.with("a"), task.with("refused")]), /not allowed/u);
  await rejects(client.tasks.enqueue(task, "skipped"), /must call next/u);
  const stream = new Set([task.with("refused"), task.with("last")]);
  deepEqual(kinds(await client.tasks.enqueueMany(stream)), ["rejected", "created"]);
  await drain();
  deepEqual(order, ["slow", "fast", "last"]);
});

test("an execute hook ends with each run: at a step's failure, a wait, an error and a cleanup", async (t) => {
  const runs: string[] = [];
  const record: sdk.Middleware = {
    async execute(execution, next) {
      const outcome = await next().catch((error) => error.message);
      runs.push(`${outcome}${execution.isSuspended ? ", suspended" : ""}`);
    },
  };
  const task = defineTask({
    name: "q",
    async handler(fails: boolean, { step }) {
      if (!fails) return 7;
      await step.run("flaky", ({ attempt }) => ok(attempt > 1, "no response"));
      await step.sleep("wait", "1h");
      throw new FailTask("declined");
    },
    onFailure: () => runs.push("onFailure"),
  });
  const { url, client, advance } = await start(t);
  const own = connect(t, url, { middleware: [record] });
  throws(() => own.createWorker({ tasks: [task], parkedExecutions: 5 }), /must be 0/u);
  await own.createWorker({ tasks: [task] }).start();
  const failing = await client.tasks.enqueue(task, true);
  await advance("2h");
  await rejects(failing.result(), /declined/u);
  equal(await (await client.tasks.enqueue(task, false)).result(), 7);
  deepEqual(runs, [
    "no response, suspended",
    "undefined, suspended",
    "declined",
    "onFailure",
    "undefined",
    "7",
  ]);
});

test("the context that a handler enters reaches no other handler", async (t) => {
  const user = new AsyncLocalStorage<number>();
  t.after(() => user.disable());
  const found: unknown[] = [];
  const task = defineTask({
    name: "q",
    handler(n: number, { step }) {
      if (n >= 0) found.push(user.getStore());
      user.enterWith(n);
      if (n < 0) return step.sleep("wait", "1d");
      return n % 2 === 0 ? undefined : nextTurn().then(() => user.enterWith(n));
    },
  });
  const { client, drain } = await start(t, { tasks: [task], concurrency: 3 });
  await client.tasks.enqueueMany(Array.from({ length: 22 }, (_, i) => task.with(i - 2)));
  await drain();
  deepEqual(found, Array(20).fill(undefined));
});

test("the recipe for Sentry reports each failed attempt in the trace of its request", async (t) => {
  const scopes = new AsyncLocalStorage<object>();
  t.after(() => scopes.disable());
  const events: object[] = [];
  const assign = (fields: object) => Object.assign(scopes.getStore() as object, fields);
  const Sentry = {
    getTraceData: () => ({ "sentry-trace": "t-1", baggage: "b" }),
    withIsolationScope: (call: (scope: object) => unknown) =>
      scopes.run({}, call, { setTags: assign }),
    continueTrace: (trace: object, call: () => unknown) => assign(trace) && call(),
    captureException: ({ message }: Error) => events.push({ message, ...scopes.getStore() }),
  };
  const errors = [new PostponeTask("later", { delaySeconds: 1 }), new Error("no response")];
  const handler = () => (errors.length > 0 ? Promise.reject(errors.shift()) : "sent");
  const mail = defineTask({ name: "mail", handler });
  const { url, advance } = await start(t);
  const client = clientOfExample(t, "Sentry", { Sentry, url });
  await client.createWorker({ tasks: [mail] }).start();
  const handle = await client.tasks.enqueue(mail);
  await advance("1h");
  equal(await handle.result(), "sent");
  const tags = { queue: "mail", taskId: handle.id, attempt: 1 };
  deepEqual(events, [{ message: "no response", ...tags, sentryTrace: "t-1", baggage: "b" }]);
});

const oldKey = Uint8Array.from({ length: 32 }, (_, i) => i);
const newKey = Buffer.alloc(32, 1).toString("base64");
const codec = aesGcmCodec({ keys: [oldKey] });

test("aesGcmCodec has the format of the Python client, and detects changes", () => {
  const context = { kind: "payload", queue: "q", isDeterministic: true } as const;
  const data = "cXcX6jSqrVWU+SciBhVKVzKBMFI7AGD6wnXx2tiI1eUXEsk=";
  const text = JSON.stringify({ $type: "encrypted", key: "630dcd29", data });
  equal(codec.encode('{"a":1}', context), text);
  notEqual(codec.encode('{"a":1}', { ...context, isDeterministic: false }), text);
  equal(codec.decode(text, context), '{"a":1}');
  for (const other of [data.replace("Vz", "Vy"), ""])
    throws(() => codec.decode(text.replace(data, other), context), /damaged or forged/u);
  for (const keys of [[], ["short"], [undefined as never]])
    throws(() => aesGcmCodec({ keys }), /keys/u);
});

test("a repeated idempotency key is a duplicate, also after a rotation and for a plain task", async (t) => {
  const { url, client: old } = await start(t, { codec });
  const plain = connect(t, url, {});
  const rotated = clientOfExample(t, "aesGcmCodec", { url, oldKey, newKey });
  for (const [idempotencyKey, first] of Object.entries({ old, plain })) {
    const send = (client: sdk.Client, n: number) =>
      client.tasks.enqueue("q", { n }, { idempotencyKey });
    const [{ id }, again] = [await send(first, 1), await send(rotated, 1)];
    deepEqual([again.id, again.duplicate], [id, true]);
    await rejects(send(rotated, 2), { code: "idempotency_conflict" });
  }
});

test("a worker without the key fails only the attempt, and names the key", async (t) => {
  const { url, client, drain, advance } = await start(t, { codec });
  const handle = await client.tasks.enqueue(echo, "secret", {
    backoffSeconds: "1m",
    backoffPolicy: "fixed",
  });
  const plain = connect(t, url, {});
  const other = connect(t, url, { codec: aesGcmCodec({ keys: [newKey] }) });
  for (const one of [plain, other]) {
    const worker = one.createWorker({ queues: ["echo"], handler: () => "ran" });
    await worker.start();
    await drain();
    await worker.stop();
    const { state, error = "" } = await handle.get();
    equal(state, "delayed");
    match(error, /the key 630dcd29/u);
    await advance("1m");
  }
  await client.createWorker({ tasks: [echo] }).start();
  equal(await handle.result(), "secret");
  for (const one of [plain, other])
    await rejects(one.tasks.handle(echo, handle.id).result(), /630dcd29/u);
  const [listed] = (await other.tasks.list()).items;
  throws(() => listed?.payload, /630dcd29/u);
});

test("a declared schedule has the same version each time that it is encrypted", async (t) => {
  const { client } = await start(t, { codec });
  const task = defineTask({
    name: "q",
    schedules: { often: { everySeconds: 60, payload: { a: 1 } } },
  });
  const publish = async () => {
    await client.definitions.publish([task]);
    return (await client.definitions.get("q")).version;
  };
  equal(await publish(), await publish());
  deepEqual((await client.schedules.get("q.often")).payload, { a: 1 });
});

test("the properties of a step's error are encrypted, and come back", async (t) => {
  const pay = defineTask({
    name: "pay",
    handler: (_, { step }) =>
      step
        .run("charge", () => Promise.reject(Object.assign(new FailTask("no"), { card: "4242" })))
        .catch(async (error) => {
          await step.sleep("pause", "1s");
          return error.card;
        }),
  });
  const { url, client, advance } = await start(t, { codec, tasks: [pay] });
  const handle = await client.tasks.enqueue(pay, {});
  await advance("1m");
  equal(await handle.result(), "4242");
  const stored = await (await fetch(`${url}/v1/tasks/${handle.id}/steps`)).text();
  ok(stored.includes("charge") && !stored.includes("card"), stored);
});
