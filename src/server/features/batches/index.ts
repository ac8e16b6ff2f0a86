import type { Feature } from "../feature.ts";
import { batchModule, batchSweepModule } from "./commands.ts";
import { BatchCoordinator } from "./jobs.ts";
import { registerBatchMetrics } from "./metrics.ts";
import {
  batchPageQuery,
  batchPartsQuery,
  batchRecordsQuery,
  batchResultsQuery,
} from "./queries.ts";
import { batchRoutes } from "./routes.ts";
import { BatchService } from "./service.ts";

export const batchesFeature: Feature<BatchService> = {
  name: "batches",
  modules: [batchModule, batchSweepModule],
  queries: [batchRecordsQuery, batchPartsQuery, batchPageQuery, batchResultsQuery],
  createService: ({ shards, router }) => new BatchService(shards, router),
  routes: batchRoutes,
  startJobs: (context) => [new BatchCoordinator(context)],
  registerMetrics: registerBatchMetrics,
};
