/** Creates a node's `Network` over TCP from its settings and its data directory. */

import type { GroupMember } from "../../engine/shard/replication/members.ts";
import {
  bootstrappedAlone,
  type ClusterFile,
  readClusterFile,
  writeClusterFile,
} from "../../engine/storage/cluster-file.ts";
import type { Files } from "../../engine/storage/files.ts";
import { writeNodeFile } from "../../engine/storage/replica-file.ts";
import type { DataDirectory } from "../../engine/storage/store-directory.ts";
import {
  createTcpTransport,
  type TcpTransportDeps,
  type TcpTransportOptions,
} from "../../engine/transport/tcp-transport.ts";
import type { Transport } from "../../engine/transport/transport.ts";
import type { Config } from "../config/config.ts";
import { peerListener, replicasOf } from "../config/rules.ts";
import { formatAddress } from "../config/value-types.ts";
import { announcedVersion, type NodeDescription } from "../router/admin/cluster-status.ts";
import { configuredAddress, type HashLayout, hashLayout } from "./hash-layout.ts";
import { Network, type NetworkDeps } from "./network.ts";

export type TransportFactory = (deps: TcpTransportDeps, options: TcpTransportOptions) => Transport;

export interface NetworkSettings extends Pick<TcpTransportOptions, "secrets" | "security"> {
  /** Defaults to TCP. */
  readonly createTransport: TransportFactory | undefined;
  readonly config: Config;
  readonly self: NodeDescription;
  readonly directory: DataDirectory;
}

/** @throws StorageError if the files that record the cluster cannot be read */
export function createNetwork(
  deps: Omit<NetworkDeps, "transport">,
  {
    config,
    self,
    directory,
    secrets,
    security,
    createTransport = createTcpTransport,
  }: NetworkSettings,
): Network {
  const { raft, placement, storage } = config;
  const { storeId, clusterNodes } = directory.identity;
  const { id: nodeId, httpUrl: http, grpcAddr: grpc, levels } = self;
  const member = { storeId, nodeId, raft: self.raftAddr, http, grpc };
  const hash = hashLayout(config, clusterNodes);
  // A shard process learns of its cluster from the primary.
  const stored = deps.process?.link.process
    ? null
    : storedCluster(deps.files, directory, storage.path, member, hash);
  const clusterId = stored?.clusterId ?? "";
  const create = () =>
    createTransport(deps, {
      identity: { ...member, clusterId, version: announcedVersion(self), levels },
      listen: peerListener(config),
      secrets,
      security,
      onUnlisted: (node) => raft.autoJoin && network.cluster.considerCandidate(node),
    });
  const transport = deps.process?.transportOf(create) ?? create();
  const listed = raft.enabled
    ? raft.peers.map((peer) => configuredAddress(config, peer.id, formatAddress(peer)))
    : (hash?.nodes ?? []);
  const peers = listed.filter((peer) => peer.nodeId !== nodeId);
  const adoptShardCount = (shardCount: number) => {
    if (storage.initialShards === 0 || directory.shards.length > 0) return false;
    writeNodeFile(deps.files, storage.path, { ...directory.identity, shardCount });
    return true;
  };
  const network: Network = new Network(
    { ...deps, transport, adoptShardCount },
    {
      self: member,
      levels,
      peers,
      stored,
      hash,
      bootstrap: !hash && (raft.bootstrap || peers.length === 0),
      rejoin: config.rejoin || raft.autoJoin,
      autoJoin: raft.autoJoin,
      replicas: replicasOf(config),
      root: storage.path,
      zone: config.zone,
      forward: config.routing === "forward",
      repairMs: placement.repairSeconds * 1000,
      concurrentMoves: placement.concurrentMoves,
    },
  );
  return network;
}

/**
 * Returns the cluster recorded on disk. A former standalone node becomes a cluster of one. The store
 * of a hash-routed node has no record if it was restored.
 */
function storedCluster(
  files: Files,
  { identity, isNew }: DataDirectory,
  root: string,
  self: GroupMember,
  hash: HashLayout | null,
): ClusterFile | null {
  const stored = readClusterFile(files, root);
  if (!stored && (isNew || identity.clusterId === "")) return null;
  if (hash) return { clusterId: hash.clusterId, initialMembers: stored?.initialMembers ?? [self] };
  if (stored) return stored;
  const file = bootstrappedAlone(identity.clusterId, self);
  writeClusterFile(files, root, file);
  return file;
}
