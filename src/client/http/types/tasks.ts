/** Types of the calls that read and search tasks. */

import type { CallOptions, TimeInput } from "./common.ts";
import type { FailureReason, TaskState } from "./records.ts";

export interface ReadOptions extends CallOptions {
  /**
   * The consistency of the read. `linearizable` returns the current state from any node, `stale`
   * the responding node's local copy, and `leader` reads from the leader of the task's shard.
   * Defaults to `linearizable`.
   */
  readonly consistency?: "linearizable" | "stale" | "leader" | undefined;
}

export interface TaskFilter {
  readonly state?: TaskState | undefined;
  readonly queue?: string | undefined;
  /** Matches only tasks with this tag. */
  readonly tag?: string | undefined;
  /** Matches only tasks whose id, queue, payload, fields or last error contain this string. */
  readonly text?: string | undefined;
  /** Matches only tasks created at or after `from` and before `to`. */
  readonly from?: TimeInput | undefined;
  readonly to?: TimeInput | undefined;
  /** Matches only failed tasks with this reason. */
  readonly failureReason?: FailureReason | undefined;
  /** Matches only tasks whose last error has this `fingerprint`; by default failed ones. */
  readonly errorFingerprint?: string | undefined;
}

/** The tasks of one queue whose last errors are equal. */
export interface ErrorGroupRecord {
  /** The value for the filter `errorFingerprint`. */
  readonly fingerprint: string;
  readonly queue: string;
  /** The error's class, or undefined if the worker did not send it. */
  readonly type: string | undefined;
  readonly message: string;
  /** Where the error was thrown, or undefined if the worker sent no stack. */
  readonly location: string | undefined;
  readonly count: number;
  /** The first and the last occurrence, in RFC 3339 format. */
  readonly firstAt: string;
  readonly lastAt: string;
  /** One of the tasks. */
  readonly taskId: string;
}
