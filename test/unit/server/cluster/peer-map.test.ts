/** How nodes pass on the placement table, and find the leaders of shards that they do not hold. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { type StoreId, toStoreId } from "../../../../src/common/base/brand.ts";
import { localLevels } from "../../../../src/common/base/feature-level.ts";
import { nodeFrames } from "../../../../src/engine/shard/replication/replica-frames.ts";
import type { NodeIdentity } from "../../../../src/engine/transport/transport.ts";
import type { LedShard } from "../../../../src/server/cluster/placement/cluster-map.ts";
import { PeerMap } from "../../../../src/server/cluster/placement/peer-map.ts";
import type { PlacementTable } from "../../../../src/server/cluster/placement/table.ts";
import { tableOfOwners } from "../../../../src/server/cluster/placement/version-zero.ts";
import { ShardLeaders } from "../../../../src/server/cluster/shard-leaders.ts";

const clusterId = "c";

function identity(id: number, nodeId = `n${id}`) {
  const addresses = { raft: "", http: "", grpc: "" };
  const levels = localLevels();
  return { ...addresses, storeId: toStoreId(id), nodeId, clusterId, version: "", levels };
}

/** Shard k is on the node k + 1. */
const first = tableOfOwners(clusterId, [identity(1), identity(2), identity(3)]);

/** Connects the nodes with each other. Frames arrive on `deliver`. */
function mesh(identities: readonly NodeIdentity[], stored: PlacementTable | null = null) {
  const sent: { from: StoreId; to: StoreId; type: number; body: Buffer }[] = [];
  const nodes = identities.map((self) => {
    const led: LedShard[] = [];
    const saved: number[] = [];
    const errors: unknown[] = [];
    const others = identities.filter((other) => other !== self);
    const map = new PeerMap({
      selfId: self.storeId,
      transport: {
        send: (to, _channel, _group, type, parts) =>
          sent.push({ from: self.storeId, to, type, body: Buffer.concat(parts) }) > 0,
      },
      timers: {} as never,
      stored,
      save: ({ version }) => void saved.push(version),
      fatal: (error) => void errors.push(error),
      clusterId: () => clusterId,
      derive: () => first,
      status: () => ({ zone: "", isDiskFull: false, led }),
    });
    const connected = new Map(others.map((other) => [other.storeId, other]));
    const leaders = new ShardLeaders({ shards: [null, null, null], map, connected });
    map.onChange(() => leaders.update());
    for (const other of others) map.connected(other);
    return { self, map, led, saved, errors, leaders };
  });
  let delivered = 0;
  function deliver(): void {
    for (const { map } of nodes) map.update(false);
    for (let frame = sent[delivered]; frame; frame = sent[++delivered]) {
      const { from, to, type, body } = frame;
      nodes.find(({ self }) => self.storeId === to)?.map.frame(from, type, body);
    }
  }
  deliver();
  type Node = (typeof nodes)[0];
  return { nodes: nodes as [Node, Node, Node], sent, deliver };
}

test("a new table reaches each node once, and then the nodes are silent", () => {
  const { nodes, sent, deliver } = mesh([identity(1), identity(2), identity(3)]);
  nodes[0].map.adopt({ ...first, version: 2 });
  nodes[0].map.adopt({ ...first, version: 1 });
  deliver();
  for (const { saved } of nodes) assert.deepEqual(saved, [2]);
  assert.equal(sent.filter(({ type }) => type === nodeFrames.table).length, 2);
  const count = sent.length;
  for (const { map } of nodes) map.tick();
  assert.equal(sent.length, count);
});

test("a table that cannot be saved is not adopted, and stops the node", () => {
  const [{ map, saved, errors }] = mesh([identity(1)]).nodes;
  const error = new Error("no space left on device");
  saved.push = () => assert.fail(error);
  map.adopt({ ...first, version: 2 });
  assert.deepEqual([map.version, errors], [0, [error]]);
});

test("the table of another cluster is ignored, on disk and when it is offered", () => {
  const foreign = { ...first, clusterId: "other", version: 9 };
  const [{ map }] = mesh([identity(1)], foreign).nodes;
  map.adopt(foreign);
  assert.equal(map.version, 0);
});

test("the leader is the connected node that announces the highest term", () => {
  const { nodes, deliver } = mesh([identity(1), identity(2), identity(3)]);
  const [n1, n2, n3] = nodes;
  n2.led.push({ shard: 1, term: 5, reachedVersion: 0 });
  n3.led.push({ shard: 1, term: 4, reachedVersion: 0 });
  deliver();
  assert.equal(n1.leaders.leaderOf(1)?.hint.leaderId, "n2");
  for (const { self } of [n2, n3]) n1.map.disconnected(self.storeId);
  assert.equal(n1.leaders.leaderOf(1), null);
});

test("an unlisted store leads only a shard that its former store alone held", () => {
  const { nodes, deliver } = mesh([identity(1), identity(9, "n2")], { ...first, version: 1 });
  const [n1, wiped] = nodes;
  wiped.led.push({ shard: 1, term: 9, reachedVersion: 0 });
  deliver();
  assert.equal(n1.leaders.leaderOf(1)?.storeId, 9);
  const shards = first.shards.map((shard) => ({ ...shard, voters: [1, 2, 3].map(toStoreId) }));
  n1.map.adopt({ ...first, version: 2, shards });
  assert.equal(n1.leaders.leaderOf(1), null);
});
