/**
 * Sends a client's frames over gRPC if it can, and over HTTP otherwise. A frame stays with the
 * transport that first took it, because only that one can resend it without a duplicate.
 *
 * | route   | frames              | next route                                                  |
 * | waiting | wait in the producer | grpc (connected), http (no gRPC port, or a 3 s outage)      |
 * | grpc    | gRPC                 | waiting (connection lost), http (rejected)                  |
 * | http    | HTTP                 | grpc (connected; gRPC is tried again with a backoff)        |
 *
 * Nothing here keeps the process alive. The producer's timer does, while a call is in progress.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { ClusterConnection } from "../connection.ts";
import type { QuorumQError } from "../errors.ts";
import type { ConnectOptions } from "../grpc/connect.ts";
import { backoffMs } from "../retry.ts";
import type { FrameOutcome, StreamPart } from "./create-frame.ts";
import type { TaskOptions } from "./create-input.ts";
import { fitsHttp, HttpTaskStream } from "./http-stream.ts";
import { encodeGrpcOptions, openBackgroundStream, type ProducerStream } from "./producer-stream.ts";
import type { TaskStream, TaskStreamEvents } from "./task-stream.ts";

export class AutoTaskStream implements TaskStream {
  private readonly connection: ClusterConnection;
  private readonly events: TaskStreamEvents;
  private readonly http: HttpTaskStream;
  private readonly isGrpcOnly: boolean;
  private grpc: ProducerStream | null = null;
  private route: "waiting" | "grpc" | "http" = "waiting";
  private hasUsedGrpc = false;
  /** When gRPC may be tried again, in monotonic ms; infinite during an attempt. */
  private nextTryMs = Number.NEGATIVE_INFINITY;
  private tries = 0;
  /** Why the search has failed, and when the application is notified. Null if a node has responded. */
  private outage: { readonly error: QuorumQError; readonly reportMs: number } | null = null;
  private isClosed = false;

  constructor(connection: ClusterConnection, events: TaskStreamEvents) {
    const { transport, grpc } = connection.settings;
    this.connection = connection;
    this.events = events;
    this.http = new HttpTaskStream(connection.http);
    this.isGrpcOnly = transport === "grpc" || grpc !== undefined;
  }

  get hasCapacity(): boolean {
    return this.route === "http"
      ? this.http.hasCapacity
      : this.route === "grpc" && !!this.grpc?.hasCapacity;
  }

  get shardCount(): number | undefined {
    return this.grpc?.shardCount;
  }

  get lastError(): string {
    return this.outage?.error.message ?? this.grpc?.lastError ?? "";
  }

  encodeOptions(queue: string, options: TaskOptions, known?: ReadonlySet<string>) {
    return encodeGrpcOptions(queue, options, known, this.connection.effects.clock);
  }

  send(parts: readonly StreamPart[], done: (outcome: FrameOutcome) => void) {
    const isForGrpc = this.route === "grpc" || (this.hasUsedGrpc && !fitsHttp(parts));
    return (isForGrpc && this.grpc !== null ? this.grpc : this.http).send(parts, done);
  }

  combine(sendFrames: () => void): void {
    if (this.route !== "grpc") this.tryGrpc();
    (this.grpc ?? this.http).combine(sendFrames);
  }

  restart(reason: QuorumQError): void {
    this.grpc?.restart(reason);
  }

  async close(): Promise<void> {
    this.isClosed = true;
    const keepAlive = this.connection.effects.timers.after(constants.timerMsMax, () => undefined);
    await Promise.all([this.http.close(), this.grpc?.close()]);
    keepAlive.cancel();
  }

  private tryGrpc(): void {
    if (this.isClosed || this.connection.effects.clock.monotonicMs() < this.nextTryMs) return;
    this.nextTryMs = Number.POSITIVE_INFINITY;
    if (this.grpc !== null) {
      this.grpc.connect();
      return;
    }
    this.connection.findGrpc().then(
      (options) => {
        this.outage = null;
        if (options === null) this.fallBack();
        else if (!this.isClosed) this.open(options);
      },
      (error: QuorumQError) => this.searchAgain(error),
    );
  }

  /** Uses HTTP, and lets a later call try gRPC again. */
  private fallBack(): void {
    const waitMs = Math.min(constants.clientReachMs * 2 ** this.tries++, constants.clientMembersMs);
    this.nextTryMs = this.connection.effects.clock.monotonicMs() + waitMs;
    this.switchTo("http");
  }

  /** No node has responded, so it is still unknown which transport is available. */
  private searchAgain(error: QuorumQError): void {
    const { clock, timers, random } = this.connection.effects;
    const nowMs = clock.monotonicMs();
    let reportMs = this.outage?.reportMs ?? nowMs + constants.clientOutageReportMs;
    if (nowMs >= reportMs) {
      reportMs = nowMs + constants.clientOutageReportMsMax;
      this.events.outage(error);
    }
    this.outage = { error, reportMs };
    const timer = timers.after(backoffMs(Math.min(this.tries++, 3), random), () => {
      this.nextTryMs = Number.NEGATIVE_INFINITY;
      this.events.wake();
    });
    timer.unref?.();
  }

  private open(options: ConnectOptions): void {
    const { events, isGrpcOnly } = this;
    this.grpc = openBackgroundStream(options, {
      opened: (cluster) => {
        this.hasUsedGrpc = true;
        this.tries = 0;
        this.switchTo("grpc");
        events.opened(cluster);
      },
      cluster: events.cluster,
      lost: (error) => {
        if (!isGrpcOnly && this.route === "grpc") this.route = "waiting";
        events.lost(error);
      },
      outage: (error) => {
        // A stream that is open but makes no progress keeps its frames.
        if (!isGrpcOnly && this.route === "waiting") this.switchTo("http");
        events.outage(error);
      },
      // HTTP then reports why to each call.
      rejected: () => isGrpcOnly || this.fallBack(),
    });
    if (isGrpcOnly) this.switchTo("grpc");
    else this.grpc.connect();
  }

  private switchTo(route: "grpc" | "http"): void {
    this.route = route;
    this.events.wake();
  }
}
