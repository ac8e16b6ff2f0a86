/** The calls of `client.queues` that follow a single-shard queue. */

import type * as types from "../../../common/api/generated/types.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QuorumQError } from "../errors.ts";
import { type Api, inputOf, splitOptions } from "../http/api.ts";
import type { Listing } from "../http/listing.ts";
import type { HttpRequester } from "../http/request.ts";
import type { CallOptions } from "../http/types/common.ts";

/** Selects the events to follow. */
export interface FollowEventLogQuery extends Pick<types.ReadEventLogRequest, "operation"> {
  /** A cursor; `0` for the start of the log. By default, only later events are followed. */
  readonly after?: string | undefined;
  /**
   * Called when events were dropped before they were read, or the cluster was restored. The iteration
   * then continues with the events that remain. Without it, the iteration fails.
   */
  readonly onTruncated?: (() => void) | undefined;
}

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
    readEventLog: async (queue, options) =>
      api.poll("readEventLog", [queue], inputOf("readEventLog", options)),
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
      const input = inputOf("waitUntilClaimable", options);
      return (await api.poll("waitUntilClaimable", [queue], input)).isClaimable;
    },
  };
}

/**
 * Yields every event once and in order, on whichever node responds, until the caller leaves the loop.
 * @throws QuorumQError precondition_failed with the field `after` if events were missed; any error of a
 *   page, such as `timeout` if no node responds within the call's time limit; or the signal's reason
 */
async function* followEventLog(
  http: HttpRequester,
  queue: string,
  { onTruncated, operation, after }: FollowEventLogQuery,
  call: CallOptions,
): AsyncGenerator<types.QueueEventRecord, never> {
  for (let cursor = after; ;) {
    const query = { after: cursor, operation, waitSeconds: constants.eventFollowSeconds };
    const page = await http.call("readEventLog", [queue], { fields: query, call });
    if (page.isTruncated) {
      if (!onTruncated) throw truncatedLog(cursor);
      onTruncated();
    }
    yield* page.events;
    cursor = page.cursor;
  }
}

function truncatedLog(cursor: string | undefined): QuorumQError {
  const text = `events after ${cursor} were dropped: read faster, or raise the queue's eventLogSize`;
  return new QuorumQError("precondition_failed", text, { field: "after" });
}
