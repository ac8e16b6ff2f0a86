/**
 * Constants for sharing a node between tenants (see index.ts): how much one tenant may queue, and
 * how much of its work is done before the next tenant is served.
 */
const KiB = 1024;
const MiB = 1024 * KiB;

export const tenancyConstants = {
  /**
   * The quantum, or time for large requests (common/base/fair-scheduler.ts) per event-loop iteration: when one of
   * several active tenants has such work, and when more than one does. A small request needs about
   * four iterations and waits this long in each.
   */
  shortQuantumMs: 0.2,
  quantumMs: 1.5,
  /** The quantum when only one tenant is active. */
  singleTenantQuantumMs: 4,
  /**
   * The share of the time that a heavy tenant's slices and commands get while a light tenant is active.
   * Its network I/O, checkpoints and garbage collection take about as much again.
   */
  heavyShare: 1 / 3,
  /** A tenant this far ahead of its share is heavy. One that is less than half as far is light. */
  heavyDebtMs: 8,
  /** Bounds one pause. */
  heavyDebtMsMax: 150,
  /** How long a light tenant stays active after its last work: one round trip and one disk write. */
  lightActiveMs: 5,
  /** The interval at which paused work checks whether it may continue. */
  pausePollMs: 1,
  /** Tenants whose use of time is remembered. Beyond this, all start again without debt. */
  chargedTenants: 4096,
  /** Items in memory that one slice of a scan visits. */
  scanSliceItems: 256,
  /** Iterations with work from only one tenant after which the others count as inactive. */
  sharedIterations: 1024,
  /**
   * If a stage of a shard's work takes longer than this, the next stage waits for the next
   * iteration.
   */
  shardYieldMs: 4,
  /**
   * Time per event-loop iteration for small requests, after which they are deferred
   * (common/base/request-budget.ts).
   */
  requestBudgetMs: 3,
  /** The same when only one tenant is active. Less would produce small log entries and writes. */
  requestBudgetSingleTenantMs: 6,
  /**
   * Maximum weight of a log entry, unless a single command is heavier. The weight is its bytes plus
   * a fixed amount per command and per task that it may touch. The next entry waits while this one
   * is applied, about 4 ms.
   */
  entryWeight: 1 * MiB,
  /**
   * The same when several tenants are active, because a tenant's next request waits for a whole
   * entry.
   */
  sharedEntryWeight: 256 * KiB,
  /**
   * How long the next entry waits for the previous one to commit. Every entry costs each replica a
   * sync and a socket write. Beyond this, as on a slow network, entries are pipelined.
   */
  entryHoldMs: 4,
  /** The time to apply `sharedEntryWeight`. Commands that are measured to be slower weigh more. */
  sharedEntryMs: 2,
  /** Consecutive entries from one tenant after which the others count as inactive. */
  sharedEntries: 64,
  proposerCommandWeight: 3 * KiB,
  proposerTaskWeight: 256,
  /**
   * Bytes and commands that one tenant may queue in a shard's proposer before it gets `overloaded`.
   * All tenants together may queue twice as much. Configured by `tenants.*`.
   */
  proposerBytes: 16 * MiB,
  proposerCommands: 65_536,
  /** A tenant may queue this share even when other tenants have filled the proposer. */
  proposerShareBytes: 64 * KiB,
  proposerShareCommands: 256,
  /** Weight that a tenant may add to an entry before the round robin moves to the next tenant. */
  proposerQuantum: 64 * KiB,
  /** The default of `tenants.queues`: distinct queue names per tenant in all shards. */
  queuesPerTenant: 100_000,
  /**
   * Breakers per shard, and as many revoked leases and progress reports (engine/queue/pools.ts). A leader
   * with little memory lowers it. Replicas must agree on it.
   */
  sharedSlots: 100_000,
  /** The pause before a leader job retries work that was not admitted. */
  admissionRetryMs: 1000,
  /** Admitted bytes after which free space is sampled at once, and not only every second. */
  admissionSampleBytes: 4 * MiB,
  /**
   * What one kind of command may still write for a tenant that has reached a bound
   * (server/router/overdrafts.ts). Commands that finish or remove tasks may add `overdraftTaskBytes` for
   * each task: a small result, a few attempts, and their events.
   */
  overdraftBytes: 1 * MiB,
  overdraftTaskBytes: 4 * KiB,
  overdraftTasks: 256,
  /** The fixed part of `startedWorkQuota`. */
  startedWorkTasks: 1_000,
  /** The least that a command in flight is assumed to write. */
  overdraftCommandBytes: 2 * KiB,
  /** A tenant with fewer unfinished tasks and pool bytes cannot have caused memory pressure. */
  smallTenantTasks: 1_000,
  smallTenantPoolBytes: 1 * MiB,
  /** The leases from which a tenant's claims are rejected under memory pressure. Each takes up to 1 KiB. */
  pressureLeases: 10_000,
  /** The minimum interval between reports of usage, per four recipients. */
  usageReportMs: 5,
  /** How often a leader finds changed usage. */
  usageScanMs: 200,
  /** The time without a leader after which a shard's report is dropped. */
  usageExpiryMs: 30_000,
  /**
   * The largest `tenants.queues` for which leaders report queue names. A larger quota applies to each
   * node separately. Also the number of tenants and names after which a report ends.
   */
  usageReportQueues: 2000,
  /** Concurrent list requests per tenant. Each may scan 20,000 rows. */
  listsPerTenant: 1,
  /** HTTP batches per tenant that are processed concurrently. The rest wait unparsed. */
  batchesPerTenant: 2,
  /** Queue time after which an empty, unused queue is evicted. */
  emptyQueueMs: 60_000,
  /** Attempts to generate an unused block key. A client may have taken one as its own run id. */
  blockKeyAttempts: 8,
} as const;

/** Per-tenant quotas on a node, from the `tenants.*` settings. */
export interface TenantQuotas {
  /** Bytes and commands waiting to be written, per shard. A single command may be larger. */
  readonly waitingBytes: number;
  readonly waitingCommands: number;
  /** Distinct queue names in all shards. */
  readonly queues: number;
  /** Concurrent list requests. */
  readonly concurrentLists: number;
  /** Unfinished and failed tasks; absent or 0 means unlimited. */
  readonly tasks?: number;
  /** Bytes of everything that it stores; absent or 0 means unlimited. */
  readonly storedBytes?: number;
  /** Bytes in all memory pools together; absent or 0 means only the tenant's share. */
  readonly poolBytes?: number;
}

export const defaultTenantQuotas: TenantQuotas = {
  waitingBytes: tenancyConstants.proposerBytes,
  waitingCommands: tenancyConstants.proposerCommands,
  queues: tenancyConstants.queuesPerTenant,
  concurrentLists: tenancyConstants.listsPerTenant,
};
