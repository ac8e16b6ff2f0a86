/**
 * The interface for sending frames between nodes. It knows peers, groups and channels, but not the
 * contents of frames. The TCP and simulator implementations share one contract test suite.
 *
 * A frame arrives complete, at most once, and in order within its channel. Frames in flight on a
 * broken connection are lost without notice: Raft retransmits, and every peer request has a
 * deadline.
 */
import type { StoreId } from "../../common/base/brand.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { NodeLevels } from "../../common/base/feature-level.ts";

/**
 * Each channel has its own connection, so that large frames never delay a heartbeat.
 * - control: heartbeats, votes, ReadIndex and leadership transfers
 * - append: log entries and their responses
 * - bulk: snapshots and forwarded requests
 */
export type Channel = "control" | "append" | "bulk";

export const channels: readonly Channel[] = ["control", "append", "bulk"];

/** The group of frames that concern the node and not one shard. Shards are 0..255. */
export const nodeGroup = 0xffff_fffe;

/** The highest application frame type. Types from 240 up are reserved for the transport. */
export const frameTypeMax = 239;

/** The maximum body size. The frame size also includes the type and the checksum. */
export const frameBodyBytesMax = constants.frameBytes - 5;

/** The send buffer size per peer and channel, bytes. A single frame may exceed it. */
export const waitingBytesMax: Readonly<Record<Channel, number>> = {
  control: constants.controlWaitingBytes,
  append: constants.appendWaitingBytes,
  bulk: constants.bulkWaitingBytes,
};

/**
 * Why a node rejects a peer, with the text for the log. A reason's position is its code on the wire,
 * so only append.
 */
export const rejectionTexts = {
  magic: "it is not a QuorumQ node",
  version: "it uses another protocol version: run the same release on all nodes",
  secret: "the shared secrets differ",
  cluster: "it belongs to another cluster",
  unlisted: "it is not among the peers",
  self: "it has this node's id",
  node: "a different node is listening at that address",
  duplicate: "another store of the same node is connected",
  protocol: "it violated the protocol",
  certificate: "its certificate is not valid for that node of this cluster",
} as const;

export type RejectionReason = keyof typeof rejectionTexts;

/**
 * The outcome of the last attempt to connect with a node.
 * - foreign: it belongs to another cluster
 * - down: nothing listens at its address, or its host name does not exist
 * - other: it connected, timed out, or was rejected for another reason
 */
export type PeerContact = "foreign" | "down" | "other";

/** The addresses of a node. */
export interface NodeAddress {
  /** The node's name. */
  readonly nodeId: string;
  /** host:port of its node-to-node listener. */
  readonly raft: string;
  /** Public URL of its HTTP listener; "" = unknown. */
  readonly http: string;
  /** Public host:port of its gRPC listener; "" = unknown. */
  readonly grpc: string;
}

/** A node to stay connected to. */
export interface ListedPeer extends NodeAddress {
  /** Further host:port addresses to try if it does not respond at `raft`. */
  readonly alternatives?: readonly string[];
}

/** A listed node that is not connected. */
export interface UnreachablePeer {
  readonly nodeId: string;
  /** The addresses that are being tried. */
  readonly addresses: readonly string[];
  /** The time since it was listed or last connected, ms. */
  readonly forMs: number;
  /** Why the last attempt failed; "" if none has. */
  readonly reason: string;
  /** Whether it is running, and does not list this node. */
  readonly rejectsUs: boolean;
}

/**
 * What a node reports about itself when it connects. For a connected peer, `raft` is the address at
 * which it was reached.
 */
export interface NodeIdentity extends NodeAddress {
  readonly storeId: StoreId;
  /** 32 hex digits; "" if its store is empty and it has not joined a cluster. */
  readonly clusterId: string;
  /** The program version, for display. */
  readonly version: string;
  /** The feature levels that it announces. */
  readonly levels: NodeLevels;
}

/** A node that is or was connected. */
export interface PeerState extends NodeIdentity {
  readonly connected: boolean;
  /** When its last frame arrived, monotonic ms; 0 if none has. */
  readonly lastContactMs: number;
  /**
   * When this node began the last handshake or ping that the peer has answered, monotonic ms; 0 or
   * absent if unknown. The peer ran after that time. A frame proves less, as it may outlive its sender.
   */
  readonly aliveMs?: number;
  /** The recent average by which pings exceed the best round trip, ms; absent if unknown. */
  readonly delayMs?: number;
}

export interface TransportListener {
  /**
   * Receives a frame from a connected peer. The receiver may keep `body`. Must not throw.
   * @param group - a shard number, or `nodeGroup`
   */
  frame(from: StoreId, channel: Channel, group: number, type: number, body: Buffer): void;
  /**
   * A peer has become reachable on all channels. Its frames arrive only between this call and
   * `disconnected`.
   */
  connected(peer: NodeIdentity): void;
  /**
   * A peer has disconnected, and the frames queued for it are dropped.
   * @param reset - true if its process exited or the connection was reset; false after a timeout or
   *   when it was removed from the peer list
   */
  disconnected(storeId: StoreId, reset: boolean): void;
  /**
   * A peer was rejected or rejected this node. Called at most once a minute per address and reason.
   */
  rejected(address: string, reason: RejectionReason): void;
}

export interface Transport {
  /** Starts listening and dialing. @throws if the address cannot be bound */
  start(listener: TransportListener): Promise<void>;
  /**
   * Replaces the peer list, which excludes this node, and disconnects unlisted nodes. A peer whose
   * address changed keeps its connections and is redialed at the new address later.
   */
  setPeers(peers: readonly ListedPeer[]): void;
  /** Sets this node's cluster id, notifies the peers, and disconnects those of other clusters. */
  setClusterId(clusterId: string): void;
  /**
   * Sends a frame whose body is the concatenated parts. They must not be modified afterwards.
   * @param type - 0..frameTypeMax
   * @returns false if the frame was definitely not sent: the peer is disconnected or the buffer is
   *   full
   * @throws InvariantError if the body is longer than frameBodyBytesMax
   */
  send(
    to: StoreId,
    channel: Channel,
    group: number,
    type: number,
    parts: readonly Uint8Array[],
  ): boolean;
  /** Returns the bytes queued for a peer on a channel; 0 if it is not connected. */
  waitingBytes(to: StoreId, channel: Channel): number;
  /** Calls back once, asynchronously, when at most `bytes` are queued or the peer disconnects. */
  whenBelow(to: StoreId, channel: Channel, bytes: number, callback: () => void): void;
  /** Disconnects a peer that violated the protocol. It may reconnect. */
  reject(from: StoreId, text: string): void;
  /**
   * Returns the ids of the peers that last rejected this node as unlisted. This is how a member
   * learns of its removal, since its peers disconnect before the change reaches it.
   */
  unlistedAt(): ReadonlySet<string>;
  /** Returns the last contact with each listed node, by node id; none before an attempt has ended. */
  contacts(): ReadonlyMap<string, PeerContact>;
  /** Returns all listed peers that have been connected at least once. */
  peers(): readonly PeerState[];
  /** Returns the listed peers that are not connected. */
  unreachable(): readonly UnreachablePeer[];
  /** Flushes briefly and closes all connections. No events follow. */
  close(): Promise<void>;
}
