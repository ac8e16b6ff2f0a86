/**
 * The transport frames that replicas exchange. Each Raft message follows a header with the leader
 * time (u48) and the first index of the sender's log (u64).
 *
 * The time lets a follower continue the leader's clock if it is elected. The index lets followers
 * retain entries that other members may still need.
 */
import { ByteReader, ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { decodeMessage, encodeMessage } from "../../raft/message-codec.ts";
import type { NetworkMessage } from "../../raft/types.ts";
import type { Channel } from "../../transport/transport.ts";

/** Frame types of a shard's group. */
export const shardFrames = {
  raft: 1,
  snapshotOffer: 2,
  snapshotChunk: 3,
  /** The receiver's progress, rejection or completion of a snapshot. */
  snapshotResponse: 4,
  /** Wraps every frame of a recovered shard: its incarnation (u64), the type (u8) and the body. */
  recovered: 5,
} as const;

/** Frame types of `nodeGroup`. Types from 16 up belong to the router. */
export const nodeFrames = {
  /** Heartbeats of several groups: for each, the group (u32) and the sized header and message. */
  heartbeats: 1,
  /** Admits a node: a placement table that lists it. With version 0 it is an initial member. */
  welcome: 2,
  /** Requests the member list. Sent by a member that cannot find a leader. */
  membersRequest: 3,
  /** The response: the members of all shards known to the sender, including itself. */
  members: 4,
  /** The sender's leader eligibility (u8). */
  eligibility: 5,
  /** The sender's `NodeAnnouncement`. */
  announcement: 6,
  /** Requests the peer's placement table. */
  tableRequest: 7,
  /** The response: the table. */
  table: 8,
  /**
   * Stands for a heartbeat of each listed group (consensus.ts). The body of this frame and of the
   * next two is one byte per group.
   */
  keepalive: 10,
  /** The groups that accepted a keepalive. */
  keepaliveAccepted: 11,
  /** The groups that need a heartbeat instead. */
  keepaliveRejected: 12,
  /** Between nodes with several processes (server/cluster/processes/peers.ts). */
  addressed: 13,
  processes: 14,
} as const;

export interface ReplicaMessage {
  readonly message: NetworkMessage;
  /**
   * In an append or a heartbeat the leader time in ms, or 0 if the leader has none yet. Otherwise
   * the sender's wall clock (wall-clocks.ts).
   */
  readonly timeMs: number;
  readonly keptFrom: number;
}

const headerBytes = 14;

export function encodeReplicaMessage({ message, timeMs, keptFrom }: ReplicaMessage): Buffer[] {
  const header = new ByteWriter(headerBytes);
  header.u48(timeMs);
  header.u64(keptFrom);
  return [header.finish(), encodeMessage(message)];
}

/** @throws DecodeError */
export function decodeReplicaMessage(bytes: Buffer): ReplicaMessage {
  if (bytes.length < headerBytes) throw new DecodeError("truncated message header");
  const input = new ByteReader(bytes);
  const timeMs = input.u48();
  const keptFrom = input.u64();
  return { timeMs, keptFrom, message: decodeMessage(bytes.subarray(headerBytes)) };
}

/** Appends and their responses use a separate connection, so they never delay control messages. */
export function channelOf(message: NetworkMessage): Channel {
  return message.kind === "append" || message.kind === "appendResponse" ? "append" : "control";
}
