/**
 * The client SDK, published as `quorumq` and `quorumq/client` for both `import` and `require`.
 *
 * - `createProducer` enqueues tasks. Its internal retries never create a task twice.
 * - `createWorker` runs a handler for each task and renews the leases.
 * - `createLeaderElector` elects one leader among the instances of an application.
 * - `createOwner` divides named resources evenly among those instances.
 * - `createHttpClient` is a typed client for the server's HTTP API.
 * - `createProducerStream` and `createWorkerStream` are the low-level streams, with one callback
 *   per frame.
 *
 * Example programs are in `examples/` next to this file.
 *
 * @module
 */

// Every export of a file that is re-exported with `export *` is part of the public API.
export type { CreateAckFrame } from "../api/protobuf/client-ack-frame.ts";
export type { WireCluster } from "../api/protobuf/events.ts";
export type { CreateAcks } from "../api/protobuf/received-ack-coder.ts";
export type { HealthWarningKind as FindingKind } from "../base/health-warning.ts";
export type { TaskFields } from "../base/task/fields.ts";
export type { UniqueFields, UniqueOutcome } from "../base/task/unique.ts";
export * from "./coordination/fence.ts";
export * from "./coordination/leader-elector.ts";
export type { ElectorLogger, LeaseOptions } from "./coordination/lease-holder.ts";
export * from "./coordination/owner.ts";
export type { Emits, Listener } from "./emitter.ts";
export {
  type ClientErrorCode,
  FailTask,
  PostponeTask,
  QuorumQError,
  type QuorumQErrorDetail,
  RetryTask,
  TaskWaits,
} from "./errors.ts";
export * from "./events.ts";
export type { ConnectOptions } from "./grpc/connect.ts";
export { createHttpClient } from "./http/client.ts";
export * from "./http/types/client.ts";
export * from "./http/types/cluster.ts";
export type { CallOptions } from "./http/types/common.ts";
export * from "./http/types/elections.ts";
export * from "./http/types/limits.ts";
export * from "./http/types/ownership.ts";
export * from "./http/types/queues.ts";
export * from "./http/types/records.ts";
export * from "./http/types/schedules.ts";
export * from "./http/types/tasks.ts";
export * from "./http/types/unique.ts";
export * from "./http/types/webhooks.ts";
export * from "./http/types/work.ts";
export * from "./http/types/workflows.ts";
export type { ClientLogger, LogLine } from "./logger.ts";
export type { ClusterAddress, ClustersOptions } from "./multi-cluster/clusters.ts";
export type { Enqueued, EnqueueOutcome } from "./producer/create-call.ts";
export type { EncodedOptions, EnqueueItem, ItemOf, TaskOptions } from "./producer/create-input.ts";
export * from "./producer/options.ts";
export { createProducer } from "./producer/producer.ts";
export * from "./producer/producer-stream.ts";
export type { ClientEffects } from "./system.ts";
export * from "./task-map.ts";
export type { ClientTls, TlsSource } from "./tls.ts";
export type { TokenSource } from "./token.ts";
export type {
  OpenTelemetryApi,
  OpenTelemetryProvider,
  OpenTelemetrySpan,
  TracingOptions,
} from "./tracing.ts";
export type { Worker, WorkerOptions } from "./worker/options.ts";
export { createWorker } from "./worker/worker.ts";
export * from "./worker/worker-stream.ts";
export type {
  TaskContext,
  TaskHandler,
  TaskOf,
  TaskOutcome,
  TaskOutcomes,
  WorkerTask,
} from "./worker/worker-task.ts";
