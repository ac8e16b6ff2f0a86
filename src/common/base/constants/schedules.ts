/** Constants for schedules, limits, breakers and task copies (see index.ts). */
const KiB = 1024;
const MiB = 1024 * KiB;

export const scheduleConstants = {
  /** Schedules per tenant in a shard. Each is held in memory with its payload. */
  schedulesPerTenant: 50_000,
  /** Size limit of a schedule's payload, which is copied into each task. */
  schedulePayloadBytes: 64 * KiB,
  /** Recent runs that a schedule remembers. */
  scheduleRunsKept: 10,
  /** Runs that it remembers in all, including older unfinished ones; 25 bytes each in its row. */
  scheduleRunsTracked: 1000,
  /** How long `overlap: wait` keeps a run, unless `missedWithinSeconds` is longer. */
  scheduleWaitMaxMs: 7 * 86_400_000,
  /** Past pauses that a schedule keeps until the runs that were due before them have started. */
  schedulePauses: 100,
  /** The ranges in which a schedule records its runs, so that two jumps of the clock leave gaps. */
  scheduleCoveredRanges: 3,
  /** After a step back of the clock, a schedule that is at most this far ahead waits for it. */
  scheduleClockWaitMs: 180_000,
  /** The steps back of the clock whose starting position a schedule remembers. */
  scheduleRewindsKept: 4,
  /** How far a backfill may end after the leader's clock, because the client's may be ahead. */
  scheduleBackfillSkewMs: 5000,
  /**
   * Tasks that schedules create per slice: 15 µs each, or 80 µs if each needs its own block. Client
   * creates wait for a slice, so slices start small. Each slice is a disk write, however, so small
   * slices are slow overall. Once tasks are `scheduleRampDelayMs` overdue, slices grow by one task
   * per ms.
   */
  scheduleSliceTasksMin: 20,
  scheduleSliceTasks: 200,
  scheduleRampDelayMs: 700,
  /** A run counts as one more task for this many payload bytes, and for this many tracked runs. */
  scheduleTaskBytes: 8 * KiB,
  scheduleTaskRuns: 50,
  /** A run that starts another block counts as this many more tasks. */
  scheduleBlockTasks: 2,
  /** Steps of the calendar after which a command leaves further next-run times to the next one. */
  scheduleSliceTimes: 10,
  /**
   * Steps of the calendar after which the plan of one schedule is deferred. Such plans continue one
   * after another, `scheduleSliceTimes` steps at a time, with a pause in between.
   */
  schedulePlanSlices: 50,
  schedulePlanPauseMs: 4,
  /** Schedules whose unfinished previous run the leader polls at once. */
  scheduleOverlapPolls: 500,
  /** A run this late counts as missed. A leader change takes less time. */
  scheduleLateMs: 60_000,
  /** Poll interval while a run waits for the previous run to finish. */
  scheduleOverlapPollMs: 250,
  /** Retry delay for a schedule whose time zone the leader does not know. */
  scheduleRetryMs: 60_000,
  /** Times returned by a preview, and runs created by one backfill call. */
  schedulePreview: 100,
  scheduleBackfill: 1000,
  /** Manual runs per schedule that wait for earlier runs; 23 bytes each in its progress row. */
  scheduleWaitingRuns: 1000,
  /** Tasks, each in a block of its own, and payload bytes that one backfill command creates. */
  scheduleBackfillTasks: 40,
  scheduleBackfillBytes: 1 * MiB,
  /** Replaced timings that a schedule keeps until their due runs have been created. */
  scheduleFormerTimings: 8,
  /** Named limits per tenant, and per-key overrides per limit. All are held in memory. */
  namedLimits: 10_000,
  limitOverrides: 10_000,
  /** Temporary overrides of one key. Those with the same rule count as one. */
  limitTemporaryOverrides: 16,
  /**
   * How long a canceled or purged task keeps its concurrency permits if its worker does not confirm
   * that the handler has ended. Replicas must agree on it, so a change needs a feature level.
   */
  revocationGraceMs: 10_000,
  /**
   * The number of leases in a queue and shard above which a task's first crash does not make it a
   * suspect. It bounds how many tasks run one at a time after a worker is killed. Replicas must
   * agree on it.
   */
  firstCrashSuspects: 64,
  /**
   * How long a worker stream waits for its tasks to end before it claims a suspect regardless. One
   * of them may never end, or may be waiting for a task that the worker cannot claim meanwhile.
   */
  suspectWaitMs: 300_000,
  /**
   * Delay between allocation rounds for shared limits: after a round that moved permits, and after
   * an idle round.
   */
  allocationMs: 20,
  allocationIdleMs: 100,
  /** How long a recovered shard waits for the usage of one without a leader, in ms: a few elections. */
  allocationLostMs: 5_000,
  /** Keys whose permits one command moves between shards; about 200 bytes and 20 µs each. */
  allocationKeys: 1000,
  /** Limits per queue. Every claim checks all of them. */
  queueLimits: 8,
  /** Key weights per queue. They are stored in the queue's row. */
  keyWeights: 100,
  /**
   * Waiting keys per shard that stay in memory, at about 750 bytes each; further ones are on disk.
   * Attaching a limit visits each of them. `apply` reads it, so changing it needs a feature level.
   */
  residentKeys: 5_000,
  /** Keys or pools that one command moves between memory and disk; about 20 µs each. */
  parkedKeysPerCommand: 256,
  /** Keys in memory per shard, such as those with leased tasks, at which creates are rejected. */
  taskKeys: 1_000_000,
  /** Positions and tasks of one ordered key that a command passes. A leader job does the rest. */
  orderedKeySteps: 64,
  /** Ordered keys that one command of that job advances. */
  orderedKeysPerCommand: 64,
  /** Tasks that one command gives positions after their queue has become ordered. */
  adoptedTasksPerCommand: 128,
  /** Blocks of the shard that one command searches for those tasks. */
  adoptionScanBlocks: 512,
  /** How long a create waits for other shards to look up its idempotency key, in ms. */
  idempotencyLookupMs: 500,
  /** Queues whose breakers are compared across shards per round. Keeps each round short. */
  breakerRoundQueues: 200,
  /** How long a half-open shard may wait for a key's permits before another one gets the probe. */
  breakerAllocationMs: 1_000,
  /**
   * Maximum number of queues to which a queue copies its tasks. Each target adds one task per
   * create.
   */
  copyTargets: 8,
  /** Blocks, and approximate payload bytes, that one slice copies to dead-letter queues. */
  deadLetterBlocks: 64,
  deadLetterBytes: 4 * 1024 * 1024,
  /** Blocks with pending dead-letter copies whose keys a shard keeps in memory, at about 100 bytes each. */
  deadLetterWindow: 2_048,
  /** Explicit times per schedule. */
  scheduleTimes: 1000,
} as const;
