/** The transport of a shard process, which uses the primary's connections (relay.ts). */
import type { Duplex } from "node:stream";
import type { StoreId } from "../../../common/base/brand.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects } from "../../../common/base/effects.ts";
import { nodeFrames } from "../../../engine/shard/replication/replica-frames.ts";
import {
  type Channel,
  type NodeIdentity,
  nodeGroup,
  type PeerState,
  type Transport,
  type TransportListener,
  waitingBytesMax,
} from "../../../engine/transport/transport.ts";
import { byChannel, Pipe, type PipeHead, pipeHeadBytes, pipeMessages } from "./pipe.ts";

/** The frames of `nodeGroup` that a shard process sends. The primary sends all others. */
const ownFrames: ReadonlySet<number> = new Set([
  nodeFrames.heartbeats,
  nodeFrames.keepalive,
  nodeFrames.keepaliveAccepted,
  nodeFrames.keepaliveRejected,
  nodeFrames.addressed,
]);

interface RelayedPeer {
  readonly connection: number;
  readonly identity: NodeIdentity;
  lastContactMs: number;
  /** Bytes sent without credit in return. The primary withholds less than `relayCreditBytes`. */
  readonly sentBytes: Record<Channel, number>;
  waiters: { readonly channel: Channel; readonly bytes: number; readonly callback: () => void }[];
}

export class RelayedTransport implements Transport {
  readonly contacts: Transport["contacts"];
  private readonly effects: Pick<Effects, "clock" | "timers">;
  private readonly stream: Duplex;
  private readonly byStore = new Map<StoreId, RelayedPeer>();
  private readonly byNumber = new Map<number, RelayedPeer>();
  private pipe: Pipe | null = null;
  private listener: TransportListener | null = null;

  /** @param contacts - returns those of the primary */
  constructor(
    effects: Pick<Effects, "clock" | "timers">,
    stream: Duplex,
    contacts: Transport["contacts"],
  ) {
    this.contacts = contacts;
    this.effects = effects;
    this.stream = stream;
  }

  /** The pipe has buffered the events since the primary started. */
  async start(listener: TransportListener): Promise<void> {
    this.listener = listener;
    this.pipe = new Pipe(this.stream, this.effects.timers, (...all) => this.receive(...all));
  }

  async close(): Promise<void> {
    this.listener = null;
  }

  // Only the primary dials, and reports the nodes that it cannot reach.
  readonly setPeers = () => undefined;
  readonly setClusterId = () => undefined;
  readonly unlistedAt = () => new Set<string>();
  readonly unreachable = () => [];

  send(to: StoreId, channel: Channel, group: number, type: number, parts: readonly Uint8Array[]) {
    if (group === nodeGroup && !ownFrames.has(type)) return true;
    const peer = this.byStore.get(to);
    let length = pipeHeadBytes;
    for (const part of parts) length += part.length;
    const waiting = this.waitingBytes(to, channel);
    if (!peer || (waiting > 0 && waiting + length > waitingBytesMax[channel])) return false;
    peer.sentBytes[channel] += length;
    this.pipe?.send(
      pipeMessages.frame,
      { connection: peer.connection, channel, group, type },
      parts,
    );
    return true;
  }

  waitingBytes(to: StoreId, channel: Channel): number {
    const sent = this.byStore.get(to)?.sentBytes[channel] ?? 0;
    return Math.max(0, sent - constants.relayCreditBytes);
  }

  whenBelow(to: StoreId, channel: Channel, bytes: number, callback: () => void): void {
    if (this.waitingBytes(to, channel) <= bytes) this.effects.timers.soon(callback);
    else this.byStore.get(to)?.waiters.push({ channel, bytes, callback });
  }

  reject(from: StoreId, text: string): void {
    this.pipe?.sendJson(pipeMessages.reject, this.byStore.get(from)?.connection ?? 0, text);
  }

  /** Returns the connected peers. */
  peers(): readonly PeerState[] {
    return [...this.byStore.values()].map(({ identity, lastContactMs }) => {
      return { ...identity, connected: true, lastContactMs };
    });
  }

  private receive(
    kind: number,
    { connection, channel, group, type }: PipeHead,
    body: Buffer,
  ): void {
    const lastContactMs = this.effects.clock.monotonicMs();
    if (kind === pipeMessages.connected) {
      const identity = JSON.parse(body.toString()) as NodeIdentity;
      const sentBytes = byChannel(() => 0);
      const added = { connection, identity, lastContactMs, sentBytes, waiters: [] };
      this.byStore.set(identity.storeId, added);
      this.byNumber.set(connection, added);
      this.listener?.connected(identity);
      return;
    }
    const peer = this.byNumber.get(connection);
    if (!peer) return;
    const { storeId } = peer.identity;
    if (kind === pipeMessages.frame) {
      peer.lastContactMs = lastContactMs;
      this.listener?.frame(storeId, channel, group, type, body);
      return;
    }
    if (kind === pipeMessages.credit)
      peer.sentBytes[channel] -= JSON.parse(body.toString()) as number;
    else {
      this.byStore.delete(storeId);
      this.byNumber.delete(connection);
      this.listener?.disconnected(storeId, JSON.parse(body.toString()) as boolean);
    }
    for (const waiter of peer.waiters.splice(0))
      this.whenBelow(storeId, waiter.channel, waiter.bytes, waiter.callback);
  }
}
