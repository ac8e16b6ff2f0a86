import type { Feature } from "../feature.ts";
import { findFullQuotas } from "./health.ts";
import { registerUsageMetrics } from "./metrics.ts";
import { usageQuery } from "./queries.ts";
import { usageRoutes } from "./routes.ts";
import { UsageService } from "./service.ts";

export const usageFeature: Feature<UsageService> = {
  name: "usage",
  modules: [],
  queries: [usageQuery],
  createService: (context) => new UsageService(context),
  routes: usageRoutes,
  registerMetrics: registerUsageMetrics,
  findViolations: findFullQuotas,
};
