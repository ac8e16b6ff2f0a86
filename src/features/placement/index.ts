import type { Feature } from "../feature.ts";
import { placementModule } from "./commands.ts";
import { placementQuery } from "./service.ts";

/** The replicated placement table. cluster/placement/ decides its contents and acts on them. */
export const placementFeature: Feature = {
  name: "placement",
  modules: [placementModule],
  queries: [placementQuery],
};
