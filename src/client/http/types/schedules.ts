/** Types of the HTTP client's calls for schedules, which create tasks at given times. */

import type { Duration } from "../../../base/task/duration.ts";
import type { TaskFieldValues } from "../../../base/task/fields.ts";
import type { CallOptions, TimeInput } from "./common.ts";

/** When a schedule runs. Set exactly one of `cron`, `rrule`, `everySeconds` and `times`. */
export interface ScheduleRule {
  /**
   * A cron expression with five fields, or six with leading seconds. Month and day names, `L`, `#`
   * and macros such as `@daily` are supported.
   */
  readonly cron?: string | undefined;
  /** An RFC 5545 recurrence rule, anchored at `startAt`. */
  readonly rrule?: string | undefined;
  /** A fixed interval in whole seconds, anchored at `startAt` or else at the Unix epoch. */
  readonly everySeconds?: Duration | undefined;
  /** Up to 1,000 explicit run times. */
  readonly times?: readonly TimeInput[] | undefined;
  /** An IANA time zone, such as Europe/Berlin. Defaults to UTC. */
  readonly timeZone?: string | undefined;
  /** The earliest time at which a run may occur. */
  readonly startAt?: TimeInput | undefined;
  /** The latest time at which a run may occur. */
  readonly endAt?: TimeInput | undefined;
  /**
   * How to treat a local time that a daylight saving change skips: `run` at the instant of the
   * change, or `skip` it. Defaults to `run`, or to `skip` for rules that fire every hour.
   */
  readonly skippedTime?: "run" | "skip" | undefined;
  /**
   * How to treat a local time that a daylight saving change repeats: run `once` or `twice`.
   * Defaults to `once`, or to `twice` for rules that fire every hour.
   */
  readonly repeatedTime?: "once" | "twice" | undefined;
}

/** The options of a schedule. Those of its tasks are given with the task. */
export interface ScheduleOptions extends ScheduleRule, CallOptions {
  /**
   * Delays each run by a fixed, schedule-specific offset within this many seconds. Defaults to 0.
   */
  readonly spreadSeconds?: Duration | undefined;
  /** What to do when a run is due while the previous one is unfinished. Defaults to `allow`. */
  readonly overlap?: "allow" | "skip" | "wait" | "cancel" | undefined;
  /**
   * What to do about runs that are more than a minute late because there was no leader: run `once`
   * for all of them, `skip` them, or run `all`. Defaults to `once`.
   */
  readonly missed?: "skip" | "once" | "all" | undefined;
  /** Missed runs older than this many seconds are skipped. Defaults to a week. */
  readonly missedWithinSeconds?: Duration | undefined;
  /** The number of tasks after which the schedule ends. Defaults to no limit. */
  readonly maxRuns?: number | undefined;
}

/** A task that a schedule created. */
export interface ScheduleRunRecord {
  readonly taskId: string;
  /** The scheduled time of the run, in RFC 3339 format. */
  readonly scheduledAt: string;
  /** True if the run was requested manually. */
  readonly manual: boolean;
}

/** What happened to a run that `run` or `backfill` requested. */
export interface RequestedRunRecord extends Omit<ScheduleRunRecord, "taskId"> {
  /**
   * The decision of the overlap policy. `waiting` means that the task is created when the earlier
   * runs have finished, and `skipped` that no task is created.
   */
  readonly outcome: "created" | "waiting" | "skipped";
  /** The run's task, or undefined unless the outcome is `created`. */
  readonly taskId: string | undefined;
  /** The unfinished tasks that this run canceled, or undefined if there were none. */
  readonly canceledTaskIds: readonly string[] | undefined;
}

/** The options of `run` and `backfill`. */
export interface RequestRunOptions extends CallOptions {
  /** The overlap policy for the requested runs. Defaults to the schedule's. */
  readonly overlap?: ScheduleOptions["overlap"];
}

/** The settings and the current state of a schedule. */
export interface ScheduleRecord
  extends Omit<
    TaskFieldValues,
    | "schedule"
    | "scheduledAt"
    | "workflowId"
    | "workflowTask"
    | "parentId"
    | "batchId"
    | "followsBatch"
    | "externalId"
  > {
  readonly name: string;
  readonly queue: string;
  readonly payload: unknown;
  readonly priority: number;
  readonly maxAttempts: number;
  /** Present if `maxAttempts` is the queue's or the server's, and not the schedule's own. */
  readonly inheritsMaxAttempts?: true;
  readonly cron: string | undefined;
  readonly rrule: string | undefined;
  readonly everySeconds: number | undefined;
  readonly times: readonly string[] | undefined;
  readonly timeZone: string;
  readonly startAt: string | undefined;
  readonly endAt: string | undefined;
  readonly skippedTime: ScheduleRule["skippedTime"];
  readonly repeatedTime: ScheduleRule["repeatedTime"];
  readonly spreadSeconds: number;
  readonly overlap: NonNullable<ScheduleOptions["overlap"]>;
  readonly missed: NonNullable<ScheduleOptions["missed"]>;
  readonly missedWithinSeconds: number;
  readonly maxRuns: number | undefined;
  /**
   * `waiting` means that a run is due and is waiting for the previous one to finish. `blocked` means
   * that a run is due and the server has no capacity for its task.
   */
  readonly state: "active" | "waiting" | "blocked" | "paused" | "finished";
  /** Why a due run is not admitted, such as a quota or the disk reserve; otherwise undefined. */
  readonly blockedReason: string | undefined;
  /** The next run time in RFC 3339 format, or undefined if the schedule is paused or has finished. */
  readonly nextAt: string | undefined;
  /** The number of tasks created at scheduled times. */
  readonly runCount: number;
  /** The number of manual and backfilled runs that wait for earlier runs, at most 1,000. */
  readonly waitingRuns: number;
  /** The last ten tasks, newest first. */
  readonly lastRuns: readonly ScheduleRunRecord[];
}
