/**
 * The sliding window of a rate limit. A used permit becomes free again one window later. So no
 * period sees more task starts than there are permits, and no permit is lost while a queue is idle.
 *
 * If the burst is smaller than the rate, each permit is used many times per period, and always
 * slightly after it became free. To still reach the rate, the permit's next window starts when its
 * previous one ended, provided that was at most one window ago. A period then exceeds the rate by
 * at most one burst.
 */
import { type ByteReader, type ByteWriter, DecodeError } from "../../../common/base/bytes.ts";

/** The number of permits of a rate, and the length of its window. */
export interface Rate {
  readonly permits: number;
  readonly windowMs: number;
  /** How long after a permit became free its use is still backdated; 0 or `windowMs`. */
  readonly graceMs: number;
}

/** The resolution of a window. Permits used within one bucket become free together. */
const bucketsPerWindow = 100;

/** Keeps expiry times within what a row can store. */
const untilMsMax = 2 ** 48;

/** The permits that stand for a block. Half as many are still more than a window can otherwise hold. */
const blockPermits = 2 ** 48;
const isBlock = (count: number) => count > blockPermits / 2;

/** Returns when permits that are used now become free, rounded up to a bucket. */
export function windowEnd(nowMs: number, windowMs: number): number {
  const step = Math.max(1, Math.floor(windowMs / bucketsPerWindow));
  return Math.ceil((nowMs + windowMs) / step) * step;
}

interface Bucket {
  readonly atMs: number;
  readonly count: number;
}

export class SlidingWindow {
  /** Expiry times in ascending order, and the number of permits for each. */
  private readonly times: number[] = [];
  private readonly counts: number[] = [];
  /** The number of permits in the window, as of the last call of `expire`. */
  total = 0;
  /** Expired permits that are still within the grace period, in ascending order of time. */
  private expired: Bucket[] = [];

  /** Returns the number of permits that are still in the window at `nowMs`. */
  usedAt(nowMs: number): number {
    let used = this.total;
    for (let i = 0; i < this.times.length && (this.times[i] as number) <= nowMs; i++) {
      used -= this.counts[i] as number;
    }
    return used;
  }

  /** Returns the time from which at most `max` permits are in the window. */
  whenBelow(max: number): number {
    let used = this.total;
    for (let i = 0; i < this.times.length; i++) {
      used -= this.counts[i] as number;
      if (used <= max) return this.times[i] as number;
    }
    return 0;
  }

  /** Whether no permit is in the window or in its grace period. */
  get isEmpty(): boolean {
    return this.total + this.expired.length === 0;
  }

  /** The time at which the last permit expires or expired; 0 if the window is empty. */
  get lastMs(): number {
    return this.times.at(-1) ?? this.expired.at(-1)?.atMs ?? 0;
  }

  /**
   * Removes expired permits from the window.
   * @param graceMs - see `Rate`
   * @param max - this shard's permits; expired permits beyond that number now belong to other
   *   shards
   */
  expire(nowMs: number, graceMs = 0, max = Number.POSITIVE_INFINITY): void {
    let count = 0;
    while (count < this.times.length && (this.times[count] as number) <= nowMs) {
      const expired = { atMs: this.times[count] as number, count: this.counts[count] as number };
      this.total -= expired.count;
      if (graceMs > 0) this.expired.push(expired);
      count++;
    }
    if (count > 0) {
      this.times.splice(0, count);
      this.counts.splice(0, count);
    }
    if (this.expired.length === 0) return;
    this.expired = this.expired.filter(({ atMs }) => atMs > nowMs - graceMs);
    const sum = this.expired.reduce((all, bucket) => all + bucket.count, 0);
    this.takeExpired(Math.min(sum, sum + this.total - max));
  }

  /** Removes and returns the permits that expired first. */
  private takeExpired(count: number): Bucket[] {
    const taken: Bucket[] = [];
    for (let left = count; left > 0 && this.expired.length > 0;) {
      const [first, ...rest] = this.expired as [Bucket, ...Bucket[]];
      const amount = Math.min(left, first.count);
      taken.push({ atMs: first.atMs, count: amount });
      left -= amount;
      const remainder = { atMs: first.atMs, count: first.count - amount };
      this.expired = remainder.count > 0 ? [remainder, ...rest] : rest;
    }
    return taken;
  }

  /** Consumes permits. Call `expire` first. */
  use(count: number, rate: Rate, nowMs: number): void {
    let free = Math.min(count, Math.max(0, rate.permits - this.total));
    const excess = count - free;
    for (const expired of this.takeExpired(free)) {
      this.add(windowEnd(expired.atMs, rate.windowMs), expired.count);
      free -= expired.count;
    }
    if (free > 0) this.add(windowEnd(nowMs, rate.windowMs), free);
    // Cost beyond the available permits is charged to later periods.
    const windows = 1 + Math.ceil(excess / rate.permits);
    if (excess > 0) this.add(windowEnd(nowMs, windows * rate.windowMs), excess);
  }

  /**
   * Moves the permits in the window to where a new rate would have put them. Call `expire` first.
   * Without a rate, none stay.
   */
  retime(before: Rate, after: Rate, nowMs: number): void {
    if (before.permits === after.permits && before.windowMs === after.windowMs) return;
    const [times, counts] = [[...this.times], [...this.counts]];
    this.clear();
    if (Math.max(before.permits, after.permits) === Number.POSITIVE_INFINITY) return;
    const lastMs = windowEnd(nowMs, before.windowMs);
    for (const [i, atMs] of times.entries()) {
      const count = counts[i] as number;
      let until = windowEnd(Math.min(nowMs, atMs - before.windowMs), after.windowMs);
      if (isBlock(count)) until = atMs;
      else if (atMs > lastMs) {
        // Cost that was charged to later periods is paid off at the new rate.
        const windows = ((atMs - lastMs) / before.windowMs) * (before.permits / after.permits);
        until = windowEnd(nowMs, Math.ceil((1 + windows) * after.windowMs));
      }
      if (until > nowMs) this.add(Math.min(until, untilMsMax), count);
    }
  }

  clear(): void {
    this.times.length = 0;
    this.counts.length = 0;
    this.total = 0;
    this.expired = [];
  }

  /** Uses up all permits until a time, whatever the rate is or becomes. 0 only ends an earlier block. */
  blockUntil(untilMs: number): void {
    const at = this.counts.findIndex(isBlock);
    if (at >= 0) {
      const [count = 0] = this.counts.splice(at, 1);
      const [atMs = 0] = this.times.splice(at, 1);
      this.total -= count;
      if (count > blockPermits) this.add(atMs, count - blockPermits);
    }
    if (untilMs > 0) this.add(untilMs, blockPermits);
  }

  private add(until: number, count: number): void {
    const { times, counts } = this;
    let usedAt = times.length;
    while (usedAt > 0 && (times[usedAt - 1] as number) >= until) usedAt--;
    this.total += count;
    if (times[usedAt] === until) {
      (counts[usedAt] as number) += count;
      return;
    }
    times.splice(usedAt, 0, until);
    counts.splice(usedAt, 0, count);
  }

  /**
   * Refunds up to `count` permits that expire no later than `until`.
   * @param until - when the refunded permits would have expired
   */
  refund(count: number, until: number): void {
    let left = count;
    while (left > 0 && this.times.length > 0 && (this.times[0] as number) <= until) {
      const amount = Math.min(left, this.counts[0] as number);
      (this.counts[0] as number) -= amount;
      this.total -= amount;
      left -= amount;
      if (this.counts[0] !== 0) return;
      this.times.shift();
      this.counts.shift();
    }
  }

  /** Writes expired permits together with the others. The next `expire` separates them again. */
  encode(out: ByteWriter): void {
    const used = this.times.map((atMs, i) => ({ atMs, count: this.counts[i] as number }));
    out.varint(this.expired.length + used.length);
    let before = 0;
    for (const { atMs, count } of [...this.expired, ...used]) {
      out.varint(atMs - before);
      out.varint(count);
      before = atMs;
    }
  }

  /** @throws DecodeError */
  decode(input: ByteReader): void {
    const length = input.varint();
    if (2 * length > input.left) throw new DecodeError(`${length} times of permits`);
    let time = 0;
    for (let i = 0; i < length; i++) {
      time += input.varint();
      this.add(time, input.varint());
    }
  }
}
