import type { Histogram } from "../../../common/base/effects.ts";
import { secondsBuckets } from "../../monitoring/node-metrics.ts";
import type { FeatureContext } from "../feature.ts";
import { shardGauge } from "../gauges.ts";
import { electionsOf } from "./state.ts";

export function registerElectionMetrics(context: FeatureContext): void {
  shardGauge(context, "quorumq_elections_held", "Elections that have a holder", (state) => {
    let held = 0;
    for (const { holder } of electionsOf(state).byKey.values()) if (holder !== "") held++;
    return held;
  });
  const help = "Changes of holder since this replica started";
  shardGauge(context, "quorumq_election_changes", help, (state) => electionsOf(state).changes);
}

export function campaignHistogram({ metrics }: FeatureContext): Histogram {
  const help = "Latency of requests that campaign in elections or renew terms";
  return metrics.histogram("quorumq_election_renewal_seconds", help, secondsBuckets);
}
