import { uniqueOutcomes } from "../../../common/base/task/unique.ts";
import type { FeatureContext } from "../feature.ts";
import { shardGauge, tallySamples } from "../gauges.ts";

export function registerUniqueMetrics(context: FeatureContext): void {
  const help = "Creates of unique tasks since this replica started, by outcome";
  shardGauge(context, "quorumq_unique_tasks", help, (state) =>
    tallySamples(state, "unique", "outcome", uniqueOutcomes),
  );
}
