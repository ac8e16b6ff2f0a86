/** Reads how much of its quotas a tenant uses. */
import type { MissingShards } from "../../router/shard-survey.ts";
import type { FeatureContext } from "../feature.ts";
import { usageQuery } from "./queries.ts";

export class UsageService {
  private readonly context: FeatureContext;

  constructor(context: FeatureContext) {
    this.context = context;
  }

  /** @throws QueueError no_leader */
  async read(tenant: string, missing?: MissingShards) {
    const { shards, router } = this.context;
    const parts = await shards.queryAvailable(usageQuery, { tenant }, { missing });
    const useOf = (quota: "tasks" | "storedBytes") => ({
      used: parts.reduce((sum, part) => sum + part[quota], 0),
      max: router.admission.quotas[quota] || null,
    });
    return { tasks: useOf("tasks"), storedBytes: useOf("storedBytes") };
  }
}
