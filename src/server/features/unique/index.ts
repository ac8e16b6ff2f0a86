import type { Feature } from "../feature.ts";
import { uniqueModule } from "./commands.ts";
import { registerUniqueMetrics } from "./metrics.ts";
import { uniqueRoutes } from "./routes.ts";

/** Every way of creating a task can make it unique, so server/router/unique-batch.ts submits the command. */
export const uniqueFeature: Feature = {
  name: "unique",
  modules: [uniqueModule],
  routes: uniqueRoutes,
  registerMetrics: registerUniqueMetrics,
};
