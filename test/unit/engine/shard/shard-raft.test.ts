import assert from "node:assert/strict";
import { test } from "node:test";
import type { RecoveredShard } from "../../../../src/engine/shard/recovery.ts";
import { createShardRaft } from "../../../../src/engine/shard/replication/raft-loop.ts";
import type { ShardDeps, ShardOptions } from "../../../../src/engine/shard/shard-port.ts";
import { appendTo, id, singleMember } from "../raft/lab.ts";

test("a shard's election timeout grows up to four times while its leader is sometimes late", () => {
  const { log } = singleMember(2, 3, [], {}, 1);
  const deps = { random: { unit: () => 0 }, logger: { debug: () => undefined } };
  const raft = createShardRaft(
    deps as unknown as ShardDeps,
    { shard: 0, storeId: id(2), electionTicks: 6 } as unknown as ShardOptions,
    { log, applied: { index: 0, term: 0 } } as unknown as RecoveredShard,
  );
  for (const late of [1, 20, 20]) {
    for (let i = 0; i < late; i++) raft.tick();
    raft.step(appendTo(2, {}));
  }
  for (let i = 0; i < 23; i++) raft.tick();
  assert.equal(raft.role, "follower");
  raft.tick();
  assert.equal(raft.role, "pre-candidate");
});
