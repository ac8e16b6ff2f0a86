/** Types of the HTTP client's calls for cluster membership and health. */

import type { HealthWarningKind } from "../../../base/health-warning.ts";
import type { CallOptions } from "./common.ts";

/** A shard's Raft group, as seen by the responding node. */
export interface RaftGroup {
  readonly shard: number;
  /** The id of the responding node. */
  readonly selfId: string;
  readonly isLeader: boolean;
  /** The leader's id, or "" if there is currently none. */
  readonly leaderId: string;
  readonly leaderHttp: string;
  readonly term: number;
  readonly commitIndex: number;
  readonly appliedIndex: number;
  readonly lastIndex: number;
  readonly voters: readonly string[];
  readonly learners: readonly string[];
  /**
   * The feature level at which the shard writes. It is raised automatically once all nodes run a
   * release that can read a newer one. 0 if the responding node does not report it.
   */
  readonly featureLevel: number;
  /** The nodes that block a newer feature level, each with the reason. */
  readonly heldBackBy: readonly string[];
  /** The replication progress of the followers. Empty unless the responding node is the leader. */
  readonly followers: readonly {
    readonly id: string;
    readonly matchIndex: number;
    readonly lastContactMs: number;
  }[];
}

export interface RaftStatus {
  /** Whether the node runs with `raft.enabled`. */
  readonly enabled: boolean;
  readonly groups: readonly RaftGroup[];
}

export interface ClusterNode {
  readonly id: string;
  /** Whether the node leads any shard. */
  readonly isLeader: boolean;
  /** The host:port for other nodes, or "". */
  readonly address: string;
  /** The base URL (`http`) and the host:port (`grpc`) for clients, or "". */
  readonly http: string;
  readonly grpc: string;
  readonly reachable: boolean;
  /** The time in ms since the responding node last had contact with this node. */
  readonly lastContactMs: number;
  /** The node's software version, or "" if unknown. */
  readonly version: string;
  /** The release of the node's time zone database, such as 2026f, or "" if unknown. */
  readonly timeZones: string;
  /** The newest feature level that the node can read, or 0 if unknown. */
  readonly featureLevel: number;
  readonly shardsLed: readonly number[];
}

export interface ClusterNodes {
  readonly nodes: readonly ClusterNode[];
  /** The id of the node that leads shard 0, or "" if there is currently none. */
  readonly leader: string;
  /** The cluster's unique id, or "" if the responding node does not report it. */
  readonly clusterId: string;
}

export interface Membership {
  readonly voters: readonly string[];
  readonly learners: readonly string[];
}

export interface NewMember {
  /** The node's id, as set in `raft.selfId`. */
  readonly id: string;
  /** The host:port on which it listens for other nodes. */
  readonly raft: string;
  /** The base URL (`http`) and the host:port (`grpc`) at which clients reach it. */
  readonly http?: string | undefined;
  readonly grpc?: string | undefined;
}

/** The number of voters per shard. With "all", every node holds every shard. */
export type ReplicasPerShard = 1 | 3 | 5 | "all";

export interface PlacedNode {
  readonly id: string;
  /** The node's failure domain, or "". */
  readonly zone: string;
  readonly state: "active" | "draining" | "removing";
  readonly isConnected: boolean;
  /** Whether it has been unreachable for `placement.repairSeconds`. */
  readonly isDead: boolean;
  readonly isDiskFull: boolean;
  /** The number of shards of which it has or is getting a replica, and of those that it leads. */
  readonly replicas: number;
  readonly leaders: number;
}

export interface ShardMove {
  readonly shard: number;
  /** The nodes that get a replica or a vote, and those that lose their replica. */
  readonly add: readonly string[];
  readonly remove: readonly string[];
}

/** The nodes of each shard, as seen by the responding node. */
export interface Placement {
  /** Increases with every change. 0 on a standalone node, and below feature level 11. */
  readonly version: number;
  readonly replicas: ReplicasPerShard;
  readonly paused: boolean;
  /** Whether no move is running or planned, and no node has yet to be emptied. */
  readonly isSettled: boolean;
  readonly nodes: readonly PlacedNode[];
  /** `leader` is "" if there is none. The lists are those after any move in progress. */
  readonly shards: readonly (Membership & { readonly shard: number; readonly leader: string })[];
  readonly moves: readonly ShardMove[];
  /** The moves that have yet to start, most urgent first, each with a reason such as `drain`. */
  readonly plan: readonly (ShardMove & { readonly reason: string })[];
  /** What keeps the cluster from the intended placement. Each text includes the next step. */
  readonly problems: readonly { readonly kind: string; readonly text: string }[];
}

export interface PlacementChange {
  readonly replicas?: ReplicasPerShard | undefined;
  /** The id of a node to empty. */
  readonly drain?: string | undefined;
  /** The id of a node to empty and then remove. Keep it running until it is no longer listed. */
  readonly remove?: string | undefined;
  /** The id of a node whose drain or unfinished removal is canceled. */
  readonly undrain?: string | undefined;
  /** While it is true, shards move only to add or remove a node. Moves in progress finish. */
  readonly paused?: boolean | undefined;
}

export interface PlannedChange extends Pick<PlacementChange, "replicas" | "drain" | "remove"> {
  /** The id (`add`) and the zone of a node to add. It need not be running. */
  readonly add?: string | undefined;
  readonly zone?: string | undefined;
}

export interface ShardHealth {
  readonly shard: number;
  readonly role: "follower" | "pre-candidate" | "candidate" | "leader";
  readonly term: number;
  readonly leaderId: string;
  readonly commit: number;
  readonly applied: number;
  /** The number of committed entries that the node has not applied yet. */
  readonly lag: number;
}

/** A health warning: a problem that does not stop the node from serving. */
export interface HealthWarningRecord {
  readonly kind: HealthWarningKind;
  /** The affected node, or `tenant/queue`. */
  readonly about: string;
  /** A message for the operator that includes the next step. */
  readonly text: string;
}

export interface NodeHealth {
  readonly isReady: boolean;
  readonly nodeId: string;
  readonly isLeader: boolean;
  readonly uptimeSeconds: number;
  readonly shards: readonly ShardHealth[];
  /** The health warnings. Those that name a queue require the role `monitor` or `operator`. */
  readonly warnings: readonly HealthWarningRecord[];
}

export interface BackupOptions extends CallOptions {
  /**
   * `"cluster"`, the default, includes all shards and fails if one is unavailable. `"node"` includes
   * only the shards that the responding node holds.
   */
  readonly scope?: "cluster" | "node" | undefined;
}

export interface NodeOptions extends CallOptions {
  /**
   * The base URL of the node to query. It gets the token only if it is one of the client's URLs
   * or a member of their cluster; otherwise the report omits the warnings that name queues. Defaults
   * to the node that responded last.
   */
  readonly url?: string | undefined;
}

/** The state of a compaction that an operator requested. */
export interface Compaction {
  /** True until the compaction has finished in every store. */
  readonly isRunning: boolean;
  /** The current size of the stores on disk, in bytes. */
  readonly diskBytes: number;
}
