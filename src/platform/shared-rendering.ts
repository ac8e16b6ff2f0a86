/** One rendering for all who ask at about the same time. */
import type { Clock } from "../base/effects.ts";

/**
 * A text is reused for this multiple of its rendering time, so rendering takes at most a tenth of
 * the time.
 */
const restFactor = 9;

/** Anyone who reaches the port may ask for metrics, as often as they like: 20 ms of work each time. */
export function shareRendering(clock: Clock, render: () => Promise<string>): () => Promise<string> {
  let last: Promise<string> | null = null;
  let untilMs = Number.POSITIVE_INFINITY;
  return () => {
    if (last !== null && clock.monotonicMs() < untilMs) return last;
    const fromMs = clock.monotonicMs();
    untilMs = Number.POSITIVE_INFINITY;
    const made = render().finally(() => {
      const nowMs = clock.monotonicMs();
      untilMs = nowMs + restFactor * (nowMs - fromMs);
    });
    last = made;
    return made;
  };
}
