/** A worker's round robins over its queues and shards do not depend on other workers. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeCluster } from "./node-cluster.ts";

const own = [..."abcd"];

/** Returns a claim function for queues of 100 tasks, each of which is in one shard. */
async function prepare(cluster: NodeCluster) {
  const node = cluster.live;
  for (const queue of [...own, "x", "y"]) {
    await node.call(`PUT /v1/queues/${queue}`, { singleShard: true });
    await node.call("POST /v1/tasks/bulk", { tasks: Array(100).fill({ queue, payload: 0 }) });
  }
  return async (queues?: readonly string[]) =>
    (await node.call<{ queue: string }>("POST /v1/tasks/claim", { queues })).queue;
}

for (const [nodes, shards, replicas] of [
  [1, 1, 1],
  [1, 4, 1],
  [3, 6, 3],
  [3, 6, 1],
] as const) {
  const settings = { "storage.numShards": shards, replicas };
  for (const others of [["x"], ["x", "y"], ["a", "x"]]) {
    test(`a worker of ${others} starves no other queue (${nodes} nodes, ${shards} shards, ${replicas} replicas)`, () =>
      NodeCluster.run({ nodes, settings }, async (cluster) => {
        if (nodes > 1) await cluster.untilSettled();
        const claim = await prepare(cluster);
        const served = new Set<string>();
        for (let i = 0; i < 80; i++) served.add(await claim(own)).add(await claim(others));
        assert.deepEqual(served, new Set([...own, ...others]));
      }));
  }
}

test("tasks of a higher priority do not reset the round robin of the others", () =>
  NodeCluster.run(
    { nodes: 1, settings: { "storage.numShards": 1, replicas: 1 } },
    async (cluster) => {
      const claim = await prepare(cluster);
      for (const queues of [undefined, [...own, "x"]]) {
        let served = "";
        for (const _ of own) {
          await cluster.live.call("POST /v1/tasks", { queue: "x", payload: 0, priority: 5 });
          served += (await claim(queues)) + (await claim(queues));
        }
        assert.equal(served, "xaxbxcxd");
      }
    },
  ));

test("two queues share a permit although the claim's last queue has no limit", () =>
  NodeCluster.run(
    { nodes: 1, settings: { "storage.numShards": 1, replicas: 1 } },
    async (cluster) => {
      const node = cluster.live;
      await node.call("PUT /v1/limits/m", { rate: 1, periodSeconds: 1 });
      for (const queue of "abc") {
        await node.call(`PUT /v1/queues/${queue}`, queue === "c" ? {} : { limits: ["m"] });
        await node.call("POST /v1/tasks/bulk", { tasks: Array(50).fill({ queue, payload: 0 }) });
      }
      for (const queues of [undefined, [..."abc"]]) {
        let served = "";
        for (let i = 0; i < 4; i++) {
          await cluster.sleep(1_500);
          const { tasks } = await node.call<{ tasks: { queue: string }[] }>(
            "POST /v1/tasks/claim/bulk",
            { queues, count: 5 },
          );
          served += tasks.map(({ queue }) => queue).join("");
        }
        assert.equal(served.replaceAll("c", ""), "abab");
      }
    },
  ));
