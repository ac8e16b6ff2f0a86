/**
 * Computes the configuration that results from a membership change (thesis 4). The functions are
 * pure: they return a new membership and progress, or the reason why the change is invalid.
 *
 * The quorums of consecutive configurations must overlap. Adding or removing one voter guarantees
 * that. Any larger change passes through a joint configuration, which needs both the old and the
 * new majority.
 */
import { assert } from "../../common/base/assert.ts";
import type { StoreId } from "../../common/base/brand.ts";
import { type InflightLimits, Progress } from "./progress.ts";
import type { ConfChange, ConfState, MemberChange } from "./types.ts";

export type ProgressMap = ReadonlyMap<StoreId, Progress>;

export interface Configuration {
  readonly membership: ConfState;
  /** One per member: voters of both halves and learners. */
  readonly progress: ProgressMap;
}

export type ChangeResult =
  | { readonly kind: "changed"; readonly configuration: Configuration }
  | { readonly kind: "rejected"; readonly reason: string };

/** The initial progress settings of new members. */
export interface ChangeOptions extends InflightLimits {
  /** Last index of the leader's log: a new member is probed from there. */
  readonly lastIndex: number;
}

export const emptyMembership: ConfState = {
  voters: [],
  votersOutgoing: [],
  learners: [],
  learnersNext: [],
  autoLeave: false,
};

export function isJoint(membership: ConfState): boolean {
  return membership.votersOutgoing.length > 0;
}

/**
 * Returns the membership to report to operators. Until a joint change ends, the old voters are
 * still needed, so new voters are listed as learners.
 */
export function reportedMembers(membership: ConfState): {
  readonly voters: readonly StoreId[];
  readonly learners: readonly StoreId[];
} {
  const { voters, votersOutgoing, learners } = membership;
  if (votersOutgoing.length === 0) return { voters, learners };
  const incoming = voters.filter((id) => !votersOutgoing.includes(id));
  return { voters: votersOutgoing, learners: [...learners, ...incoming] };
}

/** Returns whether `id` is an incoming or outgoing voter. */
export function isVoter(membership: ConfState, id: StoreId): boolean {
  return membership.voters.includes(id) || membership.votersOutgoing.includes(id);
}

/** Returns whether this is the empty change that leaves a joint configuration. */
export function leavesJoint(change: ConfChange): boolean {
  return change.kind === "v2" && change.transition === "auto" && change.changes.length === 0;
}

/** Applies a logged change of any kind. */
export function changeConfiguration(
  from: Configuration,
  change: ConfChange,
  options: ChangeOptions,
): ChangeResult {
  if (change.kind === "v1") return simpleChange(from, [change.change], options);
  if (leavesJoint(change)) return leaveJoint(from);
  if (change.transition === "auto" && change.changes.length === 1) {
    return simpleChange(from, change.changes, options);
  }
  return enterJoint(from, change.changes, change.transition !== "jointExplicit", options);
}

/** Applies changes that add or remove at most one voter. */
export function simpleChange(
  from: Configuration,
  changes: readonly MemberChange[],
  options: ChangeOptions,
): ChangeResult {
  if (isJoint(from.membership)) return rejected("can't apply simple config change in joint config");
  const draft = new Draft(from, options);
  draft.applyAll(changes);
  if (draft.voters.size === 0) return rejected("removed all voters");
  if (symmetricDifference(from.membership.voters, draft.voters) > 1) {
    return rejected("more than one voter changed without entering joint config");
  }
  return draft.finish(false);
}

/** Applies any changes. The old voters remain a second quorum until `leaveJoint`. */
export function enterJoint(
  from: Configuration,
  changes: readonly MemberChange[],
  autoLeave: boolean,
  options: ChangeOptions,
): ChangeResult {
  if (isJoint(from.membership)) return rejected("config is already joint");
  if (from.membership.voters.length === 0) {
    return rejected("can't make a zero-voter config joint");
  }
  const draft = new Draft(from, options);
  draft.outgoing = new Set(from.membership.voters);
  draft.applyAll(changes);
  if (draft.voters.size === 0) return rejected("removed all voters");
  return draft.finish(autoLeave);
}

export function leaveJoint(from: Configuration): ChangeResult {
  const { membership, progress } = from;
  if (!isJoint(membership)) return rejected("can't leave a non-joint config");
  const next: ConfState = {
    voters: membership.voters,
    votersOutgoing: [],
    learners: sortedIds([...membership.learners, ...membership.learnersNext]),
    learnersNext: [],
    autoLeave: false,
  };
  return changed(next, progress);
}

/** Builds the configuration after a snapshot or restart, with fresh progress for all members. */
export function restoreConfiguration(membership: ConfState, options: ChangeOptions): Configuration {
  const progress = new Map<StoreId, Progress>();
  for (const id of memberIds(membership)) progress.set(id, newProgress(options));
  const result = changed(membership, progress);
  assert(result.kind === "changed", "a stored configuration is valid");
  return result.configuration;
}

/** All members, sorted. */
export function memberIds(membership: ConfState): StoreId[] {
  return sortedIds([
    ...new Set([...membership.voters, ...membership.votersOutgoing, ...membership.learners]),
  ]);
}

export function sortedIds(ids: Iterable<StoreId>): StoreId[] {
  return [...ids].sort((a, b) => a - b);
}

/** A configuration under construction. */
class Draft {
  readonly voters: Set<StoreId>;
  outgoing: ReadonlySet<StoreId> = new Set();
  private readonly learners: Set<StoreId>;
  private readonly learnersNext = new Set<StoreId>();
  private readonly progress: Map<StoreId, Progress>;
  private readonly options: ChangeOptions;

  constructor(from: Configuration, options: ChangeOptions) {
    this.voters = new Set(from.membership.voters);
    this.learners = new Set(from.membership.learners);
    this.progress = new Map(from.progress);
    this.options = options;
  }

  applyAll(changes: readonly MemberChange[]): void {
    for (const { type, id } of changes) {
      if (id === 0) continue;
      if (type === "addVoter") this.addVoter(id);
      else if (type === "addLearner") this.addLearner(id);
      else if (type === "remove") this.remove(id);
    }
  }

  finish(autoLeave: boolean): ChangeResult {
    const next: ConfState = {
      voters: sortedIds(this.voters),
      votersOutgoing: sortedIds(this.outgoing),
      learners: sortedIds(this.learners),
      learnersNext: sortedIds(this.learnersNext),
      autoLeave,
    };
    return changed(next, this.progress);
  }

  private addVoter(id: StoreId): void {
    this.track(id);
    this.learners.delete(id);
    this.learnersNext.delete(id);
    this.voters.add(id);
  }

  private addLearner(id: StoreId): void {
    if (this.learners.has(id)) return;
    this.track(id);
    this.voters.delete(id);
    // An outgoing voter cannot also be a learner, so `leaveJoint` demotes it later.
    if (this.outgoing.has(id)) this.learnersNext.add(id);
    else this.learners.add(id);
  }

  private remove(id: StoreId): void {
    this.voters.delete(id);
    this.learners.delete(id);
    this.learnersNext.delete(id);
    if (!this.outgoing.has(id)) this.progress.delete(id);
  }

  private track(id: StoreId): void {
    if (!this.progress.has(id)) this.progress.set(id, newProgress(this.options));
  }
}

function newProgress(options: ChangeOptions): Progress {
  const progress = new Progress(Math.max(options.lastIndex, 1), false, options);
  // New members get one round to respond before they count as inactive.
  progress.recentActive = true;
  return progress;
}

function rejected(reason: string): ChangeResult {
  return { kind: "rejected", reason };
}

/** Checks the invariants of Membership and keeps the progress of members only. */
function changed(membership: ConfState, tracked: ProgressMap): ChangeResult {
  const { voters, votersOutgoing, learners, learnersNext } = membership;
  for (const id of learners) {
    assert(!isVoter(membership, id), "a learner is not a voter", id);
  }
  for (const id of learnersNext) {
    assert(votersOutgoing.includes(id), "learnersNext are outgoing voters", id);
    assert(!voters.includes(id), "learnersNext are not incoming voters", id);
  }
  assert(isJoint(membership) || !membership.autoLeave, "autoLeave only while joint");
  const progress = new Map<StoreId, Progress>();
  for (const id of memberIds(membership)) {
    const known = tracked.get(id);
    assert(known !== undefined, "every member has progress", id);
    progress.set(id, known.withLearner(learners.includes(id)));
  }
  return { kind: "changed", configuration: { membership, progress } };
}

function symmetricDifference(before: readonly StoreId[], after: ReadonlySet<StoreId>): number {
  let common = 0;
  for (const id of before) if (after.has(id)) common++;
  return before.length + after.size - 2 * common;
}

/** Returns whether the group has no second member of any kind. */
export function isSingleMember({ voters, votersOutgoing, learners }: ConfState): boolean {
  return voters.length <= 1 && votersOutgoing.length + learners.length === 0;
}
