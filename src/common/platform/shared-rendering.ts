/** Shares one rendering between concurrent scrapes. */
import type { Clock } from "../base/effects.ts";

/**
 * A result is reused for this multiple of its rendering time, which caps rendering at 10% of the
 * time.
 */
const reuseFactor = 9;
/** A rendering is also slow if the process was paused. Alerts must not see its values for minutes. */
const reuseMsMax = 5_000;

/**
 * Caches `render`. Anyone who can reach the port can request metrics at any rate, at 20 ms each.
 */
export function shareRendering(clock: Clock, render: () => Promise<string>): () => Promise<string> {
  let last: Promise<string> | null = null;
  let untilMs = Number.POSITIVE_INFINITY;
  return () => {
    if (last !== null && clock.monotonicMs() < untilMs) return last;
    const fromMs = clock.monotonicMs();
    untilMs = Number.POSITIVE_INFINITY;
    const rendering = render().finally(() => {
      const nowMs = clock.monotonicMs();
      untilMs = nowMs + Math.min(reuseFactor * (nowMs - fromMs), reuseMsMax);
    });
    last = rendering;
    return rendering;
  };
}
