/**
 * Collects the young generation before it is full. It is sized for peak load, where it fills
 * several times a second. Under light load it accumulates many seconds of survivors, and copying
 * them all at once pauses the process for about 10 ms. Early collections take 1.5 ms each.
 */
import { getHeapSpaceStatistics, setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import type { Clock, GarbageCollector, Timers } from "../base/effects.ts";

/** Below this, a collection is not worth its fixed cost of a millisecond. */
export const collectBytesMin = 4 * 1024 * 1024;

/**
 * After a collection, the next one waits this many times its duration, so that idle shards cannot
 * take more than 5% of the time from a busy one.
 */
export const cooldownFactor = 20;

export interface YoungGeneration {
  usedBytes(): number;
  collect(): void;
}

export function createCollector(
  young: YoungGeneration,
  clock: Clock,
  timers: Timers,
): GarbageCollector {
  let cooldownUntilMs = 0;
  const collect = (): void => {
    const fromMs = clock.monotonicMs();
    if (fromMs < cooldownUntilMs || young.usedBytes() < collectBytesMin) return;
    young.collect();
    const nowMs = clock.monotonicMs();
    cooldownUntilMs = nowMs + cooldownFactor * (nowMs - fromMs);
  };
  // Deferred, because the caller still references what it has written and clients are waiting for
  // responses.
  return { suggest: () => timers.soon(collect) };
}

/** Returns a collector that is active only on Node 20. Node 24 showed no gain. */
export function openCollector(clock: Clock, timers: Timers): GarbageCollector {
  if (!process.versions.v8.startsWith("11.")) return { suggest: () => undefined };
  return createCollector(openYoungGeneration(), clock, timers);
}

/** Collects the young generation or, without options, the whole heap. */
type Gc = (options?: { type: "minor" }) => void;

let gc: Gc | undefined;

export function exposeCollector(): Gc {
  // Most processes never get here. The flag exposes `gc` only in contexts created afterwards.
  if (!gc) setFlagsFromString("--expose-gc");
  gc ??= runInNewContext("globalThis.gc") as Gc | undefined;
  return gc ?? (() => undefined);
}

export function openYoungGeneration(): YoungGeneration {
  return {
    usedBytes: () =>
      getHeapSpaceStatistics().find((space) => space.space_name === "new_space")?.space_used_size ??
      0,
    collect: () => exposeCollector()({ type: "minor" }),
  };
}
