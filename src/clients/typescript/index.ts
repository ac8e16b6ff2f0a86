/**
 * The client SDK, published as `quorumq` for both `import` and `require`.
 *
 * - `createClient` creates the client, through which tasks are enqueued, processed and managed.
 * - `defineTask` defines a kind of task with its schemas, options and handler.
 * - `createProducerStream` and `createWorkerStream` are the low-level streams, with one callback
 *   per frame.
 *
 * Example programs are in `examples/` next to this file.
 *
 * @module
 */

// Every export of a file that is re-exported with `export *` is part of the public API.
export type * from "../../common/api/generated/types.ts";
export type { CreateAckFrame } from "../../common/api/protobuf/client-ack-frame.ts";
export type { WireCluster } from "../../common/api/protobuf/events.ts";
export type { CreateAcks } from "../../common/api/protobuf/received-ack-coder.ts";
export type { HealthWarningKind } from "../../common/base/health-warning.ts";
export type { TaskAttributes } from "../../common/base/task/attributes.ts";
export type { Duration } from "../../common/base/task/duration.ts";
export type { ExceptionCause, TaskException } from "../../common/base/task/exception.ts";
export type { TaskFieldValues as TaskFields } from "../../common/base/task/fields.ts";
export type { OutputChunk } from "../../common/base/task/output.ts";
export type { QueueSettings } from "../../common/base/task/queue-settings.ts";
export type { FailureReason, TaskState } from "../../common/base/task/state.ts";
export type { UniqueFields, UniqueOutcome } from "../../common/base/task/unique.ts";
export * from "./client.ts";
export type {
  ClientOptions,
  MultiClusterOptions,
  NamedClusterOptions,
  ServerUrl,
} from "./client-options.ts";
export * from "./coordination/fence.ts";
export * from "./coordination/leader-elector.ts";
export type { ElectorLogger, LeaseOptions } from "./coordination/lease-holder.ts";
export * from "./coordination/owner.ts";
export { createClient } from "./create-client.ts";
export * from "./define-task.ts";
export type { Emits, Listener } from "./emitter.ts";
export {
  type ClientErrorCode,
  FailTask,
  PostponeTask,
  QuorumQError,
  type QuorumQErrorDetail,
  RetryTask,
  TaskFailedError,
} from "./errors.ts";
export * from "./events.ts";
export type { ConnectOptions } from "./grpc/connect.ts";
export type { Listing, Page } from "./http/listing.ts";
export * from "./http/types/client.ts";
export type { CallOptions, ReadOptions, TimeInput } from "./http/types/common.ts";
export * from "./http/types/transactions.ts";
export type { ApplicationLogger, ClientLogger, LogLine } from "./logger.ts";
export type { EnqueueCall, Execution, Middleware } from "./middleware.ts";
export type {
  BatchCalls,
  BatchConfig,
  BatchHandle,
} from "./namespaces/batches.ts";
export type { ClusterCalls, NodeOptions } from "./namespaces/cluster.ts";
export type { DefinitionCalls } from "./namespaces/definitions.ts";
export type {
  ElectionAdmin,
  HandledNotification,
  NotificationListOptions,
} from "./namespaces/elections.ts";
export type { EventLogCalls } from "./namespaces/event-log.ts";
export type { GroupAdmin, ResourceEditCall } from "./namespaces/groups.ts";
export type { LimitCalls } from "./namespaces/limits.ts";
export type { QueueCalls } from "./namespaces/queues.ts";
export type { ScheduleCalls, ScheduleOptions } from "./namespaces/schedules.ts";
export type { SignalOptions, TaskAccess, TaskUpdate } from "./namespaces/task-access.ts";
export type {
  TaskCalls,
  TaskSearch,
} from "./namespaces/tasks.ts";
export type { WebhookCalls } from "./namespaces/webhooks.ts";
export type { LeaseCalls, SettleItemResult, WorkerCalls } from "./namespaces/workers.ts";
export type {
  RequiredTasks,
  WorkflowCalls,
  WorkflowConfig,
  WorkflowHandle,
  WorkflowTasks,
} from "./namespaces/workflows.ts";
export type { Database } from "./outbox/drivers.ts";
export { outboxMigration } from "./outbox/format.ts";
export type { OutboxHandle } from "./outbox/handle.ts";
export type { FailedRow, Outbox, OutboxStatus } from "./outbox/outbox.ts";
export type { OutboxRelay, RelayOptions } from "./outbox/relay.ts";
export type { EncodedOptions } from "./producer/create-input.ts";
export {
  createProducerStream,
  type FrameOutcome,
  type ProducerStream,
  type ProducerStreamOptions,
  type SentFrame,
  type StreamPart,
} from "./producer/producer-stream.ts";
export type { ProducerStreamEvents } from "./producer/task-stream.ts";
export type * from "./steps/api.ts";
export type { ClientEffects } from "./system.ts";
export type * from "./tasks/definition.ts";
export type {
  EnqueueArguments,
  EnqueueResult,
  HandleOf,
  InTransaction,
  OutboxResult,
  PlainOptions,
  TaskCreation,
} from "./tasks/enqueue.ts";
export type { TaskHandle, TaskRecordOf } from "./tasks/handle.ts";
export type { ClientTls, TlsSource } from "./tls.ts";
export type { TokenSource } from "./token.ts";
export type {
  OpenTelemetryApi,
  OpenTelemetryProvider,
  OpenTelemetrySpan,
  TracingOptions,
} from "./tracing.ts";
export type { QueueSession } from "./transactions/session.ts";
export { type AesGcmOptions, aesGcmCodec } from "./values/aes-gcm.ts";
export type { DecodeContext, EncodeContext, ValueCodec, ValueKind } from "./values/codec.ts";
export { sdkVersion } from "./version.ts";
export type { Worker, WorkerOptions } from "./worker/options.ts";
export type { StopOptions } from "./worker/shutdown.ts";
export type { DeliveredTasks, TransportEvents, WorkerTransport } from "./worker/transport.ts";
export * from "./worker/worker-stream.ts";
export type {
  TaskContext,
  TaskHandler,
  TaskOutcome,
  TaskOutcomes,
  WorkerTask,
} from "./worker/worker-task.ts";
