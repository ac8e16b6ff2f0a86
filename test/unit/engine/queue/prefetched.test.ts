/** Tasks that a worker has prefetched and never started. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import type { TaskFields } from "../../../../src/common/base/task/fields.ts";
import { col, taskState } from "../../../../src/engine/queue/state/block.ts";
import { limitersOf } from "../../../../src/server/features/limits/state.ts";
import { Driver, tenant } from "./driver.ts";
import { blockKeyOf, type Grant } from "./ops.ts";

const queue = "mail";
const placeOf = ({ key, offset, attempt }: Grant) => [key, offset, attempt];

/** Creates three blocks of three tasks, and prefetches the first block and two tasks more. */
async function setUp(rules?: TaskFields, max = 2) {
  const shard = new Driver();
  const task = { payload: "1", max, delayMs: 0, runAtMs: 0 };
  for (let n = 1; n <= 3; n++) {
    const group = { queue, priority: 0, key: blockKeyOf(n, false), tasks: [task, task, task] };
    await shard.run({ kind: "create", tenant, ...group, ...(rules && { rules }) });
  }
  const how = { count: 5, freeSlots: 1, bytesMax: 1e6, leaseMs: 10_001, worker: "w" };
  const outcome = await shard.run({ kind: "claim", tenant, queues: [queue], ...how });
  ok(outcome.kind === "claimed");
  equal(outcome.grants.length, 5);
  return { shard, grants: outcome.grants };
}

for (const rules of [undefined, { fairnessKey: "a" }]) {
  for (const restarts of [false, true]) {
    const when = `${rules ? "with" : "without"} a key${restarts ? ", after a restart" : ""}`;
    test(`released tasks regain their places and their age ${when}`, async () => {
      const { shard, grants } = await setUp(rules);
      const readyAt = shard.now;
      await shard.advance(100);
      if (restarts) await shard.restart();
      const release = { op: "release", ms: 0, result: null, error: "" } as const;
      const items = grants.slice(1).map((grant) => ({ ...grant, ...release }));
      await shard.run({ kind: "settle", tenant, worker: "w", items: items.reverse() });
      const again = [...(await shard.claim(queue, 1))];
      const own = shard.engine.state.tenants.get(tenant)?.queues.get(queue);
      equal(own?.oldestReady(0), readyAt);
      again.push(...(await shard.claim(queue, 10)));
      deepEqual(again.slice(0, 4).map(placeOf), grants.slice(1).map(placeOf));
      equal(again.length, 8);
      await shard.restart();
      deepEqual(await shard.claim(queue), []);
    });
  }
}

test("released tasks regain their places in a queue that has joined a limit since", async () => {
  const { shard, grants } = await setUp({ fairnessKey: "a" });
  await shard.run({
    kind: "setLimit",
    tenant,
    name: "api",
    settings: { perKey: { concurrency: 1 } },
  });
  await shard.setQueue(queue, { limits: ["api"] });
  for (const grant of grants.toReversed()) await shard.settle(grant, "release");
  await shard.restart();
  for (const first of grants) {
    const again = await shard.claim(queue, 10);
    deepEqual(again.map(placeOf), [placeOf(first)]);
    await shard.settle(again[0], "complete");
  }
});

test("an ordered queue is limited also in a shard that has none of its keys", async () => {
  const shard = new Driver();
  await shard.setQueue(queue, { ordered: true });
  equal(shard.engine.state.findQueue(tenant, queue)?.isLimited, true);
});

test("a heartbeat at the time of the claim shows that a last attempt has started", async () => {
  const { shard, grants } = await setUp(undefined, 1);
  await shard.settle(grants[0], "heartbeat");
  await shard.restart();
  await shard.advance(11_000);
  const task = grants[0] && shard.engine.find(grants[0]);
  equal(task?.block.get(col.STATE, task.offset), taskState.failed);
});

test("a prefetched task's former place does not end the saving for a costly task", async () => {
  const { shard, grants } = await setUp({ cost: 3 });
  await shard.run({ kind: "setLimit", tenant, name: "api", settings: { rate: 4 } });
  await shard.setQueue(queue, { singleShard: true, limits: ["api"] });
  equal((await shard.claim(queue, 2)).length, 1);
  const { saving } = limitersOf(shard.engine.state);
  equal(saving.size, 1);
  await shard.settle(grants[0], "abandon");
  equal(saving.size, 1);
});

for (const settings of [{ singleShard: true }, { ordered: true }]) {
  for (const isRemoved of [false, true]) {
    const change = `${JSON.stringify(settings)} is set${isRemoved ? " and removed" : ""}`;
    test(`every prefetched task runs once if ${change} before it returns`, async () => {
      const { shard, grants } = await setUp({ fairnessKey: "a" });
      await shard.setQueue(queue, settings);
      for (const grant of grants) await shard.settle(grant, "release");
      if (isRemoved) await shard.setQueue(queue, null);
      const queueId = shard.engine.state.findQueue(tenant, queue)?.id ?? 0;
      for (let phase = 0; phase < 2; phase++)
        await shard.run({ kind: "adoptTasks", queueId, limit: 100 });
      await shard.restart();
      await shard.advance(11_000);
      for (let i = 0; i < 9; i++) {
        const [grant] = await shard.claim(queue);
        equal(grant?.attempt, 1);
        await shard.settle(grant, "complete");
      }
      deepEqual(await shard.claim(queue), []);
    });
  }
}
