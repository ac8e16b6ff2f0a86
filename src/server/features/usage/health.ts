import { MiB } from "../../../common/base/constants/index.ts";
import type { HealthWarning } from "../../../common/base/health-warning.ts";
import type { FeatureContext } from "../feature.ts";
import { largestUsers } from "./metrics.ts";

/** The part of its quota from which a tenant gets a warning. */
const nearlyFull = 0.8;

/** Finds the tenants that have nearly used up `tenants.storedBytes`. */
export function findFullQuotas({ router }: Pick<FeatureContext, "router">): HealthWarning[] {
  const { usage, quotas } = router.admission;
  const { storedBytes: max = 0 } = quotas;
  const size = (bytes: number) => `${(bytes / MiB).toFixed(1)} MiB`;
  return (max === 0 ? [] : largestUsers(usage, "bytes"))
    .filter(({ used }) => used >= nearlyFull * max)
    .map(({ tenant, used }) => {
      const remedy =
        "raise it, delete values, events or finished tasks, or cancel tasks and purge them after their cleanup";
      const text = `tenant ${tenant} stores ${size(used)} of its quota of ${size(max)} (tenants.storedBytes): ${remedy}`;
      // No queue has such a name, so a token that is limited to some queues does not see it.
      return { kind: "full_quota", about: `${tenant}/(stored bytes)`, text };
    });
}
