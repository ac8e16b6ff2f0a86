/** Types that the HTTP client's calls share. */

import type { TimeInput } from "../../../base/task/duration.ts";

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
  readonly signal?: AbortSignal | undefined;
}

/** Options of a call that returns one page of a list. */
export interface PageOptions extends CallOptions {
  /** The page size, 1..1000. */
  readonly limit?: number | undefined;
  /** The cursor from the previous page. Omit it for the first page. */
  readonly cursor?: string | undefined;
}

export type { TimeInput };

/** The ends of a range of time. */
export interface TimeRangeInput {
  readonly from: TimeInput;
  readonly to: TimeInput;
}
