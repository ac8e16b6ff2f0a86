import assert from "node:assert/strict";
import { test } from "node:test";
import { toShardId } from "../../../../src/common/base/brand.ts";
import { ReportedShard, WorkIndex } from "../../../../src/server/router/claims/work-source.ts";

test("tenants without work are forgotten, even if they never claim on this node", () => {
  const shard = new ReportedShard(toShardId(0));
  let visits = 0;
  const index = new WorkIndex(() => {
    visits++;
    return shard;
  });
  const tenants = Array.from({ length: 1000 }, (_, i) => `t${i}`);
  for (const tenant of tenants) {
    const name = { tenant, queue: "q" };
    const queue = shard.set(name, { shard: 0, ready: [1], keyCount: 0, isLimited: false });
    assert.ok(queue);
    index.add(shard, queue);
    if (tenant !== "t0") shard.set(name);
  }
  visits = 0;
  assert.deepEqual(
    tenants.filter((tenant) => index.of(tenant).length > 0),
    ["t0"],
  );
  assert.ok(visits < 10, `${visits} tenants are known`);
});
