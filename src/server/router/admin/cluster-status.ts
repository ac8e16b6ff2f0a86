/** The status of the Raft groups and nodes, as this node sees it. */
import type { StoreId } from "../../../common/base/brand.ts";
import type { NodeLevels } from "../../../common/base/feature-level.ts";
import type { Shard } from "../../../engine/shard/shard-port.ts";
import type { NodeAddress, PeerState } from "../../../engine/transport/transport.ts";
import type { ShardRoutes } from "../shard-routes.ts";
import type { ClusterNodesView, ClusterNodeView, RaftGroupView } from "./admin.ts";

/** What this node reports about itself. */
export interface NodeDescription {
  readonly id: string;
  readonly version: string;
  /** The release of the node's time zone rules, such as `2026f`. */
  readonly timeZones: string;
  readonly levels: NodeLevels;
  readonly raftEnabled: boolean;
  readonly raftAddr: string;
  readonly httpUrl: string;
  readonly grpcAddr: string;
}

/**
 * Separates the version from the time zone release, which is announced as semver build metadata.
 */
const zonesMark = "+zones.";

/** Returns the version string that the node announces to its peers. */
export function announcedVersion({ version, timeZones }: NodeDescription): string {
  return `${version}${zonesMark}${timeZones}`;
}

/** Parses the result of `announcedVersion`. */
function parseAnnounced(text: string): Pick<ClusterNodeView, "version" | "timeZones"> {
  const [version = "", timeZones = ""] = text.split(zonesMark);
  return { version, timeZones };
}

/** The part of the placement table (server/cluster/placement/table.ts) that the status shows. */
export interface PlacementView {
  readonly nodes: readonly NodeEntry[];
  readonly shards: readonly Record<"voters" | "learners", readonly StoreId[]>[];
}

type NodeEntry = NodeAddress & { readonly storeId: StoreId };

export interface StatusInputs {
  readonly routes: Pick<ShardRoutes, "shardCount" | "replica" | "replicas" | "leaderOf">;
  /** Null on a standalone node, and on one that has not joined. */
  readonly placement: PlacementView | null;
  readonly self: NodeDescription;
  readonly peers: readonly PeerState[];
  /** Monotonic ms. */
  readonly now: number;
}

/** Describes a shard by its local replica, or else by the placement table and its known leader. */
export function groupOf(shard: number, inputs: StatusInputs): RaftGroupView {
  const replica = inputs.routes.replica(shard);
  return replica ? localGroupOf(replica, inputs) : remoteGroupOf(shard, inputs);
}

function localGroupOf(shard: Shard, inputs: StatusInputs): RaftGroupView {
  const { term, commitIndex, appliedIndex, lastIndex, progress } = shard.group.status();
  const membership = shard.group.reportedMembers();
  const names = (ids: readonly StoreId[]) => ids.map((id) => nameOf(shard, id, inputs));
  const { leaderId, selfId } = shard.group;
  const leader = [...inputs.peers, ...shard.group.members].find((one) => one.storeId === leaderId);
  const isOwn = leaderId === selfId;
  return {
    shard: shard.id,
    isLeader: shard.leads,
    selfId: inputs.self.id,
    selfAddr: inputs.self.raftAddr,
    leaderId: leaderId === 0 ? "" : nameOf(shard, leaderId, inputs),
    leaderAddr: isOwn ? inputs.self.raftAddr : (leader?.raft ?? ""),
    leaderHttp: isOwn ? inputs.self.httpUrl : (leader?.http ?? ""),
    term,
    commitIndex,
    appliedIndex,
    lastIndex,
    voters: names(membership.voters),
    learners: names(membership.learners),
    featureLevel: shard.stats().featureLevel,
    heldBackBy: shard.heldBackBy,
    followers: progress
      .filter(({ id }) => id !== selfId)
      .map(({ id, match }) => ({
        id: nameOf(shard, id, inputs),
        matchIndex: match,
        lastContactMs: contactOf(inputs, id),
      })),
  };
}

function nameOf(shard: Shard, id: StoreId, { self }: StatusInputs): string {
  const { selfId, members } = shard.group;
  if (id === selfId) return self.id;
  return members.find(({ storeId }) => storeId === id)?.nodeId ?? String(id);
}

/** Returns the ms since the last contact with a node. */
function contactOf({ peers, now }: StatusInputs, id: StoreId): number {
  const peer = peers.find(({ storeId }) => storeId === id);
  return peer ? Math.max(0, Math.round(now - peer.lastContactMs)) : 0;
}

/** Returns the node id of a shard's leader, or "" if it is unknown. */
function leaderIdOf(shard: number, inputs: StatusInputs): string {
  const replica = inputs.routes.replica(shard);
  if (replica?.group.leaderId) return nameOf(replica, replica.group.leaderId, inputs);
  // No other node can lead a shard with one voter, even while that is down.
  const voters = namesOf(inputs.placement?.shards[shard]?.voters, inputs);
  return inputs.routes.leaderOf(shard)?.hint.leaderId ?? (voters.length === 1 ? voters.join() : "");
}

function namesOf(ids: readonly StoreId[] = [], { placement }: StatusInputs): string[] {
  return ids.map((id) => placement?.nodes.find(({ storeId }) => storeId === id)?.nodeId ?? `${id}`);
}

export function nodesOf(inputs: StatusInputs): ClusterNodesView {
  const { self, peers, routes, placement } = inputs;
  const led = new Map<string, number[]>();
  for (let shard = 0; shard < routes.shardCount; shard++) {
    const leader = leaderIdOf(shard, inputs);
    led.set(leader, [...(led.get(leader) ?? []), shard]);
  }
  const nodes: ClusterNodeView[] = [
    {
      id: self.id,
      address: self.raftAddr,
      http: self.httpUrl,
      grpc: self.grpcAddr,
      reachable: true,
      lastContactMs: 0,
      version: self.version,
      timeZones: self.timeZones,
      featureLevel: self.levels.reads,
      ...ledBy(led.get(self.id) ?? []),
    },
  ];
  const members = routes.replicas().flatMap(({ group }) => group.members);
  const known = new Map<StoreId, NodeEntry>();
  for (const node of [...members, ...(placement?.nodes ?? [])]) known.set(node.storeId, node);
  // The recorded addresses of a node that has moved are updated later, and only by a leader.
  for (const peer of peers) {
    if (peer.connected || !known.has(peer.storeId)) known.set(peer.storeId, peer);
  }
  for (const [storeId, { nodeId: id, raft: address, http, grpc }] of known) {
    if (id === self.id) continue;
    const peer = peers.find((one) => one.storeId === storeId);
    nodes.push({
      id,
      address,
      http,
      grpc,
      reachable: peer?.connected ?? false,
      lastContactMs: contactOf(inputs, storeId),
      ...parseAnnounced(peer?.version ?? ""),
      featureLevel: peer?.levels.reads ?? 0,
      ...ledBy(led.get(id) ?? []),
    });
  }
  const shown = uniqueById(nodes).sort((a, b) => (a.id < b.id ? -1 : 1));
  return { nodes: shown, leader: shown.find(({ shardsLed }) => shardsLed.includes(0))?.id ?? "" };
}

/**
 * Deduplicates by id. A node that rejoined with an empty disk appears twice until its old store is
 * removed.
 */
function uniqueById(nodes: readonly ClusterNodeView[]): ClusterNodeView[] {
  const byId = new Map<string, ClusterNodeView>();
  for (const node of nodes) {
    const known = byId.get(node.id);
    if (!known || (!known.reachable && node.reachable)) byId.set(node.id, node);
  }
  return [...byId.values()];
}

function ledBy(shardsLed: readonly number[]): Pick<ClusterNodeView, "isLeader" | "shardsLed"> {
  return { isLeader: shardsLed.length > 0, shardsLed };
}

function remoteGroupOf(shard: number, inputs: StatusInputs): RaftGroupView {
  const { routes, self, peers, placement } = inputs;
  const { leaderId = "", leaderHttp = "", term = 0 } = routes.leaderOf(shard)?.hint ?? {};
  const { voters, learners } = placement?.shards[shard] ?? {};
  return {
    shard,
    isLeader: false,
    selfId: self.id,
    selfAddr: self.raftAddr,
    leaderId,
    leaderAddr: peers.find((peer) => peer.connected && peer.nodeId === leaderId)?.raft ?? "",
    leaderHttp,
    term,
    commitIndex: 0,
    appliedIndex: 0,
    lastIndex: 0,
    voters: namesOf(voters, inputs),
    learners: namesOf(learners, inputs),
    followers: [],
    featureLevel: 0,
    heldBackBy: [],
  };
}
