/** `client.workers`: lists workers, and has the calls for working without `createWorker`. */

import { operations } from "../../../common/api/generated/operations.ts";
import type * as types from "../../../common/api/generated/types.ts";
import { checkList, checkOptions } from "../check-options.ts";
import { wellFormed } from "../error-text.ts";
import { QuorumQError } from "../errors.ts";
import { type Api, callOf, inputOf } from "../http/api.ts";
import { requestBatch } from "../http/batch.ts";
import { operationPath, withValue } from "../http/encode.ts";
import { jsonField } from "../http/json-source.ts";
import type { Listing } from "../http/listing.ts";
import type { CallInput } from "../http/request.ts";
import type { CallOptions } from "../http/types/common.ts";
import { decodeRecords } from "../values/records.ts";

/** The outcome for one item of `settleMany`. */
export type SettleItemResult =
  | { readonly kind: "settled"; readonly taskId: string; readonly result: types.ResultRecord }
  | { readonly kind: "rejected"; readonly taskId: string; readonly error: QuorumQError };

/**
 * The calls that claim and settle tasks over HTTP. With a lease token, a settle is safely retried
 * after an unknown outcome. If the first attempt of a `nack` or `abandon` had succeeded, the call
 * fails with `unknown_outcome`. Without a lease token, the worker id is checked instead, and the
 * request is not retried after an unknown outcome.
 */
export interface LeaseCalls {
  /**
   * Claims one task, or returns null if none is ready. If the response is lost, a task may stay
   * leased until its lease expires.
   * @throws QuorumQError with the server's code, or timeout
   */
  claim(options?: types.ClaimTaskRequest & CallOptions): Promise<types.ClaimedTaskRecord | null>;
  /** Claims up to `count` tasks (1..1000, 10 by default). The list may be empty. See `claim`. */
  claimMany(
    options?: types.ClaimTasksRequest & CallOptions,
  ): Promise<readonly types.ClaimedTaskRecord[]>;
  /**
   * Renews the lease until `extendSeconds` from now (1..86,400, by default the original duration)
   * and reports the task's progress.
   * @throws QuorumQError, such as lease_lost or not_found
   */
  heartbeat(
    id: string,
    options: types.ExtendLeaseRequest & CallOptions,
  ): Promise<types.HeartbeatRecord>;
  /** Completes a task. @throws QuorumQError, such as lease_lost, not_found or unknown_outcome */
  complete(
    id: string,
    options: Omit<types.SettleTaskRequest, "state" | "error" | "exception"> & CallOptions,
  ): Promise<types.ResultRecord>;
  /** Fails a task permanently. See `complete`. */
  fail(
    id: string,
    options: Omit<types.SettleTaskRequest, "state"> & { readonly error: string } & CallOptions,
  ): Promise<types.ResultRecord>;
  /**
   * Reports a failed attempt. The task is retried later, or fails if this was its last attempt.
   * @returns the task's new state, and the delay in seconds until it is ready again
   */
  nack(id: string, options: types.NackTaskRequest & CallOptions): Promise<types.NackedRecord>;
  /** Returns the task to its queue. It is ready immediately, and the attempt does not count. */
  abandon(id: string, options: types.AbandonTaskRequest & CallOptions): Promise<void>;
  /**
   * Completes or fails 1..1000 tasks, and returns one outcome per item, in order.
   * @throws QuorumQError if the whole batch was rejected or its outcome is unknown
   */
  settleMany(
    items: readonly types.ResultItemRequest[],
    options?: CallOptions,
  ): Promise<readonly SettleItemResult[]>;
}

/** `client.workers` */
export interface WorkerCalls extends LeaseCalls {
  /**
   * Lists the tenant's workers on one page, whose `isComplete` is false if there are more than
   * `limit`. Requires the role `admin`.
   */
  list(
    options?: types.ListWorkersRequest & CallOptions,
  ): Listing<types.WorkerRecord, { readonly isComplete: boolean }>;
  /**
   * Subscribes a URL to be called while the queues have ready tasks, for example to start a worker.
   * The SDK's workers need no subscription. Requires the role `worker`.
   */
  subscribe(
    url: string,
    queues: readonly string[],
    options?: Omit<types.SubscribeRequest, "callbackUrl" | "queues"> & CallOptions,
  ): Promise<types.SubscriptionRecord>;
  /**
   * Renews a subscription.
   * @throws QuorumQError not_found if the subscription has expired or was deleted
   */
  renewSubscription(
    id: string,
    options?: types.RenewSubscriptionRequest & CallOptions,
  ): Promise<types.SubscriptionRecord>;
  /** Deletes a subscription. @throws QuorumQError not_found if it no longer exists */
  unsubscribe(id: string, options?: CallOptions): Promise<void>;
}

const itemNames = new Set([...operations.settleTask.fields, "taskId"]);

export function createWorkerCalls(api: Api): WorkerCalls {
  const claim = <Id extends "claimTask" | "claimTasks">(id: Id, input: CallInput) =>
    api.poll(id, [], input, { changes: false });
  return {
    ...settleCalls(api),
    claim: async (options) => claim("claimTask", inputOf("claimTask", options)),
    claimMany: async (options) =>
      (await claim("claimTasks", inputOf("claimTasks", options)))?.tasks ?? [],
    list: (options) => api.list("listWorkers", "workers", [], options),
    async subscribe(callbackUrl, queues, options) {
      const { fields, call } = inputOf("subscribe", options, ["callbackUrl", "queues"]);
      // If a retry creates a second subscription, the unused one expires.
      return api.send("subscribe", [], { fields: { callbackUrl, queues, ...fields }, call });
    },
    renewSubscription: (id, options) => api.call("renewSubscription", [id], options),
    unsubscribe: async (id, options) => void (await api.call("unsubscribe", [id], options)),
  };
}

type SettleFields = Pick<types.SettleTaskRequest, "leaseToken" | "result">;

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
  const { codec } = api.extensions;
  const encoded = async <Fields extends SettleFields>(
    id: string,
    fields: Fields,
    call: CallOptions,
  ) => ({
    ...fields,
    result: await api.encodeFor(id, "result", fields.result, call),
  });
  const finish = (id: string, state: string, input: CallInput<SettleFields>) =>
    api.calls.run(async () => {
      const fields = {
        state,
        ...(codec ? await encoded(id, input.fields, input.call) : input.fields),
      };
      return api.request("settleTask", [id], input, {
        ...settleRequest(fields),
        keepsLeaseLost: true,
      });
    });
  return {
    async heartbeat(id, options) {
      const input = inputOf("extendLease", options);
      const { body } = settleRequest(input.fields);
      return api.send("extendLease", [id], input, { body, keepsLeaseLost: true });
    },
    complete: async (id, options) =>
      finish(id, "completed", inputOf("settleTask", options, ["state", "error", "exception"])),
    fail: async (id, options) => finish(id, "failed", inputOf("settleTask", options, ["state"])),
    async nack(id, options) {
      const input = inputOf("nackTask", options);
      return api.send("nackTask", [id], input, settleRequest(input.fields));
    },
    async abandon(id, options) {
      const input = inputOf("abandonTask", options);
      await api.send("abandonTask", [id], input, settleRequest(input.fields));
    },
    async settleMany(items, options) {
      checkList("items", items);
      const { call } = callOf(options);
      const checked = items.map((item, i) => checkOptions(item, itemNames, `items[${i}]`));
      // A task that does not exist is rejected by itself, and its result must not be sent.
      const encodeItem = (item: (typeof checked)[number]) =>
        encoded(item.taskId, item, call).catch((error: unknown) => {
          if (error instanceof QuorumQError && error.code === "not_found")
            return { ...item, result: undefined };
          throw error;
        });
      const requests = (codec ? await Promise.all(checked.map(encodeItem)) : checked).map(
        settleRequest,
      );
      const outcomes = await api.calls.run(() =>
        requestBatch(api.http, call, {
          path: operationPath("settleTasks", []),
          name: "results",
          bodies: requests.map(({ body }) => body),
          read: (item) => decodeRecords(jsonField(item, "result"), codec) as types.ResultRecord,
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
