/**
 * Per-queue metrics. The number of series is capped, however many queues clients create. One extra
 * series sums the remaining queues, so that the totals are complete.
 */

import { constants } from "../../common/base/constants/index.ts";
import type { GaugeSample } from "../../common/base/effects.ts";
import { finishSlices } from "../../common/base/fair-scheduler.ts";
import { TopQueues } from "../../common/base/top-queues.ts";
import { interleaveTenants } from "../../engine/queue/pools.ts";
import { oldestReadyInMemory, type QueueState } from "../../engine/shard/queries/queue-counts.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import type { NodeEffects } from "../config/node-environment.ts";
import { startActivityMetrics } from "./activity-metrics.ts";

/**
 * Interval for reading the age of the oldest ready task from the store, for queues that do not have
 * it in memory.
 */
const ageSampleMs = 10_000;
/** Maximum number of queues read per interval. */
const ageSampleQueues = 200;
/** How long a scan is cached. One scrape reads several metrics from it. */
const cacheMs = 100;
/**
 * With more queues than this, a synchronous scan would block the event loop for too long. Scrapes
 * then use the last background scan, which is spread over several iterations.
 */
const queuesMax = 1_000;
/** Label for the queues without their own series. It is not a valid queue or tenant name. */
const others = "(others)";

const storedStates = ["ready", "delayed", "waiting", "leased", "failed"] as const;
const states = [...storedStates, "completed"] as const;
type Counts = Record<(typeof states)[number], number>;

interface ShardQueue {
  readonly shard: Shard;
  readonly queue: QueueState;
  readonly counts: Readonly<Counts>;
  /** Age of the oldest lease, or 0 if there is none. */
  readonly leaseAgeMs: number;
}

interface Scan {
  readonly atMs: number;
  readonly chosen: readonly ShardQueue[];
  readonly omitted: number;
  /** Totals of the omitted queues, by shard. */
  readonly rest: ReadonlyMap<Shard, Readonly<Counts>>;
}

/** Registers gauges that read the queues at each scrape. */
export function startQueueMetrics(effects: NodeEffects, shards: () => readonly Shard[]) {
  const { metrics } = effects;
  const sampler = new QueueSampler(effects, shards);
  metrics.gaugeFrom(
    "quorumq_queue_tasks",
    "Tasks by queue and state; (others) is the sum of the queues without their own series",
    () =>
      sampler
        .counts()
        .flatMap(({ labels, counts }) =>
          storedStates.map((state) => ({ value: counts[state], labels: { ...labels, state } })),
        ),
  );
  metrics.gaugeFrom(
    "quorumq_queue_retained_tasks",
    "Completed tasks whose retention has not ended, by queue",
    () => sampler.counts().map(({ labels, counts }) => ({ value: counts.completed, labels })),
  );
  metrics.gaugeFrom(
    "quorumq_queue_claimable_tasks",
    "Ready tasks that no pause, limit, breaker or earlier task holds back, by queue",
    () => sampler.claimable(),
  );
  metrics.gaugeFrom(
    "quorumq_queue_oldest_ready_seconds",
    "Age of the oldest ready task, by queue",
    () => sampler.ages(),
  );
  metrics.gaugeFrom(
    "quorumq_queue_oldest_lease_seconds",
    "Age of the oldest lease including renewals, by queue",
    () => sampler.leaseAges(),
  );
  startActivityMetrics(effects, shards);
  metrics.gaugeFrom("quorumq_queues_left_out", "Queues without their own series", () => [
    { value: sampler.omitted },
  ]);
  return { stop: () => sampler.stop() };
}

class QueueSampler {
  private readonly effects: NodeEffects;
  private readonly shards: () => readonly Shard[];
  /** Ready time of each queue's oldest task as read from the store, least recently read first. */
  private readonly readySince = new Map<QueueState, number>();
  private last: Scan | null = null;
  private stopped = false;

  constructor(effects: NodeEffects, shards: () => readonly Shard[]) {
    this.effects = effects;
    this.shards = shards;
    this.schedule();
  }

  get omitted(): number {
    return this.scan().omitted;
  }

  /** Returns the counts of the chosen queues, and of all others by shard. */
  counts() {
    const { chosen, omitted, rest } = this.scan();
    const samples = chosen.map((entry) => ({ labels: labelsOf(entry), counts: entry.counts }));
    if (omitted === 0) return samples;
    for (const [shard, counts] of rest) {
      const labels = { shard: String(shard.id), tenant: others, queue: others };
      samples.push({ labels, counts });
    }
    return samples;
  }

  claimable(): GaugeSample[] {
    return this.scan().chosen.map((entry) => {
      const { paused, openTotal } = entry.queue;
      return { value: paused ? 0 : openTotal, labels: labelsOf(entry) };
    });
  }

  ages(): GaugeSample[] {
    const samples: GaugeSample[] = [];
    for (const entry of this.scan().chosen) {
      const { shard, queue } = entry;
      const since = oldestReadyInMemory(queue) ?? this.readySince.get(queue) ?? 0;
      if (since === 0) continue;
      samples.push({ value: Math.max(0, shard.now() - since) / 1000, labels: labelsOf(entry) });
    }
    return samples;
  }

  leaseAges(): GaugeSample[] {
    const samples: GaugeSample[] = [];
    for (const entry of this.scan().chosen) {
      const { queue, leaseAgeMs } = entry;
      if (queue.leased > 0) samples.push({ value: leaseAgeMs / 1000, labels: labelsOf(entry) });
    }
    return samples;
  }

  stop(): void {
    this.stopped = true;
  }

  private scan(): Scan {
    const atMs = this.effects.clock.monotonicMs();
    const { last } = this;
    if (last !== null) {
      const isLarge = last.chosen.length + last.omitted > queuesMax;
      if (atMs - last.atMs <= (isLarge ? 3 * ageSampleMs : cacheMs)) return last;
    }
    this.last = finishSlices(this.steps());
    return this.last;
  }

  private async scanIncrementally(): Promise<Scan> {
    const steps = this.steps();
    let step = steps.next();
    while (step.done !== true) {
      await new Promise<void>((resolve) => this.effects.timers.soon(resolve));
      step = steps.next();
    }
    this.last = step.value;
    return step.value;
  }

  private *steps(): Generator<undefined, Scan> {
    const top = new TopQueues<ShardQueue>(constants.metricQueues);
    const byTenant = new Map<string, TopQueues<ShardQueue>>();
    const rest = new Map<Shard, Counts>();
    // Reused for all queues: with 60,000 queues, allocating one each took half of the time.
    const scores = { failed: 0, readyAgeMs: 0, leaseAgeMs: 0, tasks: 0 };
    let scanned = 0;
    for (const shard of this.shards()) {
      const total = { ready: 0, delayed: 0, waiting: 0, leased: 0, completed: 0, failed: 0 };
      rest.set(shard, total);
      const now = shard.now();
      const { activities } = shard.stats();
      for (const queue of shard.queues()) {
        const { readyTotal: ready, delayed, waiting, leased, completed, failed } = queue;
        total.ready += ready;
        total.delayed += delayed;
        total.waiting += waiting;
        total.leased += leased;
        total.completed += completed;
        total.failed += failed;
        const since =
          ready === 0 ? now : (oldestReadyInMemory(queue) ?? this.readySince.get(queue));
        const leasedSince = leased === 0 ? now : activities.oldestLeaseMs(queue, now);
        scores.failed = failed;
        scores.readyAgeMs = since === undefined ? Number.POSITIVE_INFINITY : now - since;
        scores.leaseAgeMs = Math.max(0, now - leasedSince);
        scores.tasks = ready + delayed + waiting + leased;
        const own =
          byTenant.get(queue.tenant.name) ?? new TopQueues(constants.metricQueuesPerTenant);
        byTenant.set(queue.tenant.name, own);
        let entry: ShardQueue | undefined;
        for (const ranking of [top, own]) {
          if (ranking.trySkip(scores)) continue;
          entry ??= {
            shard,
            queue,
            counts: { ready, delayed, waiting, leased, completed, failed },
            leaseAgeMs: scores.leaseAgeMs,
          };
          ranking.offer(entry, scores);
        }
        if (++scanned % constants.queuesPerIteration === 0) yield;
      }
    }
    const chosen = yield* chooseFairly(top, byTenant.values());
    const omitted = scanned - chosen.length;
    for (const { shard, counts } of chosen) {
      const total = rest.get(shard);
      if (total) for (const state of states) total[state] -= counts[state];
    }
    return { atMs: this.effects.clock.monotonicMs(), chosen, omitted, rest };
  }

  private schedule(): void {
    this.effects.timers.after(ageSampleMs, () => {
      if (this.stopped) return;
      this.readAges()
        .catch((error: unknown) =>
          this.effects.logger.warn(`cannot read queue ages: ${String(error)}`),
        )
        .finally(() => this.schedule());
    });
  }

  /** Reads ages from the store: first for queues never read, then for the least recently read. */
  private async readAges(): Promise<void> {
    const { chosen } = await this.scanIncrementally();
    const inStore = chosen.filter(
      ({ queue }) => queue.readyTotal > 0 && oldestReadyInMemory(queue) === undefined,
    );
    const wanted = new Map(inStore.map((entry) => [entry.queue, entry]));
    for (const queue of this.readySince.keys())
      if (!wanted.has(queue)) this.readySince.delete(queue);
    const unread = inStore.filter(({ queue }) => !this.readySince.has(queue));
    const again = [...this.readySince.keys()].flatMap((queue) => wanted.get(queue) ?? []);
    for (const { shard, queue } of [...unread, ...again].slice(0, ageSampleQueues)) {
      if (this.stopped || !this.shards().includes(shard)) return;
      const since = await shard.readOldestReady(queue);
      this.readySince.delete(queue);
      if (since > 0) this.readySince.set(queue, since);
    }
  }
}

/** Divides up to half of the series among the tenants, and gives the rest to the top queues. */
function* chooseFairly(
  top: TopQueues<ShardQueue>,
  tenants: Iterable<TopQueues<ShardQueue>>,
): Generator<undefined, readonly ShardQueue[]> {
  const { chosen, omitted } = top.choose();
  if (omitted === 0) return chosen;
  const own: ShardQueue[] = [];
  let sinceYield = 0;
  for (const ranking of tenants) {
    const best = ranking.choose().chosen;
    own.push(...best);
    sinceYield += best.length;
    if (sinceYield < constants.queuesPerIteration) continue;
    sinceYield = 0;
    yield;
  }
  const half = constants.metricQueues / 2;
  const fair = interleaveTenants(own, ({ queue }) => queue.tenant.name);
  const all = new Set([...chosen.slice(0, half), ...fair.slice(0, half), ...chosen]);
  return [...all].slice(0, constants.metricQueues);
}

function labelsOf({ shard, queue }: ShardQueue): Record<string, string> {
  return { shard: String(shard.id), tenant: queue.tenant.name, queue: queue.name };
}
