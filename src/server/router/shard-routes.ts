/**
 * Decides where each shard's commands go. A shard that this node leads is called directly.
 * Otherwise the request is forwarded, or rejected with the leader's address so that the caller can
 * go there (HTTP: 307; gRPC: ErrNotLeader).
 */

import { type StoreId, toShardId } from "../../common/base/brand.ts";
import { type LeaderHint, QueueError } from "../../common/base/errors.ts";
import type { ModuleRegistry } from "../../engine/queue/registry.ts";
import type { ShardReads } from "../../engine/shard/queries/query.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import { ReadOrder } from "./read-order.ts";
import { remoteReads } from "./remote/remote-queries.ts";
import { RemoteShard, type ShardTarget } from "./remote/remote-shard.ts";
import type { RpcCallback, RpcClient } from "./remote/rpc-client.ts";
import type { SliceRunner } from "./scheduled-work.ts";
import type { SettingsMirror, SharedSettings } from "./settings-mirror.ts";

/** This node's view of the other nodes. */
export interface ClusterView {
  readonly calls: RpcClient;
  /** Whether every request is forwarded, so that clients see no redirects (`routing: forward`). */
  readonly forward: boolean;
  /** Returns the shard's leader if it is a known remote node, and otherwise null. */
  leaderOf(shard: number): RemoteLeader | null;
  /** Subscribes to changes of any shard's leader, and to replicas that this node opens or drops. */
  onRoutes(listener: () => void): void;
  /** The connections over which claims find work in shards that have no local replica. */
  readonly peers?: PeerFrames;
}

/** Frames to and from the other nodes. A peer has the store id by which `leaderOf` names it. */
export interface PeerFrames {
  /** This node's store id, as its peers see it. */
  readonly self: StoreId;
  /**
   * Sends a frame on the bulk channel, in order with RPC requests and responses.
   * @returns false if the frame was certainly not sent
   */
  send(to: StoreId, type: number, parts: readonly Uint8Array[]): boolean;
  /** Returns the peer that runs a node's replica, since each process of a node is a peer. */
  addressOf(storeId: StoreId, shard: number): StoreId | null;
  /** Sets the receiver, and reports the peers that are already connected to it. */
  handle(receiver: PeerReceiver): void;
}

export interface PeerReceiver {
  connected(storeId: StoreId): void;
  disconnected(storeId: StoreId): void;
  /** Handles a frame for which `isWorkFrame` holds. @throws DecodeError */
  frame(from: StoreId, type: number, body: Buffer): void;
}

export interface RemoteLeader {
  readonly storeId: StoreId;
  readonly hint: LeaderHint;
}

/**
 * When to forward instead of redirecting: if this node leads any shard (`ifLeading`), or if it
 * leads one of the request's shards or only some of them have a leader (`ifConcerned`). A request of
 * the node itself has no client to redirect (`always`).
 */
export type ForwardPolicy = "ifLeading" | "ifConcerned" | "always";

export interface RoutesDeps {
  readonly registry: ModuleRegistry;
  /** By shard number, with null where this node has no replica. A restarted replica is replaced. */
  readonly shards: readonly (Shard | null)[];
  /** Null on a standalone node. */
  readonly cluster: ClusterView | null;
  readonly inSlices: SliceRunner;
  readonly mirror: SettingsMirror;
}

/** A busy shard's turn for new tasks ends after this many bytes, or after about 64 small creates. */
const turnBytesMax = 128 * 1024;
const createBytesMin = 2 * 1024;

export class ShardRoutes {
  readonly shardCount: number;
  readonly mirror: SettingsMirror;
  readonly order: ReadOrder;
  private readonly deps: RoutesDeps;
  /** The shard that received the last new tasks. */
  private lastShard = -1;
  /** The bytes that it has received in a row. */
  private turnBytes = 0;

  constructor(deps: RoutesDeps, order = new ReadOrder()) {
    this.mirror = deps.mirror;
    this.order = order;
    this.deps = deps;
    this.shardCount = deps.shards.length;
  }

  /** Returns routes to the same shards that always forward. */
  forwarding(): ShardRoutes {
    const { cluster } = this.deps;
    return new ShardRoutes(
      { ...this.deps, cluster: cluster && { ...cluster, forward: true } },
      this.order,
    );
  }

  /** Sends another node a request that does not concern a shard. */
  callNode(
    to: StoreId,
    kind: number,
    callback: RpcCallback,
    body: readonly Uint8Array[] = [],
  ): void {
    const { cluster } = this.deps;
    if (cluster) cluster.calls.call(to, { shard: 0, kind }, body, callback);
    else callback.failed(noLeader());
  }

  /** Returns the local replica of a shard, whether or not it leads. */
  replica(shard: number): Shard | null {
    return this.deps.shards[shard] ?? null;
  }

  /**
   * Returns a local replica, for what every shard stores, such as the settings. It prefers a leader,
   * which has every acknowledged change, and then a replica that follows one.
   */
  any(): Shard | null {
    let best: Shard | null = null;
    for (const shard of this.deps.shards) {
      if (shard?.leads) return shard;
      if (shard && (!best || (best.group.leaderId === 0 && shard.group.leaderId))) best = shard;
    }
    return best;
  }

  /** Like `any`, but only a replica that leads or follows a leader. */
  withLeader(): Shard | null {
    const own = this.any();
    return own && (own.leads || own.group.leaderId !== 0) ? own : null;
  }

  /** Returns the settings as far as this node knows them; null until it has joined its cluster. */
  settings(): SharedSettings | null {
    return this.withLeader() ?? this.mirror.settings ?? this.any();
  }

  /** Returns the settings with every acknowledged change. @throws QueueError no_leader */
  async currentSettings(): Promise<SharedSettings> {
    const hasRemoteLeader = this.deps.shards.some((_, shard) => this.leaderOf(shard));
    // Without any leader, a barrier waits for an election.
    const own = hasRemoteLeader ? this.withLeader() : this.any();
    if (!own) return this.mirror.refresh(this);
    await own.reads.barrier();
    return own;
  }

  /** Whether every shard has a local replica, at the moment. */
  get holdsAll(): boolean {
    return !this.deps.shards.includes(null);
  }

  /** Returns the shard's leader if it is a known remote node, and otherwise null. */
  leaderOf(shard: number): RemoteLeader | null {
    return this.deps.cluster?.leaderOf(shard) ?? null;
  }

  /**
   * Returns the nodes that need reports about this node's shards: those that lead a shard,
   * unless they are known to hold all. Each comes with a shard by which `remote` reaches it.
   */
  observers(): Map<StoreId, number> {
    const found = new Map<StoreId, number>();
    for (let shard = 0; shard < this.shardCount; shard++) {
      const storeId = this.leaderOf(shard)?.storeId;
      if (storeId !== undefined) found.set(storeId, shard);
    }
    for (const id of found.keys()) {
      if (this.deps.shards.every((shard) => shard && this.peerHolds(id, shard))) found.delete(id);
    }
    return found;
  }

  /** Returns whether a peer runs a member of a shard's group. Each process of a node is a peer. */
  peerHolds(peer: StoreId, { id, group }: Shard): boolean {
    const peers = this.deps.cluster?.peers;
    return group.members.some(({ storeId }) => (peers?.addressOf(storeId, id) ?? storeId) === peer);
  }

  /** Returns all local replicas. */
  replicas(): readonly Shard[] {
    return this.deps.shards.filter((shard) => shard !== null);
  }

  get registry(): ModuleRegistry {
    return this.deps.registry;
  }

  leads(shard: number): boolean {
    return this.deps.shards[shard]?.leads === true;
  }

  /** Returns whether this node leads the shard, or knows which node does. */
  hasLeader(shard: number): boolean {
    return this.leads(shard) || this.leaderOf(shard) !== null;
  }

  /** Whether clients may be redirected to another node. */
  get redirects(): boolean {
    return this.deps.cluster?.forward !== true;
  }

  get leadsAny(): boolean {
    return this.deps.shards.some((shard) => shard?.leads);
  }

  /** Returns whether a request for these shards is forwarded to their remote leaders. */
  shouldForward(shards: Iterable<number>, forwardPolicy: ForwardPolicy): boolean {
    const { cluster } = this.deps;
    if (!cluster) return false;
    if (cluster.forward || forwardPolicy === "always") return true;
    if (forwardPolicy === "ifLeading") return this.leadsAny;
    let [hasLed, hasLeaderless] = [false, false];
    for (const shard of shards) {
      if (this.leads(shard)) return true;
      if (this.hasLeader(shard)) hasLed = true;
      else hasLeaderless = true;
    }
    // Only a whole request can be redirected. Items with `not_leader` would wait for the client's backoff.
    return hasLed && hasLeaderless;
  }

  /**
   * Returns the destination for a shard's commands.
   * @throws QueueError not_leader, no_leader
   */
  target(shard: number, shouldForward: boolean): ShardTarget {
    const local = this.deps.shards[shard];
    if (local?.leads) return local;
    const remote = shouldForward ? this.remote(shard) : null;
    if (!remote) throw this.notLeader(shard);
    return remote;
  }

  /** Returns a proxy for the shard's remote leader, or null if none is known. */
  remote(shard: number): RemoteShard | null {
    const { cluster } = this.deps;
    const leader = cluster?.leaderOf(shard);
    if (!cluster || !leader) return null;
    // Any local replica will do: all shards reach the same feature level at about the same time.
    const known = this.replica(shard) ?? this.any();
    return new RemoteShard(toShardId(shard), cluster.calls, leader.storeId, {
      registry: this.deps.registry,
      redirects: this.redirects,
      upgradeError: (command) => known?.upgradeError(command) ?? null,
    });
  }

  /**
   * Chooses the shard for new tasks that have no id, by round robin over those that this node
   * leads. It stays on a shard that is writing, so that concurrent creates share entries and syncs.
   * @param home - the preferred shard: the home of the tasks' key, where per-key limits apply at
   *   once
   * @param bytes - the size of the tasks
   * @throws QueueError not_leader, no_leader
   */
  targetForNewTasks(home: number | null, bytes: number): ShardTarget {
    const { shards } = this.deps;
    if (home !== null) {
      const shouldForward = this.shouldForward([], "ifLeading");
      const wanted = this.leads(home) ? shards[home] : shouldForward && this.remote(home);
      if (wanted) return wanted;
    }
    const last = shards[this.lastShard];
    this.turnBytes += Math.max(bytes, createBytesMin);
    if (last?.leads && !last.isIdle && this.turnBytes <= turnBytesMax) return last;
    this.turnBytes = bytes;
    for (let i = 1; i <= shards.length; i++) {
      const at = (this.lastShard + i) % shards.length;
      const shard = shards[at];
      if (!shard?.leads) continue;
      this.lastShard = at;
      return shard;
    }
    for (let i = 0; i < shards.length; i++) {
      this.lastShard = (this.lastShard + 1) % shards.length;
      if (this.hasLeader(this.lastShard)) break;
    }
    return this.target(this.lastShard, !this.redirects);
  }

  /**
   * Returns the reads of the local replica, or else of the shard's leader. A barrier holds only for
   * queries on the same object, because a replica may arrive in between.
   * @throws QueueError not_leader, no_leader
   */
  reads(shard: number): ShardReads {
    const replica = this.replica(shard);
    if (!replica) return this.remoteReads(shard);
    // A replica that is dropped or replaced closes its store, so its outcome means nothing.
    const run = async <Result>(call: (reads: ShardReads) => Promise<Result>): Promise<Result> => {
      const outcome =
        this.order.catchUp(replica)?.then(() => call(replica.reads)) ?? call(replica.reads);
      await outcome.catch(() => undefined);
      if (this.replica(shard) === replica) return outcome;
      const next = this.reads(shard);
      await next.barrier();
      return call(next);
    };
    return {
      id: shard,
      barrier: () => run((reads) => reads.barrier()),
      query: (query, args) => run((reads) => reads.query(query, args)),
    };
  }

  /** Returns the reads of the shard's remote leader. @throws QueueError no_leader */
  remoteReads(shard: number): ShardReads {
    const remote = this.remote(shard);
    if (!remote) throw this.notLeader(shard);
    const reads = remoteReads(remote, this.deps.inSlices);
    if (this.replica(shard)) return reads;
    return { ...reads, query: (query, args) => this.order.remote(shard, reads.query(query, args)) };
  }

  /** Returns the error for a shard that this node does not lead. */
  notLeader(shard: number): QueueError {
    const hint = this.deps.cluster?.leaderOf(shard)?.hint;
    if (hint) return notLeader(hint);
    return this.settings() ? noLeader(shard) : noReplica();
  }
}

export function notLeader(leader: LeaderHint): QueueError {
  return new QueueError("not_leader", `${leader.leaderId} leads shard ${leader.shard}`, { leader });
}

export function noLeader(shard?: number): QueueError {
  const text = `no leader is known at the moment${shard === undefined ? "" : ` for shard ${shard}`}`;
  return new QueueError("no_leader", text, { retryAfterSeconds: 1 });
}

/** Returns the error of a node that has yet to join its cluster, or to read its settings. */
export function noReplica(): QueueError {
  const text = "this node holds no shard: use another node";
  return new QueueError("no_leader", text, { retryAfterSeconds: 1 });
}
