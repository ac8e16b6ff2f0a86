/**
 * The clock and the timers of a test server and its clients. The clock is paused until `moveTo`.
 *
 * The node has many periodic timers, such as Raft's tick, and running them all would make a virtual
 * day take minutes. So its timers do not determine where time stops: an overdue one fires once at
 * the next stop, as in a process that was suspended. The node reports what is really due instead.
 */

import {
  realClearTimeout,
  realMonotonicMs,
  realSetImmediate,
  realSetTimeout,
} from "../clients/typescript/real-time.ts";
import type { Clock, TimerHandle, Timers } from "../common/base/effects.ts";

interface VirtualTimer {
  readonly atMs: number;
  readonly callback: () => void;
  readonly isOfClient: boolean;
  /** The real timer that has replaced this one after `release`. */
  real?: NodeJS.Timeout;
}

type TimerOwner = "client" | "any";

const nextIteration = () => new Promise<void>((resolve) => realSetImmediate(resolve));

export class VirtualClock implements Clock {
  readonly nodeTimers = this.createTimers(false);
  readonly clientTimers = this.createTimers(true);
  /** Called whenever work is scheduled for this instant. */
  onWork: () => void = () => undefined;
  private nowMs: number;
  private readonly startMs: number;
  /** In order of creation. */
  private readonly timers = new Set<VirtualTimer>();
  /** The number of callbacks of `soon` that have not run. */
  private immediates = 0;
  /** The real monotonic time of `release`. */
  private releasedMs: number | null = null;

  constructor(startMs: number) {
    this.startMs = startMs;
    this.nowMs = startMs;
  }

  wallMs(): number {
    const sinceMs = this.releasedMs === null ? 0 : realMonotonicMs() - this.releasedMs;
    return this.nowMs + Math.floor(sinceMs);
  }

  monotonicMs(): number {
    // A process has always run for a while, and 0 often means "never".
    return this.wallMs() - this.startMs + 3_600_000;
  }

  private createTimers(isOfClient: boolean): Timers {
    return {
      after: (delayMs, callback) => this.add(Math.ceil(delayMs), callback, isOfClient),
      soon: (callback) => this.soon(callback),
    };
  }

  private soon(callback: () => void): void {
    this.immediates++;
    this.onWork();
    realSetImmediate(() => {
      this.immediates--;
      callback();
    });
  }

  private add(delayMs: number, callback: () => void, isOfClient: boolean): TimerHandle {
    const timer: VirtualTimer = { atMs: this.wallMs() + delayMs, callback, isOfClient };
    this.timers.add(timer);
    if (this.releasedMs !== null) this.makeReal(timer);
    else if (delayMs <= 0) this.soon(() => this.fire(timer));
    return {
      cancel: () => {
        this.timers.delete(timer);
        realClearTimeout(timer.real);
      },
    };
  }

  private fire(timer: VirtualTimer): void {
    if (this.timers.delete(timer)) timer.callback();
  }

  /** Returns the time of the earliest timer, in ms since the epoch; Infinity if there is none. */
  nextTimerMs(owner: TimerOwner): number {
    const never = Number.POSITIVE_INFINITY;
    return this.timersOf(owner).reduce((first, { atMs }) => Math.min(first, atMs), never);
  }

  private timersOf(owner: TimerOwner): VirtualTimer[] {
    return [...this.timers].filter(({ isOfClient }) => isOfClient || owner === "any");
  }

  /** Resolves when the node and its clients have nothing left to do at this instant. */
  async settle(): Promise<void> {
    do await nextIteration();
    while (this.immediates > 0);
  }

  /** Sets the time, fires the timers that are then due in their order, and settles. */
  async moveTo(timeMs: number, owner: TimerOwner = "any"): Promise<void> {
    this.nowMs = Math.max(this.nowMs, timeMs);
    const due = this.timersOf(owner).filter(({ atMs }) => atMs <= this.nowMs);
    for (const timer of due.sort((a, b) => a.atMs - b.atMs)) this.soon(() => this.fire(timer));
    await this.settle();
  }

  /**
   * Drops the node's timers, and lets those of clients run on real time, so that a client that
   * outlives the server can still stop. They do not keep the process alive.
   */
  release(): void {
    this.releasedMs = realMonotonicMs();
    for (const timer of this.timers) this.makeReal(timer);
  }

  private makeReal(timer: VirtualTimer): void {
    const delayMs = Math.min(Math.max(timer.atMs - this.wallMs(), 0), 2 ** 31 - 1);
    if (timer.isOfClient) timer.real = realSetTimeout(() => this.fire(timer), delayMs).unref();
    else this.timers.delete(timer);
  }
}
