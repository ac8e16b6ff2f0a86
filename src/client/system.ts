/**
 * The clock, timers and random number source that the SDK uses. Tests can inject their own through
 * the `effects` option. Fake timers have no effect on them (real-time.ts).
 */
import type { Clock, Random, Timers } from "../base/effects.ts";
import {
  realClearTimeout,
  realMonotonicMs,
  realSetImmediate,
  realSetTimeout,
  realWallMs,
} from "./real-time.ts";

export interface ClientEffects {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
}

/** The longest delay of setTimeout, 24.8 days. Time limits and grace periods are far shorter. */
const timeoutMsMax = 2 ** 31 - 1;

/** Creates effects backed by the real clock, timers and random numbers. */
export function createClientEffects(): ClientEffects {
  return {
    clock: { monotonicMs: realMonotonicMs, wallMs: realWallMs },
    timers: {
      after(delayMs, callback) {
        const delay = Math.min(Math.max(Math.ceil(delayMs), 0), timeoutMsMax);
        const timeout = realSetTimeout(callback, delay);
        // In edge runtimes, a timer is a number.
        return { cancel: () => realClearTimeout(timeout), unref: () => timeout.unref?.() };
      },
      soon(callback) {
        realSetImmediate(callback);
      },
    },
    random: {
      fill(bytes) {
        globalThis.crypto.getRandomValues(bytes);
      },
      unit: () => Math.random(),
    },
  };
}
