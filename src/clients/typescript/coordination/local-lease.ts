/**
 * A process's conservative view of a lease. The server times the lease from receipt of the renewal.
 * The holder times it from the send and subtracts a margin, so it always stops first.
 */
import type { Clock } from "../../../common/base/effects.ts";

/** An instant as read from both of the process's clocks. */
export interface ClockReading {
  readonly monotonicMs: number;
  readonly wallMs: number;
}

/**
 * Fraction of a lease that its holder relies on. The rest covers clock drift of up to five percent,
 * both here and on the server.
 */
const safeFraction = 7 / 8;

/** Returns the margin in ms between the holder's assumed expiry and the actual one. */
export function marginOf(leaseMs: number): number {
  return leaseMs * (1 - safeFraction);
}

export function readClocks(clock: Clock): ClockReading {
  return { monotonicMs: clock.monotonicMs(), wallMs: clock.wallMs() };
}

/** Difference in ms between the two clocks' progress above which one is assumed to have jumped. */
const jumpMs = 50;

export class LocalLease {
  private readonly clock: Clock;
  /** When the renewal was sent, or when a jump between the two clocks was last detected. */
  private since: ClockReading = { monotonicMs: 0, wallMs: 0 };
  /** The time that remained at `since`. 0 means expired, whatever the clocks show later. */
  private leftThenMs = 0;

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /**
   * Records a successful renewal.
   * @param sent - the time just before the request was sent
   * @param leaseMs - the requested duration
   */
  renewed(sent: ClockReading, leaseMs: number): void {
    this.since = sent;
    this.leftThenMs = leaseMs * safeFraction;
  }

  ended(): void {
    this.leftThenMs = 0;
  }

  /**
   * The time in ms for which the lease is certainly valid, or 0. The clock that advanced further
   * counts: the monotonic clock stops while a virtual machine is suspended, and the wall clock can
   * be set back. A detected jump is recorded, so that setting the wall clock back later cannot hide
   * an earlier suspension.
   */
  get leftMs(): number {
    if (this.leftThenMs === 0) return 0;
    const now = readClocks(this.clock);
    const monotonicMs = now.monotonicMs - this.since.monotonicMs;
    const wallMs = now.wallMs - this.since.wallMs;
    const leftMs = Math.max(0, this.leftThenMs - Math.max(monotonicMs, wallMs));
    if (leftMs === 0 || Math.abs(wallMs - monotonicMs) > jumpMs) {
      this.since = now;
      this.leftThenMs = leftMs;
    }
    return leftMs;
  }
}
