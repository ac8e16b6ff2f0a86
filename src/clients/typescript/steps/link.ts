/** How the steps of a handler reach their store: a server, a sandbox's worker, or a test's memory. */

import type { TaskException } from "../../../common/base/task/exception.ts";
import type { FailureReason, TaskState } from "../../../common/base/task/state.ts";
import type { StepKind, StepOp, StepState } from "../../../common/base/task/steps.ts";
import { invalidArgument, type QuorumQError } from "../errors.ts";
import type { ClientEffects } from "../system.ts";
import type { TaskContext } from "../worker/worker-task.ts";

/** What a handler needs of a step, in the format of the HTTP API. */
export interface StoredStep {
  readonly name: string;
  /** Absent in a step that a test provides, which fits any call. */
  readonly kind?: StepKind;
  readonly state: StepState;
  /** When it was first stored, on the scale of `order`. */
  readonly sequence?: number;
  /** Absent while it waits. */
  readonly order?: number | undefined;
  readonly until?: string;
  readonly leadMs?: number;
  readonly provisional?: boolean;
  readonly cleanup?: boolean;
  readonly pinned?: boolean;
  readonly waived?: boolean;
  readonly attempts?: number;
  readonly rounds?: number;
  readonly signalNumber?: number;
  readonly result?: unknown;
  readonly resultBase64?: string;
  readonly omitted?: boolean;
  readonly error?: string | undefined;
  readonly exception?: TaskException | undefined;
  readonly errorData?: unknown;
  readonly childId?: string;
  readonly childState?: TaskState;
  readonly childFailureReason?: FailureReason | undefined;
}

/** Why a task is in its cleanup. */
export interface Ending {
  readonly state: "canceled" | "failed";
  /** Whether the handler has already seen the failure, and need not run again. */
  readonly unwound?: boolean;
  /** Whether the work may have been undone, so that the task must not complete. */
  readonly final?: boolean;
  /** Whether a handler with hooks has called a step, which may not be stored. */
  readonly hasSteps?: boolean;
  /** If a worker may have failed during a step: the order at which the task was canceled. */
  readonly interruptedBefore?: number;
  readonly failureReason?: FailureReason;
  readonly error?: string;
  readonly exception?: TaskException;
}

/** The response to an item of `POST /tasks/steps`. */
export interface StepResponse {
  readonly step?: StoredStep;
  readonly isEnding?: boolean;
  /** In the order in which they finished. */
  readonly steps?: readonly StoredStep[];
  readonly generation?: string;
  readonly restarts?: Readonly<Record<string, number>>;
  readonly graceMs?: number;
  readonly ending?: Ending;
}

/** Why an execution gives up its task, although its handler has not returned or thrown. */
export type Departure =
  | {
      readonly kind: "suspend";
      /** The members of the item. */
      readonly fields: string;
      /** The error of a step that has failed under this lease, and the ms until its next attempt. */
      readonly retry: { readonly error: unknown; readonly delayMs: number } | null;
    }
  | { readonly kind: "cleanedUp"; readonly ending: Ending; readonly error: unknown }
  /** The task returns to its queue without using an attempt. */
  | { readonly kind: "handBack" }
  /** The attempt ends as if the handler had thrown this. */
  | { readonly kind: "error"; readonly error: unknown };

/** Receives the output of a handler. Each step, and each stretch between two steps, has its own part. */
export interface OutputSink {
  /** @throws FailTask if the output is full */
  write(part: string, text: string): void;
  /** Resolves when all text is stored. Returns undefined if there is nothing to wait for. */
  flush(): Promise<void> | undefined;
  /** Like `flush`, at the end of a step's attempt. The next attempt writes the part from its start. */
  end(part: string, hasSucceeded: boolean): Promise<void>;
}

/** Returns false for "". @throws QuorumQError invalid_argument unless it is a string */
export function hasOutputText(text: unknown): boolean {
  if (typeof text !== "string") throw invalidArgument(`output: needs a string, not ${typeof text}`);
  return text !== "";
}

/** One lease of a task. */
export interface StepLink {
  readonly taskId: string;
  readonly queue: string;
  /** The task's attempts when it was delivered. */
  readonly task: { readonly attempts: number; readonly maxAttempts: number };
  readonly effects: Pick<ClientEffects, "clock" | "timers">;
  /** When the handler got this lease, in monotonic ms. */
  readonly startedMs: number;
  /** The task's time limit, which is the default for each step. */
  readonly timeLimitSeconds: number | undefined;
  /** Whether the handler has read its `abortSignal`. */
  readonly usesSignal: boolean;
  /** See `Extensions`. */
  readonly hidesValues?: boolean;
  trace(): TaskContext["trace"];
  output(): OutputSink;
  /**
   * Sends an item. The items of one task take effect in order.
   * @param fields - its further members as JSON, with a leading comma
   */
  send(op: StepOp, fields: string): Promise<StepResponse>;
  /** Returns a step with its whole value. */
  read(name: string): Promise<StoredStep>;
  /** Gives up the task. The handler's outcome is then ignored, unless it gets another link. */
  leave(departure: Departure): void;
  /** Ends the suspension, because the handler has continued. @param graceMs - see `StepResponse` */
  resume(graceMs: number): void;
  /** Reports a call that will never end. @param release - makes it throw, to free what its caller holds */
  strand?(release: () => void): void;
  /** Restarts the handler's time limit. @param seconds - by default the task's */
  restartTimeLimit(seconds?: number): void;
  /** Aborts the handler's signal while the lease continues. */
  abortHandler(reason: QuorumQError): void;
  /** Adds a line to the task's log and to the worker's. */
  warn(text: string): void;
  /** Adds a failed attempt of a step to the worker's log, if there is a worker. */
  logFailure?(name: string, attempt: number, error: unknown): void;
}

/** What a worker tells the execution that uses its link. */
export interface StepListener {
  /** The attempt is over: its lease is lost, its time is up, or the task was canceled at once. */
  interrupt(reason: QuorumQError): void;
  /** The task may have been canceled, and keeps its lease for the cleanup. */
  refresh(): void;
  /** The worker is stopping, so no further step may start. */
  stop(): void;
}

/** The functions of a definition that clean up, bound to their task. */
export interface CleanupHooks {
  readonly onCancel: ((abortSignal: AbortSignal) => unknown) | undefined;
  readonly onFailure: ((abortSignal: AbortSignal, error: Error) => unknown) | undefined;
}

/** The keys of the methods of `context.step` that only the SDK calls. */
export const deferKey = Symbol.for("quorumq.deferSuspension");
export const prepareKey = Symbol.for("quorumq.prepareSteps");

/** Returns a promise of the SDK, and keeps the task from being suspended until it has settled. */
export function deferSuspension<Value extends PromiseLike<unknown>>(
  context: object,
  promise: Value,
): Value {
  const { step } = context as { step?: { [deferKey]?(promise: PromiseLike<unknown>): void } };
  step?.[deferKey]?.(promise);
  return promise;
}

/** Returns the members of an object as JSON, with a leading comma. */
export function fieldsOf(fields: object): string {
  const json = JSON.stringify(fields);
  return json === "{}" ? "" : `,${json.slice(1, -1)}`;
}

/** Returns a promise that never settles. A shared one would retain everything that awaits it. */
export function neverSettles(): Promise<never> {
  return new Promise(() => undefined);
}
