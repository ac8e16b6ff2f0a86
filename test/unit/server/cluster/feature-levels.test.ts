import assert from "node:assert/strict";
import { test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import type { ClusterMembership } from "../../../../src/server/cluster/cluster.ts";
import { memberLevels } from "../../../../src/server/cluster/feature-levels.ts";

const newest = { reads: 5, allows: 5 };
const older = { levels: { reads: 4, allows: 4 } };

/** Returns the level that each reader allows, for a shard whose only member is this node. */
function allowed(others: object): readonly (number | undefined)[] {
  const self = { storeId: toStoreId(1), nodeId: "n1" };
  const map = { version: 1, announcementOf: () => ({ tableVersion: 1 }) };
  const cluster = { self, map, members: () => [], expectedPeers: () => [], ...others };
  const source = memberLevels(cluster as unknown as ClusterMembership, newest);
  return source.readers([self.storeId]).map(({ levels }) => levels?.allows);
}

test("a node that is so far a member of other shards only holds back the level", () => {
  const members = () => [{ storeId: 2, nodeId: "n2" }];
  assert.deepEqual(allowed({ members, peer: () => older }), [5, 4]);
});

test("a member holds back the level while its table may be newer than this node's", () => {
  const members = () => [{ storeId: 2, nodeId: "n2" }];
  const allowedWith = (announcement: object | null) => {
    const map = { version: 2, announcementOf: () => announcement };
    return allowed({ members, map, peer: () => ({ levels: newest }) });
  };
  assert.deepEqual(allowedWith(null), [5, undefined]);
  assert.deepEqual(allowedWith({ tableVersion: 3 }), [5, undefined]);
  assert.deepEqual(allowedWith({ tableVersion: 2 }), [5, 5]);
  assert.deepEqual(allowedWith({ tableVersion: 1 }), [5, 5]);
});

test("the nodes that a restored node expects hold back the level, connected or not", () => {
  const expectedPeers = () => [{ nodeId: "n2" }, { nodeId: "n3" }];
  const peer = (nodeId: string) => (nodeId === "n2" ? older : null);
  assert.deepEqual(allowed({ expectedPeers, peer }), [5, 4, undefined]);
});
