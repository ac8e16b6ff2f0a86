/**
 * Virtual time in whole milliseconds. Unlike the simulator's clock, it can run one instant to its
 * end and then stop, which is when the product is compared with the model.
 */
import type { Clock, TimerHandle, Timers } from "../../../src/common/base/effects.ts";
import { epochMs } from "../protocol.ts";

interface Timer {
  readonly at: number;
  callback: (() => void) | null;
}

/** More iterations than this at one instant mean that the product is busy-looping. */
const iterationsMax = 20_000;
/** The longest time that `runUntil` waits, in ms. */
const waitMsMax = 60_000;

const microtasksDrained = () => new Promise<void>((resolve) => process.nextTick(resolve));

export class EventLoop implements Clock, Timers {
  /** ms since the start of the sequence. */
  now = 0;
  /** How far the wall clock is ahead of the true time, in ms. */
  wallErrorMs = 0;
  /** Ordered by time, the earliest last. */
  private timers: Timer[] = [];
  private immediates: (() => void)[] = [];
  private failure: string | null = null;

  monotonicMs(): number {
    return 1e6 + this.now;
  }

  wallMs(): number {
    return epochMs + this.now + this.wallErrorMs;
  }

  after(delayMs: number, callback: () => void): TimerHandle {
    const timer: Timer = { at: this.now + Math.ceil(delayMs), callback };
    const index = this.timers.findLastIndex(({ at }) => at > timer.at) + 1;
    this.timers.splice(index, 0, timer);
    return {
      cancel: () => {
        timer.callback = null;
      },
    };
  }

  soon(callback: () => void): void {
    this.immediates.push(callback);
  }

  /** Makes the current or the next run throw. */
  fail(message: string): void {
    this.failure ??= message;
  }

  /** Drops all callbacks, as the end of a process does. */
  clear(): void {
    this.timers = [];
    this.immediates = [];
  }

  /** The time of the next timer; Infinity if there is none. */
  get nextAt(): number {
    while (this.timers.at(-1)?.callback === null) this.timers.pop();
    return this.timers.at(-1)?.at ?? Number.POSITIVE_INFINITY;
  }

  /** Runs everything that is due at this instant, and everything that follows from it. */
  async runInstant(): Promise<void> {
    // A tick follows all microtasks only if a microtask scheduled it.
    await Promise.resolve();
    for (let i = 0; i < iterationsMax; i++) {
      await microtasksDrained();
      if (this.failure !== null) throw new Error(this.failure);
      if (this.nextAt <= this.now) this.timers.pop()?.callback?.();
      else if (this.immediates.length === 0) return;
      else for (const callback of this.immediates.splice(0)) callback();
    }
    throw new Error("the product never becomes idle");
  }

  /** Runs one instant after another, until `isDone` holds at the end of one. */
  async runUntil(isDone: () => boolean): Promise<void> {
    const end = this.now + waitMsMax;
    for (await this.runInstant(); !isDone(); await this.runInstant()) {
      if (this.nextAt > end) throw new Error("the product does not respond");
      this.now = this.nextAt;
    }
  }

  /** Runs until `work` is done, and returns its result. */
  async finish<T>(work: Promise<T>): Promise<T> {
    let isDone = false;
    const markDone = () => {
      isDone = true;
    };
    work.then(markDone, markDone);
    await this.runUntil(() => isDone);
    return work;
  }
}
