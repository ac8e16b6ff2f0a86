/** The arguments of a handler, and how its return value or error becomes a settlement. */

import type { ReceivedTask } from "../../../common/api/protobuf/task-coder.ts";
import { constants } from "../../../common/base/constants/index.ts";
import type { DependencyResult } from "../../../common/base/task/dependency-results.ts";
import type { Duration } from "../../../common/base/task/duration.ts";
import type { TaskException } from "../../../common/base/task/exception.ts";
import { fieldValuesOf, type TaskFieldValues } from "../../../common/base/task/fields.ts";
import type { TaskState } from "../../../common/base/task/state.ts";
import { describeThrown, truncateText } from "../error-text.ts";
import { FailTask, isFinalFailure, PostponeTask, QuorumQError, RetryTask } from "../errors.ts";
import { isUint8Array, utf8Bytes, utf8Text } from "../host.ts";
import type { ClientLogger } from "../logger.ts";
import { encodePayload } from "../producer/create-input.ts";
import { parseValue, valueJson } from "../values/encoding.ts";
import { exceptionOf } from "./exception.ts";

/** A claimed task. */
export interface WorkerTask extends TaskFieldValues {
  readonly id: string;
  readonly queue: string;
  /** The payload's bytes exactly as enqueued; empty for a null payload. In the web build it is a Uint8Array. */
  readonly payload: Buffer;
  /**
   * Parses the payload as JSON, and restores the Dates, Maps and other values that JSON lacks.
   * @throws SyntaxError if the payload is not JSON
   */
  json(): unknown;
  readonly priority: number;
  /** The number of this attempt, starting at 1. */
  readonly attempt: number;
  readonly maxAttempts: number;
  readonly tenant: string;
  /** When the task was created, as Unix time in ms. */
  readonly createdAtMs: number;
  /** A number that increases with every claim of the task. It can serve as a fencing token. */
  readonly leaseToken: number;
  /** The outcomes of the task's predecessors in its workflow, by name. */
  readonly results: TaskOutcomes;
  /**
   * Reports the task's progress, which is shown when the task is read. Only the latest report is
   * sent, about once a second. A report may be lost if the connection breaks.
   * @param share - the completed fraction, 0..1
   * @param text - a description of the current step, up to 200 characters
   */
  progress(share: number, text?: string): void;
  /** Appends a line to the task's log, which keeps the last 1,000. It is sent like `progress`. */
  log(line: string): void;
}

/** Receives a handler's progress reports and log lines. */
export interface ProgressReporter {
  progress(share: number, text: string): void;
  log(line: string): void;
}

/** The outcome of a task that another task waited for. */
export interface TaskOutcome {
  /** The task's id. */
  readonly taskId: string | undefined;
  readonly state: TaskState;
  /** The result, or undefined if there is none or `omitted` is true. */
  readonly result: unknown;
  readonly error: string | undefined;
  /**
   * True if the result was omitted because all results together exceed 256 KiB. Fetch it with
   * `client.tasks.getResult(taskId)`. Also true if the task was purged: then `error` is `PURGED`, and
   * the result no longer exists.
   */
  readonly omitted: boolean;
}

export type TaskOutcomes = Readonly<Record<string, TaskOutcome>>;

export interface TaskContext {
  /**
   * Aborted when the handler should stop. The reason is a QuorumQError with the code `canceled`,
   * `lease_lost`, `timeout` (the time limit was exceeded) or `closed` (the worker is stopping and
   * the grace period has ended).
   */
  readonly abortSignal: AbortSignal;
  /**
   * Renews the lease now. The worker also does this automatically after every third of the lease.
   * @param extendSeconds - the new duration from now, 1..86,400; defaults to the full lease.
   *   Automatic renewals never shorten it.
   * @throws QuorumQError lease_lost, canceled, closed or permission_denied
   */
  heartbeat(extendSeconds?: Duration): Promise<void>;
  /**
   * Reports the task's actual cost against the rates of its limits, such as the tokens that a
   * language model used. It takes effect when the task finishes with a result.
   * @param cost - 1..1,000,000,000
   */
  setCost(cost: number): void;
  /**
   * Appends text to the task's output, which readers follow with `handle.output()` or a link. It is sent
   * after about 100 ms, and always before the result. Text that an earlier attempt has written is not
   * repeated, and is replaced if it differs.
   * @throws FailTask if the output exceeds 1 MiB
   */
  output(text: string): void;
  /** Returns the current time. With a test server it is the server's, which `advance` moves. */
  now(): globalThis.Date;
  /** The worker's logger, with `taskId`, `queue` and `attempt` added to each line. */
  readonly logger: ClientLogger;
  /**
   * The task's W3C Trace Context. To continue the trace, pass it on as options:
   * `client.tasks.enqueue(next, payload, context.trace)`.
   */
  readonly trace: Pick<TaskFieldValues, "traceParent" | "traceState">;
}

/**
 * Processes one task. The return value becomes the task's result: a Uint8Array unchanged, undefined
 * as no result, and anything else as JSON. A value that cannot be stored fails the task
 * permanently, because a retry would only repeat the work.
 *
 * Throw `FailTask` to fail the task permanently, `PostponeTask` to defer it without using an
 * attempt, or `RetryTask` to choose the retry delay. Any other error fails the attempt with its
 * message, and the task is retried under the backoff policy while attempts remain.
 */
export type TaskHandler = (task: WorkerTask, context: TaskContext) => unknown;

export type TaskSettlement =
  | { readonly kind: "complete"; readonly result: Uint8Array | null }
  | {
      readonly kind: "fail";
      readonly error: string;
      readonly result: Uint8Array | null;
      readonly exception?: TaskException;
    }
  | {
      readonly kind: "nack";
      readonly reason: string;
      /** 0 applies the backoff policy; -1 retries immediately. */
      readonly delaySeconds: number;
      /** If true, the attempt does not count. */
      readonly postpone: boolean;
      readonly exception?: TaskException;
    }
  | {
      readonly kind: "abandon";
      /**
       * Set if the task has been suspended, so this worker no longer holds it. The abandon
       * is still sent, and the server rejects it.
       */
      readonly hasLeft?: true;
    }
  /** Returns a task that the worker has prefetched by itself, as if it had not been claimed. */
  | { readonly kind: "release" }
  /** The request that suspends the task for its steps is in progress. */
  | { readonly kind: "suspend" };

export function isSuspended(settlement: TaskSettlement | null): boolean {
  return settlement?.kind === "abandon" && settlement.hasLeft === true;
}

export function toWorkerTask(task: ReceivedTask, reporter: ProgressReporter): WorkerTask {
  const view: WorkerTask = {
    id: task.id,
    queue: task.queue,
    payload: task.payload,
    json: () => (task.payload.length === 0 ? null : parseValue(utf8Text(task.payload))),
    priority: task.priority,
    attempt: task.attempts,
    maxAttempts: task.maxAttempts,
    tenant: task.tenant,
    createdAtMs: task.createdAtMs,
    leaseToken: task.leaseToken,
    results: task.results === null ? noResults : outcomesOf(task.results),
    progress: (share, text = "") => reporter.progress(share, text),
    log: (line) => reporter.log(line),
  };
  return task.fields === null ? view : Object.assign(view, fieldValuesOf(task.fields));
}

const noResults = Object.freeze({});

function outcomesOf(results: readonly DependencyResult[]): WorkerTask["results"] {
  const outcomes = results.map(({ name, taskId, state, result, error, isLeftOut }) => {
    const outcome = {
      taskId: taskId || undefined,
      state,
      error: error || undefined,
      omitted: isLeftOut,
      result: jsonOrBytes(result),
    };
    return [name, outcome] as const;
  });
  return Object.fromEntries(outcomes);
}

/** Returns a payload as the handler of a definition receives it: as JSON, or else as bytes. */
export function payloadValueOf(payload: Buffer): unknown {
  return jsonOrBytes(payload) ?? null;
}

/** Parses the bytes as JSON, or returns them unchanged if they are not JSON. */
function jsonOrBytes(bytes: Uint8Array | null): unknown {
  if (bytes === null || bytes.length === 0) return undefined;
  try {
    return parseValue(utf8Text(bytes));
  } catch {
    return bytes;
  }
}

/**
 * Returns the settlement of a task whose handler returned.
 * @param isTyped - whether the handler is a definition's. Its readers could not tell bytes from JSON.
 * @throws QuorumQError invalid_argument if the value cannot be a result
 */
export function completionOf(value: unknown, isTyped = false): TaskSettlement {
  if (isTyped && isUint8Array(value))
    return { kind: "complete", result: utf8Bytes(valueJson(value, "result")) };
  return { kind: "complete", result: encodeResultValue(value) };
}

/** Creates the error for an attempt that exceeded its time limit. */
export function timeLimitError(seconds: number): QuorumQError {
  return new QuorumQError("timeout", `exceeded its time limit of ${seconds} s`);
}

/** Returns an error's own message, in a length that the server stores. */
export function failureTextOf(error: unknown): string {
  return reasonOf(describeThrown(error, 0));
}

/** Returns the settlement of a task whose handler threw. */
export function settlementOfError(error: unknown): TaskSettlement {
  // These three carry a message written for others to read, so their causes are omitted.
  const hasOwnReason = [FailTask, RetryTask, PostponeTask].some((type) => error instanceof type);
  const reason = hasOwnReason ? failureTextOf(error) : reasonOf(describeThrown(error));
  if (error instanceof PostponeTask) {
    return {
      kind: "nack",
      reason,
      delaySeconds: wholeSeconds(error.delaySeconds, 1),
      postpone: true,
    };
  }
  const exception = exceptionOf(error);
  if (error instanceof RetryTask) {
    const { delaySeconds } = error;
    const delay = delaySeconds === undefined ? 0 : wholeSeconds(delaySeconds, -1);
    return { kind: "nack", reason, delaySeconds: delay, postpone: false, exception };
  }
  if (isFinalFailure(error)) return { kind: "fail", error: reason, result: null, exception };
  if (!(error instanceof FailTask)) return nackFor(reason, exception);
  try {
    return { kind: "fail", error: reason, result: encodeResultValue(error.result), exception };
  } catch {
    // The failure matters more than its result, so an unencodable result is dropped.
    return { kind: "fail", error: reason, result: null, exception };
  }
}

/**
 * Returns the settlement of a task that exceeded its time limit. The stack of that error shows only
 * the SDK's timer, whereas what the handler threw in response may show where it was waiting.
 */
export function settlementOfTimeout(timeout: QuorumQError, thrown: unknown): TaskSettlement {
  const { message } = timeout;
  const { causes: _, ...cause } = exceptionOf(thrown);
  return nackFor(message, {
    type: "TimeoutError",
    message,
    causes: thrown === timeout ? [] : [cause],
  });
}

/** Returns a nack that retries under the backoff policy. */
function nackFor(reason: string, exception: TaskException): TaskSettlement {
  return { kind: "nack", reason, delaySeconds: 0, postpone: false, exception };
}

/**
 * Returns the settlement of a task whose work is done but whose result cannot be stored. Another
 * attempt would repeat the work and fail in the same way.
 */
export function failureOfResult(error: QuorumQError): TaskSettlement {
  const reason = unstorableResultError(error).message;
  return {
    kind: "fail",
    error: reasonOf(reason),
    result: null,
    exception: { type: error.name, message: reason },
  };
}

/**
 * Returns a nack or failure without its exception and with a short ASCII text, to replace one whose
 * content was rejected. Returns null if there is nothing left to remove.
 */
export function plainFailureOf(settlement: TaskSettlement | null): TaskSettlement | null {
  if (settlement?.kind !== "nack" && settlement?.kind !== "fail") return null;
  const { exception, ...rest } = settlement;
  const text = rest.kind === "nack" ? rest.reason : rest.error;
  const plain = text.replace(/[^ -~]/gu, "?").slice(0, plainReasonChars);
  if (plain === text && exception === undefined) return null;
  return rest.kind === "nack" ? { ...rest, reason: plain } : { ...rest, error: plain };
}

const plainReasonChars = 200;

export function unstorableResultError(error: unknown): FailTask {
  return new FailTask(`finished, but its result cannot be stored: ${describeThrown(error, 0)}`);
}

/** @param fallback - returned if the delay is not positive */
function wholeSeconds(delaySeconds: number, fallback: number): number {
  return delaySeconds > 0 ? Math.min(Math.ceil(delaySeconds), constants.delaySecondsMax) : fallback;
}

/** @throws QuorumQError invalid_argument if the value cannot be a result */
function encodeResultValue(value: unknown): Uint8Array | null {
  return value === undefined ? null : encodePayload(value, "result");
}

/**
 * Truncates to a quarter of the byte limit in characters, so that the UTF-8 encoding always fits.
 */
function reasonOf(text: string): string {
  return truncateText(text, constants.reasonBytes / 4);
}
