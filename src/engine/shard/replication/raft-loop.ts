/**
 * Drives the Raft core of one shard: feeds it incoming messages and processes each `Ready`
 * (persist, send, apply, respond). The loop is the same for one voter and for several.
 */
import { assert } from "../../../common/base/assert.ts";
import { type StoreId, toLogIndex } from "../../../common/base/brand.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { Effects, TimerHandle } from "../../../common/base/effects.ts";
import { RaftNode } from "../../raft/raft.ts";
import {
  isLocalTarget,
  type NetworkMessage,
  type RaftMessage,
  type ReadState,
  type SoftState,
  type StorageAppendMessage,
  type StorageApplyMessage,
} from "../../raft/types.ts";
import type { LeaderClock } from "../leader-clock.ts";
import type { RecoveredShard } from "../recovery.ts";
import type { ShardDeps, ShardOptions } from "../shard-port.ts";
import type { WallClocks } from "../wall-clocks.ts";
import { CommitNotifier } from "./commit-notifier.ts";
import type { GroupLink } from "./peer-link.ts";
import type { ReplicaMessage } from "./replica-frames.ts";

export interface RaftLoopDeps extends Pick<Effects, "timers" | "random"> {
  readonly raft: RaftNode;
  /** Null on a standalone node. */
  readonly link: GroupLink | null;
  readonly clock: LeaderClock;
  readonly clocks: WallClocks;
  readonly monotonicMs: () => number;
  /** Returns the first index in this replica's log. Followers retain the same entries. */
  readonly keptFrom: () => number;
  readonly persist: (message: StorageAppendMessage) => void;
  readonly apply: (message: StorageApplyMessage) => void;
  readonly roleChanged: (soft: SoftState) => void;
  readonly onReadState: (read: ReadState) => void;
  /** Called when a follower needs a snapshot. */
  readonly onSnapshotNeeded: (to: StoreId) => void;
}

/** How often a follower campaigns early after the leader's process has exited. */
const earlyCampaigns = 3;
/** The maximum jitter before each early campaign, ms, since the other replicas campaign too. */
const campaignJitterMs = 50;

export class RaftLoop {
  /** The leader's first index. Followers retain the entries that it may still have to send. */
  leaderFirstIndex = Number.POSITIVE_INFINITY;
  /** Set by `pump`, which follows every proposal, read, message and completed write. */
  hasPumped = false;
  private readonly deps: RaftLoopDeps;
  private readonly notifier: CommitNotifier;
  private state: "idle" | "pumping" | "again" | "stopped" = "idle";
  private campaignTimer: TimerHandle | null = null;

  constructor(deps: RaftLoopDeps) {
    this.deps = deps;
    this.notifier = new CommitNotifier({ ...deps, send: (message) => this.send(message) });
  }

  /** Processes all pending work. Reentrant calls are deferred to the outer call. */
  pump(): void {
    this.hasPumped = true;
    if (this.state === "stopped") return;
    if (this.state !== "idle") {
      this.state = "again";
      return;
    }
    const { raft } = this.deps;
    do {
      this.state = "pumping";
      // Each Ready is processed completely before the next, so entries are applied in order.
      while (this.isRunning() && raft.hasReady()) this.processReady();
    } while ((this.state as string) === "again");
    if (this.isRunning()) this.state = "idle";
  }

  private isRunning(): boolean {
    return this.state !== "stopped";
  }

  private processReady(): void {
    const { deps } = this;
    const ready = deps.raft.ready();
    if (ready.softState) deps.roleChanged(ready.softState);
    for (const message of ready.messages) {
      if (!this.isRunning()) return;
      if (message.kind === "storageAppend") deps.persist(message);
      else if (message.kind === "storageApply") deps.apply(message);
      else if (message.kind === "snapshot") deps.onSnapshotNeeded(message.to);
      else this.notifier.send(message as NetworkMessage);
    }
    for (const read of ready.readStates) deps.onReadState(read);
  }

  private send(message: NetworkMessage): void {
    const { link, raft, clock, clocks } = this.deps;
    assert(link !== null, "a message to another replica", message.kind, message.to);
    const leaderMs = clock.isSet ? clock.now() : 0;
    const timeMs = hasLeaderTime(message) ? leaderMs : clocks.reading();
    const sent = link.send(message, timeMs, this.deps.keptFrom());
    if (!sent && message.kind === "append") raft.reportUnreachable(message.to);
  }

  /** Delivers a storage response to the local core, or sends it to the replica it acknowledges. */
  deliver(message: RaftMessage): void {
    const { raft } = this.deps;
    if (message.to === raft.id) raft.step(message);
    else if (!isLocalTarget(message.to)) this.send(message as NetworkMessage);
  }

  /** Handles a message from another replica. */
  receive({ message, timeMs, keptFrom }: ReplicaMessage): void {
    const { raft, clock, clocks } = this.deps;
    if (this.state === "stopped" || message.to !== raft.id) return;
    // Snapshots use the bulk channel and restart the shard, so this message is spurious.
    if (message.kind === "snapshot") return;
    const isFromLeader = hasLeaderTime(message);
    if (!isFromLeader) clocks.record(message.from, timeMs);
    raft.step(message);
    if (isFromLeader && raft.leaderId === message.from && raft.role === "follower") {
      if (timeMs > 0) clock.follow(timeMs, raft.term);
      this.leaderFirstIndex = keptFrom;
      this.campaignTimer?.cancel();
      this.campaignTimer = null;
    }
    this.pump();
  }

  /** @param reset - true if the peer's process exited, false if it timed out */
  peerDisconnected(storeId: StoreId, reset: boolean): void {
    const { raft } = this.deps;
    if (raft.role === "leader") raft.reportUnreachable(storeId);
    if (!reset || raft.role !== "follower" || raft.leaderId !== storeId) return;
    raft.forgetLeader();
    this.campaignSoon(earlyCampaigns);
    this.pump();
  }

  /**
   * A pre-vote is repeated, because the others may not have noticed the exit yet. An election is not:
   * with slow disks or links, the next campaign would end it before its votes have arrived.
   */
  private campaignSoon(triesLeft: number, term = this.deps.raft.term): void {
    const { raft, timers, random } = this.deps;
    const delay =
      (earlyCampaigns === triesLeft ? 0 : campaignJitterMs) + random.unit() * campaignJitterMs;
    this.campaignTimer?.cancel();
    this.campaignTimer = timers.after(delay, () => {
      this.campaignTimer = null;
      if (this.state === "stopped" || raft.leaderId !== 0 || raft.term !== term) return;
      raft.campaign();
      this.pump();
      if (triesLeft > 1) this.campaignSoon(triesLeft - 1, term);
    });
  }

  stop(): void {
    this.state = "stopped";
    this.notifier.stop();
    this.campaignTimer?.cancel();
  }
}

function hasLeaderTime({ kind }: NetworkMessage): boolean {
  return kind === "append" || kind === "heartbeat";
}

/** Creates the Raft core of one shard from its recovered log. */
export function createShardRaft(
  deps: ShardDeps,
  options: ShardOptions,
  recovered: RecoveredShard,
): RaftNode {
  return new RaftNode({
    id: options.storeId,
    log: recovered.log,
    appliedIndex: toLogIndex(recovered.applied.index),
    electionTicks: options.electionTicks,
    electionTicksMax: constants.electionGrowth * options.electionTicks,
    electionBackoffMax: constants.electionBackoff,
    heartbeatTicks: 1,
    inherited: options.tombstone?.last,
    random: (n) => Math.floor(deps.random.unit() * n),
    asyncStorageWrites: true,
    preVote: true,
    checkQuorum: true,
    maxSizePerMsg: constants.appendBytes,
    maxCommittedSizePerReady: constants.entryBytes,
    maxUncommittedSize: constants.uncommittedBytes,
    maxInflightMsgs: constants.inflightAppends,
    maxInflightBytes: Math.min(
      constants.proposerBytes,
      options.budget?.proposerBytes ?? Number.POSITIVE_INFINITY,
    ),
    readOnly: "safe",
    // Requests are routed to the leader above Raft, where their context is known.
    disableProposalForwarding: true,
    logger: (text) => deps.logger.debug(text, { shard: options.shard }),
  });
}
