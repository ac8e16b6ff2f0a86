/** Types that the HTTP client's calls share. */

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

/** A Date, Unix time in ms, or an RFC 3339 string with an offset, such as "2030-01-31T08:00:00Z". */
// biome-ignore lint/style/noRestrictedGlobals: a type of the caller's values, not a clock
export type TimeInput = Date | number | string;

/** The ends of a range of time. */
export interface TimeRangeInput {
  readonly from: TimeInput;
  readonly to: TimeInput;
}
