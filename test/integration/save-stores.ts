/**
 * `npm run release:stores`: saves stores of the built version in test/fixtures/stores/<version>/.
 * They contain nothing that expires, so that released-stores.test.ts passes on any date.
 */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { packageVersion } from "../../src/common/platform/package.ts";
import { makeDirectory, startServer } from "./process.ts";

const folder = fileURLToPath(new URL(`../fixtures/stores/${packageVersion()}`, import.meta.url));

/** Fills a node, and returns its responses to GET requests by path. */
async function fill(url: string): Promise<Record<string, unknown>> {
  const call = async (method: string, path: string, body?: object) => {
    const headers = { "content-type": "application/json" };
    const sent = body && { headers, body: JSON.stringify(body) };
    const response = await fetch(`${url}/v1${path}`, { method, ...sent });
    const text = await response.text();
    assert.ok(response.ok, `${path}: ${text}`);
    return JSON.parse(text);
  };
  await call("PUT", "/limits/api", { concurrency: 10 });
  await call("PUT", "/queues/mail", { limits: ["api"], maxAttempts: 7 });
  const step = { queue: "steps", payload: 1 };
  const tasks = [
    { ...step, name: "a" },
    { ...step, name: "b", after: ["a"] },
  ];
  await call("POST", "/workflows", { id: "flow", tasks });
  const paths = ["/limits/api", "/queues/mail", "/workflows/flow"];
  for (const [path, fields] of [
    ["/tasks", {}],
    ["/tasks", { priority: 7, tags: ["urgent"] }],
    ["/tasks", { idempotencyKey: "once" }],
    ["/tasks", { fairnessKey: "ada" }],
    ["/tasks/unique", { uniqueKey: "one" }],
  ] as const) {
    const { id } = await call("POST", path, { queue: "mail", payload: paths.length, ...fields });
    paths.push(`/tasks/${id}`);
  }
  const responses: Record<string, unknown> = {};
  for (const path of paths) responses[path] = await call("GET", path);
  return responses;
}

const expected: Record<string, unknown> = {};
mkdirSync(folder, { recursive: true });
for (const [name, signal] of [
  ["stopped", "SIGTERM"],
  ["killed", "SIGKILL"],
] as const) {
  const directory = makeDirectory();
  const server = await startServer(directory.path);
  expected[name] = await fill(server.url).finally(() => server.signal(signal));
  await server.ended;
  execFileSync("tar", ["-C", directory.path, "-czf", join(folder, `${name}.tgz`), "."]);
  directory.remove();
}
writeFileSync(join(folder, "expected.json"), `${JSON.stringify(expected, null, 2)}\n`);
console.log(folder);
