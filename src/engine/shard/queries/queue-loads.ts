/** The counts and rates of many queues at once, for nodes that watch a shard without a replica. */
import { scanInSlices } from "../../../common/base/fair-scheduler.ts";
import { systemTenant } from "../../../common/base/webhooks.ts";
import type { Query } from "./query.ts";
import type { QueueState } from "./queue-counts.ts";

/** The property names are wire names. */
export interface QueueLoad {
  readonly tenant: string;
  readonly queue: string;
  /** See `digestOf`. */
  readonly digest: number;
  readonly ready: number;
  readonly leased: number;
  /** Only among the busiest queues. */
  readonly rates?: Record<`${"created" | "settled" | "completed" | "failed"}PerSecond`, number>;
}

/** More than the charts of all tenants show (server/router/admin/samples.ts). */
const busiestMax = 100;

/** Reads a tenant's queues, or with the tenant "" the busiest queues of all tenants. */
export const queueLoadsQuery: Query<{ readonly tenant: string }, readonly QueueLoad[]> = {
  name: "queueLoads",
  *run(shard, { tenant }) {
    const { tenants, queues, rates } = shard.state;
    const loads: QueueLoad[] = [];
    const all = tenant === "" ? queues : tenants.get(tenant)?.queues;
    yield* scanInSlices(all?.values() ?? [], (queue) => {
      const { readyTotal: ready, leased, name } = queue;
      const load = {
        tenant: queue.tenant.name,
        queue: name,
        digest: digestOf(queue),
        ready,
        leased,
      };
      if (tenant !== "") loads.push(load);
      else if (load.tenant !== systemTenant)
        loads.push({ ...load, rates: rates.of(queue.id, shard.now()) });
    });
    if (tenant !== "") return loads;
    const busy = ({ rates: own }: QueueLoad) =>
      (own?.createdPerSecond ?? 0) + (own?.settledPerSecond ?? 0);
    return loads.sort((a, b) => busy(b) - busy(a)).slice(0, busiestMax);
  },
};

/** Hashes the counts of a queue with FNV-1a. */
export function digestOf(queue: QueueState): number {
  const { readyTotal, openTotal, delayed, waiting, leased, completed, failed, paused } = queue;
  let digest = 0x811c9dc5;
  const counts = [readyTotal, openTotal, delayed, waiting, leased, completed, failed, +paused];
  for (const count of counts) {
    digest = Math.imul(digest ^ (count & 0xffff), 0x01000193);
    digest = Math.imul(digest ^ (count >>> 16), 0x01000193);
  }
  return digest >>> 0;
}
