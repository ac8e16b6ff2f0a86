/** A costly task needs the permits of two limits, which other queues use in all shards. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeCluster } from "./node-cluster.ts";

const settings = { "storage.numShards": 4, replicas: 1 };

test("two rates both save up for a costly task", () =>
  NodeCluster.run({ nodes: 1, settings }, async (cluster) => {
    const node = cluster.live;
    for (const name of "mn") await node.call(`PUT /v1/limits/${name}`, { rate: 20 });
    for (const [queue, limits] of Object.entries({ both: ["m", "n"], m: ["m"], n: ["n"] }))
      await node.call(`PUT /v1/queues/${queue}`, { limits });
    let isOver = false;
    const cheap = [..."mn"].flatMap((queue) => {
      const repeat = async (step: () => Promise<unknown>) => {
        while (!isOver) await step();
      };
      const claim = { queues: [queue], waitSeconds: 1, leaseSeconds: 600 };
      return [
        repeat(() => node.send("POST /v1/tasks/claim", claim)),
        repeat(async () => {
          await node.call("POST /v1/tasks", { queue, payload: 0 });
          await cluster.sleep(70);
        }),
      ];
    });
    await cluster.sleep(2_000);

    await node.call("POST /v1/tasks", { queue: "both", payload: 0, cost: 15, priority: 9 });
    const claim = { queues: ["both"], waitSeconds: 10 };
    const { status } = await node.send("POST /v1/tasks/claim", claim);
    isOver = true;
    await Promise.all(cheap);
    assert.equal(status, 200);
  }));
