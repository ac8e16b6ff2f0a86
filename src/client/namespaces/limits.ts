/** `client.limits`: concurrency and rate limits. */

import type { LimitFields, LimitRule } from "../../base/limit-rules.ts";
import type { Duration } from "../../base/task/duration.ts";
import { applyChange, checkOptions, namesOf } from "../check-options.ts";
import { type Api, callOf, inputOf } from "../http/api.ts";
import { decodeResponse } from "../http/decode.ts";
import { encodePath } from "../http/encode.ts";
import type { Listing } from "../http/listing.ts";
import type { CallOptions, PageOptions } from "../http/types/common.ts";
import type { LimitKeyRecord, LimitRecord } from "../http/types/limits.ts";
import type { WithDurations } from "../tasks/definition.ts";

/** A limit's settings as an application supplies them. */
export interface LimitOptions extends WithDurations<LimitFields> {}

export interface LimitKeyOptions extends WithDurations<LimitRule> {
  /** How long the override lasts. By default it does not expire. */
  readonly forSeconds?: Duration | undefined;
}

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
  set(name: string, settings: LimitOptions, options?: CallOptions): Promise<LimitRecord>;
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
    change: (current: LimitFields | null) => LimitOptions | PromiseLike<LimitOptions>,
    options?: CallOptions,
  ): Promise<LimitRecord>;
  /** Returns one limit. @throws QuorumQError not_found */
  get(name: string, options?: CallOptions): Promise<LimitRecord>;
  /** Lists the tenant's limits by name, 100 per page by default. */
  list(options?: PageOptions): Listing<LimitRecord>;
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
    override: LimitKeyOptions,
    options?: CallOptions,
  ): Promise<LimitKeyRecord>;
  /** Returns one key's override and usage. */
  getKey(name: string, fairnessKey: string, options?: CallOptions): Promise<LimitKeyRecord>;
  /** Removes all of a key's overrides, permanent and temporary. */
  resetKey(name: string, fairnessKey: string, options?: CallOptions): Promise<LimitKeyRecord>;
}

const ruleNames = ["concurrency", "rate", "periodSeconds", "burst"] as const;
const overrideNames = namesOf<LimitKeyOptions>()([...ruleNames, "forSeconds"]);
const settingNames = namesOf<LimitOptions>()([
  ...ruleNames,
  "keyConcurrency",
  "keyRate",
  "keyPeriodSeconds",
  "keyBurst",
]);
const readOnlyNames = namesOf<Omit<LimitRecord, keyof LimitFields>>()([
  "name",
  "running",
  "used",
  "full",
  "waiting",
  "queues",
  "keys",
]);

/** Programs may edit a record and send it back, so the read-only fields of a record are dropped. */
function settingsOf(limit: object): LimitFields {
  const isRecord = limit !== null && typeof limit === "object" && "running" in limit;
  if (!isRecord) return checkOptions(limit, settingNames);
  const own = Object.entries(limit).filter(([name]) => !readOnlyNames.has(name));
  return checkOptions(Object.fromEntries(own), settingNames);
}

export function createLimitCalls(api: Api): LimitCalls {
  const pathOf = (name: string) => encodePath`/v1/limits/${name}`;
  const keyPath = (name: string, key: string) => encodePath`/v1/limits/${name}/keys/${key}`;
  return {
    set: async (name, settings, options) =>
      api.put("limit", pathOf(name), callOf(options), { body: settingsOf(settings) }),
    async update(name, change, options) {
      const { call } = callOf(options);
      const next = async (body: unknown) => {
        const current = body ? settingsOf(decodeResponse("limit", body)) : null;
        return settingsOf(await applyChange(change, current));
      };
      const body = await api.calls.run(() => api.http.update(pathOf(name), next, call));
      return decodeResponse("limit", body);
    },
    get: async (name, options) => api.get("limit", pathOf(name), callOf(options)),
    list: (options) =>
      api.list("limitPage", "limits", () => ["/v1/limits", inputOf(options, ["limit", "cursor"])]),
    delete: async (name, options) => api.delete("none", pathOf(name), callOf(options)),
    async setKey(name, key, override, options) {
      const body = checkOptions(override, overrideNames);
      return api.put("limitKey", keyPath(name, key), callOf(options), { body });
    },
    getKey: async (name, key, options) => api.get("limitKey", keyPath(name, key), callOf(options)),
    resetKey: async (name, key, options) =>
      api.delete("limitKey", keyPath(name, key), callOf(options)),
  };
}
