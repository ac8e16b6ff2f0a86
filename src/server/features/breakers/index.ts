import type { Feature } from "../feature.ts";
import { breakerModule } from "./commands.ts";
import { startBreakerCoordinator } from "./jobs.ts";
import { breakersQuery } from "./queries.ts";

export const breakersFeature: Feature = {
  name: "breakers",
  modules: [breakerModule],
  queries: [breakersQuery],
  startJobs: (context) => [startBreakerCoordinator(context)],
};
