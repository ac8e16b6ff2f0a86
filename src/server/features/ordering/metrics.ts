import type { FeatureContext } from "../feature.ts";
import { shardGauge } from "../gauges.ts";
import { keyOrderOf } from "./state.ts";

/** The maximum number of queues reported per shard, because clients choose the names. */
const maxQueues = 100;

export function registerOrderingMetrics(context: FeatureContext): void {
  const help = "Keys of ordered queues that have unfinished or blocking tasks";
  shardGauge(context, "quorumq_ordered_keys", help, (state) => keyOrderOf(state).keyCount);
  shardGauge(context, "quorumq_blocked_keys", "Keys that a failed task blocks", (state) => {
    const queues = [...keyOrderOf(state).blockedQueues()];
    // A metric without series would be absent from alert rules and dashboards.
    if (queues.length === 0) return 0;
    return queues.slice(0, maxQueues).map(({ queue, blocked }) => {
      return { value: blocked, labels: { tenant: queue.tenant.name, queue: queue.name } };
    });
  });
}
