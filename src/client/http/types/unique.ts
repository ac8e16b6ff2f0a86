/** Types of the HTTP client's call for unique tasks. */

import type { TaskFields } from "../../../base/task/fields.ts";
import type { UniqueFields, UniqueOutcome } from "../../../base/task/unique.ts";
import type { CallOptions } from "./common.ts";
import type { TaskRecord } from "./records.ts";

export interface UniqueOptions
  extends Omit<TaskFields, "schedule" | "scheduledAt" | "workflowId" | "workflowTask">,
    UniqueFields,
    CallOptions {
  /** A key of 1..256 bytes. At most one task of a queue holds a given key at a time. */
  readonly uniqueKey: string;
  /** The priority, 0..9. Higher priorities are claimed first. Defaults to 0. */
  readonly priority?: number | undefined;
  /** The number of attempts before the task is dead, 1..1000. Defaults to the queue's setting. */
  readonly maxAttempts?: number | undefined;
  /** The delay in seconds until the task is ready. Defaults to 0. */
  readonly delaySeconds?: number | undefined;
}

export interface UniqueRecord extends TaskRecord {
  /**
   * `first` means that the task already existed, and `postponed` that it existed and was delayed.
   */
  readonly outcome: UniqueOutcome;
  /** True for the outcomes `first` and `postponed`. */
  readonly duplicate: boolean;
}

export interface HttpUniques {
  /**
   * Creates a task unless another task holds its key, and resolves once the outcome is durable.
   *
   * An attempt that may have succeeded is retried only if `uniqueSeconds` exceeds the call's time
   * limit. Otherwise its task could have released the key, and the retry would create a second one.
   *
   * Calls that are made in the same event-loop iteration share a request, and succeed or fail
   * individually. `Producer.enqueue` with a `uniqueKey` is faster still, and can always retry.
   *
   * @throws QuorumQError idempotency_conflict if the key is held and `onDuplicate` is `reject`;
   *   unknown_outcome if the task may have been created
   * @example
   * // Debounce: run 10 s after the last change, but at most a minute after the first.
   * await http.createUnique("index", { customer: 7 }, {
   *   uniqueKey: "customer-7",
   *   uniqueFor: "waiting",
   *   onDuplicate: "replace",
   *   delaySeconds: 10,
   *   latestSeconds: 60,
   * });
   */
  createUnique(queue: string, payload: unknown, options: UniqueOptions): Promise<UniqueRecord>;
}
