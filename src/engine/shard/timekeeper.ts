/**
 * Keeps a shard's wall time (engine/queue/state/wall-time.ts) with the clocks of a majority of its voters.
 * It runs on the leader. A small error is slewed away. A larger one is a step of the wall clocks:
 * once it has lasted for `constants.clockStepHoldMs`, the leader logs a new offset, and queue time
 * runs on undisturbed.
 */
import type { StoreId } from "../../common/base/brand.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Clock, Logger } from "../../common/base/effects.ts";
import type { Command } from "../queue/registry.ts";
import type { State } from "../queue/state/state.ts";
import type { LeaderClock } from "./leader-clock.ts";
import type { CommandCallback } from "./proposer.ts";
import type { AgreedTime, WallClocks } from "./wall-clocks.ts";

export interface TimekeeperDeps {
  readonly state: State;
  readonly clock: Clock;
  readonly leaderClock: LeaderClock;
  readonly clocks: WallClocks;
  readonly logger: Logger;
  readonly voters: () => readonly StoreId[];
  /** See `ShardDeps.latestQueueMs`. */
  readonly latestQueueMs: (() => number) | undefined;
  /** See `ShardDeps.isOffline`. */
  readonly isOffline: boolean;
  /** The longest that a leader without a time waits for the clocks of all voters, ms. */
  readonly waitMs: number;
  readonly propose: (command: Command, callback: CommandCallback) => void;
}

/** Commands that were stamped before a step have been applied this long after it, ms. */
const settleMs = 2_000;
/** A sole voter whose clock is further than this from the last write wants it confirmed, ms. */
const unconfirmedGapMs = 60_000;
/** The longest that it waits for the nodes that are to join it, ms. */
const confirmationMs = 5_000;

export class Timekeeper {
  private readonly deps: TimekeeperDeps;
  /** The offset in use while the log does not have it yet. */
  private unloggedOffsetMs: number | null = null;
  private isLogging = false;
  /** An error beyond the tolerance, and the monotonic time since which it has been the same. */
  private pending: { readonly errorMs: number; readonly sinceMs: number } | null = null;
  /** The monotonic time since which `begin` has waited for more clocks. */
  private waitingSinceMs: number | null = null;
  /** The monotonic time at which to look for positions that are ahead of the wall time. */
  private checkAtMs = 0;

  constructor(deps: TimekeeperDeps) {
    this.deps = deps;
  }

  private get offsetMs(): number {
    return this.unloggedOffsetMs ?? this.deps.state.wall.offsetMs;
  }

  /** Returns the shard's wall time. The local clock is more precise, as long as it agrees. */
  wallMs(): number {
    const ownMs = this.deps.clock.wallMs();
    const sharedMs = this.deps.leaderClock.now() + this.offsetMs;
    return isTolerable(ownMs - sharedMs) ? ownMs : sharedMs;
  }

  /**
   * Call before a new leader logs anything. One that has not learned the time from a predecessor
   * derives it from the wall clocks.
   * @returns false if it has to wait for more of them
   */
  begin(): boolean {
    const { state, clock, leaderClock, clocks, voters, waitMs } = this.deps;
    if (this.deps.isOffline) {
      if (!leaderClock.isSet) leaderClock.set(state.counters.timeMs);
      return true;
    }
    leaderClock.observe(state.counters.timeMs);
    if (this.unloggedOffsetMs !== null) {
      this.log();
      return true;
    }
    if (leaderClock.isSet) return true;
    const agreed = clocks.agreed(voters());
    if (agreed === null) return false;
    this.waitingSinceMs ??= clock.monotonicMs();
    const isOpen = !agreed.isComplete && !isTolerable(agreed.latestMs - agreed.earliestMs);
    if (isOpen && clock.monotonicMs() - this.waitingSinceMs < waitMs) return false;
    if (this.needsConfirmation(agreed, this.waitingSinceMs)) return false;
    if (!leaderClock.isSet) leaderClock.set(this.queueTimeAtStart(agreed));
    const errorMs = this.errorOf(agreed);
    if (!isTolerable(errorMs)) this.step(errorMs);
    return true;
  }

  private needsConfirmation({ isUnconfirmed, earliestMs }: AgreedTime, sinceMs: number): boolean {
    const { state, clock } = this.deps;
    if (!isUnconfirmed || state.counters.timeMs === 0) return false;
    const gapMs = Math.abs(earliestMs - state.wall.of(state.counters.timeMs));
    return gapMs > unconfirmedGapMs && clock.monotonicMs() - sinceMs < confirmationMs;
  }

  /** Returns the queue time of the last entry plus the time that has certainly passed since. */
  private queueTimeAtStart({ earliestMs, latestMs }: AgreedTime): number {
    const { state, latestQueueMs } = this.deps;
    const { offsetMs, previousOffsetMs } = state.wall;
    const lastMs = state.counters.timeMs;
    if (lastMs - (latestMs - offsetMs) > constants.clockToleranceMs) {
      // The clock is before the last write. Ids of different shards should still sort by creation.
      return Math.max(lastMs, latestQueueMs?.() ?? 0);
    }
    // A gap as long as the last step back may be its correction, and must not end every duration.
    const isUndone =
      previousOffsetMs > offsetMs &&
      earliestMs - previousOffsetMs >= lastMs - constants.clockToleranceMs;
    return Math.max(lastMs, earliestMs - (isUndone ? previousOffsetMs : offsetMs));
  }

  /** Returns how far the wall time must move so that no majority contradicts it. */
  private errorOf({ earliestMs, latestMs }: AgreedTime): number {
    const wallMs = this.deps.leaderClock.now() + this.offsetMs;
    return Math.min(Math.max(wallMs, earliestMs), latestMs) - wallMs;
  }

  /** Call at every tick while the replica serves. */
  tick(): void {
    const { clock, clocks, leaderClock, voters } = this.deps;
    const agreed = clocks.agreed(voters());
    if (agreed === null || this.isLogging || this.deps.isOffline) return;
    const [errorMs, nowMs] = [this.errorOf(agreed), clock.monotonicMs()];
    if (isTolerable(errorMs)) {
      this.pending = null;
      leaderClock.slew(errorMs);
      if (this.unloggedOffsetMs !== null || this.hasPositionsAhead(nowMs)) this.log();
    } else if (this.pending === null || !isTolerable(errorMs - this.pending.errorMs)) {
      this.pending = { errorMs, sinceMs: nowMs };
    } else if (nowMs - this.pending.sinceMs >= constants.clockStepHoldMs) this.step(errorMs);
  }

  /** Finds what a command that overtook a step has left in the future. */
  private hasPositionsAhead(nowMs: number): boolean {
    const { state } = this.deps;
    if (nowMs < this.checkAtMs) return false;
    this.checkAtMs = Number.POSITIVE_INFINITY;
    const wallMs = this.wallMs() + constants.clockToleranceMs;
    return state.wallPositions.some((positions) => positions.areAfter(state, wallMs));
  }

  private step(byMs: number): void {
    const { clock, leaderClock, logger } = this.deps;
    const text =
      byMs < 0
        ? "the clock is before the last write: wall time is set back; if the clock is right, run quorumq clock repair"
        : "the clock has moved ahead: wall time is set forward";
    logger.warn(text, { byMs });
    // The step gets a millisecond of its own, so that earlier timestamps keep their offset.
    leaderClock.observe(leaderClock.now() + 1);
    this.unloggedOffsetMs = this.offsetMs + byMs - 1;
    this.pending = null;
    if (byMs < 0) this.checkAtMs = clock.monotonicMs() + settleMs;
    this.log();
  }

  /** Logs the offset in use, unless such a command is in flight. */
  private log(): void {
    if (this.isLogging) return;
    this.isLogging = true;
    const failed = () => {
      this.isLogging = false;
    };
    const done = () => {
      this.isLogging = false;
      if (this.unloggedOffsetMs === this.deps.state.wall.offsetMs) this.unloggedOffsetMs = null;
    };
    this.deps.propose({ kind: "setWallClock", offsetMs: this.offsetMs }, { done, failed });
  }

  /** Call when the replica is no longer the leader. */
  end(): void {
    this.unloggedOffsetMs = null;
    this.pending = null;
    this.waitingSinceMs = null;
    this.checkAtMs = 0;
  }
}

function isTolerable(errorMs: number): boolean {
  return Math.abs(errorMs) <= constants.clockToleranceMs;
}
