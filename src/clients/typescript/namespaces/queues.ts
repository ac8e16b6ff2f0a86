/** `client.queues`: reads, configures and administers queues. */

import type * as types from "../../../common/api/generated/types.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { InSeconds } from "../check-options.ts";
import { type Api, inputOf } from "../http/api.ts";
import { operationPath } from "../http/encode.ts";
import { followEvents } from "../http/event-stream.ts";
import type { Listing } from "../http/listing.ts";
import type { CallOptions } from "../http/types/common.ts";
import { createEventLogCalls, type EventLogCalls } from "./event-log.ts";
import { createSectionCalls, type SectionCalls } from "./sections.ts";
import { createTransactionCalls, type TransactionCalls } from "./transactions.ts";

/**
 * `client.queues`. The calls require the role `admin`. Those that are not safe to repeat fail with
 * `unknown_outcome` if they may have taken effect: `retry`, `skip`, and `purge` with a
 * `limit`.
 */
export interface QueueCalls extends TransactionCalls, EventLogCalls, SectionCalls {
  /** Returns a queue's state and task counts. All counts are 0 if it was never used. */
  get(
    queue: string,
    options?: types.GetQueueStatsRequest & CallOptions,
  ): Promise<types.QueueRecord>;
  /** Lists the tenant's queues by name, 1000 per page by default. */
  list(options?: types.ListQueuesRequest & CallOptions): Listing<types.QueueRecord>;
  /**
   * Yields the state of each queue now and after it changes, at most once a second per queue. After
   * a broken connection it continues on any node, and yields every queue again. Counts that lack a
   * shard are yielded only with `onMissingShards`.
   */
  events(
    options?: Omit<types.FollowQueuesRequest, "after" | "seconds"> & CallOptions,
  ): AsyncIterable<types.QueueRecord>;
  /** Returns the counts and rates of the last hour. */
  getHistory(options?: types.GetHistoryRequest & CallOptions): Promise<types.HistoryRecord>;
  /** Returns a queue's settings and default task options; an absent one has the server's default. */
  getSettings(queue: string, options?: CallOptions): Promise<types.QueueSettingsRecord>;
  /** Returns whether a queue is ordered, and how long it retains tasks. Requires the role `producer`. */
  getRules(queue: string, options?: CallOptions): Promise<types.QueueRulesRecord>;
  /**
   * Replaces all settings of a queue. Omitted settings follow the queue's definition, or else
   * the server. The new settings also apply to waiting tasks, except for `startWithinSeconds`.
   */
  set(
    queue: string,
    settings: types.SetQueueRequest,
    options?: CallOptions,
  ): Promise<types.QueueSettingsRecord>;
  /**
   * Changes some settings of a queue without overwriting a concurrent change.
   * @param change - returns the new settings. After a conflict or a lost response it is called
   *   again, possibly with its own earlier result, so it should be idempotent.
   * @throws QuorumQError precondition_failed if the conflicts last until the call's deadline
   * @example await client.queues.update("mail", (current) => ({ ...current, maxAttempts: 8 }));
   */
  update(
    queue: string,
    change: (
      current: InSeconds<types.SetQueueRequest>,
    ) => types.SetQueueRequest | PromiseLike<types.SetQueueRequest>,
    options?: CallOptions,
  ): Promise<types.QueueSettingsRecord>;
  /**
   * Pauses a queue, so that no tasks are claimed from it. Existing leases are not affected. A
   * pause with `seconds` never shortens another pause.
   */
  pause(
    queue: string,
    options?: types.PauseQueueRequest & CallOptions,
  ): Promise<types.PausedRecord>;
  /** Resumes a paused queue. */
  resume(queue: string, options?: CallOptions): Promise<types.PausedRecord>;
  /**
   * Closes a queue: new tasks are rejected with `queue_closed`, while workers finish the others.
   * Tasks from schedules and copies from other queues are still added.
   */
  close(queue: string, options?: CallOptions): Promise<types.ClosedRecord>;
  /** Reopens a queue that `close` has closed. */
  open(queue: string, options?: CallOptions): Promise<types.ClosedRecord>;
  /** Closes all current and future queues of the tenant. */
  closeAll(options?: CallOptions): Promise<types.ClosedRecord>;
  /** Reverses `closeAll`. A queue that was closed by name stays closed. */
  openAll(options?: CallOptions): Promise<types.ClosedRecord>;
  /**
   * Makes the finished tasks that match all options ready again, resets their attempts and discards
   * their results.
   */
  retry(
    queue: string,
    options?: types.RetryTasksRequest & CallOptions,
  ): Promise<types.RetriedRecord>;
  /** Deletes tasks and their records. One of `states`, `failureReason` and `ids` is required. */
  purge(queue: string, options: types.PurgeQueueRequest & CallOptions): Promise<types.PurgedRecord>;
  /** Lists the fairness keys of an ordered queue that a failed task blocks. */
  listBlockedKeys(
    queue: string,
    options?: types.ListBlockedKeysRequest & CallOptions,
  ): Listing<types.BlockedKeyRecord>;
  /**
   * Lets a blocked key continue. The task that blocked it stays failed. To run that task
   * first instead, retry it.
   * @throws QuorumQError not_found if the key is not blocked
   */
  skip(queue: string, fairnessKey: string, options?: CallOptions): Promise<types.SkippedRecord>;
}

export function createQueueCalls(api: Api): QueueCalls {
  const workMs = constants.actionMs;
  return {
    ...createEventLogCalls(api),
    ...createTransactionCalls(api),
    ...createSectionCalls(api),
    get: (queue, options) => api.call("getQueueStats", [queue], options),
    list: (options) => api.list("listQueues", "queues", [], options),
    async *events(options) {
      const input = inputOf("followQueues", options, ["after", "seconds"]);
      for await (const event of followEvents(api, operationPath("followQueues", []), input)) {
        if (event.kind !== "queue") continue;
        const record = event.data as types.QueueRecord;
        if (record.missingShards) api.http.onMissingShards?.(record.missingShards);
        if (!record.missingShards || api.http.onMissingShards) yield record;
      }
    },
    getHistory: (options) => api.call("getHistory", [], options),
    getSettings: (queue, options) => api.call("getQueueSettings", [queue], options),
    getRules: (queue, options) => api.call("getQueueRules", [queue], options),
    set: (queue, settings, options) => api.submit("setQueue", [queue], settings, options),
    update: (queue, change, options) => api.update("setQueue", queue, change, options),
    pause: (queue, options) => api.call("pauseQueue", [queue], options),
    resume: (queue, options) => api.call("resumeQueue", [queue], options),
    close: (queue, options) => api.call("closeQueue", [queue], options),
    open: (queue, options) => api.call("openQueue", [queue], options),
    closeAll: (options) => api.call("closeTenant", [], options),
    openAll: (options) => api.call("openTenant", [], options),
    // A repeated request could run a task twice.
    retry: (queue, options) =>
      api.call("retryTasks", [queue], options, { workMs, isRepeatable: false }),
    async purge(queue, options) {
      const input = inputOf("purgeQueue", options);
      // A repeated removal could exceed its limit.
      const isRepeatable = input.fields.limit === undefined;
      return api.send("purgeQueue", [queue], input, { workMs, isRepeatable });
    },
    listBlockedKeys: (queue, options) => api.list("listBlockedKeys", "keys", [queue], options),
    skip: (queue, fairnessKey, options) =>
      api.submit("skipBlockingTask", [queue], { fairnessKey }, options, { isRepeatable: false }),
  };
}
