/**
 * The core commands and their results; registry.ts has the union of all commands. A command holds
 * only what the log stores, and `apply` decides its outcome. Bodies with many tasks stay encoded,
 * and `apply` reads them in place.
 */
import type { QueueError } from "../../common/base/errors.ts";
import type { BackoffPolicy } from "../../common/base/task/backoff-policies.ts";
import type { TaskAddress } from "../../common/base/task/id.ts";
import type { TaskBlock } from "./state/block.ts";

/**
 * The log numbers of the direct commands, which belong to no module. Append-only. Other commands
 * declare their numbers in their `CommandType` (module.ts).
 */
export const directKinds = { create: 1, claim: 2, settle: 3, expire: 4 } as const;

/** New tasks with the same queue, priority and rules. */
export interface NewTasks {
  readonly tenant: string;
  readonly queue: string;
  readonly priority: number;
  /** 1..256 */
  readonly count: number;
  /** The concatenated task records (state/task-record.ts). */
  readonly records: Buffer;
  /** The fields that the queue acts on (rules.ts), encoded as in common/base/task/metadata.ts. */
  readonly rules?: Buffer | null;
}

export interface CreateGroup extends NewTasks {
  /**
   * The key of their block (14 bytes), or for keyed tasks their ids (16 bytes each). With `ownerIds`, it
   * is empty unless `isRepeatable`, and the state machine derives the ids.
   */
  readonly key: Buffer;
  /** Whether a client chose the key, and may send the tasks again. */
  readonly isRepeatable: boolean;
  /**
   * If the rules name only a kind of owner: the id of each task's owner, which are all different. The
   * owners decide whether the tasks are created (`Owners.createTasks`).
   */
  readonly ownerIds?: readonly string[] | undefined;
}

/** What the owners of new tasks have decided, by the tasks' positions in their command. */
export interface OwnerDecisions {
  /** Numbers that the owners define; 0 for the other tasks. */
  readonly outcomes: Uint8Array;
  /** The id of the task that each outcome refers to. */
  readonly ids: Buffer;
}

/** Receives the outcomes of a group's tasks, from the position `first` on. See `CreateResult`. */
export interface CreateOutcomes {
  readonly codes: Uint8Array;
  runAt: Float64Array | null;
  decisions: OwnerDecisions | null;
  first: number;
}

/** Creates the tasks that one frame has for a shard. */
export interface CreateCommand {
  readonly kind: "create";
  readonly tenant: string;
  /** The number of tasks in all groups. */
  readonly count: number;
  readonly groups: readonly CreateGroup[];
}

/** Leases tasks to a worker. `apply` decides which ones. */
export interface ClaimCommand {
  readonly kind: "claim";
  readonly tenant: string;
  /** Queue names, or null for all queues of the tenant. */
  readonly queues: readonly string[] | null;
  readonly count: number;
  readonly bytesMax: number;
  readonly leaseMs: number;
  readonly workerId: string;
  /** The worker gave no lease length, so the task's or the queue's own length takes precedence. */
  readonly usesDefaultLease?: boolean;
  /**
   * The number of tasks that a prefetching worker can start at once, and thus the most that it gets
   * from limited queues. Absent = `count`.
   */
  readonly freeSlots?: number | undefined;
  /** Whether the claim ends at a suspect without taking it. */
  readonly leavesSuspects?: boolean | undefined;
  /**
   * Keys of the first named queue whose permits are due to other queues. They keep their places. An empty
   * list in a forwarded claim asks the leader to choose them.
   */
  readonly skippedKeys?: readonly string[] | undefined;
}

/** The operations of a settle item. Append-only: they are logged and stored. */
export const settleOps = {
  complete: 1,
  fail: 2,
  nack: 3,
  abandon: 4,
  /** Returns a task that no worker has started. Never backs off. */
  release: 5,
  heartbeat: 6,
  /** Delays a task without counting the attempt. */
  postpone: 7,
} as const;

/**
 * Ends or extends leases. The body is a list of groups, each with consecutive items that share an
 * operation, a block and a lease token.
 *
 * Group: op u8, key length u8, key, token varint, count varint, bytes varint, items.
 * Item: offset u8, then by operation:
 * - complete: result (length + 1 varint, 0 = none; bytes)
 * - fail: error sized, result as above
 * - nack, postpone: delay ms + 1 varint (0 = use the backoff policy, nack only), reason sized
 * - heartbeat: extension ms varint (0 = the claimed length)
 * - abandon, release: nothing
 */
export interface SettleCommand extends OptionalSettleColumns {
  readonly kind: "settle";
  readonly tenant: string;
  readonly workerId: string;
  /** The number of items in all groups. */
  readonly count: number;
  readonly groups: Buffer;
}

/** Each column has one value per item. A column that no item uses is absent, and is not logged. */
export interface OptionalSettleColumns {
  /** The actual cost; 0 = the cost that the task was created with. */
  readonly costs?: readonly number[] | undefined;
  /** The encoded exception of a fail or nack (state/task-exceptions.ts); empty = none. */
  readonly exceptions?: readonly Buffer[] | undefined;
  /** The encoded progress report of a heartbeat (common/base/task/progress.ts); empty = none. */
  readonly reports?: readonly Buffer[] | undefined;
}

export interface CancelCommand extends TaskAddress {
  readonly kind: "cancel";
  readonly tenant: string;
  /** Whether the task is canceled without its cleanup. */
  readonly force?: boolean | undefined;
}

/** Ends the leases, delays and retention periods that are due, for at most `limit` tasks. */
export interface ExpireCommand {
  readonly kind: "expire";
  readonly limit: number;
}

/** Selects those of the given tasks of a queue that match a filter. */
export interface SelectingCommand {
  readonly tenant: string;
  readonly queue: string;
  /** 16 bytes per id. */
  readonly ids: Buffer;
  /** A bit mask: bit s selects `taskState` value s. */
  readonly states: number;
  /** A `failureReason` value, which only failed tasks can match; 0 = any task. */
  readonly failureReason: number;
}

/** Reruns the selected tasks that finished within a time range. */
export interface RetryCommand extends SelectingCommand {
  readonly kind: "retry";
  /** Unix times in ms. Both bounds are inclusive. */
  readonly fromMs: number;
  readonly toMs: number;
}

/** The range of a retry that selects tasks regardless of when they finished. */
export const anyFinishTime = { fromMs: 0, toMs: 2 ** 48 - 1 } as const;

/** Removes the selected tasks. */
export interface PurgeCommand extends SelectingCommand {
  readonly kind: "purge";
}

export interface PauseCommand {
  readonly kind: "pause";
  readonly tenant: string;
  readonly queue: string;
  readonly paused: boolean;
  /** The length of the pause in ms; absent = until the queue is resumed. */
  readonly forMs?: number;
}

/** The replicated settings that `apply` depends on. A new leader logs its own if they differ. */
export interface Settings {
  readonly backoffPolicy: BackoffPolicy;
  readonly backoffBaseMs: number;
  readonly backoffMaxMs: number;
  readonly doneRetentionMs: number;
  readonly failedRetentionMs: number;
}

export interface ConfigureCommand {
  readonly kind: "configure";
  readonly settings: Settings;
}

/** Advances lease tokens by 2^24 log indexes, after the tail of the log may have been lost. */
export interface RaiseTokensCommand {
  readonly kind: "raiseTokens";
}

/** In all results, `code` and `codes` hold 0 or the number of an error code (common/base/errors.ts). */
export interface CreateResult {
  readonly kind: "created";
  /** By task; also `taskExists`. */
  readonly codes: Uint8Array;
  /** The creation time of the new tasks. */
  readonly createdAt: number;
  /** By task, why it was not admitted or its command failed. It then has no code. */
  readonly errors?: ReadonlyMap<number, QueueError>;
  /** By task, the time to which it is delayed, or 0 if it is ready; null if all are ready. */
  readonly runAt: Float64Array | null;
  /** Present if the command has a group with `ownerIds`. */
  readonly decisions?: OwnerDecisions | null;
}

/** The code of a task whose id was in use. The router finds out whether the request was a repeat. */
export const taskExists = 255;

export interface ClaimResult {
  readonly kind: "claimed";
  readonly grants: readonly ClaimedTasks[];
  /** If the claim took nothing because of `leavesSuspects`, the name of the suspect's queue. */
  readonly suspectQueue?: string;
  readonly count: number;
}

/** The tasks that one claim took from one block. */
export interface ClaimedTasks {
  readonly block: TaskBlock;
  readonly offsets: readonly number[];
  readonly attempts: readonly number[];
  readonly leaseToken: number;
  readonly leaseUntil: number;
  /** See `Grant.isSuspect`. */
  readonly isSuspect?: boolean;
}

export interface SettleResult {
  readonly kind: "settled";
  readonly codes: Uint8Array;
  /**
   * In ms. nack, postpone: the delay. heartbeat: the new lease end. complete, fail: the finish
   * time.
   */
  readonly times: Float64Array;
  /** For a nack, postpone or abandon, one of `settleEndings`. For a heartbeat, whether a cancel is pending. */
  readonly endings: Uint8Array;
}

/**
 * Why a worker that is notified keeps its lease.
 * - `update`: the task was only updated. It is to be released unless it has started.
 * - `cleanup`: the task was canceled, and the worker runs its cleanup.
 */
export type KeptLease = "update" | "cleanup";

export interface CancelResult {
  readonly kind: "canceled";
  readonly code: number;
  /** The token of the lease that the cancellation ended; 0 = none. */
  readonly leaseToken: number;
  readonly workerId: string;
  /** Set if the task is still unfinished: this command has begun its cleanup, or an earlier one has. */
  readonly cleanup?: "begun" | "continued" | undefined;
}

export interface ExpireResult {
  readonly kind: "expired";
  readonly count: number;
  readonly more: boolean;
}

export interface RetryCommandResult {
  readonly kind: "retried";
  readonly count: number;
  readonly skipped: readonly SkippedTask[];
}

/** An id of a retry whose task does not run again. */
export interface SkippedTask {
  /** The position of the id in the command. */
  readonly index: number;
  /** The task's `taskState`; `removed` if the queue has no such task. */
  readonly state: number;
  /** Whether the task was selected, but a guard rejected it (guard.ts). */
  readonly isRejected: boolean;
  /** The id of the task that holds its unique key, if it was rejected for that reason. */
  readonly heldBy?: string;
}

export interface ChangeCountResult {
  readonly kind: "changed";
  readonly count: number;
}

export interface PurgeResult {
  readonly kind: "purged";
  readonly count: number;
}

export interface PauseResult {
  readonly kind: "paused";
  readonly paused: boolean;
}
