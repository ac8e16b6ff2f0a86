import assert from "node:assert/strict";
import { test } from "node:test";
import { startAllocator } from "../../../../src/server/features/limits/jobs.ts";
import type { ShardClient } from "../../../../src/server/router/shard-client.ts";

test("the allocator resumes soon after a round that waited for a dead node", async () => {
  let nowMs = 0;
  const timers: { readonly ms: number; readonly callback: () => void }[] = [];
  const shares = async () => {
    nowMs += 5_000;
    return [];
  };
  const replica = { state: { limiters: { limits: new Map([["limit", {}]]) } } };
  const routes = {
    shardCount: 2,
    leads: () => true,
    hasLeader: () => true,
    replicas: () => [replica],
  };
  const allocator = startAllocator({
    shards: { routes, ids: [0, 1], queryStale: shares } as unknown as ShardClient,
    demandOf: () => assert.fail(),
    clock: { monotonicMs: () => nowMs, wallMs: () => nowMs },
    timers: {
      soon: () => assert.fail(),
      after: (ms, callback) => {
        timers.push({ ms, callback });
        return { cancel: () => undefined };
      },
    },
  });
  const [allocatorTimer] = timers.splice(0);
  allocatorTimer?.callback();
  while (timers.length === 0) await new Promise((resolve) => setImmediate(resolve));
  assert.equal(timers[0]?.ms, 2_000);
  await allocator.stop();
});
