/**
 * Version 0 of the placement table, which describes a cluster that has not stored a table yet. What
 * a node does not know makes the table invalid, so that the controller does not commit it.
 */
import { type StoreId, toStoreId } from "../../base/brand.ts";
import type { GroupMembers } from "../../shard/replication/members.ts";
import type { Shard } from "../../shard/shard-port.ts";
import { toPlacementNodes } from "./planner.ts";
import type { PlacementTable, ReplicaCount, ShardAssignment } from "./table.ts";

function assignmentOf(shard: number, voters: readonly StoreId[], learners: readonly StoreId[]) {
  const leader = voters[shard % voters.length] ?? toStoreId(0);
  return { version: 0, voters, learners, leaving: [], isMoving: false, leader };
}

/** Describes a hash-routed cluster, in which the k-th node holds shard k. */
export function tableOfOwners(clusterId: string, owners: GroupMembers): PlacementTable {
  const shards = owners.map(({ storeId }, shard) => assignmentOf(shard, [storeId], []));
  const nodes = toPlacementNodes(owners);
  return { clusterId, version: 0, replicas: 1, isPaused: false, nodes, shards };
}

/**
 * Describes a cluster in which every node holds every shard, by the local replicas.
 * @param members - the members of all groups, starting with this node
 * @param wanted - the setting `replicas`. It never reduces the voters that the cluster has.
 */
export function tableOfGroups(
  clusterId: string,
  members: GroupMembers,
  replicas: readonly (Shard | null)[],
  wanted: ReplicaCount,
): PlacementTable {
  const nodes = toPlacementNodes(members);
  const byName = (ids: readonly StoreId[]) =>
    nodes.map(({ storeId }) => storeId).filter((id) => ids.includes(id));
  const shards = replicas.map((replica, shard): ShardAssignment => {
    const membership = replica?.group.status().membership;
    if (!membership || membership.votersOutgoing.length > 0) {
      return assignmentOf(shard, [], byName(members.map(({ storeId }) => storeId)));
    }
    return assignmentOf(shard, byName(membership.voters), byName(membership.learners));
  });
  const needed = Math.max(wanted === "all" ? 7 : wanted, ...shards.map((s) => s.voters.length));
  const count = ([1, 3, 5] as const).find((one) => one >= needed) ?? "all";
  return { clusterId, version: 0, replicas: count, isPaused: false, nodes, shards };
}
