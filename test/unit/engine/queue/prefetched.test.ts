/** Tasks that a worker has prefetched and never started. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import type { TaskFields } from "../../../../src/common/base/task/fields.ts";
import { col } from "../../../../src/engine/queue/state/block.ts";
import { Driver, tenant } from "./driver.ts";
import { blockKeyOf, type Grant } from "./ops.ts";

const queue = "mail";
const placeOf = ({ key, offset, attempt }: Grant) => [key, offset, attempt];

/** Creates three blocks of three tasks, and prefetches the first block and two tasks more. */
async function setUp(rules?: TaskFields) {
  const shard = new Driver();
  const task = { payload: "1", max: 2, delayMs: 0, runAtMs: 0 };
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
    test(`released tasks regain their places ${when}`, async () => {
      const { shard, grants } = await setUp(rules);
      if (restarts) await shard.restart();
      const release = { op: "release", ms: 0, result: null, error: "" } as const;
      const items = grants.slice(1).map((grant) => ({ ...grant, ...release }));
      await shard.run({ kind: "settle", tenant, worker: "w", items: items.reverse() });
      const again = await shard.claim(queue, 10);
      deepEqual(again.slice(0, 4).map(placeOf), grants.slice(1).map(placeOf));
      equal(again.length, 8);
      await shard.restart();
      deepEqual(await shard.claim(queue), []);
    });
  }
}

test("the expiry of an unstarted lease is a release, unless the lease was ever renewed", async () => {
  const { shard, grants } = await setUp();
  const [unmarked, renewedBefore, renewedAfter, ...unstarted] = grants;
  await shard.advance(100);
  await shard.settle(renewedBefore, "heartbeat");
  for (const grant of grants.slice(1)) await shard.settle(grant, "markUnstarted");
  await shard.settle(renewedAfter, "heartbeat");
  await shard.restart();
  await shard.advance(31_000);
  const costOf = (grant: Grant | undefined) => {
    const task = grant && shard.engine.find(grant);
    ok(task);
    const { block, offset } = task;
    return [block.get(col.ATTEMPTS, offset), block.getOptional(col.CRASHES, offset)];
  };
  for (const grant of [unmarked, renewedBefore, renewedAfter]) deepEqual(costOf(grant), [1, 1]);
  for (const grant of unstarted) deepEqual(costOf(grant), [0, 0]);
  deepEqual((await shard.claim(queue, 2)).map(placeOf), unstarted.map(placeOf));
});
