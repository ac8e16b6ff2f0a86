/** `client.queues`: reads, configures and administers queues. */

import { constants } from "../../base/constants/index.ts";
import type { Duration } from "../../base/task/duration.ts";
import { pickQueueSettings, type QueueSettings } from "../../base/task/queue-settings.ts";
import { applyChange, checkOptions, namesOf } from "../check-options.ts";
import { type Api, callOf, inputOf } from "../http/api.ts";
import { decodeResponse } from "../http/decode.ts";
import { encodePath } from "../http/encode.ts";
import { followEvents } from "../http/event-stream.ts";
import type { Listing } from "../http/listing.ts";
import type { CallOptions, PageOptions } from "../http/types/common.ts";
import type { HistoryRecord } from "../http/types/monitoring.ts";
import type * as Queues from "../http/types/queues.ts";
import type { ReadOptions } from "../http/types/tasks.ts";
import type { WithDurations } from "../tasks/definition.ts";
import { createEventLogCalls, type EventLogCalls } from "./event-log.ts";
import { createSectionCalls, type SectionCalls } from "./sections.ts";
import { createTransactionCalls, type TransactionCalls } from "./transactions.ts";

/** A queue's settings as an application supplies them. */
export interface QueueOptions extends WithDurations<QueueSettings> {}

/** Selects one queue, or by default all of the tenant's. */
export interface QueueScope extends CallOptions {
  readonly queue?: string | undefined;
}

/**
 * `client.queues`. The calls require the role `admin`. Those that are not safe to repeat fail with
 * `unknown_outcome` if they may have taken effect: `retry`, `skip`, and `purge` with a
 * `limit`.
 */
export interface QueueCalls extends TransactionCalls, EventLogCalls, SectionCalls {
  /** Returns a queue's state and task counts. All counts are 0 if it was never used. */
  get(queue: string, options?: ReadOptions): Promise<Queues.QueueRecord>;
  /** Lists the tenant's queues by name, 1000 per page by default. */
  list(options?: PageOptions & ReadOptions): Listing<Queues.QueueRecord>;
  /**
   * Yields the state of each queue now and after it changes, at most once a second per queue. After
   * a broken connection it continues on any node, and yields every queue again.
   */
  events(options?: QueueScope): AsyncIterable<Queues.QueueRecord>;
  /** Returns the counts and rates of the last hour. */
  getHistory(options?: QueueScope): Promise<HistoryRecord>;
  /** Returns a queue's settings and default task options; `{}` means the server's defaults. */
  getSettings(queue: string, options?: CallOptions): Promise<Queues.QueueSettingsRecord>;
  /**
   * Replaces all settings of a queue. Omitted settings revert to the server's defaults. The new
   * settings also apply to waiting tasks, except for `maxAttempts` and `startWithinSeconds`.
   */
  set(
    queue: string,
    settings: QueueOptions,
    options?: CallOptions,
  ): Promise<Queues.QueueSettingsRecord>;
  /**
   * Changes some settings of a queue without overwriting a concurrent change.
   * @param change - returns the new settings. After a conflict or a lost response it is called
   *   again, possibly with its own earlier result, so it should be idempotent.
   * @throws QuorumQError precondition_failed if the conflicts last until the call's deadline
   * @example await client.queues.update("mail", (current) => ({ ...current, maxAttempts: 8 }));
   */
  update(
    queue: string,
    change: (current: QueueSettings) => QueueOptions | PromiseLike<QueueOptions>,
    options?: CallOptions,
  ): Promise<Queues.QueueSettingsRecord>;
  /**
   * Pauses a queue, so that no tasks are claimed from it. Existing leases are not affected.
   * @param options.seconds - when to resume automatically; by default the queue stays paused. A
   *   timed pause never shortens another pause.
   */
  pause(
    queue: string,
    options?: { readonly seconds?: Duration | undefined } & CallOptions,
  ): Promise<{ readonly paused: boolean }>;
  /** Resumes a paused queue. */
  resume(queue: string, options?: CallOptions): Promise<{ readonly paused: boolean }>;
  /**
   * Closes a queue: new tasks are rejected with `queue_closed`, while workers finish the others.
   * Tasks from schedules and copies from other queues are still added.
   */
  close(queue: string, options?: CallOptions): Promise<{ readonly closed: boolean }>;
  /** Reopens a queue that `close` has closed. */
  open(queue: string, options?: CallOptions): Promise<{ readonly closed: boolean }>;
  /** Closes all current and future queues of the tenant. */
  closeAll(options?: CallOptions): Promise<{ readonly closed: boolean }>;
  /** Reverses `closeAll`. A queue that was closed by name stays closed. */
  openAll(options?: CallOptions): Promise<{ readonly closed: boolean }>;
  /**
   * Makes the finished tasks that match all options ready again, resets their attempts and discards
   * their results.
   * @param options.states - any of failed, canceled, expired and completed; defaults to failed
   * @param options.from - with `to`, the period in which the tasks finished, inclusive
   */
  retry(queue: string, options?: Queues.RetryOptions): Promise<Queues.RetryResult>;
  /** Deletes tasks and their records. One of `states`, `failureReason` and `ids` is required. */
  purge(queue: string, options: Queues.ActionOptions): Promise<Queues.ActionResult>;
  /** Lists the fairness keys of an ordered queue that a failed task blocks. */
  listBlockedKeys(queue: string, options?: PageOptions): Listing<Queues.BlockedKeyRecord>;
  /**
   * Lets a blocked key continue. The task that blocked it stays failed. To run that task
   * first instead, retry it.
   * @throws QuorumQError not_found if the key is not blocked
   */
  skip(
    queue: string,
    fairnessKey: string,
    options?: CallOptions,
  ): Promise<{ readonly taskId: string }>;
}

/** Includes `warnings`, because programs may edit a record and send it back. */
const settingNames = namesOf<Queues.QueueSettingsRecord>()([
  "maxAttempts",
  "leaseSeconds",
  "backoffPolicy",
  "backoffSeconds",
  "backoffMaxSeconds",
  "doneRetentionSeconds",
  "failedRetentionSeconds",
  "startWithinSeconds",
  "maxCrashes",
  "limits",
  "keyWeights",
  "breakerFailures",
  "keyBreakerFailures",
  "breakerSeconds",
  "copyTo",
  "webhook",
  "webhookStates",
  "priorities",
  "deadLetterQueue",
  "ordered",
  "onFailure",
  "singleShard",
  "eventLogSize",
  "maxCompleted",
  "maxFailed",
  "requeueExpiredLeases",
  "warnings",
]);

const pathOf = (queue: string) => encodePath`/v1/queues/${queue}`;

export function createQueueCalls(api: Api): QueueCalls {
  const serverMs = constants.actionMs;
  // A repeated rerun could run a task twice.
  const rerun = { serverMs, isRepeatable: false };
  return {
    ...readCalls(api),
    ...createEventLogCalls(api),
    ...createTransactionCalls(api),
    ...createSectionCalls(api),
    ...settingCalls(api),
    pause: async (queue, options) =>
      api.post("paused", `${pathOf(queue)}/pause`, inputOf(options, ["seconds"])),
    resume: async (queue, options) =>
      api.post("paused", `${pathOf(queue)}/resume`, callOf(options)),
    close: async (queue, options) => api.post("closed", `${pathOf(queue)}/close`, callOf(options)),
    open: async (queue, options) => api.post("closed", `${pathOf(queue)}/open`, callOf(options)),
    closeAll: async (options) => api.post("closed", "/v1/tenant/close", callOf(options)),
    openAll: async (options) => api.post("closed", "/v1/tenant/open", callOf(options)),
    async retry(queue, options) {
      const input = inputOf(options, ["ids", "limit", "states", "failureReason", "from", "to"]);
      return api.post("retried", `${pathOf(queue)}/retry`, input, rerun);
    },
    async purge(queue, options) {
      const input = inputOf(options, ["ids", "limit", "states", "failureReason"]);
      // A repeated removal could exceed its limit.
      const isRepeatable = input.fields.limit === undefined;
      return api.post("purged", `${pathOf(queue)}/purge`, input, { serverMs, isRepeatable });
    },
    async skip(queue, fairnessKey, options) {
      const request = { body: { fairnessKey }, isRepeatable: false };
      return api.post("skipped", `${pathOf(queue)}/skip`, callOf(options), request);
    },
  };
}

function readCalls(
  api: Api,
): Pick<QueueCalls, "get" | "list" | "events" | "getHistory" | "listBlockedKeys"> {
  return {
    get: async (queue, options) =>
      api.get("queue", `${pathOf(queue)}/stats`, inputOf(options, ["consistency"])),
    list: (options) =>
      api.list("queuePage", "queues", () => [
        "/v1/queues",
        inputOf(options, ["limit", "cursor", "consistency"]),
      ]),
    async *events(options) {
      const input = inputOf(options, ["queue"]);
      for await (const { kind, data } of followEvents(api, "/v1/admin/events", input)) {
        if (kind === "queue") yield decodeResponse("queue", data);
      }
    },
    getHistory: async (options) =>
      api.get("history", "/v1/admin/history", inputOf(options, ["queue"])),
    listBlockedKeys: (queue, options) =>
      api.list("blockedKeyPage", "keys", () => [
        `${pathOf(queue)}/blocked-keys`,
        inputOf(options, ["limit", "cursor"]),
      ]),
  };
}

function settingCalls(api: Api): Pick<QueueCalls, "getSettings" | "set" | "update"> {
  const recordOf = (body: unknown): Queues.QueueSettingsRecord => {
    const { warnings, ...settings } = body as Queues.QueueSettingsRecord;
    return { ...pickQueueSettings(settings), ...(warnings && { warnings }) };
  };
  return {
    getSettings: async (queue, options) =>
      recordOf(await api.get("raw", pathOf(queue), callOf(options))),
    async set(queue, settings, options) {
      const body = checkOptions(settings, settingNames);
      return recordOf(await api.put("raw", pathOf(queue), callOf(options), { body }));
    },
    async update(queue, change, options) {
      const { call } = callOf(options);
      const next = async (body: unknown) =>
        checkOptions(await applyChange(change, pickQueueSettings(body ?? {}) ?? {}), settingNames);
      return recordOf(await api.calls.run(() => api.http.update(pathOf(queue), next, call)));
    },
  };
}
