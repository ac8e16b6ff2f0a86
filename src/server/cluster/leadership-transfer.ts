/**
 * Leadership transfer away from a node that is stopping or is not eligible to lead. Every shard
 * that it leads goes to the most up-to-date voter. The transfer repeats until it is stopped,
 * because the node may be elected again.
 *
 * Other causes of a transfer are load balancing (leader-balance.ts), an operator's request
 * (member-service.ts), and a stalled disk or a removed leader (engine/shard/replication/consensus.ts). The
 * protocol itself (`timeoutNow`) is in engine/raft/leader.ts.
 */

import { constants } from "../../common/base/constants/index.ts";
import type { TimerHandle, Timers } from "../../common/base/effects.ts";
import type { Shard } from "../../engine/shard/shard-port.ts";
import type { ClusterMembership } from "./cluster.ts";
import { type Eligibility, eligibilities } from "./leader-eligibility.ts";

export interface LeadershipTransferDeps {
  /** The local replicas by shard. An element changes when a snapshot replaces its replica. */
  readonly shards: readonly (Shard | null)[];
  readonly cluster: Pick<ClusterMembership, "isConnected" | "isEligible" | "isStopping">;
  readonly timers: Timers;
  /** Whether the target must be eligible. If false, eligible targets are only preferred. */
  readonly eligibleOnly: boolean;
}

export interface LeadershipTransfer {
  /** Whether this node still leads a shard that another node could lead. */
  readonly isInProgress: boolean;
  stop(): void;
}

export function startLeadershipTransfer(deps: LeadershipTransferDeps): LeadershipTransfer {
  let timer: TimerHandle | null = null;
  const transferable = () =>
    deps.shards.filter((shard) => shard?.leads === true && pickTransferee(shard, deps) !== null);

  function tick(): void {
    for (const shard of deps.shards) {
      if (!shard?.leads) continue;
      const next = pickTransferee(shard, deps);
      if (next !== null) shard.group.transferLeadership(next);
    }
    timer = deps.timers.after(constants.leaderTransferPollMs, tick);
  }

  tick();
  return {
    get isInProgress() {
      return transferable().length > 0;
    },
    stop: () => timer?.cancel(),
  };
}

/** Announces this node's eligibility and transfers leadership away while it is not eligible. */
export class EligibilityManager {
  private readonly deps: Omit<LeadershipTransferDeps, "eligibleOnly" | "cluster"> & {
    readonly cluster: ClusterMembership;
  };
  private transfer: LeadershipTransfer | null = null;

  constructor(deps: EligibilityManager["deps"]) {
    this.deps = deps;
  }

  /** Returns whether another node could take over. */
  setEligibility(eligibility: Eligibility): boolean {
    const { cluster } = this.deps;
    cluster.setEligibility(eligibility);
    if (eligibility === eligibilities.eligible) this.stop();
    else this.transfer ??= startLeadershipTransfer({ ...this.deps, eligibleOnly: true });
    return this.deps.shards.every(
      (shard) => shard?.group.members.some(({ storeId }) => cluster.isEligible(storeId)) ?? true,
    );
  }

  stop(): void {
    this.transfer?.stop();
    this.transfer = null;
  }
}

/** Returns the most up-to-date voter that stays connected, preferring eligible ones; null if there is none. */
function pickTransferee({ group }: Shard, { cluster, eligibleOnly }: LeadershipTransferDeps) {
  const { progress, transferee } = group.status();
  const connected = progress.filter(
    ({ id, isLearner }) =>
      id !== group.selfId && !isLearner && cluster.isConnected(id) && !cluster.isStopping(id),
  );
  const eligible = connected.filter(({ id }) => cluster.isEligible(id));
  const candidates = eligible.length > 0 || eligibleOnly ? eligible : connected;
  // Keep the target of a transfer in progress. Raft aborts it after an election timeout.
  if (candidates.some(({ id }) => id === transferee)) return transferee;
  candidates.sort((a, b) => b.match - a.match);
  return candidates[0]?.id ?? null;
}
