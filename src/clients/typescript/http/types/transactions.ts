/**
 * Types of the calls on single-shard queues: transactions, ordered lists, values and the event log.
 * They are the JSON bodies of the routes; see docs/features/transactions.md.
 */

import type { QueueCountsRecord } from "../../../../common/api/generated/types.ts";
import type { TaskException } from "../../../../common/base/task/exception.ts";
import type { TaskState } from "../../../../common/base/task/state.ts";

/** A JSON object. */
export type JsonObject = { readonly [name: string]: unknown };

/** Names a task of the queue by exactly one of its ids. */
export type TaskReference =
  | { readonly id: string; readonly externalId?: undefined }
  | { readonly externalId: string; readonly id?: undefined };

/** A test of the state before a transaction. */
export type Condition =
  /** The task is in one of these states. `absent` means that there is no such task. */
  | (TaskReference & { readonly states: readonly (TaskState | "absent")[] })
  /** The value has this revision; 0 means that there is no such value. */
  | { readonly key: string; readonly revision: number }
  /** The value exists and has this text. */
  | { readonly key: string; readonly value: string }
  /** The queue has at most these numbers of tasks. */
  | { readonly atMost: Partial<QueueCountsRecord> };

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
  /** 0 to 2,097,152. Within a priority and key, smaller ranks are claimed first. Defaults to 0. */
  readonly rank?: number;
  readonly maxAttempts?: number;
  readonly fairnessKey?: string;
  /** The `keepCount` that applies when any worker completes the task, unless its settle has one. */
  readonly keepCompleted?: number;
  /** The same when the task fails, is canceled or expires. */
  readonly keepFailed?: number;
  /**
   * A value that the task holds while it has this text. It is deleted when the task is removed
   * unfinished, and when the task finishes unless it expires.
   */
  readonly holds?: { readonly key: string; readonly value: string };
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
 * Stores a task that the server creates later. It has the fields of a `create`.
 * - `defer`: once the holder of its `holds.key` has finished. Deleting the value `next:<key>` drops it.
 * - `repeat`: whenever the task `<externalId>:<timing.atMs>` is claimed, canceled or removed, for the next
 *   time. `externalId` starts with `repeat:`, and is the key of `value`. Deleting that ends the repeat.
 */
export interface DeferOperation {
  readonly op: "defer" | "repeat";
  readonly externalId: string;
  readonly payload: unknown;
  readonly [option: string]: unknown;
}

/**
 * A step of a transaction. One on a task fails with `not_found` if there is no such task, with
 * `lease_lost` if it needs a lease that the caller does not hold, and with `precondition_failed` if the
 * task's state does not allow it.
 */
export type TransactionOperation =
  | CreateOperation
  | DeferOperation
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
  | { readonly op: "trimEvents"; readonly keep: number }
  /**
   * Lets the queue's `maxStarts`, if it has one, admit no start for this long; 0 ends that. `resetStarts`
   * also forgets the starts so far, and needs the role `admin`.
   */
  | { readonly op: "throttle"; readonly delaySeconds: number; readonly resetStarts?: boolean };

/** Operations that take effect together, in order, or not at all. */
export interface Transaction {
  readonly conditions?: readonly Condition[];
  /** Up to 1,000 in all transactions of a request. */
  readonly operations: readonly TransactionOperation[];
}

/** Leases ready tasks of the queue, after the request's transactions. It does not wait. */
export interface QueueClaim {
  /** 1 to 1,000. */
  readonly count: number;
  /** 0.001 to 86,400. */
  readonly leaseSeconds: number;
  readonly workerId: string;
  readonly conditions?: readonly Condition[];
  /**
   * A fixed window of starts. The claim takes at most `max` minus the value `key`, and increments
   * that value by what it took, with `ttlSeconds`.
   */
  readonly window?: { readonly key: string; readonly max: number; readonly ttlSeconds: number };
}
