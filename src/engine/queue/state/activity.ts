/**
 * Per-queue event counts, durations and lease ages, for metrics. They are not replicated: each
 * replica counts from the start of its process, in queue time. Updated once per batch of tasks,
 * never per task.
 */
import { interleaveTenants, type Pool, type PoolLedger, TenantSlots } from "../pools.ts";
import { LeaseAges, type LeaseReport } from "./lease-ages.ts";
import type { Queue } from "./queue.ts";

/** The counted events, in the order of their counters. `failed` counts tasks, for any reason. */
export const queueEvents = ["created", "completed", "failed", "nacked", "lease_expired"] as const;
export type QueueEvent = (typeof queueEvents)[number];

/** The upper bounds of the duration histograms' buckets, in ms. */
export const durationBoundsMs = [10, 50, 250, 1_000, 5_000, 30_000, 120_000, 600_000, 3_600_000];

/** The size of a histogram: its buckets, then the sum in ms. */
const histogramSize = durationBoundsMs.length + 2;
const waitingFrom = queueEvents.length;
const workingFrom = waitingFrom + histogramSize;

/** The time constant of the recent attempts and durations in ms, so that old ones fade. */
const recentDecayMs = 600_000;

/** A histogram of durations. */
export interface Durations {
  /** One count per bound, and one for longer durations. */
  readonly counts: readonly number[];
  readonly sumMs: number;
}

export interface RecentAttempts {
  readonly failures: number;
  readonly successes: number;
}

/** The claims and results of about the last ten minutes, as fractions, with the sums of their times. */
export interface RecentDurations {
  readonly claims: number;
  readonly waitedMs: number;
  readonly results: number;
  readonly workedMs: number;
}

export class QueueActivity {
  readonly queue: Queue;
  readonly leases = new LeaseAges();
  /** The queue time of the last update, in ms. */
  usedMs = 0;
  /** The number of attempts that were failed or nacked, or whose lease expired. */
  failedAttempts = 0;
  private readonly counters = new Float64Array(workingFrom + histogramSize);
  /** The exponentially decaying counts of attempts and sums of durations, as of `decayedMs`. */
  private failures = 0;
  private successes = 0;
  private claims = 0;
  private waitedMs = 0;
  private results = 0;
  private workedMs = 0;
  private decayedMs = 0;

  constructor(queue: Queue) {
    this.queue = queue;
  }

  add(event: QueueEvent, count: number): void {
    (this.counters[queueEvents.indexOf(event)] as number) += count;
  }

  /** Counts attempts that have ended, for the recent rates. */
  addAttempts(hasSucceeded: boolean, count: number): void {
    if (!hasSucceeded) this.failedAttempts += count;
    this.decay();
    if (hasSucceeded) this.successes += count;
    else this.failures += count;
  }

  private decay(): void {
    if (this.usedMs <= this.decayedMs) return;
    const weight = this.weightAt(this.usedMs);
    this.failures *= weight;
    this.successes *= weight;
    this.claims *= weight;
    this.waitedMs *= weight;
    this.results *= weight;
    this.workedMs *= weight;
    this.decayedMs = this.usedMs;
  }

  private weightAt(nowMs: number): number {
    return Math.exp(Math.min(0, this.decayedMs - nowMs) / recentDecayMs);
  }

  /** Returns the failed and successful attempts of about the last ten minutes, as fractions. */
  recentAttempts(nowMs: number): RecentAttempts {
    const weight = this.weightAt(nowMs);
    return { failures: this.failures * weight, successes: this.successes * weight };
  }

  recentDurations(nowMs: number): RecentDurations {
    const weight = this.weightAt(nowMs);
    return {
      claims: this.claims * weight,
      waitedMs: this.waitedMs * weight,
      results: this.results * weight,
      workedMs: this.workedMs * weight,
    };
  }

  /** Returns the rate of failed, nacked and expired attempts, averaged over about ten minutes. */
  failedPerMinute(nowMs: number): number {
    return (this.failures * this.weightAt(nowMs) * 60_000) / recentDecayMs;
  }

  count(event: QueueEvent): number {
    return this.counters[queueEvents.indexOf(event)] as number;
  }

  /** The total by which the busiest queues are ranked. */
  get events(): number {
    return this.count("created") + this.count("completed") + this.count("nacked");
  }

  addWaiting(count: number, ms: number): void {
    this.addDuration(waitingFrom, count, ms);
    this.decay();
    this.claims += count;
    this.waitedMs += count * ms;
  }

  addWorking(count: number, ms: number): void {
    this.addDuration(workingFrom, count, ms);
    this.decay();
    this.results += count;
    this.workedMs += count * ms;
  }

  private addDuration(from: number, count: number, ms: number): void {
    let at = 0;
    while (at < durationBoundsMs.length && ms > (durationBoundsMs[at] as number)) at++;
    (this.counters[from + at] as number) += count;
    (this.counters[from + histogramSize - 1] as number) += count * ms;
  }

  /** The time from ready to claimed. */
  get waiting(): Durations {
    return this.durations(waitingFrom);
  }

  /** The time from claimed to the worker's result. */
  get working(): Durations {
    return this.durations(workingFrom);
  }

  private durations(from: number): Durations {
    const sumAt = from + histogramSize - 1;
    return {
      counts: [...this.counters.subarray(from, sumAt)],
      sumMs: this.counters[sumAt] as number,
    };
  }
}

export const progressPool: Pool = {
  name: "progress",
  remedy: "finish tasks that have reported progress",
};

/** The activity of recently used queues, and of queues with leases. */
export class Activities {
  private readonly byQueue = new Map<object, QueueActivity>();
  private readonly max: number;
  private capacity: number;
  private readonly reports: TenantSlots;
  /** The queue time since which lease starts are recorded; 0 before the first use. */
  private startedMs = 0;

  /** @param max - the number of queues without leases whose activity is kept */
  constructor(max: number, ledger: PoolLedger) {
    this.max = max;
    this.reports = new TenantSlots(progressPool, ledger);
    this.capacity = max;
  }

  all(): Iterable<QueueActivity> {
    return this.byQueue.values();
  }

  find(queue: Queue): QueueActivity | undefined {
    return this.byQueue.get(queue);
  }

  /**
   * Returns when the queue's oldest lease began; 0 if there is none. A lease from before this
   * process started counts from that start, until it is renewed.
   * @param nowMs - queue time
   */
  oldestLeaseMs(queue: Pick<Queue, "leased">, nowMs: number): number {
    if (this.startedMs === 0) this.startedMs = nowMs;
    if (queue.leased === 0) return 0;
    const { startedMs } = this;
    return this.byQueue.get(queue)?.leases.oldestMs(queue.leased, startedMs) ?? startedMs;
  }

  /** Returns the earliest time since which one of a queue's leases has reported nothing. */
  silentSinceMs({ queue, leases }: QueueActivity): number {
    return leases.silentSinceMs(queue.leased, this.startedMs);
  }

  /** Returns the queue's activity, creating it if needed. @param nowMs - queue time */
  of(queue: Queue, nowMs: number): QueueActivity {
    if (this.startedMs === 0) this.startedMs = nowMs;
    let activity = this.byQueue.get(queue);
    if (activity === undefined) {
      if (this.byQueue.size >= this.capacity) this.evictIdle();
      activity = new QueueActivity(queue);
      this.byQueue.set(queue, activity);
    }
    activity.usedMs = nowMs;
    return activity;
  }

  /**
   * Records a report of progress or of log lines, unless the tenant has no slot for it.
   * @param slotsMax - see `State.slotsMax`
   */
  reported(queue: Queue, report: LeaseReport, slotsMax: number): void {
    const { name } = queue.tenant;
    const { leases } = this.of(queue, report.atMs);
    if (leases.reported(report, this.reports.hasCapacity(name, slotsMax)))
      this.reports.add(name, 1);
  }

  /** Forgets the reports of a queue's leases that have ended. */
  pruneReports({ queue, leases }: QueueActivity, isHeld: (report: LeaseReport) => boolean): void {
    const count = leases.pruneReports(isHeld);
    if (count > 0) this.reports.add(queue.tenant.name, -count);
  }

  forget(queue: Queue): void {
    const activity = this.byQueue.get(queue);
    if (activity) this.pruneReports(activity, () => false);
    this.byQueue.delete(queue);
  }

  /**
   * Evicts half of the capacity at once, so that a new queue rarely causes a full scan. The tenants
   * with the most queues lose their least recently used ones.
   */
  private evictIdle(): void {
    const idle = [...this.byQueue.values()].filter(({ leases }) => leases.count === 0);
    const newestFirst = idle.sort((a, b) => a.usedMs - b.usedMs).reverse();
    const ranked = interleaveTenants(newestFirst, ({ queue }) => queue.tenant.name);
    for (const { queue } of ranked.slice(-Math.ceil(this.max / 2))) this.forget(queue);
    this.capacity = Math.max(this.max, this.byQueue.size + Math.ceil(this.max / 2));
  }
}
