import type { Feature } from "../feature.ts";
import { clockRoutes } from "./routes.ts";
import { ClockService } from "./service.ts";

export const clockFeature: Feature<ClockService> = {
  name: "clock",
  modules: [],
  createService: ({ shards }) => new ClockService(shards),
  routes: clockRoutes,
};
