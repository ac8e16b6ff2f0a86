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
export interface HealthFinding {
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
  readonly findings: readonly HealthFinding[];
}

export interface NodeOptions extends CallOptions {
  /**
   * The base URL of the node to query. It gets the token only if it is one of the client's endpoints
   * or a member of their cluster; otherwise the report omits the warnings that name queues. Defaults
   * to the node that responded last.
   */
  readonly endpoint?: string | undefined;
}

/** The state of a compaction that an operator requested. */
export interface Compaction {
  /** True until the compaction has finished in every store. */
  readonly isRunning: boolean;
  /** The current size of the stores on disk, in bytes. */
  readonly diskBytes: number;
}

export interface HttpCluster {
  /** Returns the Raft groups as seen by the responding node. */
  raftStatus(options?: CallOptions): Promise<RaftStatus>;
  clusterNodes(options?: CallOptions): Promise<ClusterNodes>;
  /**
   * Returns one node's health report, even if the node cannot serve.
   * @throws QuorumQError draining if the node is unreachable, or timeout
   */
  health(options?: NodeOptions): Promise<NodeHealth>;
  /**
   * Returns whether one node can serve and, if not, the reason.
   * @throws QuorumQError as for `health`
   */
  ready(
    options?: NodeOptions,
  ): Promise<{ readonly isReady: boolean; readonly reason: string | undefined }>;
  /**
   * Adds a running node that is waiting to join. The node is a learner until it has caught up, and
   * then becomes a voter. Idempotent. Like the other membership changes, the call may take 15 s
   * longer than its timeout, because the cluster waits that long for a node.
   * @throws QuorumQError invalid_argument, or overloaded if another membership change is in
   *   progress
   */
  addMember(member: NewMember, options?: CallOptions): Promise<Membership>;
  /**
   * Changes the address of a member that has moved, and is running at the new address. It works
   * without a leader if the member completes a majority. Idempotent.
   * @param change.raft - the host:port on which it now listens for other nodes
   * @throws QuorumQError not_found if it is not a member, or invalid_argument if it does not respond
   *   at that address
   */
  updateMember(
    id: string,
    change: { readonly raft: string },
    options?: CallOptions,
  ): Promise<Membership>;
  /**
   * Removes a node from the cluster.
   * @throws QuorumQError not_found if it is not a member, possibly because an earlier attempt
   *   removed it
   */
  removeMember(id: string, options?: CallOptions): Promise<Membership>;
  /**
   * Transfers leadership. The request is not retried, because writes pause during a transfer and a
   * second request without a target would move leadership again.
   * @param options.shard - defaults to all shards that the target does not lead
   * @param options.to - the id of the target node; defaults to any node
   * @throws QuorumQError invalid_argument if the target is unreachable, or timeout if it did not
   *   take over
   */
  transferLeader(
    options?: { readonly shard?: number; readonly to?: string } & CallOptions,
  ): Promise<Membership>;
  /**
   * Confirms that the clock is right after it was set back. Schedules run again at the future times
   * for which they created tasks while it was ahead, and the warning `clock_set_back` ends. Requires
   * the role operator.
   * @returns in `rescheduled`, the number of tasks of earlier releases whose `runAt` was corrected
   */
  repairClock(options?: CallOptions): Promise<{ readonly rescheduled: number }>;
  /**
   * Starts to rewrite the stores without their deleted data, and returns without waiting. Nodes
   * reclaim most space by themselves. In a Raft cluster the call affects only the responding node's
   * replicas, so use one client per node. Requires the role operator.
   */
  startCompaction(options?: CallOptions): Promise<Compaction>;
  /** Returns the progress of `startCompaction`. Requires the role operator. */
  compaction(options?: CallOptions): Promise<Compaction>;
}
