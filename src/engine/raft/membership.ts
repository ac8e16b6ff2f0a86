/**
 * Membership changes (thesis 4): when one may be proposed, how it is applied, and how snapshots
 * replace the membership.
 *
 * A change takes effect when it is applied. The leader rejects a new change until the previous one
 * is applied (B36).
 */
import { assert } from "../../common/base/assert.ts";
import type { LogIndex } from "../../common/base/brand.ts";
import { DecodeError } from "../../common/base/bytes.ts";
import {
  changeConfiguration,
  isJoint,
  isVoter,
  leavesJoint,
  restoreConfiguration,
} from "./conf-change.ts";
import { decodeConfChange } from "./conf-change-codec.ts";
import type { RaftCore } from "./core.ts";
import {
  appendNew,
  broadcastAppend,
  maybeCommit,
  type NewEntry,
  sendAppend,
} from "./replication.ts";
import {
  type ConfChange,
  type ConfState,
  NO_ONE,
  type SnapshotMessage,
  type SnapshotMeta,
} from "./types.ts";

/** Returns why the leader must reject this change, or undefined if it is valid. */
export function checkConfChange(core: RaftCore, entry: NewEntry): string | undefined {
  let change: ConfChange;
  try {
    change = decodeConfChange(entry.data);
  } catch (error) {
    if (error instanceof DecodeError) return error.message;
    throw error;
  }
  if (core.config.disableConfChangeValidation) return undefined;
  // 1. Leader A of {A, B, C} logs "add D" and "add E" together, and both are committed.
  // 2. B and C are cut off before they learn of the commit. They still count in {A, B, C}.
  // 3. {B, C} and {A, D, E} are both majorities now, and each could elect a leader.
  // So a change is rejected until the previous change is applied (B36).
  if (core.pendingConfIndex > core.log.applied) {
    return `a change at index ${core.pendingConfIndex} is not applied (${core.log.applied} is)`;
  }
  if (isJoint(core.membership) && !leavesJoint(change)) return "a joint change is not left yet";
  if (!isJoint(core.membership) && leavesJoint(change)) return "there is no joint change to leave";
  // No change is pending, so this one will be applied to the current configuration.
  const result = changeConfiguration(core.configuration(), change, core.changeOptions());
  return result.kind === "rejected" ? result.reason : undefined;
}

/** Applies a committed change. @throws InvariantError if it is invalid */
export function applyConfChange(core: RaftCore, change: ConfChange): ConfState {
  const result = changeConfiguration(core.configuration(), change, core.changeOptions());
  assert(result.kind === "changed", "a committed change is possible", JSON.stringify(result));
  core.install(result.configuration);
  core.trace(`has a new membership: ${JSON.stringify(core.membership)}`);
  if (core.role === "leader") leaderAfterChange(core);
  return core.membership;
}

function leaderAfterChange(core: RaftCore): void {
  const own = core.ownProgress();
  if (own === undefined || own.isLearner) {
    // A removed leader continues without counting itself, unless set to step down (thesis 4.2.2).
    if (core.config.stepDownOnRemoval) core.becomeFollower(core.term, NO_ONE);
    return;
  }
  if (core.membership.voters.length === 0) return;
  if (maybeCommit(core)) {
    broadcastAppend(core);
  } else {
    // New members need not wait for the next heartbeat.
    for (const id of core.memberIds) if (id !== core.id) sendAppend(core, id, false);
  }
  if (core.transferee !== NO_ONE && !isVoter(core.membership, core.transferee)) {
    core.transferee = NO_ONE;
  }
}

/** Leader: proposes to leave an auto-leave joint configuration once it has been applied. */
export function maybeLeaveJoint(core: RaftCore): void {
  if (core.role !== "leader" || !core.membership.autoLeave) return;
  if (core.log.applied < core.pendingConfIndex) return;
  // Nothing is proposed during a transfer. The next applied entry retries this.
  if (core.transferee !== NO_ONE || core.ownProgress() === undefined) return;
  const leave: NewEntry = { type: "confChangeV2", data: Buffer.alloc(0) };
  core.pendingConfIndex = core.log.lastIndex() + 1;
  assert(appendNew(core, [leave]), "an empty entry always fits");
  broadcastAppend(core);
  core.trace("leaves the joint membership");
}

/** Handles a snapshot that the leader sent in place of compacted entries. */
export function handleSnapshot(core: RaftCore, message: SnapshotMessage): void {
  if (restore(core, message)) core.acknowledge(message.from, core.log.lastIndex());
  else core.acknowledge(message.from, core.log.committed);
}

/** Returns false if the snapshot is stale or does not include this replica (B24). */
function restore(core: RaftCore, message: SnapshotMessage): boolean {
  const { index, term, membership } = message.snapshot;
  if (index <= core.log.committed) return false;
  assert(core.role === "follower", "only followers take snapshots", core.role);
  if (!isVoter(membership, core.id) && !membership.learners.includes(core.id)) {
    core.trace(`ignores snapshot ${index}: not a member in it`);
    return false;
  }
  if (core.log.matchTerm(index, term)) {
    // 1. A snapshot up to entry 10 is delayed on its way to this follower.
    // 2. Meanwhile the follower acknowledges entries up to 12, and the leader commits them.
    // 3. Restoring the snapshot would drop 11 and 12, which may leave them on a minority.
    // So a snapshot whose last entry is in the log only advances the commit index.
    core.log.commitTo(index);
    return false;
  }
  core.log.restore(message.snapshot);
  core.trace(`restores snapshot ${index} of term ${term}`);
  return true;
}

/**
 * Activates the membership of a snapshot that the driver has installed. It cannot happen earlier,
 * because the driver may still have been applying older entries, including membership changes.
 */
export function snapshotApplied(core: RaftCore, snapshot: SnapshotMeta): void {
  core.log.unstable.stableSnapshotTo(snapshot.index);
  if (snapshot.index <= core.log.applied) return;
  core.install(restoreConfiguration(snapshot.membership, core.changeOptions()));
  appliedTo(core, snapshot.index, 0);
}

/** The driver has applied everything up to `index`. */
export function appliedTo(core: RaftCore, index: LogIndex, bytes: number): void {
  core.log.appliedTo(Math.max(index, core.log.applied) as LogIndex, bytes);
  maybeLeaveJoint(core);
}
