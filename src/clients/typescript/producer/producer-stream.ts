/**
 * The low-level producer stream: it sends frames of creates and receives ack frames, with one
 * callback per frame and no Promises. It implements what makes creates safe: a run id per frame,
 * the window, and resending the same bytes for every frame that was unacknowledged when a stream
 * was lost.
 *
 * A frame is either waiting (for a stream, or after a retryable error) or unacknowledged on the
 * open stream. It is removed by its ack, by `forget`, by `close`, or when the server rejects this
 * client. If only some shards lack a leader, their tasks leave the window (`OpenTasks`).
 */

import {
  type CreateRun,
  encodeCreateRuns,
  encodeTaskFields,
  withUniqueFields,
} from "../../../common/api/protobuf/client-create-frame.ts";
import { readProducerEvent } from "../../../common/api/protobuf/client-events.ts";
import { encodeProducerHello } from "../../../common/api/protobuf/control-messages.ts";
import type { WireCluster, WireNode } from "../../../common/api/protobuf/events.ts";
import { producerService } from "../../../common/api/protobuf/services.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Clock, TimerHandle } from "../../../common/base/effects.ts";
import { homeShardOfKey } from "../../../common/base/task/home-shard.ts";
import {
  type BlockKeySource,
  blockKeyBytes,
  createBlockKeySource,
  shardOfTaskId,
  taskIdBytes,
  writeTaskId,
} from "../../../common/base/task/id.ts";
import { producerClosed, QuorumQError } from "../errors.ts";
import {
  type ConnectOptions,
  checkConnectOptions,
  type ResolvedConnectOptions,
  resolveConnect,
} from "../grpc/connect.ts";
import { GrpcSession } from "../grpc/session.ts";
import { assumedSizeLimits, sizeError, sizeLimitsOf } from "../grpc/size-limits.ts";
import { createGrpcOpener, type ServerEvent } from "../grpc/stream.ts";
import { backoffMs } from "../retry.ts";
import { createClientEffects } from "../system.ts";
import {
  checkFrameParts,
  type Failures,
  type FrameOutcome,
  frameError,
  OutboundFrame,
  type SentFrame,
  type StreamPart,
} from "./create-frame.ts";
import {
  type CheckedTask,
  type EncodedOptions,
  encodeOptions,
  type TaskOptions,
} from "./create-input.ts";
import { RenewedMap } from "./renewed-map.ts";
import { SharedMessages } from "./shared-messages.ts";
import type { ProducerStreamEvents, TaskStream } from "./task-stream.ts";

export type { FrameOutcome, SentFrame, StreamPart };

export interface ProducerStreamOptions extends ConnectOptions {
  /** The maximum number of unacknowledged frames, 1..1024. Defaults to 32. */
  readonly window?: number | undefined;
  readonly events?: ProducerStreamEvents | undefined;
}

export interface ProducerStream extends TaskStream {
  /** The number of unacknowledged frames. */
  readonly inFlight: number;
  /** Connects now, and not only for the first frame. */
  connect(): void;
  /** Like `send`, for 1..256 payloads with the same options. */
  sendBatch(
    options: EncodedOptions,
    payloads: readonly Uint8Array[],
    done: (outcome: FrameOutcome) => void,
  ): SentFrame;
}

/**
 * Creates a low-level producer stream. It connects when the first frame is sent.
 *
 * @example
 * const stream = createProducerStream({ endpoints: "127.0.0.1:9092" });
 * const options = stream.encodeOptions("mail", { priority: 5 });
 * stream.sendBatch(options, payloads, (outcome) => { if (outcome.kind === "acked") next(); });
 */
export function createProducerStream(given: ProducerStreamOptions): ProducerStream {
  const options = checkConnectOptions(given, "window", "events");
  return new RawProducerStream(resolveConnect(options), options, false);
}

/** Creates a stream whose connection and timers do not keep the process alive. */
export function openBackgroundStream(
  options: ConnectOptions,
  events: ProducerStreamEvents,
): ProducerStream {
  const { timers, ...others } = options.effects ?? createClientEffects();
  const after: typeof timers.after = (delayMs, callback) => {
    const timer = timers.after(delayMs, callback);
    timer.unref?.();
    return timer;
  };
  const effects = { ...others, timers: { after, soon: (run: () => void) => timers.soon(run) } };
  return new RawProducerStream(resolveConnect({ ...options, effects }), { events }, true);
}

/** Validates options and encodes them for gRPC. See `TaskStream.encodeOptions`. */
export function encodeGrpcOptions(
  queue: string,
  options: TaskOptions,
  known: ReadonlySet<string> | undefined,
  clock: Clock,
): EncodedOptions {
  return encodeOptions(queue, options, known, clock, encodeGrpcFields);
}

function encodeGrpcFields({ shared, fields, unique, delayMs }: CheckedTask): Uint8Array {
  const bytes = encodeTaskFields(shared, fields);
  return unique === null ? bytes : withUniqueFields(bytes, unique, delayMs);
}

class RawProducerStream implements ProducerStream {
  shardCount: number | undefined;
  private readonly connection: ResolvedConnectOptions;
  private readonly session: GrpcSession;
  private readonly window: number;
  private readonly blockKeys: BlockKeySource;
  /** Frames by their first sequence number, in send order. */
  private readonly frames = new RenewedMap<number, OutboundFrame>();
  private readonly messages = new SharedMessages((frames) => this.transmitShared(frames));
  /** The frames that are kept for a shard without a leader. They take no part of the window. */
  private readonly kept = new Set<OutboundFrame>();
  private isCombining = false;
  private bytesInFlight = 0;
  private nextSeq = 1;
  private limits = assumedSizeLimits;
  private cluster: WireCluster = {
    nodeId: "",
    shards: 1,
    nodes: [],
  };
  private shardsLed: readonly number[] = [];
  private rotation = 0;
  private retry: { readonly round: number; readonly timer: TimerHandle } | null = null;
  private isClosed = false;

  constructor(
    connection: ResolvedConnectOptions,
    options: Pick<ProducerStreamOptions, "window" | "events">,
    isBackground: boolean,
  ) {
    const { window = constants.clientWindowFrames, events } = options;
    this.connection = connection;
    this.window = Math.min(Math.max(window, 1), 1024);
    this.blockKeys = createBlockKeySource(connection.effects.random);

    const hello = (token: string) => encodeProducerHello({ token, followLeader: true });
    const open = createGrpcOpener(
      producerService.Stream.path,
      readProducerEvent,
      connection.tls,
      isBackground,
    );
    this.session = new GrpcSession(
      { ...connection, open, hello },
      {
        opened: (cluster) => {
          this.opened(cluster);
          events?.opened?.(cluster);
        },
        cluster: (nodes) => {
          this.learn(nodes);
          events?.cluster?.(nodes);
        },
        event: (event) => this.receive(event),
        lost: (error) => {
          this.lost();
          events?.lost?.(error);
        },
        outage: (error) => events?.outage?.(error),
        refused: (error) => {
          this.failAll(error);
          events?.rejected?.(error);
        },
      },
    );
  }

  get hasCapacity(): boolean {
    const slots = this.frames.size - this.messages.piggybacked - this.kept.size;
    return slots < this.window && this.bytesInFlight < constants.clientWindowBytes;
  }

  get inFlight(): number {
    return this.frames.size;
  }

  get lastError(): string {
    return this.session.lastError;
  }

  connect(): void {
    this.session.connect();
  }

  encodeOptions(queue: string, given: TaskOptions, known?: ReadonlySet<string>): EncodedOptions {
    const { clock } = this.connection.effects;
    return encodeGrpcOptions(queue, given, known, clock);
  }

  send(parts: readonly StreamPart[], done: (outcome: FrameOutcome) => void): SentFrame {
    if (this.isClosed) throw producerClosed();
    if (!this.hasCapacity) throw new QuorumQError("overloaded", "the window of frames is full");
    const blockKey = checkFrameParts(parts)
      ? (parts[0]?.options.blockKey ?? this.nextBlockKey())
      : null;
    const frame = new OutboundFrame(parts, this.nextSeq, blockKey, done, this.drop);
    // No node accepts it, so there is no need to wait for a connection.
    if (frame.payloadBytes > constants.payloadBytesMax) {
      const bytesMax = this.cluster.maxPayloadBytes ?? constants.payloadBytesMax;
      throw sizeError("payload", frame.payloadBytes, bytesMax);
    }
    this.nextSeq += frame.count;
    this.frames.set(frame.seq, frame);
    this.bytesInFlight += frame.payloadBytes;
    if (!this.session.isOpen) this.session.connect();
    else if (this.isCombining && blockKey !== null && !frame.isUnique) {
      frame.runId = this.runId(frame, blockKey);
      this.messages.add(frame, shardOfTaskId(frame.runId, 0, this.shardCount ?? 1));
    } else {
      this.messages.flush();
      this.transmit(frame);
    }
    return frame;
  }

  combine(sendFrames: () => void): void {
    this.isCombining = true;
    try {
      sendFrames();
    } finally {
      this.isCombining = false;
      this.messages.flush();
    }
  }

  sendBatch(
    options: EncodedOptions,
    payloads: readonly Uint8Array[],
    done: (outcome: FrameOutcome) => void,
  ): SentFrame {
    const { fields } = options;
    return this.send([{ options, fields, payloads, from: 0, count: payloads.length }], done);
  }

  restart(reason: QuorumQError): void {
    this.session.move(reason);
  }

  close(): Promise<void> {
    this.isClosed = true;
    this.stopRetryTimer();
    this.frames.clear();
    this.kept.clear();
    this.bytesInFlight = 0;
    return new Promise((resolve) => {
      this.session.close(resolve);
    });
  }

  private readonly drop = (frame: OutboundFrame): void => {
    if (this.frames.get(frame.seq) !== frame) return;
    this.frames.delete(frame.seq);
    if (!this.kept.delete(frame)) this.leaveWindow(frame);
  };

  private leaveWindow(frame: OutboundFrame): void {
    this.messages.release(frame);
    this.bytesInFlight -= frame.payloadBytes;
  }

  private nextBlockKey(): Uint8Array {
    const key = new Uint8Array(blockKeyBytes);
    this.blockKeys.next(this.connection.effects.clock.wallMs(), key, 0);
    return key;
  }

  private opened(cluster: WireCluster): void {
    this.cluster = cluster;
    this.shardCount = Math.max(cluster.shards, 1);
    this.limits = sizeLimitsOf(cluster);
    this.learn(cluster.nodes);
    for (const frame of this.frames.values()) this.transmit(frame);
  }

  private learn(nodes: readonly WireNode[]): void {
    const node = nodes.find((candidate) => candidate.id === this.cluster.nodeId);
    this.shardsLed = node?.shardsLed ?? [];
  }

  private transmit(frame: OutboundFrame): void {
    this.messages.release(frame);
    if (frame.blockKey !== null) frame.runId ??= this.runId(frame, frame.blockKey);
    const buffer = frame.encode();
    const nowMs = this.connection.effects.clock.monotonicMs();
    const error =
      buffer.length > this.limits.messageBytes
        ? sizeError("payload", frame.payloadBytes, this.limits.payloadBytes)
        : frameError(frame, nowMs);
    if (error) {
      this.drop(frame);
      this.connection.effects.timers.soon(() => frame.done({ kind: "failed", error }));
      return;
    }
    frame.markSent(nowMs);
    this.session.write(buffer);
  }

  /** Sends frames with run ids. Returns false if each is sent as a message of its own. */
  private transmitShared(frames: readonly OutboundFrame[]): boolean {
    const buffer = frames.length > 1 ? encodeCreateRuns(frames as readonly CreateRun[]) : null;
    if (buffer === null || buffer.length > this.limits.messageBytes) {
      for (const frame of frames) this.transmit(frame);
      return false;
    }
    const nowMs = this.connection.effects.clock.monotonicMs();
    for (const frame of frames) frame.markSent(nowMs);
    this.session.write(buffer);
    return true;
  }

  /**
   * Builds the id of a block's first task, which selects the shard. Tasks with a `key` go to the
   * key's home shard, where its limits are cheapest to enforce. Other tasks go to a shard that the
   * connected node leads, which saves a hop, or else to any that has a leader.
   */
  private runId({ parts }: OutboundFrame, blockKey: Uint8Array): Uint8Array {
    const key = parts[0]?.options.key ?? "";
    // Another process must derive the same id. The unique key, not the id, selects such a task's shard.
    const shards = parts[0]?.options.blockKey ? 1 : (this.shardCount ?? 1);
    const shardsLed = this.shardsLed.length > 0 ? this.shardsLed : this.session.ledShards;
    const rotation = this.rotation++;
    const next = shardsLed.length > 0 ? shardsLed[rotation % shardsLed.length] : rotation % shards;
    const shard = key === "" ? (next ?? 0) % shards : homeShardOfKey(key, shards);
    const id = new Uint8Array(taskIdBytes);
    writeTaskId(blockKey, 0, shard, shards, id);
    return id;
  }

  private receive(event: ServerEvent): void {
    if (event.kind !== "create_acks") return;
    const alone = this.frames.get(event.firstSeq);
    const frames = this.messages.take(event.firstSeq) ?? (alone ? [alone] : []);
    let count = 0;
    for (const frame of frames) count += frame.count;
    // If this throws, the frames are still unacknowledged and are resent on the next stream.
    const failures = event.areAllOk || event.count !== count ? null : event.decode().failures;
    if (event.areAllOk && event.count === count) this.session.markHealthy();
    let first = 0;
    let moveFor: QuorumQError | null = null;
    for (const frame of frames) {
      const from = first;
      first += frame.count;
      if (this.frames.get(frame.seq) !== frame) continue;
      if (event.count !== count) {
        const text = `${event.count} acks for a frame of ${count} tasks`;
        this.finish(frame, { kind: "failed", error: new QuorumQError("internal", text) });
        continue;
      }
      const own = failures?.slice(from, first);
      const acked = { kind: "acked", acks: event, first: from, isResent: frame.sends > 1 } as const;
      moveFor = this.acknowledge(frame, own, acked) ?? moveFor;
    }
    if (moveFor !== null) this.session.moveIfUseful(moveFor);
    else if (this.frames.size === 0) this.session.moveHome();
  }

  /** @returns the reason to try another node, or null */
  private acknowledge(
    frame: OutboundFrame,
    failures: Failures | undefined,
    acked: Extract<FrameOutcome, { kind: "acked" }>,
  ): QuorumQError | null {
    const servesOthers = (this.shardCount ?? 1) > 1 && this.session.ledShards.length > 0;
    const open = failures ? frame.openTasks(failures, servesOthers) : null;
    frame.markAcked(failures);
    const { refusal, refusals = 0 } = frame;
    if (refusal === null) {
      this.finish(frame, acked);
      return null;
    }
    if (open?.isKept === false) {
      // Its open tasks had no effect, whatever the others had.
      frame.isUncertain = false;
      this.finish(frame, { ...acked, open });
      const isDue = (refusals + 1) % constants.clientNoLeaderAttempts === 0;
      return isDue && refusal.code !== "rate_limited" ? refusal : null;
    }
    if (open) {
      if (!this.kept.has(frame)) this.leaveWindow(frame);
      this.kept.add(frame);
      frame.done({ ...acked, open });
    }
    if (!frame.mustMove || refusal.code === "no_leader") this.retryLater(frame);
    return frame.mustMove ? refusal : null;
  }

  /** Resends the frames that got a retryable error, after the shortest of their backoffs. */
  private retryLater({ failures }: OutboundFrame): void {
    const round = failures - 1;
    if (this.retry !== null && this.retry.round <= round) return;
    const { timers, random } = this.connection.effects;
    this.stopRetryTimer();
    const timer = timers.after(backoffMs(round, random), () => {
      this.retry = null;
      for (const frame of this.frames.values()) if (frame.refusal !== null) this.transmit(frame);
    });
    this.retry = { round, timer };
  }

  private lost(): void {
    this.shardCount = undefined;
    this.stopRetryTimer();
    this.messages.clear();
    for (const frame of this.frames.values()) {
      frame.failures = 0;
      if (frame.isUnacked) frame.isUncertain = true;
      frame.unansweredSinceMs = Number.POSITIVE_INFINITY;
    }
  }

  private stopRetryTimer(): void {
    this.retry?.timer.cancel();
    this.retry = null;
  }

  private finish(frame: OutboundFrame, outcome: FrameOutcome): void {
    this.drop(frame);
    frame.done(outcome);
  }

  private failAll(error: QuorumQError): void {
    this.stopRetryTimer();
    for (const frame of [...this.frames.values()]) this.finish(frame, { kind: "refused", error });
  }
}
