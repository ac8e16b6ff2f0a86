/** Status badges of a queue. */
import type { QueueJson } from "../pure/types.ts";

/** Shows that a queue is paused, closed to new tasks, or has an open circuit breaker. */
export function QueueMarks({ queue }: { readonly queue: QueueJson }) {
  return (
    <>
      {queue.paused && <span class="mark">paused</span>}
      {queue.closed && <span class="mark">closed</span>}
      {queue.breakerOpenUntil && (
        <span class="mark" data-kind="problem">
          breaker open
        </span>
      )}
    </>
  );
}
