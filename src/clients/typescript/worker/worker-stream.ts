/**
 * The low-level worker stream: it sends Readys and settlements and receives tasks and acks, without
 * Promises. It does not buffer sent messages. When the stream is lost, the caller settles its tasks
 * on the next one with the same lease tokens.
 */

import type { ResultAckFrame } from "../../../common/api/protobuf/client-ack-frame.ts";
import { readWorkerEvent } from "../../../common/api/protobuf/client-events.ts";
import {
  encodeCompletions,
  type TaskFrame,
} from "../../../common/api/protobuf/client-task-frame.ts";
import { encodeWorkerHello } from "../../../common/api/protobuf/control-messages.ts";
import { encodeReady } from "../../../common/api/protobuf/ready-coder.ts";
import type { SettleAcks } from "../../../common/api/protobuf/received-ack-coder.ts";
import { workerService } from "../../../common/api/protobuf/services.ts";
import {
  encodeAbandon,
  encodeHeartbeat,
  encodeNack,
  encodeReceipt,
  encodeResultBatch,
  encodeStart,
  encodeStop,
  type ResultInput,
} from "../../../common/api/protobuf/settle-coder.ts";
import type { ReceivedTask } from "../../../common/api/protobuf/task-coder.ts";
import type { ProgressReport } from "../../../common/base/task/progress.ts";
import { type ConnectOptions, checkConnectOptions, resolveConnect } from "../grpc/connect.ts";
import { GrpcSession } from "../grpc/session.ts";
import { createGrpcOpener, type ServerEvent } from "../grpc/stream.ts";
import { checkQueues } from "./options.ts";
import type { Claim, TransportEvents, WorkerTransport } from "./transport.ts";

export type {
  Claim,
  ProgressReport as TaskNote,
  ReceivedTask,
  ResultAckFrame,
  ResultInput,
  SettleAcks,
  TaskFrame,
};

export interface WorkerStreamOptions extends ConnectOptions {
  /** The queues to claim from. Defaults to all that the token allows. */
  readonly queues?: readonly string[] | undefined;
  /** The lease duration in seconds, 1..86,400. Defaults to the task's, the queue's or 300. */
  readonly leaseSeconds?: number | undefined;
  /** The worker's name, at most 128 characters. Defaults to the token's subject. */
  readonly workerId?: string | undefined;
  /**
   * Declares that this worker starts a task's last attempt only after a heartbeat for it was
   * acknowledged, so that a lost delivery does not use up the attempt. Defaults to false.
   */
  readonly confirmsLastAttempt?: boolean | undefined;
  /**
   * Declares that this worker calls `receipt` before it starts the tasks of a frame that has
   * `needsReceipt`. With `confirmsLastAttempt`, a lost delivery then blocks its tasks for at most
   * 30 s. Defaults to false.
   */
  readonly sendsReceipts?: boolean | undefined;
}

/** Callbacks of a worker stream. */
export interface WorkerStreamEvents extends Omit<TransportEvents, "tasks" | "resultAcks"> {
  /** Called with the response to one Ready. */
  tasks(tasks: TaskFrame): void;
  /** Called with the acks for one frame of results, in the same order. */
  resultAcks(acks: ResultAckFrame): void;
}

/** A low-level worker stream. Messages sent while it is not open are dropped. */
export interface WorkerStream extends WorkerTransport {
  /** Completes all tasks of a frame, without result values, in one message. */
  complete(tasks: TaskFrame): void;
}

/**
 * Creates a low-level worker stream. Call `connect` to start it.
 *
 * @example
 * const stream = createWorkerStream({ endpoints: "127.0.0.1:9092", queues: ["mail"] }, {
 *   opened: () => stream.ready(128),
 *   tasks(tasks) { stream.complete(tasks); stream.ready(128); },
 *   ...
 * });
 * stream.connect();
 */
export function createWorkerStream(
  given: WorkerStreamOptions,
  events: WorkerStreamEvents,
): WorkerStream {
  const options = checkConnectOptions(
    given,
    "queues",
    "leaseSeconds",
    "workerId",
    "confirmsLastAttempt",
    "sendsReceipts",
  );
  const connection = resolveConnect(options);
  const { leaseSeconds = 0, confirmsLastAttempt = false, sendsReceipts = false } = options;
  const queues = options.queues ?? [];
  const workerId = options.workerId ?? "";
  checkQueues(queues);
  // A broken connection does not mean that the worker died, so its leases stay valid.
  const flags = { followLeader: true, releaseOnClose: false, confirmsLastAttempt, sendsReceipts };
  const hello = (token: string) => encodeWorkerHello({ token, workerId, ...flags });
  const open = createGrpcOpener(workerService.Stream.path, readWorkerEvent, connection.tls);
  const deps = { ...connection, open, hello };
  const session: GrpcSession = new GrpcSession(deps, {
    opened: (cluster) => events.opened(cluster),
    cluster: (nodes) => events.cluster?.(nodes),
    event: (event) => dispatch(session, event, events),
    lost: (error) => events.lost(error),
    outage: (error) => events.outage?.(error),
    refused: (error) => events.refused(error),
  });
  return {
    protocol: "grpc",
    get isOpen() {
      return session.isOpen;
    },
    connect: () => session.connect(),
    ready(count, freeSlots, reportsStarts) {
      // No delivery is in flight now, so a move loses none.
      if (!session.moveHome())
        session.write(encodeReady({ queues, leaseSeconds, count, freeSlots, reportsStarts }));
    },
    reportStart: (count) => session.write(encodeStart(count)),
    release: ({ id, leaseToken }) => session.write(encodeAbandon(id, leaseToken, "release")),
    receipt: () => session.write(encodeReceipt()),
    results: (results) => session.write(encodeResultBatch(results)),
    complete: (tasks) => session.write(encodeCompletions(tasks)),
    nack: ({ id, leaseToken }, nack) => session.write(encodeNack(id, leaseToken, nack)),
    heartbeat: ({ id, leaseToken }, beat) => session.write(encodeHeartbeat(id, leaseToken, beat)),
    abandon: ({ id, leaseToken }) => session.write(encodeAbandon(id, leaseToken)),
    move: (reason) => session.moveIfUseful(reason),
    beginShutdown: () => session.beginShutdown(),
    close: () => new Promise((resolve) => session.close(resolve, encodeStop())),
  };
}

/** Passes an event to its callback. Events added by newer servers are ignored. */
function dispatch(session: GrpcSession, event: ServerEvent, events: WorkerStreamEvents): void {
  const { kind } = event;
  if (kind === "tasks") {
    events.tasks(event);
    session.markHealthy();
  } else if (kind === "result_acks") events.resultAcks(event);
  else if (kind === "cancel") events.canceled(event.taskId, event.leaseToken, event.keepsLease);
  else if (kind === "start") events.startConfirmed?.(event.count);
  else if (kind === "recall") events.recalled?.(event.queues);
  else if (kind === "paused") events.paused?.(event.queues);
  else if (kind === "nack_ack" || kind === "heartbeat_ack" || kind === "abandon_ack")
    events.ack(event);
}
