/** The decoded events of both streams, as unions on `kind`. */
import type { DecodeError } from "../../base/bytes.ts";
import type { LeaderHint } from "../../base/errors.ts";
import type { CreateFrame } from "./create-coder.ts";
import type { ReadyEvent } from "./ready-coder.ts";
import type { SettleFrame } from "./settle-coder.ts";
import type { ReceivedTask } from "./task-coder.ts";

/** A message with no arm that this version knows. */
export interface UnsetEvent {
  readonly kind: "unset";
}

/** A message that is not valid protobuf or exceeds a limit. */
export interface MalformedEvent {
  readonly kind: "malformed";
  readonly error: DecodeError;
}

export interface ProducerHello {
  readonly kind: "hello";
  readonly token: string;
  readonly followLeader: boolean;
}

export interface WorkerHello {
  readonly kind: "hello";
  readonly token: string;
  /** If empty, the token's subject is used. */
  readonly workerId: string;
  readonly followLeader: boolean;
  /** If true, the stream's leases are released when it closes. Otherwise they outlive it. */
  readonly releaseOnClose: boolean;
  /** If true, the worker starts a last attempt only after a heartbeat is acknowledged. */
  readonly confirmsLastAttempt?: boolean;
  /** If true, the worker sends a receipt for each frame of tasks that asks for one. */
  readonly sendsReceipts?: boolean;
}

/** Announces a graceful stop. The leases that the stream still holds are released. */
export interface StopEvent {
  readonly kind: "stop";
}

/** Confirms that all tasks sent so far have arrived. */
export interface ReceiptEvent {
  readonly kind: "receipt";
}

/** Asks to start the first `count` tasks of the last frame. From the server, confirms that; 0 refuses it. */
export interface StartEvent {
  readonly kind: "start";
  readonly count: number;
}

/** Events that the server reads. Frames are lazy cursors: advancing one may throw DecodeError. */
export type ProducerClientEvent = ProducerHello | CreateFrame | UnsetEvent | MalformedEvent;
export type WorkerClientEvent =
  | WorkerHello
  | ReadyEvent
  | SettleFrame
  | StopEvent
  | ReceiptEvent
  | StartEvent
  | UnsetEvent
  | MalformedEvent;

/** A node of the cluster, as advertised to clients. */
export interface WireNode {
  readonly id: string;
  /** The gRPC address, as host:port. */
  readonly grpcAddr: string;
  /** The base URL of the HTTP API. */
  readonly httpAddr: string;
  readonly shardsLed: readonly number[];
}

/** The description of the cluster that a node sends when a stream opens. */
export interface WireCluster {
  readonly nodeId: string;
  /** Number of shards, 1..256. */
  readonly shards: number;
  readonly nodes: readonly WireNode[];
  /** The cluster's unique id. */
  readonly clusterId?: string;
  /** The largest payload or result that the node accepts, in bytes. */
  readonly maxPayloadBytes?: number;
}

export interface ProducerHelloAck extends WireCluster {
  readonly kind: "hello_ack";
  readonly tenant: string;
  readonly subject: string;
}

export interface WorkerHelloAck extends WireCluster {
  readonly kind: "hello_ack";
  readonly tenant: string;
  readonly workerId: string;
}

export interface ServerErrorEvent {
  readonly kind: "error";
  /** The error code in CamelCase, or ErrNotLeader or FailedPrecondition. */
  readonly code: string;
  readonly message: string;
  readonly leader: LeaderHint | undefined;
}

export interface ClusterEvent {
  readonly kind: "cluster";
  readonly nodes: readonly WireNode[];
}

export interface TasksEvent {
  readonly kind: "task" | "task_batch";
  readonly tasks: readonly ReceivedTask[];
}

export interface CancelEvent {
  readonly kind: "cancel";
  readonly taskId: string;
  readonly leaseToken: number;
  /** Whether the lease continues, because the task needs a cleanup. */
  readonly keepsLease: boolean;
}

/** Asks a worker to release the tasks of these queues that it has not started. */
export interface RecallEvent {
  readonly kind: "recall";
  readonly queues: readonly string[];
}

/** Reports that queues a worker is waiting on are paused. */
export interface PausedEvent {
  readonly kind: "paused";
  readonly queues: readonly string[];
}
