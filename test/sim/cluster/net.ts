/**
 * A simulated network with TCP semantics: frames are delayed but stay in order, and a broken
 * connection loses the last ones. A silent peer is detected after a timeout, a process exit
 * immediately. Some runs also drop, duplicate and reorder Raft messages on open connections, which
 * Raft must tolerate.
 */
import type { StoreId } from "../../../src/common/base/brand.ts";
import { nodeFrames, shardFrames } from "../../../src/engine/shard/replication/replica-frames.ts";
import { type NodeIdentity, nodeGroup } from "../../../src/engine/transport/transport.ts";
import type { ProcessTime, VirtualTime } from "../clock.ts";
import type { Stream } from "../random.ts";
import { Connection, type Frame } from "./connection.ts";
import { SimTransport } from "./sim-transport.ts";

export interface NetProfile {
  /** Minimum latency. */
  readonly minUs: number;
  readonly meanUs: number;
  readonly bytesPerUs: number;
  /** Silence after which a peer is considered dead. */
  readonly silenceUs: number;
  /**
   * Fractions of Raft messages that are dropped, duplicated or reordered; null for TCP semantics.
   */
  readonly datagrams: {
    readonly lost: number;
    readonly repeated: number;
    readonly reordered: number;
  } | null;
}

const connectUs = 20_000;
const redialUs = 200_000;
/** Time until peers notice that a process has exited. */
const resetUs = 1_000;

/** One direction between two machines. */
interface Link {
  readonly from: string;
  readonly to: string;
  /** Number of partitions that cut this link. */
  cuts: number;
  /** Incremented by every cut. */
  number: number;
  /** No frame arrives before this time. */
  cloggedUntilUs: number;
}

export class SimNet {
  frames = 0;
  private readonly time: VirtualTime;
  private readonly random: Stream;
  private readonly profile: NetProfile;
  private readonly running = new Set<SimTransport>();
  /** In the order of their first use, in which `healAll` heals them. */
  private readonly links: Link[] = [];
  /** By sender and receiver. */
  private readonly linksByName = new Map<string, Map<string, Link>>();
  /** Pairs of nodes that are connecting. */
  private readonly dialing = new Set<string>();
  /** Called with each frame when it is sent. */
  onFrame: (from: SimTransport, to: SimTransport, frame: Frame) => void = () => undefined;
  /** Called when the layer above rejects a frame that no correct node sends. */
  onRejected: (text: string) => void = () => undefined;
  /** Called when a transport accepts a frame for sending. */
  onSent: (from: StoreId, to: StoreId, group: number, type: number, body: Buffer) => void = () =>
    undefined;

  constructor(time: VirtualTime, random: Stream, profile: NetProfile) {
    this.time = time;
    this.random = random;
    this.profile = profile;
  }

  transport(identity: NodeIdentity, proc: ProcessTime): SimTransport {
    return new SimTransport(this, identity, proc);
  }

  private link(from: string, to: string): Link {
    const outgoing = this.linksByName.get(from) ?? new Map<string, Link>();
    let link = outgoing.get(to);
    if (!link) {
      link = { from, to, cuts: 0, number: 0, cloggedUntilUs: 0 };
      this.linksByName.set(from, outgoing.set(to, link));
      this.links.push(link);
    }
    return link;
  }

  private linkOf(from: SimTransport, to: SimTransport): Link {
    return this.link(from.identity.nodeId, to.identity.nodeId);
  }

  /** Returns whether a frame from one machine to the other can arrive now or soon. */
  isOpen(from: string, to: string): boolean {
    const { cuts, cloggedUntilUs } = this.link(from, to);
    return cuts === 0 || cloggedUntilUs > this.time.nowUs;
  }

  // Connecting

  started(transport: SimTransport): void {
    // A process that died during startup still executes code, but is unreachable.
    if (!transport.isRunning) return;
    this.running.add(transport);
    this.redial(transport);
  }

  private redial(transport: SimTransport): void {
    if (!transport.isRunning) return;
    this.dial(transport);
    transport.proc.schedule(redialUs, () => this.redial(transport));
  }

  /** Connects to all listed nodes that are not yet connected. */
  dial(transport: SimTransport): void {
    if (!transport.isRunning) return;
    for (const other of this.running) {
      if (!transport.lists(other.identity.nodeId)) continue;
      const { storeId } = other.identity;
      if (transport.connections.has(storeId)) continue;
      const pair = [transport.identity.storeId, storeId].sort((a, b) => a - b).join(" ");
      if (this.dialing.has(pair)) continue;
      this.dialing.add(pair);
      this.time.after(connectUs, () => {
        this.dialing.delete(pair);
        this.connect(transport, other);
      });
    }
  }

  private connect(a: SimTransport, b: SimTransport): void {
    if (!a.isRunning || !b.isRunning) return;
    if (this.linkOf(a, b).cuts > 0 || this.linkOf(b, a).cuts > 0) return;
    if (a.connections.has(b.identity.storeId) || b.connections.has(a.identity.storeId)) return;
    for (const [one, other] of [
      [a, b],
      [b, a],
    ] as const) {
      const reason = one.rejectionReason(other);
      if (!reason) continue;
      one.rejectPeer(other, reason);
      return;
    }
    const connection = new Connection([a, b], this.time, this.profile.bytesPerUs);
    a.connections.set(b.identity.storeId, connection);
    b.connections.set(a.identity.storeId, connection);
    for (const end of [a, b]) end.proc.schedule(0, () => end.joined(connection));
  }

  clusterChanged(connection: Connection, from: SimTransport, clusterId: string): void {
    const to = connection.otherOf(from);
    const foreign = to.identity.clusterId;
    if (foreign !== "" && foreign !== clusterId) {
      from.rejectPeer(to, "cluster");
      this.reset(connection);
      return;
    }
    to.proc.schedule(this.delayUs(), () => to.peerChanged(connection, clusterId));
  }

  // Disconnecting

  /** Resets the connection at both ends. */
  reset(connection: Connection): void {
    connection.lostFromUs = Math.min(connection.lostFromUs, this.time.nowUs);
    for (const end of connection.ends) {
      end.proc.schedule(resetUs, () => end.lost(connection, true));
    }
  }

  /** Closes the connection because `from` no longer lists the peer. */
  disconnect(connection: Connection, from: SimTransport): void {
    connection.lostFromUs = Math.min(connection.lostFromUs, this.time.nowUs);
    this.notifyPeer(connection, from);
    from.lost(connection, false);
  }

  /**
   * Notifies the peer of the close after `afterUs` or, if the link is cut, after the silence
   * timeout.
   */
  private notifyPeer(connection: Connection, from: SimTransport, afterUs = resetUs): void {
    const to = connection.otherOf(from);
    const isSilent = this.linkOf(from, to).cuts > 0;
    const noticedUs = isSilent ? this.profile.silenceUs : afterUs;
    to.proc.schedule(noticedUs, () => to.lost(connection, !isSilent));
  }

  /** @param how - with "closed", frames in flight still arrive */
  ended(transport: SimTransport, how: "closed" | "dead"): void {
    this.running.delete(transport);
    const { nowUs } = this.time;
    for (const connection of transport.connections.values()) {
      let restUs = nowUs;
      const isKept = how === "closed" || this.random.chance(0.5);
      for (const sendQueue of isKept ? connection.sendQueuesFrom(transport) : []) {
        restUs = Math.max(restUs, sendQueue.arrivesUs);
      }
      connection.lostFromUs = Math.min(connection.lostFromUs, restUs);
      this.notifyPeer(connection, transport, restUs - nowUs + resetUs);
      for (const sendQueue of connection.sendQueuesFrom(transport)) sendQueue.end();
    }
    transport.connections.clear();
  }

  /**
   * Returns when the peer's last ping arrived, in the receiver's monotonic ms. Pings are sent
   * periodically while both nodes run and the link is up; otherwise it returns null.
   */
  lastPingMs(connection: Connection, to: SimTransport): number | null {
    const from = connection.otherOf(to);
    const isReachable = from.isRunning && this.linkOf(from, to).cuts === 0;
    const everyMs = this.profile.silenceUs / 4000;
    const now = to.proc.monotonicMs();
    return isReachable ? now - (now % everyMs) : null;
  }

  // Faults

  /** Silently blocks all traffic from one machine to the other. */
  cut(from: string, to: string): void {
    const link = this.link(from, to);
    link.cuts++;
    if (link.cuts > 1) return;
    const number = ++link.number;
    if (this.profile.datagrams) return;
    this.time.after(this.profile.silenceUs, () => {
      if (link.cuts > 0 && link.number === number) this.silent(from, to);
    });
  }

  /** Closes the connections on which `to` has timed out waiting for `from`. */
  private silent(from: string, to: string): void {
    for (const connection of this.connections()) {
      const [a, b] = connection.ends;
      for (const [near, far] of [
        [a, b],
        [b, a],
      ] as const) {
        if (near.identity.nodeId !== to || far.identity.nodeId !== from) continue;
        connection.lostFromUs = Math.min(connection.lostFromUs, this.time.nowUs);
        this.notifyPeer(connection, near);
        near.proc.schedule(0, () => near.lost(connection, false));
      }
    }
  }

  private connections(): Set<Connection> {
    const all = new Set<Connection>();
    for (const transport of this.running) {
      for (const connection of transport.connections.values()) all.add(connection);
    }
    return all;
  }

  heal(from: string, to: string): void {
    const link = this.link(from, to);
    if (link.cuts === 0) return;
    link.cuts--;
    if (link.cuts > 0) return;
    for (const connection of this.connections()) {
      for (const end of connection.ends) {
        if (end.identity.nodeId === from && connection.otherOf(end).identity.nodeId === to) {
          this.retransmit(connection, end);
        }
      }
    }
  }

  /** Retransmits the held frames, or loses them by resetting the connection. */
  private retransmit(connection: Connection, from: SimTransport): void {
    const sendQueues = connection.sendQueuesFrom(from);
    const held = sendQueues.map((sendQueue) => sendQueue.releaseHeld());
    if (held.every((frames) => frames.length === 0)) return;
    if (!this.profile.datagrams && this.random.chance(0.5)) {
      this.reset(connection);
      return;
    }
    for (const frame of held.flat()) this.send(connection, from, frame);
    for (const sendQueue of sendQueues) sendQueue.serve();
  }

  healAll(): void {
    for (const link of this.links) {
      link.cloggedUntilUs = 0;
      while (link.cuts > 0) this.heal(link.from, link.to);
    }
  }

  /** Delays new frames until `untilUs`. */
  clog(from: string, to: string, untilUs: number): void {
    const link = this.link(from, to);
    link.cloggedUntilUs = Math.max(link.cloggedUntilUs, untilUs);
  }

  /** Times out the connections of a paused machine if the pause is long enough. */
  paused(nodeId: string, untilUs: number): void {
    const { time, profile } = this;
    if (profile.datagrams || untilUs - time.nowUs <= profile.silenceUs) return;
    time.after(profile.silenceUs, () => {
      for (const connection of this.connections()) {
        for (const end of connection.ends) {
          if (end.identity.nodeId !== nodeId) continue;
          const other = connection.otherOf(end);
          connection.lostFromUs = Math.min(connection.lostFromUs, time.nowUs);
          other.proc.schedule(0, () => other.lost(connection, false));
          end.proc.schedule(resetUs, () => end.lost(connection, true));
        }
      }
    });
  }

  // Frames

  private delayUs(): number {
    const { minUs, meanUs } = this.profile;
    return minUs - Math.log(1 - this.random.unit()) * meanUs;
  }

  send(connection: Connection, from: SimTransport, frame: Frame): void {
    const to = connection.otherOf(from);
    this.frames++;
    this.onFrame(from, to, frame);
    const { datagrams } = this.profile;
    const link = this.linkOf(from, to);
    const isDatagram = datagrams !== null && isRaft(frame);
    if (link.cuts > 0) {
      if (!isDatagram) connection.sendQueue(from, frame.channel).hold(frame);
      return;
    }
    const sendQueue = connection.sendQueue(from, frame.channel);
    const leftUs = sendQueue.take(frame.body.length);
    let atUs = Math.max(this.time.nowUs + leftUs + this.delayUs(), link.cloggedUntilUs);
    if (!isDatagram || !this.random.chance(datagrams.reordered)) {
      atUs = Math.max(atUs, sendQueue.arrivesUs);
      sendQueue.arrivesUs = atUs;
    }
    if (isDatagram) {
      if (this.random.chance(datagrams.repeated)) {
        this.arrive(connection, to, frame, atUs + 20 * this.delayUs() * this.random.unit());
      }
      if (this.random.chance(datagrams.lost)) return;
    }
    this.arrive(connection, to, frame, atUs);
  }

  private arrive(connection: Connection, to: SimTransport, frame: Frame, atUs: number): void {
    to.proc.schedule(atUs - this.time.nowUs, () => {
      if (atUs <= connection.lostFromUs) to.arrived(connection, frame);
    });
  }
}

/** Returns whether the frame is a Raft message. Other frames require ordered delivery. */
function isRaft({ group, type }: Frame): boolean {
  const { heartbeats, keepalive, keepaliveAccepted, keepaliveRejected } = nodeFrames;
  const types: number[] = [heartbeats, keepalive, keepaliveAccepted, keepaliveRejected];
  return group === nodeGroup ? types.includes(type) : type === shardFrames.raft;
}
