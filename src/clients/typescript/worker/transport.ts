/** The connection of a worker, which is a gRPC stream or a series of HTTP requests. */

import type { WireCluster, WireNode } from "../../../common/api/protobuf/events.ts";
import type { SettleAcks } from "../../../common/api/protobuf/received-ack-coder.ts";
import type { ResultInput } from "../../../common/api/protobuf/settle-coder.ts";
import type { ReceivedTask } from "../../../common/api/protobuf/task-coder.ts";
import type { TaskException } from "../../../common/base/task/exception.ts";
import type { ProgressReport } from "../../../common/base/task/progress.ts";
import type { QuorumQError } from "../errors.ts";
import type { HttpRequester } from "../http/request.ts";
import type { ClientLogger } from "../logger.ts";
import type { Extensions } from "../middleware.ts";
import type { ClientEffects } from "../system.ts";
import type { ClientTracer } from "../tracing.ts";

/** Identifies a claim in settlements and heartbeats. */
export interface Claim {
  readonly id: string;
  readonly leaseToken: number;
}

/** The response to one request for tasks. */
export interface DeliveredTasks {
  readonly count: number;
  /** Whether tasks of limited queues are waiting for a request with free slots. */
  readonly needsSlots: boolean;
  /** Whether `receipt` must be called before the tasks start. */
  readonly needsReceipt: boolean;
  /** Whether the only task must run alone. */
  readonly isSuspect: boolean;
  /** Decodes task i. @throws if it is malformed */
  task(i: number): ReceivedTask;
  /** Returns the claim of task i, even if `task` cannot decode it. */
  claim(i: number): Claim;
}

/**
 * Callbacks of a worker's connection. They run from the event loop, never inside a call to the
 * connection.
 */
export interface TransportEvents {
  /** Called when a new stream opens. Earlier Readys are void; held tasks can still be settled. */
  opened(cluster: WireCluster): void;
  /** Called with the nodes and the shards they lead, after `opened` and whenever they change. */
  cluster?(nodes: readonly WireNode[]): void;
  /** Called with the response to one Ready. */
  tasks(tasks: DeliveredTasks): void;
  /** Called with the acks for one frame of results, in the same order. */
  resultAcks(acks: { decode(): SettleAcks }): void;
  /** Called with the ack for a nack, heartbeat, abandon or release. */
  ack(ack: SettleAcks): void;
  /** Called with the count of a `reportStart`, or with 0 if the node has released the tasks. */
  startConfirmed?(count: number): void;
  /** Called when a task is canceled, which ends its lease unless the task needs a cleanup. */
  canceled(taskId: string, leaseToken: number, keepsLease?: boolean): void;
  /** Called when these queues are paused or limited. Release their tasks that have not started. */
  recalled?(queues: readonly string[]): void;
  /** Called when the stream is lost. It reconnects automatically. */
  lost(error: QuorumQError): void;
  /** Called when no task has arrived for several seconds and these queues are paused. */
  paused?(queues: readonly string[]): void;
  /**
   * Called after several seconds without a working connection, with each address and its failure.
   */
  outage?(error: QuorumQError): void;
  /** Called when the server rejects this client. Call `connect` to try again. */
  refused(error: QuorumQError): void;
}

/** A worker's connection. Messages sent while it is not open are dropped. */
export interface WorkerTransport {
  readonly protocol: "grpc" | "http";
  readonly isOpen: boolean;
  connect(): void;
  /**
   * Requests 1..1000 tasks. The server responds once, as soon as any are available.
   * @param freeSlots - for a worker that prefetches, how many tasks it can start at once. It gets
   *   no more from limited queues. With 0 the response may be empty; see `TaskFrame.needsSlots`.
   * @param reportsStarts - whether any further task starts only after `startConfirmed`
   */
  ready(count: number, freeSlots?: number, reportsStarts?: boolean): void;
  /** Asks to start the first `count` tasks of the last response. */
  reportStart(count: number): void;
  /** Returns a prefetched task that was never started, as if it had not been claimed. */
  release(claim: Claim): void;
  /** Confirms that the tasks have arrived. See `WorkerStreamOptions.sendsReceipts`. */
  receipt(): void;
  /** Sends one frame of results. The server responds with one ack batch in the same order. */
  results(results: readonly ResultInput[]): void;
  /**
   * Fails an attempt.
   * @param options.delaySeconds - 0 applies the backoff policy; -1 retries immediately
   * @param options.postpone - defers the task without counting the attempt
   */
  nack(
    claim: Claim,
    options: {
      readonly delaySeconds: number;
      readonly reason: string;
      readonly postpone?: boolean;
      readonly exception?: TaskException | undefined;
    },
  ): void;
  /**
   * Renews a lease.
   * @param options.extendSeconds - 0 renews it for its original duration
   * @param options.note - the task's progress and log lines
   */
  heartbeat(
    claim: Claim,
    options: { readonly extendSeconds: number; readonly note?: ProgressReport },
  ): void;
  abandon(claim: Claim): void;
  /**
   * Abandons the current stream and reconnects to the leader or the next endpoint. After `no_leader`
   * it may stay, because it serves the other shards.
   */
  move(reason: QuorumQError): void;
  /** Reconnects with a short backoff from now on, because the process is about to end. */
  beginShutdown(): void;
  /**
   * Closes the stream gracefully, releasing the leases of its unsettled tasks. Resolves when it has
   * closed.
   */
  close(): Promise<void>;
}

/** What a worker's claims ask for. */
export interface ClaimSettings {
  readonly queues: readonly string[] | undefined;
  /** Undefined leaves the length to the task, its queue or the server. */
  readonly leaseSeconds: number | undefined;
  readonly workerId: string;
}

/** What a worker needs from the client for one cluster. */
export interface WorkerConnection {
  /** Whether the handlers are those of definitions. */
  readonly isTyped?: boolean;
  readonly extensions?: Extensions;
  readonly effects: ClientEffects;
  readonly logger: ClientLogger;
  readonly tracer: ClientTracer | null;
  /** Carries the steps of handlers. */
  readonly http: HttpRequester;
  /** Creates a transport, which does nothing until `connect` is called. */
  open(settings: ClaimSettings, events: TransportEvents): WorkerTransport;
}
