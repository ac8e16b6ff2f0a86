/** Constants of `quorumq import` (see index.ts). */
const MiB = 1024 * 1024;

export const importConstants = {
  /** Jobs that one script examines. Redis serves nobody else meanwhile, for about 10 ms. */
  importBatchJobs: 450,
  /** Size at which a batch or a transaction takes no further job. */
  importBatchBytes: 2 * MiB,
  /** Batches in memory at a time, each of a different queue. */
  importBatchesInFlight: 4,
  /** Unreleased batches whose progress a queue remembers. Each killed importer may leave one. */
  importBatchRecords: 16,
  /** Jobs of a queue that a report names. The others are only counted. */
  importNamedJobs: 1_000,
  /** The latest events, and finished jobs of a state, from which the old workers' retention is inferred. */
  importPastEvents: 10_000,
  importPastJobs: 100,
  /** Custom ids of a state that are remembered as freed by Redis. Every transaction rewrites them. */
  importFreedIds: 32,
  /** Numeric job ids that are left to the producers which still add to Redis. */
  importIdGap: 100_000_000,
  /** An empty queue is polled after the first delay, which doubles up to the second. */
  importPollMs: 20,
  importPollMsMax: 320,
  /** Minimum time before the jobs that were passed over in Redis are examined again. */
  importRescanMs: 1_000,
  /** Bull's workers lock a job a round trip after they take it, which is assumed to last at most this long. */
  importBullLockMs: 2_000,
  /** The longest rest of a rate limit's window in Redis for which a move waits. */
  importWindowMs: 10_000,
  /** Minimum interval between searches for new queues, each of which scans all keys. */
  importDiscoveryMs: 10_000,
  /** How long Redis may be unreachable, or the server overloaded, before an import fails. */
  importRetryMs: 60_000,
  importRetryDelayMs: 500,
  /** For how long a job with `replace` keeps older ones that are still in Redis from being imported. */
  importLatenessSeconds: 3_600,
} as const;
