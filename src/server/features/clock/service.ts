/** Repairs what a wrong clock has left behind. */
import type { ShardClient } from "../../router/shard-client.ts";

export class ClockService {
  private readonly shards: ShardClient;

  constructor(shards: ShardClient) {
    this.shards = shards;
  }

  /** Declares the current wall time right in every shard. Safe to repeat. */
  async repair(tenant: string): Promise<void> {
    const { shards } = this;
    for (const shard of shards.ids) await shards.submit(shard, { kind: "repairClock", tenant });
  }
}
