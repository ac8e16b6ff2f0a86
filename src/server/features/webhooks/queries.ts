import { field } from "../../../common/base/codec.ts";
import type { Query } from "../../../engine/shard/queries/query.ts";
import { type Subscription, viewSubscriptions } from "./subscription-commands.ts";

/** Reads the subscriptions of all tenants. */
export const subscriptionsQuery: Query<null, readonly Subscription[]> = {
  name: "subscriptions",
  args: field.none,
  run: ({ state }) => viewSubscriptions(state),
};
