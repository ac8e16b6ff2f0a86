import assert from "node:assert/strict";
import { test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import type { ProgressStatus } from "../../../../src/engine/raft/types.ts";
import { SnapshotRetention } from "../../../../src/engine/shard/replication/consensus.ts";

const [a, b] = [toStoreId(1), toStoreId(2)];

function progressOf(id: typeof a, state: ProgressStatus["state"]): ProgressStatus {
  return { id, state } as ProgressStatus;
}

test("the log is retained up to the snapshot's size until the follower replicates again", () => {
  const given = new SnapshotRetention();
  assert.equal(given.retainedBytes(10), 10);
  given.offered(a, 500);
  given.offered(b, 300);
  for (const state of ["snapshot", "probe"] as const) {
    given.tick([progressOf(a, state), progressOf(b, state)]);
    assert.equal(given.retainedBytes(10), 500, state);
  }
  given.tick([progressOf(a, "replicate"), progressOf(b, "probe")]);
  assert.equal(given.retainedBytes(10), 300);
  assert.equal(given.retainedBytes(1_000), 1_000, "never less than usual");
  given.failed(b);
  assert.equal(given.retainedBytes(10), 10);
});
