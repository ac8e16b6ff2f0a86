/** `client.workers`: lists workers, and has the calls for working without `createWorker`. */

import type { Duration } from "../../base/task/duration.ts";
import type { ProgressReport } from "../../base/task/progress.ts";
import { checkList, checkOptions, namesOf } from "../check-options.ts";
import { wellFormed } from "../error-text.ts";
import { QuorumQError } from "../errors.ts";
import { type Api, type CallInput, callOf, inputOf } from "../http/api.ts";
import { requestBatch } from "../http/batch.ts";
import { decodeResponse, jsonField } from "../http/decode.ts";
import { encodePath, withValue } from "../http/encode.ts";
import type { Listing } from "../http/listing.ts";
import type { CallOptions } from "../http/types/common.ts";
import type { WorkerRecord } from "../http/types/monitoring.ts";
import type { ClaimedRecord, ResultRecord } from "../http/types/records.ts";
import type { SubscriptionOptions, SubscriptionRecord } from "../http/types/webhooks.ts";
import type * as Work from "../http/types/work.ts";

/**
 * The calls that claim and settle tasks over HTTP. With a lease token, a settle is safely retried
 * after an unknown outcome. If the first attempt of a `nack` or `abandon` had succeeded, the call
 * fails with `unknown_outcome`.
 */
export interface LeaseCalls {
  /**
   * Claims one task, or returns null if none is ready. If the response is lost, a task may stay
   * leased until its lease expires.
   * @throws QuorumQError with the server's code, or timeout
   */
  claim(options?: Work.ClaimOptions): Promise<ClaimedRecord | null>;
  /** Claims up to `count` tasks (1..1000, 10 by default). The list may be empty. See `claim`. */
  claimMany(
    options?: Work.ClaimOptions & { readonly count?: number | undefined },
  ): Promise<readonly ClaimedRecord[]>;
  /**
   * Renews the lease until `extendSeconds` from now (1..86,400, by default the original duration)
   * and reports the task's progress.
   * @throws QuorumQError, such as lease_lost or not_found
   */
  heartbeat(
    id: string,
    options: Work.HolderOptions &
      Omit<ProgressReport, "logDropped"> & { readonly extendSeconds?: Duration | undefined },
  ): Promise<{ readonly leaseUntil: string }>;
  /** Completes a task. @throws QuorumQError, such as lease_lost, not_found or unknown_outcome */
  complete(id: string, options: Work.HolderOptions & Work.TaskOutput): Promise<ResultRecord>;
  /** Fails a task permanently. See `complete`. */
  fail(
    id: string,
    options: Work.HolderOptions &
      Work.TaskOutput &
      Work.AttemptFailure & { readonly error: string },
  ): Promise<ResultRecord>;
  /**
   * Reports a failed attempt. The task is retried later, or fails if this was its last attempt.
   * @param options.delaySeconds - 0 retries immediately; defaults to the backoff policy
   * @param options.postpone - defers the task without counting the attempt; requires a delay
   * @returns the task's new state, and the delay in seconds until it is ready again
   */
  nack(
    id: string,
    options: Work.HolderOptions &
      Work.AttemptFailure & {
        readonly delaySeconds?: Duration | undefined;
        readonly postpone?: boolean | undefined;
      },
  ): Promise<Work.NackRecord>;
  /** Returns the task to its queue. It is ready immediately, and the attempt does not count. */
  abandon(id: string, options: Work.HolderOptions): Promise<void>;
  /**
   * Completes or fails 1..1000 tasks, and returns one outcome per item, in order.
   * @throws QuorumQError if the whole batch was rejected or its outcome is unknown
   */
  settleMany(
    items: readonly Work.SettleItem[],
    options?: CallOptions,
  ): Promise<readonly Work.SettleItemResult[]>;
}

/** `client.workers` */
export interface WorkerCalls extends LeaseCalls {
  /**
   * Lists the tenant's workers on one page, whose `isComplete` is false if there are more than
   * `limit`. Requires the role `admin`.
   */
  list(
    options?: CallOptions & { readonly limit?: number | undefined },
  ): Listing<WorkerRecord, { readonly isComplete: boolean }>;
  /**
   * Subscribes a URL to be called while the queues have ready tasks, for example to start a worker.
   * The SDK's workers need no subscription. Requires the role `worker`.
   */
  subscribe(
    url: string,
    queues: readonly string[],
    options?: SubscriptionOptions,
  ): Promise<SubscriptionRecord>;
  /**
   * Renews a subscription.
   * @param options.ttlSeconds - the new lifetime from now; defaults to 300
   * @throws QuorumQError not_found if the subscription has expired or was deleted
   */
  renewSubscription(
    id: string,
    options?: { readonly ttlSeconds?: Duration | undefined } & CallOptions,
  ): Promise<SubscriptionRecord>;
  /** Deletes a subscription. @throws QuorumQError not_found if it no longer exists */
  unsubscribe(id: string, options?: CallOptions): Promise<void>;
}

const claimNames = ["queues", "leaseSeconds", "waitSeconds", "workerId"] as const;
const holderNames = ["leaseToken", "workerId"] as const;
const outputNames = [...holderNames, "result", "cost"] as const;
const failureNames = ["error", "exception"] as const;
const itemNames = namesOf<Work.SettleItem>()([...outputNames, ...failureNames, "taskId", "state"]);

export function createWorkerCalls(api: Api): WorkerCalls {
  const pathOf = (id: string) => encodePath`/v1/workers/subscriptions/${id}`;
  return {
    ...claimCalls(api),
    ...settleCalls(api),
    list: (options) =>
      api.list("workerList", "workers", () => ["/v1/admin/workers", inputOf(options, ["limit"])]),
    async subscribe(callbackUrl, queues, options) {
      const input = inputOf(options, [
        "ttlSeconds",
        "minIntervalSeconds",
        "deliveryMode",
        "groupId",
      ]);
      const body = { callbackUrl, queues, ...input.fields };
      // If a retry creates a second subscription, the unused one expires.
      return api.post("subscription", "/v1/workers/subscriptions", input, { body });
    },
    renewSubscription: async (id, options) =>
      api.post("subscription", `${pathOf(id)}/heartbeat`, inputOf(options, ["ttlSeconds"])),
    unsubscribe: async (id, options) => api.delete("none", pathOf(id), callOf(options)),
  };
}

/** Checks the options of `claimMany`. @throws QuorumQError invalid_argument */
export function claimInputOf(options: Parameters<LeaseCalls["claimMany"]>[0]) {
  return inputOf(options, [...claimNames, "count"]);
}

function claimCalls({ http, calls }: Api): Pick<LeaseCalls, "claim" | "claimMany"> {
  /** Returns the response body, which is null if no task was ready. */
  const claim = (path: string, { fields, call }: ReturnType<typeof claimInputOf>) => {
    const request = { body: fields, changes: false, serverMs: (fields.waitSeconds ?? 0) * 1000 };
    return calls.wait(call.signal, (signal) =>
      http.post("raw", path, { ...call, signal }, request),
    );
  };
  return {
    async claim(options) {
      const body = await claim("/v1/tasks/claim", inputOf(options, claimNames));
      return body === null ? null : decodeResponse("claimedTask", body);
    },
    async claimMany(options) {
      const body = await claim("/v1/tasks/claim/bulk", claimInputOf(options));
      return body === null ? [] : decodeResponse("taskList", body).tasks;
    },
  };
}

type SettleFields = Pick<Work.SettleItem, "leaseToken" | "result">;

function settleRequest({ result, leaseToken, ...fields }: SettleFields) {
  const own: Record<string, unknown> = { ...fields, leaseToken: leaseToken?.toString() };
  for (const name of ["error", "progressText", "log"]) own[name] = wellFormedTexts(own[name]);
  const body = withValue(own, "result", result);
  return { body, isRepeatable: leaseToken !== undefined };
}

function wellFormedTexts(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(wellFormedTexts);
  return typeof value === "string" ? wellFormed(value) : value;
}

function settleCalls(api: Api): Omit<LeaseCalls, "claim" | "claimMany"> {
  const finish = (id: string, state: string, input: CallInput<SettleFields>) => {
    const fields = { state, ...input.fields };
    const request = { ...settleRequest(fields), keepsLeaseLost: true };
    return api.post("result", encodePath`/v1/tasks/${id}/result`, input, request);
  };
  return {
    async heartbeat(id, options) {
      const input = inputOf(options, [
        ...holderNames,
        "extendSeconds",
        "progress",
        "progressText",
        "log",
      ]);
      const request = { body: settleRequest(input.fields).body, keepsLeaseLost: true };
      return api.post("heartbeat", encodePath`/v1/tasks/${id}/heartbeat`, input, request);
    },
    complete: async (id, options) => finish(id, "completed", inputOf(options, outputNames)),
    fail: async (id, options) =>
      finish(id, "failed", inputOf(options, [...outputNames, ...failureNames])),
    async nack(id, options) {
      const input = inputOf(options, [...holderNames, ...failureNames, "delaySeconds", "postpone"]);
      const request = settleRequest(input.fields);
      return api.post("nacked", encodePath`/v1/tasks/${id}/nack`, input, request);
    },
    async abandon(id, options) {
      const input = inputOf(options, holderNames);
      const request = settleRequest(input.fields);
      return api.post("none", encodePath`/v1/tasks/${id}/abandon`, input, request);
    },
    async settleMany(items, options) {
      checkList("items", items);
      const { call } = callOf(options);
      const requests = items.map((item, i) =>
        settleRequest(checkOptions(item, itemNames, `items[${i}]`)),
      );
      const outcomes = await api.calls.run(() =>
        requestBatch(api.http, call, {
          path: "/v1/tasks/bulk/results",
          name: "results",
          bodies: requests.map(({ body }) => body),
          read: (item) => decodeResponse("result", jsonField(item, "result")),
          isRepeatable: (index) => requests[index]?.isRepeatable === true,
        }),
      );
      return outcomes.map((result, index) => {
        const taskId = items[index]?.taskId ?? "";
        if (result instanceof QuorumQError) return { kind: "rejected", taskId, error: result };
        return { kind: "settled", taskId, result };
      });
    },
  };
}
