/**
 * Activity metrics for the busiest queues: event counts, and histograms of wait and processing
 * times.
 */

import { constants } from "../../common/base/constants/index.ts";
import type { GaugeSample, HistogramSample } from "../../common/base/effects.ts";
import { interleaveTenants } from "../../engine/queue/pools.ts";
import {
  type Durations,
  durationBoundsMs,
  queueEvents,
} from "../../engine/queue/state/activity.ts";
import type { QueueActivity, Shard } from "../../engine/shard/shard-port.ts";
import type { NodeEffects } from "../config/node-environment.ts";

/** How long the ranking is cached. One scrape reads several metrics from it. */
const cacheMs = 100;

interface ActiveQueue {
  readonly activity: QueueActivity;
  readonly labels: Readonly<Record<string, string>>;
}

/** Registers metrics that read the shards at each scrape. */
export function startActivityMetrics(
  { clock, metrics }: NodeEffects,
  shards: () => readonly Shard[],
): void {
  let cachedAtMs = Number.NEGATIVE_INFINITY;
  let last: readonly ActiveQueue[] = [];
  const busiest = (): readonly ActiveQueue[] => {
    const nowMs = clock.monotonicMs();
    if (nowMs - cachedAtMs > cacheMs) {
      last = busiestOf(shards());
      cachedAtMs = nowMs;
    }
    return last;
  };
  metrics.counterFrom(
    "quorumq_queue_events_total",
    "Task events since this replica started, by queue",
    () => busiest().flatMap(eventsOf),
  );
  const bounds = durationBoundsMs.map((ms) => ms / 1000);
  const durations = (of: (activity: QueueActivity) => Durations) => () =>
    busiest()
      .slice(0, constants.metricTimedQueues)
      .map(({ activity, labels }): HistogramSample => {
        const { counts, sumMs } = of(activity);
        return { labels, counts, sum: sumMs / 1000 };
      });
  metrics.histogramFrom(
    "quorumq_queue_waiting_seconds",
    "Time from a task becoming ready until it was claimed, by queue",
    bounds,
    durations(({ waiting }) => waiting),
  );
  metrics.histogramFrom(
    "quorumq_queue_working_seconds",
    "Time from a claim to the worker's result, by queue",
    bounds,
    durations(({ working }) => working),
  );
}

function busiestOf(shards: readonly Shard[]): ActiveQueue[] {
  const all = shards.flatMap((shard) =>
    [...shard.stats().activities.all()].map((activity) => ({
      shard,
      activity,
      events: activity.events,
    })),
  );
  all.sort((a, b) => b.events - a.events);
  const ranked = interleaveTenants(
    all,
    ({ activity }) => activity.queue.tenant.name,
    constants.metricQueues,
  );
  return ranked.map(({ shard, activity }) => {
    const { name: queue, tenant } = activity.queue;
    return { activity, labels: { shard: String(shard.id), tenant: tenant.name, queue } };
  });
}

function eventsOf({ activity, labels }: ActiveQueue): GaugeSample[] {
  return queueEvents.map((event) => ({
    value: activity.count(event),
    labels: { ...labels, event },
  }));
}
