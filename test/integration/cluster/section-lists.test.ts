/** Lists of a single-shard queue, through the node that has its shard and through one that lacks it. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { Cluster } from "./cluster.ts";

test("every node lists a single-shard queue in order", async (t) => {
  const cluster = await Cluster.start({ nodes: 2, hashed: true });
  const clients = cluster.nodes.map(({ url }) => createClient(url, { transport: "http" }));
  t.after(async () => {
    await Promise.all(clients.map((client) => client.close()));
    await cluster.stop();
  });
  const { queues, tasks, workers } = clients[0] ?? assert.fail();
  await queues.set("q", { singleShard: true, maxCompleted: 0 });
  const url = cluster.nodes[0]?.url;
  // Without the SDK's idempotency key, which would postpone the removal.
  const created = await fetch(`${url}/v1/tasks`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ queue: "q", payload: 0 }),
  });
  const first = (await created.json()) as { id: string };
  for (let n = 1; n < 5; n++) await tasks.enqueue("q", n, n % 2 ? { fairnessKey: "k" } : {});
  const runAt = new Date(Date.now() + 7_200_000);
  await tasks.enqueue("q", "later", { runAt });
  await tasks.enqueue("q", "sooner", { delaySeconds: 3_600 });

  for (const client of clients) {
    const list = async (options: Parameters<typeof queues.listTasks>[1]) => {
      const payloads: unknown[] = [];
      for await (const { payload } of client.queues.listTasks("q", options)) payloads.push(payload);
      return payloads;
    };
    assert.deepEqual(await list({ section: "ready", limit: 2 }), [0, 1, 2, 3, 4]);
    assert.deepEqual(
      await list({ section: "ready", order: "desc", offset: 1, limit: 2 }),
      [3, 2, 1, 0],
    );
    assert.deepEqual(await list({ section: "delayed", limit: 1 }), ["sooner", "later"]);
    assert.equal(await client.queues.countTasks("q", { section: "delayed", before: runAt }), 1);
    await assert.rejects(list({ section: "leased", minRank: 1 }), { field: "minRank" });
    const unknown = client.queues.countTasks("other", { section: "ready" });
    await assert.rejects(unknown, { code: "precondition_failed", field: "singleShard" });
  }

  const claimed = await workers.claim({ queues: ["q"], leaseSeconds: 300, waitSeconds: 30 });
  const { id, leaseToken } = claimed ?? assert.fail();
  const waiting = fetch(`${url}/v1/tasks/${first.id}/result?waitSeconds=30`);
  await workers.complete(id, { leaseToken, result: 1 });
  assert.equal((await waiting).status, 404);
});
