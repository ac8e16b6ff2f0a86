import type { FeatureContext } from "../feature.ts";
import { shardGauge, tallySamples } from "../gauges.ts";

const events = ["saved", "suspended", "signaled", "invoked"];

export function registerStepMetrics(context: FeatureContext): void {
  const help = "Steps saved, suspensions, signals and child tasks since this replica started";
  shardGauge(context, "quorumq_steps", help, (state) =>
    tallySamples(state, "step", "event", events),
  );
}
