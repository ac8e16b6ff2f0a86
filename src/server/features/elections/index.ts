import type { Feature } from "../feature.ts";
import { electionModule } from "./commands.ts";
import { campaignHistogram, registerElectionMetrics } from "./metrics.ts";
import { electionsQuery, notificationsQuery } from "./queries.ts";
import { electionRoutes } from "./routes.ts";
import { ElectionService } from "./service.ts";

export const electionsFeature: Feature<ElectionService> = {
  name: "elections",
  modules: [electionModule],
  queries: [electionsQuery, notificationsQuery],
  createService: (context) =>
    new ElectionService({ ...context, campaignSeconds: campaignHistogram(context) }),
  registerMetrics: registerElectionMetrics,
  routes: electionRoutes,
};
