/**
 * Version 0 of the placement table of a hash-routed cluster, which each node derives by itself. A
 * store that it does not know yet makes the table invalid, so that the controller does not commit it.
 */
import type { GroupMembers } from "../../../engine/shard/replication/members.ts";
import { toPlacementNodes } from "./planner.ts";
import type { PlacementTable } from "./table.ts";

/** Describes a hash-routed cluster, in which the k-th node holds shard k. */
export function tableOfOwners(clusterId: string, owners: GroupMembers): PlacementTable {
  const shards = owners.map(({ storeId }) => {
    return {
      version: 0,
      voters: [storeId],
      learners: [],
      leaving: [],
      isMoving: false,
      leader: storeId,
    };
  });
  const nodes = toPlacementNodes(owners);
  return { clusterId, version: 0, replicas: 1, isPaused: false, nodes, shards };
}
