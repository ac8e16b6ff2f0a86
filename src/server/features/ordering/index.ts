import type { Feature } from "../feature.ts";
import { adoptionModule } from "./adoption.ts";
import { orderingModule } from "./commands.ts";
import { findBlockedKeys } from "./health.ts";
import { registerOrderingMetrics } from "./metrics.ts";
import { blockedKeysQuery } from "./queries.ts";
import { orderingRoutes } from "./routes.ts";
import { OrderingService } from "./service.ts";
import { checkBlockedKeys } from "./settings-rules.ts";

export const orderingFeature: Feature<OrderingService> = {
  name: "ordering",
  modules: [orderingModule, adoptionModule],
  queries: [blockedKeysQuery],
  createService: ({ shards }) => new OrderingService(shards),
  routes: orderingRoutes,
  checkQueueSettings: checkBlockedKeys,
  registerMetrics: registerOrderingMetrics,
  checkHealth: ({ shards }) => shards.routes.replicas().flatMap(findBlockedKeys),
};
