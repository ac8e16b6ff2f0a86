/** Types of the HTTP client's calls for concurrency and rate limits. */

import type { LimitFields, LimitRule } from "../../../base/limit-rules.ts";

export type { LimitFields, LimitRule };

/** The current usage of a limit. */
export interface LimitUse {
  /** The number of tasks that are currently leased. */
  readonly running: number;
  /** The number of rate permits used in the last period. */
  readonly used: number;
  /** True if the next task would have to wait. */
  readonly full: boolean;
}

/** One override of a key, with the fields that it sets. */
export interface LimitKeyOverride extends LimitRule {
  /** When it expires, in RFC 3339 format, or undefined for the permanent override. */
  readonly expiresAt: string | undefined;
}

/** One key of a limit. Its rule fields are those that its overrides set now. */
export interface LimitKeyRecord extends LimitRule, LimitUse {
  readonly fairnessKey: string;
  /** When the last override expires, in RFC 3339 format, or undefined if one is permanent. */
  readonly expiresAt: string | undefined;
  /** The permanent override, then the temporary ones by expiry. Undefined from older servers. */
  readonly overrides: readonly LimitKeyOverride[] | undefined;
}

/** The settings and the current usage of a limit. */
export interface LimitRecord extends LimitFields, LimitUse {
  readonly name: string;
  /** The number of ready tasks in the limit's queues. */
  readonly waiting: number;
  /** The queues to which the limit applies. */
  readonly queues: readonly string[];
  /** The keys that have an override. */
  readonly keys: readonly LimitKeyRecord[];
}
