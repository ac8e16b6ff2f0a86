/** Follows a single-shard queue: its event log, its values, and whether it has work. */

import type * as types from "../../../common/api/generated/types.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { InSeconds } from "../check-options.ts";
import { QuorumQError } from "../errors.ts";
import type { HttpRequester } from "../http/request.ts";
import type { CallOptions } from "../http/types/common.ts";

/** Reads a page of a queue's event log. */
export function readEventPage(
  http: HttpRequester,
  queue: string,
  query: InSeconds<types.ReadEventLogRequest>,
  call: CallOptions = {},
): Promise<types.EventLogPageRecord> {
  const serverMs = (query.waitSeconds ?? 0) * 1000;
  return http.call("readEventLog", [queue], { fields: query, call }, { serverMs });
}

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
 * Yields every event once and in order, on whichever node responds, until the caller leaves the loop.
 * @throws QuorumQError precondition_failed with the field `after` if events were missed; any error of a
 *   page, such as `timeout` if no node responds within the call's time limit; or the signal's reason
 */
export async function* followEventLog(
  http: HttpRequester,
  queue: string,
  { onTruncated, operation, after }: FollowEventLogQuery,
  call: CallOptions = {},
): AsyncGenerator<types.QueueEventRecord, never> {
  for (let cursor = after; ; ) {
    const query = { after: cursor, operation, waitSeconds: constants.eventFollowSeconds };
    const page = await readEventPage(http, queue, query, call);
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

/** Reads a page of a queue's values, in the order of their keys. */
export function readValuePage(
  http: HttpRequester,
  queue: string,
  query: types.ListValuesRequest,
  call: CallOptions = {},
): Promise<types.ValuePageRecord> {
  return http.call("listValues", [queue], { fields: query, call });
}

/** Resolves with true once a claim would get a task, or with false after `waitSeconds`. */
export async function waitUntilClaimable(
  http: HttpRequester,
  queue: string,
  query: InSeconds<types.WaitUntilClaimableRequest>,
  call: CallOptions = {},
): Promise<boolean> {
  const serverMs = (query.waitSeconds ?? 0) * 1000;
  const input = { fields: query, call };
  return (await http.call("waitUntilClaimable", [queue], input, { serverMs })).isClaimable;
}
