/** `context.step`, through which a handler stores its progress with the task. */

import type { StandardSchemaV1 } from "@standard-schema/spec";
import type { BatchRecord } from "../../../common/api/generated/types.ts";
import type { BackoffPolicy } from "../../../common/base/task/backoff-policies.ts";
import type { Duration, DurationText } from "../../../common/base/task/duration.ts";
import type { TimeInput } from "../http/types/common.ts";
import type {
  Independent,
  NewTaskOptions,
  SignalSchemas,
  TaskDefinition,
} from "../tasks/definition.ts";

/** The argument of a step's function. */
export interface StepContext {
  /**
   * The task's id and the step's name, joined by a colon. It is the same in every attempt, so an
   * external system can use it to ignore a repeated call. Characters beyond ASCII are percent-encoded.
   * When a retry repeats the step after it had completed or was compensated, `.<number>` follows the id.
   */
  readonly idempotencyKey: string;
  /** The number of this attempt of the step, starting at 1. */
  readonly attempt: number;
  /**
   * Aborted when the attempt exceeds its time limit, or its worker loses the task. After a cancel without
   * `force`, the step first gets 10 s to finish, and 15 s after a failure of the handler in another branch.
   */
  readonly abortSignal: AbortSignal;
  /** Like `context.output`, for this step even while others are running. */
  readonly output: (text: string) => void;
}

/** How a step is retried. Each option defaults to the task's. */
export interface RunOptions {
  /** The number of attempts after which the handler gets the error, 1 or more. */
  readonly maxAttempts?: number | undefined;
  readonly backoffPolicy?: BackoffPolicy | undefined;
  /** The base delay between two attempts. */
  readonly backoffSeconds?: Duration | undefined;
  /** The longest delay between two attempts. */
  readonly backoffMaxSeconds?: Duration | undefined;
  /** The time limit of each attempt, 0.001..86,400 s. */
  readonly timeLimitSeconds?: Duration | undefined;
}

export interface WaitForOptions<Payload = unknown> {
  /** How long to wait, counted from the first call, such as `"7d"`. By default there is no limit. */
  readonly timeout?: DurationText | undefined;
  /** Replaces the schema in the definition's `signals`. A signal that it rejects is skipped. */
  readonly schema?: StandardSchemaV1<unknown, Payload> | undefined;
  /** The name of the signal. Defaults to the name of the step. */
  readonly signal?: string | undefined;
}

/**
 * The options of a child task. It inherits its parent's priority and fairness key, unless its queue does not
 * allow them. It needs no idempotency key, because its step creates it once.
 */
export interface InvokeOptions extends Omit<NewTaskOptions, "idempotencyKey"> {
  /** The name of the step. Defaults to the name of the child's queue. */
  readonly name?: string | undefined;
  /** After this time, such as `"1h"`, the child is canceled. By default there is no limit. */
  readonly timeout?: DurationText | undefined;
}

export interface WaitForBatchOptions {
  /** How long to wait, counted from the first call, such as `"1d"`. By default there is no limit. */
  readonly timeout?: DurationText | undefined;
}

/** The promise of a child's result, and its handle. */
export interface ChildTask<Result> extends Promise<Result> {
  /** Resolves when the child exists. */
  readonly id: Promise<string>;
  /** Cancels the child. Its result then rejects, unless it completes first. */
  cancel(): Promise<void>;
}

/** What the body of a loop returns to end it. */
export interface LoopResult<Result> {
  /** Carries the type. It is absent at run time. */
  readonly "~loopResult": Result;
}

/** The second argument of a loop's body. */
export interface LoopRound<Signals extends SignalSchemas = SignalSchemas> {
  /** The steps of this round. Their names need to be unique only within it. */
  readonly step: StepCalls<Signals>;
  /** The number of the round, starting at 0. */
  readonly round: number;
  /** Return its value to end the loop with this result. */
  done<Result = undefined>(result?: Result): LoopResult<Result>;
}

type ResultOfLoop<Returned> = Returned extends LoopResult<infer Result> ? Result : never;

/** The names of the signals that a definition declares; none if it declares nothing. */
type Declared<Signals> = string extends keyof Signals ? never : keyof Signals & string;

type OutputOf<Schema> = Schema extends StandardSchemaV1
  ? StandardSchemaV1.InferOutput<Schema>
  : never;

/**
 * The steps of a task. A handler with steps behaves like the same function run once in a process that
 * never crashes, in which each step retries by itself. To continue on another worker it starts from the
 * top, and the steps that have finished return or throw what they did before.
 *
 * Steps are found by name: 1..255 bytes of text without control characters. A task can have 1,000, not
 * counting the finished rounds of loops. Using a name twice, calling a step inside `run` or passing an
 * invalid argument fails the task permanently, even if the handler catches the error.
 *
 * Once the task is canceled, calls throw a QuorumQError with the code `canceled`, except those of `cleanup`.
 */
export interface StepCalls<Signals extends SignalSchemas = SignalSchemas> {
  /**
   * The same calls for compensation. They also run after the task was canceled, or has run out of
   * attempts through crashes or its time limit. Each ends the work that a rejected `Promise.all` has left behind.
   * @example try { await step.sleep("keep", "1d"); } finally { await step.cleanup.run("return", giveBack); }
   */
  readonly cleanup: StepCalls<Signals>;
  /**
   * Calls a function until it succeeds or has no attempt left, and stores the outcome. **The function
   * runs at least once:** it runs again if the worker fails before the outcome is stored. It can throw
   * `FailTask`, `RetryTask` or `PostponeTask`, which then apply to the step.
   *
   * @example const id = await step.run("charge", ({ idempotencyKey }) => charge(idempotencyKey));
   * @returns a copy of the result, also the first time. It can hold plain data, Date, Map, Set, bigint,
   * bytes, URL and RegExp. Any other class, or too large a result, fails the task, unseen by the handler.
   * @throws a copy of the last attempt's error, with its class, message, cause and properties
   */
  run<Result>(
    name: string,
    work: (context: StepContext) => Result,
    options?: RunOptions,
  ): Promise<Awaited<Result>>;
  /**
   * Waits for a duration, counted from the first call.
   * @param duration - a text with a unit, such as `"500ms"`, `"1d"` or `"2 hours"`
   */
  sleep(name: string, duration: DurationText): Promise<void>;
  /** Waits until the time that the first call has given. */
  sleepUntil(name: string, time: TimeInput): Promise<void>;
  /**
   * Waits for a signal, which may also have arrived earlier. Each signal ends one wait.
   * @returns the signal's payload, null if it has none, or undefined after the timeout
   */
  waitFor<Name extends Declared<Signals>>(name: Name): Promise<OutputOf<Signals[Name]>>;
  waitFor<Name extends Declared<Signals>>(
    name: string,
    options: { readonly signal: Name; readonly timeout?: undefined; readonly schema?: undefined },
  ): Promise<OutputOf<Signals[Name]>>;
  waitFor<Name extends Declared<Signals>>(
    name: Name,
    options: Pick<WaitForOptions, "timeout"> & {
      readonly signal?: undefined;
      readonly schema?: undefined;
    },
  ): Promise<OutputOf<Signals[Name]> | undefined>;
  waitFor<Name extends Declared<Signals>>(
    name: string,
    options: Pick<WaitForOptions, "timeout"> & {
      readonly signal: Name;
      readonly schema?: undefined;
    },
  ): Promise<OutputOf<Signals[Name]> | undefined>;
  waitFor<Payload = unknown>(
    name: string,
    options?: WaitForOptions<Payload> & { readonly timeout?: undefined },
  ): Promise<Payload>;
  waitFor<Payload = unknown>(
    name: string,
    options: WaitForOptions<Payload>,
  ): Promise<Payload | undefined>;
  /**
   * Creates a child task once, and waits for its result. Canceling this task cancels the child, and retrying
   * either continues both. With the `batchId` of this task, the child joins that batch even if it is closed.
   * @throws TaskFailedError if the child finishes without completing
   */
  invoke<Input, Result, After extends object>(
    task: TaskDefinition<Input, Result, After> & Independent<After>,
    payload: NoInfer<Input>,
    options?: InvokeOptions,
  ): ChildTask<Result>;
  invoke(queue: string, payload: unknown, options?: InvokeOptions): ChildTask<unknown>;
  /**
   * Waits until a batch has finished in any way.
   * @returns the batch, or undefined after the timeout
   * @throws QuorumQError not_found. The task fails if the batch cannot finish before the task has.
   */
  waitForBatch(
    name: string,
    batchId: string,
    options?: { readonly timeout?: undefined },
  ): Promise<BatchRecord>;
  waitForBatch(
    name: string,
    batchId: string,
    options: WaitForBatchOptions,
  ): Promise<BatchRecord | undefined>;
  /**
   * Calls `body` until it returns `done(result)`. Any other value is stored as the state for the next
   * round, in place of the round's steps, so a loop can run for ever. A handler that starts again continues
   * with the round in progress: keep whatever the rounds change in the state.
   *
   * @example
   * const job = await step.loop("poll", 0, async (polls, { step, done }) => {
   *   const job = await step.run("get", getJob);
   *   if (job.isDone) return done(job);
   *   await step.sleep("pause", "1m");
   *   return polls + 1;
   * });
   * @param initial - the state of the first round; any value that `run` can return
   */
  loop<State, Returned extends NoInfer<State> | LoopResult<unknown>>(
    name: string,
    initial: State,
    body: (state: State, round: LoopRound<Signals>) => Returned | PromiseLike<Returned>,
  ): Promise<ResultOfLoop<Returned>>;
}
