/**
 * Multiplexes the Raft messages of all shards over the node's transport. Heartbeats sent in the
 * same event-loop iteration share one frame per peer; each keeps its own group, term and sender
 * (B65). So do the keepalives of quiescent groups, which take one byte each.
 */
import { assert } from "../../../common/base/assert.ts";
import type { StoreId } from "../../../common/base/brand.ts";
import { ByteReader, ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import type { Timers } from "../../../common/base/effects.ts";
import type { NetworkMessage } from "../../raft/types.ts";
import {
  type Channel,
  type NodeIdentity,
  nodeGroup,
  type RejectionReason,
  type Transport,
  type TransportListener,
} from "../../transport/transport.ts";
import {
  channelOf,
  decodeReplicaMessage,
  encodeReplicaMessage,
  nodeFrames,
  type ReplicaMessage,
  shardFrames,
} from "./replica-frames.ts";

/** A shard's link to the other replicas of its group. */
export interface GroupLink {
  /** Returns false if the message was definitely not sent. */
  send(message: NetworkMessage, timeMs: number, keptFrom: number): boolean;
  sendKeepalives(members: readonly StoreId[]): void;
  /** Sends a frame of the shard on the bulk channel. */
  sendBulk(to: StoreId, type: number, parts: readonly Uint8Array[]): boolean;
  /** Calls back when less than `bytes` is queued on the bulk channel, or the peer disconnects. */
  whenBulkBelow(to: StoreId, bytes: number, callback: () => void): void;
}

/** Receives a shard's keepalives and their responses. */
export interface KeepaliveReceiver {
  /** Returns false if the replica needs a heartbeat instead. */
  acceptKeepalive(from: StoreId): boolean;
  keepaliveAccepted(by: StoreId): void;
  /** Ends quiescence. */
  wake(): void;
}

/** Receives a shard's incoming messages. */
export interface GroupReceiver {
  /** It gets only the frames of this incarnation of the shard. */
  readonly incarnation: number;
  /** Null while the replica is closed. */
  readonly keepalives: KeepaliveReceiver | null;
  message(received: ReplicaMessage): void;
  bulk(from: StoreId, type: number, body: Buffer): void;
  /** @param reset - true if the peer's process exited, false if it timed out */
  peerDisconnected(storeId: StoreId, reset: boolean): void;
}

/** Receives the frames of `nodeGroup` and connection events. */
export interface NodeReceiver {
  frame(from: StoreId, type: number, body: Buffer): void;
  peerConnected(peer: NodeIdentity): void;
  peerDisconnected(storeId: StoreId): void;
  rejected(address: string, reason: RejectionReason): void;
}

export interface PeerLinkDeps {
  readonly transport: Transport;
  readonly timers: Timers;
}

interface Heartbeat {
  readonly group: number;
  readonly parts: readonly Buffer[];
}

export class PeerLink implements TransportListener {
  readonly transport: Transport;
  private readonly deps: PeerLinkDeps;
  private readonly groups = new Map<number, GroupReceiver>();
  private node: NodeReceiver | null = null;
  private readonly heartbeats = new Map<StoreId, Heartbeat[]>();
  /** The groups whose keepalives are about to be sent, by peer. */
  private readonly keepalives = new Map<StoreId, ByteWriter>();

  constructor(deps: PeerLinkDeps) {
    this.deps = deps;
    this.transport = deps.transport;
  }

  setNode(node: NodeReceiver): void {
    this.node = node;
  }

  attach(group: number, receiver: GroupReceiver): void {
    this.groups.set(group, receiver);
  }

  /** Detaches a closed shard. Its further messages are dropped. */
  detach(group: number, receiver: GroupReceiver): void {
    if (this.groups.get(group) === receiver) this.groups.delete(group);
  }

  group(group: number, incarnation = 0): GroupLink {
    const { transport } = this;
    const send = (to: StoreId, channel: Channel, type: number, parts: readonly Uint8Array[]) => {
      if (incarnation === 0) return transport.send(to, channel, group, type, parts);
      const head = new ByteWriter(9);
      head.u64(incarnation);
      head.u8(type);
      return transport.send(to, channel, group, shardFrames.recovered, [head.finish(), ...parts]);
    };
    return {
      send: (message, timeMs, keptFrom) => {
        const parts = encodeReplicaMessage({ message, timeMs, keptFrom });
        const isHeartbeat = message.kind === "heartbeat" || message.kind === "heartbeatResponse";
        if (isHeartbeat && incarnation === 0) {
          this.queueHeartbeat(message.to, { group, parts });
          return true;
        }
        return send(message.to, channelOf(message), shardFrames.raft, parts);
      },
      sendKeepalives: (members) => this.queueKeepalives(members, group),
      sendBulk: (to, type, parts) => send(to, "bulk", type, parts),
      whenBulkBelow: (to, bytes, callback) => transport.whenBelow(to, "bulk", bytes, callback),
    };
  }

  private queueHeartbeat(to: StoreId, heartbeat: Heartbeat): void {
    const heartbeats = this.heartbeats.get(to);
    if (heartbeats) {
      heartbeats.push(heartbeat);
      return;
    }
    if (this.heartbeats.size === 0) this.deps.timers.soon(() => this.flushHeartbeats());
    this.heartbeats.set(to, [heartbeat]);
  }

  private flushHeartbeats(): void {
    for (const [to, heartbeats] of this.heartbeats) {
      const out = new ByteWriter(64 * heartbeats.length);
      for (const { group, parts } of heartbeats) {
        out.u32(group);
        out.sized(Buffer.concat(parts));
      }
      this.transport.send(to, "control", nodeGroup, nodeFrames.heartbeats, [out.finish()]);
    }
    this.heartbeats.clear();
  }

  private queueKeepalives(members: readonly StoreId[], group: number): void {
    for (const to of members) {
      if (this.keepalives.size === 0) this.deps.timers.soon(() => this.flushKeepalives());
      let groups = this.keepalives.get(to);
      if (!groups) {
        groups = new ByteWriter(this.groups.size);
        this.keepalives.set(to, groups);
      }
      groups.u8(group);
    }
  }

  private flushKeepalives(): void {
    for (const [to, groups] of this.keepalives) this.sendGroups(to, nodeFrames.keepalive, groups);
    this.keepalives.clear();
  }

  private sendGroups(to: StoreId, type: number, groups: ByteWriter): void {
    if (groups.length === 0) return;
    this.transport.send(to, "control", nodeGroup, type, [groups.finish()]);
  }

  // Transport events

  frame(from: StoreId, channel: Channel, group: number, type: number, body: Buffer): void {
    try {
      if (group === nodeGroup) this.nodeFrame(from, type, body);
      else this.shardFrame(from, channel, group, type, body);
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      this.transport.reject(from, `group ${group}: ${error.message}`);
    }
  }

  private shardFrame(from: StoreId, channel: Channel, group: number, outer: number, frame: Buffer) {
    const input = outer === shardFrames.recovered ? new ByteReader(frame) : null;
    const incarnation = input?.u64() ?? 0;
    const type = input?.u8() ?? outer;
    const body = input?.bytes(input.left) ?? frame;
    if (type === shardFrames.raft) this.deliver(from, group, body, incarnation);
    else if (channel === "bulk") this.receiverOf(group, incarnation)?.bulk(from, type, body);
  }

  private receiverOf(group: number, incarnation: number): GroupReceiver | undefined {
    const receiver = this.groups.get(group);
    return receiver?.incarnation === incarnation ? receiver : undefined;
  }

  private nodeFrame(from: StoreId, type: number, body: Buffer): void {
    if (type === nodeFrames.heartbeats) this.receiveHeartbeats(from, body);
    else if (type === nodeFrames.keepalive) this.receiveKeepalives(from, body);
    else if (type === nodeFrames.keepaliveAccepted) {
      for (const group of body) this.groups.get(group)?.keepalives?.keepaliveAccepted(from);
    } else if (type === nodeFrames.keepaliveRejected) {
      for (const group of body) this.groups.get(group)?.keepalives?.wake();
    } else this.node?.frame(from, type, body);
  }

  private receiveKeepalives(from: StoreId, groups: Buffer): void {
    const accepted = new ByteWriter(groups.length);
    let rejected: ByteWriter | undefined;
    for (const group of groups) {
      const receiver = this.groups.get(group)?.keepalives;
      if (receiver?.acceptKeepalive(from)) accepted.u8(group);
      else if (receiver) {
        rejected ??= new ByteWriter(groups.length);
        rejected.u8(group);
      }
    }
    this.sendGroups(from, nodeFrames.keepaliveAccepted, accepted);
    if (rejected) this.sendGroups(from, nodeFrames.keepaliveRejected, rejected);
  }

  private receiveHeartbeats(from: StoreId, body: Buffer): void {
    const input = new ByteReader(body);
    while (input.left > 0) {
      const group = input.u32();
      this.deliver(from, group, input.sized());
    }
  }

  private deliver(from: StoreId, group: number, body: Buffer, incarnation = 0): void {
    const received = decodeReplicaMessage(body);
    if (received.message.from !== from)
      throw new DecodeError("the message's sender is not the peer");
    this.receiverOf(group, incarnation)?.message(received);
  }

  connected(peer: NodeIdentity): void {
    // The peer may have to catch up, or may allow a higher feature level.
    for (const receiver of this.groups.values()) receiver.keepalives?.wake();
    this.node?.peerConnected(peer);
  }

  disconnected(storeId: StoreId, reset: boolean): void {
    assert(storeId > 0, "a peer's id", storeId);
    for (const receiver of [...this.groups.values()]) receiver.peerDisconnected(storeId, reset);
    this.node?.peerDisconnected(storeId);
  }

  rejected(address: string, reason: RejectionReason): void {
    this.node?.rejected(address, reason);
  }
}
