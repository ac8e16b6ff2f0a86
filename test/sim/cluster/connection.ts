/**
 * A connection between two simulated nodes. Each direction of each channel has its own send queue:
 * frames are transmitted one at a time at the link's bandwidth, and arrive in order.
 */

import type { Channel } from "../../../src/engine/transport/transport.ts";
import type { VirtualTime } from "../clock.ts";
import type { SimTransport } from "./sim-transport.ts";

export interface Frame {
  readonly channel: Channel;
  readonly group: number;
  readonly type: number;
  readonly body: Buffer;
}

interface BelowWaiter {
  readonly bytes: number;
  readonly callback: () => void;
}

export class SendQueue {
  /** Frames held back while the link is cut. */
  held: Frame[] = [];
  /** When the last frame arrives. */
  arrivesUs = 0;
  private readonly time: VirtualTime;
  private readonly bytesPerUs: number;
  private readonly leaving: { readonly bytes: number; readonly atUs: number }[] = [];
  private leavingBytes = 0;
  private heldBytes = 0;
  private freeUs = 0;
  private waiters: BelowWaiter[] = [];

  constructor(time: VirtualTime, bytesPerUs: number) {
    this.time = time;
    this.bytesPerUs = bytesPerUs;
  }

  /** Transmits a frame. @returns µs until the transmission is complete */
  take(bytes: number): number {
    const { time } = this;
    this.freeUs = Math.max(this.freeUs, time.nowUs) + bytes / this.bytesPerUs;
    this.leaving.push({ bytes, atUs: this.freeUs });
    this.leavingBytes += bytes;
    return this.freeUs - time.nowUs;
  }

  hold(frame: Frame): void {
    this.held.push(frame);
    this.heldBytes += frame.body.length;
  }

  releaseHeld(): Frame[] {
    const frames = this.held;
    this.held = [];
    this.heldBytes = 0;
    return frames;
  }

  get waitingBytes(): number {
    const { leaving, time } = this;
    while (leaving[0] && leaving[0].atUs <= time.nowUs) {
      this.leavingBytes -= leaving[0].bytes;
      leaving.shift();
    }
    return this.leavingBytes + this.heldBytes;
  }

  whenBelow(bytes: number, callback: () => void): void {
    this.waiters.push({ bytes, callback });
    this.serve();
  }

  /** Schedules the callbacks of waiters whose threshold has been reached. */
  serve(): void {
    const { time } = this;
    const bytes = this.waitingBytes;
    this.waiters = this.waiters.filter((waiter) => {
      if (bytes > waiter.bytes) return true;
      time.after(0, waiter.callback);
      return false;
    });
    const next = this.leaving[0];
    if (this.waiters.length === 0 || !next) return;
    time.after(Math.max(1, next.atUs - time.nowUs), () => this.serve());
  }

  /** Wakes all waiters and drops held frames when the connection closes. */
  end(): void {
    for (const { callback } of this.waiters) this.time.after(0, callback);
    this.waiters = [];
    this.held = [];
  }
}

export class Connection {
  readonly ends: readonly [SimTransport, SimTransport];
  /** Whether each end has been notified of the connection. */
  readonly notified: [boolean, boolean] = [false, false];
  /** Frames that would arrive after this time are lost. */
  lostFromUs = Number.POSITIVE_INFINITY;
  /** By the side of the sender. */
  private readonly sendQueues = [
    new Map<Channel, SendQueue>(),
    new Map<Channel, SendQueue>(),
  ] as const;
  private readonly time: VirtualTime;
  private readonly bytesPerUs: number;

  constructor(ends: readonly [SimTransport, SimTransport], time: VirtualTime, bytesPerUs: number) {
    this.ends = ends;
    this.time = time;
    this.bytesPerUs = bytesPerUs;
  }

  sideOf(end: SimTransport): 0 | 1 {
    return this.ends[0] === end ? 0 : 1;
  }

  otherOf(end: SimTransport): SimTransport {
    return this.ends[0] === end ? this.ends[1] : this.ends[0];
  }

  sendQueue(from: SimTransport, channel: Channel): SendQueue {
    const sendQueues = this.sendQueues[this.sideOf(from)];
    let sendQueue = sendQueues.get(channel);
    if (!sendQueue) {
      sendQueue = new SendQueue(this.time, this.bytesPerUs);
      sendQueues.set(channel, sendQueue);
    }
    return sendQueue;
  }

  sendQueuesFrom(from: SimTransport): SendQueue[] {
    return [...this.sendQueues[this.sideOf(from)].values()];
  }
}
