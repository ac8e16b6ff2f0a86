/**
 * What a node's settings say about its identity. In the hash-routed mode, the node list determines
 * the cluster id and the initial placement: shard k starts on the k-th node in byte order of the
 * node ids. The list is recorded in the data directory (engine/storage/header-file.ts).
 */

import { createHash } from "node:crypto";
import type { NodeAddress } from "../../engine/transport/transport.ts";
import type { Config } from "../config/keys.ts";
import { formatAddress } from "../config/value-types.ts";

export interface HashLayout {
  /** 32 hex digits, derived from the node list, so that different lists never mix. */
  readonly clusterId: string;
  /** The nodes in byte order of their ids. */
  readonly nodes: readonly NodeAddress[];
  /** This node's index in `nodes`, which is also the number of its initial shard. */
  readonly own: number;
}

/**
 * Returns the layout, or null if the node is not in the hash-routed mode.
 * @param recorded - the node list of the store's identity
 */
export function hashLayout(config: Config, recorded = recordedNodes(config)): HashLayout | null {
  if (recorded.length === 0) return null;
  const text = ["quorumq/hash/1", ...recorded].join("\n");
  const clusterId = createHash("sha256").update(text).digest("hex").slice(0, 32);
  const nodes = recorded.map((entry) => {
    const [nodeId = "", raft = ""] = entry.split("=");
    return configuredAddress(config, nodeId, raft);
  });
  return { clusterId, nodes, own: nodes.findIndex(({ nodeId }) => nodeId === nodeIdOf(config)) };
}

/** Returns this node's id in any mode. */
export function nodeIdOf({ raft, hashRouting }: Config): string {
  return (hashRouting.enabled ? hashRouting.selfId : raft.selfId || hashRouting.selfId) || "node1";
}

/** Returns the number of shards that task ids are distributed over. */
export function shardCountOf(config: Config): number {
  const { hashRouting, storage } = config;
  return hashRouting.enabled ? hashRouting.nodes.length : storage.numShards;
}

/** Returns hashRouting.nodes as recorded on disk: `id=host:port`. It is empty in other modes. */
function recordedNodes({ hashRouting }: Config): readonly string[] {
  return (hashRouting.enabled ? [...hashRouting.nodes] : [])
    .sort((a, b) => Buffer.compare(Buffer.from(a.id), Buffer.from(b.id)))
    .map((node) => `${node.id}=${formatAddress(node)}`);
}

/** Returns a peer's addresses from the configuration; "" for those that are not set. */
export function configuredAddress({ peers }: Config, nodeId: string, raft: string): NodeAddress {
  const grpc = peers.grpc.find(({ id }) => id === nodeId);
  const http = peers.http.find(({ id }) => id === nodeId)?.url ?? "";
  return { nodeId, raft, http, grpc: grpc ? formatAddress(grpc) : "" };
}

/** Returns the shards that a node with this configuration stores. */
export function localShardsOf(config: Config): readonly number[] {
  const layout = hashLayout(config);
  return layout ? [layout.own] : Array.from({ length: shardCountOf(config) }, (_, i) => i);
}

/** Returns the parts of a store's identity that the configuration determines. */
export function expectedIdentityOf(config: Config) {
  const clusterNodes = recordedNodes(config);
  return { nodeId: nodeIdOf(config), shardCount: shardCountOf(config), clusterNodes };
}
