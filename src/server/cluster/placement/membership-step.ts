/**
 * Decides the next membership change that brings a shard's Raft group closer to its assignment:
 *
 *   remove surplus learners → add learners → (they catch up) → change the voters in one step
 *
 * Every step is derived from the current membership alone, so any leader can continue a move.
 */

import type { StoreId } from "../../../common/base/brand.ts";
import { hasMajority } from "../../../common/base/majority.ts";
import type { MemberChange } from "../../../engine/raft/types.ts";
import { type ShardAssignment, without } from "./table.ts";

/** A group whose membership is final and not joint, as its leader sees it. */
export interface LedGroup {
  readonly leader: StoreId;
  readonly voters: readonly StoreId[];
  readonly learners: readonly StoreId[];
  /** The members that are reachable and have almost the whole log, including the leader. */
  readonly caughtUp: readonly StoreId[];
  /** The members that may take over leadership. Defaults to all. */
  readonly eligible?: readonly StoreId[];
}

export type MembershipStep =
  | { readonly kind: "reached" | "wait" }
  | { readonly kind: "transfer"; readonly to: StoreId }
  /** Several changes are made together, by joint consensus. `addLearner` also demotes a voter. */
  | { readonly kind: "change"; readonly changes: readonly MemberChange[] };

export function nextStep(
  group: LedGroup,
  assignment: Pick<ShardAssignment, "voters" | "learners" | "leader">,
): MembershipStep {
  const { leader, voters, learners, caughtUp, eligible = voters } = group;
  const isLeaving = !assignment.voters.includes(leader);
  if (isLeaving) {
    // Transfer first, because a change of leader aborts the snapshots in progress.
    const to = [assignment.leader, ...assignment.voters].find(
      (id) => voters.includes(id) && caughtUp.includes(id) && eligible.includes(id),
    );
    if (to !== undefined) return { kind: "transfer", to };
  }
  const assigned = [...assignment.voters, ...assignment.learners];
  const [surplus] = without(learners, assigned);
  if (surplus !== undefined) return { kind: "change", changes: [{ type: "remove", id: surplus }] };
  const [missing] = without(assigned, [...voters, ...learners]);
  if (missing !== undefined) {
    return { kind: "change", changes: [{ type: "addLearner", id: missing }] };
  }

  // A leader that removed itself would reject writes until another one is elected. So it stays
  // until a successor is a voter, and that one removes it.
  const target = isLeaving ? [...assignment.voters, leader] : assignment.voters;
  const [promoted, retired] = [without(target, voters), without(voters, target)];
  if (promoted.length + retired.length === 0) return { kind: isLeaving ? "wait" : "reached" };
  // The joint configuration needs a quorum of the new voters at once.
  const hasQuorum = hasMajority(target, (id) => caughtUp.includes(id));
  if (!hasQuorum || without(promoted, caughtUp).length > 0) return { kind: "wait" };
  const changes = [
    ...promoted.map((id): MemberChange => ({ type: "addVoter", id })),
    ...retired.map(
      (id): MemberChange => ({ type: assigned.includes(id) ? "addLearner" : "remove", id }),
    ),
  ];
  return { kind: "change", changes };
}
