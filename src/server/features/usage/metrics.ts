import { constants } from "../../../common/base/constants/index.ts";
import type { TenantUsage } from "../../router/tenant-usage.ts";
import type { FeatureContext } from "../feature.ts";

/** Returns the tenants that use the most of a quota, the largest first. */
export function largestUsers(usage: TenantUsage, unit: "tasks" | "bytes") {
  return [...usage.tenants()]
    .map((tenant) => ({ tenant, used: usage[unit](tenant) }))
    .sort((a, b) => b.used - a.used)
    .slice(0, constants.metricQueues);
}

export function registerUsageMetrics({ metrics, router }: FeatureContext): void {
  const { usage, quotas } = router.admission;
  const samples =
    (unit: "tasks" | "bytes", max = 0) =>
    () => [
      { value: max, labels: { tenant: "", kind: "max" } },
      ...(max === 0 ? [] : largestUsers(usage, unit)).map(({ tenant, used }) => {
        return { value: used, labels: { tenant, kind: "stored" } };
      }),
    ];
  metrics.gaugeFrom(
    "quorumq_tenant_tasks",
    "Stored tasks by tenant, and the quota",
    samples("tasks", quotas.tasks),
  );
  metrics.gaugeFrom(
    "quorumq_tenant_stored_bytes",
    "Stored bytes by tenant, and the quota",
    samples("bytes", quotas.storedBytes),
  );
}
