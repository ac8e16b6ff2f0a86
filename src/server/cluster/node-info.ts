/** What a node reports about its cluster to clients. */

import { createHash } from "node:crypto";
import type { NodeInfo } from "../edge/grpc/stream-core.ts";
import type { AdminRouter } from "../router/admin/admin-router.ts";
import type { ShardRouter } from "../router/shard-router.ts";
import type { Network } from "./network.ts";

export interface NodeInfoDeps {
  readonly nodeId: string;
  /** Null on a standalone node. */
  readonly network: Network | null;
  /** The cluster id in the node's own store, used when it is standalone. */
  readonly ownId: string;
  readonly router: ShardRouter;
  readonly admin: AdminRouter;
}

export function nodeInfoOf({ nodeId, network, ownId, router, admin }: NodeInfoDeps): NodeInfo {
  const nodes: NodeInfo["nodes"] = () =>
    admin
      .clusterNodes()
      .nodes.map(({ id, grpc: grpcAddr, http: httpAddr, shardsLed, reachable }) => {
        // Clients generate ids for the shards listed here. A shard of another process would cost
        // their tasks an extra hop.
        const isDirect = (shard: number) => id !== nodeId || router.routes.replica(shard) !== null;
        return { id, grpcAddr, httpAddr, shardsLed: reachable ? shardsLed.filter(isDirect) : [] };
      });
  return {
    nodeId,
    clusterId: () => publicId(network?.clusterId() ?? ownId),
    nodes,
    onChange(listener) {
      // The listener writes to every stream, and most events change nothing that clients see.
      let last = "";
      const check = () => {
        const current = JSON.stringify(nodes());
        if (current !== last) listener();
        last = current;
      };
      const stops = [router.onLeadership(check), network?.onPeers(check)];
      return () => {
        for (const stop of stops) stop?.();
      };
    },
  };
}

/**
 * Hashes the cluster id for clients, because a standalone node encrypts cursors with the real id.
 */
function publicId(id: string): string {
  if (id === "") return "";
  return createHash("sha256").update(`quorumq/cluster-id\0${id}`).digest("hex").slice(0, 32);
}
