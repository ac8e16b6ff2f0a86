/** Creates the client rate limiter, and registers the metrics of rate limits and tenant quotas. */
import { ClientRateLimiter, type RateLimitScope } from "../base/client-rate-limiter.ts";
import { constants } from "../base/constants/index.ts";
import type { Config } from "../config/config.ts";
import type { NodeEffects } from "../config/node-environment.ts";
import type { ShardRouter } from "../router/shard-router.ts";

export function createRateLimiter(
  { tenants, addresses }: Config,
  { clock, metrics }: NodeEffects,
  router: ShardRouter,
): ClientRateLimiter {
  const rates = new ClientRateLimiter(clock, {
    tenant: { requests: tenants.requestsPerSecond, bytes: tenants.bytesPerSecond },
    address: { requests: addresses.requestsPerSecond, bytes: addresses.bytesPerSecond },
  });
  metrics.counterFrom(
    "quorumq_rate_refusals_total",
    "Requests and frames rejected or delayed by a rate limit",
    () =>
      (Object.keys(rates.rejected) as RateLimitScope[]).map((by) => {
        return { value: rates.rejected[by], labels: { by } };
      }),
  );
  metrics.gaugeFrom("quorumq_tenant_tasks", "Stored tasks by tenant, and the quota", () => {
    const quota = { value: tenants.tasks, labels: { tenant: "", kind: "most" } };
    if (tenants.tasks === 0) return [quota];
    const { usage } = router.admission;
    const counts = [...usage.tenants()]
      .map((tenant) => [tenant, usage.tasks(tenant)] as const)
      .sort((a, b) => b[1] - a[1])
      .slice(0, constants.metricQueues);
    return [
      quota,
      ...counts.map(([tenant, value]) => ({ value, labels: { tenant, kind: "stored" } })),
    ];
  });
  return rates;
}
