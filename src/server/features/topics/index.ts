import type { Feature } from "../feature.ts";
import { LimitService } from "../limits/service.ts";
import { topicRoutes } from "./routes.ts";

export const topicsFeature: Feature<LimitService> = {
  name: "topics",
  modules: [],
  createService: ({ shards }) => new LimitService(shards),
  routes: topicRoutes,
};
