/** Sessions on a cluster with four shards, through the death of their queue's leader. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { homeShardOfQueue } from "../../../src/common/base/task/home-shard.ts";
import { until } from "../shard-processes.ts";
import { Cluster } from "./cluster.ts";

const rounds = 10;
const perRound = 20;
const hourMs = 3_600_000;

test("forwarded transactions and claims take effect once and in order", async (t) => {
  const cluster = await Cluster.start({ shards: 4, env: { QUORUMQ_ROUTING: "forward" } });
  t.after(() => cluster.stop());
  const home = homeShardOfQueue("default", "q", 4);
  const nodes = [...(await cluster.followers(home)), await cluster.leader(home)];
  const client = createClient(nodes.map(({ url }) => url).join(), {
    transport: "http",
    timeoutMs: 120_000,
  });
  t.after(() => client.close());
  const [producer, worker] = [
    client.queues.openSession("q", {}),
    client.queues.openSession("q", {}),
  ];
  const claim = { count: perRound, leaseSeconds: 600, workerId: "w" };
  const [counts, claimed]: [unknown[], unknown[]] = [[], []];
  await Promise.all([producer.read(), worker.read()]);
  // A repeat of the same shard stays due through the failover, because its queue is closed.
  const names = Array.from({ length: 64 }, (_, i) => `r${i}`);
  const repeating = names.find((name) => homeShardOfQueue("default", name, 4) === home) ?? "";
  const scheduler = client.queues.openSession(repeating, {});
  const timing = { atMs: Date.now() + hourMs, everyMs: hourMs };
  const [first, second] = [timing.atMs, timing.atMs + hourMs].map((atMs) => `repeat:r:${atMs}`);
  const pending = { externalId: first ?? "" };
  await scheduler.transact({
    operations: [
      { op: "create", ...pending, payload: 0, delaySeconds: 3600 },
      { op: "repeat", externalId: "repeat:r", payload: 0, value: "{}", timing },
    ],
  });
  await client.queues.close(repeating);
  await scheduler.transact({ operations: [{ op: "remove", ...pending }] });
  for (let round = 0; round < rounds; round++) {
    const victim = round === rounds / 2 ? await cluster.leader(home) : null;
    const creating = Array.from({ length: perRound }, (_, i) => {
      const payload = round * perRound + i;
      const create = { op: "create", externalId: `${payload}`, payload } as const;
      return producer.transact({ operations: [{ op: "increment", key: "n", by: 1 }, create] });
    });
    const claiming = producer.claim(claim);
    // The request is on its way when the leader dies.
    await new Promise(setImmediate);
    await victim?.kill();
    for (const { outputs } of await Promise.all(creating)) counts.push(outputs?.[0]?.count);
    const { tasks, leaseToken = "" } = await claiming;
    claimed.push(...tasks.map(({ payload }) => payload));
    const operations = tasks.map(({ id }) => ({ op: "complete", id, leaseToken }) as const);
    assert.deepEqual(await worker.transact({ operations }), {});
  }
  const all = Array.from({ length: rounds * perRound }, (_, i) => i);
  assert.deepEqual([claimed, counts], [all, all.map((i) => i + 1)]);
  assert.equal((await worker.read()).counts.completed, all.length);
  await client.queues.open(repeating);
  await until("the repeat has its next task", async () => {
    return (await scheduler.read({ tasks: [{ externalId: second ?? "" }] })).tasks[0] !== null;
  });
  assert.equal((await scheduler.read()).counts.delayed, 1);
});
