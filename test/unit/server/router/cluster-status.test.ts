import assert from "node:assert/strict";
import { test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import { localLevels } from "../../../../src/common/base/feature-level.ts";
import { nodesOf } from "../../../../src/server/router/admin/cluster-status.ts";

test("a node that rejoined with an empty disk is listed once, with its current store", () => {
  const address = { nodeId: "n2", raft: "n2:7000", http: "http://n2", grpc: "n2:9092" };
  const peer = { ...address, lastContactMs: 0, version: "1", levels: localLevels() };
  const peers = [
    { ...peer, storeId: toStoreId(5), connected: false },
    { ...peer, storeId: toStoreId(7), connected: true },
  ];
  const self = {
    id: "n1",
    version: "1",
    timeZones: "",
    levels: localLevels(),
    raftEnabled: true,
    raftAddr: "n1:7000",
    httpUrl: "http://n1",
    grpcAddr: "n1:9092",
  };
  const routes = { shardCount: 0, replica: () => null, replicas: () => [], leaderOf: () => null };
  for (const order of [peers, [...peers].reverse()]) {
    const { nodes } = nodesOf({ routes, placement: null, self, peers: order as never, now: 5 });
    assert.deepEqual(
      nodes.map(({ id, reachable }) => [id, reachable]),
      [
        ["n1", true],
        ["n2", true],
      ],
    );
  }
});
