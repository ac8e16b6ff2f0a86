/** Types that the HTTP client's calls share. */

import type { GetTaskRequest } from "../../../../common/api/generated/types.ts";
import type { TimeInput } from "../../../../common/base/task/duration.ts";

/** Options that every HTTP call accepts. */
export interface CallOptions {
  /**
   * Time limit for the call in ms, including retries but not long-poll waits. Defaults to the
   * client's `timeoutMs`.
   */
  readonly timeoutMs?: number | undefined;
  /**
   * Aborts the call, which then rejects with the signal's reason. A request that was already sent
   * may still take effect.
   */
  readonly abortSignal?: AbortSignal | undefined;
}

/** Options of a call that reads a task. */
export interface ReadOptions extends GetTaskRequest, CallOptions {}

export type { TimeInput };
