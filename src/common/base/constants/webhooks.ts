/** Webhook constants (see index.ts). */
const KiB = 1024;
const MiB = 1024 * KiB;

export const webhookConstants = {
  /** The parts of `NodeBudget.outboundSockets` for webhooks, for notifications, and for idle ones. */
  webhookSocketShare: 9 / 16,
  notifierSocketShare: 3 / 16,
  idleSocketShare: 4 / 16,
  /** Total size of the bodies of the calls in progress, on a large machine. */
  webhookBytes: 32 * MiB,
  /** Bodies up to this size do not count toward it, because the number of calls bounds them. */
  webhookSmallBytes: 16 * KiB,
  /** Concurrent calls per tenant and receiver. */
  webhookReceiverCalls: 32,
  /** Claims in flight, each for one tenant, and the bytes of each unless one body is larger. */
  webhookClaims: 8,
  webhookClaimBytes: 256 * KiB,
  /** Size and interval of the claims of a tenant whose calls seem to target saturated receivers. */
  webhookProbe: 16,
  webhookProbeMs: 100,
  /** The longest time by which a call to a saturated receiver is postponed. */
  webhookDeferMs: 5_000,
  /** Call timeout and lease duration. */
  webhookCallMs: 15_000,
  webhookLeaseMs: 30_000,
  /** Response bytes that are read so that the connection can be reused. */
  webhookResponseBytes: 16 * KiB,
  /** Longest delay that a receiver can request with Retry-After. */
  webhookDelayMs: 3_600_000,
  /** Failing URLs that a node remembers for its health warnings, and unresponsive receivers. */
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
  /**
   * The work of one poll for one tenant: queues of subscriptions that it considers, and distinct
   * queues that it reads. The next poll continues from there.
   */
  notifierVisits: 2_000,
  notifierReads: 200,
  /** Time after which a poll yields to the event loop before its next tenant. */
  notifierSliceMs: 2,
  /** How many times the interval between calls doubles while they keep failing. */
  notifierDoublings: 5,
};
