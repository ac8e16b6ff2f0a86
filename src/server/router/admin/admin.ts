/**
 * The interface for listing and administering tasks, queues and the cluster. Every call spans all
 * shards, and all but the two cluster calls are scoped to a tenant.
 */

import type { Precondition } from "../../../common/base/settings-etag.ts";
import type { DeclaredSettings } from "../../../common/base/task/declared-settings.ts";
import type { QueueSettings } from "../../../common/base/task/queue-settings.ts";
import type { FailureReason } from "../../../common/base/task/state.ts";
import type { StoreCompaction } from "../../../engine/shard/queries/core-queries.ts";
import type { ErrorGroups } from "../../../engine/shard/queries/error-groups.ts";
import type { WorkerLease, WorkerLeasesArgs } from "../../../engine/shard/queries/leases.ts";
import type { SearchFilter } from "../../../engine/shard/queries/listing.ts";
import type { QueueOutcomes, QueueSuspension } from "../../../engine/shard/queries/queue-counts.ts";
import type { ReadConsistency, TaskState, TaskView } from "../router.ts";
import type { ShardClient } from "../shard-client.ts";
import type { MissingShards } from "../shard-survey.ts";

export interface ListQuery {
  readonly state: TaskState | null;
  readonly queue: string | null;
  /** The queues that the caller may see. Null or absent means all. */
  readonly allowed?: ReadonlySet<string> | null;
  /** If not null, only tasks with this tag match. */
  readonly tag: string | null;
  readonly more?: SearchFilter;
  /** Defaults to the oldest first. See engine/shard/queries/newest.ts. */
  readonly order?: "oldest" | "newest";
  /** From 1 to `constants.listPage`. */
  readonly limit: number;
  /** The `next` of the previous page, or null for the first page. */
  readonly after: Buffer | null;
  /** Defaults to `linearizable`. */
  readonly consistency?: ReadConsistency;
  /** If present, the result omits unavailable shards, and they are added to it. */
  readonly missing?: MissingShards | undefined;
}

export interface TaskViewPage {
  /** A page may be short or empty even if more pages follow. */
  readonly tasks: readonly TaskView[];
  /** The cursor of the next page, or null on the last page. */
  readonly next: Buffer | null;
  /** Only in a list of the newest tasks: false if a bounded scan may have missed some. */
  readonly isExact?: boolean;
}

export interface ErrorGroupQuery
  extends Pick<ListQuery, "queue" | "allowed" | "limit" | "consistency" | "missing"> {
  /** Null means failed. */
  readonly state: TaskState | null;
}

/** One queue, summed over all shards. */
export interface QueueView extends Omit<QueueOutcomes, "failures" | "successes"> {
  readonly queue: string;
  readonly ready: number;
  readonly delayed: number;
  readonly waiting: number;
  readonly leased: number;
  /** The failed tasks that make up codeQ's dead-letter queue. */
  readonly deadLetters: number;
  readonly paused: boolean;
  /** Whether the queue rejects new tasks. */
  readonly closed: boolean;
  /** 0 if no task is ready. */
  readonly oldestReadyAgeMs: number;
  readonly createdPerSecond: number;
  readonly settledPerSecond: number;
  /** The recent mean times from ready to claimed, and from claimed to the result. Absent without any. */
  readonly meanWaitingMs?: number;
  readonly meanDurationMs?: number;
  /** Present if the queue has a timed pause or an open breaker. */
  readonly suspension?: QueueSuspension;
  /** The shards that the counts lack. Whoever has accepted a partial result sets it. */
  readonly missingShards?: number[];
}

export interface QueuePageQuery
  extends Pick<ListQuery, "limit" | "consistency" | "allowed" | "missing"> {
  /** The `next` of the previous page, or "" for the first page. */
  readonly after: string;
}

export interface QueueViewPage {
  /** Ordered by name. */
  readonly queues: readonly QueueView[];
  /** The `after` of the next page, or null on the last page. */
  readonly next: string | null;
}

/** The tasks that an action applies to. */
export interface TaskSelection {
  /** Task ids of 16 bytes each, or null for the whole queue. */
  readonly ids: readonly Buffer[] | null;
  /** Null means every state. */
  readonly states: readonly TaskState[] | null;
  /** If present, only failed tasks with this reason are selected. */
  readonly failureReason?: FailureReason | undefined;
  readonly limit: number;
  /** Stops the action between two slices, for example when the caller disconnects. */
  readonly signal: AbortSignal;
}

export interface RetrySelection extends TaskSelection {
  /** The range of finish times, inclusive, in ms since the epoch. Absent bounds are open. */
  readonly fromMs?: number;
  readonly toMs?: number;
}

export interface RetryOutcome {
  readonly count: number;
  /** The number of selected tasks that a guard rejected (engine/queue/guard.ts). */
  readonly rejected: number;
  /** The tasks of `ids` that were not retried. The state is null if the queue has no such task. */
  readonly others: readonly {
    readonly id: Buffer;
    readonly state: TaskState | null;
    readonly rejected?: true;
    /** The id of the task that holds its unique key. */
    readonly heldBy?: string;
  }[];
}

export interface CleanupSelection {
  readonly beforeMs: number;
  readonly limit: number;
  readonly signal: AbortSignal;
  /** The queues that the caller may change. Null or absent means all. */
  readonly allowed?: ReadonlySet<string> | null;
}

export interface RaftGroupView {
  readonly shard: number;
  readonly isLeader: boolean;
  readonly selfId: string;
  /** The host:port of this node's peer listener, or "" if it has none. */
  readonly selfAddr: string;
  /** "" if unknown. */
  readonly leaderId: string;
  /** The host:port of the leader's peer listener, or "" if unknown. */
  readonly leaderAddr: string;
  readonly leaderHttp: string;
  readonly term: number;
  readonly commitIndex: number;
  readonly appliedIndex: number;
  readonly lastIndex: number;
  readonly voters: readonly string[];
  readonly learners: readonly string[];
  /** The shard's feature level, or 0 if unknown. */
  readonly featureLevel: number;
  /** One reason for each node that keeps the feature level below this node's newest. */
  readonly heldBackBy: readonly string[];
  /** The followers' progress. Only the leader knows it. */
  readonly followers: readonly {
    readonly id: string;
    readonly matchIndex: number;
    readonly lastContactMs: number;
  }[];
}

export interface RaftStatusView {
  readonly enabled: boolean;
  readonly groups: readonly RaftGroupView[];
}

export interface ClusterNodeView {
  readonly id: string;
  readonly isLeader: boolean;
  /** The host:port of the peer listener, or "" if the node has none. */
  readonly address: string;
  readonly http: string;
  readonly grpc: string;
  readonly reachable: boolean;
  readonly lastContactMs: number;
  readonly version: string;
  /** The release of the node's time zone rules, or "" if unknown. */
  readonly timeZones: string;
  /** The newest feature level that the node can read, or 0 if unknown. */
  readonly featureLevel: number;
  readonly shardsLed: readonly number[];
}

export interface ClusterNodesView {
  readonly nodes: readonly ClusterNodeView[];
  /** The node that leads shard 0, or "" if unknown. */
  readonly leader: string;
}

/**
 * Methods reject with QueueError: no_leader, overloaded, insufficient_storage, unknown_outcome. The
 * consistency `leader` redirects if one other node leads all shards, and otherwise acts as
 * `linearizable`.
 */
export interface Admin {
  list(tenant: string, query: ListQuery): Promise<TaskViewPage>;
  /** Groups the newest tasks by their errors. The group that occurred last is first. */
  errorGroups(tenant: string, query: ErrorGroupQuery): Promise<ErrorGroups>;
  /** Returns the leases that a worker holds in all shards. */
  leasesOf(worker: WorkerLeasesArgs): Promise<readonly WorkerLease[]>;
  /** Runs another kind of scan as one of the tenant's lists, within `tenants.concurrentLists`. */
  runAsList<Result>(tenant: string, scan: () => Promise<Result>): Promise<Result>;
  queues(tenant: string, page: QueuePageQuery): Promise<QueueViewPage>;
  /** Returns a queue's counts, which are zero if it is unused. */
  queue(
    tenant: string,
    queue: string,
    consistency?: ReadConsistency,
    missing?: MissingShards,
  ): Promise<QueueView>;
  /** Makes finished tasks ready again, as if they were new. */
  retry(tenant: string, queue: string, selection: RetrySelection): Promise<RetryOutcome>;
  /** Removes tasks with their records, and returns their number. */
  purge(tenant: string, queue: string, selection: TaskSelection): Promise<number>;
  /**
   * Pauses or resumes a queue, and returns whether it is now paused.
   * @param forMs - the duration of the pause; 0 or absent means indefinite
   * @throws QueueError overloaded if the tenant's memory pool is full
   */
  pause(tenant: string, queue: string, paused: boolean, forMs?: number): Promise<boolean>;
  /**
   * Closes a queue to new tasks, or reopens it. Resolves once every shard has applied the change.
   * @param queue - null means all of the tenant's queues, including future ones
   * @throws QueueError overloaded if the tenant's memory pool is full
   */
  close(tenant: string, queue: string | null, closed: boolean): Promise<void>;
  /** Returns a queue's default task options. An empty object means the server's defaults. */
  queueSettings(tenant: string, queue: string): Promise<DeclaredSettings>;
  /**
   * Replaces all settings of a queue. Resolves once every shard has them.
   * @param precondition - compared with the `queueSettingsETag` of the current settings
   * @throws QueueError overloaded if the tenant's memory pool is full; precondition_failed
   */
  setQueue(
    tenant: string,
    queue: string,
    settings: DeclaredSettings,
    precondition?: Precondition,
  ): Promise<void>;
  /** Throws what `setQueue` would for these settings, and changes nothing. */
  checkQueue(tenant: string, queue: string, settings: DeclaredSettings): Promise<void>;
  /** Returns the names in a queue's `limits` that no limit has, sorted. */
  missingLimits(tenant: string, queue: string): Promise<readonly string[]>;
  /** Removes finished tasks whose retention ends before a given time, and returns their number. */
  cleanup(tenant: string, selection: CleanupSelection): Promise<number>;
  /**
   * Reports on the compaction of one store per shard: this node's replica, if it has one.
   * @param start - whether to start a compaction first
   */
  compaction(start: boolean): Promise<StoreCompaction>;
  raftStatus(): RaftStatusView;
  clusterNodes(): ClusterNodesView;
}

/** What a `QueueSettingsCheck` may read. */
export interface QueueFacts {
  readonly tenant: string;
  readonly shardCount: number;
  /** Returns the tenant's queues, as of a read barrier. */
  queues(): Promise<ReadonlyMap<string, { readonly settings: QueueSettings | null }> | undefined>;
  /**
   * Returns the number of the queue's tasks in all states and shards.
   * @throws QueueError no_leader if a shard that may have some is unavailable
   */
  countTasks(): Promise<number>;
  /**
   * Returns the first of the queue's keys that a failed task blocks.
   * @throws QueueError no_leader
   */
  blockedKeys(): Promise<readonly string[]>;
  /** Returns the shards that cannot be read now, in order. */
  unavailableShards(): Promise<readonly number[]>;
}

/**
 * A feature's rules for new settings of a queue, which depend on its tasks or on other queues.
 * @throws (rejects) QueueError invalid_argument, no_leader
 */
export type QueueSettingsCheck = (
  queue: string,
  next: QueueSettings,
  facts: QueueFacts,
) => Promise<void>;

/** A feature's reaction to new settings of a queue. It does not reject. */
export type QueueSettingsListener = (
  shards: ShardClient,
  tenant: string,
  settings: QueueSettings,
) => Promise<void>;
