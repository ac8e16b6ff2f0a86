/** Retry backoff policies (engine/queue/backoff.ts). Append-only, because the indexes are stored. */
export const backoffPolicies = [
  "exp_full_jitter",
  "exp_equal_jitter",
  "exponential",
  "linear",
  "fixed",
] as const;
export type BackoffPolicy = (typeof backoffPolicies)[number];
