/**
 * Limits the time that one event-loop iteration spends on small requests. Each request is short,
 * but all readable connections are served in the same iteration, and a thousand of them would delay
 * timers, heartbeats and everything else.
 *
 * Requests over the budget run in order in later iterations. Large requests are time-sliced by
 * tenant (fair-scheduler.ts). A node has one budget for all client traffic, so that the limit
 * covers the whole iteration.
 */

import { constants } from "./constants/index.ts";
import type { Clock, Timers } from "./effects.ts";

/** Calls between two reads of the clock, for callers that have many small messages. */
const clockReadInterval = 8;

export class RequestBudget {
  private readonly clock: Pick<Clock, "monotonicMs">;
  private readonly timers: Pick<Timers, "soon">;
  private readonly budgetMs: () => number;
  private waiting: (() => void)[] = [];
  private isScheduled = false;
  private deadlineMs = 0;
  private calls = 0;
  private wasPastDeadline = false;

  /** @param budgetMs - time from an iteration's first request until further ones are deferred */
  constructor(
    { clock, timers }: { readonly clock: Clock; readonly timers: Timers },
    budgetMs: () => number = () => constants.requestBudgetMs,
  ) {
    this.clock = clock;
    this.timers = timers;
    this.budgetMs = budgetMs;
  }

  /** Runs a small piece of work in this iteration or a later one. The work must not throw. */
  run(work: () => void): void {
    if (this.waiting.length > 0 || this.isPastDeadline()) this.defer(work);
    else work();
  }

  /** Whether this iteration's budget is used up. Reads the clock on every eighth call. */
  get isExhausted(): boolean {
    if (this.wasPastDeadline || (this.isScheduled && ++this.calls % clockReadInterval !== 0))
      return this.wasPastDeadline;
    return this.isPastDeadline();
  }

  /** Runs the work in a later iteration. */
  defer(work: () => void): void {
    this.waiting.push(work);
    this.schedule();
  }

  private isPastDeadline(): boolean {
    if (!this.isScheduled) this.begin();
    else if (!this.wasPastDeadline)
      this.wasPastDeadline = this.clock.monotonicMs() >= this.deadlineMs;
    return this.wasPastDeadline;
  }

  private begin(): void {
    this.wasPastDeadline = false;
    this.deadlineMs = this.clock.monotonicMs() + this.budgetMs();
    this.schedule();
  }

  private schedule(): void {
    if (this.isScheduled) return;
    this.isScheduled = true;
    this.timers.soon(() => this.drain());
  }

  private drain(): void {
    this.isScheduled = false;
    const { waiting } = this;
    if (waiting.length === 0) return;
    this.begin();
    let done = 0;
    // Work that is added during the loop queues behind the existing work.
    while (done < waiting.length && !this.isPastDeadline()) (waiting[done++] as () => void)();
    this.waiting = waiting.slice(done);
  }
}
