/** The calls of `client.queues` that follow a single-shard queue. */
import type { Duration } from "../../base/task/duration.ts";
import { type Api, inputOf } from "../http/api.ts";
import { createListing, type Listing } from "../http/listing.ts";
import type { CallOptions, PageOptions } from "../http/types/common.ts";
import type {
  ClaimableQuery,
  EventLogPage,
  EventLogQuery,
  QueueLogEvent,
  QueueValue,
} from "../http/types/transactions.ts";
import {
  type FollowEventLogQuery,
  followEventLog,
  readEventPage,
  readValuePage,
  waitUntilClaimable,
} from "../transactions/event-log.ts";

type Waiting<Query> = Omit<Query, "waitSeconds"> &
  CallOptions & {
    /** How long to wait: whole seconds up to 60. Defaults to 0. */
    readonly waitSeconds?: Duration | undefined;
  };

/**
 * These calls require the role `producer`, `worker` or `admin`, and fail with `precondition_failed`
 * unless the queue has the setting `singleShard`.
 * @experimental
 */
export interface EventLogCalls {
  /** Reads a page of the event log of a queue with `eventLogSize`. */
  readEventLog(queue: string, options?: Waiting<EventLogQuery>): Promise<EventLogPage>;
  /**
   * Yields the events of a queue with `eventLogSize`, each once and in order, also through failovers.
   * @throws QuorumQError precondition_failed with the field `after` if events were dropped before they
   *   were read, unless `onTruncated` is given; timeout if no node responds within `timeoutMs`
   */
  followEventLog(
    queue: string,
    options?: FollowEventLogQuery & CallOptions,
  ): AsyncIterable<QueueLogEvent>;
  /** Lists a queue's values by key, 100 per page by default. */
  listValues(
    queue: string,
    options?: PageOptions & { readonly prefix?: string | undefined },
  ): Listing<QueueValue>;
  /** Resolves with true once a claim would get a task, or with false after `waitSeconds`. */
  waitUntilClaimable(queue: string, options?: Waiting<ClaimableQuery>): Promise<boolean>;
}

export function createEventLogCalls({ http, calls }: Api): EventLogCalls {
  return {
    async readEventLog(queue, options) {
      const { fields, call } = inputOf(options, ["after", "operation", "limit", "waitSeconds"]);
      return calls.wait(call.signal, (signal) =>
        readEventPage(http, queue, fields, { ...call, signal }),
      );
    },
    async *followEventLog(queue, options) {
      const { fields, call } = inputOf(options, ["after", "operation", "onTruncated"]);
      const { signal, end } = calls.beginWait(call.signal);
      try {
        yield* followEventLog(http, queue, fields, { ...call, signal });
      } finally {
        end();
      }
    },
    listValues: (queue, options) =>
      createListing(async (next) => {
        const { fields, call } = inputOf(options, ["prefix", "limit", "cursor"]);
        const query = { ...fields, cursor: next ?? fields.cursor };
        const { values, cursor } = await calls.run(() => readValuePage(http, queue, query, call));
        return { items: values, cursor };
      }),
    async waitUntilClaimable(queue, options) {
      const { fields, call } = inputOf(options, ["maxLeased", "count", "workerId", "waitSeconds"]);
      return calls.wait(call.signal, (signal) =>
        waitUntilClaimable(http, queue, fields, { ...call, signal }),
      );
    },
  };
}
