/** Implements `Transport` in virtual time: one process's end of all its connections. */
import { assert } from "../../../src/common/base/assert.ts";
import type { StoreId } from "../../../src/common/base/brand.ts";
import {
  type Channel,
  frameBodyBytesMax,
  frameTypeMax,
  type NodeAddress,
  type NodeIdentity,
  type PeerContact,
  type PeerState,
  type RejectionReason,
  type Transport,
  type TransportListener,
  type UnreachablePeer,
  waitingBytesMax,
} from "../../../src/engine/transport/transport.ts";
import type { ProcessTime } from "../clock.ts";
import type { Connection, Frame } from "./connection.ts";
import type { SimNet } from "./net.ts";

interface KnownPeer {
  identity: NodeIdentity;
  readonly joinedMs: number;
  lastContactMs: number;
}

export class SimTransport implements Transport {
  readonly proc: ProcessTime;
  identity: NodeIdentity;
  listener: TransportListener | null = null;
  closed = false;
  /** Connections, by the store id of the other node. */
  readonly connections = new Map<StoreId, Connection>();
  private readonly net: SimNet;
  private listed = new Map<string, NodeAddress>();
  /** By name: every listed node that has been connected at least once. */
  private readonly known = new Map<string, KnownPeer>();
  private readonly rejections = new Set<string>();
  /** Names of the nodes that last reported that they do not list this one. */
  private readonly unlistedBy = new Set<string>();
  private readonly lastContacts = new Map<string, PeerContact>();

  constructor(net: SimNet, identity: NodeIdentity, proc: ProcessTime) {
    this.net = net;
    this.identity = identity;
    this.proc = proc;
  }

  get isRunning(): boolean {
    return this.listener !== null && !this.closed && this.proc.alive;
  }

  async start(listener: TransportListener): Promise<void> {
    assert(this.listener === null && !this.closed, "a transport starts once");
    this.listener = listener;
    this.net.started(this);
  }

  setPeers(peers: readonly NodeAddress[]): void {
    this.listed = new Map(peers.map((peer) => [peer.nodeId, peer]));
    assert(!this.lists(this.identity.nodeId), "peers are other nodes", this.identity.nodeId);
    for (const name of this.known.keys()) if (!this.lists(name)) this.known.delete(name);
    for (const connection of [...this.connections.values()]) {
      const { nodeId } = connection.otherOf(this).identity;
      if (!this.lists(nodeId)) this.net.disconnect(connection, this);
    }
    this.net.dial(this);
  }

  lists(nodeId: string): boolean {
    return this.listed.has(nodeId);
  }

  get listedNames(): Iterable<string> {
    return this.listed.keys();
  }

  setClusterId(clusterId: string): void {
    this.identity = { ...this.identity, clusterId };
    for (const connection of [...this.connections.values()]) {
      this.net.clusterChanged(connection, this, clusterId);
    }
  }

  /** Records that a peer joined a cluster. */
  peerChanged(connection: Connection, clusterId: string): void {
    const { identity } = connection.otherOf(this);
    if (this.connections.get(identity.storeId) !== connection) return;
    const peer = this.known.get(identity.nodeId);
    if (peer) peer.identity = { ...peer.identity, clusterId };
  }

  send(
    to: StoreId,
    channel: Channel,
    group: number,
    type: number,
    parts: readonly Uint8Array[],
  ): boolean {
    const body = Buffer.concat(parts);
    assert(body.length <= frameBodyBytesMax, "frame body size", body.length);
    assert(type <= frameTypeMax, "frame type", type);
    const connection = this.notified(to);
    if (!connection) return false;
    const waiting = connection.sendQueue(this, channel).waitingBytes;
    if (waiting > 0 && waiting + body.length > waitingBytesMax[channel]) return false;
    this.net.onSent(this.identity.storeId, to, group, type, body);
    this.net.send(connection, this, { channel, group, type, body });
    return true;
  }

  private notified(to: StoreId): Connection | undefined {
    const connection = this.connections.get(to);
    return this.isRunning && connection?.notified[connection.sideOf(this)] ? connection : undefined;
  }

  waitingBytes(to: StoreId, channel: Channel): number {
    return this.notified(to)?.sendQueue(this, channel).waitingBytes ?? 0;
  }

  whenBelow(to: StoreId, channel: Channel, bytes: number, callback: () => void): void {
    const later = () => this.proc.soon(callback);
    const sendQueue = this.notified(to)?.sendQueue(this, channel);
    if (sendQueue) sendQueue.whenBelow(bytes, later);
    else later();
  }

  reject(from: StoreId, text: string): void {
    const connection = this.connections.get(from);
    if (!connection) return;
    this.net.onRejected(text);
    this.rejectPeer(connection.otherOf(this), "protocol");
    this.net.reset(connection);
  }

  unlistedAt(): ReadonlySet<string> {
    return new Set([...this.unlistedBy].filter((name) => this.lists(name)));
  }

  contacts(): ReadonlyMap<string, PeerContact> {
    return new Map([...this.lastContacts].filter(([name]) => this.lists(name)));
  }

  peers(): readonly PeerState[] {
    return [...this.known.values()].map(({ identity, joinedMs, lastContactMs }) => {
      const connection = this.notified(identity.storeId);
      const pingMs = connection ? this.net.lastPingMs(connection, this) : null;
      const connected = connection !== undefined;
      const aliveMs = pingMs === null ? 0 : Math.max(joinedMs, pingMs);
      return { ...identity, connected, aliveMs, lastContactMs: Math.max(lastContactMs, aliveMs) };
    });
  }

  /** Only health warnings use this, and the simulator has none. */
  unreachable(): readonly UnreachablePeer[] {
    return [];
  }

  async close(): Promise<void> {
    if (this.closed) return;
    this.closed = true;
    this.net.ended(this, "closed");
  }

  // Network events

  joined(connection: Connection): void {
    const { identity } = connection.otherOf(this);
    if (!this.isRunning || this.connections.get(identity.storeId) !== connection) return;
    connection.notified[connection.sideOf(this)] = true;
    this.unlistedBy.delete(identity.nodeId);
    this.lastContacts.set(identity.nodeId, "other");
    const joinedMs = this.proc.monotonicMs();
    this.known.set(identity.nodeId, { identity, joinedMs, lastContactMs: joinedMs });
    this.listener?.connected(identity);
  }

  arrived(connection: Connection, { channel, group, type, body }: Frame): void {
    const { storeId, nodeId } = connection.otherOf(this).identity;
    if (this.notified(storeId) !== connection) return;
    const peer = this.known.get(nodeId);
    if (peer) peer.lastContactMs = this.proc.monotonicMs();
    this.listener?.frame(storeId, channel, group, type, body);
  }

  /** Handles the loss of a connection at this end. */
  lost(connection: Connection, reset: boolean): void {
    const { storeId } = connection.otherOf(this).identity;
    if (this.connections.get(storeId) !== connection) return;
    this.connections.delete(storeId);
    for (const sendQueue of connection.sendQueuesFrom(this)) sendQueue.end();
    const wasNotified = connection.notified[connection.sideOf(this)];
    if (wasNotified && this.isRunning) this.listener?.disconnected(storeId, reset);
  }

  /** Returns the reason to reject a connection to another node; null if it is accepted. */
  rejectionReason({ identity: other }: SimTransport): RejectionReason | null {
    const own = this.identity;
    if (other.storeId === own.storeId || other.nodeId === own.nodeId) return "self";
    const isForeign = own.clusterId !== "" && other.clusterId !== "";
    if (isForeign && own.clusterId !== other.clusterId) return "cluster";
    if (!this.lists(other.nodeId)) return "unlisted";
    for (const connection of this.connections.values()) {
      const { nodeId, storeId } = connection.otherOf(this).identity;
      if (nodeId === other.nodeId && storeId !== other.storeId) return "duplicate";
    }
    return null;
  }

  rejectPeer(other: SimTransport, reason: RejectionReason): void {
    if (reason === "unlisted") other.unlistedBy.add(this.identity.nodeId);
    const contact = reason === "cluster" ? "foreign" : "other";
    this.lastContacts.set(other.identity.nodeId, contact);
    other.lastContacts.set(this.identity.nodeId, contact);
    const address = this.listed.get(other.identity.nodeId)?.raft ?? other.identity.raft;
    if (this.rejections.has(`${address} ${reason}`)) return;
    this.rejections.add(`${address} ${reason}`);
    this.listener?.rejected(address, reason);
  }
}
