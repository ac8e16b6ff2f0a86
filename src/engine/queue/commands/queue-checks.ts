/** The checks that a client's new task must pass in its queue, whichever command creates it. */
import { errorCodes } from "../../../common/base/errors.ts";
import type { State } from "../state/state.ts";
import { isClosed } from "./closed-queues.ts";

/**
 * Returns 0 if the queue accepts a client's new task. Returns the number of an error code if the
 * queue is closed or does not allow the priority.
 */
export function checkQueueAccepts(state: State, task: TaskPlacement): number {
  if (state.closed !== null && isClosed(state, task.tenant, task.queue))
    return errorCodes.queue_closed.number;
  return checkQueuePriority(state, task);
}

interface TaskPlacement {
  readonly tenant: string;
  readonly queue: string;
  readonly priority: number;
}

/** Returns 0 if the queue allows the priority, and otherwise the number of an error code. */
export function checkQueuePriority(
  state: State,
  { tenant, queue, priority }: TaskPlacement,
): number {
  const priorities = state.findQueue(tenant, queue)?.settings?.priorities;
  if (priorities === undefined || priorities.includes(priority)) return 0;
  return errorCodes.invalid_argument.number;
}
