/**
 * The state of one replica and the operations that all parts of the protocol share: sending,
 * changing term and becoming a follower. The other role transitions are in election.ts and
 * leader.ts.
 *
 *   follower ─timeout─► pre-candidate ─won─► candidate ─won─► leader
 *      ▲                      │lost              │lost           │
 *      └──── higher term, a leader of this term, no quorum ──────┘
 */
import { assert } from "../../common/base/assert.ts";
import type { LogIndex, StoreId, Term } from "../../common/base/brand.ts";
import { constants } from "../../common/base/constants/index.ts";
import { AdaptiveTimeout } from "./adaptive-timeout.ts";
import {
  type ChangeOptions,
  type Configuration,
  emptyMembership,
  memberIds,
  type ProgressMap,
  restoreConfiguration,
} from "./conf-change.ts";
import { RaftLog } from "./log.ts";
import type { Progress } from "./progress.ts";
import {
  type ConfState,
  type HardState,
  LOCAL_APPLY,
  NO_ONE,
  type RaftConfig,
  type RaftMessage,
  type RaftRole,
  type ReadState,
} from "./types.ts";

/** A linearizable read that waits for this leader to be confirmed. */
export interface PendingRead {
  readonly round: number;
  readonly requestId: number;
  /** The replica that sent the request. */
  readonly from: StoreId;
  /** The commit index at the time of the request, which the read must reflect. */
  readonly index: LogIndex;
}

export class RaftCore {
  readonly config: RaftConfig;
  readonly id: StoreId;
  readonly log: RaftLog;
  term: Term;
  /** The candidate that has this replica's vote in `term`. Invariant: set at most once per term. */
  vote: StoreId;
  role: RaftRole = "follower";
  leaderId: StoreId = NO_ONE;
  membership: ConfState = emptyMembership;
  progress: ProgressMap = new Map();
  /** The sorted keys of `progress`, which is the order of broadcasts. */
  memberIds: readonly StoreId[] = [];
  /** The votes received in this replica's own election or pre-vote. */
  readonly votes = new Map<StoreId, boolean>();

  /** Ticks since the last leader contact or vote cast; on a leader, since the last quorum check. */
  electionElapsed = 0;
  heartbeatElapsed = 0;
  /** Ticks after which a follower starts an election. */
  electionTimeout = 0;
  /** The random part of the timeout, 0..electionTicks - 1. It is scaled with the timeout. */
  private electionJitter = 0;
  readonly adaptiveTimeout: AdaptiveTimeout;
  /** The number of consecutive terms that this replica has left without seeing a commit in them. */
  private failedTerms = 0;
  /** Ticks since the last message from this term's leader; null before the first. */
  leaderIdleTicks: number | null = null;

  /** Leader: the target of a leadership transfer. Proposals are dropped while it is set. */
  transferee: StoreId = NO_ONE;
  /** Leader: a `timeoutNow` was sent and may arrive at any time, so there is no lease (B43). */
  sentTimeoutNow = false;
  /** Leader: no further membership change until this index is applied. */
  pendingConfIndex = 0;
  /** Leader: payload bytes in the log and not yet applied. Never overestimated. */
  uncommittedBytes = 0;

  /**
   * Leader: the last heartbeat round used to confirm reads. Never reused, even across terms (B46).
   */
  readRound = 0;
  readonly pendingReads: PendingRead[] = [];
  /** Leader: highest round that each member has confirmed. */
  readonly readAcks = new Map<StoreId, number>();
  /** Leader: reads requested before the term's first commit (thesis 6.4, step 1). */
  readonly earlyReads: { readonly from: StoreId; readonly requestId: number }[] = [];
  readStates: ReadState[] = [];

  /** Messages that can be sent immediately. */
  outbox: RaftMessage[] = [];
  /** Votes and acknowledgements, which are sent once all preceding writes are durable. */
  afterAppend: RaftMessage[] = [];

  /** Built once: passed to the quorum functions on every acknowledgement. */
  readonly matchOf = (id: StoreId): number | undefined => this.progress.get(id)?.match;
  readonly voteOf = (id: StoreId): boolean | undefined => this.votes.get(id);
  readonly readAckOf = (id: StoreId): number | undefined => this.readAcks.get(id);

  constructor(config: RaftConfig) {
    checkConfig(config);
    this.config = config;
    this.id = config.id;
    this.adaptiveTimeout = new AdaptiveTimeout(
      config.electionTicks,
      config.electionTicksMax ?? config.electionTicks,
    );
    this.log = new RaftLog(config.log, config.maxCommittedSizePerReady);
    const { hardState, membership } = config.log.initialState();
    this.term = hardState.term;
    this.vote = hardState.vote;
    // The stored commit index may be stale, because it need not be synced.
    if (hardState.commit > this.log.committed) this.log.commitTo(hardState.commit);
    if (config.appliedIndex > 0) this.log.appliedTo(config.appliedIndex, 0);
    this.install(restoreConfiguration(membership, this.changeOptions()));
    this.becomeFollower(this.term, NO_ONE);
  }

  hardState(): HardState {
    return { term: this.term, vote: this.vote, commit: this.log.committed };
  }

  changeOptions(): ChangeOptions {
    return {
      lastIndex: this.log.lastIndex(),
      maxInflightMsgs: this.config.maxInflightMsgs,
      maxInflightBytes: this.config.maxInflightBytes,
    };
  }

  configuration(): Configuration {
    return { membership: this.membership, progress: this.progress };
  }

  install(configuration: Configuration): void {
    this.membership = configuration.membership;
    this.progress = configuration.progress;
    this.memberIds = memberIds(configuration.membership);
  }

  /** Returns whether this replica may campaign: it is a voter and is not installing a snapshot. */
  isPromotable(): boolean {
    const own = this.progress.get(this.id);
    if (own === undefined || own.isLearner || this.log.unstable.snapshot !== null) return false;
    return this.coversInherited(this.log.lastIndex(), this.log.lastTerm());
  }

  /** Returns whether a log with this last entry is at least as up to date as `config.inherited`. */
  coversInherited(index: number, term: number): boolean {
    const { inherited: last } = this.config;
    return !last || term > last.term || (term === last.term && index >= last.index);
  }

  /** Sends a message. Votes and acknowledgements wait until the state they promise is on disk. */
  send(message: RaftMessage): void {
    switch (message.kind) {
      case "appendResponse":
      case "voteResponse":
      case "preVoteResponse":
        this.afterAppend.push(message);
        return;
      default:
        assert(message.to !== this.id, "only acknowledgements go to oneself", message.kind);
        this.outbox.push(message);
    }
  }

  /** Tells the leader that this log matches its own up to `index`. */
  acknowledge(to: StoreId, index: LogIndex): void {
    this.send({
      kind: "appendResponse",
      from: this.id,
      to,
      term: this.term,
      index,
      reject: false,
      hintIndex: 0 as LogIndex,
      hintTerm: 0 as Term,
    });
  }

  becomeFollower(term: Term, leaderId: StoreId): void {
    this.reset(term);
    this.leaderId = leaderId;
    this.role = "follower";
    this.trace(`became follower at term ${term}`);
  }

  /** Clears the state of the previous role and moves to `term`. */
  reset(term: Term): void {
    assert(term >= this.term, "terms only grow", this.term, term);
    if (this.term !== term) {
      this.failedTerms = this.hasCommittedInTerm() ? 0 : this.failedTerms + 1;
      this.term = term;
      this.vote = NO_ONE;
      this.leaderIdleTicks = null;
    }
    this.leaderId = NO_ONE;
    this.electionElapsed = 0;
    this.heartbeatElapsed = 0;
    this.randomizeElectionTimeout();
    this.transferee = NO_ONE;
    this.sentTimeoutNow = false;
    this.votes.clear();
    const last = this.log.lastIndex();
    // The local log counts as matched. That is safe: a commit needs a later entry of the new term,
    // which is acknowledged only when all entries before it are durable.
    for (const [id, progress] of this.progress)
      progress.restart(last + 1, id === this.id ? last : 0);
    this.pendingConfIndex = 0;
    this.uncommittedBytes = 0;
    this.pendingReads.length = 0;
    this.readAcks.clear();
    this.earlyReads.length = 0;
  }

  /** Whether an entry of the current term is committed. Only then does a leader know all commits. */
  hasCommittedInTerm(): boolean {
    return (this.log.term(this.log.committed) ?? 0) === this.term;
  }

  /**
   * Returns whether it is time to campaign. A vote counts only once it is on disk, so if a sync takes
   * longer than the timeout, every election is overtaken by the next one. The timeout therefore doubles
   * with each failed term after the first, which may have been a split vote. Pre-votes start no term,
   * so an outage does not lengthen it.
   */
  isElectionDue(): boolean {
    if (this.electionElapsed < this.electionTimeout) return false;
    const factor = Math.min(2 ** (this.failedTerms - 1), this.config.electionBackoffMax ?? 1);
    return this.electionElapsed >= this.electionTimeout * factor || this.hasCommittedInTerm();
  }

  /** Randomizes the election timeout, so that votes rarely split (Raft paper 5.2). */
  randomizeElectionTimeout(): void {
    const { electionTicks, random } = this.config;
    this.electionJitter = random(electionTicks);
    this.scaleElectionTimeout();
  }

  /** Records a gap of `ticks` between two messages from the leader or from a follower. */
  observeGap(ticks: number): void {
    const before = this.adaptiveTimeout.timeout;
    this.adaptiveTimeout.observeGap(ticks);
    if (this.adaptiveTimeout.timeout !== before) this.scaleElectionTimeout();
  }

  private scaleElectionTimeout(): void {
    const { timeout } = this.adaptiveTimeout;
    const random = Math.floor((this.electionJitter * timeout) / this.config.electionTicks);
    this.electionTimeout = timeout + random;
  }

  ownProgress(): Progress | undefined {
    return this.progress.get(this.id);
  }

  trace(text: string): void {
    this.config.logger?.(`${this.id} ${text}`);
  }
}

function checkConfig(config: RaftConfig): void {
  const { id, electionTicks, heartbeatTicks, checkQuorum, readOnly } = config;
  assert(id > 0 && id < LOCAL_APPLY, "a replica's id", id);
  assert(heartbeatTicks > 0, "heartbeat ticks", heartbeatTicks);
  assert(electionTicks > heartbeatTicks, "election ticks > heartbeat ticks", electionTicks);
  assert(config.maxSizePerMsg >= 0, "bytes per append", config.maxSizePerMsg);
  assert(config.maxCommittedSizePerReady > 0, "bytes to apply", config.maxCommittedSizePerReady);
  assert(config.maxUncommittedSize > 0, "uncommitted bytes", config.maxUncommittedSize);
  assert(readOnly === "safe" || checkQuorum, "lease reads need checkQuorum", readOnly);
  // With an adaptive timeout, the others may elect a new leader before the old one notices that it
  // has lost its quorum, which would break its lease.
  const grows = config.electionTicksMax !== undefined && config.electionTicksMax > electionTicks;
  assert(readOnly === "safe" || !grows, "lease reads need timeouts that do not grow", readOnly);
  assert(constants.pendingReads > 0, "reads may wait", constants.pendingReads);
}
