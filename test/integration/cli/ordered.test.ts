/** An ordered queue on four shards, as an operator sees it through the CLI, the API and metrics. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { after, before, test } from "node:test";
import type { Client } from "../../../src/clients/typescript/index.ts";
import { httpClient } from "../../http-client.ts";
import { makeDirectory, type Server, startServer } from "../process.ts";
import { reaching, runCli } from "./run.ts";

const directory = makeDirectory();
let server: Server;
let http: Client;

before(async () => {
  server = await startServer(join(directory.path, "data"), { QUORUMQ_STORAGE_NUM_SHARDS: "4" });
  http = httpClient(server.url);
  await run("queue", "set", "ledger", "--ordered");
});

after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

async function run(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await runCli(args, { env: reaching(server) });
  assert.equal(code, 0, stderr);
  return stdout;
}

test("a failed task blocks its key visibly, until it is skipped", async () => {
  const key = "account/7";
  const first = await http.tasks.enqueue("ledger", 1, {
    fairnessKey: key,
    idempotencyKey: "first",
  });
  const second = await http.tasks.enqueue("ledger", 2, { fairnessKey: key });
  await runCli(["work", "ledger", "-n", "1", "--exec", "exit 100"], { env: reaching(server) });
  const held = await http.tasks.get(second.id);
  assert.deepEqual([held.state, held.waitsFor, held.runAt], ["delayed", "earlier task", undefined]);
  assert.deepEqual((await http.queues.get("ledger")).blockedKeys, [key]);
  assert.match(
    await run("queue", "blocked", "ledger"),
    new RegExp(`${key} +${first.id} +permanent .* 1`, "u"),
  );
  const metrics = await (await fetch(`${server.url}/metrics`)).text();
  assert.match(metrics, /^quorumq_blocked_keys\{.*queue="ledger".*\} 1$/mu);
  assert.ok((await run("queue", "skip", "ledger", key)).includes(first.id));
  assert.equal((await http.tasks.get(second.id)).state, "ready");
  assert.equal((await http.tasks.getByIdempotencyKey("first")).state, "failed");
  await assert.rejects(http.queues.skip("ledger", key), { code: "not_found" });
});

test("tasks that cannot be stored in their key's home shard are rejected", async () => {
  await http.queues.set("source", { copyTo: ["ledger"] });
  const key = "a";
  const task = { queue: "ledger", payload: 1, fairnessKey: key };
  const requests = [
    ["POST", "tasks/unique", { ...task, uniqueKey: "u" }],
    ["POST", "workflows", { tasks: [{ ...task, name: "step" }] }],
    ["PUT", "schedules/hourly", { ...task, cron: "0 * * * *" }],
    ["PUT", "schedules/hourly", { ...task, queue: "source", cron: "0 * * * *" }],
  ] as const;
  for (const [method, path, body] of requests) {
    const headers = { "content-type": "application/json" };
    const response = await fetch(`${server.url}/v1/${path}`, {
      method,
      headers,
      body: JSON.stringify(body),
    });
    assert.match(await response.text(), /fairnessKey.* is not allowed for .* is ordered/u, path);
    assert.equal(response.status, 400);
  }
});
