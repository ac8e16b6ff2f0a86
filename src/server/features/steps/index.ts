import type { Feature } from "../feature.ts";
import { stepsModule } from "./commands.ts";
import { StepCourier } from "./jobs.ts";
import { registerStepMetrics } from "./metrics.ts";
import {
  batchDependentsQuery,
  batchWaitsQuery,
  createdChildrenQuery,
  loadStepsQuery,
  taskStepsQuery,
} from "./queries.ts";
import { stepRoutes } from "./routes.ts";
import { StepService } from "./service.ts";

export const stepsFeature: Feature<StepService> = {
  name: "steps",
  modules: [stepsModule],
  queries: [
    batchDependentsQuery,
    batchWaitsQuery,
    createdChildrenQuery,
    loadStepsQuery,
    taskStepsQuery,
  ],
  createService: ({ shards }) => new StepService(shards),
  routes: stepRoutes,
  startJobs: (context) => [new StepCourier(context)],
  registerMetrics: registerStepMetrics,
};
