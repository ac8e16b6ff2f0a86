/**
 * The pipe between the primary and a shard process (relay.ts).
 *
 * A message has the format of a frame (engine/transport/frame.ts). Its body starts with the u32
 * number of a connection to a peer, a u8 channel and a u8 frame type. A peer that reconnects gets a
 * new number, so nothing that was meant for the old connection reaches the new one.
 */
import type { Duplex } from "node:stream";
import { assert } from "../../../common/base/assert.ts";
import { oncePerIteration, type Timers } from "../../../common/base/effects.ts";
import { FrameBatch, FrameDecoder } from "../../../engine/transport/frame.ts";
import {
  type Channel,
  channels,
  frameBodyBytesMax,
  nodeGroup,
} from "../../../engine/transport/transport.ts";

/** The file descriptor of the pipe in a shard process. */
export const pipeDescriptor = 4;
/** The kinds of message. All but `frame` carry JSON: the identity, `reset`, bytes, or a text. */
export const pipeMessages = {
  frame: 0,
  connected: 1,
  disconnected: 2,
  credit: 3,
  reject: 4,
} as const;
export const pipeHeadBytes = 6;

export interface PipeHead {
  readonly connection: number;
  readonly channel: Channel;
  readonly group: number;
  readonly type: number;
}

type Receiver = (kind: number, head: PipeHead, body: Buffer) => void;

/** One end of a pipe. The messages of one event-loop iteration share a write. */
export class Pipe {
  private readonly stream: Duplex;
  private readonly batch = new FrameBatch();
  private readonly schedule: () => void;

  constructor(stream: Duplex, timers: Timers, receive: Receiver) {
    this.stream = stream;
    this.schedule = oncePerIteration(timers, () => this.flush());
    const decoder = new FrameDecoder(frameBodyBytesMax, (group, kind, body) => {
      const [channel, type] = [channels[body.readUInt8(4)] as Channel, body.readUInt8(5)];
      const head = { connection: body.readUInt32BE(0), channel, group, type };
      receive(kind, head, body.subarray(pipeHeadBytes));
      return true;
    });
    stream.on("data", (chunk: Buffer) => assert(decoder.push(chunk) === null, "an intact pipe"));
    // The other process has died, so this one is about to exit.
    stream.on("error", () => undefined);
  }

  get waitingBytes(): number {
    return this.batch.bytes + this.stream.writableLength;
  }

  send(kind: number, head: PipeHead, parts: readonly Uint8Array[]): void {
    const bytes = Buffer.allocUnsafe(pipeHeadBytes);
    bytes.writeUInt32BE(head.connection);
    bytes[4] = channels.indexOf(head.channel);
    bytes[5] = head.type;
    this.batch.add(head.group, kind, [bytes, ...parts]);
    this.schedule();
  }

  sendJson(kind: number, connection: number, value: unknown, channel: Channel = "control"): void {
    const head = { connection, channel, group: nodeGroup, type: 0 };
    this.send(kind, head, [Buffer.from(JSON.stringify(value))]);
  }

  private flush(): void {
    this.stream.cork();
    for (const chunk of this.batch.take(Number.POSITIVE_INFINITY)) this.stream.write(chunk);
    this.stream.uncork();
  }
}

export function byChannel<T>(create: () => T): Record<Channel, T> {
  return { control: create(), append: create(), bulk: create() };
}
