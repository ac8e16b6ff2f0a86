/** Constants of shard placement (see index.ts). */
export const placementConstants = {
  /** How often the controller checks its leadership and its timers, and retries a failed step. */
  placementTickMs: 1_000,
  /** Replicas that one node receives at a time. More would only share its disk and network. */
  movesPerNode: 2,
  /** Attempts of an edit of the table that loses the race against other changes. */
  placementEditAttempts: 20,
} as const;
