/** A node's connection to its cluster: the transport, peer RPC and membership services. */

import type { StoreId } from "../base/brand.ts";
import { constants } from "../base/constants/index.ts";
import type { Config } from "../config/config.ts";
import type { NodeEffects } from "../config/node-environment.ts";
import { peerListener } from "../config/rules.ts";
import {
  announcedVersion,
  type NodeDescription,
  type ShardPlacement,
} from "../router/admin/cluster-status.ts";
import type { MembersAdmin } from "../router/admin/members.ts";
import { createRaftView } from "../router/raft-view.ts";
import { type PeerRequest, RpcClient } from "../router/remote/rpc-client.ts";
import type { ShardRouter } from "../router/shard-router.ts";
import type { ClusterView } from "../router/shard-routes.ts";
import type { FeatureLevelSource } from "../shard/feature-level-manager.ts";
import type { LogStart } from "../shard/replication/log-store.ts";
import type { GroupMember } from "../shard/replication/members.ts";
import { PeerLink } from "../shard/replication/peer-link.ts";
import type { ShardListener } from "../shard/shard-port.ts";
import {
  type ClusterFile,
  foundedAlone,
  readClusterFile,
  writeClusterFile,
} from "../storage/cluster-file.ts";
import type { Files } from "../storage/files.ts";
import type { DataDirectory } from "../storage/store-directory.ts";
import type { NodeSecurity } from "../transport/sockets.ts";
import { createTcpTransport } from "../transport/tcp-transport.ts";
import type { Transport, UnreachablePeer } from "../transport/transport.ts";
import { type ClusterDeps, ClusterMembership } from "./cluster.ts";
import { memberLevels } from "./feature-levels.ts";
import { configuredAddress } from "./hash-layout.ts";
import { startLeaderBalance } from "./leader-balance.ts";
import type { Eligibility } from "./leader-eligibility.ts";
import {
  EligibilityManager,
  type LeadershipTransfer,
  startLeadershipTransfer,
} from "./leadership-transfer.ts";
import { MemberService } from "./member-service.ts";
import { startRejoin } from "./rejoin.ts";
import type { SplitBrainGuard } from "./split-brain.ts";

const transferPollMs = 5;

export interface NetworkDeps extends Pick<ClusterDeps, "shards" | "save" | "onJoined" | "fatal"> {
  readonly effects: NodeEffects;
}

export interface NetworkOptions {
  readonly config: Config;
  readonly self: NodeDescription;
  readonly directory: DataDirectory;
  /** Returns the current shared secrets for peer authentication. */
  readonly secrets: () => readonly [string, ...string[]];
  readonly stored: ClusterFile | null;
  /** TLS settings; undefined for plaintext. */
  readonly security: NodeSecurity | undefined;
}

export interface Network {
  /** Returns the cluster id for clients; "" until the node has joined, and while it is a stray. */
  clusterId(): string;
  /** Null if shards are unreplicated. */
  readonly splitBrain: SplitBrainGuard | null;
  readonly transport: Transport;
  readonly view: ClusterView;
  /** The link between replicas; null if shards are unreplicated. */
  readonly link: PeerLink | null;
  readonly levels: FeatureLevelSource;
  /** null in modes without membership changes. */
  readonly members: MembersAdmin | null;
  /** The fixed shard placement; null if every node has a replica of every shard. */
  readonly placements: readonly ShardPlacement[] | null;
  /** Returns the nodes that this one needs and is not connected to. */
  unreachable(): readonly UnreachablePeer[];
  /** Handles a peer's membership request. */
  handleRequest(request: PeerRequest): void;
  /** Returns the shard listener that notifies the router and the cluster. */
  listener(router: ShardRouter): ShardListener;
  /** Subscribes to peers connecting and disconnecting. Returns a function that unsubscribes. */
  onPeers(listener: () => void): () => void;
  /**
   * Opens the replicas once their initial log state is known (null if they are unreplicated), then
   * listens and dials.
   * @throws if the address cannot be bound
   */
  start(open: (start: LogStart | null) => Promise<void>): Promise<void>;
  /**
   * Sets this node's leader eligibility. While it is not eligible, it transfers leadership away.
   * @returns whether another node could take over
   */
  setEligibility(eligibility: Eligibility): boolean;
  /**
   * Transfers leadership of all shards away before a shutdown. Resolves when no transferable shard
   * is left, or after a timeout. Shards that this node wins again are transferred until `stop`.
   */
  transferLeadership(): Promise<void>;
  stop(): Promise<void>;
}

export function createNetwork(deps: NetworkDeps, options: NetworkOptions): Network {
  const { effects, shards } = deps;
  const { clock, timers, random, logger } = effects;
  const { config, self, stored } = options;
  const { transport, link, calls, member } = createPeerEndpoint(
    effects,
    options,
    stored?.clusterId ?? "",
  );
  const peers = config.raft.peers
    .filter(({ id }) => id !== self.id)
    .map((peer) => configuredAddress(config, peer));
  const cluster = new ClusterMembership(
    { ...deps, transport, link, calls, timers, random, logger },
    {
      self: member,
      peers,
      bootstrap: config.raft.bootstrap || peers.length === 0,
      rejoin: config.rejoin,
      stored,
    },
  );
  const forward = config.routing === "forward";
  const view = createRaftView({ calls, forward, shards, peerOf: (id) => cluster.peerOf(id) });
  const members = new MemberService({ cluster, view, shards, clock, timers });
  let balance: { stop(): void } | null = null;
  let rejoin: { stop(): void } | null = null;
  let transfer: LeadershipTransfer | null = null;
  const eligibilityManager = new EligibilityManager({ shards, cluster, timers });
  return {
    clusterId: () => (cluster.isStray ? "" : cluster.clusterId),
    splitBrain: cluster.splitBrain,
    transport,
    link,
    view,
    members,
    placements: null,
    levels: memberLevels(cluster, self.levels),
    unreachable: () => cluster.unreachableMembers(),
    handleRequest: (request) => members.handleRequest(request),
    listener: (router) => createShardListener(router, cluster),
    onPeers: (listener) => cluster.onPeers(listener),
    async start(open) {
      if (cluster.start) {
        if (config.raft.bootstrap) {
          logger.info("raft.bootstrap is ignored: this node belongs to a cluster already");
        }
        await open(cluster.start);
      }
      await transport.start(link);
      cluster.run();
      if (config.rejoin) rejoin = startRejoin({ cluster, calls, timers, logger });
      balance = startLeaderBalance({ cluster, shards, clock, timers, logger });
    },
    setEligibility: (eligibility) => eligibilityManager.setEligibility(eligibility),
    async transferLeadership() {
      balance?.stop();
      eligibilityManager.stop();
      transfer ??= startLeadershipTransfer({ shards, cluster, timers, eligibleOnly: false });
      const until = clock.monotonicMs() + constants.leaderTransferMs;
      while (transfer.isInProgress && clock.monotonicMs() < until) {
        await new Promise<void>((resolve) => timers.after(transferPollMs, resolve));
      }
    },
    async stop() {
      eligibilityManager.stop();
      transfer?.stop();
      rejoin?.stop();
      cluster.stop();
      calls.stop();
      await transport.close();
    },
  };
}

/** Creates this node's transport, with the Raft link and the RPC client on top of it. */
export function createPeerEndpoint(
  effects: NodeEffects,
  { config, self, directory, secrets, security }: Omit<NetworkOptions, "stored">,
  clusterId: string,
) {
  const { timers, random } = effects;
  const member = selfAsMember(self, directory.identity.storeId);
  const identity = { ...member, clusterId, version: announcedVersion(self), levels: self.levels };
  const listen = peerListener(config);
  const transport = createTcpTransport(effects, { identity, listen, secrets, security });
  const link = new PeerLink({ transport, timers });
  return { member, transport, link, calls: new RpcClient({ transport, timers, random }) };
}

function selfAsMember(self: NodeDescription, storeId: StoreId): GroupMember {
  return { storeId, nodeId: self.id, raft: self.raftAddr, http: self.httpUrl, grpc: self.grpcAddr };
}

/** Returns the cluster recorded on disk. A former standalone node becomes a cluster of one. */
export function storedCluster(
  files: Files,
  { identity, isNew }: DataDirectory,
  root: string,
  self: NodeDescription,
): ClusterFile | null {
  const stored = readClusterFile(files, root);
  if (stored || isNew || identity.clusterId === "") return stored;
  const member = selfAsMember(self, identity.storeId);
  const file = foundedAlone(identity.clusterId, member);
  writeClusterFile(files, root, file);
  return file;
}

/**
 * Passes shard events to the router, and to the cluster, which needs membership changes at once.
 */
function createShardListener(router: ShardRouter, cluster: ClusterMembership): ShardListener {
  return {
    openTicket: router.openTicket,
    inSteps: (tenant, steps) => router.inSteps(tenant, steps),
    ready: (shard, queues) => router.ready(shard, queues),
    leaseCanceled: (...notice) => router.leaseCanceled(...notice),
    finished: (runKeys) => router.finished(runKeys),
    changed: (shard, topics) => router.changed(shard, topics),
    leadership: (shard) => router.leadership(shard),
    members: () => cluster.membersChanged(),
  };
}
