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
