/** Types of the HTTP client's calls for schedules, which create tasks at given times. */

import type { TaskFields } from "../../../base/task/fields.ts";
import type { CallOptions, PageOptions, TimeInput } from "./common.ts";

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
  readonly everySeconds?: number | undefined;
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

/** The options of a schedule and of the tasks that it creates. */
export interface ScheduleOptions
  extends ScheduleRule,
    Omit<TaskFields, "schedule" | "scheduledAt">,
    CallOptions {
  /** The priority of the tasks, 0..9. Defaults to 0. */
  readonly priority?: number | undefined;
  /** The number of attempts before a task is dead, 1..1000. Defaults to the server's setting. */
  readonly maxAttempts?: number | undefined;
  /**
   * Delays each run by a fixed, schedule-specific offset within this many seconds. Defaults to 0.
   */
  readonly spreadSeconds?: number | undefined;
  /** What to do when a run is due while the previous one is unfinished. Defaults to `allow`. */
  readonly overlap?: "allow" | "skip" | "wait" | "cancel" | undefined;
  /**
   * What to do about runs that are more than a minute late because there was no leader: run `once`
   * for all of them, `skip` them, or run `all`. Defaults to `once`.
   */
  readonly missed?: "skip" | "once" | "all" | undefined;
  /** Missed runs older than this many seconds are skipped. Defaults to a week. */
  readonly missedWithinSeconds?: number | undefined;
  /** The number of tasks after which the schedule ends. Defaults to no limit. */
  readonly maxRuns?: number | undefined;
}

/** A task that a schedule created. */
export interface ScheduleRunRecord {
  readonly taskId: string;
  /** The scheduled time of the run, in RFC 3339 format. */
  readonly scheduledAt: string;
  /** True if the run was requested manually. */
  readonly asked: boolean;
}

/** What happened to a run that `runSchedule` or `backfillSchedule` requested. */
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

/** The options of `runSchedule` and `backfillSchedule`. */
export interface RequestRunOptions extends CallOptions {
  /** The overlap policy for the requested runs. Defaults to the schedule's. */
  readonly overlap?: ScheduleOptions["overlap"];
}

/** The settings and the current state of a schedule. */
export interface ScheduleRecord extends Omit<TaskFields, "schedule" | "scheduledAt"> {
  readonly name: string;
  readonly queue: string;
  readonly payload: unknown;
  readonly priority: number;
  readonly maxAttempts: number;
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
  readonly state: "active" | "waiting" | "blocked" | "paused" | "ended";
  /** Why a due run is not admitted, such as a quota or the disk reserve; otherwise undefined. */
  readonly blockedReason: string | undefined;
  /** The next run time in RFC 3339 format, or undefined if the schedule is paused or has ended. */
  readonly nextAt: string | undefined;
  /** The number of tasks created at scheduled times. */
  readonly runsMade: number;
  /** The number of manual and backfilled runs that wait for earlier runs, at most 1,000. */
  readonly waitingRuns: number;
  /** The last ten tasks, newest first. */
  readonly lastRuns: readonly ScheduleRunRecord[];
}

export interface SchedulePage {
  /** The schedules, ordered by name. */
  readonly schedules: readonly ScheduleRecord[];
  /** The cursor of the next page, or undefined on the last page. */
  readonly cursor: string | undefined;
}

/** Calls for schedules. Any token may read; changes require the role `producer`. */
export interface HttpSchedules {
  /**
   * Creates or edits a schedule. The call is idempotent, so every deployment may repeat it. An edit
   * keeps `runsMade` and the runs that are already due. To count from 0, delete the schedule first.
   *
   * @param name - 1..128 characters of A-Z a-z 0-9 . _ : -
   * @param payload - the payload of each task, at most 64 KiB as JSON
   * @throws QuorumQError invalid_argument, with `field` set to the invalid field
   * @example
   * await http.setSchedule("report", "reports", { kind: "daily" }, {
   *   cron: "0 6 * * MON-FRI",
   *   timeZone: "Europe/Berlin",
   * });
   */
  setSchedule(
    name: string,
    queue: string,
    payload: unknown,
    options: ScheduleOptions,
  ): Promise<ScheduleRecord>;
  /** Returns one schedule. @throws QuorumQError not_found */
  schedule(name: string, options?: CallOptions): Promise<ScheduleRecord>;
  /**
   * Returns one page of the tenant's schedules.
   * @param options.limit - the page size, 1..1000; defaults to 100
   */
  listSchedules(options?: PageOptions): Promise<SchedulePage>;
  /** Iterates over all schedules, fetching pages as needed. */
  allSchedules(options?: { readonly limit?: number } & CallOptions): AsyncIterable<ScheduleRecord>;
  /**
   * Returns the next run times of a rule in RFC 3339 format, without saving anything.
   * @param options.from - return times after this one; defaults to now
   * @param options.count - the number of times, 1..100; defaults to 5
   */
  previewSchedule(
    rule: ScheduleRule,
    options?: { readonly from?: TimeInput; readonly count?: number } & CallOptions,
  ): Promise<readonly string[]>;
  /** Requests a run now, in addition to the scheduled ones. The overlap policy applies to it. */
  runSchedule(name: string, options?: RequestRunOptions): Promise<RequestedRunRecord>;
  /** Pauses a schedule. It creates no tasks until it is resumed. */
  pauseSchedule(name: string, options?: CallOptions): Promise<ScheduleRecord>;
  /** Resumes a schedule at its next run time. Runs that were due in the meantime are skipped. */
  resumeSchedule(name: string, options?: CallOptions): Promise<ScheduleRecord>;
  /** Deletes a schedule but not the tasks that it created. @throws QuorumQError not_found */
  deleteSchedule(name: string, options?: CallOptions): Promise<void>;
  /**
   * Requests a run for each time in a past range, even for times that already ran. The overlap
   * policy applies to them. Repeating the call returns the tasks of the first call.
   * @throws QuorumQError overloaded if more than 1,000 runs would wait
   */
  backfillSchedule(
    name: string,
    range: { readonly from: TimeInput; readonly to: TimeInput },
    options?: RequestRunOptions,
  ): Promise<readonly RequestedRunRecord[]>;
}
