/** The responses of the HTTP API, and the parts of them that the dashboard uses. */
import type * as api from "../../common/api/generated/types.ts";

export type IdentityJson = api.IdentityRecord;
export type ClusterNodeJson = api.ClusterNodeRecord;
export type RaftGroupJson = api.RaftGroupRecord;
export type PlacementJson = api.PlacementRecord;
export type HealthWarningJson = api.HealthWarningRecord;
export type WorkersJson = api.WorkersRecord;
export type QueueJson = api.QueueRecord;
export type DefinitionJson = api.DefinitionRecord;
export type TaskPageJson = api.TaskPageRecord;
export type TaskLogJson = api.TaskLogRecord;
export type TaskOutputJson = api.TaskOutputRecord;
export type TaskWithResultJson = api.TaskResultRecord & { readonly task: TaskJson };
export type ErrorGroupsJson = api.ErrorGroupsRecord;
export type ErrorGroupJson = api.ErrorGroupRecord;
export type ScheduleJson = api.ScheduleRecord;
export type WorkflowSummaryJson = api.WorkflowSummaryRecord;
export type WorkflowJson = api.WorkflowRecord;
export type TaskStepsJson = api.TaskStepsRecord;
export type StepJson = api.StepRecord;
export type SignalJson = api.SignalRecord;
export type BatchJson = api.BatchRecord;
export type BatchResultPageJson = api.BatchResultPageRecord;
export type LimitJson = api.LimitRecord;
export type ElectionJson = api.ElectionRecord;
export type WorkflowTaskJson = api.WorkflowMemberRecord;
/** The part of the overview that the dashboard uses. `disks` requires the role admin. */
export type OverviewJson = Omit<api.OverviewRecord, "node" | "ok" | "paused" | "leader" | "disks"> &
  Partial<Pick<api.OverviewRecord, "disks">>;
/** A task from a list, or with its details. */
export type TaskJson = api.TaskRecord & Partial<api.TaskDetailsRecord>;
/** An attempt of a task. One that is still running has no `finishedAt` or `outcome`. */
export type AttemptJson = Partial<api.AttemptRecord> & { number: number };
export type UnservedQueueJson = OverviewJson["unserved"][number];
export type FailingQueueJson = OverviewJson["failing"][number];
export type TaskStateJson = TaskJson["state"];

/** The task states in display order. */
export const displayedTaskStates = [
  "ready",
  "delayed",
  "waiting",
  "leased",
  "completed",
  "failed",
  "canceled",
  "expired",
] as const satisfies readonly TaskStateJson[];

/** The states whose tasks a queue counts, in display order. */
export const countedTaskStates = [
  "ready",
  "leased",
  "delayed",
  "waiting",
  "completed",
  "failed",
] as const;
