import assert from "node:assert/strict";
import { test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import { localLevels } from "../../../../src/common/base/feature-level.ts";
import type { GroupMember } from "../../../../src/engine/shard/replication/members.ts";
import type { Shard } from "../../../../src/engine/shard/shard-port.ts";
import type { ClusterMembership } from "../../../../src/server/cluster/cluster.ts";
import {
  encodeMemberAction,
  MemberService,
} from "../../../../src/server/cluster/member-service.ts";
import type { PlacementStore } from "../../../../src/server/cluster/placement/cluster-map.ts";
import { initialTable } from "../../../../src/server/cluster/placement/planner.ts";
import type { ClusterView } from "../../../../src/server/router/shard-routes.ts";
import { MachineClock, ProcessTime, VirtualTime } from "../../../sim/clock.ts";

const address = { nodeId: "n2", raft: "n2", http: "", grpc: "" };
const joined = { clusterId: "c", map: { table: null, version: 0 } };
const emptyStore: PlacementStore = { read: async () => null, write: async () => false };

test("a node that has not joined does not report a member as missing", async () => {
  const time = new ProcessTime(new MachineClock(new VirtualTime(), 0, 1));
  const service = new MemberService({
    measure: async () => null,
    cluster: {
      ...joined,
      clusterId: "",
      members: () => [],
      self: { ...address, nodeId: "n1", storeId: 1 },
    } as never as ClusterMembership,
    view: {} as ClusterView,
    leaders: {} as ClusterView,
    store: emptyStore,
    shards: [null, null],
    clock: time,
    timers: time,
  });
  const requested = [
    () => service.remove("n2"),
    () => service.add(address),
    () => service.transfer(null, "n2"),
    () => service.transfer(0, null),
  ];
  for (const ask of requested) await assert.rejects(ask, { code: "no_leader" });
});

test("a voter is a voter of every shard; a member of some shards only, or not yet promoted, is a learner", () => {
  const storeIds = { 1: "n1", 2: "n2", 3: "n3", 4: "n4" };
  const members = Object.entries(storeIds).map(([id, nodeId]) => ({ storeId: Number(id), nodeId }));
  const shard = (voters: readonly number[], learners: readonly number[]) =>
    ({ group: { members, reportedMembers: () => ({ voters, learners }) } }) as never as Shard;
  const service = new MemberService({
    measure: async () => null,
    cluster: {
      ...joined,
      members: () => members,
      self: { nodeId: "n1", storeId: 1 },
    } as never as ClusterMembership,
    shards: [shard([1, 2, 3], []), shard([1, 3], [2, 4])],
  } as never);
  assert.deepEqual(service.membership(), { voters: ["n1", "n3"], learners: ["n2", "n4"] });
});

test("a node whose release cannot read the cluster's data is not added", async () => {
  const time = new ProcessTime(new MachineClock(new VirtualTime(), 0, 1));
  const shard = { stats: () => ({ featureLevel: 2 }) };
  const peer = { ...address, storeId: 2, clusterId: "", version: "0.1.0", levels: localLevels() };
  const service = new MemberService({
    measure: async () => null,
    cluster: {
      ...joined,
      self: { ...address, nodeId: "n1", storeId: 1 },
      members: () => [],
      invite: () => undefined,
      uninvite: () => undefined,
      peer: () => peer,
    } as never as ClusterMembership,
    view: {} as ClusterView,
    leaders: {} as ClusterView,
    store: emptyStore,
    shards: [shard as never as Shard],
    clock: time,
    timers: time,
  });
  await assert.rejects(service.add(address), {
    code: "invalid_argument",
    message: /n2 runs an older release: it reads feature level 1, and the cluster writes at 2/,
  });
});

test("adding an unreachable node fails with advice instead of being retried for minutes", async () => {
  const virtual = new VirtualTime();
  const time = new ProcessTime(new MachineClock(virtual, 0, 1));
  const invited: string[] = [];
  const service = new MemberService({
    measure: async () => null,
    cluster: {
      ...joined,
      self: { ...address, nodeId: "n1", storeId: 1 },
      members: () => [],
      invite: ({ nodeId }: GroupMember) => void invited.push(nodeId),
      uninvite: () => void invited.pop(),
      peer: () => null,
    } as never as ClusterMembership,
    view: {} as ClusterView,
    leaders: {} as ClusterView,
    store: emptyStore,
    shards: [null],
    clock: time,
    timers: time,
  });
  let failure: unknown;
  service.add(address).catch((error: unknown) => {
    failure = error;
  });
  // The simulation needs an event before it checks the condition.
  time.soon(() => undefined);
  await virtual.run(() => failure !== undefined);
  assert.match(
    String(failure),
    /raft: n2 did not respond at n2 within 15 s; .* list n1 in raft.peers/,
  );
  assert.deepEqual(invited, []);
});

const electionMs = 300;

/** n1, which leads shard 0, and its group's reaction to a transfer to n2. */
function leading(change: { connected?: boolean; silent?: boolean; after?: () => void } = {}) {
  const { connected = true, silent = false } = change;
  const virtual = new VirtualTime();
  const time = new ProcessTime(new MachineClock(virtual, 0, 1));
  const status = { transferee: 0, membership: { voters: [1, 2, 3], learners: [] } };
  const requested: number[] = [];
  const shard = {
    id: 0,
    leads: true,
    group: {
      selfId: 1,
      term: 5,
      electionMs,
      members: [],
      leaderId: 1,
      status: () => status,
      isInactive: () => silent,
      reportedMembers: () => ({ voters: [1, 2, 3], learners: [] }),
      transferLeadership(id: number) {
        requested.push(id);
        status.transferee = id;
        time.after(electionMs, () => {
          status.transferee = 0;
        });
      },
    },
  };
  const member = (id: number) => ({ ...address, nodeId: `n${id}`, storeId: id });
  shard.group.members = [2, 3].map(member) as never;
  const service = new MemberService({
    measure: async () => null,
    cluster: {
      ...joined,
      self: member(1),
      members: () => [2, 3].map(member),
      isConnected: () => connected,
    } as never as ClusterMembership,
    view: {} as ClusterView,
    leaders: {} as ClusterView,
    store: emptyStore,
    shards: [shard as never as Shard],
    clock: time,
    timers: time,
  });
  /** Elects `id` as leader of a later term, after `afterMs`. */
  function elect(id: number, afterMs: number): void {
    time.after(afterMs, () => {
      shard.leads = false;
      shard.group.leaderId = id;
      shard.group.term++;
    });
  }
  async function outcome() {
    let told: { readonly error?: { code: string; message: string } } | null = null;
    service.transfer(null, "n2").then(
      () => {
        told = {};
      },
      (error) => {
        told = { error };
      },
    );
    // The simulation needs an event before it checks what was reported immediately.
    time.soon(() => undefined);
    await virtual.run(() => told !== null);
    return {
      ...(told as { error?: { code: string; message: string } } | null),
      ms: time.monotonicMs(),
    };
  }
  return { requested, elect, outcome };
}

test("a transfer succeeds when the target takes over, even if late", async () => {
  for (const afterMs of [20, electionMs + 100]) {
    const { elect, outcome, requested } = leading();
    elect(2, afterMs);
    const { error, ms } = await outcome();
    assert.equal(error, undefined);
    assert.deepEqual(requested, [2]);
    assert.ok(ms <= afterMs + 100, `${ms} ms`);
  }
});

test("an unreachable or silent target is rejected before the transfer starts", async () => {
  for (const change of [{ connected: false }, { silent: true }]) {
    const { requested, outcome } = leading(change);
    const { error, ms } = await outcome();
    assert.equal(error?.code, "invalid_argument");
    assert.match(error?.message ?? "", /n2 cannot be reached; n1 still leads shard 0/);
    assert.deepEqual([requested, ms], [[], 0]);
  }
});

test("a target that does not take over: reported after two election timeouts, with the current leader", async () => {
  const { outcome } = leading();
  const { error, ms } = await outcome();
  assert.equal(error?.code, "timeout");
  assert.match(error?.message ?? "", /n2 did not take over; n1 still leads shard 0/);
  assert.ok(ms >= 2 * electionMs && ms <= 2 * electionMs + 100, `${ms} ms`);
});

test("another node is elected instead of the target: reported immediately, with the current leader", async () => {
  const { elect, outcome } = leading();
  elect(3, 200);
  const { error, ms } = await outcome();
  assert.equal(error?.code, "timeout");
  assert.match(error?.message ?? "", /n2 did not take over; n3 leads shard 0/);
  assert.ok(ms <= 300, `${ms} ms`);
});

/** Lets n2's new store 3 rejoin n1. Returns the nodes of each committed table, or the error. */
async function rejoin(peer: { readonly clusterId: string }, featureLevel = 1): Promise<string[]> {
  const changes: string[] = [];
  const nodes = [1, 2].map((id) => ({ ...address, nodeId: `n${id}`, storeId: toStoreId(id) }));
  const table = { ...initialTable(nodes, 2, "all", "c"), version: 1 };
  const store: PlacementStore = {
    read: async () => table,
    async write(next) {
      changes.push(next.nodes.map(({ storeId, state }) => `${storeId} ${state}`).join(", "));
      return true;
    },
  };
  const peerOf = () => ({ ...address, storeId: 3, levels: localLevels(), ...peer });
  const map = { table, version: 1, adopt: () => undefined };
  const cluster = { ...joined, self: nodes[0], map, peerOf };
  const shards = [{ stats: () => ({ featureLevel }) }];
  const clock = { monotonicMs: () => 0 };
  const service = new MemberService({ cluster, shards, store, clock } as never);
  const body = encodeMemberAction({ kind: "rejoin" });
  await new Promise((reply, reject) => {
    service.handleRequest({ from: 3, body, reply, reject } as never);
  }).catch((error: Error) => changes.push(error.message));
  return changes;
}

test("a rejoining node is a member at all times: one edit replaces its old store", async () => {
  assert.deepEqual(await rejoin({ clusterId: "" }), ["1 active, 2 removing, 3 active"]);
});

test("a rejoin with a release that is too old, or with a removed store, changes nothing", async () => {
  assert.match((await rejoin({ clusterId: "" }, 2)).join(), /^id: n2 runs an older release/);
  assert.match((await rejoin({ clusterId: "c" })).join(), /^id: n2 was removed/);
});
