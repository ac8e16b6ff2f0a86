/** Batches in real processes: replicated, restored, hash-routed, and with a process per shard. */
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { type TestContext, test } from "node:test";
import {
  type Client,
  createClient,
  defineTask,
  FailTask,
} from "../../../src/clients/typescript/index.ts";
import { Cluster, type ClusterSetup } from "../cluster/cluster.ts";
import { makeDirectory, runQuorumq, startServer } from "../process.ts";
import { startMultiProcess } from "../shard-processes.ts";

const size = 60;
const followUps = {
  onSuccess: { queue: "success", payload: {} },
  onFinish: { queue: "finish", payload: {} },
};

function connect(t: TestContext, urls: string | string[], token?: string): Client {
  const client = createClient(urls, { timeoutMs: 60_000, token });
  t.after(() => client.close());
  return client;
}

async function startCluster(t: TestContext, setup: ClusterSetup): Promise<Cluster> {
  const cluster = await Cluster.start(setup);
  t.after(() => cluster.stop());
  return cluster;
}

/** Creates a batch whose tasks are spread over all shards. */
async function fill(client: Client) {
  const batch = await client.batches.create({ id: "b", ...followUps });
  const task = (_: unknown, n: number) => ({ queue: "row", payload: n, idempotencyKey: `${n}` });
  await batch.add(Array.from({ length: size }, task));
  return batch;
}

/** Works on the batch until it has failed, retries it, and checks its results and follow-ups. */
async function finish(client: Client): Promise<void> {
  const batch = client.batches.handle("b");
  let isBroken = true;
  const row = defineTask({
    name: "row",
    handler(n: number) {
      if (isBroken && n % 2 === 1) throw new FailTask("odd");
      return n;
    },
  });
  const worker = client.createWorker({ tasks: [row], concurrency: 8 });
  await worker.start();
  const failed = await batch.wait();
  assert.deepEqual([failed.state, failed.counts.failed], ["failed", size / 2]);
  isBroken = false;
  await batch.retry();
  assert.equal((await batch.wait()).state, "completed");
  await worker.stop();
  const results = new Set<unknown>();
  for await (const { result } of batch.results({ limit: 25 })) results.add(result);
  assert.equal(results.size, size);
  for (const { queue } of Object.values(followUps)) {
    assert.equal((await client.tasks.list({ queue })).items.length, 1, queue);
  }
  await batch.delete();
  assert.equal((await (await client.batches.create({ id: "b" })).get()).total, 0);
}

test("a batch finishes after a leader is killed, and in a restored backup", async (t) => {
  const cluster = await startCluster(t, { shards: 3 });
  const directory = makeDirectory();
  t.after(() => directory.remove());
  const client = connect(
    t,
    cluster.nodes.map(({ url }) => url),
  );
  await (await fill(client)).close();
  const file = `${directory.path}/tasks.tar.gz`;
  const leader = await cluster.leader(0);
  const backup = await runQuorumq(["backup", file, "--url", leader.url]);
  assert.equal(backup.code, 0, backup.stderr);
  await leader.kill();
  await finish(client);

  const settings = { QUORUMQ_DEV: "true", QUORUMQ_STORAGE_NUM_SHARDS: "3" };
  const path = `${directory.path}/data`;
  const restore = await runQuorumq(["restore", file], { ...settings, QUORUMQ_STORAGE_PATH: path });
  assert.equal(restore.code, 0, restore.stderr);
  const restored = await startServer(path, settings);
  try {
    await finish(connect(t, restored.url));
  } finally {
    restored.signal("SIGKILL");
    await restored.ended;
  }
});

test("in a hash-routed cluster, a cancel reaches a node that was down", async (t) => {
  const cluster = await startCluster(t, { hashed: true });
  const client = connect(
    t,
    cluster.nodes.map(({ url }) => url),
  );
  await fill(client);
  // The home of one of these is up, whichever node is down.
  const ids = ["c", "d", "e", "f", "g"];
  for (const id of ids)
    await client.batches.create({ id, onFinish: { queue: "empty", payload: {} } });
  const [up, , down] = cluster.nodes;
  await down?.kill();
  const codeOf = async (path: string) => {
    const response = await fetch(`${up?.url}/v1/batches/${path}`, { method: "POST" });
    return ((await response.json()) as { code: string }).code;
  };
  const [closeCode, ...codes] = await Promise.all(
    ["b/close", ...ids.map((id) => `${id}/cancel`)].map(codeOf),
  );
  assert.equal(closeCode, "no_leader");
  assert.ok(codes.includes("unknown_outcome"), codes.join());
  await down?.start();
  await cluster.until("a follow-up task", async () => {
    return (await client.tasks.list({ queue: "empty" })).items.length > 0 || null;
  });
  await client.batches.close("b");
  await finish(client);
});

test("with a process per shard, a batch finishes, and a restricted token cannot join it", async (t) => {
  const directory = makeDirectory();
  const [owner, guest] = ["o".repeat(32), "g".repeat(32)];
  const tokens = [
    { token: owner, subject: "owner", roles: ["producer", "worker"] },
    { token: guest, subject: "guest", roles: ["producer"], queues: ["row"] },
  ];
  const file = `${directory.path}/tokens.json`;
  writeFileSync(file, JSON.stringify(tokens), { mode: 0o600 });
  const node = await startMultiProcess(`${directory.path}/data`, { AUTH_TOKENS_FILE: file });
  try {
    const client = connect(t, node.url, owner);
    const batch = await fill(client);
    const restricted = connect(t, node.url, guest);
    const tasks = [{ queue: "row", payload: 0 }];
    await assert.rejects(restricted.batches.handle("b").add(tasks), { code: "not_found" });
    const own = await restricted.batches.create();
    await own.add(tasks);
    assert.equal((await own.cancel()).counts.canceled, 1);
    await batch.close();
    await finish(client);
  } finally {
    node.signal("SIGKILL");
    await node.ended;
    directory.remove();
  }
});
