/** The reconciler on real replicas: moves, and the rules that keep a stale leader from doing harm. */
import { deepEqual, equal } from "node:assert/strict";
import { test } from "node:test";
import { QueueError } from "../../../../src/common/base/errors.ts";
import type { ClusterMap } from "../../../../src/server/cluster/placement/cluster-map.ts";
import { initialTable } from "../../../../src/server/cluster/placement/planner.ts";
import { Reconciler } from "../../../../src/server/cluster/placement/reconciler.ts";
import type { PlacementTable } from "../../../../src/server/cluster/placement/table.ts";
import { quiet } from "../../../sim/cluster/process-parts.ts";
import { Lab, type LabNode } from "./lab.ts";

function tableOf(lab: Lab, version: number, nodes: readonly LabNode[]): PlacementTable {
  const voters = nodes.map(({ storeId }) => storeId);
  const table = initialTable(lab.members(), 1, 1, "c");
  const { storeId: leader } = nodes[0] as LabNode;
  const shards = table.shards.map((shard) => ({ ...shard, version, voters, learners: [], leader }));
  return { ...table, version, shards };
}

/** Starts a node's reconciler with one table, while shard 0 holds `stored`. */
function reconcile(
  node: LabNode,
  table: PlacementTable,
  stored = () => table,
  isStopping = () => false,
): Reconciler {
  const map = {
    table,
    adopt(newer: PlacementTable) {
      if (newer.version > map.table.version) map.table = newer;
    },
    announcementOf: () => ({ tableVersion: 99, zone: "", isDiskFull: false, led: [] }),
    onChange: () => () => undefined,
  } satisfies ClusterMap;
  return new Reconciler({
    shards: node.shards,
    map,
    store: { read: async () => stored() },
    peers: { isEligible: () => true, isStopping },
    onReached: () => undefined,
    timers: node.life,
    logger: quiet,
  });
}

function pass(lab: Lab, ms: number): Promise<void> {
  const until = lab.time.nowUs + ms * 1000;
  return lab.until("time passes", () => lab.time.nowUs > until);
}

async function addEmpty(lab: Lab): Promise<LabNode> {
  const node = lab.add();
  lab.start(node, null, () => undefined);
  await lab.until("the empty replica starts", () => node.router !== null);
  return node;
}

test("a shard with one replica moves to another node, which then needs no other", async () => {
  const lab = await Lab.bootstrap(1);
  const [from, to] = [lab.nodes[0] as LabNode, await addEmpty(lab)];
  const table = tableOf(lab, 2, [to]);
  reconcile(from, table);
  const successor = reconcile(to, table);
  await lab.until("the assignment is reached", () => successor.reachedVersion(0) === 2);
  for (const node of lab.nodes) node.crash();
  lab.start(to, null, () => undefined);
  await lab.until("the new replica leads alone", () => to.router !== null && to.shard.leads);
});

test("a node that is shutting down does not become a voter", async () => {
  const lab = await Lab.bootstrap(1);
  const [from, to] = [lab.nodes[0] as LabNode, await addEmpty(lab)];
  let isStopping = true;
  reconcile(from, tableOf(lab, 2, [to]), undefined, () => isStopping);
  const { group } = from.shard;
  await pass(lab, 2_000);
  deepEqual(group.status().membership.learners, [to.storeId]);
  isStopping = false;
  await lab.until("it votes", () => group.status().membership.voters.includes(to.storeId));
});

test("a leader changes nothing by a table that is older than the stored one", async () => {
  const lab = await Lab.bootstrap(3);
  const leader = lab.leader() as LabNode;
  let stored: PlacementTable | null = null;
  const reconciler = reconcile(leader, tableOf(lab, 2, [leader]), () => {
    if (!stored) throw new QueueError("no_leader", "shard 0 is unavailable");
    return stored;
  });
  const { members } = leader.shard.group;
  await pass(lab, 2_000);
  stored = tableOf(lab, 3, lab.nodes);
  await lab.until("the newer assignment is reached", () => reconciler.reachedVersion(0) === 3);
  equal(leader.shard.group.members, members);
});

test("a store that the table does not list yet leaves its group alone", async () => {
  const lab = await Lab.bootstrap(1);
  const [restored, former] = [lab.nodes[0] as LabNode, await addEmpty(lab)];
  const table = tableOf(lab, 2, [former]);
  const { members } = restored.shard.group;
  reconcile(restored, { ...table, nodes: table.nodes.filter((n) => n.storeId === former.storeId) });
  await pass(lab, 2_000);
  equal(restored.shard.group.members, members);
});

test("a leader that is cut off does not report an assignment as reached", async () => {
  const lab = await Lab.bootstrap(3);
  const leader = lab.leader() as LabNode;
  for (const node of lab.nodes) lab.silence(leader, node);
  const reconciler = reconcile(leader, tableOf(lab, 2, lab.nodes));
  const reported = new Set<number>();
  await lab.until("it steps down", () => {
    reported.add(reconciler.reachedVersion(0));
    return !leader.shard.leads;
  });
  deepEqual([...reported], [0]);
});

test("a group of one that defers its syncs loses nothing that a new member has received", async () => {
  const lab = await Lab.bootstrap(1, { durability: { kind: "interval", ms: 60_000 } });
  const [first, second] = [lab.nodes[0] as LabNode, await addEmpty(lab)];
  const learner = { type: "addLearner", id: second.storeId } as const;
  lab.watch(first.shard.group.changeMembers([learner], lab.members().slice(1)), () => undefined);
  await lab.until("the learner is a member", () => second.shard.group.members.length === 2);
  await pass(lab, 500);
  first.shard.consensus.raft.propose(Buffer.alloc(0));
  const index = first.shard.consensus.raft.lastIndex;
  await lab.until("the learner applies an entry", () => second.shard.stats().applied >= index);
  first.crash();
  lab.start(first, lab.members().slice(0, 1), () => undefined);
  await lab.until("the restart", () => first.router !== null);
  equal(first.shard.consensus.hasEntry({ index, term: second.shard.group.term }), true);
});
