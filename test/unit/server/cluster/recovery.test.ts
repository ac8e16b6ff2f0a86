import assert from "node:assert/strict";
import { test } from "node:test";
import { type StoreId, toStoreId } from "../../../../src/common/base/brand.ts";
import type { Timers } from "../../../../src/common/base/effects.ts";
import type { NetworkMessage } from "../../../../src/engine/raft/types.ts";
import {
  type GroupReceiver,
  PeerLink,
} from "../../../../src/engine/shard/replication/peer-link.ts";
import { shardFrames } from "../../../../src/engine/shard/replication/replica-frames.ts";
import type { Transport } from "../../../../src/engine/transport/transport.ts";
import {
  blankAnnouncement,
  leadersOf,
} from "../../../../src/server/cluster/placement/cluster-map.ts";
import { replaceStore } from "../../../../src/server/cluster/placement/edits.ts";
import { advanceTable, initialTable } from "../../../../src/server/cluster/placement/planner.ts";
import {
  incarnationOf,
  isBeginning,
  isReplaced,
} from "../../../../src/server/cluster/placement/table.ts";
import { invalidFieldOf } from "../../../../src/server/cluster/placement/table-codec.ts";
import {
  beginIncarnations,
  bestReplicaOf,
  isContainedIn,
  type ReplicaReport,
  type ShardInspection,
  versionAfterLoss,
  whyNotLost,
} from "../../../../src/server/cluster/recovery/plan.ts";
import { ShardLeaders } from "../../../../src/server/cluster/shard-leaders.ts";

const ids = [1, 3, 5, 7, 9].map(toStoreId);
const [a, b, c, d, e] = ids as [StoreId, StoreId, StoreId, StoreId, StoreId];
const nodeOf = (storeId: StoreId) => {
  return { storeId, nodeId: `n${storeId}`, raft: "", http: "", grpc: "" };
};
const table = { ...initialTable(ids.map(nodeOf), 1, 5, "c"), version: 4 };
const everyone = { announcementOf: () => blankAnnouncement };
const order = { shard: 0, source: "replica", firstVoter: a, nodeId: "n1" } as const;
const begun = {
  ...order,
  follows: 0,
  lastIndex: 9,
  lastTerm: 2,
  lastWriteMs: 1,
  completeMs: 1,
  beganMs: 2,
  minToken: 0,
};

function holding(replica: Partial<ReplicaReport> | null, more: Partial<ShardInspection> = {}) {
  const usual = {
    incarnation: 0,
    last: { term: 2, index: 9 },
    wallMs: 1,
    lastWriteMs: 1,
    quorums: [ids],
  };
  const own = replica && { ...usual, ...replica };
  return { replica: own, connected: [], isLed: false, reserved: 0, ...more };
}

const reasonOf = (...inspections: ShardInspection[]) =>
  whyNotLost(table, 0, new Map(inspections.map((one, i) => [ids[i] as StoreId, one])));

test("a shard is lost only if no reachable node knows of a leader or a majority", () => {
  assert.equal(reasonOf(holding({}), holding({})), "");
  assert.equal(reasonOf(holding({}), holding({}), holding(null)), "");
  assert.match(reasonOf(holding({}), holding({}), holding({})), /has a majority/u);
  assert.match(reasonOf(holding({}), holding({}, { connected: [e] })), /has a majority/u);
  assert.match(reasonOf(holding({}, { isLed: true })), /has a leader/u);
});

test("a shard is lost if either half of a joint configuration lacks a majority", () => {
  const quorums = [ids.slice(0, 3), [a, d, e]];
  assert.equal(reasonOf(holding({ quorums }), holding({ quorums })), "");
});

test("the best replica has the newest incarnation, then the highest term, then the longest log", () => {
  const inspections = new Map([
    [a, holding({ last: { term: 2, index: 90 } })],
    [b, holding({ last: { term: 3, index: 10 } })],
    [c, holding({ last: { term: 3, index: 11 } })],
    [d, holding({ incarnation: 3, last: { term: 0, index: 0 } })],
  ]);
  assert.equal(bestReplicaOf(inspections, 3)?.storeId, c);
  inspections.set(e, holding({ incarnation: 3, last: { term: 1, index: 1 } }));
  assert.equal(bestReplicaOf(inspections, 5)?.storeId, e);
});

test("a replica of a recovery that has lost neither hides a majority nor is preferred as a source", () => {
  const loser = holding({ incarnation: 3, last: { term: 99, index: 99 } });
  assert.match(reasonOf(loser, holding({}), holding({}), holding({})), /has a majority/u);
  const inspections = new Map([
    [a, loser],
    [b, holding({})],
  ]);
  assert.equal(bestReplicaOf(inspections, 0)?.storeId, b);
});

test("the other holders keep their replicas until the first voter serves", () => {
  const next = beginIncarnations(table, 5, [begun], everyone);
  assert.equal(invalidFieldOf(next), null);
  assert.ok(isBeginning(advanceTable(next, everyone, 4), 0));
  const led = [{ shard: 0, term: 3, reachedVersion: 5, incarnation: 5 }];
  const served = advanceTable(next, { announcementOf: () => ({ ...blankAnnouncement, led }) }, 4);
  assert.ok(!isBeginning(served, 0));
  assert.equal(served.shards[0]?.voters.length, 5);
});

test("attempts to recover shard 0 get distinct versions, above any that is reserved", () => {
  const versions = ids.map((id) => versionAfterLoss(table, new Map(), id, 0));
  assert.equal(new Set(versions).size, ids.length);
  const reserved = Math.max(...versions);
  assert.ok(versionAfterLoss(table, new Map([[b, holding(null, { reserved })]]), a, 0) > reserved);
});

test("of two recoveries of shard 0 the later one has the higher version, and no clock overflows it", () => {
  const at = (id: StoreId, nowMs: number) => versionAfterLoss(table, new Map(), id, nowMs);
  assert.ok(at(a, 1.8e12 + 10_000) > at(e, 1.8e12));
  assert.ok(Number.isSafeInteger(at(e, 1e15)));
});

test("a replica is contained in a recovery only if it is empty, or a prefix of the source", () => {
  const current = { ...begun, id: 5 };
  const replica = { incarnation: 0, last: { term: 2, index: 9 }, wallMs: 2 };
  assert.ok(isContainedIn(replica, current));
  assert.ok(isContainedIn({ ...replica, incarnation: 7, last: { term: 0, index: 0 } }, current));
  assert.ok(!isContainedIn({ ...replica, last: { term: 2, index: 10 } }, current));
  assert.ok(!isContainedIn({ ...replica, last: { term: 3, index: 8 } }, current));
  assert.ok(!isContainedIn({ ...replica, incarnation: 4 }, current));
  assert.ok(!isContainedIn({ ...replica, incarnation: 4 }, undefined));
  assert.ok(!isContainedIn(replica, { ...current, source: "backup" }));
});

test("an incarnation that a newer table does not know is replaced, even by the original group", () => {
  assert.deepEqual(
    [0, 3, 5].map((id) => isReplaced(table, 0, id)),
    [false, true, false],
  );
});

test("a store that takes over a recovered shard begins another incarnation", () => {
  const recovered = beginIncarnations(table, 5, [begun], everyone);
  const shards = recovered.shards.map((one) => ({ ...one, leaving: [], isMoving: false }));
  const taken = replaceStore({ ...recovered, shards }, { ...nodeOf(a), storeId: toStoreId(11) }, 0);
  assert.deepEqual([incarnationOf(taken, 0)?.firstVoter, isBeginning(taken, 0)], [11, true]);
});

test("the leader of an earlier incarnation is neither routed to nor reported, whatever its term", () => {
  const led = new Map([
    [a, [{ shard: 0, term: 3, reachedVersion: 0, incarnation: 5 }]],
    [b, [{ shard: 0, term: 8, reachedVersion: 0 }]],
  ]);
  const map = {
    table: beginIncarnations(table, 5, [begun], everyone),
    announcementOf: (id: StoreId) => ({ ...blankAnnouncement, led: led.get(id) ?? [] }),
  };
  const program = { clusterId: "c", version: "", levels: { reads: 1, allows: 1 } };
  const connected = new Map([a, b].map((id) => [id, { ...nodeOf(id), ...program }]));
  const leaders = new ShardLeaders({ shards: [null], map, connected });
  leaders.update();
  assert.equal(leaders.leaderOf(0)?.storeId, a);
  assert.equal(leadersOf(map.table, map).get(0)?.storeId, a);
});

test("a replica receives only the frames of its own incarnation", () => {
  const send: Transport["send"] = (_to, channel, group, type, parts) => {
    link.frame(a, channel, group, type, Buffer.concat(parts));
    return true;
  };
  const link = new PeerLink({ transport: { send } as Transport, timers: {} as Timers });
  const message = { kind: "timeoutNow", from: a, to: b, term: 1 } as NetworkMessage;
  const receivedBy = (incarnation: number) =>
    [0, 5, 6].map((sender) => {
      let count = 0;
      const receive = () => void count++;
      const handlers = { message: receive, bulk: receive, peerDisconnected: receive };
      const receiver: GroupReceiver = { incarnation, keepalives: null, ...handlers };
      link.attach(0, receiver);
      link.group(0, sender).send(message, 0, 0);
      link.group(0, sender).sendBulk(b, shardFrames.snapshotOffer, []);
      return count;
    });
  assert.deepEqual(receivedBy(0), [2, 0, 0]);
  assert.deepEqual(receivedBy(5), [0, 2, 0]);
});
