/**
 * Lets the shard processes use the primary's connections to other nodes. Each has a pipe to the
 * primary, which passes frames on without decoding them.
 *
 *   peer ◄── transport ──► FrameSwitch ── Relay ◄── pipe ──► RelayedTransport ◄──► PeerLink
 *                              └──► the primary's PeerLink
 *
 * Outbound, a frame counts against its channel's send buffer until the primary returns credit for
 * it, so the primary never has to drop one. Inbound, it drops the frames for a process that has
 * stopped reading, and resets their connections afterwards, so that both ends notice the loss.
 */
import type { Duplex } from "node:stream";
import type { StoreId } from "../../../common/base/brand.ts";
import { ByteReader, DecodeError } from "../../../common/base/bytes.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects } from "../../../common/base/effects.ts";
import { nodeFrames } from "../../../engine/shard/replication/replica-frames.ts";
import {
  type Channel,
  frameBodyBytesMax,
  type NodeIdentity,
  nodeGroup,
  type RejectionReason,
  type Transport,
  type TransportListener,
  waitingBytesMax,
} from "../../../engine/transport/transport.ts";
import { byChannel, Pipe, type PipeHead, pipeHeadBytes, pipeMessages } from "./pipe.ts";

/** The frames of one process for one channel of a peer. */
interface Outbox {
  readonly queue: { readonly head: PipeHead; readonly body: Buffer }[];
  /** Bytes that the transport has taken, and for which no credit has been returned. */
  sentBytes: number;
  isWaiting: boolean;
}

export interface RelayDeps extends Pick<Effects, "timers"> {
  readonly transport: Pick<Transport, "send" | "waitingBytes" | "whenBelow" | "reject">;
}

/** The primary's end of the pipe to one shard process. */
export class Relay implements Omit<TransportListener, "rejected"> {
  private readonly transport: RelayDeps["transport"];
  private readonly pipe: Pipe;
  private readonly numbers = new Map<StoreId, number>();
  private readonly connections = new Map<number, Record<Channel, Outbox> & { to: StoreId }>();
  /** The peers of which a frame was dropped. */
  private readonly lossy = new Set<StoreId>();
  private lastNumber = 0;

  constructor({ transport, timers }: RelayDeps, stream: Duplex) {
    this.transport = transport;
    this.pipe = new Pipe(stream, timers, (kind, head, body) => this.receive(kind, head, body));
    stream.on("drain", () => {
      for (const peer of this.lossy) transport.reject(peer, "a shard process has lost frames");
    });
  }

  frame(from: StoreId, channel: Channel, group: number, type: number, body: Buffer): void {
    const head = { connection: this.numbers.get(from) ?? 0, channel, group, type };
    if (body.length + pipeHeadBytes > frameBodyBytesMax)
      this.transport.reject(from, "frame too long");
    else if (this.pipe.waitingBytes > constants.relayWaitingBytes) this.lossy.add(from);
    else if (!this.lossy.has(from)) this.pipe.send(pipeMessages.frame, head, [body]);
  }

  connected(peer: NodeIdentity): void {
    const outboxes = byChannel((): Outbox => ({ queue: [], sentBytes: 0, isWaiting: false }));
    this.numbers.set(peer.storeId, ++this.lastNumber);
    this.connections.set(this.lastNumber, { ...outboxes, to: peer.storeId });
    this.pipe.sendJson(pipeMessages.connected, this.lastNumber, peer);
  }

  disconnected(storeId: StoreId, reset: boolean): void {
    const number = this.numbers.get(storeId) ?? 0;
    this.numbers.delete(storeId);
    this.connections.delete(number);
    this.lossy.delete(storeId);
    this.pipe.sendJson(pipeMessages.disconnected, number, reset);
  }

  private receive(kind: number, head: PipeHead, body: Buffer): void {
    const connection = this.connections.get(head.connection);
    if (!connection) return;
    if (kind === pipeMessages.reject)
      this.transport.reject(connection.to, JSON.parse(body.toString()));
    else {
      connection[head.channel].queue.push({ head, body });
      this.forward(head.connection, head.channel);
    }
  }

  private forward(number: number, channel: Channel): void {
    const { transport } = this;
    const connection = this.connections.get(number);
    if (!connection) return;
    const { to, [channel]: outbox } = connection;
    let count = 0;
    for (const { head, body } of outbox.queue) {
      // If nothing is queued, the channel's connection has broken, and loses its frames as usual.
      const isSent = transport.send(to, channel, head.group, head.type, [body]);
      if (!isSent && transport.waitingBytes(to, channel) > 0) break;
      outbox.sentBytes += pipeHeadBytes + body.length;
      count++;
    }
    outbox.queue.splice(0, count);
    const isDue = outbox.queue.length > 0 || outbox.sentBytes >= constants.relayCreditBytes;
    if (outbox.isWaiting || !isDue) return;
    outbox.isWaiting = true;
    const isLarge = (outbox.queue[0]?.body.length ?? 0) > waitingBytesMax[channel] / 2;
    transport.whenBelow(to, channel, isLarge ? 0 : waitingBytesMax[channel] / 8, () => {
      this.pipe.sendJson(pipeMessages.credit, number, outbox.sentBytes, channel);
      outbox.sentBytes = 0;
      outbox.isWaiting = false;
      this.forward(number, channel);
    });
  }
}

/** Distributes the events of the node's transport among its processes. */
export class FrameSwitch implements TransportListener {
  private readonly primary: TransportListener;
  private readonly processes: readonly Omit<TransportListener, "rejected">[];
  private readonly ownerOf: (shard: number) => number;

  /** @param relays - those of the processes from 1 up */
  constructor(
    primary: TransportListener,
    relays: readonly Omit<TransportListener, "rejected">[],
    ownerOf: (shard: number) => number,
  ) {
    this.primary = primary;
    this.processes = [primary, ...relays];
    this.ownerOf = ownerOf;
  }

  frame(from: StoreId, channel: Channel, group: number, type: number, body: Buffer): void {
    if (group !== nodeGroup) {
      this.processes[this.ownerOf(group)]?.frame(from, channel, group, type, body);
      return;
    }
    for (const [number, part] of this.split(type, body).entries()) {
      if (part) this.processes[number]?.frame(from, channel, group, type, part);
    }
  }

  /** Returns what each process gets of a frame of `nodeGroup`. */
  private split(type: number, body: Buffer): readonly (Buffer | false)[] {
    const { processes, ownerOf } = this;
    switch (type) {
      case nodeFrames.addressed:
        return processes.map((_, number) => number === body[0] && body);
      case nodeFrames.announcement:
      case nodeFrames.eligibility:
      case nodeFrames.processes:
        return processes.map(() => body);
      case nodeFrames.keepalive:
      case nodeFrames.keepaliveAccepted:
      case nodeFrames.keepaliveRejected:
        return processes.map((_, number) => body.some((s) => ownerOf(s) === number) && body);
      case nodeFrames.heartbeats:
        return this.splitHeartbeats(body);
      default:
        return [body];
    }
  }

  private splitHeartbeats(body: Buffer): readonly (Buffer | false)[] {
    const parts = this.processes.map((): Buffer[] => []);
    const input = new ByteReader(body);
    try {
      while (input.left > 0) {
        const start = body.length - input.left;
        const owner = this.ownerOf(input.u32());
        input.sized();
        parts[owner]?.push(body.subarray(start, body.length - input.left));
      }
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      // The primary's link rejects the peer.
      return [body];
    }
    return parts.map((own) => own.length > 0 && Buffer.concat(own));
  }

  connected(peer: NodeIdentity): void {
    for (const process of this.processes) process.connected(peer);
  }

  disconnected(storeId: StoreId, reset: boolean): void {
    for (const process of this.processes) process.disconnected(storeId, reset);
  }

  rejected(address: string, reason: RejectionReason): void {
    this.primary.rejected(address, reason);
  }
}
