/** Three nodes with one replica of each of six shards, of which one node is down. */
import assert from "node:assert/strict";
import { mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { after, before, test } from "node:test";
import { createClient, type QuorumQError } from "../../../src/clients/typescript/index.ts";
import { parseTaskId, shardOfTaskId } from "../../../src/common/base/task/id.ts";
import { keyedTaskId } from "../../../src/server/router/keyed-ids.ts";
import { runQuorumq, startServer } from "../process.ts";
import { Cluster, type ClusterNode } from "./cluster.ts";
import { isEven, shardsOnDisk, untilSettled } from "./placement.ts";

const shards = 6;
const keys = Array.from({ length: 30 }, (_, i) => `order-${i}`);
let cluster: Cluster;
let n1: ClusterNode;
let victim: ClusterNode;
let missingShards: number[];
let tenant: string;
/** The ids of the tasks of the queue `stored` in the shards that are left. */
let available: string[];

function isAvailable(id: Buffer): boolean {
  return !missingShards.includes(shardOfTaskId(id, 0, shards));
}

async function get(path: string) {
  const response = await fetch(`${n1.url}/v1${path}`);
  assert.equal(response.status, 200, path);
  return (await response.json()) as Record<string, unknown>;
}

before(async () => {
  cluster = await Cluster.start({ shards, env: { QUORUMQ_REPLICAS: "1" } });
  await untilSettled(cluster, (placement) => isEven(placement, 3));
  [n1, , victim] = cluster.nodes as [ClusterNode, ClusterNode, ClusterNode];
  missingShards = shardsOnDisk(victim);
  tenant = (await get("/identity"))["tenant"] as string;
  const client = createClient(n1.url, { transport: "http" });
  await client.queues.set("stored", { maxAttempts: 7 });
  const create = (key: string) => client.tasks.enqueue("stored", {}, { idempotencyKey: key });
  const ids = (await Promise.all(keys.map(create))).map(({ id }) => id);
  const bytes = Buffer.alloc(16);
  available = ids.filter((id) => parseTaskId(id, bytes) && isAvailable(bytes));
  await client.close();
  await victim.kill();
  await cluster.until("the loss", async () => (await get("/queues"))["missingShards"] ?? null);
});

after(() => cluster.stop());

for (const transport of ["grpc", "http"] as const) {
  test(`concurrent creates over ${transport} succeed or fail individually`, async (t) => {
    const client = createClient(n1.url, { transport });
    t.after(() => client.close());
    const own = keys.map((key) => `${transport}-${key}`);
    const expected = own.map((key) => (isAvailable(keyedTaskId(tenant, key)) ? "ok" : "failed"));
    const outcomeOf = (error: QuorumQError) => {
      assert.match(error.message, /no leader is known at the moment for shard/);
      return "failed";
    };
    await client.tasks.enqueue(transport, {});
    const single = own.map((idempotencyKey, i) => {
      const options = { idempotencyKey, ...(expected[i] === "failed" && { timeoutMs: 3_000 }) };
      return client.tasks.enqueue(transport, {}, options).then(() => "ok", outcomeOf);
    });
    await Promise.all(keys.map(() => client.tasks.enqueue(transport, {})));
    assert.deepEqual(await Promise.all(single), expected);
    const created = 1 + keys.length + expected.filter((one) => one === "ok").length;
    assert.equal((await get(`/queues/${transport}/stats`))["ready"], created);
  });
}

test("lists and counts have what is available, and name the missing shards", async () => {
  const lists = ["tasks", "tasks/errors", "queues", "schedules", "workflows", "batches", "limits"];
  for (const path of [...lists, "elections", "groups", "admin/workers", "admin/overview"]) {
    assert.deepEqual((await get(`/${path}`))["missingShards"], missingShards, path);
  }
  const { ready, demand } = await get("/queues/stored/stats");
  assert.deepEqual({ ready, demand }, { ready: available.length, demand: undefined });

  const client = createClient(n1.url, { transport: "http", onMissingShards: () => undefined });
  const count = await client.tasks.count({ queue: "stored" });
  assert.deepEqual(count, { count: available.length, isExact: false, missingShards });
  for await (const event of client.queues.events({ queue: "stored" })) {
    assert.deepEqual([event.ready, event.missingShards], [available.length, missingShards]);
    break;
  }
  const listed = await runQuorumq(["task", "list", "--queue", "stored", "--json", "--url", n1.url]);
  assert.match(listed.stderr, /warning: the result is incomplete: shards \d, \d are missing/);
  const printed = JSON.parse(listed.stdout) as { tasks: { id: string }[]; missingShards: number[] };
  assert.deepEqual(printed.tasks.map(({ id }) => id).sort(), available.toSorted());
  assert.deepEqual(printed.missingShards, missingShards);
});

test("what needs every shard is refused", async () => {
  const client = createClient(n1.url, { transport: "http", timeoutMs: 3_000 });
  await Promise.all([
    assert.rejects(client.queues.get("stored"), /shards \d, \d are missing/),
    assert.rejects(client.queues.purge("stored", { states: ["ready"] }), /no leader/),
  ]);
  const paths = ["codeq/admin/queues", "tasks/by-idempotency-key?idempotencyKey=x", "admin/backup"];
  for (const path of paths) assert.equal((await fetch(`${n1.url}/v1/${path}`)).status, 503, path);
});

test("an incomplete backup says so, displaces no complete one, and is restored only by consent", async (t) => {
  const folder = `${cluster.root}/backups`;
  const complete = "quorumq-20200101T000000Z.tar.gz";
  mkdirSync(folder);
  writeFileSync(`${folder}/${complete}`, "");
  const taken = await runQuorumq(["backup", folder, "--keep", "1", "--url", n1.url]);
  assert.equal(taken.code, 6, taken.stderr);
  const [kept, name = ""] = readdirSync(folder).sort();
  assert.equal(kept, complete);
  assert.match(name, /\.INCOMPLETE\.tar\.gz$/);

  const file = `${folder}/${name}`;
  const verified = await runQuorumq(["backup", "verify", file]);
  assert.equal(verified.code, 6, verified.stderr);
  assert.match(verified.stdout, /INCOMPLETE: shards \d, \d are missing/);

  const path = `${cluster.root}/restored`;
  const env = { QUORUMQ_STORAGE_NUM_SHARDS: `${shards}` };
  const restore = (...flags: string[]) =>
    runQuorumq(["restore", file, ...flags], { ...env, QUORUMQ_STORAGE_PATH: path });
  const flag = ["--accept-missing-shards", missingShards.join()];
  const refused = await restore();
  assert.equal(refused.code, 78);
  assert.ok(refused.stderr.includes(flag.join(" ")), refused.stderr);
  const restored = await restore(...flag);
  assert.equal(restored.code, 0, restored.stderr);

  const server = await startServer(path, env);
  t.after(() => {
    server.signal("SIGKILL");
    return server.ended;
  });
  const client = createClient(server.url, { transport: "http" });
  assert.equal((await client.queues.get("stored")).ready, available.length);
  // The empty shards have the settings too.
  for (const idempotencyKey of keys) {
    const { id } = await client.tasks.enqueue("stored", {}, { idempotencyKey });
    assert.equal((await client.tasks.get(id)).maxAttempts, 7);
  }
});

test("the later pages of a list name a shard that has returned meanwhile", async () => {
  const { cursor } = await get("/tasks?queue=stored&limit=5");
  await victim.start();
  await cluster.until("the return", async () => !(await get("/queues"))["missingShards"] || null);
  const page = await get(`/tasks?queue=stored&limit=5&cursor=${cursor}`);
  assert.deepEqual(page["missingShards"], missingShards);
});
