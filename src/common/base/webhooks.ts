/**
 * Webhooks are called when a task finishes. Each call is itself a task of the system tenant, which
 * no client can act as. The system tenant has one queue per tenant, named after that tenant.
 */

export const systemTenant = "$";

/** The name under which a tenant addresses its queue of webhook calls. */
export const webhookQueue = "$webhook";

/**
 * The final task states, as used in a queue's `webhookStates` and after "task." in an event's `type`.
 */
export const finalStates = ["completed", "failed", "canceled", "expired"] as const;
export type FinalState = (typeof finalStates)[number];

/**
 * Default settings of a webhook queue. 20 attempts take about three days: 5 s, doubling up to ten
 * hours.
 */
export const webhookDefaults = {
  maxAttempts: 20,
  backoffPolicy: "exponential",
  backoffSeconds: 5,
  backoffMaxSeconds: 36_000,
  doneRetentionSeconds: 3_600,
} as const;

/** Why a URL can never be called. Each text follows the name of the field. */
export const webhookUrlErrors = {
  invalid: "is not a valid URL",
  blocked: "has a private address, which is called only if webhooks.allow lists it",
} as const;

/** Returns one of `webhookUrlErrors`, or null if the URL may be called. */
export type WebhookUrlCheck = (url: string) => string | null;
