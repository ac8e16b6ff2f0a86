/** The responses of the HTTP API, derived from the server's schemas. No schema is bundled. */
import type { Static } from "typebox";
import type * as cluster from "../../api/schemas/cluster.ts";
import type { queueStatsSchema } from "../../api/schemas/queues.ts";
import type * as tasks from "../../api/schemas/tasks.ts";
import type { batchResultPageSchema, batchSchema } from "../../features/batches/schema.ts";
import type { electionSchema } from "../../features/elections/schema.ts";
import type { limitSchema } from "../../features/limits/schema.ts";
import type { placementSchema } from "../../features/placement/schema.ts";
import type { scheduleSchema } from "../../features/schedules/schema.ts";
import type { taskStepsSchema } from "../../features/steps/schema.ts";
import type { workflowSchema, workflowSummarySchema } from "../../features/workflows/schema.ts";

export type IdentityJson = Static<typeof cluster.identitySchema>;
type FullOverview = Static<typeof cluster.overviewSchema>;
/** The part of the overview that the dashboard uses. `disks` requires the role admin. */
export type OverviewJson = Omit<FullOverview, "node" | "ok" | "paused" | "leader" | "disks"> &
  Partial<Pick<FullOverview, "disks">>;
export type ClusterNodeJson = Static<typeof cluster.clusterNodeSchema>;
export type RaftGroupJson = Static<typeof cluster.raftGroupSchema>;
export type PlacementJson = Static<typeof placementSchema>;
export type HealthWarningJson = Static<typeof cluster.healthSchema>["warnings"][number];
export type WorkersJson = Static<typeof cluster.workersSchema>;
export type QueueJson = Static<typeof queueStatsSchema>;
export type TaskJson = Static<typeof tasks.taskSchema>;
export type TaskPageJson = Static<typeof tasks.taskPageSchema>;
export type TaskLogJson = Static<typeof tasks.taskLogSchema>;
export type TaskWithResultJson = Static<typeof tasks.taskResultSchema>;
/** An attempt of a task. One that is still running has no `finishedAt` or `outcome`. */
export type AttemptJson = Partial<Static<typeof tasks.attemptSchema>> & { number: number };
export type ErrorGroupsJson = Static<typeof tasks.errorGroupsSchema>;
export type ErrorGroupJson = ErrorGroupsJson["groups"][number];
export type ScheduleJson = Static<typeof scheduleSchema>;
export type WorkflowSummaryJson = Static<typeof workflowSummarySchema>;
export type WorkflowJson = Static<typeof workflowSchema>;
export type TaskStepsJson = Static<typeof taskStepsSchema>;
export type StepJson = TaskStepsJson["steps"][number];
export type SignalJson = TaskStepsJson["signals"][number];
export type BatchJson = Static<typeof batchSchema>;
export type BatchResultPageJson = Static<typeof batchResultPageSchema>;
export type LimitJson = Static<typeof limitSchema>;
export type ElectionJson = Static<typeof electionSchema>;
export type UnservedQueueJson = OverviewJson["unserved"][number];
export type FailingQueueJson = OverviewJson["failing"][number];
export type WorkflowTaskJson = WorkflowJson["tasks"][number];
export type TaskStateJson = TaskJson["state"];

/** The task states in display order. */
export const displayedTaskStates = [
  "ready",
  "delayed",
  "leased",
  "completed",
  "failed",
  "dead",
  "canceled",
  "expired",
] as const satisfies readonly TaskStateJson[];

/** The states whose tasks a queue counts, in display order. */
export const countedTaskStates = [
  "ready",
  "leased",
  "delayed",
  "completed",
  "failed",
  "dead",
] as const;
