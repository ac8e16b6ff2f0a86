/**
 * Balances leadership across nodes. The placement table names a preferred leader for each shard. Any
 * other leader transfers leadership to it once it has been connected and caught up for
 * `constants.balanceSteadyMs`.
 */
import type { StoreId } from "../../common/base/brand.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Effects } from "../../common/base/effects.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import type { ClusterMembership } from "./cluster.ts";
import type { ClusterMap } from "./placement/cluster-map.ts";
import type { PlacementNode, PlacementTable } from "./placement/table.ts";

export interface LeaderBalanceDeps extends Pick<Effects, "clock" | "timers" | "logger"> {
  readonly cluster: Pick<ClusterMembership, "isConnected" | "isEligible">;
  readonly map: Pick<ClusterMap, "table">;
  readonly shards: readonly (Shard | null)[];
}

export function startLeaderBalance(deps: LeaderBalanceDeps): { stop(): void } {
  const connectedSince = new Map<StoreId, number>();
  let stopped = false;

  function tick(): void {
    if (stopped) return;
    deps.timers.after(constants.balanceMs, tick);
    const { table } = deps.map;
    if (!table) return;
    trackConnections(table);
    let transfers = 0;
    for (const shard of deps.shards) {
      if (!shard?.leads) continue;
      const target = preferredLeader(shard, table);
      if (target === null || target === shard.group.selfId) continue;
      if (!deps.cluster.isEligible(target)) continue;
      if (!isStable(target) || !hasCaughtUp(shard, target)) continue;
      deps.logger.info("transferring leadership to the preferred leader", { shard: shard.id });
      shard.group.transferLeadership(target);
      if (++transfers === constants.balanceTransfers) return;
    }
  }

  function trackConnections({ nodes }: PlacementTable): void {
    const now = deps.clock.monotonicMs();
    for (const { storeId } of nodes) {
      if (!deps.cluster.isConnected(storeId)) connectedSince.delete(storeId);
      else if (!connectedSince.has(storeId)) connectedSince.set(storeId, now);
    }
  }

  function isStable(storeId: StoreId): boolean {
    const at = connectedSince.get(storeId);
    return at !== undefined && deps.clock.monotonicMs() - at >= constants.balanceSteadyMs;
  }

  deps.timers.after(constants.balanceMs, tick);
  return {
    stop: () => {
      stopped = true;
    },
  };
}

function preferredLeader({ id, group }: Shard, { nodes, shards }: PlacementTable): StoreId | null {
  // A transfer would abort the snapshot, or delay the change.
  if (group.isSendingSnapshot || group.isChanging()) return null;
  // A single shard needs no balancing, but leaves a node that is being emptied.
  const isLeaving = (node: PlacementNode) =>
    node.storeId === group.selfId && node.state !== "active";
  return shards.length > 1 || nodes.some(isLeaving) ? (shards[id]?.leader ?? null) : null;
}

function hasCaughtUp(shard: Shard, storeId: StoreId): boolean {
  const { progress, commitIndex } = shard.group.status();
  const member = progress.find(({ id }) => id === storeId);
  if (!member?.recentActive || member.isLearner || member.state !== "replicate") return false;
  if (shard.group.steadyMs(storeId) < constants.balanceSteadyMs) return false;
  return member.match + constants.caughtUpEntries >= commitIndex;
}
