import type { Feature } from "../feature.ts";
import { allocationModule } from "./allocation/commands.ts";
import { keyAllocationModule } from "./allocation/key-commands.ts";
import { limitModule } from "./commands.ts";
import { startDemandJob } from "./demand-job.ts";
import { startAllocator } from "./jobs.ts";
import { registerLimitMetrics } from "./metrics.ts";
import { parkingModule } from "./parking/commands.ts";
import { allocationQuery, allocationsQuery, limitsQuery } from "./queries.ts";
import { endRecountsOfQueue } from "./recount.ts";
import { limitRoutes } from "./routes.ts";
import { LimitService } from "./service.ts";
import { checkKeyHomes } from "./settings-rules.ts";

/** Rate limits, concurrency limits and task keys. `PermitPool.fits` (limiter.ts) enforces them. */
export const limitsFeature: Feature<LimitService> = {
  name: "limits",
  modules: [limitModule, allocationModule, keyAllocationModule, parkingModule],
  queries: [limitsQuery, allocationQuery, allocationsQuery],
  createService: ({ shards }) => new LimitService(shards),
  routes: limitRoutes,
  checkQueueSettings: checkKeyHomes,
  afterQueueSettings: endRecountsOfQueue,
  startJobs: (context) => [
    startAllocator({
      ...context,
      demandOf: context.router.demand.of,
      activity: context.router.activity,
    }),
    startDemandJob(context),
  ],
  registerMetrics: registerLimitMetrics,
};
