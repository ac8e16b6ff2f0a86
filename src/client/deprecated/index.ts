/** The functions and types of release 0.1 that `createClient` replaces. */

export type { HealthWarningKind as FindingKind } from "../../base/health-warning.ts";
export type { HealthWarningRecord as HealthFinding } from "../http/types/cluster.ts";
export type { NotificationRecord as NoticeRecord } from "../http/types/elections.ts";
export type { ClusterAddress, ClustersOptions } from "../multi-cluster/clusters.ts";
export type { OldTaskOptions as TaskOptions } from "./fields.ts";
export * from "./http-client.ts";
export * from "./http-types.ts";
export {
  createProducer,
  type EnqueueOptions,
  type ProducedTask as Enqueued,
  type Producer,
  type ProducerItem as EnqueueItem,
  type ProducerOptions,
  type ProducerOutcome as EnqueueOutcome,
} from "./producer.ts";
export type { OldRecord } from "./records.ts";
export { createWorker } from "./worker.ts";
