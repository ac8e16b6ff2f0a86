/** The calls of `client.queues` that list a single-shard queue's tasks in order. */

import type * as types from "../../../common/api/generated/types.ts";
import type { Api } from "../http/api.ts";
import type { Listing } from "../http/listing.ts";
import type { CallOptions } from "../http/types/common.ts";

/**
 * These calls require the role `producer`, `worker` or `admin`, and fail with `precondition_failed`
 * unless the queue has the setting `singleShard`.
 */
export interface SectionCalls {
  /** Lists the tasks of a section in the order of the queue, 100 per page by default. */
  listTasks(
    queue: string,
    options: types.ListSectionTasksRequest & CallOptions,
  ): Listing<types.QueueTaskRecord>;
  /** Counts the tasks of a section. With `before` or a range of ranks, it takes time in proportion. */
  countTasks(queue: string, options: types.CountSectionTasksRequest & CallOptions): Promise<number>;
}

export function createSectionCalls(api: Api): SectionCalls {
  return {
    listTasks: (queue, options) => api.list("listSectionTasks", "tasks", [queue], options),
    countTasks: async (queue, options) =>
      (await api.call("countSectionTasks", [queue], options)).count,
  };
}
