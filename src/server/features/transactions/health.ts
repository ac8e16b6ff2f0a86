/** Reports repeats that do not continue. */
import type { HealthWarning } from "../../../common/base/health-warning.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { dueRepeatsState } from "./due-repeats.ts";

/** The most queues that are reported per shard, since one cause may block thousands. */
const blockedQueuesMax = 10;

/** Reports one repeat per queue. The state must be that of a leader. */
export function findBlockedRepeats(state: State): HealthWarning[] {
  const found = new Map<number, HealthWarning>();
  for (const [{ queueId, key }, reason] of state.moduleState(dueRepeatsState).blocked) {
    const queue = found.has(queueId) ? undefined : state.queues.get(queueId);
    if (queue === undefined) continue;
    const about = `${queue.tenant.name}/${queue.name}`;
    const text = `${key} creates no tasks: ${reason}`;
    found.set(queueId, { kind: "blocked_schedule", about, text });
    if (found.size === blockedQueuesMax) break;
  }
  return [...found.values()];
}
