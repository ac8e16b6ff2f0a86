/** `createClient` creates tasks and follows them in the same way over gRPC and over HTTP. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { promisify } from "node:util";
import { type } from "arktype";
import * as v from "valibot";
import { z } from "zod";
import {
  type Client,
  createClient,
  defineTask,
  TaskFailedError,
} from "../../../src/clients/typescript/index.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";
import { startProxy } from "./proxy.ts";

const directory = makeDirectory();
let server: Server;
before(async () => {
  server = await startServer(join(directory.path, "data"));
});
after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

for (const transport of ["grpc", "http"] as const) {
  describe(`over ${transport}`, () => {
    let client: Client;
    const named = (queue: string) => `${transport}-${queue}`;
    const claim = async (queue: string) => {
      const task = await client.workers.claim({ queues: [named(queue)], waitSeconds: "20s" });
      assert.ok(task);
      return task;
    };
    before(() => {
      client = createClient(server.url, { transport });
    });
    after(() => client.close());

    test("a schema's input is stored, and each reader transforms it once", async () => {
      const next = z.number().transform((n) => n + 1);
      const options = {
        tags: (n: number) => [`n${n}`],
        priority: 1,
        backoffSeconds: "1m" as const,
      };
      const add = defineTask({ name: named("add"), payload: next, result: next, options });
      const handle = await client.tasks.enqueue(add, 1, { priority: 5, tags: undefined });
      const { id, leaseToken, payload, tags, priority, backoffSeconds } = await claim("add");
      assert.deepEqual(
        [id, payload, tags, priority, backoffSeconds],
        [handle.id, 1, ["n2"], 5, 60],
      );
      await client.workers.complete(id, { leaseToken, result: 10 });
      assert.equal(await handle.result(), 11);
      assert.equal(await client.tasks.handle(add, id).result(), 11);
    });

    test("an invalid payload is rejected with its field, by every library", async () => {
      const schemas = [
        z.object({ to: z.array(z.string()) }),
        v.objectAsync({ to: v.arrayAsync(v.string()) }),
        type({ to: "string[]" }),
      ];
      const expected = { code: "invalid_argument", field: "payload.to[1]" };
      for (const payload of schemas) {
        const mail = defineTask({ name: named("invalid"), payload });
        const given = { to: ["a", 7 as never] };
        await assert.rejects(client.tasks.enqueue(mail, given), expected);
        await assert.rejects(
          client.tasks.enqueueMany([mail.with({ to: [] }), mail.with(given)]),
          expected,
        );
      }
      // The worker would get a plain object.
      const loose = defineTask({ name: named("invalid"), payload: z.object({ at: z.unknown() }) });
      await assert.rejects(client.tasks.enqueue(loose, { at: new Error("lost") }), {
        field: "payload.at",
      });
      await assert.rejects(client.tasks.enqueue(named("invalid"), null), { field: "payload" });
      assert.equal((await client.queues.get(named("invalid"))).ready, 0);
    });

    test("the tasks of a fairness key keep the order of the calls, despite slow validation", async () => {
      await client.queues.set(named("ordered"), { ordered: true });
      const slow = z.number().refine(async (n) => {
        for (let turn = n; turn < 6; turn++) await new Promise(setImmediate);
        return true;
      });
      const step = defineTask({
        name: named("ordered"),
        payload: slow,
        options: { fairnessKey: "a" },
      });
      const numbers = [0, 1, 2, 3, 4, 5];
      await Promise.all(numbers.map((n) => client.tasks.enqueue(step, n, { priority: n % 2 })));
      for (const n of numbers) {
        const { id, leaseToken, payload } = await claim("ordered");
        assert.equal(payload, n);
        await client.workers.complete(id, { leaseToken });
      }
    });

    test("keys deduplicate, and a rejected task does not affect the others", async () => {
      const queue = named("keys");
      const task = (payload: number, options: object) => ({ queue, payload, ...options });
      const [idempotencyKey, uniqueKey] = [named("once"), "u"];
      await client.tasks.enqueueMany([task(1, { idempotencyKey }), task(1, { uniqueKey })]);
      const outcomes = await client.tasks.enqueueMany([
        task(1, { idempotencyKey }),
        task(2, { idempotencyKey }),
        task(3, { uniqueKey }),
        task(4, { uniqueKey, onDuplicate: "reject" }),
        task(5, { delaySeconds: "1h" }),
        task(6, { webhook: "http://10.0.0.1/" }),
      ]);
      assert.deepEqual(
        outcomes.map((one) =>
          one.kind === "created" ? [one.handle.duplicate, one.handle.outcome] : one.error.code,
        ),
        [
          [true, undefined],
          "idempotency_conflict",
          [true, "kept"],
          "idempotency_conflict",
          [false, undefined],
          "invalid_argument",
        ],
      );
      const { ready, delayed } = await client.queues.get(queue);
      assert.deepEqual([ready, delayed], [2, 1]);
    });

    test("an iterable is enqueued whether it is awaited or iterated, and lists page", async () => {
      const count = defineTask({ name: named("many"), payload: z.number().nonnegative() });
      async function* rows(from: number) {
        for (let n = from; n < from + 300; n++) yield count.with(n);
      }
      assert.equal((await client.tasks.enqueueMany(rows(0))).length, 300);
      const kinds: string[] = [];
      for await (const { kind } of client.tasks.enqueueMany(rows(-1))) kinds.push(kind);
      assert.deepEqual(kinds, ["rejected", ...Array(299).fill("created")]);
      const first = await client.tasks.list({ queue: count.name, limit: 250 });
      const ids = new Set(first.items.map(({ id }) => id));
      const rest = client.tasks.list({ queue: count.name, limit: 250, cursor: first.cursor });
      for await (const { id } of rest) ids.add(id);
      assert.equal(ids.size, 599);
    });

    test("a handle reports progress, and why its task did not complete", async () => {
      const handle = await client.tasks.enqueue(named("fails"), {}, { maxAttempts: 1 });
      await assert.rejects(handle.result({ timeoutMs: 200 }), { code: "timeout" });
      const { id, leaseToken } = await claim("fails");
      await client.workers.heartbeat(id, { leaseToken, progress: 0.5 });
      const exception = { type: "TypeError", message: "no user", stack: "at send (mail.js:7)" };
      const seen: string[] = [];
      for await (const { state, progress } of handle.events()) {
        if (seen.length === 0)
          await client.workers.nack(id, { leaseToken, error: "no user", exception });
        seen.push(state === "leased" ? `${state} ${progress}` : state);
      }
      assert.deepEqual([seen[0], seen.at(-1)], ["leased 0.5", "failed"]);
      const error = await handle.result().catch((thrown: unknown) => thrown);
      assert.ok(error instanceof TaskFailedError);
      assert.deepEqual(
        [error.state, error.failureReason, error.exception],
        ["failed", "out_of_attempts", exception],
      );
    });

    test("close waits for the calls in flight, and ends the waits", async () => {
      const own = createClient(server.url, { transport });
      const handle = await own.tasks.enqueue(named("close"), 1);
      const slow = defineTask({
        name: named("close"),
        payload: z.number().refine(async () => true),
      });
      const calls = Promise.allSettled([
        own.tasks.enqueue(named("close"), 2),
        own.tasks.enqueue(slow, 3),
        own.tasks.enqueueMany([slow.with(4)]),
        own.tasks.enqueueMany(new Set([slow.with(5), slow.with(6)])),
        handle.result(),
      ]);
      await own.close();
      assert.equal((await client.queues.get(named("close"))).ready, 6);
      const ends = (await calls).map((one) => (one.status === "rejected" ? one.reason.code : "ok"));
      assert.deepEqual(ends, ["ok", "ok", "ok", "ok", "closed"]);
      await assert.rejects(own.tasks.enqueue(named("close"), 1), { code: "closed" });
      await assert.rejects(own.queues.get("a"), { code: "closed" });
    });

    test("a program that does not close its client exits, but not before its calls have ended", async () => {
      const script = `
        import { createClient } from "quorumq";
        const client = createClient(undefined, { transport: "${transport}" });
        const handle = await client.tasks.enqueue("exit", 1);
        for await (const update of handle.events()) break;
        const held = () => process.getActiveResourcesInfo().filter((kind) => kind === "Timeout");
        client.tasks.enqueue("exit", 2).then(() => console.log("timers", held().length));`;
      const options = { env: { ...process.env, QUORUMQ_URL: server.url }, timeout: 25_000 };
      const args = ["--input-type=module", "--eval", script];
      assert.equal(
        (await promisify(execFile)(process.execPath, args, options)).stdout,
        "timers 0\n",
      );
    });
  });
}

test("over HTTP, lost responses create no task twice", async (t) => {
  const proxy = await startProxy(server.url);
  const client = createClient(proxy.url, { transport: "http" });
  t.after(() => proxy.close());
  const queue = "lost";
  proxy.losses = 2;
  const handles = await Promise.all([1, 1, 1].map((n) => client.tasks.enqueue(queue, n)));
  assert.deepEqual(
    handles.map(({ duplicate }) => duplicate),
    [false, false, false],
  );
  proxy.losses = 1;
  await client.tasks.enqueue(queue, 1, { uniqueKey: "a", uniqueSeconds: "1h" });
  // This key could be free again by the time of a retry.
  proxy.losses = 1;
  await assert.rejects(client.tasks.enqueue(queue, 1, { uniqueKey: "b" }), {
    code: "unknown_outcome",
  });
  proxy.losses = Number.POSITIVE_INFINITY;
  await assert.rejects(client.tasks.enqueue("never", 1, { timeoutMs: 500 }), {
    code: "unknown_outcome",
  });
  await assert.rejects(client.tasks.enqueue(queue, Uint8Array.of(255)), /need gRPC/u);
  assert.equal((await client.queues.get(queue)).ready, 5);
  await client.close();
});

test("a workflow has the edges of its definitions, and a schedule their options", async () => {
  const client = createClient(server.url);
  const options = { maxAttempts: 7, idempotencyKey: "not needed" };
  const cut = defineTask({ name: "cut", result: z.object({ url: z.string() }), options });
  const publish = defineTask({ name: "publish", after: { video: cut } });
  const tasks = { video: cut.with({}), last: publish.with({}) };
  const workflow = await client.workflows.create({ id: "v7", tasks, deadlineSeconds: "1h" });
  const edges = (await workflow.get()).tasks.map(({ name, after }) => `${name}:${after}`);
  assert.deepEqual(edges.sort(), ["last:video", "video:"]);
  const again = await client.workflows.create({ id: "v7", tasks });
  assert.deepEqual([again.duplicate, again.tasks.last.id], [true, workflow.tasks.last.id]);
  await workflow.cancel();
  await assert.rejects(workflow.tasks.last.result(), { state: "canceled" });
  const schedule = await client.schedules.set("a", cut.with({}), { everySeconds: "52w" });
  assert.deepEqual([schedule.maxAttempts, schedule.everySeconds], [7, 31_449_600]);
  await client.close();
});
