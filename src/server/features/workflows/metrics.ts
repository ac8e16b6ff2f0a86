import type { FeatureContext } from "../feature.ts";
import { shardGauge, tallySamples } from "../gauges.ts";

const events = ["created", "completed", "failed", "canceled", "expired"];

export function registerWorkflowMetrics(context: FeatureContext): void {
  const help = "Workflows created and finished since this replica started";
  shardGauge(context, "quorumq_workflows", help, (state) =>
    tallySamples(state, "workflow", "event", events),
  );
}
