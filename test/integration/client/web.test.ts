/** The SDK's web build, as a bundler selects it, in a runtime without Node's modules and globals. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";
import { EdgeVM } from "../../../.ci/tools/edge-runtime.ts";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { makeDirectory, startServer } from "../process.ts";

async function bundle(conditions: string[]): Promise<string> {
  const resolveDir = fileURLToPath(new URL("../../..", import.meta.url));
  const { outputFiles } = await build({
    stdin: { contents: 'export * from "quorumq"', resolveDir },
    bundle: true,
    write: false,
    minify: true,
    platform: "neutral",
    format: "iife",
    globalName: "sdk",
    conditions,
    tsconfigRaw: {},
  });
  return outputFiles[0]?.text ?? "";
}

test("each edge condition selects a build that names nothing of Node.js", async () => {
  for (const condition of ["workerd", "edge-light", "browser"]) {
    const code = await bundle([condition]);
    assert.match(code, /createClient/u);
    assert.doesNotMatch(
      code,
      /["']node:|\bBuffer[.(]|\bprocess\??\.\w|\bsetImmediate\b|\brequire\(/u,
    );
  }
});

const program = (url: string, other: string) => `(async () => {
  const validate = (value) => value.to ? { value } : { issues: [{ message: "missing", path: ["to"] }] };
  const mail = sdk.defineTask({ name: "mail", payload: { "~standard": { version: 1, validate } } });
  const client = sdk.createClient("${url}");
  const invalid = await client.tasks.enqueue(mail, {}).catch((error) => error.field);
  const handle = await client.tasks.enqueue(mail, { to: "ü" }, { uniqueKey: "ü", tags: ["a"] });
  await client.tasks.enqueueMany([mail.with({ to: "b" }, { delaySeconds: "1h" })]);
  const { leaseToken, payload } = await client.workers.claim({ queues: ["mail"] });
  await client.workers.complete(handle.id, { leaseToken, result: payload.to });
  const states = [];
  for await (const { state } of handle.events()) states.push(state);
  for await (const { state } of client.tasks.list({ state: "delayed" })) states.push(state);
  const result = await handle.result();
  const both = sdk.createClient({ clusters: [{ name: "a", url: "${url}" }, { name: "b", url: "${other}" }] });
  const homes = [];
  for (const key of "12345678") homes.push((await both.tasks.enqueue("k", 1, { idempotencyKey: key })).cluster);
  const job = sdk.defineTask({ name: "steps", async handler(_, { step }) {
    const wait = step.waitFor("go");
    for (let i = 0; i < 50; i++) await null;
    return [await step.run("a", () => "first"), await wait];
  } });
  const worker = client.createWorker({ tasks: [job] });
  const suspended = new Promise((resolve) => worker.once("suspended", resolve));
  const [waiting] = await Promise.all([client.tasks.enqueue(job, {}), worker.start(), suspended]);
  await waiting.signal("go", "second");
  const steps = await waiting.result();
  await Promise.all([client.close(), both.close()]);
  return JSON.stringify({ invalid, states, result, homes, steps });
})()`;

test("it enqueues, follows and lists tasks, and runs steps, with fetch alone", async (t) => {
  const directory = makeDirectory();
  const server = await startServer(join(directory.path, "data"));
  t.after(async () => {
    server.signal("SIGTERM");
    await server.ended;
    directory.remove();
  });
  const vm = new EdgeVM();
  vm.evaluate(await bundle(["edge-light"]));
  const { url } = server;
  const output = JSON.parse(await vm.evaluate<Promise<string>>(program(url, url)));
  // Every runtime must choose the same home cluster for a key.
  const both = createClient({ clusters: ["a", "b"].map((name) => ({ name, url })) });
  const handles = [..."12345678"].map((key) => both.tasks.enqueue("k", 1, { idempotencyKey: key }));
  const homes = (await Promise.all(handles)).map(({ cluster }) => cluster);
  await both.close();
  const states = ["completed", "delayed"];
  assert.deepEqual(output, {
    invalid: "payload.to",
    states,
    result: "ü",
    homes,
    steps: ["first", "second"],
  });
});
