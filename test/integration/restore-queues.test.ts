/** `restore --queue` with ordered queues and external ids. */
import assert from "node:assert/strict";
import { rmSync } from "node:fs";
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
  assert.ok(response.ok && !text.includes('"code":'), `${path}: ${text.slice(0, 300)}`);
  return text === "" ? null : JSON.parse(text);
}

async function quorumq(...args: readonly string[]): Promise<void> {
  const { code, stderr } = await runQuorumq(args, env);
  assert.equal(code, 0, stderr);
}

const file = join(directory.path, "backup.tar.gz");
const restore = (queue: string) =>
  runQuorumq(["restore", file, "--queue", queue, "--to", server.url], env);

async function backUpAndPurge(queue: string): Promise<void> {
  rmSync(file, { force: true });
  await quorumq("backup", file, "--url", server.url);
  await call(`/queues/${queue}/purge`, { states: ["ready", "delayed", "failed"] });
}

async function purgeAndRestore(queue: string, count: number): Promise<void> {
  await backUpAndPurge(queue);
  const { code, stdout, stderr } = await restore(queue);
  assert.deepEqual([code, stderr], [0, ""]);
  assert.match(stdout, new RegExp(`^${count} tasks restored, 0 already`, "u"));
}

const transact = (queue: string, operation: object) =>
  call(`/queues/${queue}/transactions`, { transactions: [{ operations: [operation] }] });

type Claimed = { id: string; leaseToken: string; fairnessKey?: string; payload: number };

/** Completes `count` tasks, and returns their payloads by key, in the order of the claims. */
async function drain(queue: string, count: number): Promise<Record<string, number[]>> {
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
  await call("/tasks/bulk", { tasks: hashed });
  await call("/tasks/bulk", { tasks: together });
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
    else await transact(queue, create);
  }
  await purgeAndRestore(queue, 20);
  assert.deepEqual(await drain(queue, 20), { a: range(20) });
});

test("a task that is delayed, and older than the order, keeps the first position of its key", async () => {
  const queue = "late";
  await call("/tasks", { queue, fairnessKey: "a", payload: -1, delaySeconds: 5 });
  await quorumq("queue", "set", queue, "--ordered", "--url", server.url);
  for (const payload of range(2)) await call("/tasks", { queue, fairnessKey: "a", payload });
  await purgeAndRestore(queue, 3);
  assert.deepEqual(await drain(queue, 3), { a: [-1, 0, 1] });
});

test("a task that the server rejects is not overtaken by the later ones of its key", async () => {
  const queue = "rejecting";
  const set = (...flags: string[]) => quorumq("queue", "set", queue, ...flags, "--url", server.url);
  await set("--ordered");
  for (const payload of range(3))
    await call("/tasks", { queue, fairnessKey: "a", payload, priority: payload % 2 });
  await backUpAndPurge(queue);
  await set("--priorities", "0");
  assert.equal((await restore(queue)).code, 78);
  await set("--priorities", "0,1");
  assert.equal((await restore(queue)).code, 0);
  assert.deepEqual(await drain(queue, 3), { a: range(3) });
});

test("tasks that fall due during the restore are not missed", async () => {
  const queue = "due";
  await call(`/queues/${queue}/declare`, {});
  const tasks = range(1000).map((payload) => ({ queue, payload, delaySeconds: payload / 100 }));
  await call("/tasks/bulk", { tasks });
  await purgeAndRestore(queue, 1000);
});

test("a queue that is no longer ordered is refused, and an unblocked key is reported", async () => {
  const queue = "blocked";
  await quorumq("queue", "set", queue, "--ordered", "--url", server.url);
  for (const payload of range(3)) await call("/tasks", { queue, fairnessKey: "a", payload });
  const head = (await call("/tasks/claim", { queues: [queue] })) as Claimed;
  const failure = { state: "failed", error: "broken", leaseToken: head.leaseToken };
  await call(`/tasks/${head.id}/result`, failure);
  await backUpAndPurge(queue);
  await quorumq("queue", "set", queue, "--no-ordered", "--url", server.url);
  const refused = await restore(queue);
  assert.equal(refused.code, 78);
  assert.match(refused.stderr, /blocked is ordered in the backup, but not on the server/u);

  await quorumq("queue", "set", queue, "--ordered", "--url", server.url);
  const { stdout, stderr } = await restore(queue);
  assert.match(stdout, /^2 tasks restored/u);
  assert.match(
    stderr,
    new RegExp(`key a of blocked was blocked by the failed task ${head.id}`, "u"),
  );
});

test("a reused external id is reported, but a restored task that has changed is not", async () => {
  const queue = "numbered";
  await call(`/queues/${queue}/declare`, {});
  for (const externalId of ["1", "2"])
    await transact(queue, { op: "create", externalId, payload: 0 });
  await backUpAndPurge(queue);
  await transact(queue, { op: "create", externalId: "1", payload: 0 });
  const first = await restore(queue);
  assert.equal(first.code, 78);
  assert.match(first.stdout, /^1 tasks restored, 0 already/u);
  assert.match(first.stderr, /another task of numbered has the external id 1\n/u);

  await transact(queue, { op: "update", externalId: "2", payload: 1, attributes: { stage: 2 } });
  await transact(queue, { op: "remove", externalId: "1" });
  const second = await restore(queue);
  assert.deepEqual([second.code, second.stderr], [0, ""]);
  assert.match(second.stdout, /^1 tasks restored, 1 already/u);
});

test("a queue that the backup does not have is an error", async () => {
  await backUpAndPurge("mail");
  const { code, stderr } = await restore("mial");
  assert.equal(code, 78);
  assert.match(stderr, /the backup has no queue mial/u);
});
