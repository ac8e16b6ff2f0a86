/** The metrics and the health warning of the memory pools (server/router/pool-guard.ts). */
import { MiB } from "../../common/base/constants/index.ts";
import type { GaugeSample } from "../../common/base/effects.ts";
import type { HealthWarning } from "../../common/base/health-warning.ts";
import { type Pool, queuePool } from "../../engine/queue/pools.ts";
import type { NodeEffects } from "../config/node-environment.ts";
import type { PoolGuard } from "../router/pool-guard.ts";

/** The tenants with their own series and warnings: the largest, if they hold this part or more. */
const tenantsMax = 100;
const tenantPartMin = 1 / 4096;
/** The part of its capacity in a pool from which a tenant gets a warning. */
const nearlyFull = 0.8;

interface PoolUse {
  readonly tenant: string;
  readonly pool: Pool;
  readonly usedBytes: number;
  readonly freeBytes: number;
}

function largestUses(guard: PoolGuard, pools: readonly Pool[]): PoolUse[] {
  const bytesMin = Math.min(guard.totalBytes * tenantPartMin, guard.quotaBytes / 2 || MiB);
  const largest = guard.largestTenants(bytesMin).slice(0, tenantsMax);
  return largest.flatMap(([tenant]) => {
    const freeOf = guard.freeBytesOf(tenant);
    return pools.flatMap((pool) => {
      const usedBytes = guard.usedBy(tenant, pool);
      return usedBytes > 0 ? { tenant, pool, usedBytes, freeBytes: freeOf(pool) } : [];
    });
  });
}

export function registerPoolMetrics(
  { metrics }: Pick<NodeEffects, "metrics">,
  guard: PoolGuard,
  pools: readonly Pool[],
): void {
  const byPool = (valueIn: (pool: Pool) => number) => (): GaugeSample[] =>
    pools.map((pool) => ({ value: valueIn(pool), labels: { pool: pool.name } }));
  metrics.gaugeFrom(
    "quorumq_pool_bytes",
    "Memory charged to each pool",
    byPool((pool) => guard.used(pool)),
  );
  metrics.gaugeFrom("quorumq_pool_budget_bytes", "Memory for all pools together", () => [
    { value: guard.totalBytes },
  ]);
  metrics.gaugeFrom(
    "quorumq_tenant_pool_bytes",
    "Memory that the largest tenants use in each pool, and may still add",
    () => [
      { value: guard.freeBytesOf("")(queuePool), labels: { tenant: "", pool: "", kind: "free" } },
      ...largestUses(guard, pools).flatMap(({ tenant, pool, usedBytes, freeBytes }) => [
        { value: usedBytes, labels: { tenant, pool: pool.name, kind: "used" } },
        { value: freeBytes, labels: { tenant, pool: pool.name, kind: "free" } },
      ]),
    ],
  );
  metrics.counterFrom(
    "quorumq_pool_rejections_total",
    "Commands for which a tenant had no capacity, by pool",
    byPool((pool) => guard.rejections.get(pool) ?? 0),
  );
}

export function findFullPools(guard: PoolGuard, pools: readonly Pool[]): HealthWarning[] {
  const size = (bytes: number) => `${(bytes / MiB).toFixed(1)} MiB`;
  return largestUses(guard, pools)
    .filter(({ usedBytes, freeBytes }) => usedBytes >= nearlyFull * (usedBytes + freeBytes))
    .map(({ tenant, pool, usedBytes, freeBytes }) => {
      const use = `tenant ${tenant} uses ${size(usedBytes)} of the memory pool "${pool.name}"`;
      const more = "or raise tenants.poolBytes, limits.poolBytes or the node's memory";
      const text = `${use} and can add ${size(freeBytes)}: ${pool.remedy}, ${more}`;
      // No queue has such a name, so a token that is limited to some queues does not see it.
      return { kind: "full_pool", about: `${tenant}/(${pool.name})`, text };
    });
}
