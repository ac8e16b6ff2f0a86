/**
 * The shard placement of the hash-routed mode, identical on every node: shard k is permanently
 * stored on the k-th node in byte order of the node ids. It is recorded in the data directory
 * (storage/header-file.ts).
 */

import { createHash } from "node:crypto";
import type { Config } from "../config/keys.ts";
import { formatAddress, type PeerAddress } from "../config/value-types.ts";
import type { ShardPlacement } from "../router/admin/cluster-status.ts";
import type { NodeAddress } from "../transport/transport.ts";

export interface HashLayout {
  /** The nodes in byte order of their ids. */
  readonly nodes: readonly PeerAddress[];
  /** This node's index in `nodes`, which is also its shard number. */
  readonly own: number;
}

/** Returns the layout, or null if the node is not in the hash-routed mode. */
export function hashLayout(config: Config): HashLayout | null {
  const { enabled, nodes: listed, selfId } = config.hashRouting;
  if (!enabled) return null;
  const nodes = [...listed].sort((a, b) => Buffer.compare(Buffer.from(a.id), Buffer.from(b.id)));
  return { nodes, own: nodes.findIndex(({ id }) => id === selfId) };
}

/** Returns this node's id in any mode. */
export function nodeIdOf({ raft, hashRouting }: Config): string {
  return (hashRouting.enabled ? hashRouting.selfId : raft.selfId || hashRouting.selfId) || "node1";
}

/** Returns the number of shards that task ids are distributed over. */
export function shardCountOf(config: Config): number {
  return hashLayout(config)?.nodes.length ?? config.storage.numShards;
}

/** Returns the nodes as recorded on disk: `id=host:port`. */
export function recordedNodes({ nodes }: HashLayout): readonly string[] {
  return nodes.map((node) => `${node.id}=${formatAddress(node)}`);
}

/** Derives the cluster id (32 hex digits) from the node list, so different lists never mix. */
export function hashClusterId(layout: HashLayout): string {
  const text = ["quorumq/hash/1", ...recordedNodes(layout)].join("\n");
  return createHash("sha256").update(text).digest("hex").slice(0, 32);
}

/** Returns each shard's node with its configured addresses. */
export function shardPlacements({ nodes }: HashLayout, config: Config): readonly ShardPlacement[] {
  return nodes.map((node, shard) => ({ shard, ...configuredAddress(config, node) }));
}

/** Returns a peer's addresses from the configuration; "" for those that are not set. */
export function configuredAddress(
  { peers }: Config,
  node: HashLayout["nodes"][number],
): NodeAddress {
  const grpc = peers.grpc.find(({ id }) => id === node.id);
  const http = peers.http.find(({ id }) => id === node.id)?.url ?? "";
  return {
    nodeId: node.id,
    raft: formatAddress(node),
    http,
    grpc: grpc ? formatAddress(grpc) : "",
  };
}

/** Returns the shards that a node with this configuration stores. */
export function localShardsOf(config: Config): readonly number[] {
  const layout = hashLayout(config);
  return layout ? [layout.own] : Array.from({ length: shardCountOf(config) }, (_, i) => i);
}

/** Returns the parts of a store's identity that the configuration determines. */
export function expectedIdentityOf(config: Config) {
  const layout = hashLayout(config);
  const clusterNodes = layout ? recordedNodes(layout) : [];
  return { nodeId: nodeIdOf(config), shardCount: shardCountOf(config), clusterNodes };
}
