import type { Feature } from "../feature.ts";
import { outputModule } from "./commands.ts";
import { outputRoutes } from "./routes.ts";
import { OutputService } from "./service.ts";

export const outputFeature: Feature<OutputService> = {
  name: "output",
  modules: [outputModule],
  createService: ({ shards }) => new OutputService(shards),
  routes: outputRoutes,
};
