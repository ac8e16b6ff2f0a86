/** Webhook constants (see index.ts). */
const KiB = 1024;
const MiB = 1024 * KiB;

export const webhookConstants = {
  /** Calls that a node holds claimed, and the total size of their bodies. */
  webhookCalls: 512,
  webhookBytes: 32 * MiB,
  /** Concurrent calls per receiver. As many again may be queued. */
  webhookReceiverCalls: 32,
  /**
   * Tasks per claim, and per probing claim while all pending calls seem to target saturated
   * receivers.
   */
  webhookClaim: 64,
  webhookProbe: 16,
  /** Interval between probing claims, and the time by which their calls are deferred. */
  webhookProbeMs: 100,
  webhookDeferMs: 5_000,
  /** Retry delay after a failed claim, for example while there is no leader. */
  webhookRetryMs: 1_000,
  /** Call timeout and lease duration. The lease must cover time spent queued behind slow calls. */
  webhookCallMs: 15_000,
  webhookLeaseMs: 120_000,
  /** Response bytes that are read so that the connection can be reused. */
  webhookResponseBytes: 16 * KiB,
  /** Longest delay that a receiver can request with Retry-After. */
  webhookDelayMs: 3_600_000,
  /** Failing URLs that a node remembers for its health warnings. */
  webhookFailingUrls: 1_000,
  /** How long a stopping node waits for in-flight calls. */
  webhookStopMs: 5_000,
  /** Entries in the allowlist of otherwise blocked hosts, addresses and networks. */
  webhookAllow: 64,
  /** Hosts for which an edge remembers whether they may be called. */
  webhookCheckedHosts: 256,
  /** How long a tenant's previous secret still signs calls after a rotation. */
  webhookSecretMs: 86_400_000,
  /** Subscriptions per tenant. */
  subscriptionsPerTenant: 1_000,
  /** Queues of one subscription. */
  subscriptionQueues: 100,
  /** Default lifetime of a subscription. */
  subscriptionSeconds: 300,
  /** Maximum lifetime of a subscription, and maximum interval between its calls. */
  subscriptionSecondsMax: 86_400,
  /** Poll interval for subscribed queues, and the interval while there are no subscriptions. */
  notifierMs: 250,
  notifierIdleMs: 1_000,
  /** Concurrent subscription calls per node. */
  notifierCalls: 64,
  /** The same per tenant, so that a tenant whose URLs hang leaves capacity for others. */
  notifierCallsPerTenant: 16,
  /** How many times the interval between calls doubles while they keep failing. */
  notifierDoublings: 5,
};
