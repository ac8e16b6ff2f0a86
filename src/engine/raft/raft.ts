/**
 * `RaftNode`, the driver's interface to one replica of one group.
 *
 * The driver calls `tick`, `step` and `propose`, and processes a `Ready` whenever `hasReady`
 * returns true. With `asyncStorageWrites`, storage writes are messages whose responses the driver
 * delivers on completion, so replication continues during disk I/O.
 */
import { assert } from "../../common/base/assert.ts";
import type { LogIndex, StoreId, Term } from "../../common/base/brand.ts";
import { confChangeEntryType, encodeConfChange } from "./conf-change-codec.ts";
import { RaftCore } from "./core.ts";
import { startElection } from "./election.ts";
import {
  checkQuorum,
  handleSnapshotReport,
  handleUnreachable,
  isIdle,
  markActive,
} from "./leader.ts";
import { applyConfChange } from "./membership.ts";
import { currentReadRound } from "./read-index.ts";
import { broadcastHeartbeat } from "./replication.ts";
import {
  followSender,
  proposeEntries,
  requestReadIndex,
  requestTransfer,
  step,
  stepChecked,
} from "./step.ts";
import {
  type ConfChange,
  type ConfState,
  type Entry,
  type HardState,
  LOCAL_APPEND,
  LOCAL_APPLY,
  NO_ONE,
  type ProgressStatus,
  type ProposeOutcome,
  type RaftConfig,
  type RaftMessage,
  type RaftNodeStatus,
  type RaftRole,
  type Ready,
  type SnapshotMeta,
  type SoftState,
  type StepOutcome,
} from "./types.ts";

/**
 * The consensus state machine of one replica. All calls are synchronous, and none is reentrant. An
 * InvariantError means a bug or data loss, after which the replica must stop.
 */
export class RaftNode {
  private readonly core: RaftCore;
  private readonly isAsync: boolean;
  /** The state as of the last Ready, which reports only changes. */
  private softState: SoftState;
  private hardState: HardState;
  /** Without `asyncStorageWrites`: the local messages to step on `advance`. */
  private onAdvance: RaftMessage[] = [];
  private isReadyTaken = false;

  /** @throws InvariantError if the configuration or the stored state is invalid */
  constructor(config: RaftConfig) {
    this.core = new RaftCore(config);
    this.isAsync = config.asyncStorageWrites;
    this.softState = { leaderId: this.core.leaderId, role: this.core.role };
    this.hardState = this.core.hardState();
  }

  get id(): StoreId {
    return this.core.id;
  }
  get role(): RaftRole {
    return this.core.role;
  }
  get term(): Term {
    return this.core.term;
  }
  get leaderId(): StoreId {
    return this.core.leaderId;
  }
  /** The target of the current leadership transfer; 0 if there is none. */
  get transferee(): StoreId {
    return this.core.transferee;
  }
  get commitIndex(): LogIndex {
    return this.core.log.committed;
  }
  get appliedIndex(): LogIndex {
    return this.core.log.applied;
  }
  get lastIndex(): LogIndex {
    return this.core.log.lastIndex();
  }
  get membership(): ConfState {
    return this.core.membership;
  }

  /**
   * Advances the logical clock by one tick.
   * @param omitsHeartbeats - set on an idle leader whose driver sends keepalives instead
   */
  tick(omitsHeartbeats = false): void {
    this.core.adaptiveTimeout.tick();
    if (this.core.role === "leader") tickLeader(this.core, omitsHeartbeats);
    else tickElection(this.core);
  }

  /** Returns whether this replica leads, and a heartbeat would only show that it is alive. */
  isIdleLeader(): boolean {
    return this.core.role === "leader" && isIdle(this.core);
  }

  /**
   * Handles a keepalive, which resets the election timer as a heartbeat does.
   * @returns false, without effect, if this replica needs a heartbeat: it does not follow `from`,
   *   or has entries that it does not know to be committed
   */
  acceptKeepalive(from: StoreId): boolean {
    const { core } = this;
    if (core.leaderId !== from || core.log.committed !== core.log.lastIndex()) return false;
    return followSender(core, from, "heartbeat");
  }

  /** A member has accepted a keepalive. That counts for CheckQuorum, but confirms no read. */
  reportActive(id: StoreId): void {
    const progress = this.core.progress.get(id);
    if (progress && this.core.role === "leader") markActive(this.core, progress);
  }

  step(message: RaftMessage): StepOutcome {
    return stepChecked(this.core, message);
  }

  /** Proposes an entry. `data` is retained, not copied. */
  propose(data: Buffer): ProposeOutcome {
    return proposeEntries(this.core, [{ type: "normal", data }]);
  }

  proposeConfChange(change: ConfChange): ProposeOutcome {
    const entry = { type: confChangeEntryType(change), data: encodeConfChange(change) };
    return proposeEntries(this.core, [entry]);
  }

  /** Call for every applied membership change. Returns the new membership. */
  applyConfChange(change: ConfChange): ConfState {
    return applyConfChange(this.core, change);
  }

  /**
   * Requests a read index for a linearizable read (thesis 6.4). The result appears in
   * `Ready.readStates`, or never; after a timeout, retry with a new id.
   * @returns false if there will definitely be no result
   */
  readIndex(requestId: number): boolean {
    return requestReadIndex(this.core, this.core.id, requestId);
  }

  /** Transfers leadership to `target`. The transfer is aborted after an election timeout. */
  transferLeadership(target: StoreId): void {
    requestTransfer(this.core, target);
  }

  /** Forgets a disconnected leader, so that votes can be granted before the election timeout. */
  forgetLeader(): void {
    const { core } = this;
    // Voting early would break the leader's lease.
    if (core.role !== "follower" || core.config.readOnly === "lease") return;
    core.leaderId = NO_ONE;
  }

  /** A message to `id` was lost. */
  reportUnreachable(id: StoreId): void {
    if (this.core.role === "leader") handleUnreachable(this.core, id);
  }

  /** A snapshot's transfer to `id` has ended. */
  reportSnapshot(id: StoreId, ok: boolean): void {
    if (this.core.role === "leader") handleSnapshotReport(this.core, id, ok);
  }

  /** Starts an election now (a pre-vote if configured). */
  campaign(): void {
    startElection(this.core, this.core.config.preVote ? "preElection" : "election");
  }

  /** Replaces this round's random timeout; 1 or more ticks since the leader was last heard. */
  setElectionTimeout(ticks: number): void {
    assert(ticks > 0, "an election timeout", ticks);
    this.core.electionTimeout = ticks;
  }

  hasReady(): boolean {
    const { core } = this;
    return (
      core.outbox.length > 0 ||
      core.afterAppend.length > 0 ||
      core.log.unstable.hasNextEntries() ||
      core.log.hasNextCommitted(!this.isAsync) ||
      this.isSoftStateNew() ||
      this.isHardStateNew() ||
      core.log.unstable.nextSnapshot() !== null ||
      core.readStates.length > 0
    );
  }

  /** Returns all pending work. Without `asyncStorageWrites`, call `advance` before the next one. */
  ready(): Ready {
    assert(!this.isReadyTaken, "advance before the next ready");
    const { core } = this;
    const { log } = core;
    const hardState = this.isHardStateNew() ? core.hardState() : null;
    const entries = log.unstable.nextEntries();
    const snapshot = log.unstable.nextSnapshot();
    const committedEntries = log.nextCommitted(!this.isAsync);
    const mustSync =
      entries.length > 0 || core.term !== this.hardState.term || core.vote !== this.hardState.vote;
    const softState = this.isSoftStateNew() ? { leaderId: core.leaderId, role: core.role } : null;
    const { readStates, outbox: messages } = core;
    core.readStates = [];
    core.outbox = [];
    const ready = {
      softState,
      hardState,
      readStates,
      entries,
      snapshot,
      committedEntries,
      messages,
      mustSync,
    };
    if (this.isAsync) this.addStorageMessages(ready);
    else this.holdUntilAdvance(ready);
    core.afterAppend = [];
    log.unstable.acceptInProgress();
    log.acceptApplying(committedEntries, !this.isAsync);
    if (softState !== null) this.softState = softState;
    if (hardState !== null) this.hardState = hardState;
    return ready;
  }

  /** Reports that the last Ready has been processed. Only without `asyncStorageWrites`. */
  advance(): void {
    assert(!this.isAsync && this.isReadyTaken, "advance follows a ready");
    this.isReadyTaken = false;
    const messages = this.onAdvance;
    this.onAdvance = [];
    for (const message of messages) step(this.core, message);
  }

  status(): RaftNodeStatus {
    const { core } = this;
    const progress: ProgressStatus[] = [];
    if (core.role === "leader") {
      for (const id of core.memberIds) {
        const member = core.progress.get(id);
        if (member) progress.push(member.status(id));
      }
    }
    return {
      id: core.id,
      role: core.role,
      term: core.term,
      vote: core.vote,
      leaderId: core.leaderId,
      commitIndex: core.log.committed,
      appliedIndex: core.log.applied,
      lastIndex: core.log.lastIndex(),
      membership: core.membership,
      transferee: core.transferee,
      progress,
    };
  }

  private isSoftStateNew(): boolean {
    const { leaderId, role } = this.softState;
    return leaderId !== this.core.leaderId || role !== this.core.role;
  }

  private isHardStateNew(): boolean {
    const { term, vote, commit } = this.hardState;
    const { core } = this;
    return term !== core.term || vote !== core.vote || commit !== core.log.committed;
  }

  private addStorageMessages(ready: Ready & { messages: RaftMessage[] }): void {
    const { core } = this;
    const { entries, hardState, snapshot, mustSync, committedEntries } = ready;
    const isWrite = entries.length > 0 || hardState !== null || snapshot !== null;
    if (isWrite || core.afterAppend.length > 0) {
      // The acknowledgements come first: the leader's acknowledgement to itself must find the new
      // entries still in memory.
      const responses = core.afterAppend;
      this.addStoredResponse(responses, snapshot);
      ready.messages.push({
        kind: "storageAppend",
        from: core.id,
        to: LOCAL_APPEND,
        term: hardState?.term ?? (0 as Term),
        entries,
        hardState,
        snapshot,
        mustSync,
        responses,
      });
    }
    if (committedEntries.length > 0) {
      ready.messages.push({
        kind: "storageApply",
        from: core.id,
        to: LOCAL_APPLY,
        term: 0 as Term,
        entries: committedEntries,
        responses: [this.appliedResponse(committedEntries)],
      });
    }
  }

  private holdUntilAdvance(ready: Ready & { messages: RaftMessage[] }): void {
    this.isReadyTaken = true;
    for (const message of this.core.afterAppend) {
      if (message.to === this.core.id) this.onAdvance.push(message);
      else ready.messages.push(message);
    }
    this.addStoredResponse(this.onAdvance, ready.snapshot);
    if (ready.committedEntries.length > 0) {
      this.onAdvance.push(this.appliedResponse(ready.committedEntries));
    }
  }

  /**
   * Adds the response that marks the current end of the log as durable when this write completes,
   * which is correct because writes complete in order. The response is ignored if the term has
   * changed, so an old write never marks the entries that replaced it (B20).
   */
  private addStoredResponse(responses: RaftMessage[], snapshot: SnapshotMeta | null): void {
    const { core } = this;
    const hasUnstable = core.log.unstable.entries.length > 0;
    if (!hasUnstable && snapshot === null) return;
    responses.push({
      kind: "storageAppendResponse",
      from: LOCAL_APPEND,
      to: core.id,
      term: core.term,
      index: hasUnstable ? core.log.lastIndex() : (0 as LogIndex),
      logTerm: hasUnstable ? core.log.lastTerm() : (0 as Term),
      snapshot,
    });
  }

  private appliedResponse(entries: readonly Entry[]): RaftMessage {
    const { id } = this.core;
    return {
      kind: "storageApplyResponse",
      from: LOCAL_APPLY,
      to: id,
      term: 0 as Term,
      entries,
    };
  }
}

function tickElection(core: RaftCore): void {
  core.electionElapsed++;
  if (core.leaderIdleTicks !== null) core.leaderIdleTicks++;
  if (!core.isElectionDue() || !core.isPromotable()) return;
  core.electionElapsed = 0;
  startElection(core, core.config.preVote ? "preElection" : "election");
}

function tickLeader(core: RaftCore, omitsHeartbeats: boolean): void {
  core.heartbeatElapsed++;
  core.electionElapsed++;
  for (const progress of core.progress.values()) progress.idleTicks++;
  if (core.electionElapsed >= core.adaptiveTimeout.timeout) {
    core.electionElapsed = 0;
    if (core.config.checkQuorum) checkQuorum(core);
    // The leadership transfer has timed out, so accept proposals again (B42).
    if (core.role === "leader") core.transferee = NO_ONE;
  }
  if (core.role !== "leader" || core.heartbeatElapsed < core.config.heartbeatTicks) return;
  core.heartbeatElapsed = 0;
  if (!omitsHeartbeats) broadcastHeartbeat(core, currentReadRound(core));
}
