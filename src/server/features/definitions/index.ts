import type { Feature } from "../feature.ts";
import { definitionModule } from "./commands.ts";
import { findUnappliedDefinitions, startDefinitionJob } from "./jobs.ts";
import { definitionsQuery } from "./queries.ts";
import { definitionRoutes } from "./routes.ts";
import { DefinitionService } from "./service.ts";

export const definitionsFeature: Feature<DefinitionService> = {
  name: "definitions",
  modules: [definitionModule],
  queries: [definitionsQuery],
  createService: (context) => new DefinitionService(context),
  routes: definitionRoutes,
  forwards: true,
  startJobs: (context) => [startDefinitionJob(context)],
  checkHealth: findUnappliedDefinitions,
};
