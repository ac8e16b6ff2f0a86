/**
 * Load samples of the last hour for the dashboard's charts, per tenant and for the busiest queues.
 * Each node takes its own samples and keeps them in memory, in fixed-size columns.
 */

import { constants } from "../../../common/base/constants/index.ts";
import type { Effects } from "../../../common/base/effects.ts";
import { TopList } from "../../../common/base/top-queues.ts";
import { systemTenant } from "../../../common/base/webhooks.ts";
import type { QueueLoad } from "../../../engine/shard/queries/queue-loads.ts";
import type { QueueActivity } from "../../../engine/shard/shard-port.ts";
import { type Job, startPeriodicJob } from "../periodic-job.ts";
import { ignoreQueueError } from "../shard-client.ts";
import type { ShardRoutes } from "../shard-routes.ts";
import type { TenantTotals } from "./overview.ts";
import { readRemoteLoads } from "./queue-feed.ts";

/** The values of a sample, in order. For a single queue, `failed` and the age are always 0. */
export const historyNumbers = [
  "createdPerSecond",
  "settledPerSecond",
  "ready",
  "leased",
  "failed",
  "oldestReadyAgeMs",
  "completedPerSecond",
  "failedPerSecond",
] as const;

export interface HistorySample {
  readonly atMs: number;
  /** In the order of `historyNumbers`. */
  readonly values: readonly number[];
}

export type LoadHistory = Pick<LoadSampler, "read">;

const intervalMs = 10_000;
/** One hour of samples. */
const intervals = 360;
/** The maximum numbers of sampled tenants and queues, which use about 600 KB together. */
const maxTenants = 10;
const maxQueues = 40;
const timing = { busyMs: intervalMs, idleMs: intervalMs, maxPauseMs: 3 * intervalMs };
const isIdle = () => false;

interface Series {
  /** Column c of interval i is numbers[c × intervals + i]. NaN means no sample. */
  readonly numbers: Float32Array;
  /** The last interval with activity. */
  usedInterval: number;
}

/** A queue's activity between two samples, and its current counts. */
export interface QueueWork {
  readonly tenant: string;
  readonly queue: string;
  created: number;
  settled: number;
  completed: number;
  /** Failed attempts. */
  failed: number;
  ready: number;
  leased: number;
}

export interface LoadSamplerDeps extends Pick<Effects, "clock" | "timers"> {
  readonly routes: ShardRoutes;
  readonly totals: (tenant: string) => Promise<TenantTotals>;
  /** Returns whether no shard has changed lately, so that remote ones need not be read. */
  readonly isQuiet?: () => boolean;
}

export class LoadSampler {
  private readonly deps: LoadSamplerDeps;
  private readonly times = new Float64Array(intervals);
  private readonly tenants = new Map<string, Series>();
  private readonly queues = new Map<string, Series>();
  /** The counters at the previous sample. */
  private readonly counted = new WeakMap<
    QueueActivity,
    Record<"created" | "settled" | "completed" | "failed", number>
  >();
  /** The busiest queues of the shards without a local replica, when they were last read. */
  private remoteLoads: readonly QueueLoad[] = [];
  private interval = 0;
  /** Monotonic, because setting back the wall clock would cause a spike. */
  private lastMs = 0;
  private job: Job | null = null;

  constructor(deps: LoadSamplerDeps) {
    this.deps = deps;
  }

  stop(): void {
    void this.job?.stop();
  }

  /**
   * Returns the samples, oldest first. A queue with little activity has none.
   * @param queue - null means the sum over the tenant's queues
   */
  read(tenant: string, queue: string | null): readonly HistorySample[] {
    const series =
      queue === null ? this.tenants.get(tenant) : this.queues.get(`${tenant}\0${queue}`);
    const found: HistorySample[] = [];
    if (!series) return found;
    for (
      let interval = Math.max(0, this.interval - intervals);
      interval < this.interval;
      interval++
    ) {
      const i = interval % intervals;
      const values = historyNumbers.map((_, c) => series.numbers[c * intervals + i] as number);
      if (!Number.isNaN(values[0])) found.push({ atMs: this.times[i] as number, values });
    }
    return found;
  }

  /** Takes samples periodically. One that fails leaves a gap. */
  start(): void {
    const round = () => this.sample().then(isIdle, isIdle);
    this.job = startPeriodicJob(this.deps, timing, round);
  }

  /** Takes one sample. */
  async sample(): Promise<void> {
    const { clock } = this.deps;
    const [interval, atMs, nowMs] = [this.interval, clock.wallMs(), clock.monotonicMs()];
    const sinceMs = interval === 0 ? intervalMs : nowMs - this.lastMs;
    this.lastMs = nowMs;
    const work = await this.collectWork(sinceMs);
    const perSecond = (count: number) => (count * 1_000) / Math.max(1, sinceMs);
    const ofTenants = new Map<string, readonly number[]>();
    for (const tenant of this.tenantsOf(work)) {
      const last = this.deps.isQuiet?.() ? this.read(tenant, null).at(-1)?.values : undefined;
      if (last?.every((value) => value === 0)) ofTenants.set(tenant, last);
      if (ofTenants.has(tenant)) continue;
      const totals = await this.deps.totals(tenant).catch(() => null);
      if (totals) ofTenants.set(tenant, numbersOf(totals));
    }
    this.times[interval % intervals] = atMs;
    this.interval++;
    for (const all of [this.tenants, this.queues]) {
      for (const { numbers } of all.values()) {
        for (let c = 0; c < historyNumbers.length; c++)
          numbers[c * intervals + (interval % intervals)] = NaN;
      }
    }
    for (const [tenant, values] of ofTenants) {
      const isUsed = values.some((value) => value > 0);
      this.put(this.tenants, maxTenants, { name: tenant, interval, values, isUsed });
    }
    for (const one of await this.selectQueues(work)) {
      const name = nameOf(one);
      const values = [
        perSecond(one.created),
        perSecond(one.settled),
        one.ready,
        one.leased,
        0,
        0,
        perSecond(one.completed),
        perSecond(one.failed),
      ];
      this.put(this.queues, maxQueues, { name, interval, values, isUsed: eventsOf(one) > 0 });
    }
  }

  /** Returns the activity of the queues since the previous call. */
  private async collectWork(sinceMs: number): Promise<readonly QueueWork[]> {
    const found = new Map<string, QueueWork>();
    const { routes, isQuiet } = this.deps;
    const isRead = !isQuiet?.();
    const remote = isRead ? await readRemoteLoads(routes, "").catch(ignoreQueueError) : null;
    this.remoteLoads = remote?.flat() ?? this.remoteLoads;
    for (const { tenant, queue, ready, leased, rates } of this.remoteLoads) {
      const count = (perSecond = 0) => (remote ? (perSecond * sinceMs) / 1_000 : 0);
      const [created, settled] = [count(rates?.createdPerSecond), count(rates?.settledPerSecond)];
      const [completed, failed] = [count(rates?.completedPerSecond), count(rates?.failedPerSecond)];
      addWork(found, { tenant, queue, created, settled, completed, failed, ready, leased });
    }
    let visited = 0;
    for (const shard of routes.replicas()) {
      for (const activity of shard.stats().activities.all()) {
        const { name: queue, tenant, readyTotal, leased } = activity.queue;
        if (tenant.name === systemTenant) continue;
        if (++visited % constants.queuesPerIteration === 0) {
          await new Promise<void>((resolve) => this.deps.timers.soon(resolve));
        }
        const created = activity.count("created");
        const completed = activity.count("completed");
        const settled = completed + activity.count("failed");
        const failed = activity.failedAttempts;
        const before = this.counted.get(activity) ?? {
          created: 0,
          settled: 0,
          completed: 0,
          failed: 0,
        };
        this.counted.set(activity, { created, settled, completed, failed });
        addWork(found, {
          tenant: tenant.name,
          queue,
          created: created - before.created,
          settled: settled - before.settled,
          completed: completed - before.completed,
          failed: failed - before.failed,
          ready: readyTotal,
          leased,
        });
      }
    }
    // A gap in the chart is better than the load of some shards in place of all.
    return isRead && !remote ? [] : [...found.values()];
  }

  /** Selects the queues that already have samples, and the busiest of the others. */
  private async selectQueues(work: readonly QueueWork[]): Promise<readonly QueueWork[]> {
    const known: QueueWork[] = [];
    const others = new TopList<QueueWork>(maxQueues);
    for (const [i, one] of work.entries()) {
      if ((i + 1) % constants.queuesPerIteration === 0) {
        await new Promise<void>((resolve) => this.deps.timers.soon(resolve));
      }
      if (this.queues.has(nameOf(one))) known.push(one);
      else others.offer(one, eventsOf(one));
    }
    return [...known, ...others.sorted()];
  }

  /**
   * Selects the tenants that already have samples, and busy ones. One extra may replace an idle
   * one.
   */
  private tenantsOf(work: readonly QueueWork[]): readonly string[] {
    const names = new Set(this.tenants.keys());
    for (const one of work) {
      const max = eventsOf(one) > 0 ? maxTenants + 1 : maxTenants;
      if (names.size < max) names.add(one.tenant);
    }
    return [...names];
  }

  private put(
    all: Map<string, Series>,
    max: number,
    sample: { name: string; interval: number; values: readonly number[]; isUsed: boolean },
  ): void {
    const { name, interval, values, isUsed } = sample;
    let series = all.get(name);
    if (!series) {
      if (!isUsed || (all.size >= max && !dropIdle(all, interval))) return;
      const numbers = new Float32Array(historyNumbers.length * intervals).fill(Number.NaN);
      series = { numbers, usedInterval: interval };
      all.set(name, series);
    }
    if (isUsed) series.usedInterval = interval;
    for (const [c, value] of values.entries())
      series.numbers[c * intervals + (interval % intervals)] = value;
  }
}

function addWork(all: Map<string, QueueWork>, work: QueueWork): void {
  const known = all.get(nameOf(work));
  if (known === undefined) all.set(nameOf(work), work);
  else
    for (const name of ["created", "settled", "completed", "failed", "ready", "leased"] as const)
      known[name] += work[name];
}

const eventsOf = ({ created, completed, failed }: QueueWork): number =>
  created + completed + failed;
const nameOf = ({ tenant, queue }: QueueWork): string => `${tenant}\0${queue}`;

/** Evicts the series that has been idle longest. Returns false if none is idle. */
function dropIdle(all: Map<string, Series>, interval: number): boolean {
  const [first] = [...all].sort(([, a], [, b]) => a.usedInterval - b.usedInterval);
  // A series is idle after a minute without activity.
  if (first === undefined || first[1].usedInterval > interval - 6) return false;
  return all.delete(first[0]);
}

function numbersOf(totals: TenantTotals): readonly number[] {
  const all = { ...totals, oldestReadyAgeMs: totals.oldest?.ageMs ?? 0 };
  return historyNumbers.map((name) => all[name]);
}
