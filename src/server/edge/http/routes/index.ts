/** The routes that belong to no feature. */
import type { HttpRoute, HttpRouteGroup } from "../route.ts";
import { bulkRoutes } from "./bulk.ts";
import { claimRoutes } from "./claim.ts";
import { clusterRoutes } from "./cluster.ts";
import { createRoutes } from "./create.ts";
import { eventRoutes } from "./events.ts";
import { healthRoutes } from "./health.ts";
import { overviewRoutes } from "./overview.ts";
import { queueRoutes } from "./queues.ts";
import { readRoutes } from "./read.ts";
import { settleRoutes } from "./settle.ts";

export const coreRoutes: HttpRouteGroup = {
  name: "core",
  routes: [
    ...createRoutes,
    ...readRoutes,
    ...eventRoutes,
    ...claimRoutes,
    ...settleRoutes,
    ...queueRoutes,
    ...bulkRoutes,
    ...overviewRoutes,
    ...clusterRoutes,
    ...healthRoutes,
  ],
};

/** Returns the core routes followed by those of `features`. */
export function allRoutes(features: readonly HttpRouteGroup[]): readonly HttpRoute[] {
  return [coreRoutes, ...features].flatMap(({ routes = [] }) => routes);
}
