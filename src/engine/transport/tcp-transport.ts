/**
 * The TCP transport. Each node dials three connections to each peer and sends only on those. This
 * file decides who may connect; see peer.ts for a peer's connections, connection.ts for a single
 * connection, and handshake.ts for authentication.
 */
import { assert, present } from "../../common/base/assert.ts";
import type { StoreId } from "../../common/base/brand.ts";
import { randomBuffer } from "../../common/base/bytes.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Effects } from "../../common/base/effects.ts";
import { type CloseCause, PeerConnection, type PeerConnectionEvents } from "./connection.ts";
import {
  createAcceptHandshake,
  createDialHandshake,
  type HandshakeDeps,
  isClusterId,
  nonceBytes,
} from "./handshake.ts";
import { type PeerDeps, TransportPeer } from "./peer.ts";
import {
  dialSocket,
  type HostPort,
  listenSockets,
  type NodeSecurity,
  type PeerSocket,
  type SocketEvents,
  type SocketListener,
} from "./sockets.ts";
import {
  type Channel,
  frameBodyBytesMax,
  frameTypeMax,
  type ListedPeer,
  type NodeIdentity,
  type PeerContact,
  type PeerState,
  type RejectionReason,
  rejectionTexts,
  type Transport,
  type TransportListener,
  type UnreachablePeer,
} from "./transport.ts";

export type TcpTransportDeps = Pick<Effects, "clock" | "timers" | "random" | "logger">;

export interface TcpTransportOptions {
  readonly identity: NodeIdentity;
  /** The listen address; port 0 picks a free port. */
  readonly listen: HostPort;
  /**
   * Returns the cluster's shared secret, followed by the previous one during a rotation. It may be
   * "" only on a loopback listener. Called for each new connection.
   */
  readonly secrets: () => readonly [string, ...string[]];
  /** TLS settings; undefined for plaintext. */
  readonly security?: NodeSecurity | undefined;
  /** Called for an authenticated node that is rejected only because it is not in the peer list. */
  readonly onUnlisted?: (node: NodeIdentity) => void;
  /** The idle timeout of a control connection, ms. */
  readonly idleMs?: number;
  /** The idle timeout of the other two channels, where pongs may queue after large frames, ms. */
  readonly stallMs?: number;
}

export function createTcpTransport(
  deps: TcpTransportDeps,
  options: TcpTransportOptions,
): Transport & { /** The listen port; 0 before `start`. */ readonly port: number } {
  return new TcpTransport(deps, options);
}

/** Pings per idle timeout. All of them must be lost before the peer is disconnected. */
const ticksPerTimeout = 4;

class TcpTransport implements Transport {
  private readonly deps: TcpTransportDeps;
  private readonly options: TcpTransportOptions;
  private readonly tickMs: number;
  private readonly idleTicksMax: Readonly<Record<Channel, number>>;
  private readonly peerDeps: PeerDeps;
  private readonly unauthenticated = new UnauthenticatedConnections();
  private readonly rejections = new RejectionLog();
  private readonly byNode = new Map<string, TransportPeer>();
  /** Addresses that rejected the newest secret and are dialed with the previous one. */
  private readonly usesOldSecret = new Set<string>();
  /** Addresses that did not accept TLS and are dialed in plaintext, if that is allowed. */
  private readonly usesPlaintext = new Set<string>();
  /** The connected peers. */
  private readonly byStore = new Map<StoreId, TransportPeer>();
  private identity: NodeIdentity;
  private listener: TransportListener | null = null;
  private sockets: SocketListener | null = null;
  private isClosed = false;

  constructor(deps: TcpTransportDeps, options: TcpTransportOptions) {
    const idleMs = options.idleMs ?? constants.peerIdleMs;
    assert(options.identity.storeId > 0, "a node has a store", options.identity.storeId);
    assert(isClusterId(options.identity.clusterId), "cluster id", options.identity.clusterId);
    this.deps = deps;
    this.options = options;
    this.identity = options.identity;
    this.tickMs = idleMs / ticksPerTimeout;
    const stallMs = options.stallMs ?? constants.peerStallMs;
    const stallTicks = Math.ceil(Math.max(stallMs, idleMs) / this.tickMs);
    this.idleTicksMax = { control: ticksPerTimeout, append: stallTicks, bulk: stallTicks };
    this.peerDeps = this.createPeerDeps();
  }

  get port(): number {
    return this.sockets?.port ?? 0;
  }

  async start(listener: TransportListener): Promise<void> {
    assert(this.listener === null && !this.isClosed, "a transport is started only once");
    this.listener = listener;
    this.sockets = await listenSockets(this.options.listen, {
      acceptor: this.options.security?.acceptor,
      accept: (socket) => this.accept(socket),
      rejected: (address, why) => this.rejected(address, "certificate", why),
    });
    if (this.isClosed) return this.sockets.close();
    for (const peer of this.byNode.values()) peer.start();
    this.tick();
  }

  setPeers(addresses: readonly ListedPeer[]): void {
    if (this.isClosed) return;
    const listed = new Map(addresses.map((address) => [address.nodeId, address]));
    assert(!listed.has(this.identity.nodeId), "peers are other nodes", this.identity.nodeId);
    for (const [nodeId, peer] of this.byNode) {
      const address = listed.get(nodeId);
      if (address === undefined) this.remove(peer);
      else peer.setAddress(address);
    }
    for (const [nodeId, address] of listed) {
      if (this.byNode.has(nodeId)) continue;
      const peer = new TransportPeer(this.peerDeps, address);
      this.byNode.set(nodeId, peer);
      if (this.sockets !== null) peer.start();
    }
  }

  setClusterId(clusterId: string): void {
    assert(isClusterId(clusterId), "cluster id", clusterId);
    this.identity = { ...this.identity, clusterId };
    for (const peer of this.byNode.values()) {
      peer.sendClusterId(clusterId);
      this.disconnectIfForeign(peer);
    }
  }

  send(
    to: StoreId,
    channel: Channel,
    group: number,
    type: number,
    parts: readonly Uint8Array[],
  ): boolean {
    let length = 0;
    for (const part of parts) length += part.length;
    assert(length <= frameBodyBytesMax, "bytes of a frame's body", length);
    assert(type <= frameTypeMax, "type of a frame", type);
    const peer = this.byStore.get(to);
    return peer?.send(channel, length, group, type, parts) ?? false;
  }

  waitingBytes(to: StoreId, channel: Channel): number {
    return this.byStore.get(to)?.channel(channel)?.waitingBytes ?? 0;
  }

  whenBelow(to: StoreId, channel: Channel, bytes: number, callback: () => void): void {
    const connection = this.byStore.get(to)?.channel(channel) ?? null;
    if (connection === null) this.deps.timers.soon(callback);
    else connection.whenBelow(bytes, callback);
  }

  reject(from: StoreId, text: string): void {
    const peer = this.byStore.get(from);
    if (peer === undefined) return;
    this.rejected(peer.address.raft, "protocol", text);
    peer.reconnect(true);
  }

  unlistedAt(): ReadonlySet<string> {
    const peers = [...this.byNode.values()].filter((peer) => peer.rejectsUs);
    return new Set(peers.map(({ address }) => address.nodeId));
  }

  contacts(): ReadonlyMap<string, PeerContact> {
    const peers = [...this.byNode];
    return new Map(peers.flatMap(([name, { contact }]) => (contact ? [[name, contact]] : [])));
  }

  peers(): readonly PeerState[] {
    return [...this.byNode.values()].map((peer) => peer.state()).filter((state) => state !== null);
  }

  unreachable(): readonly UnreachablePeer[] {
    return [...this.byNode.values()].flatMap((peer) => peer.unreachable() ?? []);
  }

  async close(): Promise<void> {
    if (this.isClosed) return;
    this.isClosed = true;
    const peers = [...this.byNode.values()];
    this.byStore.clear();
    this.unauthenticated.closeAll();
    const listening = this.sockets?.close();
    await this.drain(peers);
    this.byNode.clear();
    for (const peer of peers) peer.stop();
    this.sockets?.destroyAll();
    await listening;
  }

  /** Flushes the send buffers, waiting at most `constants.peerCloseMs`. */
  private drain(peers: readonly TransportPeer[]): Promise<void> {
    return new Promise((resolve) => {
      const deadline = this.deps.timers.after(constants.peerCloseMs, resolve);
      let left = peers.length;
      const onPeerEnded = () => {
        left--;
        if (left > 0) return;
        deadline.cancel();
        resolve();
      };
      left++;
      for (const peer of peers) {
        peer.end(["append", "bulk"], () => peer.end(["control"], onPeerEnded));
      }
      onPeerEnded();
    });
  }

  private tick(): void {
    if (this.isClosed) return;
    for (const peer of [...this.byNode.values()]) peer.tick(this.idleTicksMax);
    this.deps.timers.after(this.tickMs, () => this.tick());
  }

  private remove(peer: TransportPeer): void {
    this.byNode.delete(peer.address.nodeId);
    for (const address of peer.addresses.all) {
      this.usesOldSecret.delete(address);
      this.usesPlaintext.delete(address);
    }
    peer.stop();
  }

  private createPeerDeps(): PeerDeps {
    const { clock, timers, random } = this.deps;
    return {
      clock,
      timers,
      random,
      clusterId: () => this.identity.clusterId,
      connect: (peer, channel, events) => {
        const { nodeId, raft } = peer.address;
        const [newest, previous = newest] = this.options.secrets();
        const secret = this.usesOldSecret.has(raft) ? previous : newest;
        const outbound: { socket: PeerSocket | null } = { socket: null };
        const handshakes = this.handshakesOn(() => outbound.socket);
        const handshake = createDialHandshake(handshakes, channel, nodeId, secret);
        const to = parseHostPort(raft);
        const security = this.usesPlaintext.has(raft) ? undefined : this.options.security;
        const dial = (socketEvents: SocketEvents) => {
          outbound.socket = dialSocket(to, socketEvents, security);
          return outbound.socket;
        };
        return new PeerConnection(this.deps, handshake, events, { dial });
      },
      frame: (peer, channel, group, type, body) => {
        if (this.isClosed || peer.identity === null) return;
        this.listener?.frame(peer.identity.storeId, channel, group, type, body);
      },
      clusterChanged: (peer, body) => this.clusterChanged(peer, body.toString("latin1")),
      connected: (peer, identity) => {
        this.byStore.set(identity.storeId, peer);
        this.listener?.connected(identity);
      },
      disconnected: (storeId, reset) => {
        this.byStore.delete(storeId);
        if (!this.isClosed) this.listener?.disconnected(storeId, reset);
      },
      failed: (peer, cause) => {
        const { raft } = peer.address;
        this.toggleTls(raft, cause);
        if (!this.toggleSecret(raft, cause)) this.failed(raft, cause);
      },
    };
  }

  /**
   * Alternates between TLS and plaintext after a failure, since a mismatch gives no clear error.
   */
  private toggleTls(address: string, cause: CloseCause): void {
    if (!this.options.security?.isOptional) return;
    const isOtherRejection = cause.kind === "rejected" && cause.reason !== "certificate";
    if (isOtherRejection || this.usesPlaintext.delete(address)) return;
    this.usesPlaintext.add(address);
  }

  /** A handshake also checks that the peer's certificate is valid for its node id or its host. */
  private handshakesOn(socket: () => PeerSocket | null): HandshakeDeps {
    return {
      nonce: () => randomBuffer(this.deps.random, nonceBytes),
      identity: () => this.identity,
      secrets: this.options.secrets,
      checkPeer: (other, isExpected) => {
        const reason = this.checkPeer(other, isExpected);
        if (reason !== null && reason !== "unlisted") return reason;
        const listed = this.byNode.get(other.nodeId)?.addresses.trusted ?? [other.raft];
        const hosts = [other.nodeId, ...listed.map((address) => parseHostPort(address).host)];
        if (socket()?.isCertifiedFor(hosts) === false) return reason ?? "certificate";
        if (reason !== null) this.deps.timers.soon(() => this.options.onUnlisted?.(other));
        return reason;
      },
    };
  }

  /** Switches secrets after a rejection. Returns whether the next dial uses the previous one. */
  private toggleSecret(address: string, cause: CloseCause): boolean {
    if (cause.kind !== "rejected" || cause.reason !== "secret") return false;
    if (this.usesOldSecret.delete(address) || this.options.secrets().length === 1) return false;
    this.usesOldSecret.add(address);
    return true;
  }

  private accept(socket: PeerSocket): SocketEvents {
    let owner: { readonly peer: TransportPeer; readonly channel: Channel } | null = null;
    const handshake = createAcceptHandshake(this.handshakesOn(() => socket));
    const events: PeerConnectionEvents = {
      opened: (connection, opened) => {
        this.unauthenticated.remove(connection);
        const peer = present(this.byNode.get(opened.peer.nodeId), "a peer that was admitted");
        owner = { peer, channel: opened.channel };
        peer.accepted(connection, opened);
      },
      frame: (connection, group, type, body) => {
        owner?.peer.frame(connection, owner.channel, group, type, body);
      },
      closed: (connection, cause) => {
        this.unauthenticated.remove(connection);
        this.failed(connection.remote, cause);
        const reset = cause.kind === "rejected" || cause.reset;
        owner?.peer.inboundClosed(connection, owner.channel, reset);
      },
    };
    const connection = new PeerConnection(this.deps, handshake, events, { accepted: socket });
    if (this.isClosed) connection.close();
    else this.unauthenticated.add(connection);
    return connection;
  }

  /** Returns the reason to reject an authenticated peer, or null to accept it. */
  private checkPeer(other: NodeIdentity, isExpected: boolean): RejectionReason | null {
    const { storeId, nodeId } = this.identity;
    if (other.storeId === storeId || other.nodeId === nodeId) return "self";
    if (!isExpected) return "node";
    const peer = this.byNode.get(other.nodeId);
    if (this.isForeign(other)) {
      // A node dials as soon as it starts, which is earlier than this node's next attempt.
      if (peer?.boundStore === null) peer.contact = "foreign";
      return "cluster";
    }
    if (peer === undefined) return "unlisted";
    const { boundStore } = peer;
    return boundStore !== null && boundStore !== other.storeId ? "duplicate" : null;
  }

  /** Returns whether a peer is in another cluster. An empty store may connect to any cluster. */
  private isForeign({ clusterId }: NodeIdentity): boolean {
    const own = this.identity.clusterId;
    return own !== "" && clusterId !== "" && clusterId !== own;
  }

  private clusterChanged(peer: TransportPeer, clusterId: string): void {
    if (peer.identity === null) return;
    if (isClusterId(clusterId)) {
      peer.identity = { ...peer.identity, clusterId };
      this.disconnectIfForeign(peer);
    } else {
      this.reject(peer.identity.storeId, "no cluster id");
    }
  }

  private disconnectIfForeign(peer: TransportPeer): void {
    if (peer.identity === null || peer.boundStore === null || !this.isForeign(peer.identity))
      return;
    this.rejected(peer.address.raft, "cluster", "a cluster id changed");
    peer.reconnect(true);
  }

  private failed(address: string, cause: CloseCause): void {
    if (cause.kind === "rejected") this.rejected(address, cause.reason, cause.text);
    else this.deps.logger.debug("peer connection closed", { address, why: cause.text });
  }

  private rejected(address: string, reason: RejectionReason, text: string): void {
    if (this.isClosed || !this.rejections.shouldLog(address, reason, this.deps.clock.monotonicMs()))
      return;
    const why = rejectionTexts[reason];
    this.deps.logger.warn("peer rejected", { address, reason, why, who: text });
    this.listener?.rejected(address, reason);
  }
}

/** A malformed address gives port 0, on which no node listens. */
function parseHostPort(text: string): HostPort {
  const colon = text.lastIndexOf(":");
  const host = text.slice(0, Math.max(colon, 0)).replace(/^\[(.*)\]$/, "$1");
  const port = Number(text.slice(colon + 1));
  const isPort = Number.isInteger(port) && port > 0 && port <= 65_535;
  return { host, port: isPort && host !== "" ? port : 0 };
}

/** Limits log lines about rejected peers to one per minute for each address and reason. */
export class RejectionLog {
  /** When each reason and address was last logged, oldest first. */
  private readonly loggedMs = new Map<string, number>();

  /** Returns whether to log this rejection, and records it if so. */
  shouldLog(address: string, reason: RejectionReason, nowMs: number): boolean {
    const key = `${reason} ${address}`;
    const before = this.loggedMs.get(key);
    if (before !== undefined && nowMs - before < constants.rejectionLogMs) return false;
    for (const [old, atMs] of this.loggedMs) {
      if (nowMs - atMs < constants.rejectionLogMs) break;
      this.loggedMs.delete(old);
    }
    // An attacker can use many addresses, so new ones are not logged while the table is full.
    if (this.loggedMs.size >= constants.rejectionLogEntries && before === undefined) return false;
    this.loggedMs.delete(key);
    this.loggedMs.set(key, nowMs);
    return true;
  }
}

/**
 * Inbound connections that have not authenticated yet, limited per address and in total. A new
 * connection evicts the oldest, so idle connections cannot lock a node out.
 */
class UnauthenticatedConnections {
  /** Oldest first. */
  private readonly connections = new Set<PeerConnection>();

  add(connection: PeerConnection): void {
    const { remote } = connection;
    this.evictOldest(constants.unauthenticatedPerAddress, (other) => other.remote === remote);
    this.evictOldest(constants.unauthenticatedConnections, () => true);
    this.connections.add(connection);
  }

  /** Removes a connection that has authenticated or closed. */
  remove(connection: PeerConnection): void {
    this.connections.delete(connection);
  }

  closeAll(): void {
    for (const connection of this.connections) connection.close();
    this.connections.clear();
  }

  private evictOldest(max: number, matches: (other: PeerConnection) => boolean): void {
    const matching = [...this.connections].filter(matches);
    for (const oldest of matching.slice(0, Math.max(0, matching.length - max + 1))) {
      oldest.close();
      this.connections.delete(oldest);
    }
  }
}
