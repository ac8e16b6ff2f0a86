/**
 * Dispatches a message: first by its term (Raft paper 5.1), then by its kind and the local role.
 */
import { assert, unreachable } from "../../common/base/assert.ts";
import type { LogIndex, StoreId, Term } from "../../common/base/brand.ts";
import { constants } from "../../common/base/constants/index.ts";
import type { RaftCore } from "./core.ts";
import { handleVoteRequest, handleVoteResponse, isInLease, startElection } from "./election.ts";
import {
  handleAppendResponse,
  handleHeartbeatResponse,
  leaderPropose,
  startTransfer,
} from "./leader.ts";
import { entriesSize, payloadsSize } from "./log.ts";
import { appliedTo, handleSnapshot, snapshotApplied } from "./membership.ts";
import { leaderReadIndex } from "./read-index.ts";
import { handleAppend, handleHeartbeat, type NewEntry, releaseUncommitted } from "./replication.ts";
import {
  type AppendResponse,
  isLocalTarget,
  NO_ONE,
  type ProposeOutcome,
  type RaftMessage,
  type StepOutcome,
  type StorageAppendResponse,
  type StorageApplyResponse,
} from "./types.ts";

/** Validates and steps a message from outside the core. */
export function stepChecked(core: RaftCore, message: RaftMessage): StepOutcome {
  const outcome = validate(core, message);
  return outcome === "ok" ? step(core, message) : outcome;
}

function validate(core: RaftCore, message: RaftMessage): StepOutcome {
  const { kind, from, to, term } = message;
  if (to !== core.id || from === NO_ONE) return "invalid";
  const isStorage = kind === "storageAppendResponse" || kind === "storageApplyResponse";
  if (isStorage !== isLocalTarget(from)) return "invalid";
  if (isStorage) return "ok";
  if (term - core.term > constants.raftTermStep) return "invalid";
  if (term === 0 && kind !== "propose" && kind !== "readIndex") return "invalid";
  switch (kind) {
    case "appendResponse":
      if (!core.progress.has(from)) return "peerNotFound";
      return isAheadOfLeader(core, message) ? "invalid" : "ok";
    case "voteResponse":
    case "preVoteResponse":
    case "heartbeatResponse":
    case "readIndexResponse":
      return core.progress.has(from) ? "ok" : "peerNotFound";
    default:
      return from === core.id ? "invalid" : "ok";
  }
}

/** Returns whether a follower acknowledges entries that this leader never had. */
function isAheadOfLeader(core: RaftCore, { term, index, reject }: AppendResponse): boolean {
  if (core.role !== "leader" || term !== core.term || reject) return false;
  return index > core.log.lastIndex();
}

/** Steps a validated or local message. */
export function step(core: RaftCore, message: RaftMessage): StepOutcome {
  if (message.term !== 0) {
    if (message.term > core.term && !acceptHigherTerm(core, message)) return "ok";
    if (message.term < core.term) {
      handleLowerTerm(core, message);
      return "ok";
    }
  }
  switch (message.kind) {
    case "vote":
    case "preVote":
      handleVoteRequest(core, message);
      return "ok";
    case "storageAppendResponse":
      handleStored(core, message);
      return "ok";
    case "storageApplyResponse":
      handleApplied(core, message);
      return "ok";
    case "propose":
      return proposeEntries(core, message.entries).kind === "dropped" ? "dropped" : "ok";
    case "readIndex":
      return requestReadIndex(core, message.from, message.requestId) ? "ok" : "dropped";
    case "transferLeader":
      requestTransfer(core, message.target);
      return "ok";
    case "storageAppend":
    case "storageApply":
      return "invalid";
    default:
      stepRole(core, message);
      return "ok";
  }
}

/** Returns false if the message needs no further handling. */
function acceptHigherTerm(core: RaftCore, message: RaftMessage): boolean {
  switch (message.kind) {
    case "vote":
    case "preVote":
      if (isInLease(core, message)) {
        core.trace(`ignores a ${message.kind} of ${message.from}: a leader is heard`);
        return false;
      }
      if (message.kind === "preVote") return true;
      break;
    case "preVoteResponse":
      // A grant carries the requested term, which is adopted only once a quorum has granted it.
      if (!message.reject) return true;
      break;
    case "append":
    case "heartbeat":
    case "snapshot":
      core.becomeFollower(message.term, message.from);
      return true;
    default:
  }
  core.becomeFollower(message.term, NO_ONE);
  return true;
}

function handleLowerTerm(core: RaftCore, message: RaftMessage): void {
  switch (message.kind) {
    case "append":
    case "heartbeat":
      // 1. This replica was partitioned and raised its term; the others still follow leader L.
      // 2. The partition heals. L's heartbeats have a lower term, so this replica cannot follow L.
      // 3. Its own vote requests are ignored, because the others still hear from L.
      // Without a response this would last forever. The acknowledgement carries the higher term, so
      // L steps down and the next election includes this replica.
      if (core.config.checkQuorum || core.config.preVote) {
        core.acknowledge(message.from, 0 as LogIndex);
      }
      return;
    case "preVote":
      // Reject with the higher term. Otherwise a replica with a lower term and a longer log would
      // repeat its pre-vote forever, while the replicas with shorter logs cannot win.
      core.send({
        kind: "preVoteResponse",
        from: core.id,
        to: message.from,
        term: core.term,
        reject: true,
      });
      return;
    case "storageAppendResponse":
      // 1. The disk is writing entry 7 of term 2.
      // 2. A new leader overwrites entry 7; later, another entry 7 of term 2 may be appended.
      // 3. The first write completes. Its response must not mark the newer entry 7 as durable
      //    (B20).
      // So a response from an earlier term marks no entry. It remains valid for a snapshot, which
      // holds only committed state.
      if (message.snapshot !== null) snapshotApplied(core, message.snapshot);
      return;
    default:
  }
}

/** Handles a message of the current term according to the local role. */
function stepRole(core: RaftCore, message: RaftMessage): void {
  switch (message.kind) {
    case "append":
    case "heartbeat":
    case "snapshot":
      if (!followSender(core, message.from, message.kind)) return;
      if (message.kind === "append") handleAppend(core, message);
      else if (message.kind === "heartbeat") handleHeartbeat(core, message);
      else handleSnapshot(core, message);
      return;
    case "appendResponse":
      if (core.role === "leader") handleAppendResponse(core, message);
      return;
    case "heartbeatResponse":
      if (core.role === "leader") handleHeartbeatResponse(core, message);
      return;
    case "voteResponse":
    case "preVoteResponse":
      if (isCandidate(core)) handleVoteResponse(core, message);
      return;
    case "timeoutNow":
      // No pre-vote: the leader itself has asked to be replaced.
      if (core.role === "follower") startElection(core, "transfer");
      return;
    case "readIndexResponse":
      if (core.role !== "follower") return;
      core.readStates.push({ requestId: message.requestId, index: message.index });
      return;
    default:
      assert(false, "a kind that a role handles", message.kind);
  }
}

function isCandidate(core: RaftCore): boolean {
  return core.role === "candidate" || core.role === "pre-candidate";
}

/**
 * Accepts the sender as leader. Returns false if this replica leads and must ignore the message.
 */
export function followSender(
  core: RaftCore,
  from: StoreId,
  kind: "append" | "heartbeat" | "snapshot",
): boolean {
  if (kind !== "snapshot") {
    // Two leaders in one term would violate election safety (paper 5.2).
    const isOnly = core.leaderId === NO_ONE || core.leaderId === from;
    assert(isOnly, "at most one leader in a term", core.term, core.leaderId, from);
  }
  if (core.role === "leader") return false;
  // This includes a pre-candidate whose leader turns out to be alive.
  if (core.leaderIdleTicks !== null) core.observeGap(core.leaderIdleTicks);
  core.leaderIdleTicks = 0;
  if (isCandidate(core)) core.becomeFollower(core.term, from);
  core.electionElapsed = 0;
  core.leaderId = from;
  return true;
}

function handleStored(core: RaftCore, message: StorageAppendResponse): void {
  if (message.index > 0) core.log.unstable.stableTo(message.index, message.logTerm);
  if (message.snapshot !== null) snapshotApplied(core, message.snapshot);
}

function handleApplied(core: RaftCore, message: StorageApplyResponse): void {
  const last = message.entries.at(-1);
  if (last === undefined) return;
  appliedTo(core, last.index, entriesSize(message.entries));
  releaseUncommitted(core, payloadsSize(message.entries));
}

/** Handles local proposals and those forwarded by a follower. */
export function proposeEntries(core: RaftCore, entries: readonly NewEntry[]): ProposeOutcome {
  switch (core.role) {
    case "leader":
      return leaderPropose(core, entries);
    case "candidate":
    case "pre-candidate":
      return { kind: "dropped", reason: "no leader is known" };
    case "follower": {
      const to = core.leaderId;
      if (to === NO_ONE) return { kind: "dropped", reason: "no leader is known" };
      if (core.config.disableProposalForwarding) {
        return { kind: "dropped", reason: "another replica leads" };
      }
      core.send({ kind: "propose", from: core.id, to, term: 0 as Term, entries });
      return { kind: "forwarded", to };
    }
    default:
      return unreachable(core.role);
  }
}

/** Returns false if there will be no response. */
export function requestReadIndex(core: RaftCore, from: StoreId, requestId: number): boolean {
  if (core.role === "leader") return leaderReadIndex(core, from, requestId);
  // Only local requests are forwarded, because a response cannot be routed back over two hops.
  if (core.role !== "follower" || core.leaderId === NO_ONE || from !== core.id) return false;
  const to = core.leaderId;
  core.send({ kind: "readIndex", from: core.id, to, term: 0 as Term, requestId });
  return true;
}

export function requestTransfer(core: RaftCore, target: StoreId): void {
  if (core.role === "leader") {
    startTransfer(core, target);
  } else if (core.role === "follower" && core.leaderId !== NO_ONE) {
    const { id: from, leaderId: to, term } = core;
    core.send({ kind: "transferLeader", from, to, term, target });
  }
}
