/**
 * Elections (Raft paper 5.2 and 5.4.1; pre-vote and leader stickiness: thesis 9.6 and 4.2.3).
 *
 * A pre-vote tests whether an election could be won without changing any term or vote (B4, B5).
 * Only a successful pre-vote starts the real election, which increments the term.
 */
import { assert, present } from "../../common/base/assert.ts";
import type { LogIndex, Term } from "../../common/base/brand.ts";
import type { RaftCore } from "./core.ts";
import { jointVoteResult } from "./quorum.ts";
import { appendNew, broadcastAppend } from "./replication.ts";
import { NO_ONE, type VoteRequest, type VoteResponse } from "./types.ts";

/** `transfer` is requested by the leader and bypasses pre-vote and leader stickiness. */
export type CampaignKind = "preElection" | "election" | "transfer";

const noData = Buffer.alloc(0);

/** Starts an election if this replica may be elected at all. */
export function startElection(core: RaftCore, kind: CampaignKind): void {
  if (core.role === "leader") return;
  if (!core.isPromotable()) {
    core.trace("does not campaign: it cannot lead");
    return;
  }
  if (hasUnappliedConfChange(core)) {
    // It would request votes from an outdated membership.
    core.trace("does not campaign: a membership change is not applied yet");
    return;
  }
  core.trace(`starts an election at term ${core.term}`);
  campaign(core, kind);
}

function campaign(core: RaftCore, kind: CampaignKind): void {
  const isPreVote = kind === "preElection";
  if (isPreVote) becomePreCandidate(core);
  else becomeCandidate(core);
  // A pre-vote carries the next term without incrementing the local one.
  const term = (isPreVote ? core.term + 1 : core.term) as Term;
  const lastIndex = core.log.lastIndex();
  const lastTerm = core.log.lastTerm();
  for (const to of core.memberIds) {
    const isVoter = !present(core.progress.get(to), "progress of a member").isLearner;
    if (!isVoter) continue;
    if (to === core.id) {
      // This replica's own vote counts once it is on disk, like every other vote. Otherwise a crash
      // would let the replica vote a second time in the same term (B1).
      const responseKind = isPreVote ? "preVoteResponse" : "voteResponse";
      core.send({ kind: responseKind, from: core.id, to, term, reject: false });
      continue;
    }
    core.send({
      kind: isPreVote ? "preVote" : "vote",
      from: core.id,
      to,
      term,
      lastIndex,
      lastTerm,
      transfer: kind === "transfer",
    });
  }
}

function becomePreCandidate(core: RaftCore): void {
  assert(core.role !== "leader", "a leader does not become pre-candidate");
  core.votes.clear();
  core.leaderId = NO_ONE;
  core.role = "pre-candidate";
  core.trace(`became pre-candidate at term ${core.term}`);
}

function becomeCandidate(core: RaftCore): void {
  assert(core.role !== "leader", "a leader does not become candidate");
  core.reset((core.term + 1) as Term);
  core.vote = core.id;
  core.role = "candidate";
  core.trace(`became candidate at term ${core.term}`);
}

function becomeLeader(core: RaftCore): void {
  assert(core.role === "candidate", "only a candidate becomes leader", core.role);
  core.reset(core.term);
  core.leaderId = core.id;
  core.role = "leader";
  const own = present(core.ownProgress(), "a leader is a member");
  own.becomeReplicate();
  own.recentActive = true;
  // The log may hold an earlier leader's unapplied membership change. A second concurrent change
  // could create two majorities, so all entries must be applied first (B36).
  core.pendingConfIndex = core.log.lastIndex();
  // Entries of earlier terms commit only along with one of this term (paper 5.4.2, B13).
  const isAppended = appendNew(core, [{ type: "normal", data: noData }]);
  assert(isAppended, "an empty entry always fits");
  core.trace(`became leader at term ${core.term}`);
}

/** Handles a vote or pre-vote request whose term is not below the local term. */
export function handleVoteRequest(core: RaftCore, message: VoteRequest): void {
  const { kind, from, term, lastIndex, lastTerm } = message;
  const isPreVote = kind === "preVote";
  const canVote =
    // A repeated request gets the same response (B9).
    core.vote === from ||
    (core.vote === NO_ONE && core.leaderId === NO_ONE) ||
    (isPreVote && term > core.term);
  // Learners vote, too: the candidate may have applied their promotion before they have (B10).
  const isGranted =
    canVote &&
    core.log.isUpToDate(lastIndex, lastTerm) &&
    core.coversInherited(lastIndex, lastTerm);
  core.send({
    kind: isPreVote ? "preVoteResponse" : "voteResponse",
    from: core.id,
    to: from,
    // A grant carries the requested term, which for a pre-vote is above the local one.
    term: isGranted ? term : core.term,
    reject: !isGranted,
  });
  if (isGranted && !isPreVote) {
    core.electionElapsed = 0;
    core.vote = from;
  }
  // Two pre-candidates that grant each other's request would split the vote, and a group that has lost
  // one of three voters would need another timeout. The lower id therefore withdraws.
  if (isGranted && isPreVote && core.role === "pre-candidate" && from > core.id)
    core.becomeFollower(core.term, NO_ONE);
}

/**
 * Returns whether to ignore a vote request because the leader is known to be alive (B6):
 * 1. Replica A can no longer reach leader L, but B and C can.
 * 2. A requests votes from B and C with a higher term.
 * 3. If they responded, L would step down, and the next leader might be unreachable for A or B, so
 *    leadership would flap forever. While B and C hear from L, they ignore A.
 */
export function isInLease(core: RaftCore, message: VoteRequest): boolean {
  const { checkQuorum } = core.config;
  if (message.transfer || !checkQuorum || core.leaderId === NO_ONE) return false;
  return core.electionElapsed < core.adaptiveTimeout.timeout;
}

/** Counts a response in the current election. */
export function handleVoteResponse(core: RaftCore, message: VoteResponse): void {
  const expected = core.role === "pre-candidate" ? "preVoteResponse" : "voteResponse";
  if (message.kind !== expected) return;
  // Only the first response of each voter counts.
  if (!core.votes.has(message.from)) core.votes.set(message.from, !message.reject);
  const { voters, votersOutgoing } = core.membership;
  const result = jointVoteResult(voters, votersOutgoing, core.voteOf);
  if (result === "won") {
    if (core.role === "pre-candidate") {
      campaign(core, "election");
    } else {
      becomeLeader(core);
      broadcastAppend(core);
    }
  } else if (result === "lost") {
    core.becomeFollower(core.term, NO_ONE);
  }
}

/** Scans the committed but unapplied entries in pages, because there may be many. */
function hasUnappliedConfChange(core: RaftCore): boolean {
  const end = (core.log.committed + 1) as LogIndex;
  // The state may be ahead of the core's applied index, and the log compacted up to there.
  // Compacted entries are always applied.
  let at = Math.max(core.log.applied + 1, core.log.firstIndex()) as LogIndex;
  while (at < end) {
    const page = core.log.slice(at, end, core.config.maxCommittedSizePerReady);
    assert(page !== undefined && page.length > 0, "unapplied entries are not compacted", at);
    if (page.some((entry) => entry.type !== "normal")) return true;
    at = (at + page.length) as LogIndex;
  }
  return false;
}
