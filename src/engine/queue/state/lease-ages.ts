/**
 * Tracks the age of a queue's leases by counting how many began in each time bucket. Buckets are
 * short for young leases, and span at most a sixteenth of their age for old ones.
 */

/** Leases that begin within this many ms share a bucket. */
const bucketMs = 1000;
/** Buckets are merged if their starts are closer than their age divided by this. */
const ageDivisor = 32;
/** The number of buckets above which neighbours are merged. */
const bucketsMax = 64;

interface Bucket {
  readonly fromMs: number;
  count: number;
}

/** The last report of a task, which shows that its worker is not hung. */
export interface LeaseReport {
  readonly blockKey: string;
  readonly offset: number;
  readonly token: number;
  /** When the lease began. */
  readonly sinceMs: number;
  readonly atMs: number;
}

export class LeaseAges {
  /** Oldest first. None is empty. */
  private readonly buckets: Bucket[] = [];
  private mergeAt = bucketsMax;
  /** The number of leases in all buckets. */
  count = 0;
  /** The start of the oldest renewed lease from before this process started; 0 = none. */
  private renewedMs = 0;
  /** By block key and offset; null unless tasks report progress. */
  private reports: Map<string, LeaseReport> | null = null;

  /** Records new leases. All times in this class are queue time. */
  begun(count: number, nowMs: number): void {
    const last = this.buckets.at(-1);
    if (last !== undefined && nowMs - last.fromMs < bucketMs) last.count += count;
    else this.buckets.push({ fromMs: nowMs, count });
    this.count += count;
    if (this.buckets.length > this.mergeAt) this.merge(nowMs);
  }

  /** Records the end of leases that began at `sinceMs`. */
  ended(count: number, sinceMs: number): void {
    const at = this.indexOf(sinceMs);
    const bucket = this.buckets[at];
    if (bucket === undefined) {
      // The leases began before this process started.
      if (sinceMs === this.renewedMs) this.renewedMs = 0;
      return;
    }
    // Some may predate this process, if queue time has not advanced since it started.
    const known = Math.min(count, bucket.count);
    bucket.count -= known;
    this.count -= known;
    if (bucket.count === 0) this.buckets.splice(at, 1);
  }

  /** Records a renewal, which reveals the start of a lease that predates this process. */
  renewed(sinceMs: number): void {
    const first = this.buckets[0];
    if (first !== undefined && sinceMs >= first.fromMs) return;
    if (this.renewedMs === 0 || sinceMs < this.renewedMs) this.renewedMs = sinceMs;
  }

  /**
   * Returns the approximate start of the oldest lease; 0 if there is none.
   * @param leased - the queue's number of leased tasks
   * @param startedMs - when this process began to count
   */
  oldestMs(leased: number, startedMs: number): number {
    if (leased === 0) return 0;
    if (leased > this.count) return this.renewedMs > 0 ? this.renewedMs : startedMs;
    return this.buckets[0]?.fromMs ?? startedMs;
  }

  /** Records a task's report, and returns whether that took a new entry. */
  reported(report: LeaseReport, hasCapacity: boolean): boolean {
    this.reports ??= new Map();
    const key = report.blockKey + report.offset;
    const isKnown = this.reports.has(key);
    if (hasCapacity || isKnown) this.reports.set(key, report);
    return hasCapacity && !isKnown;
  }

  /** Forgets the reports of the leases that have ended, and returns their number. */
  pruneReports(isHeld: (report: LeaseReport) => boolean): number {
    if (this.reports === null) return 0;
    const before = this.reports.size;
    for (const [key, report] of this.reports) if (!isHeld(report)) this.reports.delete(key);
    const { size } = this.reports;
    if (size === 0) this.reports = null;
    return before - size;
  }

  /**
   * Returns the earliest time since which some lease has had no report. Call `pruneReports` first.
   * @param leased - the queue's number of leased tasks, at least 1
   * @param startedMs - when this process began to count; earlier reports are unknown
   */
  silentSinceMs(leased: number, startedMs: number): number {
    // The first count is of the leases that began before this process started.
    const silent = [leased - this.count, ...this.buckets.map(({ count }) => count)];
    let sinceMs = Number.POSITIVE_INFINITY;
    for (const report of this.reports?.values() ?? []) {
      (silent[this.indexOf(report.sinceMs) + 1] as number)--;
      sinceMs = Math.min(sinceMs, report.atMs);
    }
    const oldest = silent.findIndex((count) => count > 0);
    return oldest < 0 ? sinceMs : Math.min(sinceMs, this.buckets[oldest - 1]?.fromMs ?? startedMs);
  }

  /** Returns the bucket of the leases that began at a time; -1 if that precedes all buckets. */
  private indexOf(sinceMs: number): number {
    let at = this.buckets.length - 1;
    while (at >= 0 && (this.buckets[at] as Bucket).fromMs > sinceMs) at--;
    return at;
  }

  private merge(nowMs: number): void {
    const { buckets } = this;
    let to = 0;
    for (const bucket of buckets.slice(1)) {
      const kept = buckets[to] as Bucket;
      const isClose = bucket.fromMs - kept.fromMs < (nowMs - kept.fromMs) / ageDivisor;
      if (isClose) kept.count += bucket.count;
      else buckets[++to] = bucket;
    }
    buckets.length = to + 1;
    this.mergeAt = Math.max(bucketsMax, 2 * buckets.length);
  }
}
