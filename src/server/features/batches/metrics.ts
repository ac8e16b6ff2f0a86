import type { FeatureContext } from "../feature.ts";
import { shardGauge, tallySamples } from "../gauges.ts";

const events = ["created", "completed", "failed", "canceled"];

export function registerBatchMetrics(context: FeatureContext): void {
  const help = "Batches created and finished since this replica started";
  shardGauge(context, "quorumq_batches", help, (state) =>
    tallySamples(state, "batch", "event", events),
  );
}
