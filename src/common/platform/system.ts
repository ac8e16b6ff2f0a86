/** The real implementations of common/base/effects.ts: this process's clock, random numbers and timers. */
import { randomFillSync } from "node:crypto";
import { constants } from "../base/constants/index.ts";
import type { Clock, Random, TimerHandle, Timers } from "../base/effects.ts";

export function createClock(): Clock {
  return {
    monotonicMs: () => performance.now(),
    wallMs: () => Date.now(),
  };
}

export function createRandom(): Random {
  return {
    fill(bytes) {
      randomFillSync(bytes);
    },
    unit: () => Math.random(),
  };
}

/**
 * Creates timers that never fire early. Node counts whole milliseconds and can fire up to one
 * early, in which case the timer is set again for the remainder.
 */
export function createTimers(): Timers {
  return {
    after: (delayMs, callback) => new SystemTimer(delayMs, callback),
    soon(callback) {
      setImmediate(callback);
    },
  };
}

class SystemTimer implements TimerHandle {
  private readonly dueMs: number;
  private readonly callback: () => void;
  private timeout: NodeJS.Timeout;

  constructor(delayMs: number, callback: () => void) {
    const delay = Math.min(Math.max(delayMs, 0), constants.timerMsMax);
    this.dueMs = performance.now() + delay;
    this.callback = callback;
    this.timeout = setTimeout(fire, Math.ceil(delay), this);
  }

  cancel(): void {
    clearTimeout(this.timeout);
  }

  unref(): void {
    this.timeout.unref();
  }

  fire(): void {
    const left = this.dueMs - performance.now();
    if (left > 0) this.timeout = setTimeout(fire, Math.ceil(left), this);
    else this.callback();
  }
}

function fire(timer: SystemTimer): void {
  timer.fire();
}

/** Returns the total CPU time of all threads of this process. */
export function cpuMs(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1000;
}

/** Returns the total time that this thread's event loop has been idle. */
export function eventLoopIdleMs(): number {
  return performance.nodeTiming.idleTime;
}
