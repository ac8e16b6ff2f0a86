/** `context.step`, through which a handler stores its progress with the task. */

import type { StandardSchemaV1 } from "@standard-schema/spec";
import type { Duration } from "../../../common/base/task/duration.ts";
import type { TimeInput } from "../http/types/common.ts";
import type {
  Independent,
  NewTaskOptions,
  TaskDefinition,
  Uninferred,
} from "../tasks/definition.ts";

/** What JSON omits from an object, and turns into null in an array. */
type NotJson = undefined | symbol | ((...args: never[]) => unknown);

/** The type of a value after `JSON.stringify` and `JSON.parse`. A `Date`, for example, is a string. */
export type AfterJson<Value> = unknown extends Value
  ? Value
  : Value extends string | number | boolean | null
    ? Value
    : Value extends { toJSON(): infer Json }
      ? Json
      : Value extends NotJson
        ? undefined
        : Value extends readonly unknown[]
          ? { [Index in keyof Value]: ItemAfterJson<Value[Index]> }
          : Value extends object
            ? { [Key in keyof Value as KeyAfterJson<Key, Value[Key]>]: AfterJson<Value[Key]> }
            : Value extends bigint
              ? never
              : Value;

type ItemAfterJson<Item> = Item extends NotJson ? null : AfterJson<Item>;
type KeyAfterJson<Key, Value> = 0 extends 1 & Value ? Key : [Value] extends [NotJson] ? never : Key;

/** The argument of a step's function. */
export interface StepContext {
  /**
   * The task's id and the step's name, joined by a colon. It is the same in every attempt, so an
   * external system can use it to ignore a repeated call. Characters beyond ASCII are percent-encoded.
   */
  readonly idempotencyKey: string;
  /** The handler's `abortSignal`. */
  readonly abortSignal: AbortSignal;
}

export interface WaitForOptions<Payload = unknown> {
  /** How long to wait, counted from the first call. By default there is no limit. */
  readonly timeout?: Duration | undefined;
  /** Validates the signal's payload. If it is invalid, `waitFor` throws `FailTask`. */
  readonly schema?: StandardSchemaV1<unknown, Payload> | undefined;
  /** The name of the signal. Defaults to the name of the step. */
  readonly signal?: string | undefined;
}

/** The options of a child task. It cannot have a run time, an idempotency key or a unique key. */
export interface InvokeOptions
  extends Omit<
    NewTaskOptions,
    | "runAt"
    | "idempotencyKey"
    | "uniqueKey"
    | "uniqueFor"
    | "uniqueSeconds"
    | "onDuplicate"
    | "maxDelaySeconds"
  > {
  /** The name of the step. Defaults to the name of the child's queue. */
  readonly name?: string | undefined;
}

/** A value that a handler can replace any number of times, such as its position in a loop. */
export interface StepVariable<Value> {
  /** The value that was saved last, or the initial value. */
  readonly value: Value;
  /** Stores a value, and resolves when it is durable. */
  save(value: Value): Promise<void>;
}

/**
 * The steps of a task. A handler always starts from the top, and the steps that have finished
 * return what they returned before. Steps are found by name: 1..128 bytes of text without
 * control characters. A task can have 1,000.
 *
 * While a handler only waits for `sleep`, `sleepUntil`, `waitFor` or `invoke`, its task is
 * *suspended*: it has no lease, uses no attempt, and the promise never settles, so that no `catch`
 * or `finally` block runs. The handler starts again when the wait has ended.
 *
 * Using a name twice, or calling a step inside `run`, fails the task permanently, even if the
 * handler catches the error. Once the handler's `abortSignal` is aborted, calls reject with its reason.
 */
export interface StepCalls {
  /**
   * Calls a function and stores its result, unless the step has finished before. **The function
   * runs at least once:** it runs again if the worker fails before the result is stored.
   *
   * @example const id = await step.run("charge", ({ idempotencyKey }) => charge(idempotencyKey));
   * @returns the result after a round trip through JSON, also the first time
   * @throws whatever the function throws. A `FailTask` is stored at once, and any other error if the
   *   task is then suspended. Later executions get an error with its `name` and `message`.
   */
  run<Result>(
    name: string,
    work: (context: StepContext) => Result,
  ): Promise<AfterJson<Awaited<Result>>>;
  /**
   * Waits for a duration, counted from the first call.
   * @param duration - in seconds, or a string such as `"1d"`
   */
  sleep(name: string, duration: Duration): Promise<void>;
  /** Waits until the time that the first call has given. */
  sleepUntil(name: string, time: TimeInput): Promise<void>;
  /**
   * Waits for a signal, which may also have arrived earlier. Each signal ends one wait.
   * @returns the signal's payload, null if it has none, or undefined after the timeout
   */
  waitFor<Payload = unknown>(
    name: string,
    options?: WaitForOptions<Payload> & { readonly timeout?: undefined },
  ): Promise<Payload>;
  waitFor<Payload = unknown>(
    name: string,
    options: WaitForOptions<Payload>,
  ): Promise<Payload | undefined>;
  /**
   * Creates a child task once, and waits for its result. Canceling this task cancels the child.
   * @throws TaskFailedError if the child finishes without completing; uncaught, it rules out a retry
   * @throws QuorumQError if the child cannot be created, such as queue_closed
   */
  invoke<Input, Result, After extends object>(
    task: TaskDefinition<Input, Result, After> & Independent<After>,
    payload: Uninferred<Input>,
    options?: InvokeOptions,
  ): Promise<Result>;
  invoke(queue: string, payload: unknown, options?: InvokeOptions): Promise<unknown>;
  /**
   * Returns a variable, with which a loop of any length continues where an earlier attempt stopped.
   * @param initial - its value until one is saved
   */
  variable<Value>(name: string, initial: Value): Promise<StepVariable<AfterJson<Value>>>;
}
