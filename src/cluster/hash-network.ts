/**
 * Creates the network of a hash-routed node. Each node is the only owner of one shard, so leaders
 * never change; they only become reachable or unreachable.
 */
import type { StoreId } from "../base/brand.ts";
import { QueueError } from "../base/errors.ts";
import type { NodeLevels } from "../base/feature-level.ts";
import type { NodeEffects } from "../config/node-environment.ts";
import type { ShardPlacement } from "../router/admin/cluster-status.ts";
import { isWorkFrame } from "../router/claims/work-frames.ts";
import type { ClusterView, PeerReceiver, RemoteLeader } from "../router/shard-routes.ts";
import type { NodeReceiver } from "../shard/replication/peer-link.ts";
import { type NodeIdentity, nodeGroup, type RejectionReason } from "../transport/transport.ts";
import type { ClusterDeps } from "./cluster.ts";
import { type HashLayout, hashClusterId, shardPlacements } from "./hash-layout.ts";
import { createPeerEndpoint, type Network, type NetworkOptions } from "./network.ts";

export function createHashNetwork(
  effects: NodeEffects,
  layout: HashLayout,
  options: Omit<NetworkOptions, "stored">,
): Network {
  const { config, self } = options;
  const { logger } = effects;
  const clusterId = hashClusterId(layout);
  const { transport, link, calls } = createPeerEndpoint(effects, options, clusterId);
  const placements = shardPlacements(layout, config);
  const owners = new ShardOwners({ transport, calls, logger }, placements, layout.own);
  link.setNode(owners);
  const forward = config.routing === "forward";
  return {
    clusterId: () => clusterId,
    transport,
    placements,
    view: owners.view(forward, options.directory.identity.storeId),
    link: null,
    members: null,
    splitBrain: null,
    // Nodes forward commands to each other, so all of them must read this node's formats.
    levels: {
      own: self.levels,
      readers: () =>
        placements.map(({ nodeId }) => {
          return { nodeId, levels: nodeId === self.id ? self.levels : owners.levelsOf(nodeId) };
        }),
    },
    handleRequest: ({ reject }) => reject(new QueueError("invalid_argument", "no such request")),
    unreachable: () => transport.unreachable(),
    listener: (router) => router,
    onPeers: (listener) => owners.onPeers(listener),
    async start(open) {
      await open(null);
      await transport.start(link);
      transport.setPeers(placements.filter(({ nodeId }) => nodeId !== self.id));
    },
    // No other node has a replica of this node's shards.
    setEligibility: () => false,
    transferLeadership: () => Promise.resolve(),
    async stop() {
      calls.stop();
      await transport.close();
    },
  };
}

type ShardOwnersDeps = Pick<ClusterDeps, "transport" | "calls" | "logger">;

/** Tracks which shard owners are reachable and dispatches their frames. */
export class ShardOwners implements NodeReceiver {
  private readonly deps: ShardOwnersDeps;
  private readonly placements: readonly ShardPlacement[];
  private readonly own: number;
  /** Connected peers by node id. */
  private readonly connected = new Map<string, NodeIdentity>();
  private receiver: PeerReceiver | null = null;
  private readonly listeners = new Set<() => void>();

  constructor(deps: ShardOwnersDeps, placements: readonly ShardPlacement[], own: number) {
    this.deps = deps;
    this.placements = placements;
    this.own = own;
  }

  view(forward: boolean, self: StoreId): ClusterView {
    const { calls, transport } = this.deps;
    return {
      calls,
      forward,
      leaderOf: (shard) => this.leaderOf(shard),
      peers: {
        self,
        send: (to, type, parts) => transport.send(to, "bulk", nodeGroup, type, parts),
        handle: (receiver) => {
          this.receiver = receiver;
        },
      },
    };
  }

  /** Returns null for an unreachable owner, so that clients are not redirected to it. */
  private leaderOf(shard: number): RemoteLeader | null {
    const placement = this.placements[shard];
    const peer = placement && shard !== this.own ? this.connected.get(placement.nodeId) : undefined;
    if (!placement || !peer) return null;
    const { storeId, nodeId: leaderId } = peer;
    const leaderHttp = placement.http || peer.http;
    const leaderGrpc = placement.grpc || peer.grpc;
    return { storeId, hint: { shard, term: 0, leaderId, leaderHttp, leaderGrpc } };
  }

  /** Returns a node's feature levels, or null while it is unreachable. */
  levelsOf(nodeId: string): NodeLevels | null {
    return this.connected.get(nodeId)?.levels ?? null;
  }

  onPeers(listener: () => void): () => void {
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  }

  // Transport events

  frame(from: StoreId, type: number, body: Buffer): void {
    if (isWorkFrame(type)) this.receiver?.frame(from, type, body);
    else this.deps.calls.frame(from, type, body);
  }

  peerConnected(peer: NodeIdentity): void {
    this.connected.set(peer.nodeId, peer);
    this.deps.logger.info("connected", { node: peer.nodeId, address: peer.raft });
    this.receiver?.connected(peer.storeId, peer.levels);
    for (const listener of this.listeners) listener();
  }

  peerDisconnected(storeId: StoreId): void {
    this.deps.calls.peerGone(storeId);
    this.receiver?.disconnected(storeId);
    for (const [nodeId, peer] of this.connected) {
      if (peer.storeId !== storeId) continue;
      this.connected.delete(nodeId);
      this.deps.logger.info("disconnected", { node: nodeId });
    }
    for (const listener of this.listeners) listener();
  }

  rejected(address: string, reason: RejectionReason): void {
    this.deps.logger.warn("peer connection rejected", { address, reason });
  }
}
