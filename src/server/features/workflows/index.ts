import type { Feature } from "../feature.ts";
import { workflowModule } from "./commands.ts";
import { registerWorkflowMetrics } from "./metrics.ts";
import { findWorkflowsQuery, withResults, workflowsQuery } from "./queries.ts";
import { workflowRoutes } from "./routes.ts";
import { WorkflowService } from "./service.ts";

export const workflowsFeature: Feature<WorkflowService> = {
  name: "workflows",
  modules: [workflowModule],
  queries: [workflowsQuery, findWorkflowsQuery],
  createService: ({ shards, config }) => new WorkflowService(shards, config.limits.payloadBytes),
  routes: workflowRoutes,
  registerMetrics: registerWorkflowMetrics,
  shardHooks: { extendGrant: withResults },
};
