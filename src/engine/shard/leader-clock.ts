/**
 * Leader time, the only time that is written to the log. It follows the monotonic clock, so a wall
 * clock jump expires nothing, and timekeeper.ts slews it by at most 0.5%. On a leader it never goes
 * backwards.
 */
import type { Clock } from "../../common/base/effects.ts";

const slewRate = 0.005;
/** Offset samples are kept for two windows of this length, ms. Clocks drift over longer periods. */
const windowMs = 2_000;

export class LeaderClock {
  /**
   * The term of the leader whose time this clock continues; 0 if it started from the wall clock and
   * has not followed a leader since (engine/queue/commands/time-anchor.ts).
   */
  sinceTerm = 0;
  /** Whether it has been set or has followed a leader. Until then it is only an estimate. */
  isSet = false;
  private readonly clock: Clock;
  private readonly estimator = new OffsetEstimator();
  private time: number;
  private slewLeft = 0;
  private monotonic: number;

  constructor(clock: Clock, estimateMs: number) {
    this.clock = clock;
    this.time = estimateMs;
    this.monotonic = clock.monotonicMs();
  }

  /** Sets the clock of a leader that has followed no other. */
  set(timeMs: number): void {
    this.isSet = true;
    this.monotonic = this.clock.monotonicMs();
    this.time = timeMs;
  }

  /** Gradually moves the clock by `errorMs`, instead of by what is left from the previous call. */
  slew(errorMs: number): void {
    this.advance();
    this.slewLeft = errorMs;
  }

  /** Records that this replica leads in `term`, which makes this clock authoritative. */
  becomeLeader(term: number): void {
    this.sinceTerm = term;
  }

  /** Returns integer ms since the Unix epoch. */
  now(): number {
    this.advance();
    return Math.floor(this.time);
  }

  /** Advances the clock to an entry's leader time if that is ahead. */
  observe(timeMs: number): void {
    this.advance();
    if (timeMs > this.time) this.time = timeMs;
  }

  /**
   * Synchronizes a follower with the time in a leader's message, so that it can continue the
   * leader's clock after an election even if its own wall clock is wrong. The least delayed message
   * of the last few seconds determines the offset.
   * @param term - the leader's term
   */
  follow(timeMs: number, term: number): void {
    this.isSet = true;
    this.slewLeft = 0;
    this.sinceTerm = term;
    this.monotonic = this.clock.monotonicMs();
    this.time = this.monotonic + this.estimator.offset(timeMs, term, this.monotonic);
  }

  private advance(): void {
    const now = this.clock.monotonicMs();
    const elapsed = now - this.monotonic;
    if (elapsed <= 0) return;
    this.monotonic = now;
    const maxSlew = elapsed * slewRate;
    const slew = Math.max(-maxSlew, Math.min(maxSlew, this.slewLeft));
    this.slewLeft -= slew;
    this.time += elapsed + slew;
  }
}

/** Estimates how far another node's clock is ahead of the local monotonic clock. */
export class OffsetEstimator {
  private term = 0;
  private fromMs = 0;
  private current = Number.NEGATIVE_INFINITY;
  private previous = Number.NEGATIVE_INFINITY;

  offset(timeMs: number, term: number, nowMs: number): number {
    const offset = timeMs - nowMs;
    if (term !== this.term || nowMs - this.fromMs >= windowMs) {
      this.previous = term === this.term ? this.current : offset;
      this.current = offset;
      this.term = term;
      this.fromMs = nowMs;
    } else this.current = Math.max(this.current, offset);
    return Math.max(this.current, this.previous);
  }
}
