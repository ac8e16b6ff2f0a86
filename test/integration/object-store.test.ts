/** Backups in an S3-compatible store: multipart upload, retention, verification and restore. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { Readable } from "node:stream";
import { after, before, test } from "node:test";
import { S3rver } from "../../.ci/tools/s3rver.ts";
import {
  ObjectStore,
  ObjectStoreError,
} from "../../src/common/platform/object-store/object-store.ts";
import { createTimers } from "../../src/common/platform/system.ts";
import { makeDirectory, runQuorumq, type Server, startServer } from "./process.ts";

const bucket = "backups";
const directory = makeDirectory();
const s3 = new S3rver({
  address: "127.0.0.1",
  port: 0,
  silent: true,
  directory: join(directory.path, "objects"),
  configureBuckets: [{ name: bucket, configs: [] }],
});
const keys = { accessKeyId: "S3RVER", secretAccessKey: "S3RVER", region: "us-east-1" };
let endpoint: string;
let env: Readonly<Record<string, string>>;
let server: Server | null = null;

before(async () => {
  endpoint = `http://127.0.0.1:${(await s3.run()).port}`;
  env = {
    AWS_ENDPOINT_URL: endpoint,
    AWS_ACCESS_KEY_ID: keys.accessKeyId,
    AWS_SECRET_ACCESS_KEY: keys.secretAccessKey,
  };
});
after(async () => {
  server?.signal("SIGTERM");
  await server?.ended;
  await s3.close();
  directory.remove();
});

async function read(stream: AsyncIterable<Buffer>): Promise<Buffer> {
  const chunks: Buffer[] = [];
  for await (const chunk of stream) chunks.push(chunk);
  return Buffer.concat(chunks);
}

test("a multipart object is read back unchanged, whatever its key", async () => {
  const store = new ObjectStore({ ...keys, endpoint }, createTimers());
  const bytes = randomBytes(20 * 1024 * 1024 + 7);
  const chunks = Array.from({ length: 41 }, (_, i) => bytes.subarray(i << 19, (i + 1) << 19));
  const large = { bucket, key: "a b/größe+1&2.bin" };
  const small = { bucket, key: "a b/small" };
  await store.put(large, Readable.from(chunks));
  await store.put(small, Readable.from([Buffer.from("one part")]));
  assert.ok((await read(await store.get(large))).equals(bytes));
  assert.equal(String(await read(await store.get(small))), "one part");
  assert.deepEqual(await store.list({ bucket, key: "a b/" }), [large.key, small.key]);
  await store.remove(large);
  assert.deepEqual(await store.list({ bucket, key: "a b/" }), [small.key]);
});

test("a failing source leaves no object, and errors give the reason", async () => {
  const store = new ObjectStore({ ...keys, endpoint }, createTimers());
  const broken = async function* () {
    for (let i = 0; i < 3; i++) yield randomBytes(9 * 1024 * 1024);
    throw new Error("the node is gone");
  };
  await assert.rejects(store.put({ bucket, key: "half" }, broken()), /the node is gone/u);
  await assert.rejects(store.get({ bucket, key: "half" }), /s3:\/\/backups\/half: NoSuchKey/u);
  const unauthorized = new ObjectStore(
    { ...keys, accessKeyId: "nobody", endpoint },
    createTimers(),
  );
  await assert.rejects(unauthorized.get({ bucket, key: "half" }), (error) => {
    assert.ok(error instanceof ObjectStoreError);
    assert.match(error.message, /InvalidAccessKeyId/u);
    return true;
  });
});

test("a node is backed up, the newest backups are retained, and one is verified and restored", async () => {
  server = await startServer(join(directory.path, "data"));
  const { url } = server;
  const created = await fetch(`${url}/v1/tasks`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ queue: "mail", payload: { to: "a" } }),
  });
  const { id } = (await created.json()) as { readonly id: string };
  const folder = `s3://${bucket}/queue/`;
  const saved: string[] = [];
  for (let i = 0; i < 3; i++) {
    const backup = await runQuorumq(["backup", folder, "--keep", "2", "--json", "--url", url], env);
    assert.equal(backup.code, 0, backup.stderr);
    saved.push((JSON.parse(backup.stdout) as { readonly file: string }).file);
    // Backup names have a resolution of one second.
    await new Promise((resolve) => setTimeout(resolve, 1000 - (Date.now() % 1000)));
  }
  const store = new ObjectStore({ ...keys, endpoint }, createTimers());
  const kept = await store.list({ bucket, key: "queue/" });
  assert.deepEqual(
    kept.map((key) => `s3://${bucket}/${key}`),
    saved.slice(1),
  );
  const last = saved[2] ?? "";
  const checked = await runQuorumq(["backup", "verify", last], { ...env, QUORUMQ_DEV: "true" });
  assert.equal(checked.code, 0, checked.stderr);
  assert.match(checked.stdout, /mail: 1 unfinished, 0 failed\n.*\nthe backup is intact/u);
  server.signal("SIGTERM");
  await server.ended;
  const path = join(directory.path, "restored");
  const settings = { ...env, QUORUMQ_DEV: "true", QUORUMQ_STORAGE_PATH: path };
  const restored = await runQuorumq(["restore", last], settings);
  assert.equal(restored.code, 0, restored.stderr);
  server = await startServer(path);
  assert.equal((await fetch(`${server.url}/v1/tasks/${id}`)).status, 200);
});

test("tasks of a purged queue are restored next to the existing ones, once", async () => {
  assert.ok(server);
  const { url } = server;
  const post = async (path: string, body: object) => {
    const response = await fetch(`${url}/v1${path}`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify(body),
    });
    assert.ok(response.ok, `${path}: ${response.status}`);
    return response.json();
  };
  const tasks = Array.from({ length: 300 }, (_, n) => {
    return { queue: "orders", payload: { n }, priority: 3, tags: ["a"], delaySeconds: n % 2 };
  });
  await post("/tasks/bulk", { tasks });
  const file = join(directory.path, "orders.tar.gz");
  assert.equal((await runQuorumq(["backup", file, "--url", url])).code, 0);
  await post("/queues/orders/purge", { states: ["ready", "delayed"] });
  await post("/tasks", { queue: "orders", payload: "new" });
  const restore = () =>
    runQuorumq(["restore", file, "--queue", "orders", "--to", url], { QUORUMQ_DEV: "true" });
  const first = await restore();
  assert.match(first.stdout, /^300 tasks restored, 0 already/u, first.stderr);
  const second = await restore();
  assert.match(second.stdout, /^0 tasks restored, 300 already/u, second.stderr);
  const page = await fetch(`${url}/v1/tasks?queue=orders&limit=1000`);
  const found = (await page.json()) as { readonly tasks: readonly Record<string, unknown>[] };
  assert.equal(found.tasks.length, 301);
  assert.deepEqual(
    found.tasks.filter(({ tags }) => tags !== undefined).map(({ priority }) => priority),
    tasks.map(() => 3),
  );
});

test("each restored task keeps its own payload and fields", async () => {
  assert.ok(server);
  const { url } = server;
  const post = async (path: string, body: object) => {
    const headers = { "content-type": "application/json" };
    const init = { method: "POST", headers, body: JSON.stringify(body) };
    const response = await fetch(`${url}/v1${path}`, init);
    assert.ok(response.ok, await response.text());
  };
  const list = async () => {
    const page = await fetch(`${url}/v1/tasks?queue=mixed&limit=1000`);
    const { tasks } = (await page.json()) as { tasks: { payload: { n: number } }[] };
    const renewed = { id: "", createdAt: "", updatedAt: "" };
    return tasks.map((task) => ({ ...task, ...renewed })).sort((a, b) => a.payload.n - b.payload.n);
  };
  const taskOf = (n: number) => ({
    queue: "mixed",
    payload: { n },
    priority: n % 10,
    maxAttempts: 1 + n,
    ...(n % 2 === 1 && { runAt: new Date(Date.now() + n * 3_600_000).toISOString() }),
    ...(n % 3 === 0 && { idempotencyKey: `k${n}` }),
    ...(n % 4 !== 0 && {
      webhook: `https://example.com/${n}`,
      traceParent: `parent${n}`,
      traceState: `state${n}`,
      tags: [`t${n}`],
      fairnessKey: `customer${n}`,
      cost: n,
      maxCrashes: n,
      timeLimitSeconds: n,
      leaseSeconds: n,
      backoffPolicy: "fixed",
      backoffSeconds: n,
      backoffMaxSeconds: 100 + n,
      doneRetentionSeconds: 200 + n,
      failedRetentionSeconds: 300 + n,
      startWithinSeconds: 4_000 + n,
    }),
  });
  // Separate requests create separate blocks.
  for (let n = 0; n < 12; n++) await post("/tasks", taskOf(n));
  await post("/tasks/bulk", { tasks: [12, 13, 14, 15].map(taskOf) });
  const before = await list();
  const file = join(directory.path, "mixed.tar.gz");
  assert.equal((await runQuorumq(["backup", file, "--url", url])).code, 0);
  await post("/queues/mixed/purge", { states: ["ready", "delayed"] });
  const args = ["restore", file, "--queue", "mixed", "--to", url];
  const restored = await runQuorumq(args, { QUORUMQ_DEV: "true" });
  assert.match(restored.stdout, /^16 tasks restored/u, restored.stderr);
  assert.deepEqual(await list(), before);
});
