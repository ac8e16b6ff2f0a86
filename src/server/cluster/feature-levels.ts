/** Sources of the feature levels announced by the nodes that read this node's shards. */
import type { NodeLevels } from "../../common/base/feature-level.ts";
import type { FeatureLevelSource } from "../../engine/shard/feature-level-manager.ts";
import type { NodeIdentity } from "../../engine/transport/transport.ts";
import type { ClusterMembership } from "./cluster.ts";

/** Returns the source for a standalone node, which is the only reader of its data. */
export function standaloneLevels(nodeId: string, own: NodeLevels): FeatureLevelSource {
  return { own, readers: () => [{ nodeId, levels: own }] };
}

/**
 * Returns the source for a node of a cluster. Every node forwards commands to every shard, so all
 * members count as readers of each. So do the nodes that are expected to join.
 */
export function memberLevels(cluster: ClusterMembership, own: NodeLevels): FeatureLevelSource {
  const { self, map } = cluster;
  /** A peer counts once this node's table is as new as the peer's, which may list another member. */
  const levelsOf = (peer: NodeIdentity | null) => {
    const announced = peer && map.announcementOf(peer.storeId);
    return announced && announced.tableVersion <= map.version ? peer.levels : null;
  };
  return {
    own,
    readers(ids) {
      const members = [self, ...cluster.members()];
      const unnamed = ids
        .filter((id) => !members.some(({ storeId }) => storeId === id))
        .map((storeId) => ({ storeId, nodeId: String(storeId) }));
      const current = [...members, ...unnamed].map(({ storeId, nodeId }) => {
        // The table cannot name the new store of a hash-routed node before shard 0 has its level.
        const isByName = !ids.includes(storeId);
        if (isByName ? nodeId === self.nodeId : storeId === self.storeId) {
          return { nodeId, levels: own };
        }
        const peer = isByName ? cluster.peer(nodeId) : cluster.peerOf(storeId);
        return { nodeId, levels: levelsOf(peer) };
      });
      const expected = cluster.expectedPeers().map(({ nodeId }) => {
        return {
          nodeId: `${nodeId} (in raft.peers)`,
          levels: cluster.peer(nodeId)?.levels ?? null,
        };
      });
      return [...current, ...expected];
    },
  };
}
