/** The SDK's error class, and the errors that a handler throws to control how its task ends. */

import { type ErrorCode, errorCodes, type LeaderHint } from "../../common/base/errors.ts";
import { type Duration, durationRule, parseDuration } from "../../common/base/task/duration.ts";
import type { TaskException } from "../../common/base/task/exception.ts";
import type { FailureReason, TaskState } from "../../common/base/task/state.ts";
import { suggestionFor } from "./suggestions.ts";

/**
 * An error that `instanceof` recognizes across copies of this package. A monorepo can easily
 * contain two copies. With prototype checks, one would not recognize the other's `FailTask`, and a
 * permanently failed task would be retried.
 */
class SharedError extends Error {
  /** A symbol that identifies the class in all copies. */
  declare static readonly mark: symbol;

  static override readonly [Symbol.hasInstance] = isOneOf;
}

/** For each restored error, decides whether it takes a class as its own. */
const classTests = new WeakMap<object, (prototype: object, isInstance: boolean) => boolean>();

/** The errors that were restored from a step (steps/error-classes.ts). */
export const restoredClasses = {
  add: classTests.set.bind(classTests),
  /** Implements `value instanceof type`. */
  isInstance(type: object, value: unknown): boolean {
    const isInstance = Function.prototype[Symbol.hasInstance].call(type, value);
    const { prototype } = type as { readonly prototype?: object };
    return (prototype && classTests.get(value as object)?.(prototype, isInstance)) ?? isInstance;
  },
};

/** Implements `value instanceof this` by comparing marks along the prototype chain. */
function isOneOf(this: { readonly mark: symbol }, value: unknown): boolean {
  const isOurs = Object.hasOwn(this, "mark") && typeof value === "object" && value !== null;
  if (!isOurs) return restoredClasses.isInstance(this, value);
  let prototype: unknown = Object.getPrototypeOf(value);
  while (typeof prototype === "object" && prototype !== null) {
    if (markOf(prototype) === this.mark) return true;
    prototype = Object.getPrototypeOf(prototype);
  }
  return false;
}

function markOf(prototype: object): unknown {
  const { constructor: type } = prototype as { readonly constructor?: { readonly mark?: unknown } };
  return type?.mark;
}

/**
 * An error code of the server, or one of the SDK's own:
 *
 * - `closed`: the client or worker was closed.
 * - `canceled`: the task was canceled while its handler was running.
 * - `paused`: the queues that a worker is waiting on are paused.
 */
export type ClientErrorCode = ErrorCode | "closed" | "canceled" | "paused";

export interface QuorumQErrorDetail {
  readonly cause?: unknown;
  /** The leader's location, if the code is `not_leader`. */
  readonly leader?: LeaderHint | undefined;
  /** The invalid field of the request, if the server named one (HTTP only). */
  readonly field?: string | undefined;
  /** The request's id in the server log (HTTP only). */
  readonly requestId?: string | undefined;
}

/**
 * The error for every failure that the SDK reports. Match on `code`; messages may change.
 *
 * @example
 * try {
 *   await client.tasks.enqueue("mail", { to: "a@b.c" });
 * } catch (error) {
 *   if (error instanceof QuorumQError && error.code === "unknown_outcome") await retryWithKey();
 *   else throw error;
 * }
 */
export class QuorumQError extends SharedError {
  static override readonly mark = Symbol.for("quorumq.QuorumQError");
  override readonly name = "QuorumQError";
  readonly code: ClientErrorCode;
  readonly leader: LeaderHint | undefined;
  readonly field: string | undefined;
  readonly requestId: string | undefined;

  constructor(code: ClientErrorCode, text: string, detail: QuorumQErrorDetail = {}) {
    super(text, detail.cause === undefined ? undefined : { cause: detail.cause });
    this.code = code;
    this.leader = detail.leader;
    this.field = detail.field;
    this.requestId = detail.requestId;
  }
}

/** What `TaskFailedError` reads of a task's record. */
export interface FailedTask {
  readonly id: string;
  readonly queue: string;
  readonly state: TaskState;
  readonly failureReason?: FailureReason | undefined;
  readonly error?: string | undefined;
  readonly exception?: TaskException;
}

/** Thrown by `TaskHandle.result` if the task has finished without completing. */
export class TaskFailedError extends SharedError {
  static override readonly mark = Symbol.for("quorumq.TaskFailedError");
  override readonly name = "TaskFailedError";
  readonly taskId: string;
  readonly queue: string;
  readonly state: "failed" | "canceled" | "expired";
  /** Why the task is `failed`. Undefined in the other states. */
  readonly failureReason: FailureReason | undefined;
  /** The class, message, stack and causes of the last attempt's error, if the worker sent them. */
  readonly exception: TaskException | undefined;
  /** The result that the handler passed to `FailTask`, if any. */
  readonly result: unknown;

  constructor(task: FailedTask, result?: unknown) {
    const { id, queue, state, error, exception } = task;
    const outcome = state === "canceled" ? "was canceled" : state;
    super(`the task ${id} of the queue ${queue} ${outcome}${error ? `: ${error}` : ""}`);
    this.taskId = id;
    this.queue = queue;
    this.state = state as TaskFailedError["state"];
    this.failureReason = task.failureReason;
    this.exception = exception;
    this.result = result;
  }
}

const finalMark = Symbol.for("quorumq.finalFailure");

/** Marks an error that every attempt would get again, so that it fails the task like `FailTask`. */
export function markFinalFailure(error: unknown): void {
  if (error instanceof Error) Reflect.defineProperty(error, finalMark, { value: true });
}

export function isFinalFailure(thrown: unknown): boolean {
  return thrown instanceof Error && finalMark in thrown;
}

/** Returns whether the string is one of the server's error codes. */
export function isErrorCode(text: string): text is ErrorCode {
  return Object.hasOwn(errorCodes, text);
}

/** Converts a failed ack into an error. Codes unknown to this version become `internal`. */
export function errorOfAck(
  ack: { readonly code: string; readonly message: string } & Omit<QuorumQErrorDetail, "cause">,
): QuorumQError {
  const { message, leader, field, requestId } = ack;
  const code = isErrorCode(ack.code) ? ack.code : "internal";
  return new QuorumQError(code, message === "" ? code : message, { leader, field, requestId });
}

/**
 * Thrown by a handler to fail its task permanently, without a retry.
 *
 * @example throw new FailTask("no such account", { result: { account: 7 } });
 */
export class FailTask extends SharedError {
  static override readonly mark = Symbol.for("quorumq.FailTask");
  override readonly name = "FailTask";
  /** A JSON value or bytes to store with the failure, or undefined for none. */
  readonly result: unknown;

  constructor(
    reason: string,
    options: { readonly result?: unknown; readonly cause?: unknown } = {},
  ) {
    super(reason, errorOptionsOf(options, "result"));
    this.result = options.result;
  }
}

/**
 * Thrown by a handler to fail this attempt and choose the retry delay. If this was the last
 * attempt, the task fails. To defer a task without using an attempt, see
 * `PostponeTask`.
 *
 * @example throw new RetryTask("the page was cut off", { delaySeconds: 5 });
 */
export class RetryTask extends SharedError {
  static override readonly mark = Symbol.for("quorumq.RetryTask");
  override readonly name = "RetryTask";
  /** The delay in seconds, rounded up; 0 retries immediately. Defaults to the backoff policy. */
  readonly delaySeconds: number | undefined;

  constructor(
    reason: string,
    options: { readonly delaySeconds?: Duration; readonly cause?: unknown } = {},
  ) {
    super(reason, errorOptionsOf(options, "delaySeconds"));
    this.delaySeconds = delayOf(options);
  }
}

/**
 * Thrown by a handler to defer a task that cannot run yet. The attempt does not count.
 *
 * @example throw new PostponeTask("rate limit of the mail provider", { delaySeconds: 60 });
 */
export class PostponeTask extends SharedError {
  static override readonly mark = Symbol.for("quorumq.PostponeTask");
  override readonly name = "PostponeTask";
  /** The delay in seconds, rounded up and at least 1. */
  readonly delaySeconds: number;

  constructor(
    reason: string,
    options: { readonly delaySeconds: Duration; readonly cause?: unknown },
  ) {
    super(reason, errorOptionsOf(options, "delaySeconds"));
    this.delaySeconds = delayOf(options);
  }
}

/**
 * Checks the options of a handler's error, and returns those for `Error`. `checkOptions` cannot be
 * used here, because it depends on this file.
 */
function errorOptionsOf(options: { readonly cause?: unknown }, own: string) {
  if (typeof options !== "object" || options === null || Array.isArray(options)) {
    throw invalidArgument(`options: must be an object, such as { ${own}: … }`);
  }
  const known = [own, "cause"];
  for (const [name, value] of Object.entries(options)) {
    if (known.includes(name) || value === undefined || value === null) continue;
    throw invalidArgument(`${name}: unknown option${suggestionFor(name, known)}`);
  }
  return options.cause === undefined ? undefined : { cause: options.cause };
}

function delayOf<Delay extends Duration | undefined>(options: { readonly delaySeconds?: Delay }) {
  const { delaySeconds: delay } = options;
  const seconds = typeof delay === "string" ? parseDuration(delay) : (delay ?? undefined);
  if (seconds === null) throw invalidArgument(`delaySeconds: must be ${durationRule}`);
  return seconds as number | Extract<Delay, undefined>;
}

export function invalidArgument(message: string): QuorumQError {
  return new QuorumQError("invalid_argument", message);
}

/** Creates the error for `endpoints` that belong to more than one cluster. */
export function mixedClustersError(one: string | undefined, other: string | undefined) {
  const text = `endpoints: ${one} and ${other} belong to different clusters`;
  return invalidArgument(`${text}; pass them as "clusters"`);
}

export function clientClosed(): QuorumQError {
  return new QuorumQError("closed", "the client is closed");
}

export function producerClosed(): QuorumQError {
  return new QuorumQError("closed", "the producer is closed");
}
