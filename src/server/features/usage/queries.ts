import type { Query } from "../../../engine/shard/queries/query.ts";
import { tasksIn } from "../../router/tenant-usage.ts";

/** What a tenant holds in one shard. */
export const usageQuery: Query<{ tenant: string }, { tasks: number; storedBytes: number }> = {
  name: "tenantUsage",
  run: ({ state }, { tenant }) => ({
    tasks: tasksIn({ state }, tenant),
    storedBytes: state.stored.of(tenant),
  }),
};
