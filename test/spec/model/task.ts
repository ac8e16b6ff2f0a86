/** A task and its options, in the terms of the reference. Times are ms since the sequence began. */

export type FailureReason = "out_of_attempts" | "permanent" | "crashed";

export const unfinishedStates = ["delayed", "waiting", "ready", "leased"] as const;
export const finalStates = ["completed", "failed", "canceled", "expired"] as const;

/** `deleted` is not a state of the API: the task no longer exists. */
export type State = (typeof unfinishedStates)[number] | (typeof finalStates)[number] | "deleted";

/** Why a task changes state. */
export type Cause =
  | "create"
  | "claim"
  | "complete"
  | "fail"
  | "nack"
  | "handBack"
  | "delayEnd"
  | "leaseExpiry"
  | "missedStart"
  | "retentionEnd"
  | "cancel"
  | "purge"
  | "retry"
  | "reschedule"
  | "predecessorRerun"
  | "predecessorsFinished"
  | "retryAccepted"
  /** The task would be ready, but is not the first of its key in an ordered queue. */
  | "hold"
  | "earlierTasksFinished"
  /** A running task begins to wait for its steps. */
  | "suspend"
  | "resume"
  /** A running task waits for the next attempt of a step that has just failed. */
  | "retryStep"
  /** The task is delivered for its cleanup, instead of being canceled or failing. */
  | "cleanup"
  | "cleanupAfterFailure"
  | "endCleanup";

/** What a task becomes after its cleanup (steps.md). */
export interface Ending {
  readonly state: "canceled" | "failed";
  readonly failureReason: FailureReason | undefined;
  /** Whether the cleanup has had a delivery of its own, so that the next failure is final. */
  canFail?: boolean;
  /** Whether the cleanup has had effects, so that a retry continues it. */
  isConfirmed?: boolean;
  /** Whether a retry has reopened a cleanup step, after which the task must not complete. */
  isFinal?: boolean;
  /** Whether only the task's workflow or parent has canceled it, and so may revive it. */
  isRevivable?: boolean | "unknown";
}

/** The settings that a task can override (queues.md). */
export interface TaskOptions {
  readonly maxAttempts?: number;
  readonly leaseSeconds?: number;
  readonly backoffPolicy?: string;
  readonly backoffSeconds?: number;
  readonly backoffMaxSeconds?: number;
  readonly doneRetentionSeconds?: number;
  readonly failedRetentionSeconds?: number;
  readonly startWithinSeconds?: number;
  readonly maxCrashes?: number;
}

export interface QueueSettings extends TaskOptions {
  readonly limits?: readonly string[];
  readonly keyWeights?: readonly string[];
  readonly breakerFailures?: number;
  readonly keyBreakerFailures?: number;
  readonly breakerSeconds?: number;
  readonly copyTo?: readonly string[];
  readonly priorities?: readonly number[];
  readonly deadLetterQueue?: string;
  readonly ordered?: boolean;
  readonly onFailure?: "block" | "skip";
  readonly singleShard?: boolean;
  readonly eventLogSize?: number;
  readonly maxCompleted?: number;
  readonly maxFailed?: number;
  readonly requeueExpiredLeases?: boolean;
}

/** The fields of a request that creates a task. */
export interface TaskFields extends TaskOptions {
  readonly queue: string;
  readonly payload: string;
  readonly priority?: number;
  readonly delaySeconds?: number;
  readonly fairnessKey?: string | undefined;
  readonly cost?: number;
  readonly tags?: readonly string[];
  readonly attributes?: Readonly<Record<string, unknown>> | undefined;
  readonly idempotencyKey?: string;
  /** The key of the task's workflow. */
  readonly workflowId?: string;
  readonly batchId?: string;
}

/** One delivery of a task to a worker. */
export interface Lease {
  readonly token: string;
  readonly startedAt: number;
  readonly ms: number;
  readonly worker: string;
  /** If a cancel or a purge ended the lease: until when its handler may still be running. */
  graceUntil?: number;
}

/** How a task came to exist. */
export type Origin =
  "client" | "unique" | "workflow" | "schedule" | "copy" | "deadLetter" | "child" | "batch";

export interface Task {
  /** The name by which requests refer to the task. */
  readonly name: string;
  readonly id: string;
  readonly shard: number;
  readonly queue: string;
  readonly origin: Origin;
  readonly fields: TaskFields;
  readonly createdAt: number;
  readonly scheduledAt: number | undefined;
  /** Follows the settings of its queue until its first delivery. */
  readonly maxAttempts: number;
  fixedMaxAttempts?: number;
  /** Its payload and attributes now. `fields` has those with which it was created. */
  contents: Pick<TaskFields, "payload" | "attributes">;
  priority: number;
  attempts: number;
  /** The number of its leases in a row that have expired. */
  crashes: number;
  /** Whether a worker has received the task since it was created or retried. */
  hasStarted: boolean;
  /** Whether its next or current execution continues a suspended one. */
  isResumed: boolean;
  /** Whether a newer unique task keeps its payload from running again. */
  isSuperseded?: boolean;
  /** Set from the beginning of its cleanup until a retry continues its work. */
  ending: Ending | null;
  /** Whether its handler has acted on its failure, so that only a retry from a step is allowed. */
  isDecided: boolean;
  /** Whether its parent has acted on its failure, or has dropped its step. */
  isAbandoned?: boolean;
  state: State;
  /** Null unless the task has failed. */
  failureReason: FailureReason | null;
  /** Why the task entered its state. */
  cause: Cause;
  /** When the task entered its state. */
  since: number;
  /** The `Model.step` in which the task entered its state, or its place in the queue. */
  step: number;
  /** When the delay, the wait or the lease ends; null in other states, and while it waits for other tasks. */
  due: number | null;
  /** What the worker reported with `COMPLETED`. */
  result: string | undefined;
  /** Oldest first. */
  readonly leases: Lease[];
}

export const isQueued = ({ state }: Task): boolean =>
  state === "delayed" || state === "waiting" || state === "ready";

/** Returns whether the task waits for other tasks of its workflow, or for its parent. */
export const isWaiting = ({ state, due, cause }: Task): boolean =>
  state === "delayed" && due === null && cause !== "hold";

export const isUnfinished = (task: Task): boolean => isQueued(task) || task.state === "leased";

export const isEnding = (task: Task): boolean => task.ending !== null && isUnfinished(task);

export const isFinished = (task: Task): boolean => !isUnfinished(task) && task.state !== "deleted";

export const toMs = (seconds = 0): number => Math.round(seconds * 1000);
