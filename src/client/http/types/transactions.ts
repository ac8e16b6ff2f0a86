/**
 * Types of the calls on single-shard queues: transactions, ordered lists, values and the event log.
 * They are the JSON bodies of the routes; see docs/features/transactions.md.
 */
import type { TaskException } from "../../../base/task/exception.ts";
import type { TaskState } from "./records.ts";

/** A JSON object. */
export type JsonObject = { readonly [name: string]: unknown };

/** Names a task of the queue by exactly one of its ids. */
export type TaskReference =
  | { readonly id: string; readonly externalId?: undefined }
  | { readonly externalId: string; readonly id?: undefined };

/** A task of a single-shard queue. It also has the other fields of a task. Times are RFC 3339. */
export interface QueueTask {
  readonly id: string;
  /** Absent if the task was not created by a transaction. */
  readonly externalId?: string;
  readonly state: TaskState;
  /** Absent in a list with `view=ids`, as are `attributes` and `result`. */
  readonly payload?: unknown;
  /** Added by the SDK: the payload's JSON exactly as it was sent. */
  readonly payloadText?: string;
  readonly attributes?: JsonObject;
  readonly priority: number;
  /** Absent if 0. */
  readonly rank?: number;
  readonly fairnessKey?: string;
  /** The claims since the task was created or retried, without those that were refunded. */
  readonly attempts: number;
  readonly maxAttempts: number;
  /** The leases that have expired since the task was created or retried. Absent if 0. */
  readonly expiredLeases?: number;
  /** The worker of the last claim, while the task is leased or finished. */
  readonly workerId?: string;
  readonly createdAt: string;
  /** When the task entered its state. */
  readonly updatedAt: string;
  /** When the task was last claimed. Absent after a retry. */
  readonly startedAt?: string;
  /** When a delayed task becomes ready. */
  readonly runAt?: string;
  readonly leaseUntil?: string;
  /** The result of a completed task. */
  readonly result?: unknown;
  /** The error of the last failed attempt. */
  readonly error?: string;
}

/** A named text that is stored with a queue. */
export interface QueueValue {
  /** 1 to 1,024 bytes. */
  readonly key: string;
  readonly value: string;
  /** Positive, and higher after every change. It is never reused, even after a deletion. */
  readonly revision: number;
  /** The time that remains until the value expires, in ms. Absent if it does not expire. */
  readonly ttlMs?: number;
}

/** The sections of a queue's index. `failed` has all tasks that finished without completing. */
export type QueueSection = "ready" | "delayed" | "leased" | "completed" | "failed";

/** The numbers of a queue's tasks. `ranked` counts the ready tasks whose rank is not 0. */
export type QueueCounts = { readonly [Name in QueueSection | "ranked"]: number };

/** A test of the state before a transaction. */
export type Condition =
  /** The task is in one of these states. `absent` means that there is no such task. */
  | (TaskReference & { readonly states: readonly (TaskState | "absent")[] })
  /** The value has this revision; 0 means that there is no such value. */
  | { readonly key: string; readonly revision: number }
  /** The value exists and has this text. */
  | { readonly key: string; readonly value: string }
  /** The queue has at most these numbers of tasks. */
  | { readonly atMost: Partial<QueueCounts> };

interface TaskChange {
  /** Stored as `data` in the event that the operation logs. Up to 64 KiB. */
  readonly eventData?: JsonObject;
}

/** When and where a task enters the queue. Without a time, it is ready at once. */
interface Placement {
  /** RFC 3339. Takes precedence over `delaySeconds`. A time that has passed means now. */
  readonly runAt?: string;
  readonly delaySeconds?: number;
  /** Whether a task that is ready at once goes before the others of its priority and rank. */
  readonly front?: boolean;
}

/** Proves that the caller holds a task's lease: by its token if given, else by the worker's id. */
interface Lease {
  readonly leaseToken?: string;
  readonly workerId?: string;
}

interface Retention {
  /**
   * Removes the queue's oldest tasks of the same section until at most this many remain. With 0, only
   * the task itself is removed, which frees its external id.
   */
  readonly keepCount?: number;
  /** The task's retention, in place of `doneRetentionSeconds`. */
  readonly retentionSeconds?: number;
}

type OnTask<Op extends string, Fields = unknown> = { readonly op: Op } & TaskReference &
  TaskChange &
  Fields;

/** Creates a task. Fails with `idempotency_conflict` if the queue has one with this external id. */
export interface CreateOperation extends TaskChange, Placement {
  readonly op: "create";
  /** 1 to 512 visible ASCII characters. */
  readonly externalId: string;
  readonly payload: unknown;
  readonly attributes?: JsonObject;
  readonly priority?: number;
  /** 0 to 2,097,151. Within a priority and key, smaller ranks are claimed first. Defaults to 0. */
  readonly rank?: number;
  readonly maxAttempts?: number;
  readonly fairnessKey?: string;
  /** Creates the task as finished, without an event or a webhook. It is for imports. */
  readonly finished?: {
    readonly state: "completed" | "failed";
    readonly result?: unknown;
    readonly error?: string;
  };
  /** The other options of `POST /tasks`, except idempotency keys, unique options and batches. */
  readonly [option: string]: unknown;
}

/**
 * A step of a transaction. One on a task fails with `not_found` if there is no such task, with
 * `lease_lost` if it needs a lease that the caller does not hold, and with `precondition_failed` if the
 * task's state does not allow it.
 */
export type TransactionOperation =
  | CreateOperation
  | OnTask<"complete", Lease & Retention & { readonly result?: unknown }>
  | OnTask<
      "fail",
      Lease & Retention & { readonly error: string; readonly exception?: TaskException }
    >
  /** Records a failed attempt and queues the task again, whatever its `maxAttempts`. */
  | OnTask<
      "nack",
      Lease & Placement & { readonly error: string; readonly exception?: TaskException }
    >
  /** Queues a leased task again, and refunds its attempt. */
  | OnTask<"release", Lease & Placement>
  /** Lets the lease end `leaseSeconds` from now, 0.001 to 86,400. Logs no event. */
  | OnTask<"extend", Lease & { readonly leaseSeconds: number }>
  /** Makes a ready or delayed task ready now, or at another time. */
  | OnTask<"reschedule", Placement>
  /** Changes the rank of a task in any state. A ready one moves to its new place. */
  | OnTask<"rank", { readonly rank: number; readonly front?: boolean }>
  /** Queues a finished task again. Its attempts, expired leases and result are reset. */
  | OnTask<"retry", Pick<Placement, "front">>
  /** Deletes a task in any state. */
  | OnTask<"remove">
  /**
   * Changes a task in any state. `attributes` is merged into the task's: each of its members replaces
   * the one with the same name, and null removes it. Logs an event only if it has `eventData`.
   */
  | OnTask<
      "update",
      {
        readonly payload?: unknown;
        readonly attributes?: JsonObject;
        readonly progress?: number;
        readonly progressText?: string;
      }
    >
  /** Appends to a task's log, and then keeps only its last `keep` lines. Returns their `count`. */
  | ({
      readonly op: "log";
      readonly lines?: readonly string[];
      readonly keep?: number;
    } & TaskReference)
  /** Stores a value of up to `limits.payloadBytes`. Returns its `revision`. */
  | {
      readonly op: "put";
      readonly key: string;
      readonly value: string;
      /** Without it, the value does not expire, unless `keepTtl` keeps an existing expiry. */
      readonly ttlSeconds?: number;
      readonly keepTtl?: boolean;
    }
  /** Deletes a value. Returns the `count` of deleted values, 0 or 1. */
  | { readonly op: "delete"; readonly key: string }
  /**
   * Adds to a value that is a decimal integer, and returns the sum as `count`. An absent value counts
   * as 0, and only then does `ttlSeconds` apply.
   */
  | {
      readonly op: "increment";
      readonly key: string;
      readonly by: number;
      readonly ttlSeconds?: number;
    }
  /** Appends an event with the operation `publish` to the log. Returns its `cursor`. */
  | { readonly op: "publish"; readonly data: JsonObject }
  /** Drops the oldest events until about `keep` remain; all if it is 0. Returns their `count`. */
  | { readonly op: "trimEvents"; readonly keep: number };

/** Operations that take effect together, in order, or not at all. */
export interface Transaction {
  readonly conditions?: readonly Condition[];
  /** Up to 1,000 in all transactions of a request. */
  readonly operations: readonly TransactionOperation[];
}

export interface OperationOutput {
  readonly count?: number;
  readonly revision?: number;
  readonly cursor?: string;
}

/** The outcome of a transaction: `{}`, perhaps with `outputs`, if it took effect. */
export interface TransactionResult {
  /** By operation. Present if any of them returns something. */
  readonly outputs?: readonly OperationOutput[];
  /** The error code if the transaction had no effect; `precondition_failed` for a condition. */
  readonly code?: string;
  readonly error?: string;
  readonly field?: string;
  /** The index of the condition or the operation that failed. */
  readonly condition?: number;
  readonly operation?: number;
  /** The state of the task that this condition or operation names. */
  readonly state?: TaskState | "absent";
}

/** Leases ready tasks of the queue, after the request's transactions. It does not wait. */
export interface QueueClaim {
  /** 1 to 1,000. */
  readonly count: number;
  /** 0.001 to 86,400. */
  readonly leaseSeconds: number;
  readonly workerId: string;
  readonly conditions?: readonly Condition[];
  /** Takes no more tasks than leave the queue with at most this many leased ones. */
  readonly maxLeased?: number;
  /**
   * A fixed window of starts. The claim takes at most `max` minus the value `key`, and increments
   * that value by what it took, with `ttlSeconds`.
   */
  readonly window?: { readonly key: string; readonly max: number; readonly ttlSeconds: number };
}

export interface QueueClaimResult {
  /** In the order of the queue. */
  readonly tasks: readonly QueueTask[];
  /** The token of all these leases. */
  readonly leaseToken?: string;
  /** The index of the condition that failed. */
  readonly condition?: number;
  /** If the window is used up after this claim, the time until it ends, in ms. */
  readonly retryAfterMs?: number;
  /** The error with which admission rejected the claim. The transactions have taken effect. */
  readonly code?: string;
  readonly error?: string;
}

/** `POST /queues/:queue/transactions` */
export interface TransactionRequest {
  /**
   * Makes the request safe to repeat. The server keeps the results of a session's last request for five
   * minutes, and returns them again for the same `sequence`. A lower one is rejected.
   */
  readonly session?: string;
  readonly sequence?: number;
  readonly transactions: readonly Transaction[];
  readonly claim?: QueueClaim;
}

export interface TransactionResponse {
  /** The shard's wall time when the request took effect, in ms since 1970. */
  readonly nowMs: number;
  readonly results: readonly TransactionResult[];
  readonly claim?: QueueClaimResult;
}

/** `POST /queues/:queue/read`: up to 1,000 tasks and values together. */
export interface QueueReadRequest {
  readonly tasks?: readonly TaskReference[];
  readonly keys?: readonly string[];
}

export interface QueueReadResponse {
  readonly nowMs: number;
  readonly counts: QueueCounts;
  readonly paused: boolean;
  /** In the order of the request; null if absent. It ends early once the tasks reach 4 MiB. */
  readonly tasks: readonly (QueueTask | null)[];
  readonly values: readonly (QueueValue | null)[];
}

/** Selects tasks for `GET /queues/:queue/tasks` and `GET /queues/:queue/tasks/count`. */
export interface SectionFilter {
  /**
   * Ready tasks are in the order of priority, rank and position, delayed ones in that of their due time,
   * and the others in the order in which they entered the section.
   */
  readonly section: QueueSection;
  /** For ready tasks, the range of ranks, both inclusive. */
  readonly minRank?: number;
  readonly maxRank?: number;
  /** For delayed tasks: only those that are due before this time. */
  readonly before?: string;
}

export interface SectionQuery extends SectionFilter {
  /** Defaults to `asc`. */
  readonly order?: "asc" | "desc";
  /** The number of tasks to skip, after the cursor if there is one. It costs time in proportion. */
  readonly offset?: number;
  /** 1 to 1,000. Defaults to 100. */
  readonly limit?: number;
  readonly cursor?: string;
  /** `ids` leaves out what is large. Defaults to `full`. */
  readonly view?: "ids" | "full";
}

export interface SectionPage {
  readonly tasks: readonly QueueTask[];
  /** Present if more may follow. It includes what remains of the offset. */
  readonly cursor?: string;
}

/** `GET /queues/:queue/values` */
export interface ValueQuery {
  /** Only keys that start with this. */
  readonly prefix?: string | undefined;
  /** 1 to 1,000. Defaults to 100. */
  readonly limit?: number | undefined;
  readonly cursor?: string | undefined;
}

/** Values in the order of their keys. A page may be short or empty even if more follow. */
export interface ValuePage {
  readonly values: readonly QueueValue[];
  readonly cursor?: string;
}

/** An entry of a queue's event log. */
export interface QueueLogEvent {
  /** Two decimal numbers with a dash. Cursors increase in the order of the log. */
  readonly cursor: string;
  readonly atMs: number;
  /**
   * What happened: an operation of docs/internals/transitions.md, such as `create`, `claim`, `complete`,
   * `fail`, `nack`, `handBack`, `delayEnd`, `leaseExpiry`, `reschedule`, `retry`, `cancel` or `purge`;
   * or `update` or `publish`. The end of a task's retention is not logged.
   */
  readonly operation: string;
  readonly taskId?: string;
  readonly externalId?: string;
  readonly from?: TaskState;
  /** Absent if the task was removed. */
  readonly to?: TaskState;
  /** For a task that became delayed, its due time in ms since 1970. */
  readonly runAtMs?: number;
  /** For a task that finished, its result or error. */
  readonly result?: unknown;
  readonly error?: string;
  readonly data?: JsonObject;
}

/** `GET /queues/:queue/events` */
export interface EventLogQuery {
  /** A cursor; `0` for the start of the log. Without it, the response has only the current cursor. */
  readonly after?: string | undefined;
  /** Only events with this operation. */
  readonly operation?: string | undefined;
  /** 1 to 1,000. Defaults to 1,000. */
  readonly limit?: number | undefined;
  /** How long to wait for an event, in whole seconds from 0 to 60. */
  readonly waitSeconds?: number | undefined;
}

export interface EventLogPage {
  readonly events: readonly QueueLogEvent[];
  /** The `after` of the next request. */
  readonly cursor: string;
  /** True if events after `after` were dropped before they were read. */
  readonly isTruncated?: boolean;
}

/** `GET /queues/:queue/claimable`: waits until a claim would get a task. */
export interface ClaimableQuery {
  /** In whole seconds from 0 to 60. Defaults to 0. */
  readonly waitSeconds?: number | undefined;
  /** See `QueueClaim.maxLeased`. */
  readonly maxLeased?: number | undefined;
  /** The tasks that the caller would claim, by which shared limits are divided. Defaults to 1. */
  readonly count?: number | undefined;
  /** Lists the caller as a connected worker with this id. */
  readonly workerId?: string | undefined;
}

export interface ClaimableResponse {
  readonly isClaimable: boolean;
}

/**
 * `POST /queues/:queue/declare`. Makes a queue a single-shard queue with these settings, unless it is
 * one already. Settings that the queue has are kept. The response is that of `GET /queues/:queue`.
 */
export interface QueueDeclaration {
  readonly eventLogSize?: number;
  readonly requeueExpiredLeases?: boolean;
  readonly doneRetentionSeconds?: number;
  readonly failedRetentionSeconds?: number;
}
