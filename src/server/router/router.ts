/**
 * The interface between the edges and the queue. Edges only translate, and know nothing about
 * shards or Raft. Batches stay whole: one builder and one callback per frame, results as columns,
 * and no object or Promise per task.
 *
 * Ids are 16 bytes (common/base/task/id.ts). Times are leader time in ms since the epoch. Every call is
 * scoped to a tenant, to whom the tasks of other tenants do not exist. Each callback runs exactly
 * once, never synchronously, and must not throw.
 */

import type { NodeBudget } from "../../common/base/constants/budget.ts";
import type { QueueError } from "../../common/base/errors.ts";
import type { FairScheduler, WorkSlice } from "../../common/base/fair-scheduler.ts";
import type { RequestBudget } from "../../common/base/request-budget.ts";
import type { TaskException } from "../../common/base/task/exception.ts";
import type { Grant } from "../../common/base/task/grant.ts";
import type { ProgressReport } from "../../common/base/task/progress.ts";
import type { QueueSettings } from "../../common/base/task/queue-settings.ts";
import type { TaskState } from "../../common/base/task/state.ts";
import type { UniqueOutcome, UniqueRule } from "../../common/base/task/unique.ts";
import type { KeptLease } from "../../engine/queue/command.ts";
import type { RecordHeader } from "../../engine/queue/state/task-record.ts";
import type { ResultView, TaskRead } from "../../engine/shard/queries/task-reads.ts";
import type { ForwardPolicy } from "./shard-routes.ts";

export type { Grant, ResultView, TaskState };

/** A new task without its payload. The edge has validated its names and ranges. */
export interface TaskToCreate extends RecordHeader {
  readonly queue: string;
  /** From 0 to 9. */
  readonly priority: number;
  /**
   * The id that the client chose for the first task of this task's run, if the frame has several
   * runs. Consecutive tasks with the same object form one block.
   */
  readonly runId?: Uint8Array | null;
  /** From 1 to 256 bytes of UTF-8, or null. */
  readonly idempotencyKey: string | null;
  /** Makes the task unique. It then has neither an idempotency key nor `runAtMs`. */
  readonly unique?: UniqueRule | null;
}

/**
 * Collects the tasks of one frame or request. `add` copies the payload, so the caller may reuse its
 * buffers and the task object.
 */
export interface CreateBatch {
  readonly count: number;
  /** The number of blocks that the tasks form. Each takes memory until its result arrives. */
  readonly blocks: number;
  /**
   * Returns the batch for the next part of the same frame, once this one has its results. Its tasks
   * do not overtake those of an ordered key that were rejected in an earlier part.
   */
  nextPart(): CreateBatch;
  /** Adds a task whose payload is bytes[from..to). */
  add(task: TaskToCreate, bytes: Uint8Array, from: number, to: number): void;
  /** Adds an item that is already rejected, so that the results keep the order of the frame. */
  addRejected(error: QueueError): void;
  /**
   * Submits the batch. May be called once.
   * @param runId - the 16-byte id that the client chose for the first task, or null
   */
  send(runId: Uint8Array | null, done: (results: CreateResults) => void): void;
  /** Like `send`, but returns a slice function to call until it returns true. */
  sendInSlices(runId: Uint8Array | null, done: (results: CreateResults) => void): WorkSlice;
}

/** Results in the order of `add`. Every acknowledged task is committed and durable. */
export interface CreateResults {
  readonly count: number;
  /** For each task, 0 or the number of its error code (common/base/errors.ts). */
  readonly codes: Uint8Array;
  /** 16 bytes per task; zeros where the code is not 0. */
  readonly ids: Buffer;
  /** For each task, 1 if an identical request had already created it, or it held the unique key. */
  readonly duplicates: Uint8Array;
  /** The outcome of each unique task; absent if there is none. */
  readonly outcomes?: readonly (UniqueOutcome | undefined)[];
  /** Whether this node has applied all unique tasks itself, so that reading them needs no barrier. */
  readonly areAppliedHere?: boolean;
  /** For each task, its creation time and, in `runAtMs`, the end of its delay or 0. */
  readonly createdAtMs: Float64Array;
  readonly runAtMs: Float64Array;
  /** Returns the error of task `i`, or undefined if its code is 0. */
  error(i: number): QueueError | undefined;
}

export interface ClaimRequest {
  readonly tenant: string;
  /** The queues to claim from, validated by the edge. Null means all of the tenant's queues. */
  readonly queues: readonly string[] | null;
  /** From 1 to 1,000. */
  readonly count: number;
  /** The maximum size of the encoded response. The first task is always granted. */
  readonly bytesMax: number;
  /** From 1,000 to 86,400,000. */
  readonly leaseMs: number;
  /** From 1 to 128 characters. */
  readonly workerId: string;
  /**
   * True if the worker requested no lease duration. `leaseMs` is then the server's default, which a
   * task's or queue's own setting overrides.
   */
  readonly usesDefaultLease?: boolean;
  /**
   * For a worker that prefetches, the number of tasks that it can start at once, from 0 to `count`.
   * It gets no more tasks of limited queues. With 0, the claim ends empty instead of waiting while
   * such tasks are available, because only the worker knows when a slot becomes free.
   */
  readonly freeSlots?: number | undefined;
  /** Whether the claim takes no suspect (engine/queue/suspects.ts). It ends as `suspect` instead. */
  readonly leavesSuspects?: boolean;
  /** The only shard to claim from. Requires `waitMs` 0. */
  readonly shard?: number;
  /** How long to wait for work. Infinity waits until work arrives or the claim is canceled. */
  readonly waitMs: number;
}

/** Where a suspect is the next task. */
export interface SuspectLocation {
  readonly shard: number;
  readonly queue: string;
}

export type ClaimOutcome =
  | {
      readonly kind: "granted";
      readonly grants: readonly Grant[];
      readonly count: number;
      /** For a claim with `freeSlots`, whether further tasks of limited queues are available. */
      readonly needsSlots?: boolean;
    }
  | { readonly kind: "empty" }
  | { readonly kind: "suspect"; readonly location: SuspectLocation }
  | { readonly kind: "failed"; readonly error: QueueError };

export interface ClaimHandle {
  /**
   * Cancels the claim: `done` is not called afterwards. Tasks granted in the meantime are released
   * immediately, without backoff.
   */
  cancel(): void;
}

/** Collects the settles of one frame or request, of any kinds. The results keep their order. */
export interface SettleBatch {
  readonly count: number;
  /**
   * @param id - the task id is copied from id[at..at+16)
   * @param leaseToken - if 0, the batch's worker id identifies the lease
   */
  complete(id: Uint8Array, at: number, leaseToken: number, result: Uint8Array | null): void;
  /** Sets the actual cost of the next item's task. 0 keeps the declared cost. */
  nextCost(cost: number): void;
  /** Attaches a progress report to the next heartbeat. */
  nextProgress(report: ProgressReport): void;
  /**
   * Attaches an exception to the next fail or nack. It is truncated to `exceptionBounds`, and dropped
   * during an upgrade or if the disk is nearly full.
   */
  nextException(exception: TaskException): void;
  /** @param error - the failure message in UTF-8 */
  fail(
    id: Uint8Array,
    at: number,
    leaseToken: number,
    error: Uint8Array,
    result: Uint8Array | null,
  ): void;
  /** @param delayMs - the time until the task is ready again; -1 applies the backoff policy */
  nack(id: Uint8Array, at: number, leaseToken: number, delayMs: number, reason: string): void;
  /**
   * Delays the task without using up an attempt.
   * @param delayMs - the time until the task is ready again, 0 or more
   */
  postpone(id: Uint8Array, at: number, leaseToken: number, delayMs: number, reason: string): void;
  abandon(id: Uint8Array, at: number, leaseToken: number): void;
  /** Returns a task that its worker never received or cannot process, without backoff. */
  release(id: Uint8Array, at: number, leaseToken: number): void;
  /** @param extendMs - the new lease duration from now; 0 repeats the duration of the claim */
  heartbeat(id: Uint8Array, at: number, leaseToken: number, extendMs: number): void;
  /** Adds an item that is already rejected, for example for a malformed id. */
  addRejected(error: QueueError): void;
  send(done: (results: SettleResults) => void): void;
}

export interface SettleResults {
  readonly count: number;
  readonly codes: Uint8Array;
  /**
   * For nack and postpone, the ms until the task is ready. For heartbeat, the new lease expiry. For
   * complete and fail, the finish time.
   */
  readonly times: Float64Array;
  /** For nack, postpone and abandon, one of `settleEndings`. For a heartbeat, whether a cancel is pending. */
  readonly endings: Uint8Array;
  error(i: number): QueueError | undefined;
}

/** The current state of a task. Absent strings are "", absent numbers 0. */
export type TaskView = Omit<TaskRead, "result"> & { readonly id: string };

export type ReadConsistency = "linearizable" | "stale" | "leader";

export interface ResultOptions {
  readonly waitMs: number;
  readonly consistency: ReadConsistency;
  readonly signal?: AbortSignal;
}

export interface TaskResultView {
  readonly task: TaskView;
  readonly result: ResultView | null;
}

export interface ReplicaHealth {
  readonly shard: number;
  readonly role: "follower" | "pre-candidate" | "candidate" | "leader";
  readonly term: number;
  readonly leaderId: string;
  readonly commit: number;
  readonly applied: number;
  /** The number of committed entries not yet applied on this node. */
  readonly lag: number;
}

export interface RouterHealth {
  readonly ready: boolean;
  /** Why the node is not ready, or "". */
  readonly reason: string;
  readonly isLeader: boolean;
  readonly shards: readonly ReplicaHealth[];
}

/** Reported when a leased task is canceled, so that its worker can be informed. */
export interface LeaseCancellation {
  readonly tenant: string;
  readonly taskId: string;
  readonly leaseToken: number;
  readonly workerId: string;
  /** Set if the lease continues. */
  readonly keptFor?: KeptLease;
}

export interface Router {
  readonly shardCount: number;
  /** Shares the event loop between tenants. */
  readonly scheduler: FairScheduler;
  /** The event-loop budget for the small requests of all clients. */
  readonly budget: RequestBudget;
  /** The bounds that this machine sets for connections and buffers. */
  readonly nodeBudget: NodeBudget;
  /** Returns whether new work is rejected because of memory pressure. */
  readonly isLowOnMemory: () => boolean;
  /**
   * Returns a queue's settings from the local replica, or null if it uses the server's defaults.
   * They may be briefly stale after a change.
   */
  queueSettings(tenant: string, queue: string): QueueSettings | null;
  /** @param queues - those of a restricted token, which limit the owners that tasks may join */
  createBatch(
    tenant: string,
    forwardPolicy?: ForwardPolicy,
    queues?: ReadonlySet<string> | null,
  ): CreateBatch;
  claim(request: ClaimRequest, done: (outcome: ClaimOutcome) => void): ClaimHandle;
  /**
   * Returns those of `queues` that are paused. For null, returns the tenant's paused queues that
   * have ready tasks.
   */
  pausedQueues(tenant: string, queues: readonly string[] | null): readonly string[];
  /** Returns false if the queue is paused or limited, so that no task may start from a buffer. */
  mayPrefetch(tenant: string, queue: string): boolean;
  /** @param queues - if given, tasks of other queues are rejected with `not_found` */
  settleBatch(
    tenant: string,
    workerId: string,
    forwardPolicy?: ForwardPolicy,
    queues?: ReadonlySet<string> | null,
  ): SettleBatch;
  /**
   * @param force - whether to skip or end the task's cleanup
   * @throws QueueError not_found, already_settled
   */
  cancel(tenant: string, id: Uint8Array, force?: boolean): Promise<TaskView>;
  /** Changes a task's payload or attributes. @throws QueueError not_found, payload_too_large */
  update(
    tenant: string,
    id: Uint8Array,
    update: { readonly payload: Buffer | null; readonly attributes: string | null },
  ): Promise<TaskView>;
  /** @throws QueueError not_found */
  task(tenant: string, id: Uint8Array, consistency: ReadConsistency): Promise<TaskView>;
  /**
   * Reads a task and its result, waiting up to `waitMs` for it to finish.
   * @returns a null result if the task has not finished
   * @throws QueueError not_found
   */
  result(tenant: string, id: Uint8Array, options: ResultOptions): Promise<TaskResultView>;
  health(): RouterHealth;
  /** Subscribes to cancellations of leased tasks, and returns a function that unsubscribes. */
  onCancel(listener: (event: LeaseCancellation) => void): () => void;
  /** Subscribes to changes of queue settings and pauses in local replicas, in the same way. */
  onSettings(listener: () => void): () => void;
  /** Stops accepting work: new creates, new claims and waiting claims fail with `draining`. */
  drain(): void;
}
