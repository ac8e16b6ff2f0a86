/**
 * A replica's participation in its Raft group: the Raft node and its loop, ticks, linearizable
 * reads, membership changes and log retention for followers.
 *
 * A group in which nothing has happened for a few ticks is *quiescent*. Its leader then replaces
 * heartbeats by *keepalives* (peer-link.ts), and all replicas skip their other periodic work. Raft's
 * timers keep running, so a failure is detected as quickly as in a busy group. Nothing has to wake
 * the group for a proposal or a read, because the leader checks at its next tick whether it is idle.
 * Every two seconds, a *full tick* sends real heartbeats, which carry the clocks.
 */

import { type LogIndex, type StoreId, toLogIndex } from "../../../common/base/brand.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Logger, TimerHandle } from "../../../common/base/effects.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { isSingleMember, memberIds, reportedMembers } from "../../raft/conf-change.ts";
import type { RaftNode } from "../../raft/raft.ts";
import type { Entry, MemberChange, ProgressStatus, RaftNodeStatus } from "../../raft/types.ts";
import { StorageError } from "../../storage/kv.ts";
import { reachesTombstone, type Tombstone, withInherited } from "../../storage/replica-file.ts";
import type { AppliedPoint } from "../checkpoint.ts";
import type { ShardGroup, ShardOptions } from "../shard-port.ts";
import type { AppendWriter } from "./append-writer.ts";
import { DiskStallDetector, mostUpToDateVoter } from "./disk-stall.ts";
import type { LogStore } from "./log-store.ts";
import type { GroupMembers } from "./members.ts";
import { MembershipProposer } from "./membership.ts";
import type { KeepaliveReceiver } from "./peer-link.ts";
import { RaftLoop, type RaftLoopDeps } from "./raft-loop.ts";
import { ReadBarrier } from "./read-barrier.ts";
import type { ReplicaMessage } from "./replica-frames.ts";
import type { Ticker } from "./ticker.ts";

type LoopDeps = Omit<RaftLoopDeps, "keptFrom" | "persist" | "onReadState" | "onSnapshotNeeded">;

export interface ConsensusDeps extends LoopDeps {
  readonly log: LogStore;
  readonly writer: AppendWriter;
  readonly logger: Logger;
  readonly ticker: Ticker;
  readonly appliedIndex: () => number;
  /** Whether this replica is the leader and has applied an entry of its term. */
  readonly isServing: () => boolean;
  /** Whether this replica is serving, and no command is waiting or in flight. */
  readonly isIdle: () => boolean;
  /** Whether the last applied command has follow-ups that have not run yet. */
  readonly hasFollowUps: () => boolean;
  /** Starts sending a snapshot to a member. Returns false if it cannot. */
  readonly sendSnapshot: (to: StoreId) => boolean;
  readonly membersChanged: () => void;
  readonly monotonicMs: () => number;
  /** Called after each full tick. */
  readonly onTick: () => void;
  /** Stops the shard. */
  readonly fail: (error: StorageError) => void;
}

export class Consensus implements ShardGroup, KeepaliveReceiver {
  readonly raft: RaftNode;
  readonly loop: RaftLoop;
  readonly reads: ReadBarrier;
  readonly membership: MembershipProposer;
  isSendingSnapshot = false;
  private readonly deps: ConsensusDeps;
  private readonly options: ShardOptions;
  private tickTimer: TimerHandle | null = null;
  /** The consecutive ticks at which no leader was known. */
  private leaderlessTicks = 0;
  private stopped = false;
  /** Leader only: the consecutive ticks at which it was idle, with `idleIndex` as its last index. */
  private idleTicks = 0;
  private idleIndex = 0;
  /** Leader only: the other members, as of the first of those ticks. */
  private others: readonly StoreId[] = [];
  /** Follower only: whether it has accepted a keepalive since the last tick. */
  private isKeptAlive = false;
  /** Leader only: the time of the last contact with each member, monotonic ms. */
  private readonly lastContactMs = new Map<StoreId, number>();
  private readonly snapshots = new SnapshotRetention();
  private readonly lag = new FollowerLag(constants.commitStallMs);
  private readonly stall: DiskStallDetector;

  constructor(deps: ConsensusDeps, options: ShardOptions) {
    const { raft, log, timers } = deps;
    this.deps = deps;
    this.options = options;
    this.raft = raft;
    this.stall = new DiskStallDetector(Math.ceil(constants.commitStallMs / options.tickMs));
    this.reads = new ReadBarrier({
      timers,
      random: deps.random,
      requestReadIndex: (requestId) => {
        const accepted = raft.readIndex(requestId);
        this.loop.pump();
        return accepted;
      },
      appliedIndex: deps.appliedIndex,
      retryMs: options.tickMs * options.electionTicks,
      tries: constants.readIndexAttempts,
    });
    this.loop = new RaftLoop({
      ...deps,
      persist: (message) => deps.writer.persist(message),
      keptFrom: () => log.firstIndex(),
      onReadState: (read) => this.reads.onReadState(read),
      onSnapshotNeeded: (to) => {
        if (!deps.sendSnapshot(to)) raft.reportSnapshot(to, false);
      },
    });
    this.membership = new MembershipProposer({
      raft,
      members: () => log.members,
      isServing: deps.isServing,
      proposed: () => this.loop.pump(),
    });
  }

  /** Starts ticking. A single voter elects itself immediately. */
  start(): void {
    const { raft } = this;
    const { voters } = raft.membership;
    if (voters.length === 1 && voters[0] === raft.id) raft.campaign();
    const period = Math.ceil(constants.fullTickMs / this.options.tickMs);
    this.tickTimer = this.deps.ticker.subscribe((count) => {
      if (!this.tickQuiescent(count % period === 0)) this.tickFully();
    });
    this.loop.pump();
  }

  /** Whether this replica leads, and sends keepalives instead of heartbeats. */
  get isQuiescent(): boolean {
    return this.idleTicks > constants.quiescenceTicks;
  }

  /** Returns false, without ticking, if a full tick is needed. */
  private tickQuiescent(isFullTickDue: boolean): boolean {
    const { raft, deps, loop, isKeptAlive } = this;
    // Each object that is read costs a cache miss per group and tick, so most ticks skip the check.
    const isIdle =
      (this.isQuiescent && !loop.hasPumped) ||
      (raft.isIdleLeader() && raft.lastIndex === this.idleIndex && deps.isIdle());
    this.idleTicks = isIdle ? this.idleTicks + 1 : 0;
    loop.hasPumped = false;
    this.isKeptAlive = false;
    if (isFullTickDue) return false;
    if (this.isQuiescent && this.others.length === 0) return true;
    if (raft.role === "follower") {
      // The election timer has just been reset, so this tick has no output.
      if (isKeptAlive) raft.tick();
      return isKeptAlive;
    }
    if (!this.isQuiescent) return false;
    raft.tick(true);
    // It may have lost its quorum.
    if (raft.role === "leader") deps.link?.sendKeepalives(this.others);
    else this.loop.pump();
    return true;
  }

  private tickFully(): void {
    this.idleIndex = this.raft.lastIndex;
    if (this.idleTicks === 1) {
      this.others = memberIds(this.raft.membership).filter((id) => id !== this.raft.id);
    }
    this.trackFollowers();
    this.transferIfDiskStalled();
    this.transferIfRemoved();
    this.raft.tick();
    this.loop.pump();
    this.leaderlessTicks = this.raft.leaderId === 0 ? this.leaderlessTicks + 1 : 0;
    if (this.isDown) this.reads.failUnconfirmed();
    this.membership.confirm();
    this.deps.onTick();
  }

  /** Whether an election should have ended by now, so that reads no longer wait for it. */
  private get isDown(): boolean {
    const ticksMax = constants.leaderlessElections * this.options.electionTicks;
    return this.raft.leaderId === 0 && this.leaderlessTicks >= ticksMax;
  }

  private trackFollowers(): void {
    const { raft } = this;
    if (raft.role !== "leader") {
      this.lag.reset();
      this.lastContactMs.clear();
      this.snapshots.clear();
    }
    if (raft.role !== "leader" || isSingleMember(raft.membership)) return;
    const now = this.deps.monotonicMs();
    const { progress, commitIndex } = raft.status();
    this.snapshots.tick(progress);
    for (const { id, recentActive } of progress) {
      // A new leader gives every member a grace period.
      if (recentActive || !this.lastContactMs.has(id)) this.lastContactMs.set(id, now);
    }
    this.lag.tick(now, commitIndex, progress);
  }

  /** Transfers leadership if this leader's disk has stalled. */
  private transferIfDiskStalled(): void {
    const { raft, deps } = this;
    const oldest = raft.role === "leader" ? deps.writer.oldestIndex : null;
    const target = this.stall.tick(oldest, () => raft.status());
    if (target === null) return;
    deps.logger.warn("transferring leadership: a local disk write has stalled", {
      shard: this.options.shard,
      to: target,
    });
    this.transferLeadership(target);
  }

  /** The election timeout, ms, which also limits a leadership transfer. */
  get electionMs(): number {
    return this.options.tickMs * this.options.electionTicks;
  }

  /** Leader only: returns whether a member has been inactive for too long to take over. */
  isInactive(id: StoreId): boolean {
    const lastContactMs = this.lastContactMs.get(id) ?? Number.POSITIVE_INFINITY;
    if (this.deps.monotonicMs() - lastContactMs <= 2 * this.electionMs) return false;
    // This process may have been paused itself.
    return !this.raft.status().progress.some((member) => member.id === id && member.recentActive);
  }

  /**
   * Transfers leadership if this leader is no longer a voter, in which case it accepts no
   * proposals. It may have committed its own removal only after being elected.
   */
  private transferIfRemoved(): void {
    const { raft } = this;
    const { voters, votersOutgoing } = raft.membership;
    if (raft.role !== "leader" || [...voters, ...votersOutgoing].includes(raft.id)) return;
    const target = mostUpToDateVoter(raft.status());
    if (target === null) return;
    this.deps.logger.info("transferring leadership: this node is no longer a voter", {
      shard: this.options.shard,
      to: target,
    });
    this.transferLeadership(target);
  }

  /** Leader only: returns for how long a member has lagged by less than a second, ms. */
  steadyMs(id: StoreId): number {
    return this.lag.steadyMs(id, this.deps.monotonicMs());
  }

  // Events from other replicas

  receive(received: ReplicaMessage): void {
    if (this.stopped) return;
    if (!this.provesRollback(received)) this.loop.receive(received);
    else {
      const text = `shard ${this.options.shard}: this store is older than what it acknowledged, as after a start from an old copy of the data directory: --rejoin replaces it at the next start`;
      this.deps.fail(new StorageError("corrupt", text));
    }
  }

  /**
   * A heartbeat commits only entries that this store has acknowledged. If they are missing, so may its
   * votes be. A replica that was dropped earlier explains the gap (`handleHeartbeat`), but only until
   * this one's log has reached its position.
   */
  private provesRollback({ message }: ReplicaMessage): boolean {
    const { raft, options } = this;
    if (message.kind !== "heartbeat" || message.commit <= raft.lastIndex) return false;
    if (message.to !== raft.id || message.term < raft.term) return false;
    return reachesTombstone(this.lastEntry, options.tombstone ?? null);
  }

  acceptKeepalive(from: StoreId): boolean {
    this.isKeptAlive = !this.stopped && this.raft.acceptKeepalive(from);
    return this.isKeptAlive;
  }

  keepaliveAccepted(by: StoreId): void {
    this.raft.reportActive(by);
    const lastMs = this.lastContactMs.get(by);
    if (lastMs === undefined) return;
    const nowMs = this.deps.monotonicMs();
    this.lastContactMs.set(by, nowMs);
    // A member that was silent may lack entries.
    if (nowMs - lastMs > this.electionMs) this.wake();
  }

  wake(): void {
    this.idleTicks = 0;
  }

  /** @param reset - true if the peer's process exited, false if it timed out */
  peerDisconnected(storeId: StoreId, reset: boolean): void {
    if (!this.stopped) this.loop.peerDisconnected(storeId, reset);
  }

  /** Records that a snapshot of the last durable checkpoint is being sent to a member. */
  snapshotOffered(to: StoreId, bytes: number): void {
    this.snapshots.offered(to, bytes);
    this.isSendingSnapshot = true;
  }

  /** Reports the outcome of a snapshot transfer to Raft. */
  snapshotSent(to: StoreId, ok: boolean): void {
    if (this.stopped) return;
    this.isSendingSnapshot = false;
    if (!ok) this.snapshots.failed(to);
    this.raft.reportSnapshot(to, ok);
    this.loop.pump();
  }

  /**
   * Starts a leadership transfer if this replica leads. Raft aborts it after an election timeout.
   */
  transferLeadership(target: StoreId): void {
    this.raft.transferLeadership(target);
    this.loop.pump();
  }

  /** Applies a committed membership change. */
  changeMembership(entry: Entry): void {
    const members = this.membership.apply(entry);
    this.deps.log.setMembership(this.raft.membership, members);
    this.membership.applied(entry);
    this.deps.membersChanged();
    this.wake();
  }

  /** Resolves when a local read sees all acknowledged writes. @throws QueueError no_leader */
  readBarrier(): Promise<void> {
    if (this.isDown) {
      const error = new QueueError("no_leader", "no leader is known", { retryAfterSeconds: 1 });
      return Promise.reject(error);
    }
    // A command may be acknowledged before its follow-ups have run, but they belong to its effect.
    if (this.deps.hasFollowUps()) return this.reads.wait();
    const { voters, votersOutgoing } = this.raft.membership;
    const isSingleVoter = voters.length === 1 && votersOutgoing.length === 0;
    return isSingleVoter && this.deps.isServing() ? Promise.resolve() : this.reads.wait();
  }

  get selfId(): StoreId {
    return this.raft.id;
  }

  get term(): number {
    return this.raft.term;
  }

  get commitIndex(): number {
    return this.raft.commitIndex;
  }

  isChanging(): boolean {
    return this.membership.isBusy();
  }

  changeMembers(changes: readonly MemberChange[], addresses: GroupMembers): Promise<void> {
    return this.membership.propose(changes, addresses);
  }

  /** The known leader; 0 if there is none. */
  get leaderId(): StoreId {
    return this.raft.leaderId;
  }

  /** The members' addresses as of the applied index. */
  get members(): GroupMembers {
    return this.deps.log.members;
  }

  /** Returns the voters and learners to report to operators. */
  reportedMembers(): ReturnType<typeof reportedMembers> {
    return reportedMembers(this.membership.reported);
  }

  status(): RaftNodeStatus {
    return this.raft.status();
  }

  /** The log position of the last durable checkpoint. */
  get savedPoint(): AppliedPoint | null {
    return this.deps.log.snapshotMeta();
  }

  get lastEntry(): AppliedPoint {
    const index = this.deps.log.lastIndex();
    return { index, term: this.deps.log.term(index) };
  }

  /** The data of the last log entry that has commands, committed or not; null if the log has none. */
  get lastCommands(): Entry["data"] | null {
    const { log } = this.deps;
    for (let index: number = log.lastIndex(); index >= log.firstIndex(); index--) {
      const [entry] = log.entries(toLogIndex(index), toLogIndex(index + 1), 0);
      if (entry?.type === "normal" && entry.data.length > 0) return entry.data;
    }
    return null;
  }

  /** Returns what this replica has promised to its group. Call it after `stop`. */
  tombstone(): Tombstone {
    const { term, vote } = this.raft.status();
    return withInherited({ term, vote, last: this.lastEntry }, this.options.tombstone ?? null);
  }

  /** Returns whether the log contains this entry, which makes a snapshot at it redundant. */
  hasEntry({ index, term }: AppliedPoint): boolean {
    const { log } = this.deps;
    if (index <= this.raft.commitIndex) return true;
    return index <= log.lastIndex() && log.term(index as LogIndex) === term;
  }

  /** Returns the first index that may still have to be sent to another replica. */
  neededFrom(): number {
    const { raft } = this;
    if (isSingleMember(raft.membership)) return Number.POSITIVE_INFINITY;
    if (raft.role !== "leader") return this.loop.leaderFirstIndex;
    const since = this.deps.monotonicMs() - constants.logKeepMs;
    let from = Number.POSITIVE_INFINITY;
    for (const { id, match } of raft.status().progress) {
      const isRecent = (this.lastContactMs.get(id) ?? Number.POSITIVE_INFINITY) >= since;
      if (isRecent && id !== raft.id) from = Math.min(from, match + 1);
    }
    return from;
  }

  /** Returns how many bytes of log to retain for other replicas. */
  retainedBytes(defaultBytes: number): number {
    return this.snapshots.retainedBytes(defaultBytes);
  }

  stop(): void {
    this.stopped = true;
    this.tickTimer?.cancel();
    this.loop.stop();
    this.reads.stop();
    this.membership.failAll();
  }
}

/**
 * Tracks on the leader the followers that were sent a snapshot and are not replicating yet. The log
 * must retain what is written in the meantime, or under steady load they would need one snapshot
 * after another.
 */
export class SnapshotRetention {
  /** Snapshot size by member, bytes. */
  private readonly bytes = new Map<StoreId, number>();

  offered(to: StoreId, bytes: number): void {
    this.bytes.set(to, bytes);
  }

  failed(to: StoreId): void {
    this.bytes.delete(to);
  }

  /** Forgets the followers that replicate from the log again. */
  tick(progress: Pick<RaftNodeStatus, "progress">["progress"]): void {
    for (const { id, state } of progress) if (state === "replicate") this.bytes.delete(id);
  }

  clear(): void {
    this.bytes.clear();
  }

  /**
   * Returns how many bytes of log to retain. Beyond the snapshot's size, a new snapshot is cheaper.
   */
  retainedBytes(defaultBytes: number): number {
    return Math.max(defaultBytes, ...this.bytes.values());
  }
}

/**
 * Tracks on the leader which followers keep up. A follower that often lags, typically because of a
 * slow disk, would be a poor leader even if it is caught up right now.
 */
export class FollowerLag {
  private readonly lagMs: number;
  /** A sample of the commit index that is at most `lagMs` old. */
  private sample: { readonly atMs: number; readonly index: LogIndex } | null = null;
  /** When each member was last seen lagging. A new member counts as lagging. */
  private readonly behindMs = new Map<StoreId, number>();

  /** @param lagMs - a member lags if it lacks entries that were committed longer ago than this */
  constructor(lagMs: number) {
    this.lagMs = lagMs;
  }

  /** Call at every tick while this replica leads. */
  tick(nowMs: number, commit: LogIndex, progress: readonly ProgressStatus[]): void {
    const { sample } = this;
    const isDue = sample !== null && nowMs - sample.atMs >= this.lagMs;
    for (const { id, match } of progress) {
      const isBehind = isDue && match < sample.index;
      if (isBehind || !this.behindMs.has(id)) this.behindMs.set(id, nowMs);
    }
    if (isDue || sample === null) this.sample = { atMs: nowMs, index: commit };
  }

  /** Discards all samples when leadership is lost. */
  reset(): void {
    this.sample = null;
    this.behindMs.clear();
  }

  /** Returns for how long a member has kept up, ms. */
  steadyMs(id: StoreId, nowMs: number): number {
    return nowMs - (this.behindMs.get(id) ?? nowMs);
  }
}
