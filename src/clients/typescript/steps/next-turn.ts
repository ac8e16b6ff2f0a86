/** Runs callbacks in the next turn of the event loop. One immediate serves all, since each step needs one. */
import type { Timers } from "../../../common/base/effects.ts";
import { afterReactions, hasImmediates } from "../host.ts";

const due = new WeakMap<Timers, (() => void)[]>();

/** @param callback - must not throw */
export function inNextTurn(timers: Timers, callback: () => void): void {
  // An edge runtime drops the timers of a request that has ended, so requests cannot share one.
  if (hasImmediates) (due.get(timers) ?? scheduleTurn(timers)).push(callback);
  else timers.after(0, callback);
}

function scheduleTurn(timers: Timers): (() => void)[] {
  const callbacks: (() => void)[] = [];
  due.set(timers, callbacks);
  timers.soon(() => {
    due.delete(timers);
    for (const callback of callbacks) callback();
  });
  return callbacks;
}

let bursts = 0;
let isBurstCounted = false;

function endBurst(): void {
  bursts++;
  isBurstCounted = false;
}

/**
 * Returns a number that changes once the pending promise reactions have run, and so before any timer or I/O.
 * Those can precede the next immediate.
 */
export function currentBurst(): number {
  if (!isBurstCounted) afterReactions(endBurst);
  isBurstCounted = true;
  return bursts;
}
