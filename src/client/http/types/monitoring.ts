/** The records of the monitoring calls. */

import type { ClusterNode, RaftGroup } from "./cluster.ts";

/** The state of the tenant's queues and of the cluster, as the dashboard's first page shows it. */
export interface OverviewRecord {
  /** The id of the responding node. */
  readonly node: string;
  /** True if there are no problems. */
  readonly ok: boolean;
  /** The current problems, each with the recommended action. */
  readonly problems: readonly string[];
  /** The number of the tenant's queues, and of those that are paused. */
  readonly queues: number;
  readonly paused: number;
  /** The number of tasks in each state. */
  readonly ready: number;
  readonly delayed: number;
  readonly leased: number;
  readonly completed: number;
  readonly failed: number;
  /** Averages over the last few seconds. */
  readonly createdPerSecond: number;
  readonly settledPerSecond: number;
  readonly completedPerSecond: number;
  /** Failed attempts per second, including those that are retried. */
  readonly failedPerSecond: number;
  /** The queue with the oldest ready task, or null if no task is ready. */
  readonly oldest: { readonly queue: string; readonly ageMs: number } | null;
  /** Up to ten queues with the highest failure rates. */
  readonly failing: readonly { readonly queue: string; readonly failedPerMinute: number }[];
  /** Up to ten queues with ready tasks from which no worker has claimed for a minute. */
  readonly unserved: readonly {
    readonly queue: string;
    readonly ready: number;
    readonly ageMs: number;
  }[];
  /** The id of the node that leads shard 0, or "" if there is currently none. */
  readonly leader: string;
  readonly nodes: readonly ClusterNode[];
  /** One Raft group per shard, as reported by its leader. */
  readonly groups: readonly RaftGroup[];
  /** The disk usage of the nodes that responded. */
  readonly disks: readonly {
    readonly node: string;
    readonly freeBytes: number;
    readonly totalBytes: number;
  }[];
}

/** Counts and rates of the last hour. */
export interface HistoryRecord {
  /** The names of the values in each sample. */
  readonly columns: readonly string[];
  /** One sample per ten seconds, oldest first. */
  readonly samples: readonly (readonly number[])[];
}

/** A worker, and the tasks that it holds. */
export interface WorkerRecord {
  readonly workerId: string;
  /** The number of tasks that it holds. */
  readonly tasks: number;
  /** The queues from which it claims, or undefined if it claims from all. */
  readonly queues: readonly string[] | undefined;
  /** When a node last heard from it. Like the next three, undefined if no node knows it. */
  readonly lastSeenAt: string | undefined;
  /** The id of that node. */
  readonly node: string | undefined;
  /** The source IP address of its connection. */
  readonly address: string | undefined;
  /** Its User-Agent. */
  readonly client: string | undefined;
  /** Up to ten tasks that it has held longest. Times are in RFC 3339 format. */
  readonly oldest: readonly {
    readonly id: string;
    readonly queue: string;
    readonly since: string;
    readonly leaseUntil: string;
    readonly attempts: number;
  }[];
}

/** What the client's token or certificate stands for. */
export interface IdentityRecord {
  readonly tenant: string;
  /** The token's name in the server's log. */
  readonly subject: string;
  readonly roles: readonly ("producer" | "worker" | "admin" | "operator" | "monitor")[];
  /** The queues that it may use, or undefined if it may use all. */
  readonly queues: readonly string[] | undefined;
}
