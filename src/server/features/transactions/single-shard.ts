/** Finds the queues that the feature serves. */
import { QueueError } from "../../../common/base/errors.ts";
import type { Queue } from "../../../engine/queue/state/queue.ts";
import type { State } from "../../../engine/queue/state/state.ts";

export interface QueueName {
  readonly tenant: string;
  readonly queue: string;
}

export const notSingleShard = new QueueError(
  "precondition_failed",
  "the queue needs the setting singleShard: declare it with POST /queues/:queue/declare",
  { field: "singleShard" },
);

/** Returns the queue, or null unless it has the setting `singleShard`. */
export function findSingleShardQueue(state: State, { tenant, queue }: QueueName): Queue | null {
  const found = state.findQueue(tenant, queue);
  return found?.settings?.singleShard === true ? found : null;
}

/** @throws QueueError precondition_failed */
export function requireSingleShardQueue(state: State, name: QueueName): Queue {
  const queue = findSingleShardQueue(state, name);
  if (queue === null) throw notSingleShard;
  return queue;
}
