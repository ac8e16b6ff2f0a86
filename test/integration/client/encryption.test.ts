/** With a codec, no value reaches the server's files, its backups or any log. The store does not compress. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { inspect } from "node:util";
import * as v from "valibot";
import {
  aesGcmCodec,
  createClient,
  defineTask,
  FailTask,
  type TaskDefinition,
} from "../../../src/clients/typescript/index.ts";
import { makeDirectory, startServer } from "../process.ts";

const marker = "marker-4711";
/** It is not encrypted, and shows that the search would find the marker. */
const control = "control-4711";
const secret = { marker, at: new Date(0) };

const echo = defineTask({ name: "echo", handler: (payload) => payload });
const order = defineTask({
  name: "order",
  after: { echo },
  // The messages of valibot quote the value.
  signals: { go: v.object({ marker: v.string() }) },
  schedules: { yearly: { cron: "0 0 1 1 *", payload: secret } },
  async handler(payload, { step, results, output }) {
    output(marker);
    const saved = await step.run("save", () => payload);
    const large = await step.run("large", () => marker.repeat(20_000));
    const looped = await step.loop("loop", saved, (state, { round, done }) =>
      round < 1 ? state : done(state),
    );
    const child = await step.invoke(echo, looped);
    return [results.echo, child, await step.waitFor("go"), large.slice(0, marker.length)];
  },
});
const failing = [
  defineTask({ name: "bad-payload", payload: v.number(), handler: () => 1 }),
  defineTask({ name: "bad-result", result: v.number(), handler: () => marker as never }),
  defineTask({
    name: "declined",
    handler: () => Promise.reject(new FailTask("no", { result: secret })),
  }),
];

test("a marker in payloads, results, step results and signals is stored and logged nowhere", async (t) => {
  const directory = makeDirectory();
  const server = await startServer(directory.path, { LOG_LEVEL: "debug" });
  t.after(async () => {
    server.signal("SIGKILL");
    await server.ended;
    directory.remove();
  });
  const lines: unknown[] = [];
  const log = (...parts: unknown[]) => void lines.push(parts);
  const logger = { debug: log, info: log, warn: log, error: log };
  const codec = aesGcmCodec({ keys: [randomBytes(32)] });
  const { boxed }: { boxed: TaskDefinition } = await import(
    new URL("encrypted-sandbox.mjs", import.meta.url).href
  );

  for (const transport of ["grpc", "http"] as const) {
    const client = createClient(server.url, { transport, codec, logger });
    t.after(() => client.close());
    const tasks = [echo, order, boxed, ...failing];
    await client.createWorker({ tasks, parkedExecutions: 0 }).start();
    const workflow = await client.workflows.create({
      tasks: { echo: echo.with(secret), order: order.with(secret, { attributes: { control } }) },
    });
    const { id } = workflow.tasks.order;
    await client.tasks.signal(id, "go", marker);
    await workflow.tasks.order.signal("go", secret);
    assert.deepEqual(await workflow.tasks.order.result(), [secret, secret, { marker }, marker]);
    let text = "";
    for await (const chunk of workflow.tasks.order.output()) text += chunk.text;
    assert.equal(text, marker);
    assert.deepEqual((await client.tasks.getStep(id, "save")).result, secret);
    for (let i = 0; i < 2; i++)
      assert.deepEqual(await (await client.tasks.enqueue(boxed, secret)).result(), {
        copy: secret,
      });

    const fail = async (queue: string) => (await client.tasks.enqueue(queue, marker)).result();
    await assert.rejects(fail("bad-payload"), /invalid payload: does not match/u);
    await assert.rejects(fail("bad-result"), /invalid result: does not match/u);
    await assert.rejects(fail("declined"), { result: secret });

    await client.schedules.set("own", echo.with(secret), { cron: "0 0 1 1 *" });
    const batch = await client.batches.create({ onFinish: echo.with(secret) });
    await batch.add([echo.with(secret)]);
    await batch.close();
    await batch.wait();
    assert.deepEqual((await batch.results()).items[0]?.result, secret);
    await client.close();
  }

  const both = createClient({ clusters: [{ name: "only", url: server.url }], codec });
  t.after(() => both.close());
  const manual = await both.tasks.enqueue("manual", {});
  await both.tasks.update(manual.id, { payload: secret });
  const claimed = await both.workers.claim({ queues: ["manual"], waitSeconds: 20 });
  assert.deepEqual(claimed?.payload, secret);
  await both.workers.complete(manual.id, { leaseToken: claimed?.leaseToken, result: secret });
  assert.deepEqual(await manual.result(), secret);

  const backup = Buffer.from(
    await new Response(await both.clusters.get("only")?.cluster.backup()).arrayBuffer(),
  );
  server.signal("SIGTERM");
  const { stdout, stderr } = await server.ended;
  const files = readdirSync(directory.path, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => readFileSync(join(entry.parentPath, entry.name)));
  const found = (bytes: Buffer) => [bytes.includes(control), bytes.includes(marker)];
  assert.deepEqual(found(Buffer.concat(files)), [true, false]);
  assert.deepEqual(found(backup), [true, false]);
  const logs = stdout + stderr + inspect(lines, { depth: null, maxArrayLength: null });
  assert.match(logs, /task failed: invalid payload/u);
  assert.deepEqual(
    logs.split("\n").filter((line) => line.includes(marker)),
    [],
  );
});
