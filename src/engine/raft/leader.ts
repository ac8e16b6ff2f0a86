/**
 * The leader's side of the protocol: proposals, follower responses, leadership transfer and
 * CheckQuorum.
 */
import type { LogIndex, StoreId } from "../../common/base/brand.ts";
import type { RaftCore } from "./core.ts";
import { checkConfChange } from "./membership.ts";
import type { Progress } from "./progress.ts";
import { jointVoteResult } from "./quorum.ts";
import { confirmReads, releaseEarlyReads } from "./read-index.ts";
import {
  appendNew,
  broadcastAppend,
  maybeCommit,
  type NewEntry,
  sendAppend,
} from "./replication.ts";
import {
  type AppendResponse,
  type HeartbeatResponse,
  NO_ONE,
  type ProposeOutcome,
} from "./types.ts";

const noData = Buffer.alloc(0);

/** Appends entries to the log and broadcasts them. */
export function leaderPropose(core: RaftCore, proposed: readonly NewEntry[]): ProposeOutcome {
  // A removed leader leads until another one is elected, but accepts no proposals.
  if (core.ownProgress() === undefined) return { kind: "dropped", reason: "no longer a member" };
  if (core.transferee !== NO_ONE)
    return { kind: "dropped", reason: "leadership transfer in progress" };
  let rejection: string | undefined;
  const checked: NewEntry[] = [];
  for (const entry of proposed) {
    const reason = entry.type === "normal" ? undefined : checkConfChange(core, entry);
    if (reason !== undefined) {
      core.trace(`rejects a membership change: ${reason}`);
      rejection = reason;
      checked.push({ type: "normal", data: noData });
      continue;
    }
    checked.push(entry);
    if (entry.type !== "normal") {
      core.pendingConfIndex = core.log.lastIndex() + checked.length;
    }
  }
  if (!appendNew(core, checked)) return { kind: "dropped", reason: "too much is uncommitted" };
  broadcastAppend(core);
  if (rejection !== undefined) return { kind: "rejected", reason: rejection };
  return { kind: "accepted", index: core.log.lastIndex(), term: core.term };
}

/** A member, or this replica's own disk, accepted or rejected an append. */
export function handleAppendResponse(core: RaftCore, message: AppendResponse): void {
  const progress = core.progress.get(message.from);
  if (progress === undefined) return;
  markActive(core, progress);
  if (message.reject) handleReject(core, progress, message);
  else handleAccept(core, progress, message);
}

export function markActive(core: RaftCore, progress: Progress): void {
  // Responses from the local disk say nothing about network delay.
  if (progress !== core.ownProgress()) core.observeGap(progress.idleTicks);
  progress.idleTicks = 0;
  progress.recentActive = true;
}

function handleReject(core: RaftCore, progress: Progress, message: AppendResponse): void {
  if (message.index === 0 && progress.match > 0) {
    // The replica was deleted and created again; see `handleHeartbeat`.
    progress.restart(core.log.lastIndex() + 1, 0);
    return;
  }
  let { hintIndex } = message;
  if (message.hintTerm > 0) {
    // The follower cannot have any entry whose term is above its hint, so skip those.
    hintIndex = core.log.findConflictByTerm(hintIndex, message.hintTerm).index;
  }
  if (!progress.maybeDecrement(message.index, hintIndex)) return;
  if (progress.state === "replicate") progress.becomeProbe();
  sendAppend(core, message.from, true);
}

function handleAccept(core: RaftCore, progress: Progress, message: AppendResponse): void {
  const { from, index } = message;
  const isUpdated = progress.maybeUpdate(index);
  // A probe response matters even if it acknowledges nothing new: it shows where the logs match.
  if (!isUpdated && !(progress.match === index && progress.state === "probe")) return;
  if (progress.state === "probe") {
    progress.becomeReplicate();
  } else if (progress.state === "replicate") {
    progress.inflights.freeTo(index);
  } else if (progress.match + 1 >= core.log.firstIndex()) {
    // The follower has installed a snapshot, from whatever source: the log can serve the rest.
    progress.becomeProbe();
    progress.becomeReplicate();
  }
  if (maybeCommit(core)) {
    releaseEarlyReads(core);
    broadcastAppend(core);
  } else if (from !== core.id && progress.canBumpCommit(core.log.committed)) {
    sendAppend(core, from, true);
  }
  if (from === core.id) return;
  // The window may have capacity for several messages. Each advances `next`, so the loop ends.
  while (sendAppend(core, from, false));
  if (from === core.transferee && progress.match === core.log.lastIndex()) timeoutNow(core, from);
}

export function handleHeartbeatResponse(core: RaftCore, message: HeartbeatResponse): void {
  const { from } = message;
  const progress = core.progress.get(from);
  if (progress === undefined) return;
  markActive(core, progress);
  progress.flowPaused = false;
  // The follower lags or is being probed. The response to an append, even an empty one, reveals
  // where its log ends.
  if (progress.match < core.log.lastIndex() || progress.state === "probe") {
    sendAppend(core, from, true);
  }
  confirmReads(core, from, message.readRound);
}

export function handleUnreachable(core: RaftCore, id: StoreId): void {
  const progress = core.progress.get(id);
  // Pipelined appends were probably lost.
  if (progress?.state === "replicate") progress.becomeProbe();
}

/** Handles the end of a snapshot transfer. Appends resume after the follower's next response. */
export function handleSnapshotReport(core: RaftCore, id: StoreId, ok: boolean): void {
  const progress = core.progress.get(id);
  if (progress?.state !== "snapshot") return;
  if (!ok) progress.pendingSnapshot = 0 as LogIndex;
  progress.becomeProbe();
  progress.flowPaused = true;
}

/**
 * Starts a leadership transfer, which completes once `target` has the whole log (thesis 3.10; B41).
 */
export function startTransfer(core: RaftCore, target: StoreId): void {
  const progress = core.progress.get(target);
  if (progress === undefined || progress.isLearner) return;
  if (core.transferee === target) return;
  core.transferee = NO_ONE;
  if (target === core.id) return;
  // `tickLeader` aborts the transfer after one election timeout, so that writes resume (B42).
  core.electionElapsed = 0;
  core.transferee = target;
  if (progress.match === core.log.lastIndex()) timeoutNow(core, target);
  else sendAppend(core, target, true);
}

function timeoutNow(core: RaftCore, to: StoreId): void {
  core.sentTimeoutNow = true;
  core.send({ kind: "timeoutNow", from: core.id, to, term: core.term });
}

/** Returns whether nothing is in progress, and every member that responds has the whole log. */
export function isIdle(core: RaftCore): boolean {
  const last = core.log.lastIndex();
  if (core.log.applied !== last || core.ownProgress()?.match !== last) return false;
  if (core.transferee !== NO_ONE || core.pendingReads.length > 0) return false;
  for (const { match, state, idleTicks } of core.progress.values()) {
    const isCaughtUp = match === last && state === "replicate";
    if (!isCaughtUp && idleTicks <= core.adaptiveTimeout.timeout) return false;
  }
  return true;
}

/** Steps down if no quorum has responded since the last check (thesis 6.2; B7). */
export function checkQuorum(core: RaftCore): void {
  const { voters, votersOutgoing } = core.membership;
  const isActive = (id: StoreId): boolean => core.progress.get(id)?.recentActive ?? false;
  if (jointVoteResult(voters, votersOutgoing, isActive) !== "won") {
    core.trace("steps down: no quorum was heard");
    core.becomeFollower(core.term, NO_ONE);
  }
  for (const [id, progress] of core.progress) if (id !== core.id) progress.recentActive = false;
}
