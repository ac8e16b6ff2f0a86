/** Answers of the HTTP API, as far as the pages use them. The reference has each field. */

export const taskStates = [
  "ready",
  "delayed",
  "leased",
  "completed",
  "failed",
  "dead",
  "canceled",
  "expired",
] as const;
export type TaskState = (typeof taskStates)[number];

export interface Identity {
  readonly tenantId: string;
  readonly subject: string;
  readonly roles: readonly string[];
  readonly eventTypes?: readonly string[];
}

export interface Queue {
  readonly command: string;
  readonly ready: number;
  readonly delayed: number;
  readonly leased: number;
  readonly dead: number;
  readonly paused: boolean;
  readonly closed: boolean;
  readonly oldestReadyAgeMs: number;
  readonly createdPerSecond: number;
  readonly settledPerSecond: number;
  readonly pausedUntil?: string;
  readonly restsUntil?: string;
  readonly restingKeys?: readonly string[];
}

export interface Unserved {
  readonly command: string;
  readonly ready: number;
  readonly ageMs: number;
}

export interface Failing {
  readonly command: string;
  readonly failedPerMinute: number;
}

/** The summary of the whole cluster. */
export interface Overview {
  readonly problems: readonly string[];
  readonly queues: number;
  readonly ready: number;
  readonly delayed: number;
  readonly leased: number;
  readonly dead: number;
  readonly createdPerSecond: number;
  readonly settledPerSecond: number;
  readonly oldest: { readonly command: string; readonly ageMs: number } | null;
  readonly failing: readonly Failing[];
  readonly unserved: readonly Unserved[];
  readonly nodes: readonly ClusterNode[];
  readonly groups: readonly RaftGroup[];
  /** Absent if the token lacks the role admin. */
  readonly disks?: readonly NodeDisk[];
}

export interface NodeDisk {
  readonly node: string;
  readonly freeBytes: number;
  readonly totalBytes: number;
}

export interface Attempt {
  readonly number: number;
  readonly workerId?: string;
  readonly startedAt?: string;
  readonly endedAt?: string;
  /** completed, failed, nacked, lease_expired or canceled; absent while it runs. */
  readonly outcome?: string;
  readonly error?: string;
}

export interface Task {
  readonly id: string;
  readonly command: string;
  readonly payload?: unknown;
  readonly payloadBase64?: string;
  /** In lists, instead of a long payload: its length. */
  readonly payloadBytes?: number;
  readonly priority: number;
  readonly state: TaskState;
  readonly attempts: number;
  readonly maxAttempts: number;
  readonly workerId?: string;
  readonly leaseUntil?: string;
  readonly runAt?: string;
  readonly waitsFor?: string;
  readonly error?: string;
  readonly createdAt: string;
  readonly updatedAt: string;
  readonly tags?: readonly string[];
  readonly key?: string;
  readonly webhook?: string;
  readonly traceParent?: string;
  readonly schedule?: string;
  readonly scheduledAt?: string;
  readonly workflow?: string;
  readonly step?: string;
  readonly progress?: number;
  readonly progressText?: string;
  readonly attemptList?: readonly Attempt[];
}

export interface TaskResult {
  readonly status: string;
  readonly result?: unknown;
  readonly resultBase64?: string;
  readonly error?: string;
  readonly completedAt: string;
}

export interface ClusterNode {
  readonly id: string;
  readonly is_leader: boolean;
  readonly address: string;
  readonly http: string;
  readonly reachable: boolean;
  readonly last_contact_ms: number;
  readonly version: string;
  readonly shards_led: readonly number[];
}

export interface RaftGroup {
  readonly shardIdx: number;
  readonly selfId: string;
  readonly isLeader: boolean;
  readonly leaderId: string;
  readonly term: number;
  readonly commitIndex: number;
  readonly appliedIndex: number;
  readonly lastIndex: number;
  readonly voters: readonly string[];
  readonly learners: readonly string[];
  readonly followers: readonly {
    readonly id: string;
    readonly matchIndex: number;
    readonly lastContactMs: number;
  }[];
}

export interface Finding {
  readonly kind: string;
  readonly about: string;
  readonly text: string;
}

export interface Schedule {
  readonly name: string;
  readonly command: string;
  readonly payload?: unknown;
  readonly cron?: string;
  readonly rrule?: string;
  readonly everySeconds?: number;
  readonly times?: readonly string[];
  readonly timeZone: string;
  readonly state: "active" | "waiting" | "paused" | "ended";
  readonly nextAt: string | null;
  readonly runsMade: number;
  readonly lastRuns: readonly {
    readonly taskId: string;
    readonly scheduledAt: string;
    readonly asked?: boolean;
  }[];
}

export interface WorkflowSummary {
  readonly key: string;
  readonly state: "active" | "completed" | "failed" | "canceled" | "expired";
  readonly createdAt: string;
  readonly endedAt?: string;
  readonly deadline?: string;
  readonly counts: { readonly tasks: number; readonly completed: number; readonly failed: number };
}

export interface WorkflowTask {
  readonly name: string;
  readonly taskId: string;
  readonly command: string;
  readonly state: TaskState | "waiting" | "removed";
  readonly after: readonly string[];
}

export interface Workflow extends WorkflowSummary {
  readonly tasks: readonly WorkflowTask[];
}

export interface Limit {
  readonly name: string;
  readonly concurrency?: number;
  readonly rate?: number;
  readonly periodSeconds?: number;
  readonly burst?: number;
  readonly keyConcurrency?: number;
  readonly keyRate?: number;
  readonly running: number;
  readonly used: number;
  readonly full: boolean;
  readonly queues: readonly string[];
  readonly keys: readonly {
    readonly key: string;
    readonly running: number;
    readonly full: boolean;
  }[];
}

export interface Election {
  readonly election: string;
  readonly holder?: string;
  readonly token?: string;
  readonly value?: string;
  readonly since?: string;
  readonly candidates: readonly { readonly candidate: string; readonly value: string }[];
  readonly notices: number;
  readonly deadNotices: number;
}
