/** `recover` rebuilds a damaged store with what it holds beside plain tasks. */
import assert from "node:assert/strict";
import { existsSync, readdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { makeDirectory, runQuorumq, startServer } from "../process.ts";

test("schedules, limits, queue settings, unique keys and workflows outlive a rebuild", async (t) => {
  const directory = makeDirectory();
  let server = await startServer(directory.path);
  const stop = async () => {
    server.signal("SIGTERM");
    await server.ended;
  };
  t.after(async () => {
    await stop();
    directory.remove();
  });
  async function call(
    method: string,
    path: string,
    body?: object,
  ): Promise<Record<string, unknown>> {
    const sent = body && {
      headers: { "content-type": "application/json" },
      body: JSON.stringify(body),
    };
    const answer = await fetch(`${server.url}/v1${path}`, { method, ...sent });
    const text = await answer.text();
    assert.ok(answer.ok, `${path}: ${text}`);
    return JSON.parse(text);
  }

  await call("PUT", "/schedules/yearly", { command: "report", payload: 1, cron: "0 0 1 1 *" });
  await call("PUT", "/limits/api", { concurrency: 1 });
  await call("PUT", "/queues/mail", { limits: ["api"], maxAttempts: 7 });
  const unique = { command: "mail", payload: 1, uniqueKey: "one" };
  const first = await call("POST", "/tasks/unique", unique);
  const step = { command: "steps", payload: 1 };
  const tasks = [
    { ...step, name: "a" },
    { ...step, name: "b", after: ["a"] },
  ];
  await call("POST", "/workflows", { key: "flow", tasks });
  const paths = ["/schedules/yearly", "/limits/api", "/queues/mail", "/workflows/flow"];
  const readAll = () => Promise.all(paths.map((path) => call("GET", path)));
  const before = await readAll();
  await stop();

  const shard = join(directory.path, "shard-0");
  for (const name of readdirSync(join(shard, "db-1"))) {
    if (name.startsWith("MANIFEST")) rmSync(join(shard, "db-1", name));
  }
  const env = { QUORUMQ_STORAGE_PATH: directory.path, QUORUMQ_DEV: "true" };
  const { code, stderr } = await runQuorumq(["recover", "--accept-loss", "--yes"], env);
  assert.equal(code, 0, stderr);
  assert.ok(!existsSync(join(shard, "db-1")), "the store is a new one");

  server = await startServer(directory.path);
  assert.deepEqual(await readAll(), before);
  assert.equal((await call("POST", "/tasks/unique", unique))["id"], first["id"]);
  for (const name of ["a", "b"]) {
    const task = await call("POST", "/tasks/claim", { commands: ["steps"] });
    assert.equal(task["step"], name);
    const result = { status: "COMPLETED", result: 1, leaseToken: task["leaseToken"] };
    await call("POST", `/tasks/${task["id"]}/result`, result);
  }
});
