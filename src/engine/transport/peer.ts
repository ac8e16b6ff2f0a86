/**
 * One peer, with three outbound connections for sending and up to three inbound ones for receiving.
 * The channels are dialed one at a time, control first, so a node sees at most one unauthenticated
 * connection per peer.
 *
 * A peer is connected while all outbound connections and the inbound control connection are open.
 * When either control connection closes, all other connections to the peer are closed too.
 */

import type { StoreId } from "../../common/base/brand.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Effects } from "../../common/base/effects.ts";
import type {
  CloseCause,
  HandshakeResult,
  PeerConnection,
  PeerConnectionEvents,
} from "./connection.ts";
import { Dialer } from "./dialer.ts";
import { frameHeaderBytes } from "./frame.ts";
import { transportFrames } from "./handshake.ts";
import { PeerAddresses } from "./peer-addresses.ts";
import {
  type Channel,
  channels,
  type ListedPeer,
  type NodeAddress,
  type NodeIdentity,
  nodeGroup,
  type PeerContact,
  type PeerState,
  rejectionTexts,
  type UnreachablePeer,
  waitingBytesMax,
} from "./transport.ts";

export interface PeerDeps extends Pick<Effects, "clock" | "timers" | "random"> {
  /** Dials the peer's address. */
  connect(peer: TransportPeer, channel: Channel, events: PeerConnectionEvents): PeerConnection;
  clusterId(): string;
  frame(peer: TransportPeer, channel: Channel, group: number, type: number, body: Buffer): void;
  /** The peer reports a new cluster id. */
  clusterChanged(peer: TransportPeer, body: Buffer): void;
  connected(peer: TransportPeer, identity: NodeIdentity): void;
  disconnected(storeId: StoreId, reset: boolean): void;
  /** An outbound connection or a dial attempt failed. */
  failed(peer: TransportPeer, cause: CloseCause): void;
}

interface EarlyFrame {
  readonly connection: PeerConnection;
  readonly channel: Channel;
  readonly group: number;
  readonly type: number;
  readonly body: Buffer;
}

type Dialers = Readonly<Record<Channel, Dialer>>;

/** @param tookMs - the duration of the failed attempt */
function contactOf(cause: CloseCause, tookMs: number): PeerContact {
  if (cause.kind === "rejected") return cause.reason === "cluster" ? "foreign" : "other";
  // A running node also closes the connection, if the handshake is too slow.
  return cause.reset && tookMs < constants.handshakeMs ? "down" : "other";
}

export class TransportPeer {
  /** The listed node, with the address that is being dialed or was reached. */
  address: NodeAddress;
  readonly addresses = new PeerAddresses();
  /** The peer's identity; null before the first connection. */
  identity: NodeIdentity | null = null;
  /** Whether the peer last rejected this node as not being in its peer list. */
  rejectsUs = false;
  /** Null until the first attempt to connect has ended. */
  contact: PeerContact | null = null;
  private readonly deps: PeerDeps;
  private readonly dialers: Dialers;
  private readonly inbound = new Map<Channel, PeerConnection>();
  /** Frames received before all channels were connected. */
  private readonly early: EarlyFrame[] = [];
  private earlyBytes = 0;
  private isConnected = false;
  private isEnding = false;
  /** The address at which the peer was last connected; "" if it never was. */
  private reachedAt = "";
  private lastContactMs = 0;
  private disconnectedMs: number;
  private lastFailure = "";
  /** When the last attempt on the control channel began, monotonic ms. */
  private dialedMs = 0;

  constructor(deps: PeerDeps, address: ListedPeer) {
    this.deps = deps;
    this.address = address;
    this.addresses.list(address);
    this.disconnectedMs = deps.clock.monotonicMs();
    this.dialers = {
      control: this.createDialer("control"),
      append: this.createDialer("append"),
      bulk: this.createDialer("bulk"),
    };
  }

  /** The peer's store id while any connection to it is open, otherwise null. */
  get boundStore(): StoreId | null {
    const isBound =
      this.inbound.size > 0 || channels.some((channel) => this.dialers[channel].open !== null);
    return isBound ? (this.identity?.storeId ?? null) : null;
  }

  start(): void {
    this.dialers.control.start();
  }

  /**
   * Sets the addresses for the next dial. Open connections are kept, as they reached the right node.
   */
  setAddress(address: ListedPeer): void {
    if (this.addresses.list(address)) this.dialers.control.dialNow();
  }

  /** Returns null while the peer is connected. */
  unreachable(): UnreachablePeer | null {
    if (this.isConnected) return null;
    const forMs = this.deps.clock.monotonicMs() - this.disconnectedMs;
    const reason = this.dialers.control.open
      ? "it does not connect to this node"
      : this.lastFailure;
    const { address, addresses, rejectsUs } = this;
    return { nodeId: address.nodeId, addresses: addresses.all, forMs, reason, rejectsUs };
  }

  /** Closes all connections permanently, and reports `disconnected` if the peer was connected. */
  stop(): void {
    this.disconnect(false);
    for (const channel of channels) this.dialers[channel].stop();
  }

  /** Closes all connections and redials. */
  reconnect(reset: boolean): void {
    this.disconnect(reset);
  }

  /** Returns the connection for sending; null if the peer is not connected. */
  channel(channel: Channel): PeerConnection | null {
    return this.isConnected ? this.dialers[channel].open : null;
  }

  /**
   * @param length - the total size of the parts
   * @returns false if the peer is not connected or the channel's send buffer is full
   */
  send(
    channel: Channel,
    length: number,
    group: number,
    type: number,
    parts: readonly Uint8Array[],
  ): boolean {
    const connection = this.channel(channel);
    if (connection === null) return false;
    const waiting = connection.waitingBytes;
    if (waiting > 0 && waiting + length + frameHeaderBytes > waitingBytesMax[channel]) return false;
    connection.send(group, type, parts);
    return true;
  }

  /** Sends this node's new cluster id to the peer. */
  sendClusterId(clusterId: string): void {
    this.dialers.control.open?.send(nodeGroup, transportFrames.cluster, [Buffer.from(clusterId)]);
  }

  state(): PeerState | null {
    const { identity, isConnected: connected } = this;
    if (identity === null || this.reachedAt === "") return null;
    this.updateLastContact();
    const delay = this.dialers.control.open?.delay;
    const delayMs = delay?.meanMs ?? undefined;
    const state = {
      ...identity,
      raft: this.reachedAt,
      connected,
      lastContactMs: this.lastContactMs,
      aliveMs: delay ? Math.max(this.dialedMs, delay.answeredMs) : 0,
    };
    return delayMs === undefined ? state : { ...state, delayMs };
  }

  tick(idleTicksMax: Readonly<Record<Channel, number>>): void {
    for (const channel of channels) {
      this.dialers[channel].open?.tick(idleTicksMax[channel]);
      this.inbound.get(channel)?.tick(idleTicksMax[channel]);
    }
  }

  /** Adopts an authenticated inbound connection. */
  accepted(connection: PeerConnection, { peer, channel }: HandshakeResult): void {
    const earlier = this.inbound.get(channel);
    if (earlier !== undefined) {
      // The peer noticed the loss of the earlier connection before this node did.
      this.inbound.delete(channel);
      earlier.close();
      if (channel === "control" && this.isConnected) this.disconnect(true);
    }
    this.inbound.set(channel, connection);
    if (channel === "control" || this.identity?.storeId !== peer.storeId) this.identity = peer;
    if (channel === "control") {
      this.rejectsUs = false;
      this.addresses.announce(peer.raft);
      this.dialers.control.dialNow();
      this.maybeConnected();
    }
  }

  /** Handles a frame from an inbound connection. */
  frame(
    connection: PeerConnection,
    channel: Channel,
    group: number,
    type: number,
    body: Buffer,
  ): void {
    const frame = { connection, channel, group, type, body };
    if (this.isConnected) {
      this.deliver(frame);
      return;
    }
    // The peer may consider itself connected slightly earlier and start sending.
    this.early.push(frame);
    this.earlyBytes += frameHeaderBytes + body.length;
    if (this.earlyBytes > constants.earlyBytes) connection.pause();
  }

  private deliver({ channel, group, type, body }: EarlyFrame): void {
    if (group === nodeGroup && type === transportFrames.cluster)
      this.deps.clusterChanged(this, body);
    else this.deps.frame(this, channel, group, type, body);
  }

  inboundClosed(connection: PeerConnection, channel: Channel, reset: boolean): void {
    if (this.inbound.get(channel) !== connection || this.isEnding) return;
    this.inbound.delete(channel);
    if (channel === "control" && this.isConnected) this.disconnect(reset);
  }

  /**
   * Flushes and closes the given channels without emitting events. Close the control channel last,
   * because the peer then drops all the others.
   */
  end(closing: readonly Channel[], done: () => void): void {
    this.isEnding = true;
    const connections = closing
      .map((channel) => this.dialers[channel].open)
      .filter((connection) => connection !== null);
    let left = connections.length;
    if (left === 0) {
      done();
      return;
    }
    for (const connection of connections) {
      connection.end(() => {
        left--;
        if (left === 0) done();
      });
    }
  }

  private createDialer(channel: Channel): Dialer {
    return new Dialer({
      timers: this.deps.timers,
      random: this.deps.random,
      nowMs: () => this.deps.clock.monotonicMs(),
      connect: (events) => {
        // The other channels follow the control channel.
        if (channel === "control") {
          this.address = { ...this.address, raft: this.addresses.next() };
          this.dialedMs = this.deps.clock.monotonicMs();
        }
        return this.deps.connect(this, channel, events);
      },
      opened: (connection, opened) => this.onDialed(connection, channel, opened),
      closed: (wasOpen, cause) => this.dialFailed(channel, wasOpen, cause),
    });
  }

  private onDialed(connection: PeerConnection, channel: Channel, opened: HandshakeResult): void {
    if (!this.inbound.has("control")) this.identity = opened.peer;
    if (channel === "control") {
      this.rejectsUs = false;
      this.contact = "other";
      this.addresses.succeeded(this.address.raft);
      const clusterId = this.deps.clusterId();
      if (opened.clusterId !== clusterId) {
        connection.send(nodeGroup, transportFrames.cluster, [Buffer.from(clusterId)]);
      }
      this.dialers.append.start();
    } else if (channel === "append") {
      this.dialers.bulk.start();
    }
    this.maybeConnected();
  }

  private dialFailed(channel: Channel, wasOpen: boolean, cause: CloseCause): void {
    if (this.isEnding) return;
    if (cause.kind === "rejected" && cause.reason === "unlisted") this.rejectsUs = true;
    if (channel === "control") {
      if (!wasOpen) this.contact = contactOf(cause, this.deps.clock.monotonicMs() - this.dialedMs);
      const reset = cause.kind === "rejected" || cause.reset;
      if (this.isConnected) this.disconnect(reset);
      else this.stopDataChannels();
    }
    if (!wasOpen && channel === "control") this.addresses.failed(this.address.raft);
    this.lastFailure = cause.kind === "rejected" ? rejectionTexts[cause.reason] : cause.text;
    if (!wasOpen || cause.kind === "rejected") this.deps.failed(this, cause);
  }

  private maybeConnected(): void {
    const { identity } = this;
    if (this.isConnected || identity === null || !this.inbound.has("control")) return;
    if (channels.some((channel) => this.dialers[channel].open === null)) return;
    this.isConnected = true;
    this.reachedAt = this.address.raft;
    this.deps.connected(this, { ...identity, raft: this.reachedAt });
    const early = this.takeEarly();
    for (const frame of early) {
      if (this.isConnected && this.inbound.get(frame.channel) === frame.connection) {
        this.deliver(frame);
      }
    }
    for (const connection of this.inbound.values()) connection.resume();
  }

  /** Closes all connections and redials the control channel. */
  private disconnect(reset: boolean): void {
    const { identity, isConnected } = this;
    this.updateLastContact();
    this.takeEarly();
    for (const connection of this.inbound.values()) connection.close();
    this.inbound.clear();
    this.stopDataChannels();
    this.dialers.control.restart();
    this.isConnected = false;
    if (isConnected) this.disconnectedMs = this.deps.clock.monotonicMs();
    if (isConnected && identity !== null) this.deps.disconnected(identity.storeId, reset);
  }

  private stopDataChannels(): void {
    this.dialers.append.stop();
    this.dialers.bulk.stop();
  }

  private takeEarly(): readonly EarlyFrame[] {
    this.earlyBytes = 0;
    return this.early.splice(0);
  }

  private updateLastContact(): void {
    for (const { lastReceivedMs } of this.inbound.values()) {
      this.lastContactMs = Math.max(this.lastContactMs, lastReceivedMs);
    }
  }
}
