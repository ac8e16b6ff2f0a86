/**
 * Runs the leader jobs while this replica is serving: `expire`, when a delay, lease or retention
 * period ends, and the jobs of the modules (engine/queue/module.ts). Each job has at most one command in
 * flight and repeats until nothing is due.
 *
 * The scheduler keeps each job's due time, and sleeps until the earliest. It asks a module's job
 * again only when that time has come or the job was woken (`State.wake`), so the job of an unused
 * feature runs once per leadership.
 */

import { assert } from "../../common/base/assert.ts";
import type { Calendar } from "../../common/base/calendar.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Clock, TimerHandle, Timers } from "../../common/base/effects.ts";
import { nextExpiryMs } from "../queue/commands/expire.ts";
import type { JobAdmission } from "../queue/footprint.ts";
import type { LeaderJob, LeaderTime } from "../queue/module.ts";
import type { Command, ModuleRegistry } from "../queue/registry.ts";
import type { State } from "../queue/state/state.ts";
import type { LeaderClock } from "./leader-clock.ts";
import type { CommandCallback } from "./proposer.ts";

/** The maximum sleep while a module's job is waiting, so that wall clock jumps are noticed. */
const wallClockPollMs = 10_000;

/** How far wall time may drift from queue time before the due times are computed again, in ms. */
const wallDriftMs = 5;

const never = Number.POSITIVE_INFINITY;
/** The due time of a job that must be asked again. */
const unknown = Number.NEGATIVE_INFINITY;

/** The pause before a job whose command has failed runs again, in ms. */
const retryMs = 100;

/** The admission of one command of a job. */
export interface JobTicket extends JobAdmission {
  /** Returns whether the disk is so full that only the jobs that free space may write. */
  isDiskFull(): boolean;
  /** Releases what was admitted, once the command has been applied or has failed. */
  release(): void;
}

export interface LeaderJobSchedulerDeps {
  readonly state: State;
  readonly timers: Timers;
  readonly clock: LeaderClock;
  readonly wall: Pick<Clock, "wallMs">;
  readonly calendar?: Calendar | undefined;
  /** See `LeaderTime.poolBytes`. */
  readonly poolBytes?: number;
  readonly registry: ModuleRegistry;
  /** See `ShardOptions.checksJobs`. */
  readonly checksJobs?: boolean | undefined;
  readonly isServing: () => boolean;
  readonly openTicket?: () => JobTicket | undefined;
  readonly submit: (command: Command, callback: CommandCallback) => void;
}

interface ScheduledJob {
  readonly job: LeaderJob;
  /** See `LeaderJob.watches`. */
  readonly watched: object | null;
  /** The queue time at which it is due, `never` or `unknown`. */
  dueMs: number;
  /** Whether it has a command in flight. */
  isBusy: boolean;
}

export class LeaderJobScheduler {
  private readonly deps: LeaderJobSchedulerDeps;
  private readonly jobs: readonly ScheduledJob[];
  /** The ticket for the next command that creates. */
  private ticket: JobTicket | undefined;
  private timer: TimerHandle | null = null;
  private timerAt = never;
  /** Wall time minus queue time, and the feature level, for which the due times hold. */
  private wallOffsetMs = 0;
  private featureLevel = 0;
  /** The leader time at which the next job is due, as of the last poll. */
  nextJobMs = never;

  constructor(deps: LeaderJobSchedulerDeps) {
    this.deps = deps;
    const jobs = [expireJob, ...deps.registry.modules.flatMap(({ leaderJob }) => leaderJob ?? [])];
    this.jobs = jobs.map((job) => {
      return { job, watched: job.watches(deps.state), dueMs: unknown, isBusy: false };
    });
  }

  /** Runs the due jobs and resets the timer. Call whenever a due time may have changed. */
  poll(): void {
    const { state, clock, wall, calendar, poolBytes } = this.deps;
    if (!this.deps.isServing()) return;
    this.ticket ??= this.deps.openTicket?.();
    const isDiskFull = this.ticket?.isDiskFull() === true;
    const now = { queueMs: clock.now(), wallMs: wall.wallMs(), calendar, poolBytes, isDiskFull };
    this.forgetStaleTimes(now);
    let wait = isDiskFull ? constants.admissionRetryMs : never;
    this.nextJobMs = now.queueMs + wait;
    for (const scheduled of this.jobs) {
      if (!canRun(scheduled, now)) continue;
      if (mayBeDue(scheduled, now)) this.run(scheduled, now);
      if (!Number.isFinite(scheduled.dueMs)) continue;
      const dueInMs = scheduled.dueMs - now.queueMs;
      wait = Math.min(wait, dueInMs, scheduled.job === expireJob ? dueInMs : wallClockPollMs);
      this.nextJobMs = Math.min(this.nextJobMs, scheduled.dueMs);
    }
    if (wait < never) this.sleep(now.queueMs + wait, wait);
    if (this.deps.checksJobs) this.check(now);
    // The jobs have woken themselves by reading their state.
    if (state.woken.size > 0) state.woken.clear();
  }

  private forgetStaleTimes({ queueMs, wallMs }: LeaderTime): void {
    const { woken, counters } = this.deps.state;
    const hasDrifted = Math.abs(wallMs - queueMs - this.wallOffsetMs) > wallDriftMs;
    const isNewLevel = counters.featureLevel !== this.featureLevel;
    if (woken.size === 0 && !hasDrifted && !isNewLevel) return;
    if (hasDrifted) this.wallOffsetMs = wallMs - queueMs;
    this.featureLevel = counters.featureLevel;
    for (const scheduled of this.jobs) {
      const { watched, dueMs } = scheduled;
      const isWoken = watched !== null && woken.has(watched);
      if (isWoken || isNewLevel || (hasDrifted && dueMs < never)) scheduled.dueMs = unknown;
    }
  }

  /** Submits the job's command if it is due, and otherwise records when it will be. */
  private run(scheduled: ScheduledJob, now: LeaderTime): void {
    const { state } = this.deps;
    const { job } = scheduled;
    const isCreating = job.admission === "create";
    if (isCreating) this.ticket ??= this.deps.openTicket?.();
    const time = isCreating ? { ...now, admission: this.ticket } : now;
    const dueInMs = job.wait(state, time);
    if (dueInMs <= 0) this.submit(scheduled, job.command(state, time) as Command);
    else scheduled.dueMs = now.queueMs + dueInMs;
  }

  /** Asserts that no job is due before the time for which it is scheduled. */
  private check(now: LeaderTime): void {
    for (const scheduled of this.jobs) {
      if (!canRun(scheduled, now) || mayBeDue(scheduled, now)) continue;
      const { job, dueMs } = scheduled;
      const actualMs = now.queueMs + job.wait(this.deps.state, now) + 2 * wallDriftMs;
      assert(actualMs >= dueMs, "a due job is scheduled", String(job.wait), actualMs, dueMs);
    }
  }

  private sleep(until: number, wait: number): void {
    if (this.timer && this.timerAt <= until) return;
    this.timer?.cancel();
    this.timerAt = until;
    this.timer = this.deps.timers.after(Math.min(wait, constants.timerMsMax), () => {
      this.timer = null;
      this.timerAt = never;
      this.poll();
    });
  }

  private submit(scheduled: ScheduledJob, command: Command): void {
    scheduled.isBusy = true;
    scheduled.dueMs = unknown;
    const ticket = scheduled.job.admission === "create" ? this.ticket : undefined;
    if (ticket) this.ticket = undefined;
    // Remaining work is picked up by the poll after the slice that applies this command.
    const done = () => {
      scheduled.isBusy = false;
      ticket?.release();
    };
    // No slice need follow a command that was rejected.
    const failed = () => {
      done();
      this.nextJobMs = this.deps.clock.now() + retryMs;
      if (this.deps.isServing()) this.sleep(this.deps.clock.now() + retryMs, retryMs);
    };
    this.deps.submit(command, { done, failed });
  }

  /** Cancels the timer and forgets the due times. The next `poll` asks every job. */
  stop(): void {
    this.timer?.cancel();
    this.timer = null;
    for (const scheduled of this.jobs) scheduled.dueMs = unknown;
  }
}

function canRun({ job, isBusy }: ScheduledJob, { isDiskFull }: LeaderTime): boolean {
  return !isBusy && (!isDiskFull || job.freesSpace === true);
}

/**
 * Returns whether a job must be asked. Almost every entry changes the time of `expire`, and any
 * entry may free the capacity for which a job that creates is waiting.
 */
function mayBeDue({ job, dueMs }: ScheduledJob, { queueMs }: LeaderTime): boolean {
  const earlyMs = job.admission === "create" ? constants.admissionRetryMs : 0;
  return job === expireJob || dueMs - earlyMs <= queueMs;
}

const expireJob: LeaderJob = {
  admission: "settle",
  freesSpace: true,
  watches: () => null,
  wait: (state, { queueMs }) => nextExpiryMs(state) - queueMs,
  command: () => ({ kind: "expire", limit: constants.sliceTasks }) as const,
};
