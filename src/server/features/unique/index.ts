import type { Feature } from "../feature.ts";
import { uniqueModule } from "./commands.ts";
import { registerUniqueMetrics } from "./metrics.ts";
import { uniqueRoutes } from "./routes.ts";

export const uniqueFeature: Feature = {
  name: "unique",
  modules: [uniqueModule],
  routes: uniqueRoutes,
  registerMetrics: registerUniqueMetrics,
};
