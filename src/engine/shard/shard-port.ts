/**
 * The interface of a shard to the router and the node: its methods, dependencies, options and
 * events. The rest of engine/shard/shard.ts is private to this folder.
 */

import type { ShardId, StoreId } from "../../common/base/brand.ts";
import type { Calendar } from "../../common/base/calendar.ts";
import type { ShardBudget } from "../../common/base/constants/budget.ts";
import type { TenantQuotas } from "../../common/base/constants/tenancy.ts";
import type { Effects } from "../../common/base/effects.ts";
import type { QueueError } from "../../common/base/errors.ts";
import type { TimeShares } from "../../common/base/fair-scheduler.ts";
import type { Grant } from "../../common/base/task/grant.ts";
import type { ClaimedTasks, KeptLease, Settings } from "../queue/command.ts";
import type { StoreReader } from "../queue/footprint.ts";
import type { Command, ModuleRegistry } from "../queue/registry.ts";
import type { Activities } from "../queue/state/activity.ts";
import type { State } from "../queue/state/state.ts";
import type { MemberChange, RaftNodeStatus, RaftRole } from "../raft/types.ts";
import type { FenceFile } from "../storage/fence-file.ts";
import type { GroupCommit } from "../storage/group-commit.ts";
import type { Kv } from "../storage/kv.ts";
import type { Tombstone } from "../storage/replica-file.ts";
import type { VoteFile } from "../storage/vote-file.ts";
import type { FeatureLevelSource } from "./feature-level-manager.ts";
import type { JobTicket } from "./job-scheduler.ts";
import type { PendingTasksOf } from "./pending-tasks.ts";
import type { ReadAhead } from "./prefetch.ts";
import type { CommandCallback, CreateDraft } from "./proposer.ts";
import type { ShardData, ShardReads } from "./queries/query.ts";
import type { QueueState, TenantQueues } from "./queries/queue-counts.ts";
import type { TaskRead } from "./queries/task-reads.ts";
import type { Durability } from "./replication/append-writer.ts";
import type { LogStart } from "./replication/log-store.ts";
import type { GroupMembers } from "./replication/members.ts";
import type { GroupLink } from "./replication/peer-link.ts";
import type { Ticker } from "./replication/ticker.ts";
import type { JoinerClocks } from "./wall-clocks.ts";

export type { QueueActivity } from "../queue/state/activity.ts";
export type { JobTicket } from "./job-scheduler.ts";
export type { PendingTasksOf } from "./pending-tasks.ts";

/** One replica of a shard. */
export interface Shard extends Pick<ShardData, "inSlices"> {
  readonly id: ShardId;
  readonly shardCount: number;
  /** Whether this replica is the leader and is serving requests. */
  readonly leads: boolean;
  /** Whether no submitted command is still in flight. */
  readonly isIdle: boolean;
  /** On a leader, the leader time at which its next job is due; Infinity if none is. */
  readonly nextJobMs: number;
  /** Returns the leader time, in ms since the epoch. */
  now(): number;
  /** Returns the shard's wall time, which follows the clocks of a majority of its voters. */
  wallMs(): number;
  stats(): ShardStats;
  /** One reason for each node that keeps the feature level below the newest. */
  readonly heldBackBy: readonly string[];

  /** Returns whether the tenant may submit another `bytes`. If not, respond with `overloaded`. */
  hasCapacity(tenant: string, bytes: number): boolean;
  /** Describes the maximum that makes `hasCapacity` false. */
  overloadReason(tenant: string, bytes: number): string;
  /** Returns the error if the command needs a higher feature level than the cluster's, or null. */
  upgradeError(command: Command): QueueError | null;
  /**
   * Submits a command. The callback runs when it has been applied or has failed.
   * @param bulkBytes - the approximate size of the command
   * @param isLast - appends the command to the entry being built; only valid during `beforeEntry`
   */
  submit(command: Command, bulkBytes: number, callback: CommandCallback, isLast?: boolean): void;
  /** Submits new tasks, to which the shard assigns ids. */
  create(draft: CreateDraft): void;
  /** Loads the claimed tasks for delivery, synchronously if their payloads are in memory. */
  grant(claimed: ClaimedTasks, workerId: string): Grant | Promise<Grant | null>;
  /** Stops the shard, and with it the node, because its store or state can no longer be trusted. */
  fail(error: unknown): void;

  /** The queues of a tenant, as of the last applied entry. */
  tenant(name: string): TenantQueues | undefined;
  /** All queues, as of the last applied entry. */
  queues(): Iterable<QueueState>;
  /** Calls back once this replica has applied the entry at `index`. */
  whenApplied(index: number, callback: () => void): void;
  /** Reads a task. Resolves with null if the tenant has no such task. */
  readTask(tenant: string, blockKey: string, offset: number): Promise<TaskRead | null>;
  /**
   * Returns the queue of a block as of the last applied entry, or null if the tenant has no such
   * block.
   */
  queueOf(tenant: string, blockKey: string): string | null;
  /** Returns whether a task has this version 8 id, as of the last applied entry. */
  hasKeyedTask(id: Uint8Array): boolean;
  /** Returns whether a task is leased under this token, as of the last applied entry. */
  isLeased(blockKey: string, offset: number, token: number): boolean;
  /** Returns whether a queue rejects new tasks, as of the last applied entry; "" = the whole tenant. */
  isClosed(tenant: string, queue: string): boolean;
  /**
   * Reads when the queue's oldest ready task became ready, in ms since the epoch; 0 if there is
   * none.
   */
  readOldestReady(queue: QueueState): Promise<number>;
  readonly store: StoreReader;
  /** The applied state, for metrics and admission. Use `reads` for everything else. */
  readonly state: State;
  readonly reads: ShardReads;
  readonly group: ShardGroup;
}

/** A shard's Raft group, as the local replica sees it. */
export interface ShardGroup {
  readonly selfId: StoreId;
  /** 0 while no leader is known. */
  readonly leaderId: StoreId;
  readonly term: number;
  readonly commitIndex: number;
  /** The members' addresses, as of the applied index. */
  readonly members: GroupMembers;
  /** The election timeout in ms, after which a leadership transfer is also abandoned. */
  readonly electionMs: number;
  /** Returns the voters and learners for display. A change appears once no restart can undo it. */
  reportedMembers(): { readonly voters: readonly StoreId[]; readonly learners: readonly StoreId[] };
  status(): RaftNodeStatus;
  /** Leader only. Returns whether a member has been silent too long to take over leadership. */
  isInactive(id: StoreId): boolean;
  /** Leader only. Returns how long a member has kept up with the commit index, in ms. */
  steadyMs(id: StoreId): number;
  /** Leader only. Transfers leadership to a voter, giving up after an election timeout. */
  transferLeadership(target: StoreId): void;
  /** Leader only. Returns whether a membership change is in progress. */
  isChanging(): boolean;
  /**
   * Leader only. Makes several changes at once, by joint consensus if necessary. Resolves once
   * they are durable on a quorum.
   * @param addresses - of the members that are added or updated
   * @throws QueueError no_leader, unknown_outcome, invalid_argument; overloaded if another change is
   *   in progress
   */
  changeMembers(changes: readonly MemberChange[], addresses: GroupMembers): Promise<void>;
  /** Leader only. Whether a snapshot is being sent to a member. */
  readonly isSendingSnapshot: boolean;
}

/** A grant, or a promise of one that resolves with null if the tasks were removed meanwhile. */
export type PendingGrant = Grant | Promise<Grant | null>;

/** The points at which a feature takes part in a shard's work outside the state machine. */
export interface ShardHooks {
  /** Adds data to a grant before it leaves the shard. Only called for tasks that have rules. */
  extendGrant?(shard: ShardData, claimed: ClaimedTasks, grant: PendingGrant): PendingGrant;
}

export interface ShardDeps extends Pick<Effects, "clock" | "timers" | "random" | "logger"> {
  readonly registry: ModuleRegistry;
  readonly kv: Kv;
  readonly commit: GroupCommit;
  readonly vote: VoteFile;
  readonly fence: FenceFile;
  /** The connection to the other replicas. Absent if there are none. */
  readonly link?: GroupLink | undefined;
  /**
   * Starts sending a snapshot to a member, and returns false if it cannot. The sender must call
   * `Consensus.snapshotSent` when it is done.
   */
  readonly sendSnapshot?: (to: StoreId) => boolean;
  /** Called after each membership change, before the listener. */
  readonly membersChanged?: (() => void) | undefined;
  /** The process's ticker, whose period is `ShardOptions.tickMs`. Defaults to one for this replica. */
  readonly ticker?: Ticker | undefined;
  /** Returns why the replica must neither serve nor read, or "". Polled at every full tick. */
  readonly suspension?: (() => string) | undefined;
  /** The nodes' feature levels. If absent, the level never changes. */
  readonly levels?: FeatureLevelSource;
  /** Records a feature level outside the store, before the store is written at that level. */
  readonly recordLevel?: ((level: number) => void) | undefined;
  /** If absent, no calendar-based leader job runs on this replica. */
  readonly calendar?: Calendar | undefined;
  readonly hooks?: readonly ShardHooks[] | undefined;
  /** Returns the latest queue time of this process's shards. */
  readonly latestQueueMs?: (() => number) | undefined;
  /** If absent, a sole voter follows its own clock. */
  readonly joinerClocks?: JoinerClocks | undefined;
  /**
   * Set by offline tools. Time continues from the last entry, whatever the wall clock says, and no
   * leader jobs run, so the state changes only by the tool's own commands.
   */
  readonly isOffline?: boolean | undefined;
  /** Called once, with the first error of the store or the state. The node must then exit. */
  readonly onFatal: (error: unknown) => void;
}

export interface ShardOptions {
  readonly shard: ShardId;
  readonly shardCount: number;
  readonly storeId: StoreId;
  /**
   * The initial state of an empty log. Defaults to a group of this replica alone. Without voters,
   * the replica waits to be added to a group.
   */
  readonly bootstrap?: LogStart;
  /** Of the previous replica of this shard with the same store id, if there was one. */
  readonly tombstone?: Tombstone | null;
  /** The replica exchanges frames only with those of the same incarnation of the shard. Default: 0. */
  readonly incarnation?: number;
  readonly settings: Settings;
  readonly durability: Durability;
  /** The length of a tick, which is the Raft heartbeat interval, in ms. */
  readonly tickMs: number;
  /** The minimum election timeout, in ticks. */
  readonly electionTicks: number;
  readonly readAhead?: ReadAhead;
  /** Limits each tenant's pending commands. Defaults to `defaultTenantQuotas`. */
  readonly tenants?: TenantQuotas;
  /** Defaults to that of `defaultBudget`. */
  readonly budget?: ShardBudget;
  /**
   * The bytes of log kept below the checkpoint for followers. Defaults to the budget's.
   */
  readonly logKeepBytes?: number;
  /**
   * For tests: whether the leader asks all jobs after every slice, and fails if one is due earlier
   * than it is scheduled.
   */
  readonly checksJobs?: boolean;
}

/**
 * The events that a shard reports to the node. Except for `beforeEntry` and `openTicket`, they are
 * delivered after each round of applying, never synchronously from a call to the shard.
 */
export interface ShardListener extends Partial<Pick<ShardData, "inSlices">> {
  /** Is charged for each command, and decides whose commands must wait. */
  readonly shares?: TimeShares;
  /**
   * Called before a log entry is built. A claim submitted now with `isLast` receives the tasks that
   * the same entry creates, which takes one commit instead of two.
   * @param pendingTasksOf - lists those tasks
   */
  beforeEntry?(shard: Shard, pendingTasksOf: PendingTasksOf): void;
  /** Starts the admission of a leader job's command. If absent, everything is admitted. */
  openTicket?(shard: Shard): JobTicket;
  /** Reports the queues that gained ready tasks, each once per round. */
  ready(shard: Shard, queues: Iterable<QueueState>): void;
  leaseCanceled(
    shard: Shard,
    id: Buffer,
    queue: QueueState,
    leaseToken: number,
    workerId: string,
    keptFor?: KeptLease,
  ): void;
  /** Reports the `TaskAddress.blockKey` of tasks that may have finished. Valid only during the call. */
  finished(blockKeys: Iterable<string>): void;
  /** Reports the topics that changed, each once per round (server/router/watches.ts). */
  changed?(shard: Shard, topics: ReadonlySet<string>): void;
  /** Reports that this replica started or stopped leading, or learned of another leader. */
  leadership(shard: Shard, leads: boolean): void;
  /** Reports a membership change. */
  members?(shard: Shard): void;
}

export interface ShardStats {
  readonly role: RaftRole;
  readonly term: number;
  readonly commit: number;
  readonly applied: number;
  readonly lastIndex: number;
  /** See common/base/feature-level.ts. */
  readonly featureLevel: number;
  readonly overlayOps: number;
  readonly overlayBytes: number;
  readonly blockBytes: number;
  readonly blocks: number;
  /** The activity of recently used queues, and the start of their oldest leases. */
  readonly activities: Pick<Activities, "all" | "oldestLeaseMs" | "silentSinceMs" | "pruneReports">;
}
