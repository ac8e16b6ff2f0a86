/** The kinds and states of durable steps. The indexes of the kinds are stored, so that list is append-only. */
export const stepKinds = ["run", "loop", "sleep", "signal", "child", "batch"] as const;

/**
 * The first five are stored by their index. The others are how a waiting step is shown if it is a `run`
 * or a `loop`, or if its task has finished.
 */
export const stepStates = [
  "waiting",
  "completed",
  "failed",
  "timed_out",
  "canceled",
  "retrying",
  "running",
  "unfinished",
] as const;

export type StepKind = (typeof stepKinds)[number];
export type StepState = (typeof stepStates)[number];

/** The operations of `POST /tasks/steps` (docs/reference/step-protocol.md). */
export const stepOps = [
  "open",
  "load",
  "save",
  "fail",
  "sleep",
  "wait",
  "take",
  "invoke",
  "cancel",
  "checkpoint",
  "confirm",
  "suspend",
  "stay",
  "resume",
  "finish",
  "wait_batch",
  "refuse",
] as const;

export type StepOp = (typeof stepOps)[number];

/** Why the work of an abandoned branch ends. */
export const abandonedText = "a cleanup has begun after the failure of a parallel branch";

/**
 * How a handler has ended, as `finish` reports it.
 * - `threw`: with an error of its own, so a further attempt may follow.
 * - `failed`: with the stored error of a step, which every attempt would get again.
 * - `cleaned_up`: the cleanup of an ending task is done.
 * - `yielded`: it gives up the task while no step is running.
 */
export const finishOutcomes = ["threw", "failed", "cleaned_up", "yielded"] as const;

/** Joins the name of a loop, the number of its round and the name of a step in that round. */
export const stepScopeSeparator = "/";

/** The step with whose error an attempt has ended. */
export interface FailedStep {
  readonly name: string;
  /** The number of the step's own attempt; 0 if only its error is meant, or it has no attempts. */
  readonly attempt: number;
}
