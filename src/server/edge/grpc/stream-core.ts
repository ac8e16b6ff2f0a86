/**
 * The lifecycle and flow control that producer and worker streams share.
 *
 *   greeting ──Hello──► open ──end(status)──► closing ──all responses written──► closed
 *       └──────────────────────────────────────┘          (or the client disconnects, at any time)
 */

import type { ServerDuplexStream } from "@grpc/grpc-js";
import {
  encodeCluster,
  encodeServerError,
  type StreamName,
} from "../../../common/api/protobuf/control-messages.ts";
import type { WireCluster, WireNode } from "../../../common/api/protobuf/events.ts";
import type { EdgeLogs } from "../../../common/api/throttled-log.ts";
import {
  failedPreconditionName,
  grpcErrorText,
  serverErrorName,
  toQueueError,
} from "../../../common/api/wire-errors.ts";
import { InvariantError } from "../../../common/base/assert.ts";
import { DecodeError } from "../../../common/base/bytes.ts";
import type { ClientRateLimiter } from "../../../common/base/client-rate-limiter.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import type { Authenticator, Identity } from "../../auth/authenticator.ts";
import { type WorkerOrigin, workerOriginOf } from "../../router/admin/lease-holders.ts";
import type { Grant, Router } from "../../router/router.ts";
import type { TenantShares } from "../../router/tenant-shares.ts";
import type { CallAdapter } from "./call-adapter.ts";
import type { CallFlow } from "./connection-flow.ts";
import type { CreateRules } from "./fields.ts";
import { type EndStatus, okStatus, protocolError, statusOf } from "./status.ts";
import { WriteQueue } from "./write-queue.ts";

/** What this node reports about the cluster to clients. */
export interface NodeInfo {
  readonly nodeId: string;
  /** Identifies the cluster uniquely; "" if the node has not joined one yet. */
  clusterId(): string;
  /** All nodes, with their addresses and the shards they lead. */
  nodes(): readonly WireNode[];
  /** Calls the listener when `nodes` changes. Returns a function that unsubscribes it. */
  onChange(listener: () => void): () => void;
}

/** Dependencies shared by all streams of a server. */
export interface StreamDeps extends Pick<Effects, "logger" | "clock" | "timers"> {
  readonly router: Router;
  readonly authenticator: Pick<Authenticator, "authenticate" | "prepare">;
  /** If absent, clients are not rate-limited. */
  readonly rates?: Pick<ClientRateLimiter, "count" | "appliesTo">;
  readonly node: NodeInfo;
  readonly rules: CreateRules & { readonly leaseMs: number };
  /** Duration above which a frame is logged as slow. */
  readonly slowMs: number;
  readonly logs: EdgeLogs;
  /** Counts the authenticated streams. */
  readonly streamShares: TenantShares;
}

export type StreamCall<Event> = ServerDuplexStream<Event, Buffer>;

/** The per-call context that the server creates. */
export interface StreamContext<Event> {
  readonly call: StreamCall<Event>;
  readonly adapter: CallAdapter;
  /**
   * The pseudo-token of the client's certificate, used if it sends no token; null if it has none.
   */
  readonly certificateToken: string | null;
  /** Identifies the stream in the log and in internal errors. */
  readonly requestId: string;
  /** Called when the stream has closed. */
  onClosed(): void;
  /** Disconnects a client that does not read. */
  disconnect(): void;
}

/** The behavior that differs between producer and worker streams. */
export interface StreamHandler<Event> {
  /** Handles a message on an open stream. May throw DecodeError. */
  handle(event: Event): void;
  /** Called when the write queue has capacity again, or the stream has stopped reading. */
  flowChanged(): void;
  closed(): void;
}

/** A frame of `count` tasks or results. */
export interface InboundFrame {
  readonly buffer: Buffer;
  readonly count: number;
}

type Phase = "greeting" | "open" | "closing" | "closed";

/** Input that arrived after a Hello whose token is still being verified. */
interface EarlyInput<Event> {
  readonly events: Event[];
  /** Whether the client has half-closed the stream. */
  isEnded: boolean;
}

export class StreamCore<Event extends { readonly kind: string; readonly token?: string }> {
  readonly deps: StreamDeps;
  readonly outbound: WriteQueue<readonly Grant[]>;
  readonly requestId: string;
  identity: Identity | null = null;
  followsLeader = false;
  readonly flow: CallFlow;
  private phase: Phase = "greeting";
  private status: EndStatus = okStatus;
  private readonly name: StreamName;
  private readonly context: StreamContext<Event>;
  private readonly startedMs: number;
  private token: string | null = null;
  private tokenCheckedMs: number;
  private handler: StreamHandler<Event> | null = null;
  private early: EarlyInput<Event> | null = null;
  /** Whether the client is over its rate limit. */
  private isThrottled = false;
  private helloAck: (() => Buffer) | null = null;

  constructor(name: StreamName, deps: StreamDeps, context: StreamContext<Event>) {
    this.name = name;
    this.deps = deps;
    this.context = context;
    this.requestId = context.requestId;
    this.startedMs = deps.clock.monotonicMs();
    this.tokenCheckedMs = this.startedMs;
    const now = (): number => deps.clock.monotonicMs();
    const { flow } = context.adapter;
    this.flow = flow;
    this.outbound = new WriteQueue(context.adapter, now, {
      queued: (frames, bytes) => flow.addOutbound(frames, bytes),
      wrote: () => this.wrote(),
    });
  }

  /**
   * Starts reading.
   * @param greet - handles the first message: authenticates the client and responds, or throws
   * @param handler - handles everything after that
   */
  start(greet: (event: Event) => void, handler: StreamHandler<Event>): void {
    const { call } = this.context;
    this.handler = handler;
    call.on("data", (event: Event) => this.receive(event, greet));
    this.context.adapter.readDirectly(call);
    call.on("end", () => {
      if (this.early === null) this.end(okStatus);
      else this.early.isEnded = true;
    });
    call.on("cancelled", () => this.becomeClosed());
    call.on("close", () => this.becomeClosed());
  }

  get isOpen(): boolean {
    return this.phase === "open";
  }

  get origin(): WorkerOrigin {
    const [userAgent] = this.context.call.metadata.get("user-agent");
    return workerOriginOf(this.address, userAgent?.toString());
  }

  private get address(): string {
    return this.context.call.getPeer().replace(/:\d+$/u, "");
  }

  nowMs(): number {
    return this.deps.clock.monotonicMs();
  }

  get isClosed(): boolean {
    return this.phase === "closed";
  }

  /** Whether so much output is unread that no more should be produced. */
  get isCongested(): boolean {
    return this.flow.isCongested;
  }

  /** @throws QueueError unauthenticated, permission_denied */
  authenticate(token: string): Identity {
    this.token = this.tokenOr(token);
    return this.deps.authenticator.authenticate(this.token, this.name);
  }

  private tokenOr(token: string): string | null {
    return token === "" ? this.context.certificateToken : token;
  }

  /**
   * Acknowledges the Hello and opens the stream.
   * @param helloAck - encodes the ack; called again for each later Hello
   * @throws QueueError rate_limited if the tenant has too many streams
   */
  becomeOpen(
    identity: Identity,
    followsLeader: boolean,
    helloAck: (cluster: WireCluster) => Buffer,
  ): void {
    const { streamShares, node, router, rules } = this.deps;
    if (!streamShares.tryAdd(identity.tenant)) {
      const text = `the node has ${streamShares.total} streams, of which the tenant has ${streamShares.of(identity.tenant)}`;
      throw new QueueError("rate_limited", text, { retryAfterSeconds: 1 });
    }
    this.context.adapter.identify(identity);
    this.identity = identity;
    this.followsLeader = followsLeader;
    this.phase = "open";
    this.helloAck = () =>
      helloAck({
        nodeId: node.nodeId,
        shards: router.shardCount,
        nodes: node.nodes(),
        clusterId: node.clusterId(),
        maxPayloadBytes: rules.payloadBytes,
      });
    this.write(this.helloAck());
  }

  write(frame: Buffer, grants: readonly Grant[] | null = null): void {
    if (this.phase === "closed") return;
    this.outbound.push(frame, grants);
    this.updateReading();
  }

  /** Records that a frame was accepted and awaits its response. */
  received({ buffer, count }: InboundFrame): void {
    this.flow.addInFlight(1, buffer.length, count);
    this.countRate(buffer.length);
    this.updateReading();
  }

  /** Pauses reading while the client is over its rate limit. */
  private countRate(bytes: number): void {
    const { rates, timers } = this.deps;
    const { identity } = this;
    if (rates === undefined || identity === null || !rates.appliesTo(identity)) return;
    const waitMs = rates.count(identity, this.address, bytes);
    if (waitMs === 0 || this.isThrottled) return;
    this.isThrottled = true;
    timers.after(waitMs, () => {
      this.isThrottled = false;
      this.updateReading();
    });
  }

  /**
   * Records that frames have been acknowledged.
   * @param sinceMs - monotonic time at which the first of them was accepted
   */
  acknowledged(done: readonly InboundFrame[], sinceMs: number): void {
    for (const { buffer, count } of done) this.flow.addInFlight(-1, -buffer.length, -count);
    const ms = this.nowMs() - sinceMs;
    if (ms > this.deps.slowMs) {
      const { requestId: stream, name: service } = this;
      this.deps.logs.slow.write("slow request", {
        stream,
        service,
        frames: done.length,
        ms: Math.round(ms),
      });
    }
    this.updateReading();
    this.maybeFinish();
  }

  /** Sends the error, if the stream is still open, and ends the stream with its status. */
  endWithError(error: QueueError): void {
    if (this.isOpen) this.sendError(error);
    this.end(statusOf(error));
  }

  sendError(error: QueueError): void {
    const message = grpcErrorText(error);
    const detail = { code: serverErrorName(error.code), message, leader: error.leader };
    this.write(encodeServerError(this.name, detail));
  }

  /**
   * Handles a later Hello, which replaces an expiring token with one that has the same permissions.
   * The response is a HelloAck or an error, and the stream stays open either way.
   */
  refreshToken(given: string): void {
    const token = this.tokenOr(given);
    if (token === this.token) {
      const detail = { code: failedPreconditionName, message: "duplicate hello" };
      this.write(encodeServerError(this.name, { ...detail, leader: undefined }));
      return;
    }
    this.whenVerified(
      token,
      () => {
        if (this.phase !== "open" || this.helloAck === null) return;
        const { permissions } = this.deps.authenticator.authenticate(token, this.name);
        if (permissions !== this.identity?.permissions) {
          throw new QueueError("permission_denied", "the new token has different permissions");
        }
        this.token = token;
        this.write(this.helloAck());
      },
      (error) => this.sendError(toQueueError(error)),
    );
  }

  /** Sends the new node list to a client that set follow_leader. */
  sendCluster(nodes: readonly WireNode[]): void {
    if (this.phase !== "open" || !this.followsLeader) return;
    this.write(encodeCluster(nodes));
  }

  /** Stops reading, sends the outstanding responses, and then ends with the status. */
  end(status: EndStatus): void {
    if (this.phase === "closing" || this.phase === "closed") return;
    this.phase = "closing";
    this.status = status;
    if (status.code !== okStatus.code) {
      const { requestId: stream, name: service } = this;
      this.deps.logs.rejections.write("stream rejected", { stream, service, status: status.code });
    }
    this.context.adapter.setReading(false);
    this.handler?.flowChanged();
    this.maybeFinish();
  }

  /** Closes the stream if no response is pending or unwritten. */
  private maybeFinish(): void {
    const isFlushed = this.flow.framesInFlight === 0 && this.outbound.isEmpty;
    if (this.phase !== "closing" || !isFlushed) return;
    this.phase = "closed";
    const { call } = this.context;
    const { code, details } = this.status;
    // grpc-js takes a stream's status from an error event, which also ends the stream.
    if (code === okStatus.code) call.end();
    else call.emit("error", Object.assign(new Error(details), this.status));
    this.cleanUp();
  }

  /** Periodic check for a missing Hello, a client that does not read, and a revoked token. */
  check(nowMs: number): void {
    if (this.phase === "closed") return;
    if (this.phase === "greeting" && nowMs - this.startedMs >= constants.helloSeconds * 1000) {
      const text = `no hello within ${constants.helloSeconds} s`;
      this.end(protocolError("DEADLINE_EXCEEDED", text));
    }
    const unreadMs = nowMs - this.outbound.waitingSinceMs;
    if (!this.outbound.isEmpty && unreadMs >= constants.grpcUnreadSeconds * 1000) {
      this.deps.logger.warn("disconnecting a client that does not read its stream", {
        stream: this.requestId,
      });
      this.context.disconnect();
      this.becomeClosed();
      return;
    }
    if (this.phase === "open" && nowMs - this.tokenCheckedMs >= constants.grpcTokenSeconds * 1000) {
      this.tokenCheckedMs = nowMs;
      this.checkToken();
    }
  }

  /** Ends the stream with the error's status. An internal error reveals only the request id. */
  fail(thrown: unknown): void {
    if (thrown instanceof InvariantError) throw thrown;
    if (thrown instanceof DecodeError) {
      this.end(protocolError("INVALID_ARGUMENT", `malformed message: ${thrown.message}`));
      return;
    }
    const error = toQueueError(thrown);
    if (error.code !== "internal") {
      this.end(statusOf(error));
      return;
    }
    const text = String(error.cause ?? error);
    this.deps.logger.error("stream failed", { stream: this.requestId, error: text });
    this.end(statusOf(new QueueError("internal", `internal error (${this.requestId})`)));
  }

  private receive(event: Event, greet: (event: Event) => void): void {
    this.context.adapter.connection.touch();
    try {
      if (this.early !== null) this.early.events.push(event);
      else if (this.phase === "greeting") {
        if (event.kind === "hello") this.receiveHello(event, greet);
        else this.end(protocolError("FAILED_PRECONDITION", "the first message must be a hello"));
      } else if (this.phase === "open") {
        this.handler?.handle(event);
      }
    } catch (error) {
      this.fail(error);
    }
  }

  private receiveHello(hello: Event, greet: (event: Event) => void): void {
    const early: EarlyInput<Event> = { events: [], isEnded: false };
    this.early = early;
    this.whenVerified(
      this.tokenOr(hello.token ?? ""),
      () => {
        this.early = null;
        if (this.phase !== "greeting") return;
        greet(hello);
        for (const event of early.events) this.receive(event, greet);
        if (early.isEnded) this.end(okStatus);
        else this.updateReading();
      },
      (error) => {
        this.early = null;
        this.fail(error);
      },
    );
    if (this.early !== null) this.context.adapter.setReading(false);
  }

  /**
   * Continues once the token can be authenticated: immediately, unless it is an uncached signed
   * token.
   */
  private whenVerified(
    token: string | null,
    step: () => void,
    rejected: (error: unknown) => void,
  ): void {
    const attempt = (): void => {
      try {
        step();
      } catch (error) {
        rejected(error);
      }
    };
    const check = this.deps.authenticator.prepare(token);
    if (check === null) attempt();
    else check.then(attempt, rejected);
  }

  private checkToken(): void {
    const { token } = this;
    this.whenVerified(
      token,
      () => {
        if (this.phase !== "open" || token !== this.token) return;
        const { permissions } = this.deps.authenticator.authenticate(token, this.name);
        // Waiting Readys were authorized with the old permissions, so the client must reconnect.
        if (permissions !== this.identity?.permissions) {
          throw new QueueError("draining", "the token's permissions have changed: reconnect");
        }
      },
      (error) => this.fail(error),
    );
  }

  private wrote(): void {
    this.updateReading();
    this.handler?.flowChanged();
    this.maybeFinish();
  }

  private updateReading(): void {
    const isReading = (this.phase === "greeting" && this.early === null) || this.phase === "open";
    const hasCapacity = !this.flow.isFull && !this.isCongested && !this.isThrottled;
    // Unread data of a closed stream must not block the connection's other streams.
    this.context.adapter.setReading(this.phase === "closed" || (isReading && hasCapacity));
  }

  private becomeClosed(): void {
    if (this.phase === "closed") return;
    this.phase = "closed";
    this.cleanUp();
  }

  private cleanUp(): void {
    if (this.identity) this.deps.streamShares.add(this.identity.tenant, -1);
    this.handler?.closed();
    this.flow.end();
    // Data that is still arriving must not block the connection's other streams.
    this.context.adapter.setReading(true);
    this.context.onClosed();
  }
}
