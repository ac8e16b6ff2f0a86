/** Two queues compete both for a limit's concurrency and for that of their common keys. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { homeShardOfKey } from "../../../src/common/base/task/home-shard.ts";
import { NodeCluster } from "./node-cluster.ts";

const settings = { "storage.numShards": 1, replicas: 1 };

/** Runs a task for each key of each queue, and returns their starts. */
async function startsOf(
  cluster: NodeCluster,
  keys: Record<"b" | "c", Iterable<string>>,
  limit = {},
  rules = {},
  node = cluster.live,
) {
  await node.call("PUT /v1/limits/m", { concurrency: 1, keyConcurrency: 1, ...limit });
  for (const [queue, own] of Object.entries(keys)) {
    await node.call(`PUT /v1/queues/${queue}`, { limits: ["m"], ...rules });
    for (const fairnessKey of own)
      await node.call("POST /v1/tasks", { queue, payload: 0, fairnessKey });
  }
  const starts: { queue: string; key: unknown; atMs: number }[] = [];
  const work = async (queue: string) => {
    for (;;) {
      const claim = { queues: ["unused", queue], waitSeconds: 2 };
      const { status, body } = await node.send("POST /v1/tasks/claim", claim);
      if (status !== 200) return;
      starts.push({
        queue: `${body["queue"]}`,
        key: body["fairnessKey"],
        atMs: cluster.time.nowUs / 1000,
      });
      await cluster.sleep(20);
      const result = { leaseToken: body["leaseToken"], state: "completed" };
      await node.call(`POST /v1/tasks/${body["id"]}/result`, result);
    }
  };
  await Promise.all([..."bbcc"].map(work));
  return starts;
}

test("a queue serves its other keys while one is due to another queue", () =>
  NodeCluster.run({ nodes: 1, settings }, async (cluster) => {
    const starts = await startsOf(cluster, { b: "xyxyyyyyyyyy", c: "0123456789x" });
    assert.match(starts.map(({ queue }) => queue).join(""), /^(bc){11}b$/u);
    const ofKey = starts.filter(({ key }) => key === "x");
    assert.equal(ofKey.map(({ queue }) => queue).join(""), "bcb");
  }));

test("a queue does not wait for one that has left its only key to it", () =>
  NodeCluster.run({ nodes: 1, settings }, async (cluster) => {
    const starts = await startsOf(cluster, { b: "xxx", c: "yzxyzx" });
    const gaps = starts.slice(1).map(({ atMs }, i) => atMs - (starts[i]?.atMs ?? 0));
    assert.equal(starts.length, 9);
    assert.ok(Math.max(...gaps) < 100, `${gaps}`);
  }));

test("a claim at a node without a replica skips such keys too", () =>
  NodeCluster.run(
    { nodes: 3, settings: { ...settings, "storage.numShards": 3 } },
    async (cluster) => {
      const { shards } = await cluster.untilSettled();
      const node = cluster.node(shards[1]?.leader === "n1" ? "n2" : "n1");
      const all = Array.from({ length: 100 }, (_, i) => `k${i}`);
      const [x = "", y = "", ...others] = all.filter((key) => homeShardOfKey(key, 3) === 1);
      const keys = { b: [x, y, x, ...Array(9).fill(y)], c: [...others.slice(0, 10), x] };
      const starts = await startsOf(cluster, keys, {}, {}, node);
      assert.match(starts.map(({ queue }) => queue).join(""), /^(bc){11}b$/u);
      const ofKey = starts.filter(({ key }) => key === x);
      assert.equal(ofKey.map(({ queue }) => queue).join(""), "bcb");
    },
  ));

const variants = {
  "a rate for each key": [{ keyRate: 1, keyPeriodSeconds: 1 }, {}],
  weights: [{}, { keyWeights: ["x=3", "y=2"] }],
  "ordered queues": [{}, { ordered: true }],
};

for (const [name, [limit, queue]] of Object.entries(variants)) {
  test(`every task starts once, with ${name}, four shards and three nodes`, () =>
    NodeCluster.run({ nodes: 3, settings: { "storage.numShards": 4 } }, async (cluster) => {
      await cluster.untilSettled();
      const starts = await startsOf(cluster, { b: "xyxyyz", c: "01234xy" }, limit, queue);
      const tasks = starts.map((one) => `${one.queue}${one.key}`).sort();
      assert.equal(tasks.join(" "), "bx bx by by by bz c0 c1 c2 c3 c4 cx cy");
    }));
}
