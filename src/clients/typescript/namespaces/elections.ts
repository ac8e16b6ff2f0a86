/** The calls of `client.elections` that read and manage elections and notify their holders. */

import { operations } from "../../../common/api/generated/operations.ts";
import type * as types from "../../../common/api/generated/types.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { checkList } from "../check-options.ts";
import { isUint8Array } from "../host.ts";
import { type Api, callOf, inputOf, splitOptions } from "../http/api.ts";
import { jsonOfValue, randomHex, withJsonField } from "../http/encode.ts";
import { createListing, type Listing } from "../http/listing.ts";
import type { CallOptions } from "../http/types/common.ts";
import { toJson } from "../json-loss.ts";

/** The outcome of one notification: its number, and the error if its handler failed. */
export type HandledNotification = types.SettleNotificationsRequest["notifications"][number];

export interface NotificationListOptions
  extends Omit<types.ListNotificationsRequest, "after">,
    CallOptions {
  /** The cursor from the previous page. Omit it for the first page. */
  readonly cursor?: string | undefined;
}

/** The calls for elections that do not take part in them. */
export interface ElectionAdmin {
  /** Returns one election. An unused election has no holder and no candidates. */
  get(election: string, options?: CallOptions): Promise<types.ElectionRecord>;
  /** Lists the tenant's elections by name, 1000 per page by default. */
  list(options?: types.ListElectionsRequest & CallOptions): Listing<types.ElectionRecord>;
  /** Yields the election's current state, then each change, until `options.abortSignal` is aborted. */
  watch(election: string, options?: CallOptions): AsyncIterable<types.ElectionRecord>;
  /**
   * Sends a payload to the election's holder. It is stored until a handler has processed it.
   * @param options.ephemeral - deliver only to the current holder
   * @returns false if `ephemeral` is set and the election has no holder
   */
  notify(
    election: string,
    channel: string,
    payload: unknown,
    options?: Omit<types.NotifyHolderRequest, "channel" | "payload" | "id"> & CallOptions,
  ): Promise<boolean>;
  /**
   * Lists the pending notifications, oldest first, 100 per page by default.
   * @param options.failed - lists the last 100 whose handler failed instead
   */
  listNotifications(
    election: string,
    options?: NotificationListOptions,
  ): Listing<types.NotificationRecord>;
  /** Redelivers the failed notifications and returns their number. Requires the role `admin`. */
  retryNotifications(election: string, options?: CallOptions): Promise<number>;
  /** Reports the notifications handled in the token's term. For holders without an elector. */
  settleNotifications(
    election: string,
    token: number,
    notifications: readonly HandledNotification[],
    options?: CallOptions,
  ): Promise<void>;
  /**
   * Ends the holder's term. Another candidate is elected once the holder has stopped. Requires the
   * role `admin`.
   * @throws QuorumQError not_found if the election has no holder
   */
  depose(election: string, options?: CallOptions): Promise<void>;
}

const notificationsPerPage = 100;

export function createElectionAdmin(api: Api): ElectionAdmin {
  const once = { isRepeatable: false };
  return {
    get: async (name, options) => api.send("getElection", [name], callOf(options)),
    list: (options) => api.list("listElections", "elections", [], options),
    watch: (name, options) => watchElection(api, name, options),
    async notify(name, channel, payload, options) {
      const input = inputOf("notifyHolder", options, ["channel", "payload", "id"]);
      const id = randomHex(api.http.effects.random, 12);
      const json = isUint8Array(payload)
        ? jsonOfValue("payload", payload)
        : toJson("payload", payload ?? null);
      const body = withJsonField({ channel, id, ...input.fields }, "payload", json);
      return (await api.send("notifyHolder", [name], input, { body })).kept;
    },
    listNotifications: (name, options) =>
      createListing(async (next) => {
        const names = operations.listNotifications.fields.map((one) =>
          one === "after" ? "cursor" : one,
        );
        const { fields: given, call } = splitOptions(options, names);
        const { cursor, limit = notificationsPerPage, ...filter } = given;
        const fields = { ...filter, limit, after: next ?? cursor };
        const { notifications: items } = await api.send("listNotifications", [name], {
          fields,
          call,
        });
        const isLast = items.length < Number(limit);
        return { items, cursor: isLast ? undefined : String(items.at(-1)?.number) };
      }),
    retryNotifications: async (name, options) =>
      (await api.call("retryNotifications", [name], options, once)).retried,
    async settleNotifications(name, token, notifications, options) {
      checkList("notifications", notifications);
      await api.submit("settleNotifications", [name], { token, notifications }, options);
    },
    // Not retried, because a second request would depose the successor.
    depose: async (name, options) => void (await api.call("depose", [name], options, once)),
  };
}

async function* watchElection(api: Api, name: string, options: CallOptions | undefined) {
  const { call } = callOf(options);
  let version: number | undefined;
  while (call.abortSignal?.aborted !== true) {
    const waitSeconds = version === undefined ? undefined : constants.electionWaitSecondsMax;
    const fields: object = { waitSeconds, version };
    const current = await api.poll("getElection", [name], { fields, call });
    if (current.version === version) continue;
    version = current.version;
    yield current;
  }
}
