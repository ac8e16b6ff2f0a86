import type { Feature } from "../feature.ts";
import { ownershipModule } from "./commands.ts";
import { registerOwnershipMetrics } from "./metrics.ts";
import { groupQuery, groupsQuery, memberVersionsQuery } from "./queries.ts";
import { ownershipRoutes } from "./routes.ts";
import { OwnershipService } from "./service.ts";

export const ownershipFeature: Feature<OwnershipService> = {
  name: "ownership",
  modules: [ownershipModule],
  queries: [groupsQuery, groupQuery, memberVersionsQuery],
  createService: ({ shards }) => new OwnershipService(shards),
  routes: ownershipRoutes,
  registerMetrics: registerOwnershipMetrics,
};
