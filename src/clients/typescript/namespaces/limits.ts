/** `client.limits`: concurrency and rate limits. */

import type * as types from "../../../common/api/generated/types.ts";
import type { InSeconds } from "../check-options.ts";
import type { Api } from "../http/api.ts";
import type { Listing } from "../http/listing.ts";
import type { CallOptions } from "../http/types/common.ts";

/** `client.limits`. The calls require the role `admin`. A queue's settings name its limits. */
export interface LimitCalls {
  /**
   * Creates or replaces a limit. The change applies immediately to new claims; running tasks are
   * not affected.
   *
   * @example
   * await client.limits.set("stripe", { concurrency: 25, rate: 100, keyConcurrency: 2 });
   * await client.queues.set("charges", { limits: ["stripe"] });
   */
  set(
    name: string,
    settings: types.SetLimitRequest,
    options?: CallOptions,
  ): Promise<types.LimitRecord>;
  /**
   * Creates a limit, or changes some of its settings without overwriting a concurrent change.
   * @param change - returns the new settings, given the current ones or null. After a conflict or a
   *   lost response it is called again, possibly with its own earlier result, so it should be
   *   idempotent.
   * @throws QuorumQError precondition_failed if the conflicts last until the call's deadline
   * @example await client.limits.update("stripe", (current) => ({ ...current, rate: 50 }));
   */
  update(
    name: string,
    change: (
      current: InSeconds<types.SetLimitRequest> | null,
    ) => types.SetLimitRequest | PromiseLike<types.SetLimitRequest>,
    options?: CallOptions,
  ): Promise<types.LimitRecord>;
  /** Returns one limit. @throws QuorumQError not_found */
  get(name: string, options?: CallOptions): Promise<types.LimitRecord>;
  /** Lists the tenant's limits by name, 100 per page by default. */
  list(options?: types.ListLimitsRequest & CallOptions): Listing<types.LimitRecord>;
  /** Deletes a limit. Its queues continue without it. @throws QuorumQError not_found */
  delete(name: string, options?: CallOptions): Promise<void>;
  /**
   * Overrides the rule for one fairness key, for example to raise it for a paying customer or to
   * block it while a provider is down. Omitted fields keep their values. Temporary overrides stack
   * on the permanent one and cannot lift its `concurrency: 0`; among them, the strictest applies.
   * @example await client.limits.setKey("stripe", "acme", { concurrency: 0, forSeconds: "1m" });
   */
  setKey(
    name: string,
    fairnessKey: string,
    override: types.SetLimitKeyRequest,
    options?: CallOptions,
  ): Promise<types.LimitKeyRecord>;
  /** Returns one key's override and usage. */
  getKey(name: string, fairnessKey: string, options?: CallOptions): Promise<types.LimitKeyRecord>;
  /** Removes all of a key's overrides, permanent and temporary. */
  resetKey(name: string, fairnessKey: string, options?: CallOptions): Promise<types.LimitKeyRecord>;
}

export function createLimitCalls(api: Api): LimitCalls {
  return {
    set: (name, settings, options) => api.submit("setLimit", [name], settings, options),
    update: (name, change, options) => api.update("setLimit", name, change, options),
    get: (name, options) => api.call("getLimit", [name], options),
    list: (options) => api.list("listLimits", "limits", [], options),
    delete: async (name, options) => void (await api.call("deleteLimit", [name], options)),
    setKey: (name, key, override, options) =>
      api.submit("setLimitKey", [name, key], override, options),
    getKey: (name, key, options) => api.call("getLimitKey", [name, key], options),
    resetKey: (name, key, options) => api.call("resetLimitKey", [name, key], options),
  };
}
