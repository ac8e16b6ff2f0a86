import type { Feature } from "../feature.ts";
import { stepsModule } from "./commands.ts";
import { registerStepMetrics } from "./metrics.ts";
import { loadStepsQuery, taskStepsQuery } from "./queries.ts";
import { stepRoutes } from "./routes.ts";
import { StepService } from "./service.ts";

export const stepsFeature: Feature<StepService> = {
  name: "steps",
  modules: [stepsModule],
  queries: [loadStepsQuery, taskStepsQuery],
  createService: ({ shards }) => new StepService(shards),
  routes: stepRoutes,
  registerMetrics: registerStepMetrics,
};
