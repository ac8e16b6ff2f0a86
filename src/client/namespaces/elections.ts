/** The calls of `client.elections` that read and manage elections and notify their holders. */

import { constants } from "../../base/constants/index.ts";
import { checkList, checkOptions, namesOf } from "../check-options.ts";
import { type Api, callOf, inputOf } from "../http/api.ts";
import { encodePath, randomHex, withQuery, withValue } from "../http/encode.ts";
import { createListing, type Listing } from "../http/listing.ts";
import type { CallOptions, PageOptions } from "../http/types/common.ts";
import type * as Elections from "../http/types/elections.ts";

/** The calls for elections that do not take part in them. */
export interface ElectionAdmin {
  /** Returns one election. An unused election has no holder and no candidates. */
  get(election: string, options?: CallOptions): Promise<Elections.ElectionRecord>;
  /** Lists the tenant's elections by name, 1000 per page by default. */
  list(options?: PageOptions): Listing<Elections.ElectionRecord>;
  /** Yields the election's current state, then each change, until `options.signal` is aborted. */
  watch(election: string, options?: CallOptions): AsyncIterable<Elections.ElectionRecord>;
  /**
   * Sends a payload to the election's holder. It is stored until a handler has processed it.
   * @param options.ephemeral - deliver only to the current holder
   * @returns false if `ephemeral` is set and the election has no holder
   */
  notify(
    election: string,
    channel: string,
    payload: unknown,
    options?: { readonly ephemeral?: boolean | undefined } & CallOptions,
  ): Promise<boolean>;
  /**
   * Lists the pending notifications, oldest first, 100 per page by default.
   * @param options.failed - lists the last 100 whose handler failed instead
   */
  listNotifications(
    election: string,
    options?: { readonly failed?: boolean | undefined } & PageOptions,
  ): Listing<Elections.NotificationRecord>;
  /** Redelivers the failed notifications and returns their number. Requires the role `admin`. */
  retryNotifications(election: string, options?: CallOptions): Promise<number>;
  /** Reports the notifications handled in the token's term. For holders without an elector. */
  settleNotifications(
    election: string,
    token: number,
    notifications: readonly Elections.HandledNotification[],
    options?: CallOptions,
  ): Promise<void>;
  /**
   * Ends the holder's term. Another candidate is elected once the holder has stopped. Requires the
   * role `admin`.
   * @throws QuorumQError not_found if the election has no holder
   */
  depose(election: string, options?: CallOptions): Promise<void>;
}

const pathOf = (election: string) => encodePath`/v1/elections/${election}`;
const handledNames = namesOf<Elections.HandledNotification>()(["number", "error"]);
const notificationsPerPage = 100;

export function createElectionAdmin(api: Api): ElectionAdmin {
  const once = { isRepeatable: false };
  return {
    get: async (name, options) => api.get("election", pathOf(name), callOf(options)),
    list: (options) =>
      api.list("electionPage", "elections", () => [
        "/v1/elections",
        inputOf(options, ["limit", "cursor"]),
      ]),
    watch: (name, options) => watchElection(api, name, options),
    async notify(name, channel, payload, options) {
      const input = inputOf(options, ["ephemeral"]);
      const id = randomHex(api.http.effects.random, 12);
      const body = withValue({ channel, id, ...input.fields }, "payload", payload ?? null);
      return (await api.post("notified", `${pathOf(name)}/notifications`, input, { body })).kept;
    },
    listNotifications: (name, options) =>
      createListing(async (next) => {
        const { fields, call } = inputOf(options, ["failed", "limit", "cursor"]);
        const { failed, cursor, limit = notificationsPerPage } = fields;
        const input = { fields: { failed, limit, after: next ?? cursor }, call };
        const page = await api.get("notificationList", `${pathOf(name)}/notifications`, input);
        const items = page.notifications;
        return { items, cursor: items.length < limit ? undefined : String(items.at(-1)?.number) };
      }),
    async retryNotifications(name, options) {
      const path = `${pathOf(name)}/retry`;
      return (await api.post("retriedNotifications", path, callOf(options), once)).retried;
    },
    async settleNotifications(name, token, handled, options) {
      checkList("notifications", handled);
      const notifications = handled.map((one) => checkOptions(one, handledNames, "notifications"));
      const body = { token, notifications };
      await api.post("none", `${pathOf(name)}/notifications/settle`, callOf(options), { body });
    },
    // Not retried, because a second request would depose the successor.
    depose: async (name, options) =>
      api.post("none", `${pathOf(name)}/depose`, callOf(options), once),
  };
}

async function* watchElection(
  { http, calls }: Api,
  name: string,
  options: CallOptions | undefined,
) {
  const { call } = callOf(options);
  let version: number | undefined;
  while (call.signal?.aborted !== true) {
    const waitSeconds = version === undefined ? undefined : constants.electionWaitSecondsMax;
    const path: string = withQuery(pathOf(name), { waitSeconds, version });
    const serverMs: number = (waitSeconds ?? 0) * 1000;
    const current = await calls.wait(call.signal, (signal) =>
      http.get("election", path, { ...call, signal }, { serverMs }),
    );
    if (current.version === version) continue;
    version = current.version;
    yield current;
  }
}
