/** A costly task waits for permits of limits that other queues use too. */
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

for (const [shards, rated] of [
  [1, "m"],
  [1, "n"],
  [4, "m"],
] as const) {
  const name = `shards ${shards}, rate in ${rated}`;
  test(`a task that waits for its key's rate does not lend its priority to its queue: ${name}`, () =>
    NodeCluster.run(
      { nodes: 1, settings: { ...settings, "storage.numShards": shards } },
      async (cluster) => {
        const node = cluster.live;
        await node.call("PUT /v1/limits/m", { concurrency: 1 });
        await node.call("PUT /v1/limits/n", { concurrency: 100 });
        for (const queue of "bc")
          await node.call(`PUT /v1/queues/${queue}`, { limits: ["m", "n"] });
        await node.call(`PUT /v1/limits/${rated}/keys/x`, { rate: 4, periodSeconds: 600 });
        const started: unknown[] = [];
        const work = async (queue: string, waitSeconds = 10) => {
          for (;;) {
            const claim = { queues: [queue], waitSeconds };
            const { status, body } = await node.send("POST /v1/tasks/claim", claim);
            if (status !== 200) return;
            started.push(body["payload"]);
            await cluster.sleep(400);
            const result = { leaseToken: body["leaseToken"], state: "completed" };
            await node.call(`POST /v1/tasks/${body["id"]}/result`, result);
          }
        };
        const costly = { queue: "b", payload: 9, priority: 9, cost: 3, fairnessKey: "x" };
        await node.call("POST /v1/tasks", costly);
        await work("b", 2);

        await node.call("POST /v1/tasks", costly);
        // Nobody claims this one.
        await node.call("PUT /v1/queues/d", { limits: ["n"] });
        await node.call("POST /v1/tasks", { queue: "d", payload: 1, fairnessKey: "x" });
        for (let i = 0; i < 8; i++) {
          await node.call("POST /v1/tasks", { queue: "b", payload: 0 });
          await node.call("POST /v1/tasks", { queue: "c", payload: 5, priority: 5 });
        }
        await Promise.all([..."bbcc"].map((queue) => work(queue)));
        // The first claim finds out what the task costs, and takes another.
        assert.match(started.join(""), /^90?5{8}0+$/u);
      },
    ));
}

test("a queue whose maxLeased is reached leaves a key's permits to other shards", () =>
  NodeCluster.run({ nodes: 1, settings }, async (cluster) => {
    const node = cluster.live;
    await node.call("PUT /v1/limits/n", { keyRate: 4, keyPeriodSeconds: 5 });
    await node.call("PUT /v1/queues/b", { limits: ["n"], maxLeased: 1, singleShard: true });
    await node.call("PUT /v1/queues/c", { limits: ["n"], singleShard: true });
    const claim = async (queue: string, waitSeconds: number) => {
      const body = { queues: [queue], waitSeconds, leaseSeconds: 600 };
      return (await node.send("POST /v1/tasks/claim", body)).status;
    };
    const task = { payload: 0, fairnessKey: "x" };
    for (const cost of [1, 4])
      await node.call("POST /v1/tasks", { ...task, queue: "b", priority: 9, cost });
    assert.equal(await claim("b", 3), 200);

    const blocked = claim("b", 30);
    for (let i = 0; i < 8; i++) {
      await node.call("POST /v1/tasks", { ...task, queue: "c" });
      assert.equal(await claim("c", 7), 200);
    }
    assert.equal(await blocked, 204);
  }));
