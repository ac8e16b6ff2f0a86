import type { FeatureContext } from "../feature.ts";
import { shardGauge } from "../gauges.ts";
import { limitStats } from "./queries.ts";

/** The maximum number of limits reported per shard, because clients choose the names. */
const maxLimits = 100;

export function registerLimitMetrics(context: FeatureContext): void {
  shardGauge(
    context,
    "quorumq_limit_tasks",
    "Running and waiting tasks under each limit",
    (state) =>
      limitStats(state, maxLimits).flatMap(({ tenant, name, running, waiting }) => [
        { value: running, labels: { tenant, limit: name, state: "running" } },
        { value: waiting, labels: { tenant, limit: name, state: "waiting" } },
      ]),
  );
}
