/** The calls of `client.queues` that follow a single-shard queue. */

import type * as types from "../../../common/api/generated/types.ts";
import { type Api, inputOf, splitOptions } from "../http/api.ts";
import type { Listing } from "../http/listing.ts";
import type { CallOptions } from "../http/types/common.ts";
import {
  type FollowEventLogQuery,
  followEventLog,
  readEventPage,
  waitUntilClaimable,
} from "../transactions/event-log.ts";

/**
 * These calls require the role `producer`, `worker` or `admin`, and fail with `precondition_failed`
 * unless the queue has the setting `singleShard`.
 * @experimental
 */
export interface EventLogCalls {
  /** Reads a page of the event log of a queue with `eventLogSize`. */
  readEventLog(
    queue: string,
    options?: types.ReadEventLogRequest & CallOptions,
  ): Promise<types.EventLogPageRecord>;
  /**
   * Yields the events of a queue with `eventLogSize`, each once and in order, also through failovers.
   * @throws QuorumQError precondition_failed with the field `after` if events were dropped before they
   *   were read, unless `onTruncated` is given; timeout if no node responds within `timeoutMs`
   */
  followEventLog(
    queue: string,
    options?: FollowEventLogQuery & CallOptions,
  ): AsyncIterable<types.QueueEventRecord>;
  /** Lists a queue's values by key, 100 per page by default. */
  listValues(
    queue: string,
    options?: types.ListValuesRequest & CallOptions,
  ): Listing<types.QueueValueRecord>;
  /** Resolves with true once a claim would get a task, or with false after `waitSeconds`. */
  waitUntilClaimable(
    queue: string,
    options?: types.WaitUntilClaimableRequest & CallOptions,
  ): Promise<boolean>;
}

export function createEventLogCalls(api: Api): EventLogCalls {
  const { http, calls } = api;
  return {
    async readEventLog(queue, options) {
      const { fields, call } = inputOf("readEventLog", options);
      return calls.wait(call.abortSignal, (signal) =>
        readEventPage(http, queue, fields, { ...call, abortSignal: signal }),
      );
    },
    async *followEventLog(queue, options) {
      const { fields, call } = splitOptions(options, ["after", "operation", "onTruncated"]);
      const { signal, end } = calls.beginWait(call.abortSignal);
      try {
        yield* followEventLog(http, queue, fields, { ...call, abortSignal: signal });
      } finally {
        end();
      }
    },
    listValues: (queue, options) => api.list("listValues", "values", [queue], options),
    async waitUntilClaimable(queue, options) {
      const { fields, call } = inputOf("waitUntilClaimable", options);
      return calls.wait(call.abortSignal, (signal) =>
        waitUntilClaimable(http, queue, fields, { ...call, abortSignal: signal }),
      );
    },
  };
}
