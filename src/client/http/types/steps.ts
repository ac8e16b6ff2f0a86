/** Types of the calls for the steps and signals of a task. All times are in RFC 3339 format. */

import type { CallOptions } from "./common.ts";
import type { TaskState } from "./records.ts";

/** A step of a task. Unset fields are undefined. */
export interface StepRecord {
  readonly name: string;
  readonly kind: "run" | "variable" | "sleep" | "signal" | "child";
  readonly state: "waiting" | "completed" | "failed" | "timed_out";
  /** Orders the steps of a task by creation. It has gaps. */
  readonly sequence: number;
  /** The attempt that created the step. */
  readonly attempt: number;
  readonly startedAt: string;
  readonly finishedAt: string | undefined;
  /** When a sleep ends, or a wait for a signal times out. */
  readonly until: string | undefined;
  /** The name of the signal that it waits for. */
  readonly signal: string | undefined;
  /** True until a worker has passed the signal to its handler. Another wait may still take it over. */
  readonly provisional: boolean;
  readonly childId: string | undefined;
  /** The state in which the child task has finished. */
  readonly childState: TaskState | undefined;
  /** The function's or the child's result, the signal's payload, or the variable's value. */
  readonly result: unknown;
  /** The result's JSON exactly as it was sent. See `TaskRecord.payloadText`. */
  readonly resultText: string | undefined;
  /** The child's result, if it is not JSON. */
  readonly resultBase64: string | undefined;
  readonly error: string | undefined;
  /** The `name` of an error that the handler has caught. */
  readonly errorName: string | undefined;
  /** True if the value is too large for a list. `client.tasks.getStep` returns it. */
  readonly omitted: boolean;
}

/** A signal that a task has received. */
export interface SignalRecord {
  readonly name: string;
  readonly signalId: string | undefined;
  readonly payload: unknown;
  /** The payload's JSON exactly as it was sent. See `TaskRecord.payloadText`. */
  readonly payloadText: string | undefined;
  /** True if the payload is too large for a list. */
  readonly omitted: boolean;
  readonly receivedAt: string;
  /** The name of the step that has received it, or undefined if none has yet. */
  readonly consumedBy: string | undefined;
}

/** The steps and signals of a task, in order of creation. */
export interface StepList {
  readonly steps: readonly StepRecord[];
  readonly signals: readonly SignalRecord[];
}

export interface SignalOptions extends CallOptions {
  /**
   * Identifies the signal, so that the task receives it once however often it is sent. The SDK's own
   * retries are safe without it.
   */
  readonly signalId?: string | undefined;
}

/** The response to a signal. */
export interface SentSignal {
  readonly taskId: string;
  /** True if the task had already received a signal with this `signalId`. */
  readonly duplicate: boolean;
}
