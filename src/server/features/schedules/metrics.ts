import type { FeatureContext } from "../feature.ts";
import { shardGauge } from "../gauges.ts";
import { scheduleStats, schedulesOf } from "./state.ts";

const counts = [
  ["quorumq_schedules", "Number of schedules", "count"],
  ["quorumq_schedule_tasks", "Tasks created by schedules since this replica started", "made"],
  [
    "quorumq_schedule_missed",
    "Times a schedule skipped missed runs since this replica started",
    "missed",
  ],
  [
    "quorumq_schedule_overlapped",
    "Runs skipped because the previous run was unfinished, since this replica started",
    "overlapped",
  ],
] as const;

export function registerScheduleMetrics(context: FeatureContext): void {
  for (const [name, help, field] of counts) {
    shardGauge(context, name, help, (state, shard) => scheduleStats(state, shard.wallMs())[field]);
  }
  shardGauge(
    context,
    "quorumq_schedules_blocked",
    "Schedules whose due runs are not admitted, as reported by the shard's leader",
    (state, shard) => (shard.leads ? schedulesOf(state).blocked.size : 0),
  );
  shardGauge(
    context,
    "quorumq_schedule_late_seconds",
    "Delay of the most overdue schedule run",
    (state, shard) => scheduleStats(state, shard.wallMs()).lateMs / 1000,
  );
}
