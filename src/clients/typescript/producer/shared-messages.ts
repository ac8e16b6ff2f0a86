/**
 * Sends several frames in one message, as runs (`starts_run`). Tasks of different keys, queues or
 * priorities cannot share a frame, and a message costs ten times as much as a task.
 *
 * Only the first attempt is shared. Each frame keeps its own run id, outcome and retries, and is
 * resent alone, which any server accepts. A message has frames of one shard, so that its ack does
 * not wait for another shard.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { OutboundFrame } from "./create-frame.ts";
import { RenewedMap } from "./renewed-map.ts";

class Message {
  readonly frames: OutboundFrame[] = [];
  tasks = 0;
  bytes = 0;

  fits({ count, payloadBytes }: OutboundFrame): boolean {
    return (
      this.tasks + count <= constants.blockTasks &&
      this.bytes + payloadBytes <= constants.clientFrameBytes
    );
  }
}

export class SharedMessages {
  /** The number of frames that joined the message of another one, and so take no window slot. */
  piggybacked = 0;
  /** The messages that are being filled, by shard. */
  private open = new Map<number, Message>();
  /** The frames of unacknowledged messages, by their first sequence number. */
  private readonly sent = new RenewedMap<number, readonly OutboundFrame[]>();
  private readonly transmit: (frames: readonly OutboundFrame[]) => boolean;

  /** @param transmit - sends frames, and returns whether it used one message for several */
  constructor(transmit: (frames: readonly OutboundFrame[]) => boolean) {
    this.transmit = transmit;
  }

  /** Adds a frame to its shard's message, which is sent when it is full, or by `flush`. */
  add(frame: OutboundFrame, shard: number): void {
    let message = this.open.get(shard);
    if (message?.fits(frame)) {
      frame.isPiggybacked = true;
      this.piggybacked++;
    } else {
      if (message) this.send(message);
      message = new Message();
      this.open.set(shard, message);
    }
    message.frames.push(frame);
    message.tasks += frame.count;
    message.bytes += frame.payloadBytes;
  }

  flush(): void {
    if (this.open.size === 0) return;
    const { open } = this;
    this.open = new Map();
    for (const message of open.values()) this.send(message);
  }

  private send({ frames }: Message): void {
    if (this.transmit(frames)) this.sent.set((frames[0] as OutboundFrame).seq, frames);
  }

  /** Removes and returns the frames of the message that starts with `seq`, if it is shared. */
  take(seq: number): readonly OutboundFrame[] | undefined {
    const frames = this.sent.get(seq);
    if (frames) this.sent.delete(seq);
    return frames;
  }

  /** Records that a frame has ended, or is sent alone from now on. */
  release(frame: OutboundFrame): void {
    if (frame.isPiggybacked) this.piggybacked--;
    frame.isPiggybacked = false;
  }

  /** Forgets the messages of a lost stream. */
  clear(): void {
    this.sent.clear();
  }
}
