/**
 * Drops queues that are empty and unused. Clients choose queue names, so they would otherwise use
 * memory without bound. The leader lists the queues that have been empty for a while, and each is
 * dropped if it still is. A queue that is used again later gets a new id.
 */

import { constants } from "../../../common/base/constants/index.ts";
import {
  type CommandType,
  type DoneResult,
  doneCodec,
  doneResult,
  type LeaderJob,
  type QueueModule,
} from "../module.ts";
import type { State } from "../state/state.ts";

export interface DropQueuesCommand {
  readonly kind: "dropQueues";
  readonly ids: readonly number[];
}

const dropQueues: CommandType<DropQueuesCommand, DoneResult> = {
  kind: "dropQueues",
  number: 16,
  admission: "leader",
  result: doneCodec,
  encode(out, { ids }) {
    out.varint(ids.length);
    for (const id of ids) out.u32(id);
  },
  decode(input) {
    const ids = Array.from({ length: Math.min(input.varint(), constants.sliceTasks) }, () =>
      input.u32(),
    );
    return { kind: "dropQueues", ids };
  },
  apply(state, { ids }) {
    for (const id of ids) {
      const queue = state.queues.get(id);
      if (!queue) continue;
      // A queue that is in use again is tracked again once it is empty.
      state.emptySince.delete(queue);
      if (queue.isEmpty) state.dropQueue(queue);
    }
    return doneResult;
  },
};

const leaderJob: LeaderJob<DropQueuesCommand> = {
  admission: "settle",
  watches: ({ emptySince }) => emptySince,
  wait(state, { queueMs }) {
    for (const since of state.emptySince.values()) return since + constants.emptyQueueMs - queueMs;
    return Number.POSITIVE_INFINITY;
  },
  command: (state, { queueMs }) => ({ kind: "dropQueues", ids: idleQueueIds(state, queueMs) }),
};

/** Returns the ids of the queues to drop, those that have been empty longest first. */
function idleQueueIds(state: State, nowMs: number): number[] {
  const ids: number[] = [];
  for (const [queue, since] of state.emptySince) {
    if (since + constants.emptyQueueMs > nowMs || ids.length === constants.sliceTasks) break;
    ids.push(queue.id);
  }
  return ids;
}

export const dropIdleQueuesModule = {
  commands: [dropQueues],
  leaderJob,
} as const satisfies QueueModule;
