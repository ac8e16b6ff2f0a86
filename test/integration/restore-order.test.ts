/** `restore --queue` keeps the order of each key of an ordered queue. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { makeDirectory, runQuorumq, type Server, startServer } from "./process.ts";

const env = { QUORUMQ_DEV: "true", QUORUMQ_STORAGE_NUM_SHARDS: "4" };
const directory = makeDirectory();
let server: Server;

before(async () => {
  server = await startServer(join(directory.path, "data"), env);
});
after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

async function call(path: string, body: object): Promise<unknown> {
  const headers = { "content-type": "application/json" };
  const init = { method: "POST", headers, body: JSON.stringify(body) };
  const response = await fetch(`${server.url}/v1${path}`, init);
  const text = await response.text();
  assert.ok(response.ok && !text.includes('"error":'), `${path}: ${text.slice(0, 300)}`);
  return text === "" ? null : JSON.parse(text);
}

async function quorumq(...args: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await runQuorumq(args, env);
  assert.equal(code, 0, stderr);
  return stdout;
}

async function purgeAndRestore(queue: string, count: number): Promise<void> {
  const file = join(directory.path, `${queue}.tar.gz`);
  await quorumq("backup", file, "--url", server.url);
  await call(`/queues/${queue}/purge`, { states: ["ready", "delayed"] });
  const summary = await quorumq("restore", file, "--queue", queue, "--to", server.url);
  assert.match(summary, new RegExp(`^${count} tasks restored, 0 already`, "u"));
}

/** Completes `count` tasks, and returns their payloads by key, in the order of the claims. */
async function drain(queue: string, count: number): Promise<Record<string, number[]>> {
  type Claimed = { id: string; leaseToken: string; fairnessKey?: string; payload: number };
  const byKey: Record<string, number[]> = {};
  for (let i = 0; i < count; i++) {
    const task = (await call("/tasks/claim", { queues: [queue], waitSeconds: 30 })) as Claimed;
    const key = task.fairnessKey ?? "";
    byKey[key] = [...(byKey[key] ?? []), task.payload];
    await call(`/tasks/${task.id}/result`, { state: "completed", leaseToken: task.leaseToken });
  }
  return byKey;
}

const range = (length: number) => Array.from({ length }, (_, n) => n);

test("keys keep their order with idempotency keys and priorities, over several pages", async () => {
  const queue = "ledger";
  await call("/tasks", { queue, fairnessKey: "before", payload: 0 });
  await quorumq("queue", "set", queue, "--ordered", "--url", server.url);
  const hashed = range(300).map((n) => {
    return { queue, fairnessKey: "hashed", payload: n, priority: n % 3, idempotencyKey: `k${n}` };
  });
  const together = range(250).map((payload) => ({ queue, fairnessKey: "together", payload }));
  await call("/tasks/batch", { tasks: hashed });
  await call("/tasks/batch", { tasks: together });
  await call("/tasks", { queue, payload: 0 });
  await call("/tasks", { queue, fairnessKey: "before", payload: 1, idempotencyKey: "b" });
  await purgeAndRestore(queue, 553);
  assert.deepEqual(await drain(queue, 553), {
    "": [0],
    before: [0, 1],
    hashed: range(300),
    together: range(250),
  });
});

test("a key of a single-shard queue keeps its order, with and without external ids", async () => {
  const queue = "groups";
  await call(`/queues/${queue}/declare`, {});
  await quorumq("queue", "set", queue, "--ordered", "--url", server.url);
  for (const payload of range(20)) {
    const task = { fairnessKey: "a", payload };
    const create = { op: "create", externalId: `job-${payload}`, ...task };
    if (payload % 3 === 1) await call("/tasks", { queue, ...task });
    else await call(`/queues/${queue}/transactions`, { transactions: [{ operations: [create] }] });
  }
  await purgeAndRestore(queue, 20);
  assert.deepEqual(await drain(queue, 20), { a: range(20) });
});
