/** The readiness of a node, and the progress of its shards. */
import type { StoreId } from "../../common/base/brand.ts";
import { noShardReason } from "../../common/base/cluster-problems.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { Clock } from "../../common/base/effects.ts";
import { hasMajority } from "../../common/base/majority.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import type { ReplicaHealth, RouterHealth } from "./router.ts";
import type { ClusterView, ShardRoutes } from "./shard-routes.ts";

/** The maximum number of committed but unapplied entries in a replica that counts as caught up. */
const lagMax = 1_000;

export function isApplyingInTime(shard: Shard): boolean {
  const { commit, applied } = shard.stats();
  return commit - applied <= lagMax;
}

interface HealthSources {
  readonly clock: Clock;
  readonly nodeId: string;
  readonly routes: ShardRoutes;
  readonly caughtUp: CatchUpTracker;
  readonly cluster?: ClusterView;
  readonly unreadyReason?: () => string;
  readonly otherProcesses?: () => readonly Pick<RouterHealth, "reason" | "shards">[];
}

/** @param nodeProblem - why the node as a whole cannot serve, or "" */
export function healthOf(sources: HealthSources, nodeProblem: string): RouterHealth {
  const { routes } = sources;
  const others = sources.otherProcesses?.() ?? [];
  let reason = nodeProblem || sources.unreadyReason?.() || notReady(sources);
  let isLeader = routes.leadsAny;
  for (const other of others) {
    isLeader ||= other.shards.some(({ role }) => role === "leader");
    reason ||= other.reason;
  }
  return {
    ready: reason === "",
    reason,
    isLeader,
    // The periodic readiness checks do not read it.
    get shards() {
      const own = routes.replicas().map((shard) => replicaHealth(sources, shard));
      return [...own, ...others.flatMap(({ shards }) => shards)].sort((a, b) => a.shard - b.shard);
    },
  };
}

function replicaHealth(sources: HealthSources, shard: Shard): ReplicaHealth {
  const { role, term, commit, applied } = shard.stats();
  const leaderId = leaderName(sources, shard);
  return { shard: shard.id, role, term, leaderId, commit, applied, lag: commit - applied };
}

/** Returns the node id of the shard's leader, or "" if it is unknown. */
export function leaderName(
  { nodeId, cluster }: Pick<HealthSources, "nodeId" | "cluster">,
  shard: Shard,
): string {
  return shard.leads ? nodeId : (cluster?.leaderOf(shard.id)?.hint.leaderId ?? "");
}

/**
 * A node is unready only for what it lacks itself. The failure of others must not take it out of its
 * load balancer while it can serve some shard.
 */
function notReady(sources: HealthSources): string {
  const { routes, caughtUp } = sources;
  const replicas = routes.replicas();
  if (replicas.length === 0) {
    return routes.leaderOf(0) ? noShardReason : "the node has not joined a cluster yet";
  }
  // A replica that is arriving or leaving must not take a serving node out of its load balancer.
  const voting = replicas.filter(({ group }) =>
    group.reportedMembers().voters.includes(group.selfId),
  );
  let reason = "";
  for (const shard of voting.length > 0 ? voting : replicas) {
    if (leaderName(sources, shard) !== "") {
      const isCaughtUp = caughtUp.has(shard) && isApplyingInTime(shard);
      if (!isCaughtUp) reason ||= `shard ${shard.id} has not caught up`;
    } else if (!isExcused(sources, shard)) reason ||= `shard ${shard.id} has no leader`;
  }
  return reason;
}

/** Returns whether a shard lacks its leader because other nodes have failed. */
function isExcused({ routes, caughtUp, cluster, clock }: HealthSources, shard: Shard): boolean {
  const { selfId } = shard.group;
  const { voters } = shard.group.reportedMembers();
  const isReached = (id: StoreId) => id === selfId || !!cluster?.peers?.addressOf(id, shard.id);
  const isRecent = caughtUp.leaderlessMs(shard, clock.monotonicMs()) < constants.electionGraceMs;
  if (hasMajority(voters, isReached)) return isRecent && caughtUp.had(shard);
  // A node that has just started may not have connected to the other voters yet.
  if (isRecent && !caughtUp.had(shard)) return false;
  const shards = Array.from({ length: routes.shardCount }, (_, id) => id);
  return routes.leadsAny || shards.some((id) => cluster?.leaderOf(id));
}

/**
 * Tracks which replicas have every write that was acknowledged before they started. A restarted
 * node is ready only then. Otherwise a rolling upgrade, which moves on as soon as a node is ready,
 * would leave acknowledged tasks on one disk fewer than the operator expects.
 */
export class CatchUpTracker {
  /** A replica that restarts, after a crash or from a snapshot, is a new object. */
  private readonly ready = new WeakSet<Shard>();
  private readonly pending = new WeakSet<Shard>();
  private readonly leaderlessSinceMs = new WeakMap<Shard, number>();

  /** Returns for how long a replica has been seen without a leader. `has` ends that period. */
  leaderlessMs(shard: Shard, nowMs: number): number {
    const sinceMs = this.leaderlessSinceMs.get(shard) ?? nowMs;
    this.leaderlessSinceMs.set(shard, sinceMs);
    return nowMs - sinceMs;
  }

  /** Returns whether the replica is known to have caught up, without finding out. */
  had(shard: Shard): boolean {
    return this.ready.has(shard);
  }

  /** Returns whether the replica has ever caught up. If not, starts a read barrier to find out. */
  has(shard: Shard): boolean {
    this.leaderlessSinceMs.delete(shard);
    if (shard.leads) this.ready.add(shard);
    if (this.ready.has(shard)) return true;
    if (this.pending.has(shard)) return false;
    this.pending.add(shard);
    shard.reads.barrier().then(
      () => this.ready.add(shard),
      // There is no leader; the next call retries.
      () => this.pending.delete(shard),
    );
    return false;
  }
}
