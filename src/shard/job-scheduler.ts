/**
 * Runs the leader jobs while this replica is serving: `expire`, when a delay, lease or retention
 * period ends, and the jobs of the modules (queue/module.ts). Each job has at most one command in
 * flight and repeats until nothing is due. The scheduler then sleeps until the earliest due time.
 */

import type { Calendar } from "../base/calendar.ts";
import { constants } from "../base/constants/index.ts";
import type { Clock, TimerHandle, Timers } from "../base/effects.ts";
import { nextExpiryMs } from "../queue/commands/expire.ts";
import type { JobAdmission } from "../queue/footprint.ts";
import type { LeaderJob } from "../queue/module.ts";
import type { Command, ModuleRegistry } from "../queue/registry.ts";
import type { State } from "../queue/state/state.ts";
import type { LeaderClock } from "./leader-clock.ts";
import type { CommandCallback } from "./proposer.ts";

/** The maximum sleep while a module's job is waiting, so that wall clock jumps are noticed. */
const wallClockPollMs = 10_000;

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
  readonly isServing: () => boolean;
  readonly openTicket?: () => JobTicket | undefined;
  readonly submit: (command: Command, callback: CommandCallback) => void;
}

export class LeaderJobScheduler {
  private readonly deps: LeaderJobSchedulerDeps;
  private readonly jobs: readonly LeaderJob[];
  /** Jobs with a command in flight. */
  private readonly busy = new Set<LeaderJob>();
  /** The ticket for the next command that creates. */
  private ticket: JobTicket | undefined;
  private timer: TimerHandle | null = null;
  private timerAt = Number.POSITIVE_INFINITY;
  /** The leader time at which the next job is due, as of the last poll. */
  nextJobMs = Number.POSITIVE_INFINITY;

  constructor(deps: LeaderJobSchedulerDeps) {
    this.deps = deps;
    const known = deps.registry.modules;
    this.jobs = [expireJob, ...known.flatMap(({ leaderJob }) => leaderJob ?? [])];
  }

  /** Runs the due jobs and resets the timer. Call whenever a due time may have changed. */
  poll(): void {
    const { state, clock, wall, calendar, poolBytes } = this.deps;
    if (!this.deps.isServing()) return;
    this.ticket ??= this.deps.openTicket?.();
    const isDiskFull = this.ticket?.isDiskFull() === true;
    const now = { queueMs: clock.now(), wallMs: wall.wallMs(), calendar, poolBytes, isDiskFull };
    let wait = isDiskFull ? constants.admissionRetryMs : Number.POSITIVE_INFINITY;
    this.nextJobMs = now.queueMs + wait;
    for (const job of this.jobs) {
      if (this.busy.has(job) || (isDiskFull && !job.freesSpace)) continue;
      const isCreating = job.admission === "create";
      if (isCreating) this.ticket ??= this.deps.openTicket?.();
      const admission = isCreating ? this.ticket : undefined;
      const time = admission
        ? { queueMs: now.queueMs, wallMs: now.wallMs, calendar, poolBytes, isDiskFull, admission }
        : now;
      const dueInMs = job.wait(state, time);
      if (dueInMs <= 0) this.submit(job, job.command(state, time) as Command);
      else if (dueInMs < Number.POSITIVE_INFINITY) {
        wait = Math.min(wait, dueInMs, job === expireJob ? dueInMs : wallClockPollMs);
        this.nextJobMs = Math.min(this.nextJobMs, now.queueMs + dueInMs);
      }
    }
    if (wait < Number.POSITIVE_INFINITY) this.sleep(now.queueMs + wait, wait);
  }

  private sleep(until: number, wait: number): void {
    if (this.timer && this.timerAt <= until) return;
    this.timer?.cancel();
    this.timerAt = until;
    this.timer = this.deps.timers.after(Math.min(wait, constants.timerMsMax), () => {
      this.timer = null;
      this.timerAt = Number.POSITIVE_INFINITY;
      this.poll();
    });
  }

  private submit(job: LeaderJob, command: Command): void {
    this.busy.add(job);
    const ticket = job.admission === "create" ? this.ticket : undefined;
    if (ticket) this.ticket = undefined;
    // Remaining work is picked up by the poll after the slice that applies this command.
    const done = () => {
      this.busy.delete(job);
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

  stop(): void {
    this.timer?.cancel();
    this.timer = null;
  }
}

const expireJob: LeaderJob = {
  admission: "settle",
  freesSpace: true,
  wait: (state, { queueMs }) => nextExpiryMs(state) - queueMs,
  command: () => ({ kind: "expire", limit: constants.stepTasks }) as const,
};
