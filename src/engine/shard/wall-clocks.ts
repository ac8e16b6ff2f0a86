/**
 * The wall clocks of a group's voters. A replica puts its wall clock into every Raft message that
 * carries no leader time, so a leader knows a majority of them from its election on.
 */
import type { StoreId } from "../../common/base/brand.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Clock } from "../../common/base/effects.ts";
import { OffsetEstimator } from "./leader-clock.ts";

/** A reading is ignored once it is this old, ms. */
const readingMs = 5_000;

interface Reading {
  readonly estimator: OffsetEstimator;
  /** The peer's wall clock minus the local monotonic clock. */
  offsetMs: number;
  atMs: number;
}

/**
 * The times that a majority does not contradict: a majority of the clocks is at `earliestMs` or
 * later, and a majority is at `latestMs` or earlier. If all of an odd number of voters report, both
 * are the median.
 */
export interface AgreedTime {
  readonly earliestMs: number;
  readonly latestMs: number;
  /** Whether every voter's clock is known. */
  readonly isComplete: boolean;
  /** Set if this is the clock of a sole voter that knows too few clocks of its future voters. */
  readonly isUnconfirmed?: true;
}

/**
 * Returns how far the clock of each node that is to join a sole voter is ahead of the local one, in
 * ms; null where that is unknown.
 */
export type JoinerClocks = () => readonly (number | null)[];

export class WallClocks {
  private readonly clock: Clock;
  private readonly self: StoreId;
  private readonly readings = new Map<StoreId, Reading>();
  private readonly joiners: JoinerClocks;

  constructor(clock: Clock, self: StoreId, joiners: JoinerClocks = () => []) {
    this.joiners = joiners;
    this.clock = clock;
    this.self = self;
  }

  /** Returns this node's wall clock, as it is sent. */
  reading(): number {
    return this.clock.wallMs();
  }

  /** Records the time in a peer's message. */
  record(from: StoreId, timeMs: number): void {
    const atMs = this.clock.monotonicMs();
    let reading = this.readings.get(from);
    if (!reading || atMs - reading.atMs > readingMs) {
      reading = { estimator: new OffsetEstimator(), offsetMs: 0, atMs };
      this.readings.set(from, reading);
    }
    reading.atMs = atMs;
    reading.offsetMs = reading.estimator.offset(timeMs, 1, atMs);
  }

  /** Returns null while the clocks of less than a majority are known. */
  agreed(voters: readonly StoreId[]): AgreedTime | null {
    const [nowMs, ownMs] = [this.clock.monotonicMs(), this.clock.wallMs()];
    for (const [id, { atMs }] of this.readings) {
      if (nowMs - atMs > readingMs) this.readings.delete(id);
    }
    const times: number[] = [];
    for (const id of voters) {
      const offsetMs = id === this.self ? null : this.readings.get(id)?.offsetMs;
      if (offsetMs === undefined) continue;
      const timeMs = offsetMs === null ? ownMs : Math.round(nowMs + offsetMs);
      // Readings lag by the network's delay, so a clock close to the local one counts as equal.
      times.push(Math.abs(timeMs - ownMs) <= constants.clockToleranceMs ? ownMs : timeMs);
    }
    // A restored node is the only voter at first, but its clock must not decide alone.
    const joiners = voters.length === 1 && voters[0] === this.self ? this.joiners() : [];
    for (const aheadMs of joiners) {
      if (aheadMs === null) continue;
      times.push(
        ownMs + (Math.abs(aheadMs) <= constants.clockToleranceMs ? 0 : Math.round(aheadMs)),
      );
    }
    times.sort((a, b) => a - b);
    const count = voters.length + joiners.length;
    const majority = (count >> 1) + 1;
    if (joiners.length > 0 && times.length < majority) {
      return { earliestMs: ownMs, latestMs: ownMs, isComplete: false, isUnconfirmed: true };
    }
    const [earliestMs, latestMs] = [times[times.length - majority], times[majority - 1]];
    if (earliestMs === undefined || latestMs === undefined) return null;
    return { earliestMs, latestMs, isComplete: times.length === count };
  }
}
