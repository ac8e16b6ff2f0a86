/** How the steps of a handler reach their store: a server, a sandbox's worker, or a test's memory. */

import type { FailureReason, TaskState } from "../../../common/base/task/state.ts";
import { type FailedTask, QuorumQError } from "../errors.ts";
import type { ClientEffects } from "../system.ts";
import type { TaskContext } from "../worker/worker-task.ts";

export type StepKind = "run" | "variable" | "sleep" | "signal" | "child";

export type StepOp = "load" | "save" | "variable" | "sleep" | "wait" | "invoke" | "suspend";

export interface StoredOutcome {
  readonly state: "waiting" | "completed" | "failed" | "timed_out";
  readonly result?: unknown;
  readonly error?: string | undefined;
  readonly errorName?: string | undefined;
  readonly childFailureReason?: FailureReason | undefined;
  /** From the record of a failed child, which `StepLink.read` adds if it is still available. */
  readonly childException?: FailedTask["exception"];
}

/** What a handler needs of a step, in the format of the HTTP API. */
export interface StoredStep extends StoredOutcome {
  readonly name: string;
  /** Absent in a step that a test provides, which fits any call. */
  readonly kind?: StepKind;
  readonly omitted?: boolean;
  readonly finishedAt?: string;
  readonly signal?: string;
  readonly provisional?: boolean;
  readonly resultBase64?: string;
  readonly childId?: string;
  readonly childState?: TaskState;
}

/** The response to an item of `POST /tasks/steps`. */
export interface StepResponse {
  readonly step?: StoredStep;
  /** In the order in which they finished. */
  readonly steps?: readonly StoredStep[];
}

export interface StepLink {
  readonly taskId: string;
  readonly effects: Pick<ClientEffects, "clock" | "timers">;
  signal(): AbortSignal;
  trace(): TaskContext["trace"];
  /**
   * Sends an item. The items of one task take effect in order.
   * @param fields - its further members as JSON, with a leading comma
   */
  send(op: StepOp, fields: string): Promise<StepResponse>;
  /** Returns a step with its whole value. */
  read(name: string): Promise<StoredStep>;
  /** Gives up the task until one of these waits ends. The handler's outcome is then ignored. */
  suspend(names: readonly string[]): void;
}

/** The key of the method of `context.step` that implements `deferSuspension`. */
export const deferKey = Symbol("deferSuspension");

/** Returns a promise of the SDK, and keeps the task from being suspended until it has settled. */
export function deferSuspension<Value extends PromiseLike<unknown>>(
  context: object,
  promise: Value,
): Value {
  const { step } = context as { step?: { [deferKey]?(promise: PromiseLike<unknown>): void } };
  step?.[deferKey]?.(promise);
  return promise;
}

/** Creates the reason with which the signal of a suspended handler is aborted. */
export function suspensionReason(): QuorumQError {
  return new QuorumQError(
    "suspended",
    "the task is suspended, and starts again when its wait ends",
  );
}
