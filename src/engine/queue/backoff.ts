/**
 * Retry delays. Jitter comes from a hash of the task and its attempt number, so it is the same on
 * every replica but differs between tasks.
 */

import { unreachable } from "../../common/base/assert.ts";
import { type Fnv64, fnvByte, fnvStart } from "../../common/base/fnv1a64.ts";
import type { TaskAddress } from "../../common/base/task/id.ts";
import type { Settings } from "./command.ts";

const hash: Fnv64 = { hi: 0, lo: 0 };

/** Returns a value that is uniform in 0 ≤ x < 2^32. */
function jitter({ blockKey, offset }: TaskAddress, attempts: number): number {
  fnvStart(hash);
  for (let i = 0; i < blockKey.length; i++) fnvByte(hash, blockKey.charCodeAt(i));
  fnvByte(hash, offset);
  fnvByte(hash, attempts & 255);
  fnvByte(hash, attempts >> 8);
  // FNV mixes its low bits poorly for short suffixes, so fold the halves and scramble them.
  let x = (hash.hi ^ hash.lo) >>> 0;
  x = Math.imul(x ^ (x >>> 16), 0x85ebca6b);
  x = Math.imul(x ^ (x >>> 13), 0xc2b2ae35);
  return (x ^ (x >>> 16)) >>> 0;
}

/** Scales a 32-bit random value to an integer in 0..max, inclusive. */
function upTo(max: number, random: number): number {
  return Math.floor((random / 0x1_0000_0000) * (max + 1));
}

/**
 * Returns the delay before the next attempt, as an integer in 0..backoffMaxMs.
 * @param attempts - the number of claims so far, at least 1
 */
export function retryBackoffMs(settings: Settings, task: TaskAddress, attempts: number): number {
  const { backoffBaseMs: base, backoffMaxMs: cap } = settings;
  const exponential = Math.min(base * 2 ** Math.min(attempts - 1, 50), cap);
  switch (settings.backoffPolicy) {
    case "exp_full_jitter":
      return upTo(exponential, jitter(task, attempts));
    case "exp_equal_jitter": {
      const half = Math.floor(exponential / 2);
      return half + upTo(exponential - half, jitter(task, attempts));
    }
    case "exponential":
      return exponential;
    case "linear":
      return Math.min(base * attempts, cap);
    case "fixed":
      return Math.min(base, cap);
    default:
      return unreachable(settings.backoffPolicy);
  }
}

/**
 * Returns the delay after an abandon: none for the first ten in a row, then 10 ms doubling to 60 s.
 * @param abandons - consecutive abandons, including this one
 */
export function abandonBackoffMs(abandons: number): number {
  if (abandons <= 10) return 0;
  return Math.min(10 * 2 ** Math.min(abandons - 11, 20), 60_000);
}
