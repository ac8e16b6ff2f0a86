/** `client.tasks`: creates, reads, lists and changes tasks. */

import type * as types from "../../../common/api/generated/types.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { type Api, inputOf } from "../http/api.ts";
import type { Listing } from "../http/listing.ts";
import type { CallOptions } from "../http/types/common.ts";
import type { TaskCreation } from "../tasks/enqueue.ts";
import type { TaskAccess } from "./task-access.ts";

/** The calls for the tasks of one cluster that match a filter. */
export interface TaskSearch {
  /**
   * Lists the tenant's tasks, 100 per page by default. During an iteration, tasks that are created
   * or finish may or may not be included. With `order: "newest"`, a page's `isExact` is false if a
   * bounded search may have missed tasks.
   */
  list(
    options?: types.ListTasksRequest & CallOptions,
  ): Listing<types.TaskRecord, { readonly isExact?: boolean }>;
  /**
   * Lists the distinct errors of tasks, newest first. A page's `isExact` is false if the search
   * stopped at its time limit.
   */
  listErrors(
    options?: types.ListTaskErrorsRequest & CallOptions,
  ): Listing<types.ErrorGroupRecord, { readonly isExact: boolean }>;
  /**
   * Counts the matching tasks. Requires the role `admin`.
   * @returns `isExact: false` if counting stopped at its time limit, so that more tasks may match
   */
  count(options?: types.CountTasksRequest & CallOptions): Promise<types.TaskCountRecord>;
  /**
   * Applies an action to all matching tasks, in as many requests as that takes. `timeoutMs` applies
   * to each request. Requires the role `admin`.
   * @example await client.tasks.change({ action: "run-now", queue: "mail", state: "delayed" });
   */
  change(options: Omit<types.ChangeTasksRequest, "limit" | "cursor"> & CallOptions): Promise<{
    readonly changed: number;
    /** The tasks whose retry was refused; absent if there are none. */
    readonly rejected?: number;
  }>;
  /**
   * Deletes finished tasks whose retention expires before a given time. Requires the role `admin`.
   */
  cleanup(options?: types.CleanUpRequest & CallOptions): Promise<types.CleanedUpRecord>;
}

/** `client.tasks` */
export interface TaskCalls extends TaskCreation, TaskAccess, TaskSearch {}

export function createTaskSearch(api: Api): TaskSearch {
  const workMs = constants.actionMs;
  return {
    list: (options) => api.list("listTasks", "tasks", [], options),
    listErrors: (options) => api.list("listTaskErrors", "groups", [], options),
    count: (options) => api.call("countTasks", [], options, { changes: false, workMs }),
    async change(options) {
      const { fields, call } = inputOf("changeTasks", options, ["limit", "cursor"]);
      // A repeated retry could run a task twice.
      const overrides = { isRepeatable: fields.action !== "retry", workMs };
      let changed = 0;
      let rejected = 0;
      let cursor: string | undefined;
      for (;;) {
        const input = { fields: { ...fields, cursor }, call };
        const step = await api.send("changeTasks", [], input, overrides);
        changed += step.changed;
        rejected += step.rejected ?? 0;
        if (step.cursor === undefined && !step.more)
          return { changed, ...(rejected > 0 && { rejected }) };
        cursor = step.cursor ?? cursor;
      }
    },
    async cleanup(options) {
      const input = inputOf("cleanUp", options);
      const isRepeatable = input.fields.limit === undefined;
      return api.send("cleanUp", [], input, { workMs, isRepeatable });
    },
  };
}
