/** Member discovery and leader eligibility announcements. */

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import { constants } from "../../../../src/common/base/constants/index.ts";
import { localLevels } from "../../../../src/common/base/feature-level.ts";
import {
  encodeMembers,
  type GroupMember,
} from "../../../../src/engine/shard/replication/members.ts";
import { nodeFrames } from "../../../../src/engine/shard/replication/replica-frames.ts";
import type { ListedPeer } from "../../../../src/engine/transport/transport.ts";
import { type ClusterDeps, ClusterMembership } from "../../../../src/server/cluster/cluster.ts";
import { eligibilities } from "../../../../src/server/cluster/leader-eligibility.ts";

const member = (name: string, storeId: number): GroupMember => ({
  storeId: toStoreId(storeId),
  nodeId: name,
  raft: `${name}:9000`,
  http: `http://${name}`,
  grpc: `${name}:9092`,
});
const [n1, n2, n3, n4] = [
  member("n1", 1),
  member("n2", 2),
  member("n3", 3),
  member("n4", 4),
] as const;
const clusterId = "0".repeat(32);
const program = { version: "test", levels: localLevels() };

/** n1, which knows a cluster of n1 and n2 and is connected with n2. */
function start(configured: readonly GroupMember[] = [n2]) {
  const said: { readonly to: number; readonly type: number }[] = [];
  let listed: readonly string[] = [];
  let dialed: readonly ListedPeer[] = [];
  let leaderId = 0;
  const timers: (() => void)[] = [];
  const membership = { voters: [1, 2], votersOutgoing: [], learners: [] };
  const group = { members: [n1, n2], leaderId: toStoreId(0), status: () => ({ membership }) };
  Object.defineProperty(group, "leaderId", { get: () => toStoreId(leaderId) });
  const deps = {
    transport: {
      setPeers: (peers: readonly ListedPeer[]) => {
        dialed = peers;
        listed = peers.map(({ nodeId }) => nodeId);
      },
      send: (to: number, _channel: string, _group: number, type: number) => {
        said.push({ to, type });
        return true;
      },
      peers: () => [],
      unlistedAt: () => new Set(),
    },
    link: { setNode: () => undefined },
    routers: { connected: () => undefined, disconnected: () => undefined },
    timers: { after: (_ms: number, callback: () => void) => timers.push(callback) },
    logger: { info: () => undefined, warn: () => undefined },
    status: () => ({ zone: "", isDiskFull: false, led: [] }),
    onTick: () => undefined,
    shards: [{ group, leads: false }],
  } as unknown as ClusterDeps;
  const cluster = new ClusterMembership(deps, {
    self: n1,
    peers: configured,
    bootstrap: false,
    rejoin: false,
    storedTable: null,
    replicas: "all",
    hash: null,
    stored: { clusterId, initialMembers: [] },
  });
  cluster.run();
  cluster.peerConnected({ ...n2, clusterId, ...program });
  const looks = (count: number) => {
    for (let i = 0; i < count; i++) timers.shift()?.();
  };
  const tell = (from: GroupMember, members: readonly GroupMember[]) =>
    cluster.frame(from.storeId, nodeFrames.members, Buffer.from(encodeMembers(members)));
  return {
    cluster,
    looks,
    tell,
    lead: (id: number) => {
      leaderId = id;
    },
    sent: (type: number) => said.filter((one) => one.type === type).map(({ to }) => to),
    requested: () =>
      said.filter(({ type }) => type === nodeFrames.membersRequest).map(({ to }) => to),
    answered: () => said.filter(({ type }) => type === nodeFrames.members).map(({ to }) => to),
    addresses: () => dialed.map(({ raft, alternatives = [] }) => [raft, ...alternatives]),
    listed: () => [...listed].sort(),
  };
}

describe("a node that finds no leader among the members it knows of", () => {
  test("asks its connected peers, and connects with the nodes they name", () => {
    const { looks, tell, requested, listed } = start();
    looks(constants.leaderlessPollsMax - 1);
    assert.deepEqual(requested(), []);
    looks(1);
    assert.deepEqual(requested(), [2]);
    tell(n2, [n1, n2, n3]);
    assert.deepEqual(listed(), ["n2", "n3"]);
  });

  test("forgets those nodes once a known member leads", () => {
    const { looks, tell, lead, listed } = start();
    looks(constants.leaderlessPollsMax);
    tell(n2, [n1, n2, n3]);
    lead(2);
    looks(1);
    assert.deepEqual(listed(), ["n2"]);
  });

  test("ignores member lists from other clusters, and unsolicited ones", () => {
    const { cluster, looks, tell, listed } = start();
    tell(n2, [n1, n2, n3]);
    assert.deepEqual(listed(), ["n2"]);
    looks(constants.leaderlessPollsMax);
    cluster.peerConnected({ ...n4, clusterId: "1".repeat(32), ...program });
    tell(n4, [n3]);
    assert.deepEqual(listed(), ["n2"]);
  });
});

describe("a node that is not eligible to lead", () => {
  const ineligible = Buffer.of(0);

  test("announces that to current and new peers, and announces when it is eligible again", () => {
    const { cluster, sent } = start();
    cluster.peerConnected({ ...n3, clusterId, ...program });
    cluster.setEligibility(eligibilities.full);
    cluster.setEligibility(eligibilities.full);
    cluster.peerConnected({ ...n4, clusterId, ...program });
    cluster.setEligibility(eligibilities.eligible);
    assert.deepEqual(sent(nodeFrames.eligibility), [2, 3, 4, 2, 3, 4]);
  });

  test("does not become eligible again once it is stopping", () => {
    const { cluster, sent } = start();
    cluster.setEligibility(eligibilities.stopping);
    cluster.setEligibility(eligibilities.eligible);
    assert.deepEqual(sent(nodeFrames.eligibility), [2]);
    cluster.frame(n2.storeId, nodeFrames.eligibility, Buffer.of(eligibilities.stopping));
    assert.ok(cluster.isStopping(n2.storeId) && !cluster.isEligible(n2.storeId));
  });

  test("stays ineligible until it announces otherwise or reconnects", () => {
    const { cluster } = start();
    assert.equal(cluster.isEligible(n2.storeId), true);
    assert.equal(cluster.isEligible(n3.storeId), false, "not connected");
    cluster.frame(n2.storeId, nodeFrames.eligibility, ineligible);
    assert.equal(cluster.isEligible(n2.storeId), false);
    cluster.frame(n2.storeId, nodeFrames.eligibility, Buffer.of(1));
    assert.equal(cluster.isEligible(n2.storeId), true);
    cluster.frame(n2.storeId, nodeFrames.eligibility, ineligible);
    cluster.peerDisconnected(n2.storeId);
    cluster.peerConnected({ ...n2, clusterId, ...program });
    assert.equal(cluster.isEligible(n2.storeId), true);
  });
});

test("a member lists all members, including itself", () => {
  const { cluster, answered } = start();
  cluster.frame(n2.storeId, nodeFrames.membersRequest, Buffer.alloc(0));
  assert.deepEqual(answered(), [2]);
});

test("a member is dialed at its recorded, suggested and configured addresses", () => {
  const { cluster, addresses } = start([{ ...n2, raft: "configured:1" }]);
  assert.deepEqual(addresses(), [["n2:9000", "configured:1"]]);
  cluster.suggestAddress("n2", "suggested:1");
  assert.deepEqual(addresses(), [["n2:9000", "suggested:1", "configured:1"]]);
});

test("an empty hash-routed node whose peers are down creates its shard only without --rejoin", () => {
  for (const rejoin of [false, true]) {
    const ignore = () => undefined;
    const warnings: string[] = [];
    const deps = {
      transport: {
        setPeers: ignore,
        setClusterId: ignore,
        contacts: () => new Map([["n2", "down"]]),
        unlistedAt: () => new Set(),
      },
      link: { setNode: ignore },
      timers: { after: ignore },
      logger: { warn: (text: string) => warnings.push(text) },
      status: () => ({ zone: "", isDiskFull: false, led: [] }),
      save: ignore,
      onJoined: ignore,
      shards: [null, null],
    } as unknown as ClusterDeps;
    const cluster = new ClusterMembership(deps, {
      self: n1,
      peers: [n2],
      bootstrap: false,
      rejoin,
      storedTable: null,
      replicas: 1,
      hash: { clusterId, nodes: [n1, n2], own: 0 },
      stored: null,
    });
    cluster.run();
    assert.equal(cluster.bootstrappedShard, rejoin ? null : 0);
    assert.equal(/start it without --rejoin/.test(warnings.join()), rejoin);
  }
});
