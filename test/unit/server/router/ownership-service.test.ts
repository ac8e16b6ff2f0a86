import assert from "node:assert/strict";
import { test } from "node:test";
import { OwnershipService } from "../../../../src/server/features/ownership/service.ts";
import { ShardClient } from "../../../../src/server/router/shard-client.ts";

test("leaving groups on several shards counts the members of every shard", async () => {
  const shards: ShardClient = Object.assign(Object.create(ShardClient.prototype), {
    shardOf: (_tenant: string, group: string) => (group === "a" ? 0 : 1),
    submit: () => Promise.resolve({ count: 1 }),
  });
  const members = ["a", "b"].map((group) => ({ group, member: "m" }));
  assert.equal(await new OwnershipService(shards).leave("acme", members), 2);
});
