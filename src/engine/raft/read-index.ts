/**
 * Linearizable reads without log entries (ReadIndex, thesis 6.4).
 *
 * - `safe`: The leader records its commit index and confirms its leadership with a round of
 *   heartbeats. Round numbers are never reused, so a late response cannot confirm a newer read
 *   (B46).
 * - `lease`: The leader assumes that no other leader is elected within its election timeout. That
 *   depends on clocks (B47), so the server does not use it. After sending `timeoutNow`, a leader
 *   has no lease for the rest of its term, because that message may arrive at any time (thesis
 *   6.4.1, B43).
 */
import type { LogIndex, StoreId } from "../../common/base/brand.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { RaftCore } from "./core.ts";
import { jointCommittedIndex } from "./quorum.ts";
import { broadcastHeartbeat } from "./replication.ts";

/** Leader: handles a local or forwarded read request. Returns false if too many are pending. */
export function leaderReadIndex(core: RaftCore, from: StoreId, requestId: number): boolean {
  if (!core.hasCommittedInTerm()) {
    // 1. Leader L commits entry 8, responds to the client, and dies before announcing the commit.
    // 2. This replica is elected. It has entry 8, but its commit index is still 7.
    // 3. A read at index 7 would miss the acknowledged write (B45).
    // So reads wait until an entry of this term is committed, which commits entry 8 too.
    if (core.earlyReads.length >= constants.pendingReads) return false;
    core.earlyReads.push({ from, requestId });
    return true;
  }
  const index = core.log.committed;
  const { voters, votersOutgoing } = core.membership;
  const isSingleVoter = votersOutgoing.length === 0 && voters.length === 1 && voters[0] === core.id;
  const hasLease = core.config.readOnly === "lease" && !core.sentTimeoutNow;
  if (hasLease || isSingleVoter) {
    respond(core, from, requestId, index);
    return true;
  }
  if (core.pendingReads.length >= constants.pendingReads) return false;
  const round = ++core.readRound;
  core.pendingReads.push({ round, requestId, from, index });
  core.readAcks.set(core.id, round);
  broadcastHeartbeat(core, round);
  return true;
}

/** Returns the newest read round, which regular heartbeats carry too; 0 if no read is pending. */
export function currentReadRound(core: RaftCore): number {
  return core.pendingReads.length === 0 ? 0 : core.readRound;
}

/** Leader: records that `from` confirmed `round`, and releases the reads that have a quorum. */
export function confirmReads(core: RaftCore, from: StoreId, round: number): void {
  if (round === 0 || core.pendingReads.length === 0) return;
  core.readAcks.set(from, Math.max(core.readAcks.get(from) ?? 0, round));
  const { voters, votersOutgoing } = core.membership;
  const confirmed = jointCommittedIndex(voters, votersOutgoing, core.readAckOf);
  let done = 0;
  for (const read of core.pendingReads) {
    if (read.round > confirmed) break;
    respond(core, read.from, read.requestId, read.index);
    done++;
  }
  core.pendingReads.splice(0, done);
}

/** Leader: processes the reads that waited for the term's first commit. */
export function releaseEarlyReads(core: RaftCore): void {
  if (core.earlyReads.length === 0 || !core.hasCommittedInTerm()) return;
  for (const { from, requestId } of core.earlyReads.splice(0)) {
    leaderReadIndex(core, from, requestId);
  }
}

function respond(core: RaftCore, to: StoreId, requestId: number, index: LogIndex): void {
  if (to === core.id) core.readStates.push({ requestId, index });
  else {
    core.send({
      kind: "readIndexResponse",
      from: core.id,
      to,
      term: core.term,
      index,
      requestId,
    });
  }
}
