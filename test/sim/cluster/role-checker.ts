/**
 * Checks the invariants of leaders and candidates: who may campaign, how long a leader lasts
 * without a quorum (Raft thesis 6.2), how it tracks its followers, and when it may change the
 * membership (thesis 4.1 and its errata).
 */

import type { LogIndex } from "../../../src/common/base/brand.ts";
import { constants } from "../../../src/common/base/constants/index.ts";
import { isVoter } from "../../../src/engine/raft/conf-change.ts";
import type { RaftCore } from "../../../src/engine/raft/core.ts";
import type { Progress } from "../../../src/engine/raft/progress.ts";
import type { ConfState, RaftRole } from "../../../src/engine/raft/types.ts";
import type { LiveShard } from "../../../src/engine/shard/shard.ts";
import { must } from "../violation.ts";
import type { SimNet } from "./net.ts";
import { coreOf } from "./raft-checker.ts";
import type { SimNode } from "./sim-node.ts";

/**
 * Twice the maximum election timeout, plus the latency of frames in flight when the last link was
 * cut.
 */
const quorumTimeoutUs = 2 * constants.electionGrowth * 300_000 + 1_900_000;
/** Interval between reachability checks. */
const pollUs = 10_000;

/** A replica's state after the previous event. */
interface Observed {
  role: RaftRole;
  term: number;
  lastIndex: number;
  membership: ConfState;
  /** For a leader: when a quorum could last reach it, or when it was last paused. */
  lastQuorumUs: number;
  matches: WeakMap<Progress, number>;
}

export class RoleChecker {
  private readonly nodes: readonly SimNode[];
  private readonly net: SimNet;
  private readonly now: () => number;
  private readonly observed = new WeakMap<LiveShard, Observed>();
  private nextUs = 0;

  constructor(nodes: readonly SimNode[], net: SimNet, now: () => number) {
    this.nodes = nodes;
    this.net = net;
    this.now = now;
  }

  /** Checks the nodes that may have changed. Call after every event. */
  check(changed: readonly SimNode[]): void {
    const nowUs = this.now();
    const isPollDue = nowUs >= this.nextUs;
    if (isPollDue) this.nextUs = nowUs + pollUs;
    for (const node of isPollDue ? this.nodes : changed) {
      for (const shard of node.shards) if (shard) this.checkReplica(node, shard, isPollDue);
    }
  }

  private checkReplica(node: SimNode, shard: LiveShard, isPollDue: boolean): void {
    const core = coreOf(shard.consensus.raft);
    const { role, term, membership, log } = core;
    const lastIndex = log.lastIndex();
    let observed = this.observed.get(shard);
    if (!observed) {
      const matches = new WeakMap();
      observed = { role: "follower", term, lastIndex, membership, lastQuorumUs: 0, matches };
      this.observed.set(shard, observed);
    }
    if (role !== "follower") this.checkRole(node, shard, observed, isPollDue);
    // Assigned field by field, because this runs for every replica after every event.
    observed.role = role;
    observed.term = term;
    observed.lastIndex = lastIndex;
    observed.membership = membership;
  }

  private checkRole(node: SimNode, shard: LiveShard, observed: Observed, isPollDue: boolean): void {
    const core = coreOf(shard.consensus.raft);
    const { role, term, log } = core;
    const name = `${node.name}/${shard.id}`;
    if (observed.role !== role) this.checkCandidate(name, core, observed);
    if (role !== "leader") return;
    if (observed.role !== role || observed.term !== term) {
      observed.lastQuorumUs = this.now();
      observed.matches = new WeakMap();
    } else if (log.lastIndex() > observed.lastIndex)
      this.checkMembershipChanges(name, core, observed.lastIndex);
    this.checkFollowers(name, core, observed);
    if (isPollDue) this.checkQuorum(node, core, observed);
  }

  private checkCandidate(name: string, core: RaftCore, observed: Observed): void {
    // The event itself may have changed the membership.
    const mayCampaign = [observed.membership, core.membership].some((one) => isVoter(one, core.id));
    must(mayCampaign, "only a voter stands for election", name, core.role, core.term);
  }

  /**
   * Checks that membership changes happen one at a time, and only after an entry of the leader's
   * term is committed.
   */
  private checkMembershipChanges(name: string, { log, term }: RaftCore, before: number): void {
    const from = Math.max(log.applied + 1, log.firstIndex()) as LogIndex;
    const end = (log.lastIndex() + 1) as LogIndex;
    if (from >= end) return;
    const rest = log.slice(from, end, Number.POSITIVE_INFINITY) ?? [];
    const changes = rest.filter(({ type }) => type !== "normal");
    const fresh = changes.filter((entry) => entry.index > before && entry.term === term);
    if (fresh.length === 0) return;
    must(changes.length === 1, "one membership change at a time", name, before);
    const hasCommittedInTerm = log.term(log.committed) === term;
    must(hasCommittedInTerm, "no membership change before the term's first commit", name, term);
  }

  private checkFollowers(name: string, { progress }: RaftCore, { matches }: Observed): void {
    for (const [id, one] of progress) {
      must(one.match < one.next, "next is above match", name, id, one.next);
      const known = matches.get(one) ?? 0;
      if (one.match === known) continue;
      must(one.match > known, "match never decreases", name, id, one.match);
      matches.set(one, one.match);
    }
  }

  /** Checks that a leader steps down when no quorum can reach it. */
  private checkQuorum(node: SimNode, core: RaftCore, observed: Observed): void {
    const nowUs = this.now();
    const { voters, votersOutgoing } = core.membership;
    const hasQuorum = [voters, votersOutgoing].every(
      (half) =>
        half.length === 0 ||
        half.filter((id) => id === core.id || this.reaches(id, node)).length > half.length / 2,
    );
    if (hasQuorum) observed.lastQuorumUs = nowUs;
    observed.lastQuorumUs = Math.max(observed.lastQuorumUs, node.machine.pausedUntilUs);
    const sinceUs = nowUs - observed.lastQuorumUs;
    must(sinceUs <= quorumTimeoutUs, "a leader without a majority steps down", node.name, sinceUs);
  }

  private reaches(id: number, to: SimNode): boolean {
    const from = this.nodes.find(({ storeId }) => storeId === id);
    return !!from && this.net.isOpen(from.name, to.name);
  }
}
