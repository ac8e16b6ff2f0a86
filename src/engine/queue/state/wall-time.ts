/**
 * The replicated relation between queue time and wall time.
 *
 * Queue time is steady and never goes back. It measures every duration, and orders ids. Wall time
 * is what clients send and see: queue time plus an offset, which changes in *steps* when the wall
 * clock is corrected (commands/wall-clock.ts). Timestamps are stored in queue time and converted
 * when they are read, with the offset of their moment, so a step rewrites no row.
 */
import { untilResumed } from "./block.ts";

/**
 * Added to a wall time, such as `runAt`, that is stored as a due time. Such times have their own
 * range of the due index, and so move with the wall clock. As a queue time it is the year 6429.
 */
export const wallDueBase = 2 ** 47;

export interface ClockStep {
  /** The queue time from which the offset applies. */
  readonly fromMs: number;
  /** Wall time minus queue time. */
  readonly offsetMs: number;
}

/** The steps that are remembered. Beyond that the smallest is dropped, which shifts timestamps. */
const stepsMax = 64;

export class WallTime {
  /** The current offset. */
  offsetMs = 0;
  /** Oldest first. Before the first step the offset is 0. */
  steps: readonly ClockStep[] = [];
  /** The latest wall time from which the clock or a schedule was set back; 0 if none since the last repair. */
  setBackFromMs = 0;

  /** The offset before the last step. */
  get previousOffsetMs(): number {
    return this.steps.at(-2)?.offsetMs ?? 0;
  }

  /** Converts a queue time, past or future, to wall time. 0 stands for no time and stays 0. */
  of(queueMs: number): number {
    const { steps } = this;
    for (let i = steps.length - 1; i >= 0; i--) {
      const { fromMs, offsetMs } = steps[i] as ClockStep;
      if (queueMs >= fromMs) return Math.max(1, queueMs + offsetMs);
    }
    return queueMs;
  }

  /** Returns whether a wall time was passed before the last step, other than by stepping over it. */
  hasPassed(wallMs: number): boolean {
    return this.steps.some(({ fromMs: endMs }, i) => {
      const { fromMs = Number.NEGATIVE_INFINITY, offsetMs = 0 } = this.steps[i - 1] ?? {};
      return wallMs >= fromMs + offsetMs && wallMs < endMs + offsetMs;
    });
  }

  /** Returns the queue time at which a due time of either range is reached. */
  queueTimeOfDue(dueMs: number): number {
    return isWallDue(dueMs) ? dueMs - wallDueBase - this.offsetMs : dueMs;
  }

  /** Returns the wall time at which a due time of either range is reached. */
  ofDue(dueMs: number): number {
    return isWallDue(dueMs) ? dueMs - wallDueBase : this.of(dueMs);
  }

  /** Returns the due time in the wall range that is reached at this queue time. */
  wallDueAt(queueMs: number): number {
    return wallDueBase + queueMs + this.offsetMs;
  }

  step(step: ClockStep): void {
    const steps = [...this.steps, step];
    if (steps.length > stepsMax) {
      const sizes = steps.slice(0, -2).map(({ offsetMs }, i) => {
        return Math.abs(offsetMs - (steps[i - 1]?.offsetMs ?? 0));
      });
      steps.splice(sizes.indexOf(Math.min(...sizes)), 1);
    }
    this.steps = steps;
    this.offsetMs = step.offsetMs;
  }
}

function isWallDue(dueMs: number): boolean {
  return dueMs >= wallDueBase && dueMs < untilResumed;
}
