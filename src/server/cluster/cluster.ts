/**
 * This node's view of its cluster: how it joins, which nodes it stays connected to, and how it
 * welcomes new nodes.
 *
 * A node with an empty store serves nothing until it has a cluster id. It gets one by bootstrapping
 * the cluster (`raft.bootstrap`), or from a member that lists it as an initial or added member. A
 * hash-routed node derives the id from its node list (see `maybeBootstrapShard`).
 */

import { type StoreId, toStoreId } from "../../common/base/brand.ts";
import { ByteReader, DecodeError, randomBuffer } from "../../common/base/bytes.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Effects } from "../../common/base/effects.ts";
import { sortedIds } from "../../engine/raft/conf-change.ts";
import { bootstrapLogStart, emptyLogStart } from "../../engine/shard/recovery.ts";
import type { LogStart } from "../../engine/shard/replication/log-store.ts";
import {
  decodeMembers,
  encodeMembers,
  type GroupMember,
  type GroupMembers,
} from "../../engine/shard/replication/members.ts";
import type { NodeReceiver, PeerLink } from "../../engine/shard/replication/peer-link.ts";
import { nodeFrames } from "../../engine/shard/replication/replica-frames.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import type { ClusterFile } from "../../engine/storage/cluster-file.ts";
import {
  type NodeAddress,
  type NodeIdentity,
  nodeGroup,
  type RejectionReason,
  type Transport,
  type UnreachablePeer,
} from "../../engine/transport/transport.ts";
import { ConfigError } from "../config/config.ts";
import type { HashLayout } from "./hash-layout.ts";
import { type Eligibility, eligibilities, mayTakeOver } from "./leader-eligibility.ts";
import { PeerMap, type PeerMapDeps } from "./placement/peer-map.ts";
import { initialTable } from "./placement/planner.ts";
import {
  holdersOf,
  isListed,
  isSoleHolder,
  type PlacementTable,
  type ReplicaCount,
} from "./placement/table.ts";
import { decodeTable, encodeTable } from "./placement/table-codec.ts";
import { tableOfOwners } from "./placement/version-zero.ts";
import type { ProcessPeers } from "./processes/peers.ts";
import { SplitBrainGuard } from "./split-brain.ts";

export interface ClusterDeps extends Pick<Effects, "timers" | "random" | "logger"> {
  readonly transport: Transport;
  readonly link: PeerLink;
  /** Receives the connection events and frames of the router. */
  readonly routers: Pick<ProcessPeers, "frame" | "connected" | "disconnected">;
  /** The local replicas by shard; null where there is none. */
  readonly shards: readonly (Shard | null)[];
  /** Persists the cluster id and the initial members. */
  readonly save: (file: ClusterFile) => void;
  readonly saveTable: PeerMapDeps["save"];
  readonly status: PeerMapDeps["status"];
  /** Called once this node has joined a cluster. */
  readonly onJoined: () => void;
  /** Called at every member poll. */
  readonly onTick: () => void;
  /** Gives the empty directory the cluster's number of shards. Returns false if it is configured. */
  readonly adoptShardCount?: (count: number) => boolean;
  readonly fatal: (error: unknown) => void;
}

export interface ClusterOptions {
  readonly self: GroupMember;
  /** The configured nodes without this one. */
  readonly peers: readonly NodeAddress[];
  /** Whether this node bootstraps the cluster. */
  readonly bootstrap: boolean;
  /** The cluster recorded in the data directory; null if there is none. */
  readonly stored: ClusterFile | null;
  readonly storedTable: PlacementTable | null;
  /** The replicas per shard with which the placement table starts. */
  readonly replicas: ReplicaCount;
  /** Null unless the store belongs to a hash-routed node. */
  readonly hash: HashLayout | null;
  /** Whether a node with an empty store asks an existing cluster to add it again (rejoin.ts). */
  readonly rejoin: boolean;
}

export class ClusterMembership implements NodeReceiver {
  readonly self: GroupMember;
  readonly splitBrain: SplitBrainGuard;
  readonly map: PeerMap;
  /** Connected peers by store id. */
  readonly connected = new Map<StoreId, NodeIdentity>();
  private readonly deps: ClusterDeps;
  private readonly options: ClusterOptions;
  /** Null until the node has joined. */
  file: ClusterFile | null;
  /** The store that was last seen to lead the shard of each hash-routed node, by node id. */
  private readonly owners = new Map<string, StoreId>();
  /** Unlisted nodes that have asked to connect, by node id (`raft.autoJoin`). */
  private readonly candidates = new Map<string, { node: NodeAddress; pollsLeft: number }>();
  /** The leader eligibility that each peer has announced; absent means eligible. */
  private readonly peerEligibility = new Map<StoreId, number>();
  private eligibility: Eligibility = eligibilities.eligible;
  /** Nodes that are being added and are not members yet, by node id. */
  private readonly joining = new Map<string, NodeAddress>();
  /** Members that peers reported while this node had no leader, by node id. */
  private readonly discovered = new Map<string, NodeAddress>();
  /** The addresses that an operator has given for members, by node id. */
  private readonly suggested = new Map<string, string>();
  /** The table version with which each fenced store was last seen; see `PlacementTable.fenced`. */
  private readonly informed = new Map<StoreId, number>();
  private dialedPeers = "";
  /** Consecutive ticks at which some local shard had no leader among its known members. */
  private leaderlessTicks = 0;
  /** The value of `isRemoved` at the previous tick. */
  private wasRemoved = false;
  private stopped = false;
  private warnedNotMember = false;
  private readonly listeners = new Set<() => void>();

  constructor(deps: ClusterDeps, options: ClusterOptions) {
    this.deps = deps;
    this.options = options;
    this.self = options.self;
    this.file = options.stored;
    this.map = new PeerMap({
      ...deps,
      selfId: options.self.storeId,
      stored: options.storedTable,
      save: deps.saveTable,
      clusterId: () => options.hash?.clusterId ?? this.clusterId,
      derive: () => this.deriveTable(),
    });
    this.splitBrain = new SplitBrainGuard({
      ...deps,
      nodeId: options.self.nodeId,
      peers: options.peers,
      file: () => this.file,
      save: (file) => {
        deps.save(file);
        this.file = file;
      },
      members: () => this.members().map(({ nodeId }) => nodeId),
      isSpread: () =>
        this.map.version > 0 &&
        this.map.table?.shards.some((one) => !holdersOf(one).includes(this.self.storeId)) === true,
    });
    deps.link.setNode(this);
  }

  /**
   * Whether this node cannot serve, and its peers may be another cluster. Clients must not learn
   * its cluster id, or they would reject their endpoints as a mix of clusters.
   */
  get isStray(): boolean {
    const { splitBrain } = this;
    return (
      splitBrain.suspension() !== "" || (splitBrain.foreign().length > 0 && !this.hasLeaders())
    );
  }

  /** Returns the initial log state of a replica that this node starts with; otherwise null. */
  startOf(shard: number): LogStart | null {
    const { file, options } = this;
    if (!file || file.initialMembers.length === 0) return null;
    if (options.hash && shard !== options.hash.own) return null;
    const start = logStartOf(file, shard);
    const { voters, learners } = start.membership;
    return [...voters, ...learners].includes(this.self.storeId) ? start : null;
  }

  /** The hash-routed shard that this store has created or restored by itself; otherwise null. */
  get bootstrappedShard(): number | null {
    return this.file?.initialMembers.length ? (this.options.hash?.own ?? null) : null;
  }

  /**
   * Whether this is an empty hash-routed node whose shard, as far as it knows, no other holds. Its
   * knowledge may be incomplete, so a node that is told to rejoin never creates a shard.
   */
  private get mayBootstrapShard(): boolean {
    const { hash, rejoin } = this.options;
    const { table, version } = this.map;
    if (!hash || !table || this.file || rejoin) return false;
    if (version > 0) return isSoleHolder(table, hash.own, this.self.nodeId);
    return this.deps.transport.unlistedAt().size === 0;
  }

  /** Returns version 0. A node that joined later has none: it starts with a stored table. */
  private deriveTable(): PlacementTable | null {
    const { file, self, clusterId } = this;
    const { hash, storedTable } = this.options;
    // A restore or a recovery leaves a table of the former cluster, whose intent still holds.
    const replicas = storedTable?.replicas ?? this.options.replicas;
    if (hash) {
      const table = tableOfOwners(hash.clusterId, this.hashOwners(hash));
      return storedTable ? { ...table, replicas } : table;
    }
    if (!file || file.initialMembers.length === 0) return null;
    if (file.table !== undefined) return this.map.table ?? decodeTable(Buffer.from(file.table));
    // The node founded the cluster alone, from existing data.
    return initialTable([self], this.deps.shards.length, replicas, clusterId);
  }

  /** Returns the hash-routed nodes. One that was not seen with its shard yet has the store id 0. */
  private hashOwners({ nodes, own }: HashLayout): GroupMembers {
    return nodes.map((node, shard) => {
      if (shard === own) return this.self;
      const peer = [...this.connected.values()].find(({ nodeId }) => nodeId === node.nodeId);
      const led = peer && this.map.announcementOf(peer.storeId)?.led;
      if (peer && led?.some((one) => one.shard === shard)) {
        this.owners.set(node.nodeId, peer.storeId);
      }
      return { ...(peer ?? node), storeId: this.owners.get(node.nodeId) ?? toStoreId(0) };
    });
  }

  get clusterId(): string {
    return this.file?.clusterId ?? "";
  }

  /** Starts dialing and the periodic tick. Call it after the transport has started. */
  run(): void {
    this.map.onChange(() => this.mapChanged());
    this.map.update(true);
    this.maybeBootstrapShard(0);
    this.scheduleTick();
  }

  private mapChanged(): void {
    if (this.stopped) return;
    this.maybeBootstrap();
    this.membersChanged();
    this.checkBootstrappedShard();
  }

  private scheduleTick(): void {
    this.deps.timers.after(constants.memberPollMs, () => {
      if (this.stopped) return;
      this.leaderlessTicks = this.hasLeaders() ? 0 : this.leaderlessTicks + 1;
      this.warnIfRemoved();
      if (!this.isLeaderless) this.discovered.clear();
      else
        for (const { storeId } of this.joinedPeers())
          this.sendControl(storeId, nodeFrames.membersRequest, []);
      for (const [name, candidate] of this.candidates) {
        if (candidate.pollsLeft-- === 0) this.candidates.delete(name);
      }
      this.map.tick();
      this.dial();
      this.updateAddresses();
      this.deps.onTick();
      this.scheduleTick();
    });
  }

  private warnIfRemoved(): void {
    const { isRemoved } = this;
    if (isRemoved && !this.wasRemoved) {
      this.deps.logger.warn(
        "this node was removed from the cluster and serves nothing: stop it, or add it again",
      );
    }
    this.wasRemoved = isRemoved;
  }

  /**
   * Whether the known members may be stale: others may have replaced them while this node was down.
   */
  private get isLeaderless(): boolean {
    return this.leaderlessTicks >= constants.leaderlessPollsMax;
  }

  private hasLeaders(): boolean {
    return this.deps.shards.every((shard) => {
      if (!shard) return this.connected.size > 0;
      const { leaderId, selfId, members } = shard.group;
      return leaderId === selfId || members.some(({ storeId }) => storeId === leaderId);
    });
  }

  stop(): void {
    this.stopped = true;
  }

  // Peer connections

  /**
   * Returns the other members: the nodes of the table, and those of the local groups, which may be
   * ahead of it or behind.
   */
  members(): GroupMembers {
    const found = new Map<StoreId | string, GroupMember>();
    for (const shard of this.deps.shards) {
      for (const member of shard?.group.members ?? []) found.set(member.storeId, member);
    }
    const nodes = this.map.table?.nodes ?? [];
    for (const node of nodes) found.set(node.storeId || node.nodeId, node);
    found.delete(this.self.storeId);
    return [...found.values()];
  }

  /** Whether the cluster has accepted this store in place of any former one. */
  get isAdmitted(): boolean {
    const { table } = this.map;
    return table !== null && isListed(table, this.self.storeId);
  }

  /**
   * Returns the configured peers that have yet to join, while there is at most one voter. That is
   * the state after a restore or a recovery, until the other nodes have joined.
   */
  expectedPeers(): readonly NodeAddress[] {
    const awaited = this.splitBrain.awaited();
    return awaited.length > 0 && this.splitBrain.isOnlyVoter() ? awaited : [];
  }

  /**
   * Dials the members and joining nodes. The configured nodes are dialed as well while no member
   * is known, or when all known members may be gone. A node is tried first at the address that
   * the cluster knows, and then at every other one, since it may have moved.
   */
  private dial(): void {
    const members = this.members();
    const isAlone = members.length === 0 || this.isLeaderless;
    // A removed node stays connected until it has the table that says so.
    const outdated = [...this.connected.values()].filter(({ storeId }) => {
      const version = this.map.announcementOf(storeId)?.tableVersion ?? 0;
      return version > 0 && version < this.map.version;
    });
    const known: NodeAddress[] = [
      ...this.uninformed(),
      ...outdated,
      ...[...this.candidates.values()].map(({ node }) => node),
      ...(isAlone ? this.options.peers : this.splitBrain.awaited()),
      ...members,
      ...this.discovered.values(),
    ];
    const byName = new Map(known.map((node) => [node.nodeId, node]));
    for (const [name, address] of this.joining) {
      if (members.some(({ nodeId }) => nodeId === name)) this.joining.delete(name);
      else byName.set(name, address);
    }
    byName.delete(this.self.nodeId);
    const sources = [...members, ...this.options.peers];
    const list = [...byName.values()].flatMap(({ nodeId, raft, http, grpc }) => {
      const others = sources.filter((node) => node.nodeId === nodeId).map((node) => node.raft);
      const all = new Set([raft, this.suggested.get(nodeId) ?? "", ...others]);
      const [first, ...alternatives] = [...all].filter((address) => address !== "");
      return first === undefined ? [] : [{ nodeId, raft: first, http, grpc, alternatives }];
    });
    const serialized = JSON.stringify(list);
    if (serialized === this.dialedPeers) return;
    this.dialedPeers = serialized;
    this.deps.transport.setPeers(list);
  }

  /** Returns the fenced stores that may not know of the last recovery. */
  private uninformed(): GroupMembers {
    const { fenced = [], incarnations = [] } = this.map.table ?? {};
    const needed = Math.max(...incarnations.map(({ id }) => id));
    return fenced.filter(({ storeId }) => {
      const announced = this.map.announcementOf(storeId);
      if (announced) this.informed.set(storeId, announced.tableVersion);
      return (this.informed.get(storeId) ?? 0) < needed;
    });
  }

  /** Also dials a member at this address from now on. This needs no leader. */
  suggestAddress(nodeId: string, raft: string): void {
    this.suggested.set(nodeId, raft);
    this.dial();
  }

  /** Returns the unreachable members, or all unreachable peers until this node has joined. */
  unreachableMembers(): readonly UnreachablePeer[] {
    const names = new Set(this.members().map(({ nodeId }) => nodeId));
    // Nodes of another cluster have a warning of their own.
    const foreign = this.splitBrain.foreign();
    const all = this.deps.transport.unreachable().filter(({ nodeId }) => !foreign.includes(nodeId));
    return all.filter(({ nodeId }) => this.file === null || names.has(nodeId));
  }

  /** Dials a node that is about to become a member. */
  invite(address: NodeAddress): void {
    this.joining.set(address.nodeId, address);
    this.dial();
  }

  /**
   * Dials an unlisted node for a while if exactly one of the two has an empty store, so that it can
   * ask the other to join.
   */
  considerCandidate(node: NodeIdentity): void {
    const isBounded = this.candidates.size < constants.peers;
    if (this.stopped || !isBounded || (node.clusterId === "") === (this.file === null)) return;
    this.candidates.set(node.nodeId, { node, pollsLeft: constants.candidatePolls });
    this.dial();
  }

  uninvite(nodeId: string): void {
    this.joining.delete(nodeId);
    this.dial();
  }

  /**
   * Returns the connected peer with this node id.
   * @param sinceMs - requires proof that it ran after this monotonic time, because a dead process
   *   appears connected until it times out
   */
  peer(nodeId: string, sinceMs = 0): NodeIdentity | null {
    for (const peer of this.connected.values()) {
      if (peer.nodeId === nodeId && (sinceMs === 0 || this.aliveMs(peer) >= sinceMs)) return peer;
    }
    return null;
  }

  /** Returns the connected peer with this store id. */
  peerOf(storeId: StoreId): NodeIdentity | null {
    return this.connected.get(storeId) ?? null;
  }

  /** Returns the connected peers that have joined a cluster. */
  joinedPeers(): readonly NodeIdentity[] {
    return [...this.connected.values()].filter(({ clusterId }) => clusterId !== "");
  }

  private aliveMs({ storeId }: NodeIdentity): number {
    const states = this.deps.transport.peers();
    return states.find((state) => state.storeId === storeId)?.aliveMs ?? 0;
  }

  /** Whether the table omits this node, or a majority of the other members reject it. */
  get isRemoved(): boolean {
    const isNamed = this.map.table?.nodes.some(({ nodeId }) => nodeId === this.self.nodeId);
    if (this.file && isNamed === false) return true;
    const unlistedAt = this.deps.transport.unlistedAt();
    if (unlistedAt.size === 0) return false;
    const others = this.members();
    const rejecting = others.filter(({ nodeId }) => unlistedAt.has(nodeId));
    return rejecting.length > others.length / 2;
  }

  isConnected(storeId: StoreId): boolean {
    return this.connected.has(storeId);
  }

  /** Announces this node's leader eligibility to its peers. `stopping` is final. */
  setEligibility(eligibility: Eligibility): void {
    if (eligibility === this.eligibility || this.eligibility === eligibilities.stopping) return;
    this.eligibility = eligibility;
    for (const peer of this.connected.values()) this.sendEligibility(peer);
  }

  private sendEligibility({ storeId }: NodeIdentity): void {
    this.sendControl(storeId, nodeFrames.eligibility, [Uint8Array.of(this.eligibility)]);
  }

  private onEligibility(from: StoreId, body: Buffer): void {
    this.peerEligibility.set(from, new ByteReader(body).u8());
  }

  /** Returns whether a peer is connected and, by its own announcement, may take over leadership. */
  isEligible(storeId: StoreId): boolean {
    const other = this.peerEligibility.get(storeId) ?? eligibilities.eligible;
    return this.connected.has(storeId) && mayTakeOver(other, this.eligibility);
  }

  isStopping(storeId: StoreId): boolean {
    return this.peerEligibility.get(storeId) === eligibilities.stopping;
  }

  /** Subscribes to peers connecting and disconnecting. Returns a function that unsubscribes. */
  onPeers(listener: () => void): () => void {
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  }

  /**
   * Updates stale member addresses in the groups that this node leads: to the address at which a
   * member was reached, and to the ones that it announces for clients.
   */
  private updateAddresses(): void {
    if (this.options.hash && this.map.version === 0) return;
    for (const shard of this.deps.shards) {
      if (!shard?.leads || shard.group.isChanging()) continue;
      const stale = this.staleMember(shard);
      if (!stale) continue;
      // A failure is retried at the next tick.
      shard.group
        .changeMembers([{ type: "update", id: stale.storeId }], [stale])
        .catch(() => undefined);
    }
  }

  private staleMember(shard: Shard): GroupMember | null {
    const { members } = shard.group;
    const { voters, learners } = shard.group.status().membership;
    for (const node of [this.self, ...this.connected.values()]) {
      if (!voters.includes(node.storeId) && !learners.includes(node.storeId)) continue;
      const known = members.find(({ storeId }) => storeId === node.storeId);
      // Only other nodes can tell where this one is reachable, and its own setting may be stale.
      const isSelfAmongOthers = node === this.self && voters.length + learners.length > 1;
      const listed = isSelfAmongOthers ? (this.listedSelf ?? known) : undefined;
      const raft = listed?.raft || node.raft;
      const isSame = known?.nodeId === node.nodeId && known.raft === raft;
      if (isSame && known.http === node.http && known.grpc === node.grpc) continue;
      return memberOf({ ...node, raft });
    }
    return null;
  }

  private get listedSelf(): GroupMember | undefined {
    const nodes = this.map.version > 0 ? this.map.table?.nodes : undefined;
    return nodes?.find(({ storeId }) => storeId === this.self.storeId);
  }

  /** Returns the current addresses of a node whose entry in the stored table is out of date. */
  staleNode(): GroupMember | undefined {
    const { self, connected, map } = this;
    for (const listed of map.version > 0 ? (map.table?.nodes ?? []) : []) {
      const own = { ...self, raft: map.table?.nodes.length === 1 ? self.raft : listed.raft };
      const node = listed.storeId === self.storeId ? own : connected.get(listed.storeId);
      const differs = (key: "raft" | "http" | "grpc") => node?.[key] !== listed[key];
      if (node && (differs("raft") || differs("http") || differs("grpc"))) return memberOf(node);
    }
    return undefined;
  }

  // Bootstrapping and joining

  private maybeBootstrap(): void {
    const { options, deps } = this;
    if (this.file || !options.bootstrap) return;
    for (const peer of this.joinedPeers()) {
      // This node was wiped in order to rejoin the peer's cluster.
      if (options.rejoin) return;
      deps.fatal(
        new ConfigError([
          `raft.bootstrap: ${peer.nodeId} belongs to a cluster already; start without it, and add this node with "member add"`,
        ]),
      );
      return;
    }
    const peers = options.peers.flatMap(({ nodeId }) => this.peer(nodeId) ?? []);
    if (peers.length < options.peers.length) return;
    const initialMembers = [options.self, ...peers.map(memberOf)];
    const zones = initialMembers.map(({ storeId }) => this.map.announcementOf(storeId)?.zone);
    if (zones.includes(undefined)) return;
    const clusterId = randomBuffer(deps.random, 16).toString("hex");
    deps.logger.info("bootstrapping the cluster", { nodes: initialMembers.length });
    const nodes = initialMembers.map((member, i) => ({ ...member, zone: zones[i] ?? "" }));
    this.join(fileOf(initialTable(nodes, deps.shards.length, options.replicas, clusterId)));
  }

  /**
   * Lets an empty hash-routed node create its shard, unless other nodes hold that shard by now.
   * Only a peer can know that, so the node first waits for each peer to respond or to prove
   * unreachable. If none responds, it cannot tell a lost disk from its first start, and serves.
   */
  private maybeBootstrapShard(waitedMs: number): void {
    const { hash, peers } = this.options;
    const { transport, timers } = this.deps;
    if (!hash || this.file || this.stopped) return;
    const { clusterId } = hash;
    const contacts = transport.contacts();
    const isSettled = ({ nodeId }: NodeAddress) => {
      const peer = this.peer(nodeId);
      if (!peer)
        return contacts.get(nodeId) === "down" || waitedMs >= constants.shardBootstrapWaitMs;
      if (![clusterId, ""].includes(peer.clusterId)) return true;
      return (this.map.announcementOf(peer.storeId)?.tableVersion ?? Infinity) <= this.map.version;
    };
    if (peers.every(isSettled)) {
      if (this.mayBootstrapShard) this.join({ clusterId, initialMembers: [this.self] });
      else if (this.map.version > 0 && this.isAdmitted)
        this.join({ clusterId, initialMembers: [], isNew: true });
      else this.warnNotMember();
    }
    const { shardBootstrapPollMs } = constants;
    timers.after(shardBootstrapPollMs, () =>
      this.maybeBootstrapShard(waitedMs + shardBootstrapPollMs),
    );
  }

  /** Stops a hash-routed node that has created or restored a shard that other nodes hold. */
  private checkBootstrappedShard(): void {
    const { bootstrappedShard: shard } = this;
    const { table } = this.map;
    if (shard === null || !table || this.isAdmitted || this.isRemoved) return;
    if (isSoleHolder(table, shard, this.self.nodeId)) return;
    this.deps.fatal(
      new ConfigError([
        `hashRouting.selfId: this store was created or restored independently of the cluster, in which other nodes hold shard ${shard}; move its data directory aside, and start it with --rejoin`,
      ]),
    );
  }

  /** Logs advice once: a member with a wiped disk waits forever unless the operator acts. */
  private warnNotMember(): void {
    const { rejoin, hash } = this.options;
    if (this.file || (rejoin && !hash) || this.warnedNotMember) return;
    this.warnedNotMember = true;
    this.deps.logger.warn(
      rejoin
        ? "this node's store is empty, and it waits for its cluster: to create its shard empty instead, as in a new cluster, start it without --rejoin and raft.autoJoin"
        : "this node's store is empty, and others belong to a cluster: add it as a member, or start it with --rejoin",
    );
  }

  private join(file: ClusterFile): void {
    this.deps.save(file);
    this.file = file;
    this.deps.transport.setClusterId(file.clusterId);
    this.map.update(true);
    this.deps.onJoined();
  }

  /** Whether this node has joined a running cluster, and waits for the shards that it rebuilds. */
  get hasNewStore(): boolean {
    return this.file?.isNew === true;
  }

  /** Ends that wait for good, so that a later repair does not keep the restarted node unready. */
  recordRebuilt(): void {
    if (!this.file) return;
    this.file = { ...this.file, isNew: false };
    this.deps.save(this.file);
  }

  /** In a shard process, adopts the state that the primary has recorded. */
  mirror(file: ClusterFile, table: PlacementTable): void {
    this.file = file;
    this.map.adopt(table);
  }

  /** Sends a member with an empty store the table with which it joins. */
  private sendWelcome(peer: NodeIdentity): void {
    const { file } = this;
    if (!file || peer.clusterId !== "" || this.map.announcementOf(peer.storeId)?.tableVersion)
      return;
    const isInitial = file.initialMembers.some(({ storeId }) => storeId === peer.storeId);
    const { table, version } = this.map;
    if (isInitial && file.table !== undefined) {
      this.sendControl(peer.storeId, nodeFrames.welcome, [Buffer.from(file.table)]);
    } else if (table && version > 0 && isListed(table, peer.storeId)) {
      this.sendControl(peer.storeId, nodeFrames.welcome, [encodeTable(table)]);
    }
  }

  /** Updates the connections after a membership change and welcomes new members. */
  membersChanged(): void {
    this.splitBrain.membersChanged();
    this.dial();
    for (const peer of this.connected.values()) this.sendWelcome(peer);
  }

  private onWelcome(from: StoreId, table: PlacementTable): void {
    const { clusterId, version, shards } = table;
    if (!this.mayJoin(clusterId, shards.length) || !isListed(table, this.self.storeId)) return;
    this.map.adopt(table, clusterId);
    // The table could not be saved, and the node is stopping.
    if (this.map.version < version) return;
    this.deps.logger.info("joined the cluster", { fromStore: from, tableVersion: version });
    this.join(version === 0 ? fileOf(table) : { clusterId, initialMembers: [], isNew: true });
  }

  private mayJoin(clusterId: string, shardCount: number): boolean {
    if (this.file || this.options.hash) return false;
    if (!/^[0-9a-f]{32}$/.test(clusterId)) throw new DecodeError("invalid cluster id");
    const own = this.deps.shards.length;
    if (shardCount === own) return true;
    const problem = `storage.numShards: the cluster has ${shardCount} shards, this node ${own}`;
    const advice = this.deps.adoptShardCount?.(shardCount)
      ? "; it will use the cluster's number at its next start"
      : "";
    this.deps.fatal(new ConfigError([problem + advice]));
    return false;
  }

  // Member discovery. An unknown member may be the leader, and is rejected until it is discovered.

  /** Sends the member list to a peer that cannot find a leader. */
  private onMembersRequest(from: StoreId): void {
    const members = encodeMembers([this.self, ...this.members()]);
    if (this.file) this.sendControl(from, nodeFrames.members, [members]);
  }

  private onMembers(from: StoreId, body: Buffer): void {
    const reported = decodeMembers(body);
    const isSameCluster = this.connected.get(from)?.clusterId === this.clusterId;
    if (!this.isLeaderless || !isSameCluster) return;
    for (const member of reported) this.discovered.set(member.nodeId, member);
    this.dial();
  }

  private sendControl(to: StoreId, type: number, parts: readonly Uint8Array[]): void {
    this.deps.transport.send(to, "control", nodeGroup, type, parts);
  }

  // Transport events

  frame(from: StoreId, type: number, body: Buffer): void {
    if (type === nodeFrames.welcome) this.onWelcome(from, decodeTable(body));
    else if (type === nodeFrames.membersRequest) this.onMembersRequest(from);
    else if (type === nodeFrames.members) this.onMembers(from, body);
    else if (type === nodeFrames.eligibility) this.onEligibility(from, body);
    else if (!this.map.frame(from, type, body)) this.deps.routers.frame(from, type, body);
  }

  peerConnected(announced: NodeIdentity): void {
    // The settings of a hash-routed node say where its clients reach the other nodes.
    const listed = this.options.hash?.nodes.find(({ nodeId }) => nodeId === announced.nodeId);
    const { http, grpc } = announced;
    const peer = { ...announced, http: listed?.http || http, grpc: listed?.grpc || grpc };
    this.connected.set(peer.storeId, peer);
    this.deps.logger.info("connected", { node: peer.nodeId, address: peer.raft });
    if (peer.clusterId !== "" && !this.options.hash) this.warnNotMember();
    this.deps.routers.connected(peer);
    this.map.connected(peer);
    if (this.eligibility !== eligibilities.eligible) this.sendEligibility(peer);
    for (const listener of this.listeners) listener();
  }

  peerDisconnected(storeId: StoreId): void {
    const peer = this.connected.get(storeId);
    this.connected.delete(storeId);
    this.peerEligibility.delete(storeId);
    // Callers that retry at once must not be routed to this peer again.
    this.map.disconnected(storeId);
    this.deps.routers.disconnected(storeId);
    if (peer) this.deps.logger.info("disconnected", { node: peer.nodeId });
    for (const listener of this.listeners) listener();
  }

  rejected(address: string, reason: RejectionReason): void {
    this.deps.logger.warn("peer connection rejected", { address, reason });
  }
}

function memberOf({ storeId, nodeId, raft, http, grpc }: GroupMember): GroupMember {
  return { storeId, nodeId, raft, http, grpc };
}

function initialMembersOf(file: ClusterFile): GroupMembers {
  return file.initialMembers.map((member) => ({ ...member, storeId: toStoreId(member.storeId) }));
}

/** Returns the cluster file of the initial members of a table. */
function fileOf(table: PlacementTable): ClusterFile {
  const initialMembers = table.nodes.map(memberOf);
  return { clusterId: table.clusterId, initialMembers, table: encodeTable(table).toString() };
}

/** Returns the initial log state of a shard. It is empty if the node was added later. */
export function logStartOf(file: ClusterFile, shard = 0): LogStart {
  const initialMembers = initialMembersOf(file);
  if (initialMembers.length === 0) return emptyLogStart;
  const table = file.table === undefined ? undefined : decodeTable(Buffer.from(file.table));
  const { voters = initialMembers.map(({ storeId }) => storeId), learners = [] } =
    table?.shards[shard] ?? {};
  const members = initialMembers.filter(({ storeId }) =>
    [...voters, ...learners].includes(storeId),
  );
  const start = bootstrapLogStart(voters, members);
  return { ...start, membership: { ...start.membership, learners: sortedIds(learners) } };
}
