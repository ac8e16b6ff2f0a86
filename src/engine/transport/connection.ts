/**
 * One TCP connection between two nodes. Frames flow from the dialer to the acceptor; only pongs
 * flow the other way.
 *
 *   dialing ── connected ──► handshaking ── authenticated ──► open ── end ──► ending ──► closed
 *                                ▲                                                          ▲
 *   accepted ────────────────────┘           rejected, reset or timed out: from any state ──┘
 *
 * Frames sent in one event-loop iteration, or during the previous write, share one write.
 */
import { unreachable } from "../../common/base/assert.ts";
import { constants, KiB } from "../../common/base/constants/index.ts";
import type { Clock, Effects, TimerHandle, Timers } from "../../common/base/effects.ts";
import { FrameBatch, FrameDecoder, type FrameError } from "./frame.ts";
import {
  type Handshake,
  type HandshakeMessage,
  type HandshakeStep,
  transportFrames,
} from "./handshake.ts";
import type { PeerSocket, SocketEvents } from "./sockets.ts";
import {
  type Channel,
  frameBodyBytesMax,
  frameTypeMax,
  type NodeIdentity,
  nodeGroup,
  type RejectionReason,
} from "./transport.ts";

export type ConnectionState =
  | { readonly kind: "dialing" | "handshaking" | "open" }
  /** Everything has been written; waiting for the peer to close its side. */
  | { readonly kind: "ending"; readonly done: () => void }
  | { readonly kind: "closed" };

export type CloseCause =
  /** The socket closed. `reset` is false for a timeout. */
  | { readonly kind: "lost"; readonly reset: boolean; readonly text: string }
  | { readonly kind: "rejected"; readonly reason: RejectionReason; readonly text: string };

export interface HandshakeResult {
  readonly peer: NodeIdentity;
  readonly channel: Channel;
  /** The cluster id that this side sent in the handshake. */
  readonly clusterId: string;
}

/** Events of a connection. None is emitted after `closed` or a call of `close`. */
export interface PeerConnectionEvents {
  opened(connection: PeerConnection, opened: HandshakeResult): void;
  /** An application frame, or a change of the peer's cluster id (`transportFrames.cluster`). */
  frame(connection: PeerConnection, group: number, type: number, body: Buffer): void;
  closed(connection: PeerConnection, cause: CloseCause): void;
}

interface Waiter {
  readonly bytes: number;
  readonly callback: () => void;
}

/** If the kernel accepts a write of this many bytes, the peer must be reading. */
const progressBytes = 64 * KiB;

export type ConnectionDeps = Pick<Effects, "clock" | "timers">;

export class PeerConnection implements SocketEvents {
  readonly isOutbound: boolean;
  /** When bytes were last received, monotonic ms. */
  lastReceivedMs = 0;
  readonly delay = new PingDelay();
  private state: ConnectionState;
  private readonly clock: Clock;
  private readonly timers: Timers;
  private readonly events: PeerConnectionEvents;
  private readonly handshake: Handshake;
  private readonly socket: PeerSocket;
  private readonly decoder: FrameDecoder;
  private readonly batch = new FrameBatch();
  private readonly deadline: TimerHandle;
  private waiters: Waiter[] = [];
  /** Bytes passed to the socket that the kernel has not accepted yet. */
  private writingBytes = 0;
  private isFlushDue = false;
  /** Whether any bytes of the handshake have arrived. */
  private hasReceivedHello = false;
  /** Whether pings may queue after large frames, so write progress also counts as liveness. */
  private carriesLargeFrames = false;
  /**
   * Ticks since bytes were last received. Counting ticks instead of time keeps a paused process
   * from blaming its peers.
   */
  private idleTicks = 0;

  /** @param source - an accepted socket, or a function that dials one */
  constructor(
    deps: ConnectionDeps,
    handshake: Handshake,
    events: PeerConnectionEvents,
    source:
      | { readonly accepted: PeerSocket }
      | { readonly dial: (events: SocketEvents) => PeerSocket },
  ) {
    this.clock = deps.clock;
    this.timers = deps.timers;
    this.handshake = handshake;
    this.events = events;
    this.isOutbound = "dial" in source;
    this.decoder = new FrameDecoder(constants.handshakeBytes, (group, type, body) =>
      this.receive(group, type, body),
    );
    this.state = { kind: "dialing" };
    this.socket = "dial" in source ? source.dial(this) : source.accepted;
    this.deadline = deps.timers.after(
      this.isOutbound ? constants.dialMs : constants.handshakeMs,
      () => this.terminate({ kind: "lost", reset: false, text: "handshake timed out" }),
    );
    if (!this.isOutbound) this.connected();
  }

  get remote(): string {
    return this.socket.remote;
  }

  get isOpen(): boolean {
    return this.state.kind === "open";
  }

  /** Bytes of sent frames that the kernel has not accepted yet. */
  get waitingBytes(): number {
    return this.batch.bytes + this.writingBytes;
  }

  /** Queues a frame. The connection must be open. */
  send(group: number, type: number, parts: readonly Uint8Array[]): void {
    this.batch.add(group, type, parts);
    if (this.isFlushDue || this.writingBytes > 0) return;
    this.isFlushDue = true;
    this.timers.soon(() => {
      this.isFlushDue = false;
      this.flush();
    });
  }

  whenBelow(bytes: number, callback: () => void): void {
    this.waiters.push({ bytes, callback });
    this.timers.soon(() => this.wake());
  }

  /**
   * Sends a ping and checks the idle timeout. Call four times per timeout period.
   * @param idleTicksMax - the connection is closed after this many ticks without receiving a byte
   */
  tick(idleTicksMax: number): void {
    if (this.state.kind !== "open") return;
    if (++this.idleTicks > idleTicksMax) {
      this.terminate({ kind: "lost", reset: false, text: "idle timeout" });
    } else if (this.isOutbound) {
      this.delay.onPing(this.clock.monotonicMs());
      this.send(nodeGroup, transportFrames.ping, []);
    }
  }

  /** Stops reading from the socket until `resume`. */
  pause(): void {
    this.socket.pause();
  }

  resume(): void {
    this.idleTicks = 0;
    this.socket.resume();
  }

  /** Destroys the connection without a `closed` event. */
  close(): void {
    this.setState({ kind: "closed" });
  }

  /**
   * Flushes and closes gracefully. Calls `done`, and no other event, once the peer has read all.
   */
  end(done: () => void): void {
    while (this.batch.bytes > 0) this.write();
    this.socket.end();
    this.setState({ kind: "ending", done });
  }

  connected(): void {
    if (this.state.kind !== "dialing") return;
    this.setState({ kind: "handshaking" });
    if (this.handshake.opening !== null) this.sendHandshake(this.handshake.opening);
  }

  data(chunk: Buffer): void {
    this.idleTicks = 0;
    this.lastReceivedMs = this.clock.monotonicMs();
    const error = this.decoder.push(chunk);
    if (error !== null) this.fail(error);
  }

  written(): void {
    if (this.carriesLargeFrames && this.writingBytes >= progressBytes) this.idleTicks = 0;
    this.writingBytes = 0;
    this.flush();
    this.wake();
  }

  closed(reset: boolean, text: string, isTlsError = false): void {
    if (isTlsError) this.reject("certificate", text);
    else this.terminate({ kind: "lost", reset, text });
  }

  private setState(next: ConnectionState): void {
    if (this.state.kind === "closed") return;
    this.state = next;
    if (next.kind === "open") {
      this.deadline.cancel();
      this.decoder.bodyBytesMax = this.isOutbound ? 0 : frameBodyBytesMax;
    } else if (next.kind === "closed") {
      this.deadline.cancel();
      this.socket.destroy();
      for (const { callback } of this.waiters.splice(0)) this.timers.soon(callback);
    }
  }

  private terminate(cause: CloseCause): void {
    const previous = this.state;
    if (previous.kind === "closed") return;
    this.setState({ kind: "closed" });
    if (previous.kind === "ending") previous.done();
    else this.events.closed(this, cause);
  }

  private reject(reason: RejectionReason, text: string): void {
    this.terminate({ kind: "rejected", reason, text });
  }

  private fail(error: FrameError): void {
    // Before the first message, the other side may be anything, such as a browser or port scanner.
    const isFirst = this.state.kind === "handshaking" && !this.isOutbound && !this.hasReceivedHello;
    this.reject(isFirst ? "magic" : "protocol", `a frame with an invalid ${error}`);
  }

  /** Returns false to stop decoding. */
  private receive(group: number, type: number, body: Buffer): boolean {
    if (this.state.kind === "handshaking") this.onHandshakeFrame(group, type, body);
    else if (this.state.kind === "open") this.onFrame(group, type, body);
    return this.state.kind !== "closed";
  }

  private onHandshakeFrame(group: number, type: number, body: Buffer): void {
    if (group !== nodeGroup) {
      this.reject(this.hasReceivedHello ? "protocol" : "magic", `a frame of group ${group}`);
      return;
    }
    const step = this.handshake.receive(type, body);
    this.hasReceivedHello = true;
    switch (step.kind) {
      case "reply":
        this.sendHandshake(step.message);
        return;
      case "done":
        this.open(step);
        return;
      case "rejected":
        this.reject(step.reason, "rejected by the peer");
        return;
      case "reject":
        if (step.message !== null) this.sendHandshake(step.message);
        this.reject(step.reason, "rejected by this node");
        return;
      default:
        unreachable(step);
    }
  }

  private open(step: HandshakeStep & { readonly kind: "done" }): void {
    if (step.message !== null) this.sendHandshake(step.message);
    this.carriesLargeFrames = step.channel !== "control";
    this.setState({ kind: "open" });
    this.events.opened(this, step);
  }

  private onFrame(group: number, type: number, body: Buffer): void {
    if (this.isOutbound) {
      if (group !== nodeGroup || type !== transportFrames.pong)
        this.reject("protocol", `type ${type}`);
      else this.delay.onPong(this.clock.monotonicMs());
    } else if (type <= frameTypeMax || (group === nodeGroup && type === transportFrames.cluster)) {
      this.events.frame(this, group, type, body);
    } else if (group === nodeGroup && type === transportFrames.ping) {
      this.send(nodeGroup, transportFrames.pong, []);
    } else {
      this.reject("protocol", `a frame of type ${type}`);
    }
  }

  /** Writes a handshake message immediately, because the connection may close right after it. */
  private sendHandshake(message: HandshakeMessage): void {
    this.batch.add(nodeGroup, message.type, [message.body]);
    this.flush();
  }

  private flush(): void {
    if (this.batch.bytes === 0 || this.writingBytes > 0) return;
    if (this.state.kind !== "closed") this.write();
  }

  private write(): void {
    const previous = this.batch.bytes;
    const chunks = this.batch.take(constants.peerWriteBytes);
    this.writingBytes += previous - this.batch.bytes;
    this.socket.write(chunks);
  }

  private wake(): void {
    const waiting = this.waitingBytes;
    const due = this.waiters.filter((waiter) => waiter.bytes >= waiting);
    if (due.length === 0) return;
    this.waiters = this.waiters.filter((waiter) => waiter.bytes < waiting);
    for (const { callback } of due) callback();
  }
}

/**
 * Measures by how much ping round trips exceed the best recent one. A constant network latency does
 * not count; a CPU-starved process or a congested link shows up as varying delay.
 */

/** The weight of a sample in the moving average. At two pings per second it spans eight seconds. */
const weight = 1 / 16;
/**
 * The best round trip grows by this factor per sample, so it adapts to a longer route in minutes.
 */
const decay = 1.002;

export class PingDelay {
  /** Pings without a pong. Pongs arrive in the order of their pings. */
  private outstanding = 0;
  /** The ping that is being timed, and the number of pongs that precede its own. */
  private sample: { readonly sentMs: number; preceding: number } | null = null;
  private bestMs = Number.POSITIVE_INFINITY;
  /** The average delay, ms; null before the first pong. */
  meanMs: number | null = null;
  /** When the last ping that was timed to its pong was sent, monotonic ms; 0 before that. */
  answeredMs = 0;

  /** Times a ping, unless an earlier one is still being timed. */
  onPing(nowMs: number): void {
    this.sample ??= { sentMs: nowMs, preceding: this.outstanding };
    this.outstanding++;
  }

  onPong(nowMs: number): void {
    const { sample } = this;
    this.outstanding = Math.max(0, this.outstanding - 1);
    if (sample === null || sample.preceding-- > 0) return;
    this.sample = null;
    this.answeredMs = sample.sentMs;
    const tookMs = nowMs - sample.sentMs;
    this.bestMs = Math.min(this.bestMs * decay, tookMs);
    const delayMs = tookMs - this.bestMs;
    this.meanMs = this.meanMs === null ? delayMs : this.meanMs + (delayMs - this.meanMs) * weight;
  }
}
