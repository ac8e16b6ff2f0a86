/** The types of the deprecated HTTP client. */

import type { UniqueOutcome } from "../../base/task/unique.ts";
import type { QuorumQError } from "../errors.ts";
import type { HttpClientOptions } from "../http/types/client.ts";
import type { CallOptions } from "../http/types/common.ts";
import type * as Records from "../http/types/records.ts";
import type { SettleItem } from "../http/types/work.ts";
import type { TaskBefore } from "../http/types/workflows.ts";
import type { ClusterAddress } from "../multi-cluster/clusters.ts";
import type { AnyTasks, QueueOf } from "../task-map.ts";
import type { TaskOutcomes } from "../worker/worker-task.ts";
import type { OldTaskOptions } from "./fields.ts";
import type { OldRecord } from "./records.ts";

/** @deprecated Use `MultiClusterOptions`. */
export interface HttpClustersOptions extends Omit<HttpClientOptions, "endpoints"> {
  readonly clusters: readonly ClusterAddress[];
}

/** @deprecated Use `NewTaskOptions`. */
export interface CreateOptions extends OldTaskOptions, CallOptions {}

/** @deprecated Use `NewTaskOptions`. */
export interface UniqueOptions extends Omit<CreateOptions, "idempotencyKey" | "runAt"> {
  readonly uniqueKey: string;
}

/** @deprecated Use `UntypedTask`. */
export interface CreateItem extends OldTaskOptions {
  readonly queue: string;
  readonly payload: unknown;
}

/** @deprecated Use `TaskHandle`. */
export type CreatedTask = Omit<OldRecord<Records.CreatedRecord>, "outcome"> & {
  readonly outcome?: Exclude<UniqueOutcome, "kept"> | "first";
};

/** @deprecated Use `TaskHandle`. */
export type UniqueRecord = CreatedTask & Required<Pick<CreatedTask, "outcome">>;

/** @deprecated Use `EnqueueResult`. */
export type CreateOutcome =
  | { readonly kind: "created"; readonly task: CreatedTask }
  | { readonly kind: "refused"; readonly error: QuorumQError };

/** @deprecated Use `ResultRecord`. */
export interface OldResultRecord extends Records.ResultRecord {
  readonly status: "COMPLETED" | "FAILED";
  readonly completedAt: string;
}

/** @deprecated Use `SettleItem`. */
export interface ResultBatchItem extends Omit<SettleItem, "state"> {
  readonly status: "COMPLETED" | "FAILED";
}

/** @deprecated Use `SettleItemResult`. */
export type SettleOutcome =
  | { readonly kind: "settled"; readonly taskId: string; readonly result: OldResultRecord }
  | { readonly kind: "refused"; readonly taskId: string; readonly error: QuorumQError };

/** @deprecated Use `WorkflowTasks`. */
export type WorkflowItem<Tasks extends object = AnyTasks> = {
  readonly [Queue in QueueOf<Tasks>]: OldTaskOptions & {
    readonly name: string;
    readonly queue: Queue;
    readonly payload: Tasks[Queue];
    readonly after?: readonly TaskBefore[] | undefined;
  };
}[QueueOf<Tasks>];

/** @deprecated Use `WorkflowConfig`. */
export interface WorkflowOptions extends CallOptions {
  readonly key?: string | undefined;
  readonly deadlineSeconds?: number | undefined;
  readonly keepSeconds?: number | undefined;
}

/** @deprecated Use the handler's context. */
export interface WaitingTask {
  readonly id: string;
  readonly workflow?: string | undefined;
  readonly workflowId?: string | undefined;
  readonly leaseToken: number | string;
  readonly results: TaskOutcomes | OldRecord<TaskOutcomes>;
}
