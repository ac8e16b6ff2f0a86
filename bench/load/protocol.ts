/** IPC messages between the benchmark driver and the load generator. */
import type { LatencySummary } from "../measure/histogram.ts";
import type { LedgerCounts } from "./ledger.ts";

/** The addresses of one node or several. */
export interface Target {
  /** host:port, or several separated by commas */
  readonly grpc: string;
  /** http://host:port */
  readonly http: string;
  /** Token for both producers and workers, so that an HTTP client needs only one connection. */
  readonly token: string;
  /** CA certificate (PEM) for TLS connections. If absent, clients connect in plaintext. */
  readonly ca?: string;
}

/** How long a load runs. */
export interface Period {
  readonly warmupMs: number;
  readonly measureMs: number;
}

/** Full cycles over gRPC streams. */
export interface StreamPlan extends Period {
  readonly kind: "streams";
  /** Lease duration. Defaults to the server's setting. */
  readonly leaseSeconds?: number;
  readonly target: Target;
  readonly queue: string;
  readonly payloadBytes: number;
  /** Tasks per create frame. */
  readonly batch: number;
  /** Number of producer streams, and frames in flight per stream. */
  readonly producers: number;
  readonly window: number;
  /** Number of worker streams, outstanding Ready messages per stream, and tasks per Ready. */
  readonly workers: number;
  readonly readys: number;
  readonly readyCount: number;
  /** Maximum number of unfinished tasks. Producers wait when it is reached. */
  readonly aheadMax: number;
  /** Number of ready tasks left by an earlier run, numbered from 0. */
  readonly existing: number;
  /** Initial gRPC addresses, assigned to the streams round robin. Defaults to the target's. */
  readonly spread?: readonly string[];
  /** Number of shards, for `LoadResult.perShard`. If absent, tasks are not counted per shard. */
  readonly shards?: number;
  /** Whether all tasks, including `existing` ones, are completed at the end. */
  readonly drain: boolean;
}

/** Full cycles over HTTP, with sequential requests on each connection. */
export interface HttpPlan extends Period {
  readonly kind: "http";
  /**
   * Base URLs, assigned to the clients round robin. A redirect applies only to the current request.
   */
  readonly urls: readonly string[];
  readonly target: Target;
  readonly queue: string;
  readonly payloadBytes: number;
  readonly clients: number;
}

/** Creates tasks without completing them. */
export interface FillPlan {
  readonly kind: "fill";
  readonly target: Target;
  readonly queue: string;
  readonly payloadBytes: number;
  readonly tasks: number;
}

/** One task at a time, and a worker that waits for it. */
export interface LatencyPlan {
  readonly kind: "latency";
  readonly target: Target;
  readonly queue: string;
  readonly repetitions: number;
}

/** Workers that wait without ever receiving a task. */
export interface WaitPlan {
  readonly kind: "wait";
  readonly target: Target;
  readonly queue: string;
  readonly workers: number;
  readonly measureMs: number;
}

/**
 * How the load generator uses the NATS client.
 *
 *   api      `js.publish`, awaiting the acks of a batch together; consumer acks are not awaited
 *   awaited  like `api`, but consumers await the confirmation of each ack (`ackAck`)
 *   counted  raw publishes with a custom reply subject, whose acks are counted without a
 *            Promise per message; consumer acks are not awaited
 */
export type NatsMode = "api" | "awaited" | "counted";

/** The standard workload on an existing NATS JetStream work queue. */
export interface NatsPlan extends Period {
  readonly kind: "nats";
  /** host:port of the stream's leader */
  readonly server: string;
  readonly stream: string;
  readonly subject: string;
  /** Name of the durable consumer. */
  readonly consumer: string;
  readonly payloadBytes: number;
  readonly batch: number;
  /** Batches of publishes in flight. */
  readonly window: number;
  /** Messages that a pull consumer requests in advance. */
  readonly pullMessages: number;
  readonly aheadMax: number;
  readonly mode: NatsMode;
}

/** The standard workload on BullMQ, which creates its queue on first use. */
export interface BullmqPlan extends Period {
  readonly kind: "bullmq";
  /** Port of Redis on loopback. */
  readonly port: number;
  readonly payloadBytes: number;
  /** Jobs per `addBulk`, and calls in flight. */
  readonly batch: number;
  readonly window: number;
  /** Number of workers, each with its own connection, and concurrent jobs per worker. */
  readonly workers: number;
  readonly concurrency: number;
  readonly aheadMax: number;
}

/** The standard workload on an existing RabbitMQ queue. */
export interface RabbitmqPlan extends Period {
  readonly kind: "rabbitmq";
  readonly url: string;
  readonly queue: string;
  readonly payloadBytes: number;
  /** Maximum number of unconfirmed messages. */
  readonly window: number;
  /** Maximum number of unacknowledged messages at the consumer. */
  readonly prefetch: number;
  readonly aheadMax: number;
}

export type LoadPlan =
  StreamPlan | HttpPlan | FillPlan | LatencyPlan | WaitPlan | NatsPlan | BullmqPlan | RabbitmqPlan;

export interface Sample {
  /** ID and number of a task that is read back from the node for verification. */
  readonly id: string;
  readonly task: number;
}

export interface LoadResult {
  /** Cycles in each measured second. */
  readonly cyclesPerSecond: readonly number[];
  readonly createAck: LatencySummary;
  /** From sending the create to the result's ack; for `latency`: to the task's delivery. */
  readonly endToEnd: LatencySummary;
  /** Counts for the whole run, including warm-up and drain. */
  readonly counts: LedgerCounts;
  /** Numbers of some tasks that were created but not completed after the drain. */
  readonly unfinished: readonly number[];
  readonly samples: readonly Sample[];
  /** Tasks created in each shard, if the plan has `shards`. */
  readonly perShard: readonly number[];
  /** The first few distinct errors, with their counts. */
  readonly refusals: readonly ErrorCount[];
}

export interface ErrorCount {
  readonly reason: string;
  readonly times: number;
}

/** Message that makes the load generator end its measurement period immediately. */
export const stopMessage = "stop";

/** Messages from the load generator. */
export type LoadEvent =
  /** The measurement period starts or ends. Without a warm-up it starts immediately. */
  | { readonly kind: "measuring" }
  | { readonly kind: "measured" }
  | { readonly kind: "done"; readonly result: LoadResult }
  | { readonly kind: "failed"; readonly reason: string };
