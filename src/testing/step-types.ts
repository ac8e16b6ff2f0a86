/** The public types of the steps of `runHandler`. They refer to none of the SDK's internal types. */

import type { FailureReason } from "../common/base/task/state.ts";

export interface StepOptions {
  /**
   * The results of the steps that earlier attempts have completed, by name.
   * Their functions are not called.
   */
  readonly steps?: Readonly<Record<string, unknown>> | undefined;
  /**
   * The payloads for `step.waitFor`, by the name of the step or else of the signal. Any other wait
   * times out, or is an error if it has no timeout and the handler waits for nothing else.
   */
  readonly signals?: Readonly<Record<string, unknown>> | undefined;
  /**
   * The results for `step.invoke`, by the name of the step or else of the child's queue. A function
   * is called with the child's payload. An Error, given or thrown, makes the child fail.
   */
  readonly children?: Readonly<Record<string, unknown>> | undefined;
  /** The results for `step.waitForBatch`, by the name of the step or else the id of the batch. */
  readonly batches?: Readonly<Record<string, unknown>> | undefined;
}

/** A step that has finished in `runHandler`. */
export interface RecordedStep {
  readonly name: string;
  readonly kind: "run" | "loop" | "sleep" | "signal" | "child" | "batch";
  readonly state: "completed" | "failed" | "timed_out";
  readonly result?: unknown;
  readonly error?: string | undefined;
  /** The attempts of a `run` step that has needed several. */
  readonly attempts?: number | undefined;
  readonly childFailureReason?: FailureReason | undefined;
}
