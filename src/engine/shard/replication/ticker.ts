/**
 * One timer for the Raft ticks of all replicas in a process. The process then wakes up once per
 * tick, and the heartbeats of all groups share a frame.
 */
import type { TimerHandle, Timers } from "../../../common/base/effects.ts";

export class Ticker {
  private readonly timers: Timers;
  private readonly tickMs: number;
  private readonly listeners = new Set<(count: number) => void>();
  private timer: TimerHandle | null = null;
  private count = 0;

  constructor(timers: Timers, tickMs: number) {
    this.timers = timers;
    this.tickMs = tickMs;
  }

  /** Calls `listener` with the number of each tick, until the result is canceled. */
  subscribe(listener: (count: number) => void): TimerHandle {
    this.listeners.add(listener);
    if (this.listeners.size === 1) this.schedule();
    return {
      cancel: () => {
        this.listeners.delete(listener);
        if (this.listeners.size === 0) this.timer?.cancel();
      },
    };
  }

  private schedule(): void {
    this.timer = this.timers.after(this.tickMs, () => {
      this.schedule();
      this.count++;
      for (const listener of this.listeners) listener(this.count);
    });
  }
}
