import type { Feature } from "../feature.ts";
import { PlacementAdmin } from "./admin.ts";
import { placementModule } from "./commands.ts";
import { findMarginWarnings, startPlacementMonitor } from "./jobs.ts";
import { placementRoutes } from "./routes.ts";
import { placementQuery } from "./service.ts";

/** The replicated placement table. server/cluster/placement/ decides its contents and acts on them. */
export const placementFeature: Feature<PlacementAdmin> = {
  name: "placement",
  modules: [placementModule],
  queries: [placementQuery],
  createService: (context) => new PlacementAdmin(context),
  routes: placementRoutes,
  startJobs: (context) => [startPlacementMonitor(context)],
  findViolations: findMarginWarnings,
};
