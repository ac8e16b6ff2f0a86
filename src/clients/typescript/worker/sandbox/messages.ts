/** The messages between a worker and its sandboxes, and how errors cross that boundary. */
import type { Duration } from "../../../../common/base/task/duration.ts";
import type { ExceptionCause, TaskException } from "../../../../common/base/task/exception.ts";
import type { StepOp } from "../../../../common/base/task/steps.ts";
import type { ClientErrorCode } from "../../errors.ts";
import { FailTask, isFinalFailure, PostponeTask, RetryTask } from "../../errors.ts";
import type { Departure } from "../../steps/link.ts";
import { parseValue, valueJson } from "../../values/encoding.ts";
import { exceptionOf } from "../exception.ts";
import type { TaskContext, TaskOutcome, WorkerTask } from "../worker-task.ts";

/** The property of a definition that serves it in a sandbox (serve.ts). */
export const serveKey = "quorumq.serveSandbox";
/** The global that marks a sandbox. */
export const sandboxMark = "quorumq.isSandbox";

export interface ErrorCopy {
  readonly code: ClientErrorCode;
  readonly message: string;
}

/** `run` numbers the tasks of one sandbox, so that a late message does not affect the next task. */
export type ToSandbox = { readonly run: number } & (
  | {
      readonly kind: "run";
      readonly task: Omit<WorkerTask, "json" | "progress" | "log" | "payload" | "results">;
      readonly payload: Uint8Array;
      /** The JSON of `task.results` and `context.results`. A structured clone loses URLs and Buffers. */
      readonly results: string;
      readonly trace: TaskContext["trace"];
      readonly timeLimitSeconds: number | undefined;
      readonly hidesValues: boolean;
      /** The time of a test server, whose clock is paused while a handler runs. */
      readonly pausedAtMs: number | undefined;
    }
  | { readonly kind: "abort"; readonly reason: ErrorCopy }
  /** See `StepListener`. */
  | { readonly kind: "refresh" | "stop" }
  | {
      readonly kind: "response";
      readonly call: number;
      readonly value?: unknown;
      readonly error: ErrorCopy | null;
    }
);

export type LoggerMethod = "debug" | "info" | "warn" | "error";

/** What a running handler asks its worker to do. Each gets a `response`. */
export type WorkerRequest =
  | { readonly kind: "heartbeat"; readonly extension: Duration | undefined }
  | { readonly kind: "sendStep"; readonly op: StepOp; readonly fields: string }
  | { readonly kind: "readStep"; readonly name: string }
  /** See `OutputSink`. The response has a copy of what it throws. */
  | { readonly kind: "flushOutput"; readonly end?: readonly [part: string, hasSucceeded: boolean] };

/** What a running handler reports. */
export type HandlerReport =
  | { readonly kind: "progress"; readonly share: number; readonly text: string }
  | { readonly kind: "log"; readonly lines: readonly string[] }
  | {
      readonly kind: "logger";
      readonly level: LoggerMethod;
      readonly fields: object;
      readonly text: string;
    }
  | { readonly kind: "output"; readonly part: string; readonly text: string }
  | { readonly kind: "cost"; readonly cost: number }
  | (WorkerRequest & { readonly call: number })
  /** See `StepLink`. The errors of a departure are copies. A resume comes after the end of its run. */
  | { readonly kind: "left"; readonly departure: Departure }
  | { readonly kind: "resume"; readonly graceMs: number }
  | { readonly kind: "timeLimit"; readonly seconds: number | undefined }
  | { readonly kind: "warning"; readonly text: string }
  | {
      readonly kind: "stepFailed";
      readonly name: string;
      readonly attempt: number;
      readonly thrown: ThrownCopy;
    }
  | { readonly kind: "returned"; readonly value: ValueCopy }
  | { readonly kind: "threw"; readonly thrown: ThrownCopy };

export type FromSandbox =
  | { readonly kind: "ready" }
  /** The module could not be loaded, or an error was not caught. */
  | { readonly kind: "crashed"; readonly thrown: ThrownCopy }
  | (HandlerReport & { readonly run: number });

/** A result: its JSON, or undefined for none. */
export type ValueCopy = string | undefined;

/** @throws QuorumQError invalid_argument if the value cannot be a result */
export function copyValue(value: unknown): ValueCopy {
  return value === undefined ? undefined : valueJson(value, "result");
}

export function restoreValue(copy: ValueCopy): unknown {
  return copy === undefined ? undefined : parseValue(copy);
}

/** Each result has its own JSON, because it may be nested as deeply as the server allows. */
export function resultsJson(outcomes: WorkerTask["results"], results: Results): string {
  const copies = mapValues(outcomes, (one) => ({ ...one, result: copyValue(one.result) }));
  return JSON.stringify([copies, mapValues(results, copyValue)]);
}

export function restoreResults(json: string): [WorkerTask["results"], Results] {
  type Copies = [Record<string, TaskOutcome & { result: ValueCopy }>, Record<string, ValueCopy>];
  const [outcomes, results] = JSON.parse(json) as Copies;
  const restore = (one: Copies[0][string]) => ({ ...one, result: restoreValue(one.result) });
  return [mapValues(outcomes, restore), mapValues(results, restoreValue)];
}

type Results = Readonly<Record<string, unknown>>;

function mapValues<From, To>(object: Readonly<Record<string, From>>, convert: (value: From) => To) {
  return Object.fromEntries(Object.entries(object).map(([name, value]) => [name, convert(value)]));
}

/** Returns a departure with its error converted. */
export function mapDeparture(departure: Departure, convert: (error: never) => unknown): Departure {
  if ("error" in departure) return { ...departure, error: convert(departure.error as never) };
  if (departure.kind !== "suspend" || departure.retry === null) return departure;
  return {
    ...departure,
    retry: { ...departure.retry, error: convert(departure.retry.error as never) },
  };
}

export interface ThrownCopy {
  readonly exception: TaskException;
  /** The properties that `isShutdownError` and listeners commonly read. */
  readonly properties?: Readonly<Record<string, string | number>>;
  readonly effect?:
    | { readonly kind: "fail"; readonly result: ValueCopy }
    | { readonly kind: "retry"; readonly delaySeconds: number | undefined }
    | { readonly kind: "postpone"; readonly delaySeconds: number }
    | undefined;
}

/** Never throws. */
export function copyThrown(thrown: unknown): ThrownCopy {
  const exception = exceptionOf(thrown);
  try {
    const properties = ["code", "signal", "exitCode", "status"]
      .map((name) => [name, Object(thrown)[name]])
      .filter(([, value]) => typeof value === "string" || typeof value === "number");
    return { exception, properties: Object.fromEntries(properties), effect: effectOf(thrown) };
  } catch {
    const isFinal = thrown instanceof FailTask;
    return { exception, effect: isFinal ? { kind: "fail", result: undefined } : undefined };
  }
}

function effectOf(thrown: unknown): ThrownCopy["effect"] {
  if (thrown instanceof FailTask) return { kind: "fail", result: copyValue(thrown.result) };
  if (isFinalFailure(thrown)) return { kind: "fail", result: undefined };
  if (thrown instanceof RetryTask) return { kind: "retry", delaySeconds: thrown.delaySeconds };
  if (!(thrown instanceof PostponeTask)) return undefined;
  return { kind: "postpone", delaySeconds: thrown.delaySeconds };
}

/** Returns an error with the original's name, message, stack, causes and effect on the task. */
export function restoreThrown({ exception, properties, effect }: ThrownCopy): Error {
  const { message = "", causes = [] } = exception;
  const cause = causes.reduceRight<Error | undefined>(
    (inner, one) => withOrigin(new Error(one.message, inner && { cause: inner }), one),
    undefined,
  );
  return Object.assign(withOrigin(createError(effect, message, cause), exception), properties);
}

function createError(effect: ThrownCopy["effect"], message: string, cause: Error | undefined) {
  switch (effect?.kind) {
    case "fail":
      return new FailTask(message, { result: restoreValue(effect.result), cause });
    case "retry": {
      const { delaySeconds } = effect;
      return new RetryTask(
        message,
        delaySeconds === undefined ? { cause } : { delaySeconds, cause },
      );
    }
    case "postpone":
      return new PostponeTask(message, { delaySeconds: effect.delaySeconds, cause });
    default:
      return new Error(message, cause && { cause });
  }
}

function withOrigin(error: Error, { type = "Error", stack = "" }: ExceptionCause): Error {
  return Object.assign(error, { name: type, stack });
}
