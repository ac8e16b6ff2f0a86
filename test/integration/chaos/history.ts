/**
 * What the clients of a chaos run observed. All of them run in one process, and all times are ms on
 * its monotonic clock. A span starts before its request is sent and ends after the response has
 * arrived, so a slow machine only widens spans, and a wider span never causes a violation.
 *
 * A task is identified by its queue and its *name*, which is its payload. Unlike the id, the name is
 * known even if the create got no response. An edit changes the payload to `<name>#<version>`.
 */

export const queues = {
  /** Some of its tasks are delayed, and some are canceled. */
  plain: "plain",
  /** Used only through gRPC, whose claims never time out and so cannot hide a lost wake-up. */
  streamed: "streamed",
  limited: "limited",
  unique: "unique",
  workflow: "workflow",
  scheduled: "scheduled",
  ordered: "ordered",
  /** Has a webhook, and is copied to `copies`. */
  originals: "originals",
  copies: "copies",
  /** Its tasks are edited, retried and purged, and some fail. */
  revised: "revised",
  /** Its tasks have steps and one child each, and some are canceled. */
  sagas: "sagas",
  /** A child has the name of its parent. */
  children: "children",
  /** Its tasks belong to batches, and are named `<batch>.<number>`. */
  batched: "batched",
  /** Its tasks are named `<batch>.success` and `<batch>.finish`. */
  followUps: "followUps",
  /** Used only after the faults, by claims that wait while nothing else happens. */
  quiet: "quiet",
} as const;

export const limit = { concurrency: 3, keyConcurrency: 1, rate: 8, periodSeconds: 2 } as const;
export const leaseMs = 4_000;
/** Each runs once per second. */
export const schedules = ["tick", "tock"] as const;
/** The election, and the resources of the ownership group. */
export const locks = { election: "leader", resources: ["part-0", "part-1", "part-2"] } as const;

export interface Span {
  readonly startMs: number;
  readonly endMs: number;
}

/** `rejected` is a response that promises that the request had no effect. */
export type Outcome = "ok" | "rejected" | "unknown";

export interface Attempt extends Span {
  readonly outcome: Outcome;
  /** The error code, for reading the history. */
  readonly code?: string | undefined;
}

export interface TaskName {
  readonly queue: string;
  readonly name: string;
}

export interface NewTask extends TaskName {
  /** The task's key, or its unique key. */
  readonly key?: string;
  /** The names of the tasks in the same queue that must complete before this one starts. */
  readonly after?: readonly string[];
  readonly delayMs?: number;
}

/** One attempt to create a task. A unique task that finds its key held is `rejected`. */
export interface Create extends NewTask, Attempt {
  readonly id?: string | undefined;
  /** The `createdAt` of a new task, converted to the history's clock. */
  readonly stampMs?: number | undefined;
}

export interface Cancel extends TaskName, Attempt {}

/** A retry or purge that has changed no task is `rejected`. A task is retried at most once. */
export interface Change extends TaskName, Attempt {
  readonly action: "edit" | "retry" | "purge";
  /** What an edit sets, counted from 1. */
  readonly version?: number;
}

/**
 * A step's function has run, or the step has returned to the handler. The span starts with the
 * handler. The steps are `charge`, `ship`, and the cleanup `refund`.
 */
export interface StepEvent extends TaskName, Span {
  readonly kind: "ran" | "returned";
  readonly step: string;
  /** The step's result, which is the lease token under which its function ran. */
  readonly token: number;
}

/** A batch at the end of the run. */
export interface Batch {
  readonly id: string;
  readonly state: string;
  readonly total: number;
  /** When its first create request was sent. */
  readonly startMs: number;
}

export interface Settle extends Attempt {
  readonly action: "complete" | "fail" | "nack";
}

/** A claim that returned a task. On a stream, it starts when the worker does. */
export interface Delivery extends TaskName, Span {
  readonly id: string;
  readonly token: number;
  readonly version?: number | undefined;
  readonly settles: Settle[];
}

export interface EmptyClaim extends Span {
  readonly queue: string;
}

/** The time from the first to the last moment at which a client was seen to hold a lock. */
export interface Term {
  readonly lock: string;
  readonly token: number;
  readonly startMs: number;
  endMs: number;
}

export interface Restore {
  readonly backup: Span;
  /** An instant after the old cluster's last response, and before the new one's start. */
  readonly atMs: number;
}

export interface StoredTask extends TaskName {
  readonly id: string;
  readonly state: string;
  readonly version?: number | undefined;
}

/** An entry of the final list, and the response to reading its id. */
export interface ListedTask extends StoredTask {
  readonly read: StoredTask | null;
}

export interface History {
  /** The Unix time of the history's time 0, ms. */
  readonly originMs: number;
  /** When the last fault ended. */
  healedMs: number;
  /** For reading the history; the checker ignores them. */
  readonly faults: (Span & { readonly text: string })[];
  readonly restores: Restore[];
  readonly creates: Create[];
  readonly cancels: Cancel[];
  readonly changes: Change[];
  readonly steps: StepEvent[];
  batches: Batch[];
  readonly deliveries: Delivery[];
  readonly emptyClaims: EmptyClaim[];
  readonly terms: Term[];
  /** The calls that the receiver accepted. */
  readonly webhooks: { readonly id: string; readonly atMs: number }[];
  /** Null if the run did not get as far as listing the tasks. */
  listed: ListedTask[] | null;
  /** Crashes, missed deadlines, and errors that no fault explains. */
  readonly errors: string[];
}

export function emptyHistory(originMs: number): History {
  return {
    originMs,
    healedMs: Number.MAX_SAFE_INTEGER,
    faults: [],
    restores: [],
    creates: [],
    cancels: [],
    changes: [],
    steps: [],
    batches: [],
    deliveries: [],
    emptyClaims: [],
    terms: [],
    webhooks: [],
    listed: null,
    errors: [],
  };
}

/** The batch of a task in `batched` or `followUps`. */
export function batchOf({ name }: TaskName): string {
  return name.slice(0, name.indexOf("."));
}

/** The name of a schedule's task. @param unixMs - its scheduled time */
export function runName(schedule: string, unixMs: number): string {
  return `${schedule}@${unixMs}`;
}

/** The scheduled time in the name of a schedule's task, as Unix time in ms. */
export function runTime(name: string): number {
  return Number(name.split("@")[1]);
}
