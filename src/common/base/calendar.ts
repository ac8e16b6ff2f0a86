/**
 * The calendar interface, which computes the run times of schedules. Results depend on the node's
 * time zone database, so only the leader computes them, and it writes them to the log.
 */

import type { Slices } from "./fair-scheduler.ts";

/** When a schedule runs. Exactly one of `cron`, `rrule`, `everySeconds` and `times` is set. */
export interface ScheduleSpec {
  /** Five fields (minute, hour, day of month, month, day of week), or six with seconds first. */
  readonly cron?: string | undefined;
  /** An RFC 5545 recurrence rule, anchored at `startAt`. */
  readonly rrule?: string | undefined;
  /** Interval in seconds, anchored at `startAt` or else at the Unix epoch. */
  readonly everySeconds?: number | undefined;
  /** Explicit times, RFC 3339. */
  readonly times?: readonly string[] | undefined;
  /** A name of the IANA time-zone database. Default `UTC`. */
  readonly timeZone?: string | undefined;
  /** Earliest and latest run time, RFC 3339. */
  readonly startAt?: string | undefined;
  readonly endAt?: string | undefined;
  /**
   * For a local time that a clock change skips: run at the instant of the change, or skip the run.
   */
  readonly skippedTime?: "run" | "skip" | undefined;
  /** For a local time that a clock change repeats: run once or twice. */
  readonly repeatedTime?: "once" | "twice" | undefined;
}

export interface Calendar {
  /** Version of the time zone database, such as `2026f`. */
  readonly rules: string;
  /** Number of slices that `next` has taken, about 100 µs each. A cached result takes none. */
  readonly computed: number;
  /**
   * Validates a specification and fills in defaults.
   * @param isPlainCron - whether `cron` is known not to be in another scheduler's syntax
   * @returns the canonical string to pass to `next`
   * @throws QueueError invalid_argument, with the field
   */
  normalize(spec: ScheduleSpec, isPlainCron?: boolean): Slices<string>;
  /**
   * Returns the first run time after `afterMs` in Unix ms, or 0 if there is none.
   * @param spec - a result of `normalize`, from this node or another
   */
  next(spec: string, afterMs: number): Slices<number>;
}
