/** Events of producers and workers. */

import type { WireNode } from "../../common/api/protobuf/events.ts";
import type { FailureReason } from "../../common/base/task/state.ts";
import { namesOf } from "./check-options.ts";
import type { QuorumQError } from "./errors.ts";
import type { WorkerTask } from "./worker/worker-task.ts";

/** A node of the cluster, as reported to clients. */
export type ClusterMember = WireNode;

/** The events that producers and workers emit about their connection, by name. */
export interface ConnectionEvents {
  /** Emitted when the first connection is established, and after each reconnect. */
  connected: {
    /** The node of a gRPC connection; "" over HTTP, where each request may use another. */
    readonly nodeId: string;
  };
  /** Emitted when the connection is lost. The client reconnects automatically. */
  disconnected: { readonly error: QuorumQError };
  /**
   * Emitted repeatedly after 3 s without a working connection; the error's message lists each
   * failing address and the reason. A worker also emits it, with the code `paused`, while it gets
   * no tasks because its queues are paused. Without a listener or a logger, the message is written
   * to standard error.
   */
  waiting: { readonly error: QuorumQError };
  /**
   * Emitted with the nodes and the shards they lead, on each connection and whenever they change.
   */
  cluster: { readonly nodes: readonly ClusterMember[] };
}

export interface TaskEvent {
  readonly task: WorkerTask;
}

export interface EndEvent extends TaskEvent {
  /** Time in ms from the start of the handler until the server acknowledged the task's outcome. */
  readonly durationMs: number;
}

/** The events of a worker, by name. Outcome events fire once the server has acknowledged them. */
export interface WorkerEvents extends ConnectionEvents {
  /** Emitted when a task arrives. Its handler may still have to wait for a free slot. */
  claimed: TaskEvent;
  /** Emitted when a task's handler starts. */
  started: TaskEvent;
  /** Emitted when a task has completed. */
  completed: EndEvent & {
    /** The value that the handler returned. */
    readonly result: unknown;
  };
  /** Emitted when a task has failed, through `FailTask` or because its last attempt has failed. */
  failed: EndEvent & {
    readonly failureReason: FailureReason;
    /** The value that the handler threw. */
    readonly error: unknown;
  };
  /**
   * Emitted when an attempt has failed and the task will be retried. A step that is retried while the
   * worker keeps the task is logged, and causes no event.
   */
  retried: EndEvent & {
    readonly error: unknown;
    /** Delay in ms until the task is ready again. */
    readonly delayMs: number;
  };
  /** Emitted when a task was deferred with `PostponeTask`. The attempt does not count. */
  postponed: EndEvent & {
    readonly error: unknown;
    /** Delay in ms until the task is ready again. */
    readonly delayMs: number;
  };
  /**
   * Emitted when a task has given up its lease to wait for a sleep, a signal or a child task. The
   * attempt does not count.
   */
  suspended: EndEvent;
  /**
   * Emitted when a handler exceeds its time limit and its signal is aborted. A separate event
   * reports the task's outcome.
   */
  timedOut: TaskEvent & { readonly timeLimitSeconds: number };
  /** Emitted when `stop` or a fixed `prefetch` buffer returns a task. The attempt does not count. */
  abandoned: TaskEvent;
  /**
   * Emitted when the worker has lost a task: its lease expired or its outcome was rejected. The
   * error is `unknown_outcome` if the outcome may have been stored without an acknowledgement.
   */
  lost: TaskEvent & { readonly error: QuorumQError };
  /** Emitted when a task that the worker holds is canceled, also in place of a retry if it was superseded. */
  canceled: TaskEvent;
  /** Emitted once per idle period, when the worker holds no task and none has arrived for 0.1 s. */
  drained: Record<never, never>;
  /** Emitted for errors outside handlers: lost connections and rejected outcomes. */
  error: { readonly error: QuorumQError; readonly taskId: string | undefined };
  /** Emitted when `stop` has finished. */
  stopped: Record<never, never>;
}

const connectionNames = ["connected", "disconnected", "waiting", "cluster"] as const;
export const connectionEventNames = namesOf<ConnectionEvents>()(connectionNames);
export const workerEventNames = namesOf<WorkerEvents>()([
  ...connectionNames,
  "claimed",
  "started",
  "completed",
  "failed",
  "retried",
  "postponed",
  "suspended",
  "timedOut",
  "abandoned",
  "lost",
  "canceled",
  "drained",
  "error",
  "stopped",
]);
