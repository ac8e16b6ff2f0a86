import { constants } from "../../../common/base/constants/index.ts";
import type { GaugeSample } from "../../../common/base/effects.ts";
import { TenantCounts } from "../../../engine/queue/pools.ts";
import type { State } from "../../../engine/queue/state/state.ts";
import { electionsOf } from "../elections/state.ts";
import type { FeatureContext } from "../feature.ts";
import { shardGauge } from "../gauges.ts";
import { groupsOf, type Resource } from "./state.ts";

/**
 * The labels of members beyond their tenant's share of `constants.metricMembers`. No tenant or group
 * can have this name.
 */
const overflowLabels = { tenant: "(others)", group: "(others)", member: "(others)" };

export function registerOwnershipMetrics(context: FeatureContext): void {
  const gauge = shardGauge.bind(null, context);
  gauge("quorumq_resources_owned", "Resources that have an owner", (state) =>
    countResources(state, ({ owner }) => owner !== ""),
  );
  gauge("quorumq_resources_unowned", "Resources that have no owner and are not paused", (state) =>
    countResources(state, ({ owner, isPaused }) => owner === "" && !isPaused),
  );
  gauge(
    "quorumq_resource_moves",
    "Resources assigned to an owner since this replica started",
    (state) => groupsOf(state).moves,
  );
  gauge(
    "quorumq_old_fencing_tokens",
    "Rejected calls of former holders and owners since this replica started",
    (state) => electionsOf(state).staleTokens + groupsOf(state).staleTokens,
  );
  gauge("quorumq_member_resources", "Resources owned by each member", memberSamples);
}

function countResources(state: State, matches: (resource: Resource) => boolean): number {
  let count = 0;
  for (const { resources } of groupsOf(state).byKey.values()) {
    for (const resource of resources.values()) if (matches(resource)) count++;
  }
  return count;
}

/** Returns a sample per member. Members whose names differ only in the random suffix share one. */
function memberSamples(state: State): GaugeSample[] {
  const samples: GaugeSample[] = [];
  let others: number | null = null;
  const groups = [...groupsOf(state).byKey.values()];
  const tenantCount = new Set(groups.map(({ tenant }) => tenant)).size;
  const share = Math.ceil(constants.metricMembers / tenantCount);
  const series = new TenantCounts();
  for (const { tenant, name: group, members } of groups) {
    const capacity = Math.min(share - series.of(tenant), constants.metricMembers - series.total);
    const values = new Map<string, number>();
    for (const { id, owned } of members.values()) {
      const member = capacity > 0 ? id.replace(/~[0-9a-f]{12}$/u, "") : id;
      const fits = values.size < capacity || values.has(member);
      if (fits) values.set(member, (values.get(member) ?? 0) + owned.size);
      else others = (others ?? 0) + owned.size;
    }
    series.add(tenant, values.size);
    for (const [member, value] of values)
      samples.push({ value, labels: { tenant, group, member } });
  }
  return others === null ? samples : [...samples, { value: others, labels: overflowLabels }];
}
